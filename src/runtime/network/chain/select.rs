//! Decides which plugins run for a pod, and derives their request configurations.

use std::ops::RangeInclusive;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use shoal_model::{Quantity, json_text};

use super::config::{FileRole, NAMESPACES_KEY, NetworkFile, PluginList, is_name, text};
use super::record::CniAttachment;
use crate::network::link::INSIDE;
use crate::network::{HostPort, Protocol, SandboxNetworkRequest};

/// The annotation by which a pod selects additional networks.
pub(super) const NETWORKS: &str = "shoal.dev/networks";
const MAX_NETWORKS: usize = 8;
/// `IFNAMSIZ` without the terminator.
const MAX_INTERFACE_BYTES: usize = 15;
/// Bits per second that containerd accepts.
const RATES: RangeInclusive<i64> = 1_000..=1_000_000_000_000_000;
/// Several jumbo frames. At the lowest rate it takes 256 s, which still fits the 32-bit ticks of `tbf`.
const MIN_BURST_BITS: i64 = 256_000;

/// One item of the annotation. The syntax is a subset of Multus'.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Selection {
    name: String,
    interface: String,
    ips: Option<Vec<String>>,
    mac: Option<String>,
}

/// The pod's attachments, in the order of `ADD`.
pub(super) fn attachments(
    files: &[NetworkFile],
    pod: &SandboxNetworkRequest<'_>,
) -> Result<Vec<CniAttachment>, String> {
    let mut all = Vec::new();
    let primary = Selection { interface: INSIDE.into(), ..Selection::default() };
    for file in files.iter().filter(|file| file.role() == FileRole::Chained) {
        all.push(attachment(file.plugin_list()?, &primary, pod)?);
    }
    let selections = selections(annotation(pod)).map_err(|cause| format!("invalid annotation {NETWORKS}: {cause}"))?;
    for selection in selections {
        let name = selection.name.as_str();
        let Some(file) = files.iter().find(|file| file.role() == FileRole::Additional && file.name() == name) else {
            return Err(format!("this node has no CNI network {name:?} with the key {NAMESPACES_KEY:?}"));
        };
        let list = file.plugin_list()?;
        if !list.namespaces.iter().any(|allowed| allowed == "*" || allowed == pod.namespace) {
            return Err(format!(
                "CNI network {name:?} does not list namespace {} in {NAMESPACES_KEY:?}",
                pod.namespace
            ));
        }
        for (capability, is_used) in [("ips", selection.ips.is_some()), ("mac", selection.mac.is_some())] {
            if is_used && !list.plugins.iter().flat_map(capabilities).any(|declared| declared == capability) {
                return Err(format!("no plugin of CNI network {name:?} declares the capability {capability:?}"));
            }
        }
        all.push(attachment(list, &selection, pod)?);
    }
    all.retain(|attachment| !attachment.plugins.is_empty());
    Ok(all)
}

/// The value of [`NETWORKS`]; empty if the pod selects none.
pub(super) fn annotation<'a>(pod: &SandboxNetworkRequest<'a>) -> &'a str {
    pod.annotations.get(NETWORKS).map_or("", |value| value.trim())
}

fn selections(annotation: &str) -> Result<Vec<Selection>, String> {
    let short_form = |item: &str| {
        let (name, interface) = item.split_once('@').unwrap_or((item, ""));
        Selection { name: name.trim().into(), interface: interface.trim().into(), ..Selection::default() }
    };
    let mut selections: Vec<Selection> = if annotation.starts_with('[') {
        json_text::read(annotation.as_bytes()).map_err(|error| error.to_string())?
    } else {
        annotation.split_terminator(',').take(MAX_NETWORKS + 1).map(short_form).collect()
    };
    if selections.len() > MAX_NETWORKS {
        return Err(format!("it selects more than {MAX_NETWORKS} networks"));
    }
    let mut taken = vec![INSIDE.to_owned(), "lo".to_owned()];
    for (position, Selection { interface, .. }) in selections.iter_mut().enumerate() {
        if interface.is_empty() {
            *interface = format!("net{}", position + 1);
        }
        if !is_name(interface) || interface.len() > MAX_INTERFACE_BYTES || taken.contains(interface) {
            return Err(format!("the interface name {interface:?} is invalid or already in use"));
        }
        taken.push(interface.clone());
    }
    Ok(selections)
}

fn attachment(
    mut list: PluginList,
    selection: &Selection,
    pod: &SandboxNetworkRequest<'_>,
) -> Result<CniAttachment, String> {
    for plugin in &mut list.plugins {
        let mut arguments = Map::new();
        for capability in capabilities(plugin) {
            let value = match capability {
                "bandwidth" => bandwidth(pod)?,
                // Shoal forwards host ports itself, and the rules of `portmap` would compete with its own.
                "portMappings" if text(plugin, "type") != "portmap" && !pod.host_ports.is_empty() => {
                    pod.host_ports.iter().map(port_mapping).collect()
                }
                "io.kubernetes.cri.pod-annotations" => json!(pod.annotations),
                "ips" => json!(selection.ips),
                "mac" => json!(selection.mac),
                _ => Value::Null,
            };
            if !value.is_null() {
                arguments.insert(capability.to_owned(), value);
            }
        }
        plugin.retain(|key, _| !["capabilities", "prevResult", NAMESPACES_KEY].contains(&key.as_str()));
        if !arguments.is_empty() {
            plugin.insert("runtimeConfig".into(), Value::Object(arguments));
        }
    }
    Ok(CniAttachment {
        network: list.name,
        version: list.cni_version,
        interface: selection.interface.clone(),
        plugins: list.plugins,
        result: None,
        is_started: false,
    })
}

fn capabilities(plugin: &Map<String, Value>) -> impl Iterator<Item = &str> {
    let declared = plugin.get("capabilities").and_then(Value::as_object).into_iter().flatten();
    declared.filter(|(_, is_on)| is_on.as_bool() == Some(true)).map(|(name, _)| name.as_str())
}

fn bandwidth(pod: &SandboxNetworkRequest<'_>) -> Result<Value, String> {
    let mut limits = Map::new();
    for direction in ["ingress", "egress"] {
        let key = format!("kubernetes.io/{direction}-bandwidth");
        let Some(value) = pod.annotations.get(&key) else { continue };
        let rate = Quantity::parse(value).map(Quantity::units).filter(|rate| RATES.contains(rate));
        let rate = rate.ok_or_else(|| format!("invalid annotation {key}: expected 1k to 1P bits per second"))?;
        // containerd always passes the largest burst, with which 512 MB can pass before the limit applies.
        let burst = (rate / 10).clamp(MIN_BURST_BITS, i64::from(u32::MAX));
        limits.insert(format!("{direction}Rate"), rate.into());
        limits.insert(format!("{direction}Burst"), burst.into());
    }
    Ok(if limits.is_empty() { Value::Null } else { Value::Object(limits) })
}

fn port_mapping(port: &HostPort) -> Value {
    let protocol = match port.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    };
    let ip = if port.host.ip().is_unspecified() { String::new() } else { port.host.ip().to_string() };
    json!({ "hostPort": port.host.port(), "containerPort": port.container_port, "protocol": protocol, "hostIP": ip })
}
