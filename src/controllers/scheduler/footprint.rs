//! What a pod takes of a node, and what it asks of the pods that come after it.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, PodSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as WireQuantity;

use super::selection::AffinityTerm;
use super::spec;
use shoal_kube::object::{DecodeError, Object};
use shoal_model::{CollectTree as _, Quantity, SharedSort as _};
use shoal_plan::pod::peak::{InitAmount, peak};
use shoal_plan::pod::resize::accounting::held_by;
use shoal_plan::pod::resize::state::may_be_resized;
use shoal_plan::storage::claim_name;

/// The resources that every node has, in the order of [`Footprint::requests`].
pub(super) const BASIC: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];
/// What a container that requests none is taken to use when nodes are scored: millicores and bytes, as in kube-scheduler.
const ASSUMED: [(&str, u64); 2] = [("cpu", 100), ("memory", 200 << 20)];

pub(super) type ResourceList = BTreeMap<String, WireQuantity>;

/// A host port: number, protocol, address (empty for all addresses).
pub(super) type HostPort = (i32, String, String);

/// Kept with each version of a bound pod. CPU is in millicores, everything else in whole units.
#[derive(Debug, PartialEq)]
pub(super) struct Footprint {
    /// Of each [`BASIC`] resource.
    pub requests: [i64; 3],
    /// CPU and memory, with [`ASSUMED`] for containers that request none.
    pub scored: [i64; 2],
    pub priority: i32,
    extras: Option<Box<Extras>>,
}

/// What most pods have nothing of.
#[derive(Debug, PartialEq)]
pub(super) struct Extras {
    /// Requests of extended resources and huge pages.
    pub extended: BTreeMap<String, i64>,
    /// Sorted.
    pub ports: Vec<HostPort>,
    pub terms: Vec<AffinityTerm>,
    /// Names of its claims.
    pub claims: Vec<String>,
}

static NO_EXTRAS: Extras =
    Extras { extended: BTreeMap::new(), ports: Vec::new(), terms: Vec::new(), claims: Vec::new() };

impl Footprint {
    pub fn of(pod: &Object) -> Result<Arc<Self>, DecodeError> {
        pod.derive(|pod| {
            let spec = spec::typed(pod)?;
            let mut footprint = Self::read(pod, &spec);
            if may_be_resized(pod.meta.generation) && pod.mentions("allocatedResources") {
                footprint.count_resize(&pod.value()?, &spec);
            }
            Ok(footprint)
        })
    }

    /// Replaces the containers' desired CPU and memory by the amounts that they hold during a resize.
    fn count_resize(&mut self, pod: &serde_json::Value, spec: &PodSpec) {
        let held = held_by(pod).requests;
        for ((name, requested), scored) in BASIC.into_iter().zip(&mut self.requests).zip(&mut self.scored) {
            let Some(held) = held.get(name) else { continue };
            let held = if name == "cpu" { held.millis() } else { held.units() };
            let held = held.saturating_add(amount(spec.overhead.as_ref(), name).unwrap_or(0));
            *scored = scored.saturating_sub(*requested).saturating_add(held);
            *requested = held;
        }
    }

    pub fn read(pod: &Object, spec: &PodSpec) -> Self {
        let init = spec.init_containers.as_deref().unwrap_or_default();
        let extras = Extras {
            extended: extended_requests(spec),
            ports: ports(spec),
            terms: AffinityTerm::all(pod, spec),
            claims: spec.volumes.iter().flatten().filter_map(|volume| claim_name(&pod.key.name, volume)).collect(),
        };
        Self {
            requests: BASIC.map(|name| request(spec, init, &spec.containers, name, 0)),
            scored: ASSUMED.map(|(name, assumed)| request(spec, init, &spec.containers, name, assumed)),
            priority: spec.priority.unwrap_or(0),
            extras: (extras != NO_EXTRAS).then(|| Box::new(extras)),
        }
    }

    pub fn extras(&self) -> &Extras {
        self.extras.as_deref().unwrap_or(&NO_EXTRAS)
    }
}

/// Init containers and the others.
pub(super) fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.init_containers.iter().flatten().chain(&spec.containers)
}

/// One entry of a list. Every quantity of a readable object parses.
pub(super) fn amount(list: Option<&ResourceList>, name: &str) -> Option<i64> {
    let quantity = Quantity::parse(&list?.get(name)?.0)?;
    Some(if name == "cpu" { quantity.millis() } else { quantity.units() }.max(0))
}

/// Computes each resource only from the containers that name it, so that the work is linear in the size of the pod.
fn extended_requests(spec: &PodSpec) -> BTreeMap<String, i64> {
    fn names(stated: &ResourceRequirements) -> impl Iterator<Item = &String> {
        let is_requested = move |name: &String| stated.requests.as_ref().is_some_and(|list| list.contains_key(name));
        let only_limited = stated.limits.iter().flat_map(BTreeMap::keys).filter(move |name| !is_requested(name));
        stated.requests.iter().flat_map(BTreeMap::keys).chain(only_limited)
    }
    let is_extended = |name: &&String| !BASIC.contains(&name.as_str());
    let of_pod = spec.resources.iter().flat_map(names).chain(spec.overhead.iter().flat_map(BTreeMap::keys));
    let mut users: BTreeMap<&String, [Vec<&Container>; 2]> =
        of_pod.filter(is_extended).map(|name| (name, [Vec::new(), Vec::new()])).collect_tree();
    let init_count = spec.init_containers.as_ref().map_or(0, Vec::len);
    for (position, container) in containers(spec).enumerate() {
        for name in container.resources.iter().flat_map(names).filter(is_extended) {
            let [init, main] = users.entry(name).or_default();
            let list = if position < init_count { init } else { main };
            list.push(container);
        }
    }
    users.into_iter().map(|(name, [init, main])| (name.clone(), request(spec, init, main, name, 0))).collect_tree()
}

/// What the pod requests as a whole, or else its containers at their peak; and the overhead of its sandbox.
fn request<'c>(
    spec: &PodSpec,
    init: impl IntoIterator<Item = &'c Container>,
    main: impl IntoIterator<Item = &'c Container>,
    name: &str,
    assumed: u64,
) -> i64 {
    let stated = |stated: &ResourceRequirements| {
        amount(stated.requests.as_ref(), name).or_else(|| amount(stated.limits.as_ref(), name))
    };
    let own = |container: &Container| container.resources.as_ref().and_then(stated).map_or(assumed, i64::unsigned_abs);
    let init = init.into_iter().map(|init| InitAmount { own: own(init), stays: is_sidecar(init) });
    let of_containers = i64::try_from(peak(main.into_iter().map(own), init)).unwrap_or(i64::MAX);
    let of_pod = spec.resources.as_ref().and_then(|stated| amount(stated.requests.as_ref(), name));
    of_pod.unwrap_or(of_containers).saturating_add(amount(spec.overhead.as_ref(), name).unwrap_or(0))
}

fn is_sidecar(init: &Container) -> bool {
    init.restart_policy.as_deref() == Some("Always")
}

fn ports(spec: &PodSpec) -> Vec<HostPort> {
    let host_network = spec.host_network == Some(true);
    let sidecars = spec.init_containers.iter().flatten().filter(|init| is_sidecar(init));
    let all = spec.containers.iter().chain(sidecars).flat_map(|container| container.ports.iter().flatten());
    let ports = all.filter_map(|port| {
        let number = port.host_port.or(host_network.then_some(port.container_port)).filter(|number| *number > 0)?;
        let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".into());
        let address = port.host_ip.as_deref().filter(|address| !matches!(*address, "0.0.0.0" | "::"));
        Some((number, protocol, address.unwrap_or_default().to_owned()))
    });
    let mut ports: Vec<HostPort> = ports.collect();
    ports.shared_sort_by(Ord::cmp);
    ports
}
