//! Pod-level resources (`spec.resources`, KEP-2837): the values that containers inherit, and the pod's status of them.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, Pod, PodStatus, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;

use super::compute::{ComputeResources, Quantities};
use super::peak::{Amount, InitAmount, peak};
use shoal_model::{CollectTree as _, Quantity};

/// The prefix of the resource names of huge pages, as in `hugepages-2Mi`.
pub const HUGE_PAGES: &str = "hugepages-";

type ResourceList = BTreeMap<String, ApiQuantity>;

/// One of the two lists of a `ResourceRequirements`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResourceBound {
    /// `requests`.
    Request,
    /// `limits`.
    Limit,
}

impl ResourceBound {
    /// The amount of the resource `name` in this list of `resources`.
    pub fn amount(self, resources: Option<&ResourceRequirements>, name: &str) -> Option<Quantity> {
        Quantity::parse(&self.list(resources)?.get(name)?.0)
    }

    /// The amount of all containers of `pod` at their peak.
    pub fn of_containers(self, pod: &Pod, name: &str) -> Quantity {
        let Some(spec) = &pod.spec else { return Quantity::ZERO };
        let own = |container: &Container| self.amount(container.resources.as_ref(), name).unwrap_or_default();
        let is_sidecar = |init: &Container| init.restart_policy.as_deref() == Some("Always");
        let init = spec.init_containers.iter().flatten();
        peak(spec.containers.iter().map(own), init.map(|init| InitAmount { own: own(init), stays: is_sidecar(init) }))
    }

    /// The resource names in this list of the pod and of its containers.
    pub fn names(self, pod: &Pod) -> BTreeSet<&str> {
        self.lists(pod).flat_map(BTreeMap::keys).map(String::as_str).collect_tree()
    }

    fn list(self, resources: Option<&ResourceRequirements>) -> Option<&ResourceList> {
        match self {
            Self::Request => resources?.requests.as_ref(),
            Self::Limit => resources?.limits.as_ref(),
        }
    }

    /// This list of the pod, then that of each container.
    fn lists(self, pod: &Pod) -> impl Iterator<Item = &ResourceList> {
        let of_containers = containers(pod).map(|container| container.resources.as_ref());
        std::iter::once(of(pod)).chain(of_containers).filter_map(move |resources| self.list(resources))
    }

    /// Like [`Self::of_containers`], for all resources in one pass.
    fn peaks(self, pod: &Pod) -> Quantities {
        let Some(spec) = &pod.spec else { return Quantities::new() };
        let own = |container: &Container| {
            let list = self.list(container.resources.as_ref()).into_iter().flatten();
            let amounts = list.filter_map(|(name, amount)| Some((name.clone(), Quantity::parse(&amount.0)?)));
            ComputeResources { requests: amounts.collect_tree(), limits: Quantities::new() }
        };
        let init = spec.init_containers.iter().flatten();
        let init = init.map(|one| InitAmount { own: own(one), stays: one.restart_policy.as_deref() == Some("Always") });
        peak(spec.containers.iter().map(own), init).requests
    }

    /// For each resource, the pod-level amount or else that of the containers, plus `extra`, in canonical form.
    /// A resource is omitted if `extra` returns `None`.
    fn totals(self, pod: &Pod, extra: &dyn Fn(&str) -> Option<Quantity>) -> ResourceList {
        let peaks = self.peaks(pod);
        let mut seen = BTreeSet::new();
        let totals = self.lists(pod).flatten().filter_map(|(name, stated)| {
            let (_, family) = Quantity::parse_with_family(&stated.0).filter(|_| seen.insert(name))?;
            let amount = self.amount(of(pod), name).or_else(|| peaks.get(name).copied())?;
            Some((name.clone(), ApiQuantity(Quantity::canonical(&(amount + extra(name)?).format(family))?)))
        });
        totals.collect_tree()
    }
}

impl Amount for Quantity {
    fn add(&mut self, more: &Self) {
        self.nano = self.nano.saturating_add(more.nano);
    }

    fn raise_to(&mut self, least: &Self) {
        *self = (*self).max(*least);
    }
}

/// The pod-level resources. `None` if they have no entry, which counts as unset.
pub fn of(pod: &Pod) -> Option<&ResourceRequirements> {
    let resources = pod.spec.as_ref()?.resources.as_ref()?;
    let has_entry = [&resources.requests, &resources.limits].into_iter().flatten().any(|list| !list.is_empty());
    has_entry.then_some(resources)
}

/// Whether a pod can set the resource for all its containers.
pub fn is_supported(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with(HUGE_PAGES)
}

/// The resources that apply to a container: a CPU or memory limit that is missing or zero is the pod's.
pub fn inherit(own: Option<&ResourceRequirements>, pod_level: Option<&ResourceRequirements>) -> ResourceRequirements {
    let mut resources = own.cloned().unwrap_or_default();
    for name in ["cpu", "memory"] {
        let has_own = ResourceBound::Limit.amount(own, name).is_some_and(|limit| limit > Quantity::ZERO);
        let inherited = ResourceBound::Limit.list(pod_level).and_then(|limits| limits.get(name));
        if let Some(limit) = inherited.filter(|_| !has_own) {
            resources.limits.get_or_insert_default().insert(name.to_owned(), limit.clone());
        }
    }
    resources
}

/// Replaces the pod-level resources of `pod`.
pub fn replace(pod: &mut Pod, resources: Option<&ResourceRequirements>) {
    if let Some(spec) = &mut pod.spec {
        spec.resources = resources.filter(|resources| **resources != ResourceRequirements::default()).cloned();
    }
}

/// Sets `allocatedResources` and `resources` of a pod whose spec has its allocated resources. During a resize,
/// `resources` keeps the values from before it.
pub fn report(status: &mut PodStatus, pod: &Pod, is_resizing: bool) {
    use ResourceBound::{Limit, Request};
    let unless_empty = |list: ResourceList| Some(list).filter(|list| !list.is_empty());
    let overhead = |name: &str| Quantity::parse(&pod.spec.as_ref()?.overhead.as_ref()?.get(name)?.0);
    status.allocated_resources = unless_empty(Request.totals(pod, &|name| Some(overhead(name).unwrap_or_default())));
    if is_resizing && status.resources.is_some() {
        return;
    }
    let is_limited = |name: &str| {
        let has_limit = |container: &Container| Limit.amount(container.resources.as_ref(), name).is_some();
        Limit.amount(of(pod), name).is_some() || name.starts_with(HUGE_PAGES) || containers(pod).all(has_limit)
    };
    let requests = Request.totals(pod, &|name| is_supported(name).then_some(Quantity::ZERO));
    let limits = Limit.totals(pod, &|name| (is_supported(name) && is_limited(name)).then_some(Quantity::ZERO));
    let resources =
        ResourceRequirements { requests: unless_empty(requests), limits: unless_empty(limits), claims: None };
    status.resources = Some(resources).filter(|resources| *resources != ResourceRequirements::default());
}

/// The pod-level resources in effect according to the stored status, without the entries that [`report`] derived from
/// the containers. `None` if the pod has no pod-level resources or its status has no record of them.
pub fn reported(pod: &Pod) -> Option<ResourceRequirements> {
    let desired = of(pod)?;
    let mut actual = pod.status.as_ref()?.resources.clone()?;
    for (actual, desired) in [(&mut actual.requests, &desired.requests), (&mut actual.limits, &desired.limits)] {
        if let Some(actual) = actual {
            actual.retain(|name, _| desired.as_ref().is_some_and(|desired| desired.contains_key(name)));
        }
    }
    Some(actual)
}

/// Whether the pod has pod-level resources that no node has reported. Releases that ignore them report none.
pub fn is_unreported(pod: &Pod) -> bool {
    of(pod).is_some() && pod.status.as_ref().is_none_or(|status| status.resources.is_none())
}

fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pod_level_status_adds_the_containers_totals_and_recovery_drops_them() {
        let requests = json!({ "cpu": "100m", "memory": "512Mi", "example.com/a": "1" });
        let resources = json!({ "requests": requests, "limits": { "memory": "512Mi" } });
        let own = json!({ "requests": { "cpu": "1" }, "limits": { "cpu": "2" } });
        let containers = ["a", "b"].map(|name| json!({ "name": name, "resources": resources }));
        let spec = json!({ "resources": own, "overhead": { "cpu": "50m" }, "containers": containers });
        let mut pod: Pod = serde_json::from_value(json!({ "spec": spec })).unwrap();
        assert!(is_unreported(&pod));

        let mut status = PodStatus::default();
        report(&mut status, &pod, false);
        let expected = json!({
            "allocatedResources": { "cpu": "1050m", "memory": "1Gi", "example.com/a": "2" },
            "resources": { "requests": { "cpu": "1", "memory": "1Gi" }, "limits": { "cpu": "2", "memory": "1Gi" } },
        });
        assert_eq!(json!(status), expected);
        pod.status = Some(status);
        assert_eq!(json!(reported(&pod)), own);
        assert!(!is_unreported(&pod));
    }
}
