//! Decides whether a node may start a pod that does not run on it yet.
//!
//! A node keeps running containers on the strength of its local store. After a boot that store can be of any age, and
//! the cluster may have replaced a pod in the meantime. A pod that must not run twice therefore needs a confirmation.

mod wait;

use k8s_openapi::api::core::v1::{Node, Pod};

use super::claims;
use super::data_users::{self, Get};
use super::data_volumes::{self, DataSource, DataVolume};
use super::static_pod::is_static_uid;
use crate::cluster::fencing::{self, toleration};
use crate::owner;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
pub use wait::StartWait;

const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// The controllers whose pods are interchangeable, so that a surplus pod does no harm.
const STATELESS_CONTROLLERS: [&str; 3] = ["ReplicaSet", "ReplicationController", "DaemonSet"];

/// Whether a second copy of `pod` could do harm. A claim that `get` cannot resolve counts as shared storage.
pub fn must_not_run_twice(pod: &Object, get: Get<'_>) -> bool {
    if is_static_uid(pod.uid()) {
        return false;
    }
    let Ok(decoded) = pod.view::<Pod>() else { return true };
    let controller = owner::controller(pod);
    let selector = decoded.spec.as_ref().and_then(|spec| spec.node_selector.as_ref());
    let selects_node = selector.is_some_and(|selector| selector.contains_key("kubernetes.io/hostname"));
    let is_shared = |data: &DataVolume| match data.source {
        DataSource::Claim(_) => !claims::source(pod, &data.volume, get)
            .is_ok_and(|source| source.as_ref().is_some_and(data_users::is_on_node)),
        // The path may be a network file system, which a replacement on another node has too.
        DataSource::HostPath(_) => controller.is_some() && !selects_node && !data_users::is_pinned(pod, get),
        DataSource::Inline => true,
    };
    fencing::is_at_most_one(pod)
        || controller.is_some_and(|owner| !STATELESS_CONTROLLERS.contains(&owner.kind.as_str()))
        || data_volumes::volumes_of(pod).iter().any(is_shared)
}

/// Whether `pod` must not run twice, and can be replaced on another node once its own node is given up.
pub fn is_released_with_node(pod: &Object, get: Get<'_>) -> bool {
    must_not_run_twice(pod, get) && !data_users::is_pinned(pod, get)
}

/// What the start of `pod` waits for. `get` reads the local store, which `is_confirmed` after a read barrier. `pod`
/// comes from a watch, and may be older than the store.
pub fn start_wait(pod: &Object, is_confirmed: bool, get: &dyn Fn(&ObjectKey) -> Option<Object>) -> Option<StartWait> {
    must_not_run_twice(pod, get).then(|| confirmation_wait(pod, is_confirmed, get)).flatten()
}

/// [`start_wait`] for a pod that is known to need a confirmation.
pub fn confirmation_wait(
    pod: &Object,
    is_confirmed: bool,
    get: &dyn Fn(&ObjectKey) -> Option<Object>,
) -> Option<StartWait> {
    let is_wanted = |stored: Object| {
        (stored.uid(), stored.pod_node(), stored.meta.generation) == (pod.uid(), pod.pod_node(), pod.meta.generation)
            && !stored.is_terminating()
            && !stored.is_ended_pod()
    };
    let node = get(&ObjectKey::new(id::NODES, "", pod.pod_node().unwrap_or_default()));
    match node.filter(|_| is_confirmed && get(&pod.key).is_some_and(is_wanted)) {
        Some(node) => is_out_of_service(&node, pod).then_some(StartWait::OutOfService),
        None => Some(StartWait::Confirmation),
    }
}

/// A pod that tolerates the taint without a time limit is not evicted by it.
fn is_out_of_service(node: &Object, object: &Object) -> bool {
    let (Ok(node), Ok(pod)) = (node.view::<Node>(), object.view::<Pod>()) else { return false };
    let mut taints = node.spec.iter().flat_map(|spec| &spec.taints).flatten();
    taints.any(|taint| taint.key == OUT_OF_SERVICE && toleration::patience(object, &pod, taint).is_some())
}
