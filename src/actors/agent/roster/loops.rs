//! The agent's long-lived loops, each a named task that is restarted after a panic.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use ractor::ActorRef;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::agent::node::RuntimeHealth;
use crate::agent::parts::AgentServices;
use crate::agent::{Message, csi, follow, mounter, node, pressure, provisioner, shutdown, state_guard};
use shoal_plan::cluster::pressure::Scarcity;
use shoal_world::task::{RestartPolicy, TaskHandle};

/// The interval at which the Node object and the pod network are reconciled.
const SYNC_INTERVAL: Duration = Duration::from_secs(10);
/// The interval at which the node is searched for orphans.
const SWEEP_INTERVAL: Duration = Duration::from_mins(5);

/// The running loops. Dropping this aborts them.
pub(super) struct Loops {
    parts: AgentServices,
    agent: ActorRef<Message>,
    handles: Vec<TaskHandle>,
}

impl Loops {
    /// Starts all loops. Each change of `scarce` syncs the Node object.
    pub(super) fn start(parts: &AgentServices, agent: &ActorRef<Message>, scarce: watch::Receiver<Scarcity>) -> Self {
        let mut loops = Self { parts: parts.clone(), agent: agent.clone(), handles: Vec::new() };
        loops.spawn("agent/pod-watch", follow::run);
        loops.spawn_guarded("agent/local-volumes", |parts, _| provisioner::run(parts));
        loops.spawn_guarded("agent/volumes-in-use", |parts, _| mounter::in_use::run(parts));
        loops.spawn_guarded("agent/volume-expansion", |parts, _| mounter::expansion::run(parts));
        if let Some(plugins) = parts.volumes.csi() {
            loops.spawn_guarded("agent/csi-registration", move |parts, _| {
                csi::registration::run(parts, Arc::clone(&plugins))
            });
        }
        loops.spawn_guarded("agent/timer", |_, agent| tick(agent));
        loops.spawn("agent/network-repair", |parts, _| repair(parts));
        loops.spawn_guarded("agent/eviction", pressure::run);
        loops.spawn_guarded("agent/image-gc", pressure::collect_images);
        let health = Arc::<RuntimeHealth>::default();
        let shared = Arc::clone(&health);
        loops
            .spawn_guarded("agent/node-status", move |parts, _| node::keep(parts, scarce.clone(), Arc::clone(&shared)));
        loops.spawn("agent/shutdown", move |parts, agent| shutdown::run(parts, agent, Arc::clone(&health)));
        loops
    }

    /// A loop returns only when its work is done or the agent is gone, so a return is no failure.
    fn spawn<F>(&mut self, name: &str, run: impl Fn(AgentServices, ActorRef<Message>) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (parts, agent) = (self.parts.clone(), self.agent.clone());
        self.handles.push(self.parts.tasks.spawn(name, RestartPolicy::OnFailure, move || {
            let work = run(parts.clone(), agent.clone());
            async move {
                work.await;
                Ok(())
            }
        }));
    }

    /// Like [`Self::spawn`], for a loop that must not see an outdated store.
    fn spawn_guarded<F>(&mut self, name: &str, run: impl Fn(AgentServices, ActorRef<Message>) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn(name, move |parts, agent| {
            let work = run(parts.clone(), agent);
            async move {
                state_guard::wait(&parts).await;
                work.await;
            }
        });
    }
}

/// Triggers syncs of the Node object, frequently at first, and sweeps.
async fn tick(agent: ActorRef<Message>) {
    let mut wait = Duration::from_millis(100);
    let mut swept = Instant::now();
    while agent.cast(Message::SyncNode).is_ok() {
        sleep(wait).await;
        wait = (wait * 2).min(SYNC_INTERVAL);
        if swept.elapsed() >= SWEEP_INTERVAL {
            swept = Instant::now();
            let _ = agent.cast(Message::Sweep);
        }
    }
}

/// Reverts outside changes to the pod network.
async fn repair(parts: AgentServices) {
    loop {
        sleep(SYNC_INTERVAL).await;
        if let Err(error) = parts.network.repair().await {
            tracing::warn!(%error, "failed to check the pod network");
        }
    }
}
