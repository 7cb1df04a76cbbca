//! The resources that a pod holds during a resize: the largest of the desired, allocated and actual ones, as in
//! `k8s.io/component-helpers/resource`. The desired resources of an infeasible resize do not count.

use std::collections::BTreeMap;

use serde_json::Value;

use super::state::{INFEASIBLE, PENDING, may_be_resized};
use crate::pod::compute::{ComputeResources, Quantities, quantities};
use crate::pod::peak::{Amount as _, InitAmount, peak};
use shoal_kube::json::{at, list, text};
use shoal_model::CollectTree as _;

/// The pod-level resources or else the peak of the pod's containers, without the overhead of its sandbox.
pub fn held_by(pod: &Value) -> ComputeResources {
    let generation = at(pod, "/metadata/generation");
    if !may_be_resized(generation.as_i64()) {
        return ComputeResources::of_pod(pod);
    }
    // A verdict on an earlier generation says nothing about this spec.
    let is_infeasible = list(pod, "/status/conditions").iter().any(|condition| {
        text(condition, "/type") == PENDING
            && text(condition, "/reason") == INFEASIBLE
            && at(condition, "/observedGeneration") == generation
    });
    let statuses = list(pod, "/status/initContainerStatuses").iter().chain(list(pod, "/status/containerStatuses"));
    let statuses: BTreeMap<&str, &Value> = statuses.map(|status| (text(status, "/name"), status)).collect_tree();
    let held = |container: &Value| {
        let desired = ComputeResources::of_container(container);
        let Some(status) = statuses.get(text(container, "/name")) else { return desired };
        let mut held = ComputeResources::of_container(status);
        let requests = quantities(status.get("allocatedResources"));
        held.raise_to(&ComputeResources { requests, limits: Quantities::new() });
        if !is_infeasible {
            held.raise_to(&desired);
        }
        held
    };
    let init = list(pod, "/spec/initContainers").iter();
    let init = init.map(|init| InitAmount { own: held(init), stays: text(init, "/restartPolicy") == "Always" });
    let mut all = peak(list(pod, "/spec/containers").iter().map(held), init);
    all.replace_with(held_at_pod_level(pod, is_infeasible));
    all
}

fn held_at_pod_level(pod: &Value, is_infeasible: bool) -> ComputeResources {
    let mut held = ComputeResources::of_pod_level(pod);
    if held == ComputeResources::default() {
        return held;
    }
    let mut granted = ComputeResources::of_container(at(pod, "/status"));
    let overhead = quantities(pod.pointer("/spec/overhead"));
    let mut requests = quantities(pod.pointer("/status/allocatedResources"));
    for (name, amount) in &mut requests {
        *amount = *amount - overhead.get(name).copied().unwrap_or_default();
    }
    granted.raise_to(&ComputeResources { requests, limits: Quantities::new() });
    for (held, granted) in [(&mut held.requests, &granted.requests), (&mut held.limits, &granted.limits)] {
        for (name, desired) in held {
            let Some(granted) = granted.get(name).copied() else { continue };
            *desired = if is_infeasible { granted } else { granted.max(*desired) };
        }
    }
    held
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn resize_holds_the_largest_of_desired_allocated_and_actual() {
        // Desired, allocated, actual, the generation that was found infeasible, and the result.
        let rows = [(3, 1, 1, 0, 3), (1, 3, 2, 0, 3), (1, 1, 2, 0, 2), (9, 2, 1, 2, 2), (9, 2, 1, 1, 9)];
        for (desired, allocated, actual, infeasible, expected) in rows {
            let cpu = |cores: i64| json!({ "cpu": cores.to_string() });
            let status =
                json!({ "name": "a", "allocatedResources": cpu(allocated), "resources": { "requests": cpu(actual) } });
            let condition = json!({ "type": PENDING, "reason": INFEASIBLE, "observedGeneration": infeasible });
            let pod = json!({
                "metadata": { "generation": 2 },
                "spec": { "containers": [{ "name": "a", "resources": { "requests": cpu(desired) } }] },
                "status": { "containerStatuses": [status], "conditions": [condition] },
            });
            assert_eq!(held_by(&pod).requests["cpu"].units(), expected, "{pod}");

            let pod = json!({
                "metadata": { "generation": 2 },
                "spec": { "containers": [{ "name": "a" }], "resources": { "requests": cpu(desired) }, "overhead": cpu(1) },
                "status": {
                    "allocatedResources": cpu(allocated + 1), "resources": { "requests": cpu(actual) },
                    "conditions": [condition],
                },
            });
            assert_eq!(held_by(&pod).requests["cpu"].units(), expected, "{pod}");
        }
    }
}
