//! Access to private entry points, for the fuzz target `worker`.

use ractor::{Actor, SpawnErr};

pub use crate::acme::{call_acme_server, probe_proxy};
pub use crate::agent::read_probe_output;
pub use crate::agent::volume_move::receive_volume;
pub use crate::kubelet::ReplicaReviews;
pub use crate::kubelet::issuer::KubeletIssuer;
use crate::supervisor::{Child, Supervisor};
pub use crate::upgrade::verify::fuzz::check_binary;
use shoal_world::task::Tasks;

/// Runs `children` until the runtime stops.
pub async fn supervise(tasks: Tasks, children: Vec<Child>) -> Result<(), SpawnErr> {
    Actor::spawn(None, Supervisor, (tasks, children)).await.map(drop)
}
