//! Static pods: pods that a node runs from files, whether or not it reaches the API.
//!
//! - `manifest` turns a file into a pod.
//! - `set` decides which pods run as the files change.
//! - `mirror_pod` decides the writes that keep each pod's read-only image in the API current.
//!
//! The UID of a static pod is a hash of its manifest. Its mirror pod has another UID, and the hash in an annotation.

pub mod manifest;
pub mod mirror_pod;
pub mod set;
pub mod standalone;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use shoal_kube::json::{at, list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// The annotation that marks a mirror pod. Its value is the UID of the static pod.
pub const MIRROR: &str = "kubernetes.io/config.mirror";
/// The annotation with the UID of the static pod.
pub const HASH: &str = "kubernetes.io/config.hash";
/// The annotation with the origin of the pod, which is always `file`.
pub const SOURCE: &str = "kubernetes.io/config.source";
/// The annotation with the time at which the node began to run the pod.
pub const SEEN: &str = "kubernetes.io/config.seen";
/// The length of a static pod's UID, as a kubelet's.
const UID_DIGITS: usize = 32;

/// A static pod as a Pod object in JSON.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StaticPod(pub Value);

impl StaticPod {
    pub fn uid(&self) -> &str {
        text(&self.0, "/metadata/uid")
    }

    /// The key of its mirror pod.
    pub fn key(&self) -> ObjectKey {
        ObjectKey::new(id::PODS, text(&self.0, "/metadata/namespace"), text(&self.0, "/metadata/name"))
    }

    pub fn is_terminating(&self) -> bool {
        !at(&self.0, "/metadata/deletionTimestamp").is_null()
    }
}

/// Whether `uid` is that of a static pod. The UIDs that the API assigns have hyphens.
pub fn is_static_uid(uid: &str) -> bool {
    uid.len() == UID_DIGITS && uid.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether `pod` is a mirror pod. A node never runs one.
///
/// Earlier releases ran a pod in spite of the annotation, as after an import from another cluster. Such a pod has
/// containers under its own UID, and stays a regular pod so that an upgrade does not stop it.
pub fn is_mirror(pod: &Object) -> bool {
    let has_own_containers = |value: Value| {
        let mut statuses =
            list(&value, "/status/containerStatuses").iter().chain(list(&value, "/status/initContainerStatuses"));
        statuses.any(|status| text(status, "/containerID").contains(&format!("://{}.", pod.uid())))
    };
    annotation(pod, MIRROR).is_some() && !pod.value().is_ok_and(has_own_containers)
}

/// The UID under which a node runs the containers of a stored pod.
///
/// The result becomes part of paths, and any client can create a pod with the annotation, so its form is checked.
pub fn runtime_uid(pod: &Object) -> &str {
    annotation(pod, MIRROR).filter(|uid| is_static_uid(uid) && is_mirror(pod)).unwrap_or_else(|| pod.uid())
}

fn annotation<'a>(pod: &'a Object, name: &str) -> Option<&'a str> {
    pod.meta.annotations.as_ref()?.get(name).map(String::as_str)
}

#[cfg(test)]
mod tests;
