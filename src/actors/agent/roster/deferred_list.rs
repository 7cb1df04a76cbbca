//! Runs the agent if its container runtime is down at the start. The API and the Node's status work. Only the pods wait,
//! because without an inventory their running containers would be started a second time.

use std::sync::Arc;
use std::time::Duration;

use ractor::RpcReplyPort;

use super::Roster;
use crate::agent::orphans::Inventory;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl Roster {
    /// Whether the first list of pods has to wait for the runtime.
    pub fn lacks_inventory(&self) -> bool {
        self.inventory.is_none() && !self.swept
    }

    /// Holds up the pod watch, and restarts the agent when the runtime responds. The list is outdated by then.
    pub fn defer_list(&mut self, reply: RpcReplyPort<()>) {
        let runtime = Arc::clone(&self.parts.runtime);
        let myself = self.myself.clone();
        self.tasks.spawn(async move {
            while Inventory::take(&*runtime).await.is_err() {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            myself.stop(Some("restarting to adopt the pods: the container runtime responds again".to_owned()));
            drop(reply);
        });
    }
}
