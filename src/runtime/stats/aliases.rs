//! Maps the cgroups below a pod's to its containers. Shoal names them `NAME.ATTEMPT`; a CRI runtime uses its own IDs.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::container::ContainerId;

/// The containers by the IDs of a CRI runtime. An entry is removed with its container or its pod.
#[derive(Default)]
pub(crate) struct CgroupAliases(Mutex<BTreeMap<String, ContainerId>>);

impl CgroupAliases {
    /// Returns whether the entry is new.
    pub(crate) fn insert(&self, runtime_id: &str, id: &ContainerId) -> bool {
        self.0.lock().insert(runtime_id.to_owned(), id.clone()).is_none()
    }

    pub(crate) fn remove(&self, runtime_id: &str) {
        self.0.lock().remove(runtime_id);
    }

    pub(crate) fn remove_pod(&self, pod_uid: &str) {
        self.0.lock().retain(|_, id| id.pod_uid != pod_uid);
    }

    pub(crate) fn runtime_id(&self, id: &ContainerId) -> Option<String> {
        self.0.lock().iter().find(|(_, known)| *known == id).map(|(runtime_id, _)| runtime_id.clone())
    }

    /// The name and the attempt of the container whose cgroup is `child`.
    pub(crate) fn container_of(&self, child: &str) -> Option<(String, u32)> {
        if let Some((name, attempt)) = child.rsplit_once('.') {
            return Some((name.to_owned(), attempt.parse().ok()?));
        }
        self.0.lock().get(runtime_id_of(child)).map(|id| (id.container.clone(), id.attempt))
    }
}

/// containerd names a container's cgroup by its ID, and CRI-O adds a prefix.
pub(crate) fn runtime_id_of(child: &str) -> &str {
    child.strip_prefix("crio-").unwrap_or(child)
}
