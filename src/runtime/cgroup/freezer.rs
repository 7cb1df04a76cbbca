//! The cgroup freezer of whole pods, on cgroup v1 and v2.
//!
//! Only the pod's own cgroup is written. Its containers inherit the state, so a runtime that thaws one container's cgroup
//! does not undo the freeze, and a thaw does not resume a container that was paused separately.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The parents of pod cgroups below the node's root, by QoS class.
pub const CLASSES: [&str; 3] = ["", "burstable", "besteffort"];

/// The directory of a pod's cgroup in the hierarchy that has the freezer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodFreezer(PathBuf);

impl PodFreezer {
    /// Finds the freezer of a pod below the node's cgroup `root`. `None` if the pod has no processes to freeze.
    ///
    /// # Errors
    /// If the pod has processes but no freezer.
    pub fn find(root: &Path, pod_uid: &str) -> io::Result<Option<Self>> {
        for class in CLASSES {
            let group = root.join(class).join(format!("pod{pod_uid}"));
            let freezer = Self(super::freezer(&group));
            if freezer.control_file().exists() {
                return Ok(Some(freezer));
            }
            let mut groups = super::directories(&group).into_iter().flat_map(|directory| super::below(&directory));
            if groups.any(|group| fs::read(group.join("cgroup.procs")).is_ok_and(|pids| !pids.is_empty())) {
                // On cgroup v1, a new pod enters the hierarchies one after the other.
                if !super::is_v2() && super::has_controller("freezer") {
                    let message = format!("pod {pod_uid} is not in the freezer hierarchy yet");
                    return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
                }
                return Err(io::Error::other(format!(
                    "failed to freeze pod {pod_uid}: this host has no cgroup freezer; stop the pod and try again"
                )));
            }
        }
        Ok(None)
    }

    /// Starts to freeze the pod. On cgroup v1, repeating the call retries the processes that are not frozen yet.
    pub fn freeze(&self) -> io::Result<()> {
        fs::write(self.control_file(), if super::is_v2() { "1" } else { "FROZEN" })
    }

    /// Thaws the pod. A cgroup that no longer exists is not an error.
    pub fn thaw(&self) -> io::Result<()> {
        match fs::write(self.control_file(), if super::is_v2() { "0" } else { "THAWED" }) {
            Err(_) if !self.0.exists() => Ok(()),
            written => written,
        }
    }

    /// Whether every process of the pod is frozen.
    pub fn is_frozen(&self) -> bool {
        let (file, frozen) = if super::is_v2() { ("cgroup.events", "frozen 1") } else { ("freezer.state", "FROZEN") };
        fs::read_to_string(self.0.join(file)).is_ok_and(|state| state.contains(frozen))
    }

    fn control_file(&self) -> PathBuf {
        self.0.join(if super::is_v2() { "cgroup.freeze" } else { "freezer.state" })
    }
}
