//! The task that ends the two waits before a pod's start: for the cluster's confirmation, and for a restore.
//!
//! A node that founds a cluster while containers run has lost its store. During the *restore hold* it keeps those
//! containers and its network tables, so that a restore can bring their pods back.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use ractor::ActorRef;
use tokio::time::{Instant, sleep, timeout};

use super::message::Message;
use super::state_guard::{RESTORE_HOLD, StateGate};
use shoal_kube::resource::id;
use shoal_model::{Backoff, Scope, Timestamp};
use shoal_plan::cluster::restore::{self, scope::RestoreScope};
use shoal_plan::pod::start_permission::StartWait;
use shoal_store::Record;
use shoal_view::{Stored as _, WatchEvent, Watcher};

/// The pauses between read barriers. The longest one adds to the start of a pod after contact returns.
const BARRIER_RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(400));
/// The interval at which the restore hold compares the runtime with the store.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A container that cannot be removed prolongs the restore hold by this much. The sweep keeps trying afterwards.
const REMOVAL_TIMEOUT: Duration = Duration::from_mins(2);

/// Runs until the agent ends. The gate must be open.
pub(super) async fn run(gate: StateGate, agent: ActorRef<Message>) {
    // Read before `confirm` records the present boot.
    let is_same_boot = gate.is_same_boot();
    tokio::join!(confirm(&gate, &agent), hold_for_restore(&gate, &agent, is_same_boot));
    std::future::pending::<()>().await;
}

async fn confirm(gate: &StateGate, agent: &ActorRef<Message>) {
    let mut delay = BARRIER_RETRY.first;
    while !gate.orphans.storage.quorum.is_sole_voter() && !gate.state_guard.read_barrier().await {
        sleep(delay).await;
        delay = BARRIER_RETRY.after(delay);
    }
    let _ = agent.cast(Message::Confirmed);
    gate.state_guard.record_confirmation(&gate.own_pods.node.machine.boot_id).await;
}

async fn hold_for_restore(gate: &StateGate, agent: &ActorRef<Message>, is_same_boot: bool) {
    let Some(until) = gate.state_guard.held_until() else { return };
    tracing::warn!(until = %until.rfc3339(), "{}", StartWait::Restore.message());
    wait_for_restore(gate, until, is_same_boot).await;
    // The replacement of an unclaimed pod may use the same volume, so the removal comes before any start.
    let removal = async {
        while !remove_unclaimed(gate).await {
            sleep(CHECK_INTERVAL).await;
        }
    };
    if timeout(REMOVAL_TIMEOUT, removal).await.is_err() {
        tracing::error!("failed to remove the containers of the former store; starting pods anyway");
    }
    gate.state_guard.set_held_until(None).await;
    tracing::info!("the node no longer waits for a restore");
    let _ = agent.cast(Message::Sweep);
}

/// Returns after a restore of the whole cluster, at `until`, or if nothing is left to keep, but never during a restore.
async fn wait_for_restore(gate: &StateGate, until: Timestamp, is_same_boot: bool) {
    let (objects, clock) = (&gate.own_pods.objects, &gate.orphans.storage.clock);
    let mut deadline = Instant::now() + until.since(clock.now()).min(RESTORE_HOLD);
    let mut watcher = Watcher::new(objects.clone(), Scope::resource(id::CONFIG_MAPS, Some(restore::MARK_NAMESPACE)));
    loop {
        let has_restore_begun = match timeout(CHECK_INTERVAL, watcher.next()).await {
            Ok(WatchEvent::Listed(records)) => records.iter().any(is_cluster_mark),
            Ok(WatchEvent::Changed(batch)) => batch.changes.iter().any(|change| is_cluster_mark(&change.record)),
            Err(_) => false,
        };
        if has_restore_begun {
            deadline = Instant::now();
            gate.state_guard.set_held_until(Some(clock.now())).await;
        }
        let is_over = Instant::now() >= deadline || gate.has_pods_to_keep(is_same_boot).await == Some(false);
        if is_over && objects.get(&restore::mark_key()).is_none() {
            return;
        }
    }
}

fn is_cluster_mark(record: &Arc<Record>) -> bool {
    if !restore::is_mark(&record.key) {
        return false;
    }
    let mark = record.object().value().unwrap_or_default();
    // An import does not bring back the pods of the lost store.
    RestoreScope::of_mark(&mark) == RestoreScope::Cluster && restore::import_of(&mark).is_none()
}

/// Returns whether all unclaimed sandboxes are gone.
async fn remove_unclaimed(gate: &StateGate) -> bool {
    let Some(uids) = gate.unclaimed_pods().await else { return false };
    let removals: Vec<_> = uids.iter().map(|uid| gate.orphans.runtime.remove_sandbox(uid)).collect();
    let removed = try_join_all(removals).await;
    removed.inspect_err(|error| tracing::warn!(%error, "failed to remove a pod of the former store")).is_ok()
}
