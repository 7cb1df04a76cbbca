//! What becomes of a packet that a pod sends: names, services and policies, step by step, as its node's tables have them.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::Protocol;
use super::names::{Known, NameRecord, RecordKind, zone_of};
use super::policies::{PolicyScope, PolicyTable, addresses_of, proxy, table};
use super::services::Services;
use super::services::balancer;
use super::services::table::{Backends, Clients, Frontend, ProxyRole, ServiceTable, node_location};
use crate::Snapshot;
use crate::net::dns_service;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// Names that one name may lead through.
const MAX_ALIASES: usize = 8;
/// Endpoints whose policies are looked at.
const MAX_ENDPOINTS: usize = 20;

/// What is sent.
#[derive(Debug, Clone, Copy)]
pub struct TracedPacket<'a> {
    /// A name or an address.
    pub to: &'a str,
    /// The port there.
    pub port: u16,
    /// The transport.
    pub protocol: Protocol,
}

/// The sender of a traced packet.
struct TracedClient<'a> {
    node: &'a str,
    addresses: Vec<IpAddr>,
    is_proxy: bool,
}

impl<'a> TracedClient<'a> {
    /// A scheduled pod. If no pod has the name of the proxy's identity, that name stands for the proxy of the first node
    /// on which it listens.
    fn find(snapshot: &'a Snapshot, pod: &ObjectKey) -> Option<Self> {
        if let Some(object) = snapshot.get(pod) {
            return Some(Self { node: object.pod_node()?, addresses: addresses_of(object), is_proxy: false });
        }
        if *pod != ObjectKey::new(id::PODS, proxy::NAMESPACE, proxy::NAME) {
            return None;
        }
        let node = snapshot.list(id::NODES, None).min_by_key(|node| balancer::proxy_ports(node).is_empty())?;
        let addresses = proxy::source_addresses(snapshot.nodes().get(&node.key.name)?).collect();
        Some(Self { node: &node.key.name, addresses, is_proxy: true })
    }
}

/// What a node answers for, from the objects alone.
pub fn service_table(snapshot: &Snapshot, node: &str) -> ServiceTable {
    let services = snapshot.projection::<Services>();
    let location = node_location(&node.into(), snapshot);
    let mut table = ServiceTable::default();
    for (key, _) in services.all() {
        table.update(key, &services, &location);
    }
    table
}

/// Follows a packet; a line a step.
pub fn trace(snapshot: &Snapshot, domain: &str, pod: &ObjectKey, packet: TracedPacket<'_>) -> Vec<String> {
    trace_visible(snapshot, domain, pod, packet, &|_| true)
}

/// Like [`trace`], without the names and endpoints of pods and Services for which `is_visible` returns false.
pub fn trace_visible(
    snapshot: &Snapshot,
    domain: &str,
    pod: &ObjectKey,
    packet: TracedPacket<'_>,
    is_visible: &dyn Fn(&ObjectKey) -> bool,
) -> Vec<String> {
    let Some(client) = TracedClient::find(snapshot, pod) else {
        return vec![format!("pod {} does not exist or is not scheduled to a node", pod.name)];
    };
    let node = client.node;
    let own: Vec<String> = client.addresses.iter().map(ToString::to_string).collect();
    let mut lines = vec![if client.is_proxy {
        format!("the built-in proxy connects from node {node} with the label {}={}", proxy::LABEL, proxy::NAME)
    } else {
        format!("pod {} has {} on node {node}", pod.name, own.join(" "))
    }];
    let Some(address) = resolved(snapshot, domain, &pod.namespace, packet.to, &mut lines) else { return lines };
    let services = service_table(snapshot, node);
    let TracedPacket { port, protocol, .. } = packet;
    let front = [Clients::Cluster, Clients::Any].map(|clients| Frontend { clients, address, protocol, port });
    let found = front.iter().find_map(|front| Some((services.owner(front)?, services.lead(front)?)));
    let hides_endpoints = found.as_ref().is_some_and(|(service, _)| !is_visible(service));
    let targets = match found {
        Some((service, backends)) => {
            lines.push(led(service, backends, hides_endpoints));
            if backends.proxy == ProxyRole::Serves { vec![(address, port)] } else { backends.targets.clone() }
        }
        None => vec![(address, port)],
    };
    let sender = table(snapshot, &PolicyScope { node, dns: None, starting: &[] });
    for (target, port) in targets.into_iter().take(MAX_ENDPOINTS) {
        let (receiver, verdict) = judged(snapshot, &sender, &client, (target, port), protocol);
        let name = match receiver {
            None => "no pod".to_owned(),
            Some(key) if is_visible(&key) => format!("pod {}/{}", key.namespace, key.name),
            Some(_) => "a pod in another namespace".to_owned(),
        };
        let place = if hides_endpoints { "an endpoint".to_owned() } else { SocketAddr::new(target, port).to_string() };
        let line = format!("{place} ({name}): {verdict}");
        if !hides_endpoints || !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines
}

fn led(service: &ObjectKey, backends: &Backends, is_hidden: bool) -> String {
    let name = if is_hidden {
        "a service in another namespace".to_owned()
    } else {
        format!("service {}/{}", service.namespace, service.name)
    };
    if *service == dns_service::key() {
        return format!("{name} is served by the node itself");
    }
    if backends.proxy == ProxyRole::Serves {
        return format!("{name} is served by the built-in proxy on the node that holds the address");
    }
    if backends.is_delegated {
        return format!("{name} is implemented by another service proxy");
    }
    match (backends.targets.len(), backends.silent) {
        (0, true) => format!("{name} has endpoints on other nodes only, and its traffic policy is Local: dropped"),
        (0, false) => format!("{name} has no ready endpoints: refused"),
        _ if is_hidden => format!("{name} routes to one of its endpoints"),
        (count, _) => format!("{name} routes to one of {count} endpoints"),
    }
}

/// The address that a pod finds for a name, with the search path that its `resolv.conf` has.
fn resolved(snapshot: &Snapshot, domain: &str, namespace: &str, name: &str, lines: &mut Vec<String>) -> Option<IpAddr> {
    if let Ok(address) = name.trim_matches(['[', ']']).parse() {
        return Some(address);
    }
    let zone = zone_of(snapshot);
    let searched =
        [format!(".{namespace}.svc.{domain}"), format!(".svc.{domain}"), format!(".{domain}"), String::new()];
    for suffix in searched {
        let mut full = format!("{}{suffix}", name.trim_end_matches('.').to_lowercase());
        for _ in 0..MAX_ALIASES {
            if let Some(target) = zone.rewrite(domain, &full) {
                lines.push(format!("{full} is rewritten to {target}"));
                full = target;
            }
            let ask = |kind| zone.resolve(domain, &full, kind);
            let v4 = Some(ask(RecordKind::V4)).filter(|known| *known != Known::Records(Vec::new()));
            match v4.unwrap_or_else(|| ask(RecordKind::V6)) {
                Known::Alias(other) => {
                    lines.push(format!("{full} is an alias for {other}"));
                    full = other;
                }
                Known::Records(records) => {
                    let first = records.iter().find_map(|record| match record {
                        NameRecord::Address(address) => Some(*address),
                        _ => None,
                    });
                    lines.push(
                        first.map_or(format!("{full} has no address"), |first| format!("{full} resolves to {first}")),
                    );
                    return first;
                }
                Known::Absent => break,
                Known::Foreign => {
                    lines.push(format!(
                        "{full} is not a cluster name; the query is forwarded to the node's upstream DNS servers"
                    ));
                    return None;
                }
            }
        }
    }
    None
}

/// Returns the receiving pod, and the verdicts of the NetworkPolicies at both ends.
fn judged(
    snapshot: &Snapshot,
    sender: &PolicyTable,
    client: &TracedClient<'_>,
    (target, port): (IpAddr, u16),
    protocol: Protocol,
) -> (Option<ObjectKey>, String) {
    let from = client.addresses.iter().find(|own| own.is_ipv4() == target.is_ipv4());
    let sent = from.and_then(|own| sender.egress(*own, target, protocol, port));
    let is_there = |object: &&Arc<Object>| addresses_of(object).contains(&target);
    let receiver = snapshot.list(id::PODS, None).find(is_there);
    let taken = receiver.and_then(|pod| {
        let there = table(snapshot, &PolicyScope { node: pod.pod_node()?, dns: None, starting: &[] });
        let ingress = if client.is_proxy { PolicyTable::proxy_ingress } else { PolicyTable::ingress };
        from.and_then(|own| ingress(&there, target, *own, protocol, port))
    });
    let said = |verdict: Option<bool>| match verdict {
        None => "no policy",
        Some(true) => "allowed",
        Some(false) => "DROPPED by policy",
    };
    (receiver.map(|pod| pod.key.clone()), format!("egress {}, ingress {}", said(sent), said(taken)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use shoal_model::{ResourceId, Revision};

    fn put(snapshot: &mut Snapshot, kind: ResourceId, namespace: &str, name: &str, labels: Value, mut body: Value) {
        body["metadata"] = json!({ "name": name, "namespace": namespace, "labels": labels, "uid": name });
        let revision = Revision(snapshot.revision().0 + 1);
        snapshot.put(Arc::new(Object::read(ObjectKey::new(kind, namespace, name), revision, body.to_string().into())));
    }

    #[test]
    fn each_step_of_a_packet_is_told() {
        let mut snapshot = Snapshot::default();
        for (name, ip) in [("web", "10.244.0.2"), ("db", "10.244.1.3")] {
            let body = json!({
                "spec": { "nodeName": "a", "containers": [] }, "status": { "phase": "Running", "podIPs": [{ "ip": ip }] },
            });
            put(&mut snapshot, id::PODS, "shop", name, json!({ "app": name }), body);
        }
        let ports = json!([{ "port": 5432 }]);
        put(
            &mut snapshot,
            id::SERVICES,
            "shop",
            "db",
            json!({}),
            json!({ "spec": { "clusterIP": "10.96.0.7", "ports": ports } }),
        );
        let endpoints = json!([{ "addresses": ["10.244.1.3"] }]);
        let slice = json!({ "addressType": "IPv4", "endpoints": endpoints, "ports": ports });
        put(&mut snapshot, id::ENDPOINT_SLICES, "shop", "db-1", json!({ "kubernetes.io/service-name": "db" }), slice);
        let trace = |snapshot: &Snapshot, to| {
            let packet = TracedPacket { to, port: 5432, protocol: Protocol::Tcp };
            trace(snapshot, "cluster.local", &ObjectKey::new(id::PODS, "shop", "web"), packet)
        };
        let mut expect = vec![
            "pod web has 10.244.0.2 on node a",
            "db.shop.svc.cluster.local resolves to 10.96.0.7",
            "service shop/db routes to one of 1 endpoints",
            "10.244.1.3:5432 (pod shop/db): egress no policy, ingress no policy",
        ];
        assert_eq!(trace(&snapshot, "db"), expect);
        assert_eq!(
            trace(&snapshot, "example.com")[1],
            "example.com is not a cluster name; the query is forwarded to the node's upstream DNS servers"
        );
        let deny = json!({ "spec": { "podSelector": { "matchLabels": { "app": "db" } }, "policyTypes": ["Ingress"] } });
        put(&mut snapshot, id::NETWORK_POLICIES, "shop", "deny", json!({}), deny);
        expect[3] = "10.244.1.3:5432 (pod shop/db): egress no policy, ingress DROPPED by policy";
        assert_eq!(trace(&snapshot, "db"), expect);

        let packet = TracedPacket { to: "10.96.0.7", port: 5432, protocol: Protocol::Tcp };
        let web = ObjectKey::new(id::PODS, "shop", "web");
        let hidden = [
            "pod web has 10.244.0.2 on node a",
            "a service in another namespace routes to one of its endpoints",
            "an endpoint (a pod in another namespace): egress no policy, ingress DROPPED by policy",
        ];
        assert_eq!(trace_visible(&snapshot, "cluster.local", &web, packet, &|_| false), hidden);
    }
}
