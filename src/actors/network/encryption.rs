//! The task `encryption`: keeps this node's WireGuard tunnels as `network.encryption` and the node directory require.
//!
//! `driver` applies the engine's decisions to the machine. Everything that can wait for another node runs beside it and
//! is connected to it by channels, so a lost quorum or a silent peer never delays a repair:
//!
//! - `inputs` follows the settings and the directory.
//! - `messages` exchanges the engines' messages over the mesh.
//! - `events` records the faults in the driver's `report`.

mod driver;
mod events;
mod inputs;
mod messages;
mod report;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ractor::ActorProcessingErr;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::sleep;

use crate::cluster::neighbours::PlainRoutes;
use crate::cluster::tunnel_records;
use crate::executor::Executor;
use crate::service::Service as Task;
use crate::supervisor::Child;
pub use driver::{DriverChannels, TunnelDriver, guard_at_start};
pub use inputs::{TunnelInputs, TunnelSources, has_other_nodes};
use shoal_kube::resource::id;
use shoal_plan::Follows;
use shoal_plan::net::wireguard::TunnelRecord;

/// Maximum number of queued messages in each direction. The engine tolerates the loss of further ones.
const MAX_QUEUED: usize = 1024;
/// The pause before the same record is written again.
const PUBLISH_RETRY: Duration = Duration::from_secs(1);
/// The interval at which a delayed task checks for the routes to other nodes' addresses.
const ROUTES_POLL: Duration = Duration::from_millis(50);

/// The dependencies of the task.
#[derive(Clone)]
pub struct PodEncryption {
    pub driver: TunnelDriver,
    pub sources: TunnelSources,
    /// Writes as this node.
    pub agent: Arc<dyn Executor>,
}

impl PodEncryption {
    /// The task as a child of the node's supervisor.
    pub fn child(self) -> Child {
        Task::child("encryption", move || self.clone().run())
    }

    /// Delays a task that lets traffic flow, until the addresses of the other nodes are routed into the tunnel.
    /// [`guard_at_start`] covers only pod addresses, because it runs before the directory is known.
    pub fn delay(&self, child: Child) -> Child {
        let this = self.clone();
        child.after(move || {
            let this = this.clone();
            Box::pin(async move { this.wait_for_node_routes().await })
        })
    }

    pub(super) async fn wait_for_node_routes(&self) {
        while self.lacks_node_routes() {
            sleep(ROUTES_POLL).await;
        }
    }

    /// The routes need no device, so a broken one delays nothing for long.
    pub(super) fn lacks_node_routes(&self) -> bool {
        if *self.driver.plain.borrow() != PlainRoutes::Withdrawn || self.driver.has_routed.load(Ordering::Relaxed) {
            return false;
        }
        let is_filled = self.sources.cache.is_filled();
        let snapshot = self.sources.cache.snapshot();
        let mut members = snapshot.nodes().all().filter(|(_, entry)| inputs::is_member(entry));
        !is_filled || members.any(|(name, _)| **name != *self.driver.node)
    }

    async fn run(self) -> Result<(), ActorProcessingErr> {
        let (set_inputs, inputs) = watch::channel(Arc::new(self.sources.settings()));
        let (record, wanted) = watch::channel(None);
        let (received, inbox) = mpsc::channel(MAX_QUEUED);
        let (outbox, unsent) = mpsc::channel(MAX_QUEUED);
        let reports = &self.driver.reports;
        messages::serve(&self.sources.mesh, received);
        tokio::select! {
            biased;
            () = self.sources.follow(&set_inputs, reports.subscribe()) => {}
            outcome = self.driver.run(DriverChannels { inputs, inbox, outbox, record }) => outcome?,
            () = messages::send(&self.sources.mesh, unsent) => {}
            () = self.publish(wanted) => {}
            () = events::record(reports.subscribe(), &self.sources.cache, &*self.agent) => {}
        }
        Ok(())
    }

    /// Keeps the annotation equal to the driver's record, also if the Node is registered again or restored.
    async fn publish(&self, mut wanted: watch::Receiver<Option<Option<TunnelRecord>>>) {
        let node = &self.driver.node;
        let changed = Arc::new(Notify::new());
        let wake = Arc::clone(&changed);
        let subscription = self.sources.cache.subscribe(Follows::Resources(&[id::NODES]), move || wake.notify_one());
        loop {
            subscription.take();
            let record = wanted.borrow_and_update().clone();
            let entry = self.sources.cache.snapshot().nodes().get(node).cloned();
            let unpublished = record.filter(|record| entry.is_some_and(|own| own.tunnel.as_deref() != record.as_ref()));
            if let Some(record) = &unpublished
                && let Err(error) = tunnel_records::publish(&*self.agent, node, record.as_ref()).await
            {
                tracing::debug!(error = error.message, "failed to publish this node's WireGuard record");
            }
            tokio::select! {
                biased;
                outcome = wanted.changed() => if outcome.is_err() {
                    return;
                },
                () = changed.notified(), if unpublished.is_none() => {}
                () = sleep(PUBLISH_RETRY), if unpublished.is_some() => {}
            }
        }
    }
}
