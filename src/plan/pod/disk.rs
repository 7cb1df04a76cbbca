//! What a pod keeps on the node's disk, against what it may: limits of `ephemeral-storage` and sizes of `emptyDir`
//! volumes. A pod over one of them is evicted, as kubelet does it.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod, Volume};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;

use super::action::{PodAction, PodEvent, Wake};
use super::containers::{self, ContainerSlot, Role};
use super::observed::Observed;
use super::peak::{InitAmount, peak};
use shoal_model::quantity::Family;
use shoal_model::{Quantity, Timestamp};

/// Reason of a pod that the node has evicted.
pub const EVICTED: &str = "Evicted";
/// Name of the resource.
const RESOURCE: &str = "ephemeral-storage";
/// How often the disk usage of a pod with limits is measured (kubelet's eviction manager looks as often).
const MEASURE_EVERY: Duration = Duration::from_secs(10);
/// A measurement walks through all files: after one that took long the next waits for this many times as long.
const REST: u32 = 10;

/// Bytes on the node's disk. What is in memory, such as `emptyDir` of the medium `Memory`, is not among them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// Root file system and logs of each container, all its incarnations together.
    pub containers: BTreeMap<String, u64>,
    /// Volumes that the node made for the pod.
    pub volumes: BTreeMap<String, u64>,
}

impl DiskUsage {
    /// All of it.
    pub fn total(&self) -> u64 {
        self.containers.values().chain(self.volumes.values()).fold(0, |sum, bytes| sum.saturating_add(*bytes))
    }
}

/// When the disk usage is measured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Measurement {
    began: Option<Timestamp>,
    next: Option<Timestamp>,
}

impl Observed {
    /// A measurement begins.
    pub(super) fn measures(&mut self, now: Timestamp) {
        self.measurement.began = Some(now);
    }

    /// A measurement has ended; without `usage` it failed. Answers what to tell.
    pub(super) fn measured(&mut self, pod: &Pod, usage: Option<&DiskUsage>, now: Timestamp) -> Vec<PodEvent> {
        let took = self.measurement.began.map_or(Duration::ZERO, |began| now.since(began));
        self.measurement.next = Some(now + MEASURE_EVERY.max(took.saturating_mul(REST)));
        match usage.and_then(|usage| excess(pod, usage)) {
            Some(why) => self.evict(why),
            None => Vec::new(),
        }
    }

    /// The pod has to leave the node. Answers what to tell.
    pub fn evict(&mut self, why: String) -> Vec<PodEvent> {
        if self.evicted.is_some() {
            return Vec::new();
        }
        self.evicted = Some(why.clone());
        vec![PodEvent::about("", true, EVICTED, why)]
    }
}

/// Asks for a measurement where the pod has limits and something that runs may have written since the last one.
pub(super) fn measure(pod: &Pod, observed: &Observed, now: Timestamp, wake: &mut Wake, out: &mut Vec<PodAction>) {
    if !observed.any_running() || !is_limited(pod) {
        return;
    }
    match observed.measurement.next {
        Some(next) if next > now => wake.at(next),
        _ => out.push(PodAction::MeasureDisk),
    }
}

fn is_limited(pod: &Pod) -> bool {
    // As under a kubelet, a static pod is never evicted.
    if pod.metadata.uid.as_deref().is_some_and(super::static_pod::is_static_uid) {
        return false;
    }
    containers::slots(pod).any(|slot| limit(slot.container).is_some()) || volume_limits(pod).next().is_some()
}

/// Why the pod has to go, where it keeps more than it may.
fn excess(pod: &Pod, usage: &DiskUsage) -> Option<String> {
    let used = |map: &BTreeMap<String, u64>, name: &str| map.get(name).copied().unwrap_or(0);
    for (volume, limit) in volume_limits(pod) {
        if used(&usage.volumes, &volume.name) > bytes(limit)? {
            return Some(format!("Usage of EmptyDir volume {:?} exceeds the limit {:?}. ", volume.name, limit.0));
        }
    }
    if let Some(most) = pod_limit(pod).filter(|most| usage.total() > *most) {
        let most = Quantity::from_units(i64::try_from(most).unwrap_or(i64::MAX)).format(Family::Binary);
        return Some(format!("Pod ephemeral local storage usage exceeds the total limit of containers {most}. "));
    }
    containers::slots(pod).find_map(|slot| {
        let limit = limit(slot.container)?;
        let name = slot.name();
        (used(&usage.containers, name) > bytes(limit)?)
            .then(|| format!("Container {name} exceeded its local ephemeral storage limit {:?}. ", limit.0))
    })
}

/// The limits of all containers together, as Kubernetes adds them up: those that have none count as nothing.
fn pod_limit(pod: &Pod) -> Option<u64> {
    let own = |slot: &ContainerSlot| limit(slot.container).and_then(bytes);
    containers::slots(pod).find_map(|slot| own(&slot))?;
    let main = containers::main_slots(pod).map(|slot| own(&slot).unwrap_or(0));
    let init = containers::init_slots(pod);
    Some(peak(main, init.map(|slot| InitAmount { own: own(&slot).unwrap_or(0), stays: slot.role == Role::Sidecar })))
}

/// Bytes that the pod's containers have asked for.
pub fn requested(pod: &Pod) -> u64 {
    let requests = containers::main_slots(pod).filter_map(|slot| {
        let resources = slot.container.resources.as_ref()?;
        let request = resources.requests.as_ref().and_then(|requests| requests.get(RESOURCE));
        bytes(request.or_else(|| limit(slot.container))?)
    });
    requests.fold(0, u64::saturating_add)
}

fn limit(container: &Container) -> Option<&ApiQuantity> {
    container.resources.as_ref()?.limits.as_ref()?.get(RESOURCE)
}

/// Volumes on disk that have a size; zero is none.
fn volume_limits(pod: &Pod) -> impl Iterator<Item = (&Volume, &ApiQuantity)> {
    let volumes = pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
    volumes.iter().filter_map(|volume| {
        let empty = volume.empty_dir.as_ref().filter(|empty| empty.medium.as_deref() != Some("Memory"))?;
        let limit = empty.size_limit.as_ref()?;
        (bytes(limit)? > 0).then_some((volume, limit))
    })
}

fn bytes(quantity: &ApiQuantity) -> Option<u64> {
    u64::try_from(Quantity::parse(&quantity.0)?.units()).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn container(name: &str, limit: Option<&str>) -> Value {
        let resources = limit.map_or_else(|| json!({}), |limit| json!({ "limits": { RESOURCE: limit } }));
        json!({ "name": name, "resources": resources })
    }

    fn pod(containers: &[Value], init: &[Value], volumes: &Value) -> Pod {
        let spec = json!({ "containers": containers, "initContainers": init, "volumes": volumes });
        serde_json::from_value(json!({ "spec": spec })).unwrap()
    }

    fn usage(containers: &[(&str, u64)], volumes: &[(&str, u64)]) -> DiskUsage {
        let map = |all: &[(&str, u64)]| all.iter().map(|(name, bytes)| ((*name).to_owned(), *bytes)).collect();
        DiskUsage { containers: map(containers), volumes: map(volumes) }
    }

    #[test]
    fn who_keeps_more_than_it_may_is_told_what() {
        let volumes = json!([
            { "name": "v", "emptyDir": { "sizeLimit": "1Ki" } }, { "name": "m", "emptyDir": { "medium": "Memory", "sizeLimit": "1" } },
            { "name": "free", "emptyDir": { "sizeLimit": "0" } } ]);
        let limited = pod(&[container("a", Some("2Ki")), container("b", Some("3Ki"))], &[], &volumes);
        let cases = [
            (usage(&[("a", 2048), ("b", 2048)], &[("v", 1024)]), None),
            (usage(&[], &[("v", 1025)]), Some("Usage of EmptyDir volume \"v\" exceeds the limit \"1Ki\". ")),
            (usage(&[("a", 2049)], &[]), Some("Container a exceeded its local ephemeral storage limit \"2Ki\". ")),
            (
                usage(&[("a", 2048), ("b", 3072)], &[("free", 1)]),
                Some("Pod ephemeral local storage usage exceeds the total limit of containers 5Ki. "),
            ),
        ];
        for (usage, expected) in cases {
            assert_eq!(excess(&limited, &usage).as_deref(), expected, "{usage:?}");
        }
        let free = pod(&[container("a", None)], &[], &json!([{ "name": "v", "emptyDir": {} }]));
        assert_eq!(excess(&free, &usage(&[("a", u64::MAX)], &[("v", u64::MAX)])), None);
        assert!(is_limited(&limited) && !is_limited(&free));
    }

    #[test]
    fn limits_count_where_there_is_one() {
        let init = [container("i", Some("100"))];
        assert_eq!(pod_limit(&pod(&[container("a", Some("20")), container("b", None)], &init, &json!([]))), Some(100));
        assert_eq!(pod_limit(&pod(&[container("a", None)], &[], &json!([]))), None);
    }

    #[test]
    fn a_measurement_that_takes_long_is_followed_by_a_longer_rest() {
        let pod = pod(&[container("a", Some("1"))], &[], &json!([]));
        let (mut observed, began) = (Observed::default(), Timestamp(0));
        observed.measures(began);
        observed.measured(&pod, None, began + Duration::from_secs(5));
        assert_eq!(observed.measurement.next, Some(began + Duration::from_secs(55)));
        observed.measures(began);
        observed.measured(&pod, None, began);
        assert_eq!(observed.measurement.next, Some(began + MEASURE_EVERY));
    }
}
