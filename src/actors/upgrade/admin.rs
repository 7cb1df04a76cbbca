//! The upgrade paths of the API on a voter: the status, the upload, and the start of an operation.

use async_trait::async_trait;
use bytes::Bytes;

use super::node::UpgradeNode;
use super::record::StoredOperation;
use crate::cluster::backups::automatic;
use shoal_api::handlers::cluster_admin::upgrade::{UpgradeAdmin, UpgradeDryRun, UpgradeRequest};
use shoal_kube::status::{Reason, Status};
use shoal_plan::cluster::automatic_backups::BackupOccasion;
use shoal_procedure::upgrade::node::{NodeActivity, UpgradeCommand, UpgradeStatus};
use shoal_procedure::upgrade::operation::{Checksum, HealthGate, UpgradeGoal, UpgradeOffer, UpgradeOperation};
use shoal_procedure::upgrade::planner::{self, UpgradeAction};
use shoal_procedure::upgrade::rules;
use shoal_store::level;

#[async_trait]
impl UpgradeAdmin for UpgradeNode {
    /// Reads the local replica, so that it responds without a quorum.
    async fn status(&self) -> Result<UpgradeStatus, Status> {
        let stored = StoredOperation::read(&self.peers.store);
        let operation = stored.operation?;
        let mut cluster = self.peers.observe().await;
        if operation.as_ref().is_some_and(UpgradeOperation::is_running) {
            self.peers.observe_objects(stored.revision, &mut cluster);
        }
        let waiting_for = match operation.as_ref().and_then(|operation| planner::next(operation, &cluster)) {
            Some(UpgradeAction::Wait(reason)) => Some(reason),
            _ => None,
        };
        let can_rise = cluster.reports().any(|(_, report)| report.running.feature_level > cluster.feature_level);
        let level_held_by = rules::level_hold(operation.as_ref(), &cluster).filter(|_| can_rise);
        Ok(UpgradeStatus {
            operation,
            waiting_for,
            feature_level: cluster.feature_level,
            level_held_by,
            nodes: cluster.nodes,
        })
    }

    async fn upload(&self, sha256: Checksum, offset: u64, chunk: Bytes) -> Result<(), Status> {
        let node = self.peers.mesh.me();
        let failed =
            |error| Status::new(Reason::Conflict, format!("failed to store the binary on node {node}: {error}"));
        self.check_enabled().map_err(failed)?;
        // The pruning below would delete the binary of a running upgrade.
        if StoredOperation::read(&self.peers.store).operation?.is_some_and(|operation| operation.is_running()) {
            return Err(Status::new(
                Reason::Conflict,
                "another upgrade is still running; see `shoal upgrade --status`",
            ));
        }
        if offset == 0 {
            self.prune(self.register_upload(&sha256, &chunk)).await;
        }
        self.with_files(move |directory| directory.write_chunk(&sha256, offset, &chunk)).await.map_err(failed)
    }

    async fn begin(&self, request: UpgradeRequest) -> Result<UpgradeOperation, Status> {
        let store = &self.peers.store;
        let stored = StoredOperation::read_current(store).await?;
        let latest = stored.operation.clone().ok().flatten();
        let operation = propose(self, request, latest.as_ref())?;
        if let Some(running) = find_same(latest.as_ref(), &operation.goal) {
            return Ok(running.clone());
        }
        let cluster = self.peers.observe().await;
        let goal = &operation.goal;
        rules::admit(goal, latest.as_ref(), &cluster).map_err(|reason| refusal(goal.name(), &reason))?;
        if matches!(goal, UpgradeGoal::Upgrade(_)) {
            automatic::take(&self.peers.mesh, store, BackupOccasion::Upgrade).await;
        }
        stored.replace(store, &operation).await?;
        tracing::info!(goal = ?operation.goal, user = operation.user, "started an upgrade operation");
        Ok(operation)
    }

    /// The operation is never stored, so no leader can restart a node for it.
    async fn dry_run(&self, request: UpgradeRequest, id: Option<u64>) -> Result<UpgradeDryRun, Status> {
        let has_binary = matches!(request.goal, UpgradeGoal::Upgrade(_));
        let result = dry_run_step(self, request, id).await;
        let is_waiting = result.as_ref().is_ok_and(|progress| progress.waiting_for.is_some());
        if has_binary && !is_waiting {
            discard_binary(self).await;
        }
        result
    }
}

async fn dry_run_step(node: &UpgradeNode, request: UpgradeRequest, id: Option<u64>) -> Result<UpgradeDryRun, Status> {
    let latest = StoredOperation::read_current(&node.peers.store).await?.operation.ok().flatten();
    let mut operation = propose(node, request, latest.as_ref())?;
    // Nodes report only their failure with the highest ID, so a dry run must stay below later operations.
    let now = u64::try_from(node.world.clock.now().0).unwrap_or(0);
    operation.id = id.unwrap_or(now).min(now);
    let goal = &operation.goal;
    if find_same(latest.as_ref(), goal).is_some() {
        return Ok(UpgradeDryRun { id: operation.id, waiting_for: None });
    }
    let cluster = node.peers.observe().await;
    // Like a real upgrade, it waits for a node that becomes unhealthy after the start.
    if id.is_none() || latest.as_ref().is_some_and(UpgradeOperation::is_running) {
        rules::admit(goal, latest.as_ref(), &cluster).map_err(|reason| refusal(goal.name(), &reason))?;
    }
    let waiting_for = match planner::preflight(&operation, &cluster) {
        // A node that is still fetching the binary could not delete it.
        Some(UpgradeAction::Record(_)) if cluster.find(NodeActivity::Preparing).is_some() => {
            Some(planner::DISTRIBUTING.to_owned())
        }
        Some(UpgradeAction::Record(stopped)) => return Err(refusal(goal.name(), &stopped.message)),
        Some(UpgradeAction::Send(commands)) => {
            node.peers.send(commands).await;
            Some(planner::DISTRIBUTING.to_owned())
        }
        Some(UpgradeAction::Wait(reason)) => Some(reason),
        Some(UpgradeAction::RaiseLevel) | None => None,
    };
    Ok(UpgradeDryRun { id: operation.id, waiting_for })
}

/// Deletes the binary of a dry run from all nodes, unless an operation may need it. A failure only wastes space.
async fn discard_binary(node: &UpgradeNode) {
    let cluster = node.peers.observe().await;
    let stored = StoredOperation::read_current(&node.peers.store).await.and_then(|stored| stored.operation);
    if stored.is_ok_and(|latest| latest.is_none_or(|latest| !latest.is_running())) {
        let idle = cluster.reports().filter(|(_, report)| report.activity == NodeActivity::Idle);
        let commands = idle.map(|(node, _)| (node.name.clone(), UpgradeCommand::prune())).collect();
        node.peers.send(commands).await;
    }
}

/// The operation that would follow `latest`.
fn propose(
    node: &UpgradeNode,
    request: UpgradeRequest,
    latest: Option<&UpgradeOperation>,
) -> Result<UpgradeOperation, Status> {
    let UpgradeRequest { mut goal, gate, user } = request;
    if let UpgradeGoal::Upgrade(offer) = &mut goal {
        offer.uploaded_to = node.peers.mesh.me().to_string();
        check_cluster(node, offer, gate).map_err(|reason| refusal("upgrade", &reason))?;
    }
    // The time keeps IDs unique among nodes that outlive the record, as in a recovery.
    let now = node.world.clock.now();
    let id = latest.map_or(0, |latest| latest.id + 1).max(u64::try_from(now.0).unwrap_or(0));
    Ok(UpgradeOperation::new(id, goal, gate, user, now.rfc3339()))
}

/// The running operation, if a request for `goal` joins it.
fn find_same<'a>(latest: Option<&'a UpgradeOperation>, goal: &UpgradeGoal) -> Option<&'a UpgradeOperation> {
    latest.filter(|latest| latest.is_running() && latest.goal.is_same(goal))
}

/// The conditions for an upgrade that do not depend on the nodes' reports.
fn check_cluster(node: &UpgradeNode, offer: &UpgradeOffer, gate: HealthGate) -> Result<(), String> {
    let required_level = if offer.other_architectures.is_empty() { level::PROCEDURES } else { level::RETURNING_NODES };
    if node.peers.store.level() < required_level {
        return Err("the cluster's last upgrade is not finalized; run `shoal upgrade --finalize` first".to_owned());
    }
    let required = gate.longest_absence();
    if node.peers.cache.snapshot().nodes().count() > 1 && node.peers.cache.failure_policy().restart_grace < required {
        return Err(format!(
            "a node could be declared dead during its restart; raise `control.restart_grace` to {}s, or lower \
             --health-timeout",
            required.as_secs()
        ));
    }
    Ok(())
}

fn refusal(name: &str, reason: &str) -> Status {
    Status::new(Reason::Conflict, format!("the {name} was not started: {reason}"))
}
