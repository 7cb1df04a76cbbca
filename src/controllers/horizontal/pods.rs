//! The pods of a scale target, and their grouping for a per-pod metric.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};

use super::calculator::{PodGroup, PodGroups};
use super::reading::PodValue;
use super::spec::{MetricGoal, MetricSpec, SYNC_PERIOD};
use shoal_kube::resource::id;
use shoal_model::selector::LabelSelector;
use shoal_model::{CollectTree as _, Quantity, Timestamp};
use shoal_plan::{Snapshot, readiness, select};

/// The defaults of kube-controller-manager's flags.
const CPU_INITIALIZATION_PERIOD: Duration = Duration::from_mins(5);
const INITIAL_READINESS_DELAY: Duration = Duration::from_secs(30);
/// The labels in which workloads record the template of a pod.
const REVISION_LABELS: [&str; 2] = ["pod-template-hash", "controller-revision-hash"];

/// The selected pods that have neither ended nor are being deleted.
#[derive(Debug, Clone, Default)]
pub struct TargetPods(pub Vec<Arc<Pod>>);

impl TargetPods {
    /// Finds the pods of a `Scale`'s selector. The error is the message of the condition.
    pub fn select(snapshot: &Snapshot, namespace: &str, selector: &str) -> Result<Self, String> {
        if selector.is_empty() {
            return Err("the HPA target's scale is missing a selector".to_owned());
        }
        let selector = LabelSelector::parse(selector).map_err(|error| format!("invalid selector: {error}"))?;
        let selected = snapshot.list(id::PODS, Some(namespace)).filter(|pod| select::matches(&selector, pod));
        Ok(Self(selected.filter_map(|pod| pod.view::<Pod>().ok()).filter(|pod| readiness::is_active(pod)).collect()))
    }

    /// Whether another selector matches any of the pods.
    pub fn overlap(&self, selector: &LabelSelector) -> bool {
        self.0.iter().any(|pod| pod.metadata.labels.as_ref().is_some_and(|labels| selector.matches(labels)))
    }

    /// The nodes that run the pods.
    pub fn nodes(&self) -> BTreeSet<String> {
        self.0.iter().filter_map(|pod| pod.spec.as_ref()?.node_name.clone()).collect_tree()
    }

    pub(super) fn ready(&self) -> i64 {
        self.0.iter().filter(|pod| readiness::phase(pod) == "Running" && readiness::is_ready(pod)).count() as i64
    }

    pub(super) fn latest_start(&self) -> Option<Timestamp> {
        self.0.iter().filter_map(|pod| start_time(pod)).max()
    }

    /// Whether the pods are of more than one template.
    pub(super) fn is_rolling_out(&self) -> bool {
        let mut revisions = self.0.iter().map(|pod| {
            let labels = pod.metadata.labels.as_ref()?;
            REVISION_LABELS.iter().find_map(|label| labels.get(*label))
        });
        revisions.next().is_some_and(|first| revisions.any(|other| other != first))
    }

    /// Groups the pods as Kubernetes' `groupPods` does.
    ///
    /// Kubernetes ignores the CPU usage of a new pod until it has been Ready for the sample's window of 15 s, which
    /// hides its start-up. Pods that started after `established` get that time however short the window is.
    pub(super) fn group(
        &self,
        metric: &MetricSpec,
        values: &BTreeMap<String, PodValue>,
        established: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<PodGroups, String> {
        let mut groups = PodGroups::default();
        for pod in &self.0 {
            let name = pod.metadata.name.as_deref().unwrap_or_default();
            let request = if matches!(metric.goal, MetricGoal::Utilization(_)) { request(pod, metric)? } else { 0 };
            let group: &mut PodGroup = match values.get(name) {
                _ if matches!(readiness::phase(pod), "Pending" | "") => &mut groups.unready,
                None => {
                    if readiness::is_ready(pod) {
                        groups.unmeasured.get_or_insert_with(|| name.to_owned());
                    }
                    &mut groups.missing
                }
                Some(value) if metric.is_cpu() && is_initializing(pod, value, established, now) => {
                    groups.is_warming_up |= readiness::is_ready(pod);
                    &mut groups.unready
                }
                Some(value) => {
                    groups.usage = groups.usage.saturating_add(value.value);
                    &mut groups.ready
                }
            };
            group.count += 1;
            group.requests = group.requests.saturating_add(request);
        }
        Ok(groups)
    }
}

/// The names and resources of the containers that run for as long as the pod.
pub(super) fn lasting_containers(pod: &Pod) -> impl Iterator<Item = (&str, Option<&ResourceRequirements>)> {
    let containers = pod.spec.iter().flat_map(|spec| {
        let sidecars = spec.init_containers.iter().flatten();
        spec.containers.iter().chain(sidecars.filter(|init| init.restart_policy.as_deref() == Some("Always")))
    });
    containers.map(|container| (container.name.as_str(), container.resources.as_ref()))
}

fn is_initializing(pod: &Pod, value: &PodValue, established: Option<Timestamp>, now: Timestamp) -> bool {
    let (Some(ready), Some(started)) = (readiness::condition(pod, "Ready"), start_time(pod)) else { return true };
    let changed = ready.last_transition_time.as_ref().map_or_default(|time| Timestamp::from(time.0));
    if started + CPU_INITIALIZATION_PERIOD <= now {
        return ready.status == "False" && started + INITIAL_READINESS_DELAY > changed;
    }
    let is_added = established.is_some_and(|established| started > established);
    let window = if is_added { value.window.max(SYNC_PERIOD) } else { value.window };
    ready.status == "False" || value.at < changed + window
}

/// The request that a utilization refers to, in thousandths.
fn request(pod: &Pod, metric: &MetricSpec) -> Result<i64, String> {
    let resource = &metric.name;
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let amount = |resources: Option<&ResourceRequirements>| {
        Quantity::parse(&resources?.requests.as_ref()?.get(resource)?.0).map(Quantity::millis)
    };
    let only = metric.container();
    let of_pod = amount(pod.spec.as_ref().and_then(|spec| spec.resources.as_ref()));
    if let Some(request) = of_pod.filter(|_| only.is_none()) {
        let overhead = pod.spec.as_ref().and_then(|spec| Quantity::parse(&spec.overhead.as_ref()?.get(resource)?.0));
        return Ok(request.saturating_add(overhead.map_or(0, Quantity::millis)));
    }
    let mut sum = None;
    for (container, resources) in lasting_containers(pod).filter(|(name, _)| only.is_none_or(|only| only == *name)) {
        let missing = || format!("missing request for {resource} in container {container} of Pod {name}");
        sum = Some(amount(resources).ok_or_else(missing)?.saturating_add(sum.unwrap_or(0)));
    }
    sum.ok_or_else(|| format!("container {} not found in Pod {name}", only.unwrap_or_default()))
}

fn start_time(pod: &Pod) -> Option<Timestamp> {
    pod.status.as_ref()?.start_time.as_ref().map(|time| Timestamp::from(time.0))
}
