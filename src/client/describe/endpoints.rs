//! The endpoints of a Service, from its EndpointSlices.

use std::collections::BTreeSet;

use serde_json::Value;

use shoal_document::pointer::{at, list, text};

/// Further endpoints are only counted.
const MAX_SHOWN: usize = 8;

/// Lists the addresses and ports of either the ready endpoints or the others. Empty if there are none.
pub fn summarize(slices: &[Value], ready: bool) -> String {
    // An endpoint can be in two slices for a moment.
    let mut all = BTreeSet::new();
    for slice in slices {
        let ports: Vec<_> = list(slice, "/ports").iter().filter_map(|port| at(port, "/port").as_i64()).collect();
        let endpoints = list(slice, "/endpoints").iter();
        for endpoint in endpoints.filter(|one| at(one, "/conditions/ready").as_bool().unwrap_or(true) == ready) {
            let Some(address) = list(endpoint, "/addresses").first().and_then(Value::as_str) else { continue };
            if ports.is_empty() {
                all.insert(address.to_owned());
            }
            let host = if text(slice, "/addressType") == "IPv6" { format!("[{address}]") } else { address.to_owned() };
            all.extend(ports.iter().map(|port| format!("{host}:{port}")));
        }
    }
    let shown = all.iter().take(MAX_SHOWN).map(String::as_str).collect::<Vec<_>>().join(",");
    if all.len() > MAX_SHOWN { format!("{shown} + {} more", all.len() - MAX_SHOWN) } else { shown }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn endpoints_are_split_by_readiness_and_truncated() {
        let endpoints =
            json!([{ "addresses": ["fd::1"] }, { "addresses": ["fd::2"], "conditions": { "ready": false } }]);
        let slice = |port: u16| json!({ "addressType": "IPv6", "ports": [{ "port": port }], "endpoints": endpoints });
        assert_eq!(summarize(&[slice(80), slice(80)], true), "[fd::1]:80");
        assert_eq!(summarize(&[json!({ "endpoints": endpoints })], false), "fd::2");
        assert!(summarize(&(80..90).map(slice).collect::<Vec<_>>(), true).ends_with(":87 + 2 more"));
        assert_eq!(summarize(&[], true), "");
    }
}
