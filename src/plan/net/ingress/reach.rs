//! Builds the table that limits ExternalName backends and authentication URLs to what their namespace may reach.
//!
//! The author of a route can also create pods with any labels. A rule therefore admits a namespace whatever its
//! `podSelector` is, and egress is limited only if a policy selects all pods of the namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::{IPBlock, NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::annotations::values;
use super::upgrade::admitted_backends;
use crate::cluster::worker_scope::gateway::REFERENCE_GRANTS;
use crate::net::Protocol;
use crate::net::policies::peers::{PodDirectory, PodTraits};
use crate::net::policies::proxy::source_addresses;
use crate::net::services::Services;
use crate::{Snapshot, select};
use shoal_kube::json::{list, text};
use shoal_kube::resource::id;
use shoal_model::selector::LabelSelector;
use shoal_model::{Cidr, CollectTree as _, ObjectKey};
use shoal_route::access::{AddressBlock, BackendAccess, PodGroup, PortRange};

/// The annotation of a Service with the namespaces, or `*`, whose routes may reach it through the proxy.
pub const ALLOW_ROUTES_FROM: &str = "shoal.dev/allow-routes-from";

/// An ingress rule, or one peer of an egress rule.
struct PolicyRule {
    /// A position in [`BackendAccess::sources`].
    sources: usize,
    ports: Vec<NetworkPolicyPort>,
}

/// The rules that can apply to the pods of one namespace, each with the selector of those pods.
#[derive(Default)]
struct TargetRules {
    ingress: Vec<(LabelSelector, Vec<PolicyRule>)>,
    egress: Vec<(LabelSelector, PolicyRule)>,
}

struct AccessBuilder<'a> {
    snapshot: &'a Snapshot,
    /// The namespaces whose routes are checked.
    users: &'a BTreeSet<Arc<str>>,
    access: BackendAccess,
    targets: BTreeMap<Arc<str>, TargetRules>,
}

/// The table for the routes of the namespaces `users`. It reads pods only if the cluster has a NetworkPolicy.
pub fn backend_access(snapshot: &Snapshot, users: &BTreeSet<Arc<str>>) -> BackendAccess {
    let nodes = || snapshot.nodes().all().map(|(_, node)| node);
    let ranges: BTreeSet<Cidr> = nodes().flat_map(|node| node.pod_cidrs.into_iter().flatten()).collect_tree();
    let access = BackendAccess {
        is_enforced: true,
        admitted: admitted_backends(snapshot),
        grants: grants(snapshot),
        frontends: frontends(&snapshot.projection::<Services>()),
        nodes: nodes().flat_map(|node| source_addresses(node)).collect_tree(),
        pod_ranges: ranges.into_iter().collect(),
        ..BackendAccess::default()
    };
    if snapshot.list(id::NETWORK_POLICIES, None).next().is_none() {
        return access;
    }
    let mut builder = AccessBuilder { snapshot, users, access, targets: BTreeMap::new() };
    builder.read_ingress_rules();
    users.iter().for_each(|namespace| builder.read_egress_rules(namespace));
    builder.read_pods();
    builder.access
}

impl AccessBuilder<'_> {
    fn read_ingress_rules(&mut self) {
        for object in self.snapshot.list(id::NETWORK_POLICIES, None) {
            let Ok(policy) = object.view::<NetworkPolicy>() else { continue };
            let Some(spec) = policy.spec.as_ref().filter(|_| has_type(&policy, "Ingress")) else { continue };
            let namespace = &object.key.namespace;
            let mut rules = Vec::new();
            for rule in spec.ingress.iter().flatten() {
                let peers = rule.from.as_deref().unwrap_or_default();
                let sources = if peers.is_empty() {
                    self.users.clone()
                } else {
                    peers.iter().flat_map(|peer| self.admitted_users(namespace, peer)).collect_tree()
                };
                rules.push(self.add_rule(sources, rule.ports.as_deref()));
            }
            let selector = spec.pod_selector.as_ref().map_or_default(select::of_object);
            self.targets.entry(Arc::clone(namespace)).or_default().ingress.push((selector, rules));
            self.access.isolating.insert(Arc::clone(namespace));
        }
    }

    fn read_egress_rules(&mut self, namespace: &Arc<str>) {
        let objects = self.snapshot.list(id::NETWORK_POLICIES, Some(namespace));
        let policies = objects.filter_map(|object| object.view::<NetworkPolicy>().ok());
        let policies: Vec<_> = policies.filter(|policy| has_type(policy, "Egress")).collect();
        let specs = || policies.iter().filter_map(|policy| policy.spec.as_ref());
        if !specs().any(|spec| spec.pod_selector.iter().all(|all| select::of_object(all).requirements.is_empty())) {
            return;
        }
        let mut blocks = Vec::new();
        let any_address = [NetworkPolicyPeer::default()];
        for rule in specs().flat_map(|spec| spec.egress.iter().flatten()) {
            let ports = rule.ports.as_deref();
            for peer in rule.to.as_deref().filter(|peers| !peers.is_empty()).unwrap_or(&any_address) {
                let by_number = || port_ranges(ports.unwrap_or_default(), None);
                let selected = if let Some(block) = &peer.ip_block {
                    blocks.extend(address_block(block).map(|block| (block, by_number())));
                    continue;
                } else if *peer == NetworkPolicyPeer::default() {
                    blocks.push((AddressBlock { range: None, except: Vec::new() }, by_number()));
                    // A named port has a number only in a pod.
                    self.namespaces(&LabelSelector::default())
                } else {
                    // The namespace reaches its own pods without a rule.
                    peer.namespace_selector.iter().flat_map(|all| self.namespaces(&select::of_object(all))).collect()
                };
                let selector = peer.pod_selector.as_ref().map_or_default(select::of_object);
                let sources = self.add_rule([Arc::clone(namespace)].into(), None).sources;
                for target in selected {
                    let rule = PolicyRule { sources, ports: ports.unwrap_or_default().to_vec() };
                    self.targets.entry(target).or_default().egress.push((selector.clone(), rule));
                }
            }
        }
        self.access.egress.insert(Arc::clone(namespace), blocks);
    }

    fn read_pods(&mut self) {
        let known = self.snapshot.projection::<PodDirectory>();
        let mut positions: BTreeMap<(&Arc<str>, &PodTraits), usize> = BTreeMap::new();
        let mut pods = BTreeMap::new();
        for (namespace, _, pod) in known.all().chain(self.snapshot.sent_pods().all()) {
            let position = *positions.entry((namespace, pod.traits())).or_insert_with(|| {
                self.access.groups.push(pod_group(namespace, pod.traits(), self.targets.get(namespace)));
                self.access.groups.len() - 1
            });
            pods.extend(pod.addresses().map(|address| (address, position)));
        }
        self.access.pods = Some(pods);
    }

    /// The users in which a pod can match `peer`, which is part of a policy in `namespace`.
    fn admitted_users(&self, namespace: &str, peer: &NetworkPolicyPeer) -> Vec<Arc<str>> {
        let has_pods = |block: AddressBlock| self.access.sample_pods().any(|address| block.contains(address));
        let by_address = peer.ip_block.as_ref().map(|block| address_block(block).is_some_and(has_pods));
        let selector = peer.namespace_selector.as_ref().map(select::of_object);
        let is_admitted = |user: &&Arc<str>| match (by_address, &selector) {
            (Some(is_admitted), _) => is_admitted,
            (None, Some(selector)) => {
                let object = self.snapshot.get(&ObjectKey::new(id::NAMESPACES, "", user));
                object.is_some_and(|object| select::matches(selector, object))
            }
            (None, None) => ***user == *namespace,
        };
        self.users.iter().filter(is_admitted).cloned().collect()
    }

    fn namespaces(&self, selector: &LabelSelector) -> Vec<Arc<str>> {
        let selected = self.snapshot.list(id::NAMESPACES, None).filter(|object| select::matches(selector, object));
        selected.map(|object| Arc::clone(&object.key.name)).collect()
    }

    fn add_rule(&mut self, sources: BTreeSet<Arc<str>>, ports: Option<&[NetworkPolicyPort]>) -> PolicyRule {
        self.access.sources.push(sources);
        PolicyRule { sources: self.access.sources.len() - 1, ports: ports.unwrap_or_default().to_vec() }
    }
}

fn pod_group(namespace: &Arc<str>, pod: &PodTraits, rules: Option<&TargetRules>) -> PodGroup {
    let selects = |selector: &LabelSelector| selector.matches_with(|key| pod.label(key));
    let resolve = |rule: &PolicyRule| (rule.sources, port_ranges(&rule.ports, Some(pod)));
    let mut group = PodGroup { namespace: Arc::clone(namespace), ingress: None, egress: Vec::new() };
    let Some(TargetRules { ingress, egress }) = rules else { return group };
    for (_, rules) in ingress.iter().filter(|(selector, _)| selects(selector)) {
        group.ingress.get_or_insert_default().extend(rules.iter().map(resolve));
    }
    group.egress.extend(egress.iter().filter(|(selector, _)| selects(selector)).map(|(_, rule)| resolve(rule)));
    group
}

/// The TCP and UDP ports of a rule. Only a `pod` has named ports.
fn port_ranges(ports: &[NetworkPolicyPort], pod: Option<&PodTraits>) -> Vec<PortRange> {
    let mut ranges = Vec::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let range = |first, last| PortRange { is_udp: protocol == Protocol::Udp, first, last };
        ranges.extend(ports.is_empty().then(|| range(0, u16::MAX)));
        for port in
            ports.iter().filter(|port| Protocol::parse(port.protocol.as_deref().unwrap_or("TCP")) == Some(protocol))
        {
            match &port.port {
                None => ranges.push(range(0, u16::MAX)),
                Some(IntOrString::String(name)) => {
                    let numbers = pod.iter().flat_map(|pod| pod.ports(name, protocol));
                    ranges.extend(numbers.map(|number| range(number, number)));
                }
                Some(IntOrString::Int(first)) => {
                    let ends = u16::try_from(*first).ok().zip(u16::try_from(port.end_port.unwrap_or(*first)).ok());
                    ranges.extend(ends.map(|(first, last)| range(first, last)));
                }
            }
        }
    }
    ranges
}

/// The Services that each namespace may use, by [`ALLOW_ROUTES_FROM`] or by a ReferenceGrant.
fn grants(snapshot: &Snapshot) -> BTreeMap<String, BTreeSet<ObjectKey>> {
    let mut grants: BTreeMap<String, BTreeSet<ObjectKey>> = BTreeMap::new();
    for service in snapshot.list(id::SERVICES, None) {
        for namespace in values::items(select::annotation(service, ALLOW_ROUTES_FROM).unwrap_or_default()) {
            grants.entry(namespace.to_owned()).or_default().insert(service.key.clone());
        }
    }
    for grant in snapshot.list(REFERENCE_GRANTS, None) {
        let Ok(value) = grant.value() else { continue };
        let targets =
            list(&value, "/spec/to").iter().filter(|to| (text(to, "/group"), text(to, "/kind")) == ("", "Service"));
        let names: Vec<&str> = targets.map(|to| text(to, "/name")).collect();
        for from in list(&value, "/spec/from") {
            if text(from, "/kind") == "Ingress" || text(from, "/kind").ends_with("Route") {
                let services = snapshot.list(id::SERVICES, Some(&grant.key.namespace)).map(|service| &service.key);
                let named = services.filter(|key| names.contains(&"") || names.contains(&&*key.name));
                grants.entry(text(from, "/namespace").to_owned()).or_default().extend(named.cloned());
            }
        }
    }
    grants
}

fn frontends(services: &Services) -> BTreeMap<(Option<IpAddr>, bool, u16), Vec<ObjectKey>> {
    let mut frontends: BTreeMap<_, Vec<ObjectKey>> = BTreeMap::new();
    for (key, facts) in services.all() {
        for port in &facts.ports {
            let addresses = facts.external.iter().chain(&facts.balancer).map(|address| (Some(*address), port.port));
            for (address, number) in addresses.chain(port.node_port.map(|number| (None, number))) {
                frontends.entry((address, port.protocol == Protocol::Udp, number)).or_default().push(key.clone());
            }
        }
    }
    frontends
}

/// The API server sets the default of `policyTypes`.
fn has_type(policy: &NetworkPolicy, wanted: &str) -> bool {
    let types = policy.spec.as_ref().and_then(|spec| spec.policy_types.as_deref()).unwrap_or_default();
    types.iter().any(|known| known == wanted) || types.is_empty() && wanted == "Ingress"
}

fn address_block(block: &IPBlock) -> Option<AddressBlock> {
    let except = block.except.iter().flatten().filter_map(|part| part.parse().ok()).collect();
    Some(AddressBlock { range: Some(block.cidr.parse().ok()?), except })
}
