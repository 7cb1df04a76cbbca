//! The addresses that the pods of a namespace could reach, as NetworkPolicies decide.
//!
//! Policies admit the proxy as a whole. Without this table, a namespace could borrow that identity for any address, through
//! an ExternalName backend or an authentication URL (CVE-2021-25740).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::target::ExternalHost;
use shoal_model::{Cidr, ObjectKey};

/// Stands for every namespace in a grant, and for every target in an exemption.
pub const ANY: &str = "*";
/// The offset of the first pod address in a node's range. The node has the addresses before it.
const FIRST_POD: u32 = 2;

/// What the namespaces with such backends may reach. The default restricts nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendAccess {
    /// Whether the restriction is in force.
    pub is_enforced: bool,
    /// The exempt targets of each namespace, as `HOST:PORT`. A host may start with `*.`.
    pub admitted: BTreeMap<String, BTreeSet<String>>,
    /// The Services that their owners share with each namespace.
    pub grants: BTreeMap<String, BTreeSet<ObjectKey>>,
    /// The Services at each outside address (`None` for a node port), protocol (`true` for UDP) and port.
    pub frontends: BTreeMap<(Option<IpAddr>, bool, u16), Vec<ObjectKey>>,
    /// The addresses of all nodes.
    pub nodes: BTreeSet<IpAddr>,
    /// The pod ranges of all nodes, sorted.
    pub pod_ranges: Vec<Cidr>,
    /// The position in `groups` of each pod. `None` if the cluster has no NetworkPolicy.
    pub pods: Option<BTreeMap<IpAddr, usize>>,
    /// The rules of pods with the same namespace, labels and ports.
    pub groups: Vec<PodGroup>,
    /// The sets of namespaces that rules admit.
    pub sources: Vec<BTreeSet<Arc<str>>>,
    /// The namespaces with a policy of the type `Ingress`.
    pub isolating: BTreeSet<Arc<str>>,
    /// The namespaces that isolate the egress of all their pods, each with its rules for addresses.
    pub egress: BTreeMap<Arc<str>, Vec<(AddressBlock, Vec<PortRange>)>>,
}

/// The rules that apply to some pods. Each has a position in [`BackendAccess::sources`], and ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodGroup {
    /// The namespace of the pods.
    pub namespace: Arc<str>,
    /// Their ingress rules; `None` if they are not isolated.
    pub ingress: Option<Vec<(usize, Vec<PortRange>)>>,
    /// The egress rules that select them, of the namespaces in [`BackendAccess::egress`].
    pub egress: Vec<(usize, Vec<PortRange>)>,
}

/// An `ipBlock`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressBlock {
    /// `None`: every address.
    pub range: Option<Cidr>,
    /// The excluded parts.
    pub except: Vec<Cidr>,
}

/// Ports of one protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortRange {
    /// UDP instead of TCP.
    pub is_udp: bool,
    /// The lowest port.
    pub first: u16,
    /// The highest port.
    pub last: u16,
}

impl BackendAccess {
    /// Whether the routes of `namespace` may connect to every address of `host`.
    pub fn is_exempt(&self, namespace: &str, host: &ExternalHost) -> bool {
        let lists_it = |targets: &BTreeSet<String>| {
            let target = target_name(&host.name, host.port);
            let wildcard = target.split_once('.').map(|(_, rest)| format!("*.{rest}"));
            targets.contains(ANY) || targets.contains(&target) || wildcard.is_some_and(|name| targets.contains(&name))
        };
        !self.is_enforced || [namespace, ANY].into_iter().filter_map(|name| self.admitted.get(name)).any(lists_it)
    }

    /// The Services of other namespaces that `namespace` may use.
    pub fn granted<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a ObjectKey> {
        [namespace, ANY].into_iter().filter_map(|name| self.grants.get(name)).flatten()
    }

    /// Whether some pod of `namespace` could connect to `to`, which is no Service address. A namespace may always reach
    /// its own pods, as it can through a Service.
    pub fn permits(&self, namespace: &str, to: SocketAddr, is_udp: bool) -> bool {
        let has_port = |ports: &[PortRange]| {
            ports.iter().any(|ports| ports.is_udp == is_udp && (ports.first..=ports.last).contains(&to.port()))
        };
        let admits = |rules: &[(usize, Vec<PortRange>)]| {
            let is_source = |at: usize| self.sources.get(at).is_some_and(|names| names.contains(namespace));
            rules.iter().any(|(sources, ports)| is_source(*sources) && has_port(ports))
        };
        let may_leave = self
            .egress
            .get(namespace)
            .is_none_or(|rules| rules.iter().any(|(block, ports)| block.contains(to.ip()) && has_port(ports)));
        match self.pod(to.ip()) {
            Some(pod) if *pod.namespace == *namespace => true,
            Some(pod) => (may_leave || admits(&pod.egress)) && pod.ingress.as_deref().is_none_or(admits),
            None => may_leave && !self.is_unknown_pod(to.ip()),
        }
    }

    /// The rules of the pod at `address`.
    pub fn pod(&self, address: IpAddr) -> Option<&PodGroup> {
        self.groups.get(*self.pods.as_ref()?.get(&address)?)
    }

    /// Whether a pod has `address`, or may have it.
    pub fn is_pod_address(&self, address: IpAddr) -> bool {
        self.pod(address).is_some() || self.is_unknown_pod(address)
    }

    /// Whether `address` may belong to a pod whose policies are unknown, because it has not reported its address yet.
    pub fn is_unknown_pod(&self, address: IpAddr) -> bool {
        let before = self.pod_ranges.partition_point(|range| range.network() <= address);
        let range = before.checked_sub(1).and_then(|at| self.pod_ranges.get(at));
        range.is_some_and(|range| range.contains(address))
            && !self.nodes.contains(&address)
            && self.pods.as_ref().is_some_and(|pods| !pods.contains_key(&address))
    }

    /// One address that a pod can have on each node.
    pub fn sample_pods(&self) -> impl Iterator<Item = IpAddr> {
        self.pod_ranges.iter().filter_map(|range| range.nth(FIRST_POD))
    }
}

impl AddressBlock {
    /// Whether the block has `address`.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.range.is_none_or(|range| range.contains(address)) && !self.except.iter().any(|part| part.contains(address))
    }
}

/// The form of a target in [`BackendAccess::admitted`].
pub fn target_name(host: &str, port: u16) -> String {
    format!("{}:{port}", host.trim_end_matches('.').to_ascii_lowercase())
}
