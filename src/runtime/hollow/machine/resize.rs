//! Simulates in-place resize: the stored specs take the new values.

use super::HollowMachine;
use crate::cgroup::resize::{below_usage, with_size};
use crate::{ContainerId, Error, ResizeTarget};

impl HollowMachine {
    pub(in crate::hollow) fn resize(&self, pod_uid: &str, target: &ResizeTarget) -> Result<(), Error> {
        let usage = self.usage(pod_uid);
        let mut state = self.state.lock();
        let sandbox = state.sandboxes.get_mut(pod_uid).ok_or_else(|| Error::SandboxGone(pod_uid.to_owned()))?;
        for ((name, _), size) in &target.containers {
            let used = usage.containers.get(name).map_or(0, |used| used.memory_bytes);
            if (1..=used).contains(&size.memory_limit_bytes) {
                return Err(Error::System(below_usage(Some(name), size.memory_limit_bytes, used)));
            }
        }
        sandbox.resources = with_size(sandbox.resources, target.pod);
        for ((name, attempt), size) in &target.containers {
            let id = ContainerId { pod_uid: pod_uid.to_owned(), container: name.clone(), attempt: *attempt };
            if let Some(container) = state.containers.get_mut(&id) {
                container.spec.resources = with_size(container.spec.resources, *size);
            }
        }
        Ok(())
    }
}
