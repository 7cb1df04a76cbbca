//! What the built-in proxy is to NetworkPolicies: a pod in `kube-system` that connects from its node.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer};

use crate::cluster::directory::NodeEntry;
use crate::{Snapshot, select};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// The namespace of the proxy's identity.
pub const NAMESPACE: &str = "kube-system";
/// The value of its label, and the pod name that `shoal net trace` accepts for it.
pub const NAME: &str = "shoal-ingress";
/// The key of its label.
pub const LABEL: &str = "app.kubernetes.io/name";

/// The addresses from which a node connects to pods: its own on a direct route, and the first two
/// of its pod range on the tunnel and the bridge. No pod has one of them.
pub fn source_addresses(node: &NodeEntry) -> impl Iterator<Item = IpAddr> {
    let own = node.addresses.iter().map(SocketAddr::ip).chain(node.internal.iter().copied());
    let ranges = node.pod_cidrs.into_iter().flatten();
    own.chain(ranges.flat_map(|range| [range.nth(0), range.nth(1)]).flatten())
}

/// Whether the selectors of a peer, in a policy of `namespace`, match the identity of the built-in proxy.
pub fn is_selected(snapshot: &Snapshot, namespace: &str, peer: &NetworkPolicyPeer) -> bool {
    let is_in_namespace = match &peer.namespace_selector {
        Some(selector) => {
            let own = snapshot.get(&ObjectKey::new(id::NAMESPACES, "", NAMESPACE));
            own.is_some_and(|own| select::matches(&select::of_object(selector), own))
        }
        None => peer.pod_selector.is_some() && namespace == NAMESPACE,
    };
    let label = |key: &str| (key == LABEL).then_some(NAME);
    is_in_namespace && peer.pod_selector.as_ref().is_none_or(|selector| select::of_object(selector).matches_with(label))
}

/// The name of a policy that isolates all pods with `labels`, if no policy can admit the proxy to any of them.
///
/// It reads no pods, and so reports only certain cases: a rule with an `ipBlock`, or for other ports, counts as admitting.
pub fn blocking_policy(snapshot: &Snapshot, namespace: &str, labels: &BTreeMap<String, String>) -> Option<Arc<str>> {
    let mut isolating = None;
    for object in snapshot.list(id::NETWORK_POLICIES, Some(namespace)) {
        let policy = object.view::<NetworkPolicy>().ok()?;
        let Some(spec) = &policy.spec else { continue };
        let selector = spec.pod_selector.clone().unwrap_or_default();
        let mut required = selector.match_labels.iter().flatten();
        let is_about_ingress = spec.policy_types.as_ref().is_none_or(|types| types.iter().any(|one| one == "Ingress"));
        if !is_about_ingress || required.clone().any(|(key, value)| labels.get(key).is_some_and(|own| own != value)) {
            continue;
        }
        let may_admit = |peer: &NetworkPolicyPeer| peer.ip_block.is_some() || is_selected(snapshot, namespace, peer);
        let mut rules = spec.ingress.iter().flatten().map(|rule| rule.from.as_deref().unwrap_or_default());
        if rules.any(|peers| peers.is_empty() || peers.iter().any(may_admit)) {
            return None;
        }
        if selector.match_expressions.iter().all(Vec::is_empty) && required.all(|(key, _)| labels.contains_key(key)) {
            isolating.get_or_insert_with(|| Arc::clone(&object.key.name));
        }
    }
    isolating
}
