//! Huge pages: the hugetlb limits of a pod and its containers, and the page size of an `emptyDir`.

use k8s_openapi::api::core::v1::{Container, Pod};

use super::pod_level::{self, HUGE_PAGES, ResourceBound::Limit};
use shoal_model::{CollectTree as _, Quantity};
pub use shoal_node::pod::HugePages;

/// The `emptyDir` medium, which may be followed by a page size as in `HugePages-2Mi`.
pub const MEDIUM: &str = "HugePages";

/// The pod's limits for the page sizes that it requests. A request of huge pages always equals its limit.
pub fn of_pod(pod: &Pod) -> HugePages {
    limits(pod, |name| Limit.amount(pod_level::of(pod), name).unwrap_or_else(|| Limit.of_containers(pod, name)))
}

/// A container's limits for the page sizes that its pod requests: its own, else the pod-level ones, else zero.
pub fn of_container(pod: &Pod, container: &Container) -> HugePages {
    limits(pod, |name| {
        let own = Limit.amount(container.resources.as_ref(), name);
        own.or_else(|| Limit.amount(pod_level::of(pod), name)).unwrap_or_default()
    })
}

/// The page size of an `emptyDir` with a `medium` that starts with [`MEDIUM`], and the pod's limit for that size.
///
/// # Errors
/// The kubelet's message if the pod does not request that size, or if the size is ambiguous.
pub fn of_medium(pod: &Pod, medium: &str) -> Result<(u64, u64), String> {
    let mut requested = of_pod(pod);
    if medium != MEDIUM {
        let size = medium.strip_prefix(MEDIUM).and_then(|rest| bytes(Quantity::parse(rest.strip_prefix('-')?)?));
        let size = size.ok_or_else(|| format!("medium {medium}: the huge page size is not a valid quantity"))?;
        requested.retain(|page_bytes, _| *page_bytes == size);
    }
    if requested.len() > 1 {
        return Err(format!("medium: {medium} can't be used if container requests multiple huge page sizes"));
    }
    requested.pop_first().ok_or_else(|| {
        format!("medium {medium}: hugePages storage requested, but there is no resource request for huge pages")
    })
}

fn limits(pod: &Pod, amount: impl Fn(&str) -> Quantity) -> HugePages {
    let entry = |name: &str| Some((bytes(Quantity::parse(name.strip_prefix(HUGE_PAGES)?)?)?, bytes(amount(name))?));
    Limit.names(pod).into_iter().filter_map(entry).collect_tree()
}

fn bytes(amount: Quantity) -> Option<u64> {
    u64::try_from(amount.units()).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const SMALL: u64 = 2 << 20;
    const LARGE: u64 = 1 << 30;

    fn pod(pod_level: &Value) -> Pod {
        let limited = json!({ "name": "a", "resources": { "limits": { "hugepages-2Mi": "4Mi" } } });
        let spec = json!({ "resources": { "limits": pod_level }, "containers": [limited, limited, { "name": "b" }] });
        serde_json::from_value(json!({ "spec": spec })).unwrap()
    }

    #[test]
    fn huge_page_limits_are_the_containers_own_or_the_pods_or_zero() {
        let pod = pod(&json!({ "hugepages-1Gi": "1Gi" }));
        let containers = &pod.spec.as_ref().unwrap().containers;
        assert_eq!(of_pod(&pod), [(SMALL, 4 * SMALL), (LARGE, LARGE)].into());
        assert_eq!(of_container(&pod, &containers[0]), [(SMALL, 2 * SMALL), (LARGE, LARGE)].into());
        assert_eq!(of_container(&pod, &containers[2]), [(SMALL, 0), (LARGE, LARGE)].into());
    }

    #[test]
    fn huge_page_medium_needs_exactly_one_requested_size() {
        let one_size = pod(&json!({}));
        let two_sizes = pod(&json!({ "hugepages-1Gi": "1Gi" }));
        assert_eq!(of_medium(&one_size, "HugePages"), Ok((SMALL, 4 * SMALL)));
        assert_eq!(of_medium(&two_sizes, "HugePages-1024Mi"), Ok((LARGE, LARGE)));
        for (pod, medium, expected) in [
            (&two_sizes, "HugePages", "multiple huge page sizes"),
            (&one_size, "HugePages-1Gi", "no resource request"),
            (&one_size, "HugePages-x", "not a valid quantity"),
        ] {
            assert!(of_medium(pod, medium).unwrap_err().contains(expected), "{medium}");
        }
    }
}
