//! A running node's way to a new Raft node ID, without taking its agent or its tables away.
//!
//! A promoted worker fills its replica in a second directory while it keeps working, and restarts
//! only to switch. A removed replica that found no leader at its start waits here for one.

use std::path::PathBuf;
use std::sync::Arc;

use super::catch_up::{STALL_TIMEOUT, while_data_arrives};
use super::membership::NodeMembership;
use super::store_options;
use crate::cluster::replicas::{self, MeshPeers};
use crate::node::rejoin;
use crate::node::remembered::Remembered;
use crate::node::restart::{Restart, Restarts};
use crate::service::Service;
use crate::settings::NodeSettings;
use crate::supervisor::Child;
use shoal_mesh::handle::Mesh;
use shoal_store::{Role, Store, StoreOptions, WORKER};
use shoal_world::World;
use shoal_world::task::{TaskError, Tasks};

/// The dependencies of the task `renumber`.
#[derive(Clone)]
pub struct Renumbering {
    store: Store,
    mesh: Mesh,
    remembered: Remembered,
    data: PathBuf,
    options: StoreOptions,
    restarts: Restarts,
    world: World,
}

impl Renumbering {
    /// The task, for a node that takes its next ID while it runs.
    pub fn child(
        settings: &NodeSettings,
        place: &NodeMembership,
        store: &Store,
        mesh: &Mesh,
        restarts: &Restarts,
        world: &World,
    ) -> Option<Child> {
        if !rejoin::renumbers_while_running(&settings.data, store) {
            return None;
        }
        let this = Self {
            store: store.clone(),
            mesh: mesh.clone(),
            remembered: place.remembered.clone(),
            data: settings.data.clone(),
            options: store_options(settings, &place.remembered),
            restarts: restarts.clone(),
            // A failure of the replica being filled must not end the worker's process.
            world: World { tasks: Tasks::default(), ..world.clone() },
        };
        Some(Service::child("renumber", move || this.clone().run()))
    }

    /// After an error the task is restarted and requests another ID: an ID is valid for one directory only.
    async fn run(self) -> Result<(), TaskError> {
        self.store.removed().await;
        let raft_id = if self.store.is_worker() {
            rejoin::ask_as_worker(&self.remembered, &self.mesh).await?
        } else {
            rejoin::ask(&self.remembered, &self.mesh).await?
        };
        if self.store.is_worker() && raft_id != WORKER {
            self.fill(raft_id).await?;
        }
        self.restarts.ask(Restart::Renumber(raft_id));
        std::future::pending().await
    }

    async fn fill(&self, raft_id: u64) -> Result<(), TaskError> {
        tracing::info!(raft_id, "this worker was promoted; filling its replica while it keeps running");
        rejoin::remove_staged(&self.data)?;
        let dir = rejoin::staged(&self.data, raft_id)?;
        let options = StoreOptions { dir, raft_id, role: Role::Join, known: None, ..self.options.clone() };
        let replica = Store::open_with(options, Arc::new(MeshPeers(self.mesh.clone())), self.world.clone()).await?;
        replicas::serve(self.mesh.exports(), &replica);
        let caught_up = while_data_arrives(&replica, &self.mesh, STALL_TIMEOUT).await;
        replicas::serve(self.mesh.exports(), &self.store);
        replica.close().await;
        if caught_up == Ok(true) {
            return Ok(());
        }
        rejoin::remove_staged(&self.data)?;
        caught_up?;
        Err("the transfer of the state to this node's new replica has stalled".into())
    }
}
