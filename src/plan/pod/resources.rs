//! What a pod asks of the machine: its class of service, its cgroup, and the values of its containers' cgroups.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;

use super::containers::{self, Role};
use super::peak::{InitAmount, peak};
use super::pod_level::{self, ResourceBound};
use shoal_model::Quantity;
pub use shoal_node::pod::Resources;

/// `oom_score_adj` of guaranteed pods (kubelet's `guaranteedOOMScoreAdj`).
const GUARANTEED_OOM: i64 = -997;
/// Priority of `system-node-critical` pods, which are scored as guaranteed ones.
const NODE_CRITICAL: i32 = 2_000_001_000;
/// `oom_score_adj` of best-effort pods.
const BEST_EFFORT_OOM: i64 = 1000;

type List = BTreeMap<String, ApiQuantity>;

/// `Guaranteed`, `Burstable` or `BestEffort`.
pub fn qos_class(pod: &Pod) -> &'static str {
    let Some(own) = pod_level::of(pod) else {
        return class_of(containers::slots(pod).map(|slot| slot.container.resources.as_ref()));
    };
    // The stored class is immutable, and earlier releases computed it from the containers alone.
    let stored = pod.status.as_ref().and_then(|status| status.qos_class.as_deref());
    let stored = ["Guaranteed", "Burstable", "BestEffort"].into_iter().find(|class| stored == Some(*class));
    stored.unwrap_or_else(|| class_of(std::iter::once(Some(own))))
}

fn class_of<'a>(all: impl Iterator<Item = Option<&'a ResourceRequirements>>) -> &'static str {
    let mut any = false;
    let mut guaranteed = true;
    for resources in all {
        for resource in ["cpu", "memory"] {
            let limit = millis(ResourceBound::Limit.amount(resources, resource)).unwrap_or(0);
            let request = millis(ResourceBound::Request.amount(resources, resource)).unwrap_or(limit);
            any |= request > 0 || limit > 0;
            guaranteed &= limit > 0 && request == limit;
        }
    }
    match (any, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}

/// The pod's cgroup, below the node's root for pods.
pub fn cgroup(pod: &Pod) -> String {
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    match qos_class(pod) {
        "Guaranteed" => format!("pod{uid}"),
        class => format!("{}/pod{uid}", class.to_lowercase()),
    }
}

/// The values of one container's cgroup, on a node with `node_memory_bytes`. A limit that it lacks is the pod-level one.
pub fn of_container(pod: &Pod, container: &Container, node_memory_bytes: u64) -> Resources {
    let inherited = |resource: &str| match limit(container, resource) {
        0 => pod_limit(pod, resource).unwrap_or(0),
        own => own,
    };
    Resources {
        cpu_request_millis: request(container, "cpu"),
        cpu_limit_millis: inherited("cpu"),
        memory_limit_bytes: inherited("memory").div_ceil(1000),
        oom_score_adj: oom_score_adj(pod, container, node_memory_bytes),
        swap_bytes: None,
    }
}

/// The values of the pod's own group: what its containers ask for at its largest moment, so that pods share the machine by what
/// they have asked for; and limits, where all of its containers have one. Pod-level values take precedence.
pub fn of_pod(pod: &Pod) -> Resources {
    let sum = |amount: fn(&Container, &str) -> u64, resource: &str| {
        let main = containers::main_slots(pod).map(|slot| amount(slot.container, resource));
        let init = containers::init_slots(pod);
        peak(
            main,
            init.map(|slot| InitAmount { own: amount(slot.container, resource), stays: slot.role == Role::Sidecar }),
        )
    };
    let limits = |resource: &str| {
        let all = containers::slots(pod).all(|slot| limit(slot.container, resource) > 0);
        let limit = pod_limit(pod, resource).or_else(|| all.then(|| sum(limit, resource)));
        limit.map_or(0, |limit| limit.saturating_add(overhead(pod, resource)))
    };
    let cpu_request = pod_request(pod, "cpu").unwrap_or_else(|| sum(request, "cpu"));
    Resources {
        cpu_request_millis: cpu_request.saturating_add(overhead(pod, "cpu")),
        cpu_limit_millis: limits("cpu"),
        memory_limit_bytes: limits("memory").div_ceil(1000),
        oom_score_adj: 0,
        swap_bytes: None,
    }
}

/// Bytes of memory that the pod, or else its containers, have asked for.
pub fn requested_memory(pod: &Pod) -> u64 {
    if let Some(request) = pod_request(pod, "memory") {
        return request.div_ceil(1000);
    }
    containers::main_slots(pod)
        .map(|slot| request(slot.container, "memory").div_ceil(1000))
        .fold(0, u64::saturating_add)
}

/// kubelet's rule: the more of the machine's memory a burstable container asked for, the later it is killed.
fn oom_score_adj(pod: &Pod, container: &Container, node_memory_bytes: u64) -> i32 {
    let priority = pod.spec.as_ref().and_then(|spec| spec.priority);
    let adjustment = match qos_class(pod) {
        _ if priority >= Some(NODE_CRITICAL) => GUARANTEED_OOM,
        "Guaranteed" => GUARANTEED_OOM,
        "BestEffort" => BEST_EFFORT_OOM,
        _ => {
            let asked = i128::from(scored_memory(pod, container).saturating_add(shared_memory(pod)).div_ceil(1000));
            let share = asked * 1000 / i128::from(node_memory_bytes.max(1));
            i64::try_from(1000 - share).unwrap_or(0).clamp(3, 999)
        }
    };
    i32::try_from(adjustment).unwrap_or(0)
}

/// The container's memory request in thousandths. A sidecar counts as at least the smallest main container, so that it
/// is not killed before the containers that it serves.
fn scored_memory(pod: &Pod, container: &Container) -> u64 {
    let own = request(container, "memory");
    if !containers::find(pod, &container.name).is_some_and(|slot| slot.role == Role::Sidecar) {
        return own;
    }
    containers::main_slots(pod).map(|slot| request(slot.container, "memory")).min().map_or(own, |least| least.max(own))
}

/// Each container's equal share of the pod-level memory request that no container has requested, in thousandths.
fn shared_memory(pod: &Pod) -> u64 {
    let Some(request) = pod_request(pod, "memory") else { return 0 };
    let of_containers = millis(Some(ResourceBound::Request.of_containers(pod, "memory"))).unwrap_or(0);
    request.saturating_sub(of_containers) / containers::slots(pod).count().max(1) as u64
}

fn pod_request(pod: &Pod, resource: &str) -> Option<u64> {
    millis(ResourceBound::Request.amount(pod_level::of(pod), resource))
}

/// A limit of zero is no limit.
fn pod_limit(pod: &Pod, resource: &str) -> Option<u64> {
    millis(ResourceBound::Limit.amount(pod_level::of(pod), resource)).filter(|limit| *limit > 0)
}

fn millis(amount: Option<Quantity>) -> Option<u64> {
    u64::try_from(amount?.millis()).ok()
}

/// Thousandths of what is requested; a limit without a request is a request.
pub(super) fn request(container: &Container, resource: &str) -> u64 {
    let resources = container.resources.as_ref();
    let requests = resources.and_then(|resources| resources.requests.as_ref());
    amount(requests, resource).unwrap_or_else(|| limit(container, resource))
}

/// What the pod costs beside its containers.
fn overhead(pod: &Pod, resource: &str) -> u64 {
    amount(pod.spec.as_ref().and_then(|spec| spec.overhead.as_ref()), resource).unwrap_or(0)
}

pub(super) fn limit(container: &Container, resource: &str) -> u64 {
    amount(container.resources.as_ref().and_then(|resources| resources.limits.as_ref()), resource).unwrap_or(0)
}

fn amount(list: Option<&List>, resource: &str) -> Option<u64> {
    let quantity = Quantity::parse(&list?.get(resource)?.0)?;
    u64::try_from(quantity.millis()).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_pod_has_what_its_containers_ask_for_and_limits_where_all_have_one() {
        let one = |name: &str, request: &str, limit: Option<&str>| {
            let limits = limit.map_or_else(|| json!({}), |limit| json!({ "cpu": limit, "memory": "1Mi" }));
            json!({ "name": name, "resources": { "requests": { "cpu": request }, "limits": limits } })
        };
        let of = |main: Vec<Value>, init: Vec<Value>| {
            let pod = json!({ "spec": { "containers": main, "initContainers": init } });
            let Resources { cpu_request_millis, cpu_limit_millis, memory_limit_bytes, .. } =
                of_pod(&serde_json::from_value(pod).unwrap());
            (cpu_request_millis, cpu_limit_millis, memory_limit_bytes)
        };
        let limited = || one("a", "100m", Some("200m"));
        assert_eq!(of(vec![limited(), one("b", "50m", None)], vec![]), (150, 0, 0));
        assert_eq!(of(vec![limited(), limited()], vec![]), (200, 400, 2 << 20));
        assert_eq!(of(vec![limited()], vec![one("i", "1", Some("1"))]), (1000, 1000, 1 << 20));
        assert_eq!(of(vec![json!({ "name": "a" })], vec![]), (0, 0, 0));
    }

    #[test]
    fn pod_level_resources_decide_class_cgroups_oom_score_and_eviction_rank() {
        let own = json!({ "requests": { "cpu": "1", "memory": "3Gi" }, "limits": { "cpu": "2", "memory": "3Gi" } });
        let resources = json!({ "requests": { "cpu": "100m", "memory": "1Gi" }, "limits": { "memory": "2Gi" } });
        let containers = json!([{ "name": "a", "resources": resources }, { "name": "b" }]);
        let spec = json!({ "resources": own, "overhead": { "cpu": "10m" }, "containers": containers });
        let mut pod: Pod = serde_json::from_value(json!({ "spec": spec })).unwrap();
        let values = |of: Resources| {
            (of.cpu_request_millis, of.cpu_limit_millis, of.memory_limit_bytes >> 30, of.oom_score_adj)
        };
        let container = |nth: usize| values(of_container(&pod, &pod.spec.as_ref().unwrap().containers[nth], 4 << 30));
        assert_eq!(values(of_pod(&pod)), (1010, 2010, 3, 0));
        assert_eq!([container(0), container(1)], [(100, 2000, 2, 500), (0, 2000, 3, 750)]);
        assert_eq!(requested_memory(&pod), 3 << 30);
        assert_eq!(qos_class(&pod), "Burstable");
        pod.status = serde_json::from_value(json!({ "qosClass": "BestEffort" })).unwrap();
        assert_eq!(qos_class(&pod), "BestEffort", "the class that an earlier release stored");
    }

    #[test]
    fn oom_score_of_a_sidecar_is_at_most_that_of_the_smallest_main_container() {
        let main = |name: &str, memory: &str| json!({ "name": name, "resources": { "requests": { "memory": memory } } });
        let init = json!([{ "name": "sidecar", "restartPolicy": "Always" }, { "name": "init" }]);
        let spec = json!({ "containers": [main("a", "2Gi"), main("b", "1Gi")], "initContainers": init });
        let pod: Pod = serde_json::from_value(json!({ "spec": spec })).unwrap();
        let scores = containers::init_slots(&pod).map(|slot| of_container(&pod, slot.container, 4 << 30).oom_score_adj);
        assert_eq!(scores.collect::<Vec<_>>(), [750, 999]);
    }

    #[test]
    fn oom_scores_follow_class_request_and_priority() {
        let score = |priority: i32, resources: Value| {
            let spec = json!({ "priority": priority, "containers": [{ "name": "a", "resources": resources }] });
            let pod: Pod = serde_json::from_value(json!({ "spec": spec })).unwrap();
            of_container(&pod, &pod.spec.as_ref().unwrap().containers[0], 4 << 30).oom_score_adj
        };
        assert_eq!(score(0, json!({})), 1000);
        assert_eq!(score(0, json!({ "requests": { "memory": "1Gi" } })), 750);
        assert_eq!(score(0, json!({ "limits": { "memory": "1Gi", "cpu": "1" } })), -997);
        assert_eq!(score(NODE_CRITICAL, json!({})), -997);
    }
}
