//! The steps of a drain that check, request, report and cancel the moves of a node's local volumes.

use std::time::Duration;

use tokio::time::timeout;

use crate::cluster::cluster_config::ClusterConfig;
use crate::cluster::volume_copies::objects;
use shoal_controllers::storage::moves::{preflight, status};
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::{NodeId, ObjectKey, Scope};
use shoal_plan::Snapshot;
use shoal_plan::cluster::removal::DrainObstacles;
use shoal_plan::storage::moves::{EvacuationStep, LocalVolumeStatus};
use shoal_store::Store;
use shoal_view::Stored as _;
use shoal_world::task::spawn_blocking;

/// How often the request for one volume is repeated if that volume changes meanwhile.
const MAX_CONFLICTS: u32 = 5;
/// Time for the checks before a drain; less than the caller waits.
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs the checks before a drain. Their failure is an obstacle and not an error, so a forced removal stays possible.
pub(super) async fn obstacles(store: &Store, cached: &Snapshot, node: &NodeId) -> DrainObstacles {
    let store = store.clone();
    let name = node.0.clone();
    let cached = cached.clone();
    let check = spawn_blocking(move || Some(preflight::obstacles(&name, &objects::for_moves(&store, cached, None)?)));
    let Ok(Ok(Some(obstacles))) = timeout(PREFLIGHT_TIMEOUT, check).await else {
        tracing::warn!(%node, "failed to check the volumes and PodDisruptionBudgets before a drain");
        return DrainObstacles { incomplete: true, ..DrainObstacles::default() };
    };
    obstacles
}

/// Returns the volumes that are on `node` or leaving it, as they were before the step.
pub(super) async fn step(
    store: &Store,
    writer: &ClusterConfig,
    node: &str,
    step: EvacuationStep,
) -> Result<Vec<LocalVolumeStatus>, Status> {
    let listed = store.list(&Scope::resource(id::PERSISTENT_VOLUMES, None), None, None, 0);
    let records = listed.map_err(|error| Status::internal(error.to_string()))?.records;
    let get = |key: &ObjectKey| Some(store.get(key)?.object());
    let mut volumes = Vec::new();
    for record in records {
        for conflicts in 0..=MAX_CONFLICTS {
            let planned = get(&record.key).and_then(|volume| status::evacuate(&volume, node, step, &get));
            let Some((status, request)) = planned else { break };
            if let Some(request) = request {
                match writer.execute(request).await {
                    Err(refusal) if refusal.reason == Reason::Conflict && conflicts < MAX_CONFLICTS => continue,
                    written => written?,
                }
            }
            volumes.push(status);
            break;
        }
    }
    Ok(volumes)
}
