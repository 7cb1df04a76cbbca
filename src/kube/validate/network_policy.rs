//! Network policies, and the ranges and addresses of services.

use std::net::IpAddr;

use serde_json::Value;

use super::causes::{Causes, Limit};
use super::field::Field;
use super::{names, selector, syntax};

const TYPES: &[&str] = &["Ingress", "Egress"];
/// Maximum sum of [`rule_size`] over a policy. It allows a list of 20,000 CIDRs with seven ports.
const MAX_POLICY_SIZE: usize = 150_000;
/// Nodes repeat the text of a selector for each port, so this many bytes of it count as another peer.
const SELECTOR_BYTES_PER_PEER: usize = 256;

/// A network policy.
pub fn policy(policy: &Field, found: &mut Causes) {
    let spec = policy.get("spec");
    selector::selector(&spec.get("podSelector"), found);
    for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
        for rule in spec.get(direction).items() {
            rule.get("ports").items().for_each(|port| self::port(&port, found));
            rule.get(peers).items().for_each(|peer| self::peer(&peer, found));
        }
    }
    if size(&spec) > MAX_POLICY_SIZE {
        // The message omits the size, so that `validate::update` tolerates it in a stored policy that shrinks.
        let detail = format!(
            "the number of peers and `except` entries times the number of ports, summed over all rules, may not exceed \
             {MAX_POLICY_SIZE}; use `endPort` or wider CIDRs"
        );
        found.forbidden(&spec, &detail);
    }
    let types = spec.get("policyTypes");
    if types.len() > TYPES.len() {
        return found.invalid(&types, "may not specify more than two policyTypes");
    }
    types.items().for_each(|kind| found.limit(&kind, Limit::OneOf(TYPES)));
}

/// A stored policy above the limit cannot grow.
pub fn changed_policy(old: &Field, new: &Field, found: &mut Causes) {
    let spec = new.get("spec");
    if (MAX_POLICY_SIZE + 1..size(&spec)).contains(&size(&old.get("spec"))) {
        found.forbidden(&spec, &format!("a policy above the size limit of {MAX_POLICY_SIZE} may not grow"));
    }
}

fn size(spec: &Field) -> usize {
    let mut size = 0_usize;
    for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
        for rule in spec.get(direction).items() {
            size = size.saturating_add(rule_size(&rule.get(peers), &rule.get("ports")));
        }
    }
    size
}

/// The number of matches that a node generates from a rule for each selected pod.
fn rule_size(peers: &Field, ports: &Field) -> usize {
    let mut size = peers.len().max(1);
    for peer in peers.items() {
        let block = peer.get("ipBlock");
        if block.is_set() {
            size += block.get("except").len();
        } else {
            size += peer.value().to_string().len() / SELECTOR_BYTES_PER_PEER;
        }
    }
    size.saturating_mul(ports.len().max(1))
}

fn port(port: &Field, found: &mut Causes) {
    let (protocol, number, end) = (port.get("protocol"), port.get("port"), port.get("endPort"));
    found.limit(&protocol, Limit::OneOf(&["TCP", "UDP", "SCTP"]));
    if let Some(first) = number.int() {
        syntax::port_number(first).iter().for_each(|why| found.invalid(&number, why));
        if let Some(last) = end.int() {
            if last < first {
                found.invalid_as(&end, first, "must be greater than or equal to `port`");
            }
            syntax::port_number(last).iter().for_each(|why| found.invalid(&end, why));
        }
        return;
    }
    if end.is_set() {
        let why = if number.is_set() { "is non-numeric" } else { "is not specified" };
        found.invalid(&end, &format!("may not be specified when `port` {why}"));
    }
    if number.is_set() {
        found.syntax(&number, syntax::port_name);
    }
}

fn peer(peer: &Field, found: &mut Causes) {
    let (pods, namespaces, block) = (peer.get("podSelector"), peer.get("namespaceSelector"), peer.get("ipBlock"));
    selector::selector(&pods, found);
    selector::selector(&namespaces, found);
    if block.is_set() {
        self::block(&block, found);
    }
    match (pods.is_set() || namespaces.is_set(), block.is_set()) {
        (false, false) => found.required(peer, "must specify a peer"),
        (true, true) => found.forbidden(peer, "may not specify both ipBlock and another peer"),
        _ => {}
    }
}

fn block(block: &Field, found: &mut Causes) {
    let range = block.get("cidr");
    if range.is_empty() {
        return found.required(&range, "");
    }
    found.syntax(&range, syntax::address_range);
    let Some(whole) = parsed(range.text()) else { return };
    for except in block.get("except").items() {
        found.syntax(&except, syntax::address_range);
        if parsed(except.text()).is_some_and(|part| !is_within(part, whole)) {
            found.invalid(&except, "must be a strict subset of `cidr`");
        }
    }
}

fn parsed(text: &str) -> Option<(IpAddr, u32)> {
    let (address, length) = text.split_once('/')?;
    Some((address.parse().ok()?, length.parse().ok()?))
}

fn is_within((part, longer): (IpAddr, u32), (whole, length): (IpAddr, u32)) -> bool {
    let same = match (part, whole) {
        (IpAddr::V4(part), IpAddr::V4(whole)) => {
            (part.to_bits() ^ whole.to_bits()).checked_shr(32 - length.min(32)).unwrap_or(0) == 0
        }
        (IpAddr::V6(part), IpAddr::V6(whole)) => {
            (part.to_bits() ^ whole.to_bits()).checked_shr(128 - length.min(128)).unwrap_or(0) == 0
        }
        _ => false,
    };
    same && longer > length
}

/// An address that a service has taken.
pub fn address(address: &Field, found: &mut Causes) {
    let spec = address.get("spec");
    let parent = spec.get("parentRef");
    if !parent.is_set() {
        return found.required(&parent, "");
    }
    found.limit(&parent.get("group"), Limit::Text(syntax::subdomain_name));
    names::required(&parent.get("resource"), names::path_segment, found);
    names::required(&parent.get("name"), names::path_segment, found);
    found.limit(&parent.get("namespace"), Limit::Text(names::path_segment));
}

/// Ranges that services have their addresses of.
pub fn ranges(object: &Field, found: &mut Causes) {
    let spec = object.get("spec");
    let ranges = spec.get("cidrs");
    match ranges.len() {
        0 => return found.required(&ranges, "at least one CIDR required"),
        1 | 2 => {}
        _ => return found.invalid_as(&ranges, spec.value().clone(), "may only hold up to 2 values"),
    }
    ranges.items().for_each(|range| found.syntax(&range, syntax::address_range));
    let families: Vec<bool> = ranges.items().map(|range| range.text().contains(':')).collect();
    if matches!(families.as_slice(), [one, other] if one == other) {
        let why = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
        found.invalid(&ranges, why);
    }
}

/// A second range may be added; nothing else changes.
pub fn changed_ranges(old: &Field, new: &Field, found: &mut Causes) {
    let (before, after) = (old.get("spec"), new.get("spec"));
    let (before, after) = (before.get("cidrs"), after.get("cidrs"));
    let kept: Vec<&Value> = before.items().map(|range| range.value()).collect();
    if after.len() != before.len() && !(before.len() == 1 && after.len() == 2) {
        return found.invalid(&after, "field is immutable");
    }
    for (range, was) in after.items().zip(kept) {
        if range.value() != was {
            found.invalid(&range, "field is immutable");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::resource::TABLE;
    use crate::validate::{create, update};

    #[test]
    fn network_policy_size_is_limited_unless_stored() {
        let resource = TABLE.iter().find(|resource| resource.kind == "NetworkPolicy").unwrap();
        let expression = json!({ "key": "a", "operator": "In", "values": vec!["v".repeat(61); 4 * 249] });
        // Each counts as 250 peers.
        for peers in [
            vec![json!({ "ipBlock": { "cidr": "10.0.0.0/8" } }); 250],
            vec![json!({ "ipBlock": { "cidr": "10.0.0.0/8", "except": vec!["10.1.0.0/16"; 249] } })],
            vec![json!({ "podSelector": { "matchExpressions": [expression] } })],
        ] {
            let with_ports = |count: usize| {
                let ports = vec![json!({ "port": 80 }); count];
                json!({
                    "metadata": { "name": "a", "namespace": "default", "resourceVersion": "1" },
                    "spec": {
                        "ingress": [{ "from": peers, "ports": ports }], "egress": [{ "to": peers, "ports": ports }],
                    },
                })
            };
            assert_eq!(create(resource, &with_ports(300)), Vec::new());
            assert!(create(resource, &with_ports(301))[0].message.contains("may not exceed 150000"));
            for (old, new, causes) in [(300, 301, 1), (301, 301, 0), (302, 301, 0), (301, 302, 1)] {
                assert_eq!(update(resource, None, &with_ports(old), &with_ports(new)).len(), causes, "{old} to {new}");
            }
        }
    }
}
