//! The result of `ADD`, which is the next plugin's `prevResult`.

use std::net::IpAddr;
use std::path::Path;

use serde_json::{Map, Value, json};
use shoal_model::{IpFamily, json_text};

use crate::network::bridge::plugins::PodLink;
use crate::network::link::INSIDE;
use crate::network::source_check::hex;

/// The supported versions of the specification, in ascending order. Earlier ones have no chaining.
pub(super) const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// Describes Shoal's own network. `bandwidth` needs the host's end of the veth pair in it.
pub(super) fn of_link(link: &PodLink, namespace: &Path) -> Value {
    let mut ips = Vec::new();
    let mut routes = Vec::new();
    for (address, prefix, gateway) in &link.addresses {
        ips.push(json!({ "address": format!("{address}/{prefix}"), "gateway": gateway, "interface": 1 }));
        routes.push(json!({ "dst": format!("{}/0", IpFamily::of(*address).unspecified()), "gw": gateway }));
    }
    let outside = json!({ "name": link.host_name, "mac": hex(link.host_mac, ":") });
    let inside = json!({ "name": INSIDE, "mac": hex(link.pod_mac, ":"), "sandbox": namespace.to_string_lossy() });
    json!({ "interfaces": [outside, inside], "ips": ips, "routes": routes, "dns": {} })
}

/// Checks a plugin's output, so that the next plugin is not blamed for it.
pub(super) fn parse(output: &[u8]) -> Result<Value, String> {
    // libcni also accepts `null`, and a result without a version.
    let result: Option<Map<String, Value>> =
        json_text::read_with_limit(output, json_text::MAX_MESSAGE_VALUES).map_err(|error| error.to_string())?;
    let result = result.unwrap_or_default();
    let version = result.get("cniVersion").and_then(Value::as_str).unwrap_or_default();
    if !version.is_empty() && !VERSIONS.contains(&version) {
        return Err(format!("unsupported cniVersion {version:?}"));
    }
    for (key, cidr_key) in [("interfaces", None), ("ips", Some("address")), ("routes", Some("dst"))] {
        let is_valid = |item: &Value| item.is_object() && cidr_key.is_none_or(|key| address(item.get(key)).is_some());
        match result.get(key) {
            None | Some(Value::Null) => {}
            Some(Value::Array(items)) if items.iter().all(is_valid) => {}
            Some(_) => return Err(format!("malformed {key:?}")),
        }
    }
    Ok(Value::Object(result))
}

/// Converts between the supported versions. Those before 1.0.0 name the family of each address.
pub(super) fn convert(mut result: Value, version: &str) -> Value {
    let ips = result.get_mut("ips").and_then(Value::as_array_mut);
    for ip in ips.into_iter().flatten().filter_map(Value::as_object_mut) {
        match address(ip.get("address")).filter(|_| version.starts_with("0.")) {
            Some(address) => ip.insert("version".into(), Value::from(if address.is_ipv4() { "4" } else { "6" })),
            None => ip.remove("version"),
        };
    }
    if let Some(fields) = result.as_object_mut() {
        fields.insert("cniVersion".into(), version.into());
    }
    result
}

fn address(cidr: Option<&Value>) -> Option<IpAddr> {
    let (address, prefix) = cidr?.as_str()?.split_once('/')?;
    let address: IpAddr = address.parse().ok()?;
    let bits = if address.is_ipv4() { 32 } else { 128 };
    (prefix.parse::<u8>().ok()? <= bits).then_some(address)
}
