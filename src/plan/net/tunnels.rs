//! A node's report of its WireGuard paths, and the warnings that `shoal status` derives from such reports.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::wireguard::TunnelStage;
use crate::cluster::directory::{NodeDirectory, NodeEntry};
use shoal_model::age::human_duration;
use shoal_model::{IpFamily, Timestamp};

/// Maximum number of node names in one warning.
const MAX_NAMES: usize = 8;

/// The response of `/shoal/v1/members/NODE/tunnels`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct TunnelReport {
    pub node: String,
    pub stage: TunnelStage,
    /// `kernel` or `wireguard-go`; empty without a device.
    pub implementation: String,
    /// The UDP port of WireGuard.
    pub port: u16,
    pub public_key: String,
    /// The MTU of the device.
    pub mtu: u32,
    /// A fault of the node itself, with its remedy.
    pub problem: Option<String>,
    pub peers: Vec<PeerTunnel>,
}

/// The path to one other node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PeerTunnel {
    pub node: String,
    pub path: TunnelPath,
    /// The voter that forwards the packets of a relayed path.
    pub relay: Option<String>,
    pub endpoint: Option<SocketAddr>,
    /// Unix time in seconds. On a relayed path, this is the handshake with the relay.
    pub last_handshake: Option<u64>,
    pub mtu: u32,
    /// The cause and remedy of a fault. A working path can have one too.
    pub problem: Option<String>,
}

/// How packets reach a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TunnelPath {
    Direct,
    Relayed,
    /// No path responds.
    Down,
    /// Unencrypted, while encryption is being turned on or off.
    Plain,
    /// Not decided yet. Also stands for a state that only a newer release knows.
    #[default]
    #[serde(other)]
    Connecting,
}

impl TunnelPath {
    /// All states, the most urgent first.
    pub const ALL: [Self; 5] = [Self::Down, Self::Plain, Self::Connecting, Self::Relayed, Self::Direct];

    /// The name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Relayed => "relayed",
            Self::Down => "down",
            Self::Plain => "plain",
            Self::Connecting => "connecting",
        }
    }
}

impl PeerTunnel {
    /// Whether the tunnel has failed. During a change of the setting, such a pair keeps its plain route.
    pub fn lacks_path(&self) -> bool {
        self.path == TunnelPath::Down || (self.path == TunnelPath::Plain && self.problem.is_some())
    }
}

impl TunnelReport {
    /// At most `limit` peers, the most urgent first.
    pub fn urgent_peers(&self, limit: usize) -> Vec<&PeerTunnel> {
        TunnelPath::ALL.into_iter().flat_map(|path| self.peers_on(path)).take(limit).collect()
    }

    pub fn peers_on(&self, path: TunnelPath) -> impl Iterator<Item = &PeerTunnel> {
        self.peers.iter().filter(move |peer| peer.path == path)
    }

    /// Describes the path to `peer` in one line.
    pub fn describe(&self, peer: &PeerTunnel, now: Timestamp) -> String {
        let problem = peer.problem.as_ref().map_or_default(|problem| format!("; {problem}"));
        let path = match peer.path {
            TunnelPath::Direct => "direct".to_owned(),
            TunnelPath::Relayed => format!("relayed by {}", peer.relay.as_deref().unwrap_or("a voter")),
            TunnelPath::Connecting => "connecting".to_owned(),
            TunnelPath::Down => return format!("no WireGuard path: {}", self.remedy(peer)),
            TunnelPath::Plain => return format!("plain text, while encryption is being turned on or off{problem}"),
        };
        let now = now.since(Timestamp(0)).as_secs();
        let handshake = match peer.last_handshake {
            Some(time) => format!("last handshake {} ago", human_duration(now.saturating_sub(time) as i64)),
            None => "no handshake".to_owned(),
        };
        format!("WireGuard, {path}, {handshake}, MTU {}{problem}", peer.mtu)
    }

    /// The node's own fault, or else its broken paths. The status reports nodes that are not Ready separately, and
    /// a node without a key is starting or reports its own fault.
    pub fn warning(&self, nodes: &NodeDirectory) -> Option<String> {
        if let Some(problem) = &self.problem {
            return Some(format!("WireGuard on node {}: {problem}", self.node));
        }
        let is_ready = |name: &str| nodes.get(name).is_some_and(|entry| entry.ready && entry.tunnel.is_some());
        let mut down = self.peers.iter().filter(|peer| peer.lacks_path() && is_ready(&peer.node));
        let first = down.next()?;
        let others = join_names(down.map(|peer| peer.node.as_str()).collect());
        let others = others.map_or_default(|names| format!(". It also has none to {names}"));
        Some(format!("node {} has no WireGuard path to {}: {}{others}", self.node, first.node, self.remedy(first)))
    }

    fn remedy(&self, peer: &PeerTunnel) -> String {
        let known = self.problem.as_ref().or(peer.problem.as_ref()).cloned();
        known.unwrap_or_else(|| {
            format!("allow UDP port {} (network.wireguard_port) between the nodes, or from both to a voter", self.port)
        })
    }
}

/// The stage that a node has published.
pub fn stage_of(node: &NodeEntry) -> TunnelStage {
    node.tunnel.as_ref().map_or(TunnelStage::Off, |record| record.stage)
}

/// How far a node has come towards `Require`: its stage, and whether it encrypts for all peers.
pub fn progress_of(node: &NodeEntry) -> (TunnelStage, bool) {
    (stage_of(node), node.tunnel.as_ref().is_some_and(|record| record.encrypts_all))
}

/// Warns of an unfinished change of `network.encryption`, or else of plain text between public addresses.
pub fn encryption_warning(nodes: &NodeDirectory, is_enabled: bool) -> Option<String> {
    // A Node object without addresses has no node process, and a change does not wait for dead nodes.
    let members = nodes.all().filter(|(_, node)| !node.addresses.is_empty() && !node.declared);
    let stages: Vec<_> = members.map(|(name, node)| (&**name, progress_of(node))).collect();
    // A single node has no tunnel.
    if is_enabled && stages.len() == 1 {
        return None;
    }
    switch_warning(&stages, is_enabled).or_else(|| if is_enabled { None } else { plain_text_warning(nodes) })
}

/// Names the nodes that are furthest behind, because the others wait for them. Each node comes with its stage, and with
/// whether it encrypts for all peers.
fn switch_warning(stages: &[(&str, (TunnelStage, bool))], is_enabled: bool) -> Option<String> {
    let all = stages.iter().map(|(_, stage)| *stage);
    let (slowest, state) = if is_enabled {
        (all.min().filter(|(stage, _)| *stage != TunnelStage::Require)?, "encryption is not yet enforced on all nodes")
    } else {
        (all.max().filter(|(stage, _)| *stage != TunnelStage::Off)?, "encryption is not yet off on all nodes")
    };
    let names = join_names(stages.iter().filter(|(_, stage)| *stage == slowest).map(|(name, _)| *name).collect())?;
    Some(format!("{state}; waiting for {names}. If this lasts, run `shoal doctor` there"))
}

fn plain_text_warning(nodes: &NodeDirectory) -> Option<String> {
    let names = [IpFamily::V4, IpFamily::V6].into_iter().find_map(|family| {
        let routes = || nodes.all().filter_map(move |(name, node)| Some((&**name, node.route(family)?.0)));
        // With a single address, no packet leaves the host.
        let (_, first) = routes().next()?;
        routes().find(|(_, address)| *address != first)?;
        join_names(routes().filter(|(_, address)| is_public(*address)).map(|(name, _)| name).collect())
    })?;
    Some(format!(
        "pod traffic is not encrypted, and these nodes have public addresses: {names}. To encrypt it, run `shoal config \
         set network.encryption wireguard`"
    ))
}

fn is_public(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            // VPNs such as Tailscale use the shared range of RFC 6598.
            let is_shared = matches!(address.octets(), [100, 64..=127, ..]);
            !(is_shared || address.is_private() || address.is_loopback() || address.is_link_local())
        }
        IpAddr::V6(address) => matches!(address.segments(), [0x2000..=0x3fff, ..]),
    }
}

/// `a, b and 3 more`; `None` without names.
fn join_names(mut names: Vec<&str>) -> Option<String> {
    let more = match names.len().saturating_sub(MAX_NAMES) {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    names.truncate(MAX_NAMES);
    (!names.is_empty()).then(|| names.join(", ") + &more)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// Nodes `n0`, `n1` and so on, of which `n2` is not Ready.
    fn directory(addresses: &str) -> Arc<NodeDirectory> {
        let mut nodes = Arc::new(NodeDirectory::default());
        for (nth, address) in addresses.split(' ').enumerate() {
            let entry = NodeEntry {
                addresses: [SocketAddr::new(address.parse().unwrap(), 6443)].into(),
                pod_cidrs: ["10.244.0.0/24".parse().ok(), "fd00::/64".parse().ok()],
                ready: nth != 2,
                ..NodeEntry::default()
            };
            nodes.set(&Arc::from(format!("n{nth}")), Some(Arc::new(entry)));
        }
        nodes
    }

    #[test]
    fn plain_text_warning_needs_traffic_to_a_public_address() {
        for quiet in ["203.0.113.1", "203.0.113.1 203.0.113.1", "10.0.0.1 100.64.0.1 127.0.0.1", "fd01::1 fd01::2"] {
            assert_eq!(encryption_warning(&directory(quiet), false), None, "{quiet}");
        }
        for exposed in ["192.168.1.2 203.0.113.1", "fd01::1 2001:db8::1"] {
            let nodes = directory(exposed);
            assert!(encryption_warning(&nodes, false).unwrap().contains("public addresses: n1."));
            assert!(encryption_warning(&nodes, true).unwrap().contains("waiting for n0, n1."));
        }
    }

    #[test]
    fn single_node_without_a_tunnel_causes_no_warning() {
        assert_eq!(encryption_warning(&directory("203.0.113.1"), true), None);
    }

    #[test]
    fn unfinished_switch_names_the_slowest_nodes() {
        let stages = [("a", (TunnelStage::Prefer, false)), ("b", (TunnelStage::Prefer, true))];
        assert!(switch_warning(&stages, true).unwrap().contains("waiting for a."));
        assert!(switch_warning(&stages, false).unwrap().contains("waiting for b."));
        assert_eq!(switch_warning(&[("a", (TunnelStage::Require, true))], true), None);
    }

    #[test]
    fn broken_paths_are_reported_only_for_ready_nodes() {
        let mut nodes = directory("10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4");
        for name in ["n1", "n2"] {
            let entry = NodeEntry { tunnel: Some(Arc::default()), ..NodeEntry::clone(nodes.get(name).unwrap()) };
            nodes.set(&Arc::from(name), Some(Arc::new(entry)));
        }
        let down = |node: &str| PeerTunnel { node: node.into(), path: TunnelPath::Down, ..PeerTunnel::default() };
        let mut report =
            TunnelReport { node: "n0".into(), port: 7, peers: vec![down("n2"), down("n3")], ..TunnelReport::default() };
        assert_eq!(report.warning(&nodes), None);
        report.peers.push(PeerTunnel { path: TunnelPath::Plain, ..down("n1") });
        assert_eq!(report.warning(&nodes), None);
        report.peers[2].problem = Some("blocked".into());
        assert_eq!(report.warning(&nodes).unwrap(), "node n0 has no WireGuard path to n1: blocked");
        report.peers[2] = down("n1");
        assert!(report.warning(&nodes).unwrap().starts_with("node n0 has no WireGuard path to n1: allow UDP port 7 "));
        report.problem = Some("no device".into());
        assert_eq!(report.warning(&nodes).unwrap(), "WireGuard on node n0: no device");
    }
}
