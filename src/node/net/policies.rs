//! The table of NetworkPolicy rules that one node enforces.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Protocol;
use shoal_model::Cidr;

/// The socket mark (`SO_MARK`) of the proxy's listeners, and of its connections and UDP flows to backends.
///
/// The bit is outside the masks of kube-proxy (`0xc000`), the CNI plugin portmap (`0x2000`) and
/// Tailscale (`0xff0000`), and is clear in the default mark of `wg-quick` (`0xca6c`).
pub const PROXY_MARK: u32 = 0x1000;
/// The socket mark of the API server's connections to endpoints. They take the encrypted tunnel also to a node's address.
pub const ENDPOINT_MARK: u32 = 0x80;

/// What a node lets through.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyTable {
    /// Pods of this node that a policy is about, by address. All others are open.
    pub pods: BTreeMap<IpAddr, Isolation>,
    /// Addresses of pods that rules name.
    pub peers: BTreeMap<PeerName, BTreeSet<IpAddr>>,
    /// Ports by name, of pods that rules name.
    pub named: BTreeMap<PeerName, BTreeSet<(IpAddr, Protocol, u16)>>,
    /// The addresses from which the nodes' proxies connect; empty if no rule needs to recognize them.
    pub proxy_sources: BTreeSet<IpAddr>,
    /// Whether a policy anywhere in the cluster admits the proxy by a selector.
    pub is_proxy_selected: bool,
}

/// A table and the pods that it was computed for. The next node process reads it from the run directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnforcedPolicies {
    pub table: PolicyTable,
    /// The UIDs of the pods that were attached; empty if the table is.
    pub pods: BTreeSet<String>,
}

/// A set of pods, by the selectors that choose them, and the port's name where it is about ports.
pub type PeerName = Arc<str>;

/// What of a pod's traffic is let through; `None` for a direction in which no policy is about it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Isolation {
    /// To the pod.
    pub ingress: Option<BTreeSet<Allowed>>,
    /// From the pod.
    pub egress: Option<BTreeSet<Allowed>>,
    /// How the pod may ask the cluster's DNS, which its own node answers for; matters where `egress` is there.
    pub dns: BTreeSet<Protocol>,
    /// What the built-in proxy may send to the pod in addition to `ingress`. The peers are the proxy's source addresses.
    pub proxy: BTreeSet<Allowed>,
}

/// Packets that are let through.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Allowed {
    /// From or to whom.
    pub peer: PolicyPeer,
    /// At which ports.
    pub ports: Ports,
}

/// The other side.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PolicyPeer {
    /// Everybody.
    Anybody,
    /// A range without parts of it.
    Block(Cidr, Vec<Cidr>),
    /// Pods.
    Pods(PeerName),
}

/// Ports of the side that is connected to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Ports {
    /// All, of every protocol.
    All,
    /// All of a protocol.
    Of(Protocol),
    /// A range, both ends included.
    Range(Protocol, u16, u16),
    /// Those of [`PolicyTable::named`], which says the pods, too.
    Named(PeerName),
}

impl PolicyTable {
    /// Whether a pod may connect to a port elsewhere; `None` where no policy is about what it sends.
    pub fn egress(&self, pod: IpAddr, to: IpAddr, protocol: Protocol, port: u16) -> Option<bool> {
        let allowed = self.pods.get(&pod)?.egress.as_ref()?;
        Some(allowed.iter().any(|one| self.allows(one, to, (to, protocol, port))))
    }

    /// Whether a port of a pod may be connected to; `None` where no policy is about what it takes.
    pub fn ingress(&self, pod: IpAddr, from: IpAddr, protocol: Protocol, port: u16) -> Option<bool> {
        let allowed = self.pods.get(&pod)?.ingress.as_ref()?;
        Some(allowed.iter().any(|one| self.allows(one, from, (pod, protocol, port))))
    }

    /// Like [`Self::ingress`], for a connection of the built-in proxy.
    pub fn proxy_ingress(&self, pod: IpAddr, from: IpAddr, protocol: Protocol, port: u16) -> Option<bool> {
        let isolation = self.pods.get(&pod)?;
        let mut allowed = isolation.ingress.as_ref()?.iter().chain(&isolation.proxy);
        Some(allowed.any(|one| self.allows(one, from, (pod, protocol, port))))
    }

    fn allows(&self, allowed: &Allowed, peer: IpAddr, (at, protocol, port): (IpAddr, Protocol, u16)) -> bool {
        let is_peer = match &allowed.peer {
            PolicyPeer::Anybody => true,
            PolicyPeer::Block(range, except) => range.contains(peer) && !except.iter().any(|part| part.contains(peer)),
            PolicyPeer::Pods(name) => self.peers.get(name).is_some_and(|pods| pods.contains(&peer)),
        };
        is_peer
            && match &allowed.ports {
                Ports::All => true,
                Ports::Of(one) => *one == protocol,
                Ports::Range(one, first, last) => *one == protocol && (first..=last).contains(&&port),
                Ports::Named(name) => self.named.get(name).is_some_and(|ports| ports.contains(&(at, protocol, port))),
            }
    }
}
