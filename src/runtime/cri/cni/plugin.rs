//! `shoal cri cni`: the CNI plugin. It also serves as `loopback`, which containerd calls for every pod.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde::Deserialize;
use serde_json::{Value, json};

use super::socket::{self, CniRequest};
use crate::cri::records::PodRecords;
use crate::network::bridge::relocate;

/// The versions of the CNI specification whose results the plugin can write.
const VERSIONS: [&str; 4] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0"];
/// The code of an error. Those from 100 belong to plugins.
const ERROR_CODE: u32 = 999;
/// The configuration includes the previous result.
const MAX_CONFIG_BYTES: u64 = 1 << 20;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PluginConfig {
    cni_version: String,
    #[serde(rename = "type")]
    plugin: String,
    #[serde(default)]
    run_directory: PathBuf,
}

pub fn main() -> ExitCode {
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    let outcome = match variable("CNI_COMMAND").as_str() {
        "ADD" => add(&variable),
        "VERSION" => Ok(json!({ "cniVersion": "1.0.0", "supportedVersions": VERSIONS })),
        // The node removes the interface when it detaches the pod, and repairs it until then.
        "DEL" | "CHECK" => return ExitCode::SUCCESS,
        other => Err(format!("unknown CNI_COMMAND {other:?}")),
    };
    match outcome {
        Ok(result) => {
            println!("{result}");
            ExitCode::SUCCESS
        }
        Err(message) => {
            println!("{}", json!({ "cniVersion": "1.0.0", "code": ERROR_CODE, "msg": message }));
            ExitCode::FAILURE
        }
    }
}

fn add(variable: &dyn Fn(&str) -> String) -> Result<Value, String> {
    let config: PluginConfig = serde_json::from_reader(io::stdin().take(MAX_CONFIG_BYTES))
        .map_err(|error| format!("failed to read the network configuration: {error}"))?;
    let namespace = variable("CNI_NETNS");
    let result = |interface: &str, ips: Vec<Value>| {
        let interfaces = json!([{ "name": interface, "sandbox": namespace }]);
        json!({ "cniVersion": config.cni_version, "interfaces": interfaces, "ips": ips })
    };
    if config.plugin == "loopback" {
        relocate::raise_loopback(Path::new(&namespace)).map_err(|error| error.to_string())?;
        return Ok(result("lo", Vec::new()));
    }
    let arguments = variable("CNI_ARGS");
    let uid = arguments.split(';').find_map(|argument| argument.strip_prefix("K8S_POD_UID="));
    let uid = uid.ok_or("CNI_ARGS has no K8S_POD_UID; Shoal's network is only for Shoal's pods")?;
    let directory = PodRecords::in_run_directory(&config.run_directory).directory(uid);
    let request = CniRequest { sandbox_id: variable("CNI_CONTAINERID"), network_namespace: namespace.clone().into() };
    let response = socket::send(&directory.map_err(|error| error.to_string())?, &request).map_err(|error| {
        format!("the Shoal node is not creating pod {uid}, and its network is only for its own pods: {error}")
    })?;
    let ips = response?.into_iter().map(|(address, prefix)| {
        // Versions before 1.0.0 require `version`; later ones ignore it.
        let family = if address.is_ipv4() { "4" } else { "6" };
        json!({ "version": family, "address": format!("{address}/{prefix}"), "interface": 0 })
    });
    Ok(result("eth0", ips.collect()))
}
