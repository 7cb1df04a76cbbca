//! What a pod asks of the machine: its class of service, its cgroup, and the values of its containers' cgroups.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use serde::{Deserialize, Serialize};

use super::containers::{self, Role};
use super::peak::{InitAmount, peak};
use shoal_model::Quantity;

/// Values of a control group, as runtimes take them. Zero means: not set. Written down by them: fields can be added.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// Requested CPU in thousandths of a core (weight).
    pub cpu_request_millis: u64,
    /// CPU limit in thousandths of a core (quota).
    pub cpu_limit_millis: u64,
    /// Memory limit in bytes.
    pub memory_limit_bytes: u64,
    /// `oom_score_adj` of a container, -1000..=1000; applied only where it does not lower the inherited value.
    pub oom_score_adj: i32,
}

/// `oom_score_adj` of guaranteed pods (kubelet's `guaranteedOOMScoreAdj`).
const GUARANTEED_OOM: i64 = -997;
/// Priority of `system-node-critical` pods, which are scored as guaranteed ones.
const NODE_CRITICAL: i32 = 2_000_001_000;
/// `oom_score_adj` of best-effort pods.
const BEST_EFFORT_OOM: i64 = 1000;

type List = BTreeMap<String, ApiQuantity>;

/// `Guaranteed`, `Burstable` or `BestEffort`.
pub fn qos_class(pod: &Pod) -> &'static str {
    let mut any = false;
    let mut guaranteed = true;
    for slot in containers::slots(pod) {
        for resource in ["cpu", "memory"] {
            let (request, limit) = (request(slot.container, resource), limit(slot.container, resource));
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

/// The values of one container's cgroup, on a node with `node_memory_bytes`.
pub fn of_container(pod: &Pod, container: &Container, node_memory_bytes: u64) -> Resources {
    Resources {
        cpu_request_millis: request(container, "cpu"),
        cpu_limit_millis: limit(container, "cpu"),
        memory_limit_bytes: limit(container, "memory").div_ceil(1000),
        oom_score_adj: oom_score_adj(pod, container, node_memory_bytes),
    }
}

/// The values of the pod's own group: what its containers ask for at its largest moment, so that pods share the machine by what
/// they have asked for; and limits, where all of its containers have one.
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
        if all { sum(limit, resource) + overhead(pod, resource) } else { 0 }
    };
    Resources {
        cpu_request_millis: sum(request, "cpu") + overhead(pod, "cpu"),
        cpu_limit_millis: limits("cpu"),
        memory_limit_bytes: limits("memory").div_ceil(1000),
        oom_score_adj: 0,
    }
}

/// Bytes of memory that the pod's containers have asked for.
pub fn requested_memory(pod: &Pod) -> u64 {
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
            let asked = i128::from(request(container, "memory").div_ceil(1000));
            let share = asked * 1000 / i128::from(node_memory_bytes.max(1));
            i64::try_from(1000 - share).unwrap_or(0).clamp(3, 999)
        }
    };
    i32::try_from(adjustment).unwrap_or(0)
}

/// Thousandths of what is requested; a limit without a request is a request.
fn request(container: &Container, resource: &str) -> u64 {
    let resources = container.resources.as_ref();
    let requests = resources.and_then(|resources| resources.requests.as_ref());
    amount(requests, resource).unwrap_or_else(|| limit(container, resource))
}

/// What the pod costs beside its containers.
fn overhead(pod: &Pod, resource: &str) -> u64 {
    amount(pod.spec.as_ref().and_then(|spec| spec.overhead.as_ref()), resource).unwrap_or(0)
}

fn limit(container: &Container, resource: &str) -> u64 {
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
