//! The agent's long-lived loops, each a named task that is restarted after a panic.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use ractor::ActorRef;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::agent::message::Message;
use crate::agent::node::{self, RuntimeHealth};
use crate::agent::services::AgentServices;
use crate::agent::state_guard::StateGate;
use crate::agent::{csi, devices, dra, follow, mounter, pressure, provisioner, shutdown, start_permission};
use shoal_model::Backoff;
use shoal_plan::cluster::pressure::Scarcity;
use shoal_runtime::PodNetwork;
use shoal_world::task::{RestartPolicy, TaskHandle, Tasks};
use shoal_world::tick;

/// The interval at which the Node object and the pod network are reconciled.
const SYNC_INTERVAL: Duration = Duration::from_secs(10);
/// The intervals between the first syncs of the Node object.
const STARTUP_SYNCS: Backoff = Backoff::new(Duration::from_millis(100), SYNC_INTERVAL);
/// The interval at which the node is searched for orphans.
const SWEEP_INTERVAL: Duration = Duration::from_mins(5);

/// The running loops. Dropping this aborts them.
pub(super) struct Loops {
    tasks: Tasks,
    gate: StateGate,
    agent: ActorRef<Message>,
    handles: Vec<TaskHandle>,
}

impl Loops {
    /// Starts all loops, each with its own dependencies. Each change of `scarce` syncs the Node object.
    pub(super) fn start(parts: &AgentServices, agent: &ActorRef<Message>, scarce: watch::Receiver<Scarcity>) -> Self {
        let mut loops =
            Self { tasks: parts.tasks.clone(), gate: parts.state_gate(), agent: agent.clone(), handles: Vec::new() };
        loops.spawn("agent/pod-watch", parts.state_gate(), follow::run);
        loops.spawn_guarded("agent/start-permission", parts.state_gate(), start_permission::run);
        loops.spawn("agent/static-pods", parts.static_pods.clone(), follow::static_pods);
        loops.spawn_guarded("agent/mirror-pods", parts.static_pod_services(), |own, _| {
            crate::agent::static_pods::mirrors::run(own)
        });
        loops.spawn_guarded("agent/local-volumes", parts.volume_services(), |own, _| provisioner::run(own));
        loops.spawn_guarded("agent/volumes-in-use", parts.volume_services(), |own, _| mounter::in_use::run(own));
        loops.spawn_guarded("agent/volume-expansion", parts.volume_services(), |own, _| mounter::expansion::run(own));
        if let Some(volumes) = parts.volumes.local() {
            loops.spawn_guarded("agent/volume-trash", (parts.volume_services(), volumes), |(own, volumes), _| {
                crate::agent::volume_trash::run(own, volumes)
            });
        }
        loops.start_plugins(parts);
        loops.spawn_guarded("agent/timer", (), |(), agent| tick(agent));
        loops.spawn("agent/network-repair", parts.network.clone(), |network, _| repair(network));
        loops.spawn_guarded("agent/eviction", parts.pressure_services(), pressure::run);
        loops.spawn_guarded("agent/image-gc", parts.pressure_services(), pressure::collect_images);
        if let Some(archive) = parts.logs.archive() {
            loops.spawn("agent/deleted-logs", (archive, parts.clock.clone()), |(archive, clock), _| {
                crate::agent::deleted_logs::prune(archive, clock)
            });
        }
        let health = Arc::<RuntimeHealth>::default();
        let shared = Arc::clone(&health);
        loops.spawn_guarded("agent/node-status", parts.node_status_services(), move |own, _| {
            node::keep(own, scarce.clone(), Arc::clone(&shared))
        });
        let services = (parts.node_status_services(), parts.volume_services());
        loops.spawn("agent/shutdown", services, move |(own, storage), agent| {
            shutdown::stages::run(own, storage, agent, Arc::clone(&health))
        });
        loops
    }

    /// Starts the loops that serve CSI drivers, device plugins and DRA drivers. A simulated node has none.
    fn start_plugins(&mut self, parts: &AgentServices) {
        let Some(plugins) = parts.volumes.csi() else { return };
        let tasks = parts.tasks.clone();
        let dra = parts.dra_services();
        let handlers: csi::registration::PluginHandlers =
            vec![Arc::new(parts.device_services()), Arc::new(dra.clone())];
        self.spawn_guarded("agent/csi-registration", parts.csi_services(), move |own, _| {
            csi::registration::run(own, Arc::clone(&plugins), tasks.clone(), handlers.clone())
        });
        self.spawn_guarded("agent/volume-snapshots", parts.volume_services(), |own, _| {
            crate::agent::volume_snapshots::run(own)
        });
        self.spawn("agent/device-plugins", parts.device_services(), |own, _| devices::plugins::run(own));
        self.spawn_guarded("agent/devices", parts.device_services(), devices::sync::run);
        self.spawn_guarded("agent/dra-slices", dra.clone(), |own, _| dra::registration::remove_stale_slices(own));
        let claims: devices::pod_resources::ClaimLookup =
            Arc::new(move |pod, container| dra::claims::dynamic_resources(&dra, pod, container));
        self.spawn_guarded("agent/pod-resources", (parts.devices.clone(), claims), devices::pod_resources::run);
    }

    /// A loop returns only when its work is done or the agent is gone, so a return is no failure.
    fn spawn<S, F>(&mut self, name: &str, services: S, run: impl Fn(S, ActorRef<Message>) -> F + Send + 'static)
    where
        S: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let agent = self.agent.clone();
        self.handles.push(self.tasks.spawn(name, RestartPolicy::OnFailure, move || {
            let work = run(services.clone(), agent.clone());
            async move {
                work.await;
                Ok(())
            }
        }));
    }

    /// Like [`Self::spawn`], for a loop that must not see an outdated store.
    fn spawn_guarded<S, F>(&mut self, name: &str, services: S, run: impl Fn(S, ActorRef<Message>) -> F + Send + 'static)
    where
        S: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn(name, (self.gate.clone(), services), move |(gate, services), agent| {
            let work = run(services, agent);
            async move {
                gate.wait().await;
                work.await;
            }
        });
    }
}

/// Triggers syncs of the Node object, frequently at first, and sweeps.
async fn tick(agent: ActorRef<Message>) {
    let mut wait = STARTUP_SYNCS.first;
    let mut swept = Instant::now();
    while agent.cast(Message::SyncNode).is_ok() {
        tick::sleep(wait).await;
        wait = STARTUP_SYNCS.after(wait);
        if swept.elapsed() >= SWEEP_INTERVAL {
            swept = Instant::now();
            let _ = agent.cast(Message::Sweep);
        }
    }
}

/// Reverts outside changes to the pod network.
async fn repair(network: Arc<dyn PodNetwork>) {
    loop {
        tick::sleep(SYNC_INTERVAL).await;
        if let Err(error) = network.repair().await {
            tracing::warn!(%error, "failed to check the pod network");
        }
    }
}
