//! The kubelet's `LimitedSwap`: a container's share of the swap equals its requested share of the memory.

use k8s_openapi::api::core::v1::{Container, Pod};

use super::containers;
use super::resources::{limit, qos_class, request};
use super::static_pod::SOURCE as CONFIG_SOURCE;

/// The priority of `system-cluster-critical`.
const CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// The swap that a node divides among its pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SwapPool {
    pub swap_bytes: u64,
    /// The node's memory.
    pub memory_bytes: u64,
}

impl SwapPool {
    /// The limit of a container. `None` if the pod's own cgroup forbids swap.
    pub fn of_container(self, pod: &Pod, container: &Container) -> Option<u64> {
        self.of_pod(pod).map(|_| self.share(container))
    }

    /// The limit of the pod's own cgroup, if any of its containers may swap.
    pub fn of_pod(self, pod: &Pod) -> Option<u64> {
        let source = pod.metadata.annotations.as_ref().and_then(|all| all.get(CONFIG_SOURCE));
        let is_critical = source.is_some_and(|source| source != "api")
            || pod.spec.as_ref().and_then(|spec| spec.priority) >= Some(CRITICAL_PRIORITY);
        if self.swap_bytes == 0 || is_critical || qos_class(pod) != "Burstable" {
            return None;
        }
        let sum = containers::slots(pod).map(|slot| self.share(slot.container)).fold(0, u64::saturating_add);
        (sum > 0).then_some(sum)
    }

    fn share(self, container: &Container) -> u64 {
        let requested = request(container, "memory").div_ceil(1000);
        if requested == limit(container, "memory").div_ceil(1000) || requested > self.memory_bytes {
            return 0;
        }
        let share = u128::from(requested) * u128::from(self.swap_bytes) / u128::from(self.memory_bytes.max(1));
        u64::try_from(share).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn limits(swap_bytes: u64, resources: &[&Value], patch: &Value) -> Vec<Option<u64>> {
        let containers: Vec<_> = resources.iter().map(|one| json!({ "name": "c", "resources": one })).collect();
        let pod = json!({
            "metadata": { "annotations": patch["annotations"] },
            "spec": { "containers": containers, "priority": patch["priority"] },
        });
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let pool = SwapPool { swap_bytes, memory_bytes: 8 << 30 };
        let containers = pod.spec.as_ref().unwrap().containers.iter().map(|one| pool.of_container(&pod, one));
        std::iter::once(pool.of_pod(&pod)).chain(containers).collect()
    }

    #[test]
    fn only_burstable_containers_with_room_above_their_request_get_a_share() {
        let none = &json!({});
        let open = &json!({ "requests": { "memory": "1Gi" } });
        let limited = &json!({ "requests": { "memory": "2Gi" }, "limits": { "memory": "3Gi" } });
        let fixed = &json!({ "requests": { "memory": "1Gi" }, "limits": { "memory": "1Gi" } });
        let oversized = &json!({ "requests": { "memory": "9Gi" } });
        assert_eq!(
            limits(2 << 30, &[open, limited, fixed, none, oversized], none),
            [768, 256, 512, 0, 0, 0].map(|mebibytes| Some(mebibytes << 20))
        );
        for (swap_bytes, resources, patch) in [
            (0, open, none),
            (2 << 30, none, none),
            (2 << 30, fixed, none),
            (2 << 30, open, &json!({ "priority": CRITICAL_PRIORITY })),
            (2 << 30, open, &json!({ "annotations": { CONFIG_SOURCE: "file" } })),
        ] {
            assert_eq!(limits(swap_bytes, &[resources], patch), [None, None], "{resources} {patch}");
        }
    }
}
