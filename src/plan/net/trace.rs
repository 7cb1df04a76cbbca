//! Describes each hop of a pod's connection: the DNS query, the name, the Service and the NetworkPolicies.
//!
//! `lookup` resolves names, `path` follows packets, and `outside` traces a source that is an address. The dashboard
//! parses the lines in `web/src/cluster/trace.ts`.

mod lookup;
mod outside;
mod path;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

pub use self::path::service_table;
use self::path::{MAX_ENDPOINTS, PacketPath, TracedClient, TracedHop, declared_ports};
use super::boundary::{self, ALLOW_LINK_LOCAL, ROUTED_FROM};
use super::names::zone_of;
use super::policies::proxy;
use super::policies::reach::{self, DNS_PORT, NamespacePolicies};
use super::tunnels::{TunnelPath, TunnelReport};
use super::wireguard::TunnelStage;
use super::{Protocol, dns_service};
use crate::Snapshot;
use crate::cluster::defaults::ClosedDefault;
use crate::pod::etc;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
pub use shoal_model::explain::missing_pod_line;
use shoal_model::{ObjectKey, Timestamp};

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

/// The result of a trace.
#[derive(Debug, Default)]
pub struct PacketTrace {
    pub lines: Vec<String>,
    /// The client's node.
    pub node: String,
    /// The other nodes that it sends the packet to. Empty if encryption is off.
    pub peers: Vec<String>,
}

/// Collects the lines of one trace.
struct TraceWriter<'a> {
    client: &'a TracedClient<'a>,
    is_visible: &'a dyn Fn(&ObjectKey) -> bool,
    lines: Vec<String>,
    /// Notes and warnings, which follow the steps.
    remarks: Vec<String>,
    peers: Vec<String>,
}

/// Follows a packet; a line a step.
pub fn trace(snapshot: &Snapshot, domain: &str, pod: &ObjectKey, packet: TracedPacket<'_>) -> Vec<String> {
    trace_visible(snapshot, domain, pod, packet, &|_| true).lines
}

/// Like [`trace`], without the names and endpoints of pods and Services for which `is_visible` returns false.
pub fn trace_visible(
    snapshot: &Snapshot,
    domain: &str,
    pod: &ObjectKey,
    packet: TracedPacket<'_>,
    is_visible: &dyn Fn(&ObjectKey) -> bool,
) -> PacketTrace {
    let Some(client) = TracedClient::find(snapshot, pod) else {
        let lines = match pod.name.trim_matches(['[', ']']).parse() {
            Ok(source) => outside::trace(snapshot, domain, &pod.namespace, source, packet.to),
            Err(_) => vec![missing_pod_line(&pod.name)],
        };
        return PacketTrace { lines, ..PacketTrace::default() };
    };
    let node = client.node;
    let own: Vec<String> = client.addresses.iter().map(ToString::to_string).collect();
    let own = if own.is_empty() { "no address".to_owned() } else { own.join(" ") };
    let lines = vec![match client.pod {
        None => format!("the built-in proxy connects from node {node} with the label {}={}", proxy::LABEL, proxy::NAME),
        Some(_) => format!("pod {} has {own} on node {node}", pod.name),
    }];
    let mut writer = TraceWriter { client: &client, is_visible, lines, remarks: Vec::new(), peers: Vec::new() };
    let addresses = writer.resolve(domain, packet.to);
    let (mut checked, mut total) = (0, 0);
    for address in addresses {
        if checked >= MAX_ENDPOINTS {
            total += 1;
        } else if client.can_send_to(address) {
            let path = client.follow((address, packet.port), packet.protocol);
            writer.write_path(&path, packet.protocol);
            writer.explain_boundary(address, packet);
            checked += path.hops.len().max(1);
            total += path.endpoints.max(1);
        } else {
            writer.lines.push(format!("the pod has no source address for {address}: unreachable"));
            break;
        }
    }
    if total > checked {
        writer.remark(format!("warning: only the first {checked} endpoints were checked"));
    }
    PacketTrace { lines: [writer.lines, writer.remarks].concat(), node: node.to_owned(), peers: writer.peers }
}

impl PacketTrace {
    /// Adds a line for the path to each peer. `report` is `None` if the client's node did not respond.
    pub fn add_paths(&mut self, report: Option<TunnelReport>, now: Timestamp, may_read_nodes: bool) {
        let Some(mut report) = report else {
            self.lines.push(format!("note: node {} did not report its WireGuard paths", self.node));
            return;
        };
        report.peers.retain(|peer| self.peers.contains(&peer.node));
        if !may_read_nodes {
            report.problem = Some("an administrator can find the cause with `shoal status`".to_owned());
            for peer in &mut report.peers {
                peer.relay = None;
                peer.problem = None;
            }
        }
        for peer in &report.peers {
            let level = if peer.path == TunnelPath::Down { "warning" } else { "note" };
            let path = report.describe(peer, now);
            self.lines.push(format!("{level}: node {} to node {}: {path}", self.node, peer.node));
        }
    }
}

impl TraceWriter<'_> {
    /// The addresses of `name`. A dropped query does not end the trace, so that one run shows every missing rule.
    fn resolve(&mut self, domain: &str, name: &str) -> Vec<IpAddr> {
        if let Ok(address) = name.trim_matches(['[', ']']).parse::<IpAddr>() {
            return vec![address];
        }
        let client = self.client;
        let pod = client.pod.and_then(|pod| pod.view::<Pod>().ok()).unwrap_or_else(|| {
            let mut pod = Pod::default();
            pod.metadata.namespace = Some(proxy::NAMESPACE.to_owned());
            Arc::new(pod)
        });
        let own: &[IpAddr] = if reach::uses_host_network(&pod) { &[] } else { &client.addresses };
        if let Some(address) = lookup::find_host(&etc::hosts(&pod, own, domain), name) {
            self.lines.push(format!("{name} resolves to {address} in the pod's /etc/hosts"));
            return vec![address];
        }
        let resolver = reach::resolver_config(&pod, client.dns, domain);
        if self.query(&resolver.servers, reach::query_protocol(&resolver)) != Some(client.dns) {
            self.lines.push(format!(
                "{name} is not sent to cluster DNS, because of the pod's dnsPolicy, dnsConfig or hostNetwork"
            ));
            return Vec::new();
        }
        lookup::search_zone(&zone_of(client.snapshot), domain, &resolver.searches, name, &mut self.lines)
    }

    /// Returns the first name server that the policies allow, or else the first one. `None` stands for the node's.
    fn query(&mut self, servers: &[String], protocol: Protocol) -> Option<IpAddr> {
        let client = self.client;
        for server in servers {
            let server = server.parse::<IpAddr>().ok()?;
            let hops = client.follow((server, DNS_PORT), protocol).hops;
            let is_dropped = |hop: &TracedHop<'_>| hop.egress == Some(false) || hop.ingress == Some(false);
            let Some(hop) = hops.iter().min_by_key(|hop| is_dropped(hop)) else { continue };
            if hop.egress.or(hop.ingress).is_some() {
                let (place, result) = (SocketAddr::new(server, DNS_PORT), verdict(Some(!is_dropped(hop))));
                self.lines.push(format!("DNS query to {place}/{}: {result}", protocol.name()));
            }
            if !is_dropped(hop) {
                return Some(server);
            }
            self.explain_drop(hop);
        }
        servers.first()?.parse().ok()
    }

    fn write_path(&mut self, path: &PacketPath<'_>, protocol: Protocol) {
        let owner = path.owner.as_ref().map(|(key, _)| key);
        let is_hidden = owner.is_some_and(|key| !(self.is_visible)(key));
        if let Some((key, action)) = &path.owner {
            let name = self.name(key);
            self.lines.push(match action {
                Some(action) => format!("{name} {action}"),
                None if is_hidden => format!("{name} routes to one of its endpoints"),
                None => format!("{name} routes to one of {} endpoints", path.endpoints),
            });
        }
        for hop in &path.hops {
            let name = match hop.receiver {
                Some(pod) => self.name(&pod.key),
                None if owner == Some(&dns_service::key()) => "cluster DNS".to_owned(),
                None => "no pod".to_owned(),
            };
            let place = if is_hidden { "an endpoint".to_owned() } else { SocketAddr::from(hop.target).to_string() };
            let line = format!("{place} ({name}): egress {}, ingress {}", verdict(hop.egress), verdict(hop.ingress));
            if !is_hidden || !self.lines.contains(&line) {
                self.lines.push(line);
            }
            self.explain_drop(hop);
            if !is_hidden && self.client.stage != TunnelStage::Off {
                self.add_peer(hop);
            }
            if hop.depends_on_route {
                self.remark(
                    "warning: the ingress verdict assumes a direct route; VXLAN changes the source address".to_owned(),
                );
            }
            if let Some(pod) = hop.receiver.filter(|pod| !is_hidden && (self.is_visible)(&pod.key)) {
                self.check_port(pod, hop.target.1, protocol, owner.is_some());
            }
        }
    }

    /// Names the restrictions that apply to `address` whatever the policies are.
    fn explain_boundary(&mut self, address: IpAddr, packet: TracedPacket<'_>) {
        let snapshot = self.client.snapshot;
        if outside::is_closed(snapshot) && outside::is_private(snapshot, address) {
            self.remark(format!("note: machines outside the cluster reach this destination only from {ROUTED_FROM}"));
        }
        let is_restricted = |pod: &Arc<Object>| {
            !boundary::allows_link_local(snapshot, &pod.key.namespace)
                && pod.view::<Pod>().is_ok_and(|pod| !reach::uses_host_network(&pod))
        };
        if packet.protocol == Protocol::Tcp
            && packet.port != DNS_PORT
            && boundary::link_local_ranges().any(|range| range.contains(address))
            && ClosedDefault::LinkLocal.is_in_force(snapshot)
            && self.client.pod.is_some_and(is_restricted)
        {
            self.remark(format!(
                "warning: the connection is refused unless the pod's node has {address}, because the namespace lacks \
                 the label {ALLOW_LINK_LOCAL}=true"
            ));
        }
    }

    /// Records the next node of a hop, if the user can learn its name from the pod or from the Node.
    fn add_peer(&mut self, hop: &TracedHop<'_>) {
        let Some(node) = hop.next_node.as_deref().filter(|node| *node != self.client.node) else { return };
        let is_known = hop.receiver.is_some_and(|pod| pod.pod_node() == Some(node) && (self.is_visible)(&pod.key));
        if is_known || (self.is_visible)(&ObjectKey::new(id::NODES, "", node)) {
            self.peers.push(node.to_owned());
        }
    }

    /// Names the visible policies that lack a rule for a dropped packet.
    fn explain_drop(&mut self, hop: &TracedHop<'_>) {
        let client = self.client;
        for (result, pod, policy_type) in [(hop.egress, client.pod, "Egress"), (hop.ingress, hop.receiver, "Ingress")] {
            let (Some(false), Some(pod)) = (result, pod) else { continue };
            let direction = policy_type.to_lowercase();
            for key in NamespacePolicies::new(client.snapshot, &pod.key.namespace).isolating(pod, policy_type) {
                if (self.is_visible)(&key) {
                    self.remark(format!(
                        "note: NetworkPolicy {}/{} has no matching {direction} rule",
                        key.namespace, key.name
                    ));
                }
            }
        }
        if hop.egress == Some(false) && hop.target == (client.dns, DNS_PORT) {
            self.remark("note: for DNS, allow egress to the namespace kube-system on UDP and TCP port 53".to_owned());
        }
    }

    /// Only warns, because a container may listen on a port that it does not declare.
    fn check_port(&mut self, pod: &Object, port: u16, protocol: Protocol, is_translated: bool) {
        let Ok(pod) = pod.view::<Pod>() else { return };
        let declared: Vec<String> =
            declared_ports(&pod, protocol).iter().map(|one| one.container_port.to_string()).collect();
        if !declared.is_empty() && !declared.contains(&port.to_string()) {
            let advice = if is_translated { "; check the Service's targetPort" } else { "" };
            self.remark(format!(
                "warning: the destination pod declares port {}, not {port}{advice}",
                declared.join(", ")
            ));
        }
    }

    fn name(&self, key: &ObjectKey) -> String {
        let kind = if key.is(id::PODS) { "pod" } else { "service" };
        if (self.is_visible)(key) {
            format!("{kind} {}/{}", key.namespace, key.name)
        } else {
            format!("a {kind} in another namespace")
        }
    }

    fn remark(&mut self, line: String) {
        if !self.remarks.contains(&line) {
            self.remarks.push(line);
        }
    }
}

fn verdict(is_allowed: Option<bool>) -> &'static str {
    match is_allowed {
        None => "no policy",
        Some(true) => "allowed",
        Some(false) => "DROPPED by policy",
    }
}

#[cfg(test)]
mod tests;
