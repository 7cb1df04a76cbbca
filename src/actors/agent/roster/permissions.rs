//! Fenced pods: what the node may do with each of them, and their deadlines in the runtime.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use ractor::ActorRef;
use tokio::time::{Instant, sleep, timeout};

use super::{Entry, Roster};
use crate::agent::fence::deadlines::{DeadlineServices, DeadlineUpdate};
use crate::agent::message::Message;
use crate::agent::pod;
use shoal_kube::object::Object;
use shoal_plan::cluster::fencing::lease::{FencedPod, NodeLease, RuntimeDeadline};
use shoal_plan::cluster::fencing::{self, PodPermission, extension};
use shoal_view::{Objects, Stored as _};

/// The interval at which a deadline is renewed, and at which a failed update is retried.
const HOLD_EVERY: Duration = Duration::from_millis(500);
/// The timeout of the write that removes an extension from a pod.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);

impl Roster {
    /// Applies the node's lease to its fenced pods. The leader is not contacted if there are none.
    pub fn judge(&mut self) {
        let wanted = self.pods.values().any(|entry| entry.tolerated.is_some());
        self.fence.ask(wanted, &self.myself, &mut self.tasks);
        self.parts.deadlines.retain(|uid| self.pods.contains_key(uid));
        // Read before the lease, so that a stall in this function cannot lengthen a deadline.
        let uptime = self.parts.runtime.uptime();
        let lease = self.fence.lease();
        // An earlier process may have set a deadline for a pod that is recorded as not fenced.
        let may_have_deadline = |entry: &&mut Entry| {
            entry.tolerated.is_some() || entry.held.is_some() || fencing::record(&entry.object).is_some()
        };
        for entry in self.pods.values_mut().filter(may_have_deadline) {
            let state = self.parts.deadlines.get(entry.object.uid());
            let (verdict, deadline) = evaluate(&*self.parts.objects, &lease, entry, state.extension);
            if std::mem::replace(&mut entry.fenced, verdict) != verdict
                && let Some(actor) = &entry.actor
            {
                let _ = actor.cast(pod::PodMessage::Fence(verdict));
            }
            let is_due = entry.held.is_none_or(|at| at.elapsed() >= HOLD_EVERY);
            let until = match deadline {
                _ if state.is_updating => continue,
                RuntimeDeadline::Cancel if !state.is_cancelled || (is_due && is_extended(&entry.object)) => None,
                // However late it gets there, it is the time that was meant.
                RuntimeDeadline::Within(left) if is_due || state.is_cancelled => Some(uptime + left),
                _ => continue,
            };
            entry.held = Some(Instant::now());
            let update = self.parts.deadlines.begin_update(&entry.object, state.extension);
            let pod = Arc::clone(&entry.object);
            self.tasks.spawn(set_deadline(self.parts.deadline_services(), self.myself.clone(), pod, until, update));
        }
    }
}

fn evaluate(
    objects: &dyn Objects,
    lease: &NodeLease,
    entry: &Entry,
    own_extension: Duration,
) -> (PodPermission, RuntimeDeadline) {
    let Some(tolerated) = entry.tolerated else { return (PodPermission::Run, RuntimeDeadline::Cancel) };
    let (verdict, deadline) = lease.evaluate(FencedPod {
        tolerated: tolerated + own_extension,
        has_inherited_extension: entry.held.is_none() && is_extended(&entry.object),
        is_running: entry.fenced == PodPermission::Run && entry.actor.is_some(),
    });
    // The quorum's answer brought the store up to date, and not yet whoever follows it.
    let replaced = verdict == PodPermission::Run && entry.fenced != verdict && !is_wanted(objects, entry);
    (if replaced { PodPermission::Hold } else { verdict }, deadline)
}

/// Sets or cancels a pod's deadline in the runtime. An inherited extension is then no longer in force, and is removed.
async fn set_deadline(
    parts: DeadlineServices,
    agent: ActorRef<Message>,
    pod: Arc<Object>,
    until: Option<Duration>,
    update: DeadlineUpdate,
) {
    if let Err(error) = parts.runtime.hold(pod.uid(), until).await {
        tracing::warn!(pod = %pod.key, %error, "failed to update the deadline of a fenced pod");
        sleep(HOLD_EVERY).await;
        drop(update);
        let _ = agent.cast(Message::Judge);
        return;
    }
    update.complete(until, parts.runtime.uptime());
    // The pod may have stopped being fenced during the update, and then no timer evaluates it again.
    if until.is_some() {
        let _ = agent.cast(Message::Judge);
    }
    if is_extended(&pod) && !parts.deadlines.is_restart_planned() {
        let _ = timeout(REMOVAL_TIMEOUT, parts.write_extension(extension::remove(&pod))).await;
    }
}

fn is_extended(pod: &Object) -> bool {
    pod.view::<Pod>().is_ok_and(|pod| !extension::of(&pod).is_zero())
}

/// Whether the store still has the pod as one that is to run: it may have been replaced while its node was given up.
fn is_wanted(objects: &dyn Objects, entry: &Entry) -> bool {
    let stored = objects.get(&entry.object.key).map(|record| record.object());
    stored.is_some_and(|stored| stored.uid() == entry.object.uid() && !stored.is_terminating())
}
