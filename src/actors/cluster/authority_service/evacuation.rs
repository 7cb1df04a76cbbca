//! The step of a drain that requests, reports and cancels the moves of a node's local volumes.

use crate::cluster::cluster_config::ClusterConfig;
use shoal_controllers::storage::moves::status;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::{ObjectKey, Scope};
use shoal_plan::storage::moves::{EvacuationStep, LocalVolumeStatus};
use shoal_store::Store;
use shoal_view::Stored as _;

/// How often the request for one volume is repeated if that volume changes meanwhile.
const MAX_CONFLICTS: u32 = 5;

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
