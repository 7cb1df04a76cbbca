//! Grants resizes. The roster sees all pods of the node, so two resizes never get the same free resources.

use std::cmp::Reverse;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use super::Roster;
use super::resizes::WaitingResize;
use crate::agent::pod::PodMessage;
use shoal_controllers::scheduler::resize;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision, SharedSort as _};
use shoal_plan::pod::resize::allocation::PodAllocation;
use shoal_plan::pod::resize::state::{PendingResize, may_be_resized};
use shoal_plan::pod::resources::qos_class;
use shoal_view::Stored as _;

impl Roster {
    /// Looks for a resize in a new version of a pod. Call before the version replaces the known one.
    pub(super) fn note_resize(&mut self, object: &Arc<Object>) {
        let uid = object.uid();
        let known = self.pods.get(uid).map(|entry| &entry.object);
        let waiting = self.resizes.get(uid).map(|waiting| (Arc::clone(&waiting.allocation), waiting.since));
        let generation = object.meta.generation;
        let is_new_spec = known.map_or(may_be_resized(generation), |known| known.meta.generation != generation);
        if waiting.is_none() && !is_new_spec {
            return;
        }
        let Ok(pod) = object.view::<Pod>() else { return };
        let waiting = waiting.or_else(|| {
            let allocation = match known {
                Some(known) => PodAllocation::before_resize(&*known.view::<Pod>().ok()?, &pod),
                None => PodAllocation::recover(&pod),
            };
            Some((Arc::new(allocation?), object.revision))
        });
        let Some((allocation, since)) = waiting else { return };
        let Ok(mut value) = object.value() else { return };
        allocation.apply_to_json(&mut value);
        let allocated = Arc::new(Object::read(object.key.clone(), object.revision, value.to_string().into()));
        self.resizes.insert(uid.to_owned(), WaitingResize { allocation, allocated, since });
    }

    /// Evaluates every waiting resize. Call after each change that may free resources.
    pub(super) fn allocate(&mut self) {
        // Until the first list has ended, some pods that hold resources are unknown.
        if self.resizes.is_empty() || self.inventory.is_some() {
            return;
        }
        let is_alive = |uid: &String| self.pods.get(uid).is_some_and(|entry| !entry.gone);
        self.resizes.retain(|uid, _| is_alive(uid));
        let node = self.parts.objects.get(&ObjectKey::new(id::NODES, "", &self.parts.node.name));
        let node = node.map(|node| Arc::new(node.object()));
        let mut order: Vec<String> = self.resizes.keys().cloned().collect();
        order.shared_sort_by_key(|uid| self.rank(uid));
        for uid in order {
            self.evaluate(&uid, node.as_ref());
        }
    }

    /// The pods that hold resources, each with its allocated resources in its spec.
    pub(super) fn allocated_pods(&self) -> impl Iterator<Item = &Arc<Object>> {
        let admitted = self.pods.iter().filter(|(_, entry)| !entry.gone && entry.rejected.is_none());
        admitted.map(|(uid, entry)| self.resizes.get(uid).map_or(&entry.object, |waiting| &waiting.allocated))
    }

    /// The kubelet's order: decreases, then higher priority, then Guaranteed pods, then the longest wait.
    fn rank(&self, uid: &str) -> Option<(bool, Reverse<i32>, bool, Revision)> {
        let (object, waiting) = (&self.pods.get(uid)?.object, self.resizes.get(uid)?);
        let pod = object.view::<Pod>().ok()?;
        let priority = pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0);
        let is_increase = resize::is_increase(object, &waiting.allocated);
        Some((is_increase, Reverse(priority), qos_class(&pod) != "Guaranteed", waiting.since))
    }

    fn evaluate(&mut self, uid: &str, node: Option<&Arc<Object>>) {
        let (Some(entry), Some(waiting)) = (self.pods.get(uid), self.resizes.get(uid)) else { return };
        let others = self.allocated_pods().filter(|other| other.uid() != uid);
        let refusal = node.and_then(|node| resize::refusal(&entry.object, &waiting.allocated, node, others));
        let generation = entry.object.meta.generation.unwrap_or(0);
        let pending = refusal.map(|(reason, message)| PendingResize { reason, message, generation });
        if pending.as_ref() == Some(&waiting.allocation.pending) {
            return;
        }
        let allocation = pending.map(|pending| Arc::new(PodAllocation { pending, ..(*waiting.allocation).clone() }));
        if let Some(actor) = &entry.actor {
            let _ = actor.cast(PodMessage::Allocated(Arc::clone(&entry.object), allocation.clone()));
        }
        match (allocation, self.resizes.get_mut(uid)) {
            (Some(allocation), Some(waiting)) => waiting.allocation = allocation,
            _ => drop(self.resizes.remove(uid)),
        }
    }
}
