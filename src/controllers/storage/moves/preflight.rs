//! Finds the volumes and pods that would make a drain fail, before the drain changes anything.

use std::sync::Arc;

use super::fit::PodFit;
use super::stored::{self, StoredMove};
use super::{budgets, start, users};
use crate::scheduler::Scheduler;
use shoal_kube::object::Object;
use shoal_plan::cluster::removal::{self, DrainObstacles};
use shoal_plan::storage::{local, volumes};
use shoal_plan::{Controller as _, Snapshot};
use shoal_procedure::volume_move::record::{MovePhase, MoveRecord};

/// Checks the moves in the order of the drain. Each sees the capacity that the earlier moves have taken.
pub fn obstacles(node: &str, snapshot: &Snapshot) -> DrainObstacles {
    let mut obstacles = DrainObstacles::default();
    let mut cluster = snapshot.clone();
    // Otherwise each placement would index all pods again.
    Scheduler.prepare(&mut cluster);
    for volume in volumes(snapshot) {
        let Some(current) = cluster.get(&volume.object.key).filter(|current| local::is_on(current, node)) else {
            continue;
        };
        let claim = stored::claim_key(current).and_then(|key| snapshot.get(&key));
        if !start::is_worth_moving(&volume, claim.map(Arc::as_ref)) {
            continue;
        }
        match try_move(current, node, &cluster) {
            Ok(after) => cluster = after,
            Err(why) => {
                let claim = claim.map_or_default(|claim| format!(" (claim {})", name(claim)));
                obstacles.volumes.insert(format!("{}{claim}", volume.object.key.name), why);
            }
        }
    }
    for pod in snapshot.pods_on(node).filter(|pod| removal::is_drained(pod)) {
        obstacles.budgets.extend(budgets::blocking(pod, snapshot).map(|budget| (name(pod), budget)));
    }
    obstacles
}

/// Returns the cluster after the move of `volume` and its group. A drain only waits for a move that has started.
fn try_move(volume: &Arc<Object>, source: &str, cluster: &Snapshot) -> Result<Snapshot, String> {
    let group = users::group(volume, cluster);
    if group.iter().any(|member| StoredMove::of(member).is_busy()) {
        return Ok(cluster.clone());
    }
    let failed = StoredMove::of(volume).record.filter(|last| last.phase == MovePhase::Failed);
    let mut record = MoveRecord { source: source.to_owned(), ..MoveRecord::default() };
    start::accept(&mut record, &group, (None, failed.as_ref().map(|last| &*last.target)), cluster)?;
    PodFit::new(&group, &users::of(&group, cluster), cluster)?.place(&record.target)
}

fn name(object: &Object) -> String {
    format!("{}/{}", object.key.namespace, object.key.name)
}
