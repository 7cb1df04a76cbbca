//! The resources that a node has granted to the containers of a pod.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, ContainerStatus, Pod, ResourceRequirements};
use serde_json::Value;

use super::state::{DEFERRED, IN_PROGRESS, INFEASIBLE, PENDING, PendingResize, may_be_resized, stored_condition};
use crate::pod::{containers, pod_level, resources};
use shoal_kube::json;
use shoal_model::{CollectTree as _, Quantity};

/// The resources that a resize can change.
pub const RESIZABLE: [&str; 2] = ["cpu", "memory"];

/// The allocation of a pod whose resize is pending. The allocation of every other pod is its spec.
#[derive(Debug, Clone, PartialEq)]
pub struct PodAllocation {
    /// By container name.
    pub resources: BTreeMap<String, ResourceRequirements>,
    /// The pod-level resources, which may be empty. `None` if they are those of the spec.
    pub pod_level: Option<ResourceRequirements>,
    /// Why the spec is not allocated.
    pub pending: PendingResize,
}

impl PodAllocation {
    /// The resources of `granted`, if `desired` has others. The node has yet to evaluate them.
    pub fn before_resize(granted: &Pod, desired: &Pod) -> Option<Self> {
        let own = |container: &Container| (container.name.clone(), container.resources.clone().unwrap_or_default());
        let resources = containers::slots(granted).map(|slot| own(slot.container)).collect_tree();
        Self::unless_desired(resources, Some(pod_level::of(granted).cloned().unwrap_or_default()), desired)
    }

    /// Recovers the allocation from the status, for a pod that this process sees for the first time.
    pub fn recover(pod: &Pod) -> Option<Self> {
        let generation = pod.metadata.generation;
        let is_granted = stored_condition(pod, IN_PROGRESS).is_some()
            && stored_condition(pod, PENDING).is_none()
            && pod.status.as_ref()?.observed_generation == generation;
        if is_granted {
            return None;
        }
        // `allocatedResources` has no limits, so the actual resources stand in for the allocation.
        let own = |status: &ContainerStatus| (status.name.clone(), status.resources.clone().unwrap_or_default());
        let pod_level = pod_level::reported(pod).filter(|_| may_be_resized(generation));
        let mut allocation = Self::unless_desired(reported(pod).map(own).collect_tree(), pod_level, pod)?;
        if let Some(stored) = stored_condition(pod, PENDING).filter(|stored| stored.observed_generation == generation) {
            allocation.pending.reason =
                if stored.reason.as_deref() == Some(INFEASIBLE) { INFEASIBLE } else { DEFERRED };
            allocation.pending.message = stored.message.clone().unwrap_or_default();
            allocation.pending.generation = generation.unwrap_or(0);
        }
        // The QoS class is part of the cgroup's path, and no status may change it.
        (resources::qos_class(&allocation.apply(pod)) == resources::qos_class(pod)).then_some(allocation)
    }

    fn unless_desired(
        resources: BTreeMap<String, ResourceRequirements>,
        pod_level: Option<ResourceRequirements>,
        desired: &Pod,
    ) -> Option<Self> {
        let pending =
            PendingResize { reason: DEFERRED, message: "Node is evaluating the resize".into(), generation: 0 };
        let allocation = Self { resources, pod_level, pending };
        (!allocation.is_desired(desired)).then_some(allocation)
    }

    /// Whether the spec of `pod` requests exactly this allocation.
    pub fn is_desired(&self, pod: &Pod) -> bool {
        let has_containers = containers::slots(pod).all(|slot| {
            self.resources.get(slot.name()).is_none_or(|own| is_same(Some(own), slot.container.resources.as_ref()))
        });
        has_containers && self.pod_level.as_ref().is_none_or(|own| is_same(Some(own), pod_level::of(pod)))
    }

    /// The pod with this allocation in its spec.
    pub fn apply(&self, pod: &Pod) -> Pod {
        let mut pod = with_resources(pod, |name| self.resources.get(name));
        if let Some(own) = &self.pod_level {
            pod_level::replace(&mut pod, Some(own));
        }
        pod
    }

    /// Like [`Self::apply`], for a pod as JSON.
    pub fn apply_to_json(&self, pod: &mut Value) {
        let pod_level = self.pod_level.as_ref().and_then(|own| serde_json::to_value(own).ok());
        if let Some((spec, own)) = pod.get_mut("spec").zip(pod_level) {
            json::set(spec, "resources", own);
        }
        for list in ["/spec/initContainers", "/spec/containers"] {
            for container in pod.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
                let own = self.resources.get(json::text(container, "/name"));
                if let Some(own) = own.and_then(|own| serde_json::to_value(own).ok()) {
                    json::set(container, "resources", own);
                }
            }
        }
    }
}

/// A copy of `pod` in which containers have the resources that `replacement` returns for their names.
pub fn with_resources<'a>(pod: &Pod, replacement: impl Fn(&str) -> Option<&'a ResourceRequirements>) -> Pod {
    let mut pod = pod.clone();
    if let Some(spec) = &mut pod.spec {
        for container in spec.init_containers.iter_mut().flatten().chain(&mut spec.containers) {
            if let Some(resources) = replacement(&container.name) {
                container.resources = Some(resources.clone());
            }
        }
    }
    pod
}

/// The container statuses of a pod that may have been resized. Empty if they record no resources: a pod without any
/// is BestEffort and cannot be resized.
pub fn reported(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let status = pod.status.iter().filter(|_| may_be_resized(pod.metadata.generation));
    let all =
        status.flat_map(|status| status.init_container_statuses.iter().chain(&status.container_statuses)).flatten();
    let has_resources = all.clone().any(|status| status.resources.is_some());
    all.filter(move |_| has_resources)
}

/// Whether the requests and limits of CPU and memory are equal, however they are spelled.
pub fn is_same(one: Option<&ResourceRequirements>, other: Option<&ResourceRequirements>) -> bool {
    one == other || RESIZABLE.iter().all(|name| amounts(one, name) == amounts(other, name))
}

/// The request and the limit of one resource.
pub fn amounts(resources: Option<&ResourceRequirements>, name: &str) -> [Option<Quantity>; 2] {
    let lists = resources.map_or([None, None], |resources| [resources.requests.as_ref(), resources.limits.as_ref()]);
    lists.map(|list| Quantity::parse(&list?.get(name)?.0))
}
