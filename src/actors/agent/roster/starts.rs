//! Holds back the pods that may not start yet, and releases them. A released pod is never held again.

use shoal_fault::fault;
use shoal_kube::object::Object;
use shoal_model::ObjectKey;
use shoal_plan::pod::start_permission::{self, StartWait};
use shoal_plan::pod::static_pod::is_static_uid;
use shoal_view::Stored as _;

use super::Roster;
use crate::agent::orphans::Inventory;
use crate::agent::pod::PodMessage;

impl Roster {
    /// Notes that the local store has passed a read barrier. Waiting pods may start, and orphans may be removed.
    pub fn confirmed(&mut self) {
        self.is_confirmed = true;
        self.sweep();
    }

    /// Evaluates all waiting pods again.
    pub(super) fn review_starts(&mut self) {
        let waiting = self.pods.iter().filter(|(_, entry)| entry.start_wait.is_some());
        for uid in waiting.map(|(uid, _)| uid.clone()).collect::<Vec<_>>() {
            self.review_start(&uid);
        }
    }

    /// Evaluates one pod again if it is waiting. Its supervisor must already have been sent the newest object.
    pub(super) fn review_start(&mut self, uid: &str) {
        let Some(entry) = self.pods.get(uid).filter(|entry| entry.start_wait.is_some()) else { return };
        let wait = self.start_wait(&entry.object, self.is_confirmed);
        if let Some(entry) = self.pods.get_mut(uid)
            && std::mem::replace(&mut entry.start_wait, wait) != wait
            && let Some(actor) = &entry.actor
        {
            let _ = actor.cast(PodMessage::StartWait(wait));
        }
    }

    /// What a pod waits for when its supervisor starts.
    pub(super) fn initial_start_wait(&self, uid: &str, found: &Inventory) -> Option<StartWait> {
        let entry = self.pods.get(uid).filter(|entry| entry.start_wait.is_some() && !found.is_running(uid))?;
        // A sandbox alone proves nothing, because those of containerd are records that survive a boot.
        let has_run =
            found.sandboxes.contains(uid) && self.parts.state_guard.was_confirmed_in(&self.parts.node.machine.boot_id);
        self.start_wait(&entry.object, self.is_confirmed || has_run)
    }

    #[fault("start-unconfirmed", return None)]
    fn start_wait(&self, pod: &Object, is_confirmed: bool) -> Option<StartWait> {
        if is_static_uid(pod.uid()) || pod.is_ended_pod() {
            return None;
        }
        if self.parts.state_guard.held_until().is_some() {
            return Some(StartWait::Restore);
        }
        let get = |key: &ObjectKey| Some(self.parts.objects.get(key)?.object());
        // The orphan may be the replacement of this pod. A barrier of an earlier process says nothing about that.
        if self.found_running_orphan
            && (start_permission::may_share_data(pod) || start_permission::must_not_run_twice(pod, &get))
        {
            return start_permission::confirmation_wait(pod, self.is_confirmed, &get);
        }
        start_permission::start_wait(pod, is_confirmed, &get)
    }
}
