//! The scenario `storage`: claims and volumes on the whole nodes of `nodes`, under the same faults.
//!
//! Rooms: `users` what is asked for, `attacher` a CSI driver's side of attachments, `observation` what store and machines have,
//! `audit` the invariants, judged after every slice of time, `faults` planted faults.

pub(crate) mod attacher;
pub mod audit;
pub mod faults;
mod observation;
pub(crate) mod users;

use crate::controllers::faults::PlantedFault;

/// Makes a run of whole nodes one of this scenario.
#[derive(Debug, Clone, Copy)]
pub struct StorageScenario {
    /// The fault of the volume controller, if any.
    pub planted: Option<&'static PlantedFault>,
}
