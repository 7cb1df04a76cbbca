//! The leader's loop: it executes the running operation, or raises the feature level after an upgrade by hand.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::node::UpgradeNode;
use super::record::StoredOperation;
use super::test_pod;
use crate::cluster::backups::automatic;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_kube::status::Status;
use shoal_model::Revision;
use shoal_procedure::upgrade::node::{NodeActivity, ObservedCluster, TestPodState};
use shoal_procedure::upgrade::operation::UpgradeOperation;
use shoal_procedure::upgrade::planner::{self, UpgradeAction};
use shoal_procedure::upgrade::rules;
use shoal_registry::store_failure;
use shoal_store::level;
use shoal_world::tick;

/// The interval at which the record is read while no operation runs.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between two steps. Each step calls every node, so it grows by [`INTERVAL_PER_NODE`].
const STEP_INTERVAL: Duration = Duration::from_millis(200);
const INTERVAL_PER_NODE: Duration = Duration::from_millis(1);
/// The factor by which checks of the feature level are less frequent than steps.
const LEVEL_CHECK_FACTOR: u32 = 10;
/// How long moves, backups and restores without a pause count as progress. The operation then times out.
const TRANSFER_TIMEOUT: Duration = Duration::from_hours(1);
/// The time between two attempts to run the test pod.
const TEST_POD_INTERVAL: Duration = Duration::from_secs(3);

/// The leader's clocks. A new leader starts them again.
#[derive(Default)]
struct LeaderClocks {
    /// The record's revision, and the time of the last progress.
    progress: Option<(Option<Revision>, Instant)>,
    /// The node on trial, and since when it is healthy.
    healthy: Option<(String, Instant)>,
    /// Since when all nodes support a higher level.
    upgraded_since: Option<Instant>,
    /// Since when volumes are being transferred.
    transferring_since: Option<Instant>,
    /// The record's revision at the last attempt to run the test pod, and the time of that attempt.
    tested: Option<(Option<Revision>, Instant)>,
}

/// The task. It acts only while this node is the leader.
pub fn child(node: Arc<UpgradeNode>) -> Child {
    Task::child("upgrade-driver", move || {
        let node = node.clone();
        async move {
            let mut clocks = LeaderClocks::default();
            loop {
                let pause = look(&node, &mut clocks).await.unwrap_or_else(|status| {
                    tracing::debug!(error = status.message, "failed to take a step of the upgrade");
                    IDLE_INTERVAL
                });
                let delay = node.settings.current().upgrade.finalize_after;
                node.set_finalizes_at(clocks.upgraded_since.map(|since| since + delay));
                tick::sleep(pause).await;
            }
        }
    })
}

/// Returns the time until the next call.
async fn look(node: &UpgradeNode, clocks: &mut LeaderClocks) -> Result<Duration, Status> {
    let store = &node.peers.store;
    if !store.leads() || !node.peers.cache.is_filled() {
        *clocks = LeaderClocks::default();
        return Ok(IDLE_INTERVAL);
    }
    let is_running = StoredOperation::read(store).operation?.is_some_and(|operation| operation.is_running());
    if !is_running {
        clocks.transferring_since = None;
        if let Err(status) = test_pod::delete(store, &node.writer).await {
            tracing::debug!(error = status.message, "failed to delete the test pod of the upgrade");
        }
    }
    // The quorum controller raises level 0, that of a new cluster. A report would make each node read its whole binary.
    if !is_running && (store.level() == 0 || store.level() >= level::able()) {
        *clocks = LeaderClocks::default();
        return Ok(IDLE_INTERVAL);
    }
    let stored = StoredOperation::read_current(store).await?;
    let mut cluster = node.peers.observe().await;
    let interval = STEP_INTERVAL + INTERVAL_PER_NODE * u32::try_from(cluster.nodes.len()).unwrap_or(0);
    match stored.operation.clone()? {
        Some(operation) if operation.is_running() => {
            node.peers.observe_objects(stored.revision, &mut cluster);
            clocks.measure(stored.revision, &mut cluster);
            if let Some(target) = planner::test_pod_node(&operation, &cluster) {
                run_test_pod(node, clocks, target, stored.revision, &mut cluster.test_pod).await;
            }
            step(node, &stored, &operation, &cluster).await?;
            Ok(interval)
        }
        latest => {
            raise_after_delay(node, clocks, latest.as_ref(), &cluster).await?;
            Ok(interval * LEVEL_CHECK_FACTOR)
        }
    }
}

/// Creates the test pod if it is absent or has failed. A rejection by admission counts as its failure.
async fn run_test_pod(
    node: &UpgradeNode,
    clocks: &mut LeaderClocks,
    target: &str,
    revision: Option<Revision>,
    state: &mut TestPodState,
) {
    let is_recent = clocks.tested.is_some_and(|(known, at)| known == revision && at.elapsed() < TEST_POD_INTERVAL);
    if is_recent || !matches!(state, TestPodState::Absent | TestPodState::Failed(_)) {
        return;
    }
    clocks.tested = Some((revision, Instant::now()));
    if let Err(status) = test_pod::create(&node.peers.store, &node.writer, target, revision).await {
        tracing::warn!(node = target, error = status.message, "failed to create the test pod of the upgrade");
        if matches!(status.code, 400 | 403 | 422) {
            *state = TestPodState::Failed(status.message.clone());
        }
    }
}

async fn step(
    node: &UpgradeNode,
    stored: &StoredOperation,
    operation: &UpgradeOperation,
    cluster: &ObservedCluster,
) -> Result<(), Status> {
    match planner::next(operation, cluster) {
        None | Some(UpgradeAction::Wait(_)) => {}
        Some(UpgradeAction::Send(commands)) => drop(node.peers.send(commands).await),
        Some(UpgradeAction::RaiseLevel) => raise_level(node).await?,
        Some(UpgradeAction::Record(next)) => {
            stored.replace(&node.peers.store, &next).await?;
            let UpgradeOperation { phase, restarting, ran_test_pod, message, .. } = next;
            match ran_test_pod {
                Some(true) => tracing::info!(node = restarting, "the health gate requires a test pod"),
                Some(false) => {
                    tracing::warn!(node = restarting, state = ?cluster.test_pod, "the health gate skips the test pod");
                }
                None => {}
            }
            tracing::info!(
                goal = next.goal.name(),
                ?phase,
                restarting,
                result = message,
                "recorded a step of the upgrade"
            );
        }
    }
    Ok(())
}

async fn raise_after_delay(
    node: &UpgradeNode,
    clocks: &mut LeaderClocks,
    latest: Option<&UpgradeOperation>,
    cluster: &ObservedCluster,
) -> Result<(), Status> {
    if rules::level_hold(latest, cluster).is_some() || cluster.supported_level() <= cluster.feature_level {
        clocks.upgraded_since = None;
        return Ok(());
    }
    let delay = node.settings.current().upgrade.finalize_after;
    let since = *clocks.upgraded_since.get_or_insert_with(|| {
        tracing::info!(?delay, "all nodes are upgraded; the feature level rises after `upgrade.finalize_after`");
        Instant::now()
    });
    if since.elapsed() >= delay {
        raise_level(node).await?;
    }
    Ok(())
}

async fn raise_level(node: &UpgradeNode) -> Result<(), Status> {
    let store = &node.peers.store;
    let raised = automatic::around_finalization(&node.peers.mesh, store, store.raise_level()).await;
    let level = raised.map_err(|error| store_failure(&error))?;
    tracing::info!(level, "updated the cluster's feature level");
    Ok(())
}

impl LeaderClocks {
    /// Sets the durations of `cluster`.
    fn measure(&mut self, revision: Option<Revision>, cluster: &mut ObservedCluster) {
        let now = Instant::now();
        self.upgraded_since = None;
        // A node limits the time of its own transfer.
        let is_preparing = cluster.find(NodeActivity::Preparing).is_some();
        self.transferring_since = cluster.transfer().map(|_| self.transferring_since.unwrap_or(now));
        let is_transferring = self.transferring_since.is_some_and(|since| now - since < TRANSFER_TIMEOUT);
        self.progress.take_if(|(known, _)| *known != revision || is_preparing || is_transferring);
        cluster.stalled_for = now - self.progress.get_or_insert((revision, now)).1;
        let healthy = cluster.find(NodeActivity::OnTrial).filter(|(_, report)| report.problem.is_none());
        let healthy = healthy.map(|(node, _)| node.name.clone());
        self.healthy.take_if(|(known, _)| Some(&*known) != healthy.as_ref());
        cluster.healthy_for = healthy.map_or(Duration::ZERO, |node| now - self.healthy.get_or_insert((node, now)).1);
    }
}
