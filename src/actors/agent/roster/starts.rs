//! Holds back the pods that may not start yet, and releases them. A released pod is never held again.

use shoal_fault::fault;
use shoal_kube::object::Object;
use shoal_model::ObjectKey;
use shoal_plan::pod::data_users::{self, Get};
use shoal_plan::pod::data_volumes::{self, DataSource};
use shoal_plan::pod::start_permission::{self, StartWait, confirmation_wait, must_not_run_twice};
use shoal_plan::pod::static_pod::is_static_uid;
use shoal_view::Stored as _;

use super::{Entry, Roster};
use crate::agent::orphans::Inventory;
use crate::agent::pod::PodMessage;

impl Roster {
    /// Notes that the local store has passed a read barrier. Waiting pods may start, and orphans may be removed.
    pub fn confirmed(&mut self) {
        self.is_confirmed = true;
        self.sweep();
    }

    /// Notes that a pod that the first list lacked was adopted or stopped.
    pub fn forget_orphan(&mut self, uid: &str) {
        if self.running_orphans.remove(uid) {
            self.review_starts();
        }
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
        if self.found_running_orphan && (!data_volumes::volumes_of(pod).is_empty() || must_not_run_twice(pod, &get)) {
            // It may also be the predecessor. Without its object, its workload is unknown.
            let waits = self.may_share_volume_with_orphan(pod) || self.has_predecessor(pod, &get);
            return confirmation_wait(pod, self.is_confirmed, &get).or(waits.then_some(StartWait::Predecessor));
        }
        start_permission::start_wait(pod, is_confirmed, &get)
            .or_else(|| self.has_predecessor(pod, &get).then_some(StartWait::Predecessor))
    }

    fn may_share_volume_with_orphan(&self, pod: &Object) -> bool {
        let is_orphan_using = |name: String| {
            let Some(records) = &self.found_volumes else { return true };
            let claim = Some((pod.key.namespace.to_string(), name));
            let same = records.iter().filter(|one| one.claim == claim && data_users::is_for_one_node(&one.volume));
            same.flat_map(|record| &record.users).any(|(uid, _)| self.running_orphans.contains(uid))
        };
        let mut written = data_volumes::volumes_of(pod).into_iter().filter(|data| data.is_writable);
        !self.running_orphans.is_empty()
            && written.any(|data| match data.source {
                DataSource::Claim(name) => is_orphan_using(name),
                // The node has no record of a pod's host paths.
                DataSource::HostPath(_) => true,
                DataSource::Inline => false,
            })
    }

    fn has_predecessor(&self, pod: &Object, get: Get<'_>) -> bool {
        let is_leaving = |entry: &&Entry| entry.gone || entry.object.is_terminating();
        let may_run = |entry: &&Entry| !entry.has_stopped && !entry.object.is_ended_pod();
        let mut leaving = self.pods.values().filter(is_leaving).filter(may_run).map(|entry| &entry.object);
        data_volumes::may_have_data(pod)
            && leaving.any(|old| old.uid() != pod.uid() && data_users::succeeds(pod, old, get))
    }
}
