//! INV-Q1: a full pass of every controller over a quiet cluster plans nothing. A write would show a missed wake-up.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::SeedableRng as _;

use crate::controllers::faults::{PlantedFault, plant};
use shoal_model::Timestamp;
use shoal_plan::cluster::placement;
use shoal_plan::{Controller, Snapshot, wake};
use shoal_world::entropy::Rng;

pub const NOTHING_TO_DO: &str = "INV-Q1 quiet-cluster-plans-nothing";
/// Longer than the backoff after a failed write, and shorter than the periodic retries of the scheduler and of quotas.
pub const IDLE_WITHIN: Duration = Duration::from_secs(90);

/// The controllers of one node process. Clones share them.
#[derive(Clone, Default)]
pub struct NodeControllers(Arc<Mutex<Vec<Arc<dyn Controller>>>>);

impl NodeControllers {
    /// Records `controller`, or plants `fault`. Such a fault changes plans, and must break an invariant of its own.
    pub fn wrap(&self, fault: Option<&'static PlantedFault>, controller: Arc<dyn Controller>) -> Arc<dyn Controller> {
        if fault.is_none() {
            self.0.lock().push(Arc::clone(&controller));
        }
        plant(fault, controller)
    }

    /// The writes of a full pass of the controllers that are placed on `node`, or of all if it is `None`.
    pub fn pending_writes(&self, node: Option<&str>, snapshot: &Snapshot, now: Timestamp) -> Vec<String> {
        let placements = placement::read(snapshot);
        let mut rng = Rng::seed_from_u64(0);
        let mut writes = Vec::new();
        for controller in &*self.0.lock() {
            if node.is_none_or(|node| placements.get(controller.name()).is_some_and(|placed| placed.node == node)) {
                writes.extend(wake::full_pass(&**controller, snapshot, now, &mut rng));
            }
        }
        writes
    }
}
