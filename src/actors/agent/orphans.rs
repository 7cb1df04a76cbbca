//! What is on the node, and the removal of what no pod accounts for.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use ractor::ActorRef;

use super::message::Message;
use super::mounter::{self, VolumeServices};
use super::node::ANSWERS_WITHIN;
use super::parts::NodeSettings;
use shoal_model::CollectTree as _;
use shoal_plan::pod::Terminated;
use shoal_plan::pod::adopt::Found;
use shoal_plan::pod::observed::{Incarnation, IncarnationPhase};
use shoal_runtime::logs::LogSource;
use shoal_runtime::volume::Volumes;
use shoal_runtime::{self as runtime, ContainerRuntime, ContainerState, Error, PodNetwork, logs};

/// Everything on the node that can hold remains of a pod.
#[derive(Clone)]
pub struct OrphanServices {
    pub node: Arc<NodeSettings>,
    pub runtime: Arc<dyn ContainerRuntime>,
    pub network: Arc<dyn PodNetwork>,
    pub volumes: Arc<dyn Volumes>,
    pub logs: Arc<dyn LogSource>,
    pub storage: VolumeServices,
    pub dra: super::dra::DraServices,
    pub devices: Arc<super::devices::NodeDevices>,
}

/// What a node has.
#[derive(Debug, Default)]
pub struct Inventory {
    /// Pod uids of its sandboxes.
    pub sandboxes: BTreeSet<String>,
    containers: BTreeMap<String, Vec<Found>>,
}

impl Inventory {
    /// Asks the runtime.
    pub async fn take(runtime: &dyn ContainerRuntime) -> Result<Self, Error> {
        let sandboxes = runtime.sandboxes().await?.into_iter().collect_tree();
        let mut containers: BTreeMap<String, Vec<Found>> = BTreeMap::new();
        for state in runtime.containers().await? {
            containers.entry(state.id.pod_uid.clone()).or_default().push(found(state));
        }
        Ok(Self { sandboxes, containers })
    }

    /// Asks the runtime about one pod, for a bounded time.
    pub async fn of_pod(runtime: &dyn ContainerRuntime, uid: &str) -> Result<Self, Error> {
        let asked = async {
            let containers = runtime.pod_containers(uid).await?.into_iter().map(found).collect();
            let sandboxes = runtime.sandboxes().await?.into_iter().collect_tree();
            Ok(Self { sandboxes, containers: [(uid.to_owned(), containers)].into() })
        };
        let answer = tokio::time::timeout(ANSWERS_WITHIN, asked).await;
        answer.unwrap_or_else(|_| Err(Error::System("the container runtime does not respond".to_owned())))
    }

    /// Whether a container of the pod is running.
    pub fn is_running(&self, uid: &str) -> bool {
        let mut containers = self.containers.get(uid).into_iter().flatten();
        self.sandboxes.contains(uid)
            && containers.any(|one| matches!(one.incarnation.phase, IncarnationPhase::Running { .. }))
    }

    /// The containers of one pod.
    pub fn of(&self, uid: &str) -> Vec<Found> {
        self.containers.get(uid).cloned().unwrap_or_default()
    }
}

fn found(state: ContainerState) -> Found {
    let phase = match state.phase {
        runtime::Phase::Created => IncarnationPhase::Created,
        runtime::Phase::Running { started_at } => IncarnationPhase::Running { since: started_at },
        runtime::Phase::Exited { started_at, exit } => IncarnationPhase::Exited(Terminated {
            printed_id: state.printed_id.clone(),
            started_at,
            finished_at: exit.finished_at,
            code: exit.code,
            signal: None,
            reason: if started_at.is_some() { reason(&exit) } else { "StartError" }.to_owned(),
            message: String::new(),
        }),
    };
    let incarnation =
        Incarnation { attempt: state.id.attempt, printed_id: state.printed_id, image_id: String::new(), phase };
    let image_reference = state.labels.get(shoal_plan::pod::image_change::IMAGE_LABEL).cloned();
    Found { name: state.id.container, image: state.image_id, image_reference, incarnation }
}

/// What Kubernetes calls an end.
pub fn reason(exit: &runtime::Exit) -> &'static str {
    match exit.code {
        _ if exit.oom_killed => "OOMKilled",
        0 => "Completed",
        _ => "Error",
    }
}

/// Removes every sandbox, network, volume and log of the pods `strays`. Drivers come last, for they may hang. Where a step fails (a
/// driver may not have registered yet) the agent sweeps again soon: another node may wait for the volume.
pub async fn remove(parts: OrphanServices, strays: BTreeSet<String>, agent: ActorRef<Message>) {
    if let Err(error) = parts.logs.sync_links(&parts.node.log_root) {
        tracing::warn!(%error, "failed to reconcile the links in /var/log/containers");
    }
    let (mut releases, mut errors) = (Vec::new(), Vec::new());
    for uid in &strays {
        tracing::info!(uid, "cleaning up an orphaned pod");
        match parts.runtime.remove_sandbox(uid).await {
            Ok(()) => {
                let _ = agent.cast(Message::OrphanStopped(uid.clone()));
                parts.devices.release(uid);
                releases.push(release(&parts, uid));
            }
            Err(error) => errors.push(error),
        }
    }
    errors.extend(futures::future::join_all(releases).await.into_iter().filter_map(Result::err));
    if let Some(error) = errors.first() {
        tracing::warn!(%error, pods = errors.len(), "failed to clean up orphaned pods");
        if let Ok(_only) = parts.storage.mounter.next_sweep.try_lock() {
            tokio::time::sleep(mounter::AGAIN_AFTER).await;
            let _ = agent.cast(Message::Sweep);
        }
    }
}

/// Calls a pod's CNI plugins, and the drivers of its volumes and of its ResourceClaims. None waits for another.
async fn release(parts: &OrphanServices, uid: &str) -> Result<(), Error> {
    let claims = Box::pin(super::dra::claims::unprepare(&parts.dra, uid));
    let network = remove_network_and_logs(parts, uid);
    let (network, volumes, claims) = futures::future::join3(network, remove_volumes(parts, uid), claims).await;
    network.and(volumes).and(claims)
}

async fn remove_volumes(parts: &OrphanServices, uid: &str) -> Result<(), Error> {
    mounter::tear_down(&parts.storage, uid, None).await?;
    parts.volumes.clean(uid).await
}

/// Uids of the pods that have something on the node.
///
/// # Errors
/// Of the first that cannot be asked.
pub async fn present(parts: &OrphanServices) -> Result<BTreeSet<String>, Error> {
    let mut here: BTreeSet<String> = parts.runtime.sandboxes().await?.into_iter().collect_tree();
    here.extend(parts.runtime.containers().await?.into_iter().map(|state| state.id.pod_uid));
    here.extend(parts.network.attached().await?);
    here.extend(parts.volumes.present().await?);
    here.extend(parts.devices.holders());
    here.extend(super::dra::claims::pods(&parts.dra).await?);
    here.extend(mounter::pods(&parts.storage).await?);
    here.extend(log_directories(parts)?.into_iter().map(|(uid, _)| uid));
    Ok(here)
}

async fn remove_network_and_logs(parts: &OrphanServices, uid: &str) -> Result<(), Error> {
    parts.network.detach(uid).await?;
    super::deleted_logs::retain(&*parts.logs, uid, parts.storage.clock.now()).await;
    for (_, directory) in log_directories(parts)?.iter().filter(|(owner, _)| owner == uid) {
        parts.logs.remove_pod(directory).map_err(|error| Error::System(format!("cannot remove logs: {error}")))?;
    }
    Ok(())
}

/// Each pod's uid with its directory of logs.
fn log_directories(parts: &OrphanServices) -> Result<Vec<(String, PathBuf)>, Error> {
    let found = parts.logs.pods(&parts.node.log_root);
    let found = found.map_err(|error| Error::System(format!("cannot list logs: {error}")))?;
    Ok(found.into_iter().filter_map(|directory| Some((logs::uid_of(&directory)?.to_owned(), directory))).collect())
}
