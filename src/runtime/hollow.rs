//! A runtime that only pretends: for scale and for the simulator.
//!
//! [`Machine`] is the pretended machine: its images, containers, logs and pod network. It is shared by `Arc`, so a node
//! that "restarts" finds what it left. Nothing runs in the background: a container's end is a moment that is known when
//! it starts (`behaviour.rs` reads it from the spec) or when a signal arrives, and every answer is computed from it and
//! the clock, which the simulator moves. `machine.rs` holds the state, `logs.rs` the output, `network.rs` the
//! addresses, `routes.rs` the ways to other nodes' pods, `services.rs` where services lead, `exec.rs` the pretended processes; this file is the [`ContainerRuntime`].

pub mod behaviour;
mod exec;
mod images;
mod load;
mod logs;
pub mod machine;
mod network;
mod routes;
mod services;
mod wireguard;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::images::archive::ImageParts;
use super::{
    ContainerId, ContainerRuntime, ContainerSpec, ContainerState, Error, ExecSession, ExecSpec, Exit, Image,
    MachineRoom, Phase, PodRuntimeSpec, PodUsage, PullAuth,
};
pub use load::HollowLoad;
pub use logs::MemoryLogs;
pub use machine::{HollowMachine, MachineOptions};
pub use network::HollowNetwork;
pub use routes::HollowRoutes;
pub use services::HollowServices;
pub use wireguard::{HollowTunnelState, HollowTunnels};

/// The [`ContainerRuntime`] over a [`Machine`].
pub struct Hollow {
    machine: Arc<HollowMachine>,
}

impl Hollow {
    /// A runtime on `machine`, which outlives it.
    pub fn new(machine: Arc<HollowMachine>) -> Arc<Self> {
        Arc::new(Self { machine })
    }

    /// Pretends that the runtime's daemon is away, or back.
    pub fn set_away(&self, away: bool) {
        self.machine.state.lock().away = away;
    }

    /// Simulates a runtime that never responds to a request for a container's user.
    pub fn hang_user_requests(&self) {
        self.machine.state.lock().user_hangs = true;
    }

    fn answers(&self) -> Result<(), Error> {
        if self.machine.state.lock().away {
            Err(Error::System("the runtime is unavailable".to_owned()))
        } else {
            Ok(())
        }
    }

    async fn delay(&self, range: (Duration, Duration)) {
        let delay = self.machine.draw(range);
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
    }
}

#[async_trait]
impl ContainerRuntime for Hollow {
    fn name(&self) -> &'static str {
        "hollow"
    }

    async fn version(&self) -> Result<String, Error> {
        self.answers()?;
        Ok(format!("hollow://{}", env!("CARGO_PKG_VERSION")))
    }

    async fn pull(&self, reference: &str, auth: Option<&PullAuth>) -> Result<Image, Error> {
        self.delay(self.machine.options.pull_latency).await;
        images::pull(&self.machine, reference, auth)
    }

    async fn may_know_registry(&self, reference: &str) -> bool {
        reference.contains(images::MIRRORED)
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, Error> {
        Ok(images::find(&self.machine, reference))
    }

    async fn images(&self) -> Result<Vec<Image>, Error> {
        Ok(self.machine.state.lock().images.values().cloned().collect())
    }

    async fn import(&self, archive: &Path) -> Result<Vec<Image>, Error> {
        let name = archive.file_stem().and_then(|stem| stem.to_str()).unwrap_or("imported");
        Ok(vec![images::put(&self.machine, &images::normalize(name)?)])
    }

    async fn import_parts(&self, parts: ImageParts) -> Result<Image, Error> {
        Ok(images::put(&self.machine, &images::normalize(parts.references.first().map_or("imported", String::as_str))?))
    }

    async fn remove_image(&self, reference: &str) -> Result<(), Error> {
        images::remove(&self.machine, reference)
    }

    async fn create_sandbox(&self, spec: &PodRuntimeSpec) -> Result<(), Error> {
        let handler = spec.handler.as_deref().unwrap_or_default();
        if !shoal_node::handler::DEFAULT_NAMES.contains(&handler) {
            return Err(Error::Config(shoal_node::handler::not_configured(handler)));
        }
        self.machine.state.lock().sandboxes.entry(spec.pod_uid.clone()).or_insert_with(|| spec.clone());
        Ok(())
    }

    async fn remove_sandbox(&self, pod_uid: &str) -> Result<(), Error> {
        let gone = {
            let mut state = self.machine.state.lock();
            state.sandboxes.remove(pod_uid);
            let ids: Vec<_> = state.containers.keys().filter(|id| id.pod_uid == pod_uid).cloned().collect();
            ids.iter().filter_map(|id| state.containers.remove(id)).collect::<Vec<_>>()
        };
        gone.iter().for_each(machine::Container::wake);
        Ok(())
    }

    async fn sandboxes(&self) -> Result<Vec<String>, Error> {
        Ok(self.machine.state.lock().sandboxes.keys().cloned().collect())
    }

    async fn create(&self, spec: &ContainerSpec) -> Result<(), Error> {
        self.delay(self.machine.options.create_latency).await;
        if let Some(target) = &spec.pid_target
            && !matches!(self.machine.phase(target), Ok((Phase::Running { .. }, _)))
        {
            return Err(Error::Config(crate::pid_target::not_running(target)));
        }
        self.machine.create(spec)
    }

    async fn user(&self, _id: &ContainerId) -> Option<super::ProcessUser> {
        let hangs = self.machine.state.lock().user_hangs;
        if hangs { std::future::pending().await } else { None }
    }

    async fn start(&self, id: &ContainerId) -> Result<(), Error> {
        let latency = self.machine.start_latency(id)?;
        if !latency.is_zero() {
            tokio::time::sleep(latency).await;
        }
        self.machine.start(id)
    }

    async fn resize(&self, pod_uid: &str, target: &super::ResizeTarget) -> Result<(), Error> {
        self.machine.resize(pod_uid, target)
    }

    async fn stop(&self, id: &ContainerId) -> Result<(), Error> {
        self.machine.signal(id, machine::SIGTERM)
    }

    async fn signal(&self, id: &ContainerId, signal: i32) -> Result<(), Error> {
        self.machine.signal(id, signal)
    }

    async fn wait(&self, id: &ContainerId) -> Result<Exit, Error> {
        loop {
            let changed = self.machine.changes(id)?;
            let changed = changed.notified();
            match self.machine.phase(id)? {
                (Phase::Exited { exit, .. }, _) => return Ok(exit),
                (_, Some(end)) => tokio::select! {
                    () = tokio::time::sleep(end.since(self.machine.now())) => {}
                    () = changed => {}
                },
                (_, None) => changed.await,
            }
        }
    }

    async fn remove(&self, id: &ContainerId) -> Result<(), Error> {
        let removed = self.machine.state.lock().containers.remove(id);
        if let Some(container) = removed {
            container.wake();
        }
        Ok(())
    }

    async fn containers(&self) -> Result<Vec<ContainerState>, Error> {
        self.answers()?;
        Ok(self.machine.containers())
    }

    fn uptime(&self) -> Duration {
        Duration::from_micros(u64::try_from(self.machine.now().0).unwrap_or_default())
    }

    async fn hold(&self, pod_uid: &str, until: Option<Duration>) -> Result<(), Error> {
        self.machine.hold(pod_uid, until);
        Ok(())
    }

    async fn disk_usage(&self, pod_uid: &str) -> Result<BTreeMap<String, u64>, Error> {
        Ok(self.machine.disk_usage(pod_uid))
    }

    async fn usage(&self, pod_uid: &str) -> Result<PodUsage, Error> {
        Ok(self.machine.usage(pod_uid))
    }

    async fn stats(&self, _: super::stats::StatsDetail) -> Result<super::stats::NodeStats, Error> {
        self.answers()?;
        self.machine.stats()
    }

    async fn room(&self) -> MachineRoom {
        *self.machine.room.lock()
    }

    async fn exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<ExecSession, Error> {
        match self.machine.phase(id)?.0 {
            Phase::Running { .. } => Ok(exec::pretend(spec)),
            _ => Err(Error::Start(format!("container {id} is not running"))),
        }
    }
}

#[cfg(test)]
mod tests;
