//! Detects a restart of the container runtime's daemon. A short one never shows in the Node's `Ready` condition.

use parking_lot::Mutex;

use shoal_kube::object::Object;
use shoal_plan::Command;

/// The process of the daemon at the previous sync of the Node.
#[derive(Default)]
pub struct DaemonWatch(Mutex<Option<i32>>);

impl DaemonWatch {
    /// Returns an event of the Node if `pid` has replaced another process.
    pub fn observe(&self, pid: i32, node: &Object) -> Option<Command> {
        let former = self.0.lock().replace(pid).filter(|former| *former != pid)?;
        let message = format!("The container runtime has restarted: process {pid} has replaced process {former}");
        Some(shoal_plan::write::event(node, true, "ContainerRuntimeRestarted", message))
    }
}
