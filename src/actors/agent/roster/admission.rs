//! Whether the node has room for a pod that it sees for the first time.

use std::sync::Arc;

use super::Roster;
use shoal_controllers::scheduler::admission;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_view::Stored as _;

impl Roster {
    /// Reason and message where it has none.
    pub(super) fn rejection(&self, pod: &Arc<Object>) -> Option<(String, String)> {
        let is_here = self.spared.contains(pod.uid())
            || self.inventory.as_ref().is_some_and(|found| found.sandboxes.contains(pod.uid()));
        if is_here || !admission::is_new(pod) || shoal_plan::pod::static_pod::is_static_uid(pod.uid()) {
            return None;
        }
        let node = self.parts.objects.get(&ObjectKey::new(id::NODES, "", &self.parts.node.name))?;
        admission::rejection(pod, &std::sync::Arc::new(node.object()), self.allocated_pods())
    }
}
