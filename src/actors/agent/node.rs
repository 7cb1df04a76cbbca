//! The Node object and its lease: made where missing, written only where something changed.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Map, Value};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::parts::NodeSettings;
use super::runtime_restart::DaemonWatch;
use super::shutdown::MachineShutdown;
use crate::executor::Executor;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::Command;
use shoal_plan::cluster::pressure::Scarcity;
use shoal_plan::cluster::registration as node;
use shoal_plan::write::status_at;
use shoal_runtime::{ContainerRuntime, Error, Image};
use shoal_view::{Objects, Stored as _};
use shoal_world::clock::Clock;

/// Namespace of nodes' leases.
const LEASES: &str = "kube-node-lease";

/// How long a runtime may take to answer, and for how long it may be away until the node is not ready (kubelet's bound).
pub const ANSWERS_WITHIN: Duration = Duration::from_secs(10);
const AWAY_FOR: Duration = Duration::from_secs(30);
/// A sync that hangs, at the runtime or at a voter, holds up the next one for so long.
const WAITS_FOR_SYNC: Duration = Duration::from_secs(1);

/// The dependencies of the Node's registration and status.
#[derive(Clone)]
pub struct NodeStatusServices {
    pub node: Arc<NodeSettings>,
    pub clock: Arc<dyn Clock>,
    pub runtime: Arc<dyn ContainerRuntime>,
    pub objects: Arc<dyn Objects>,
    pub executor: Arc<dyn Executor>,
    pub shutdown: Arc<MachineShutdown>,
    pub devices: Arc<super::devices::NodeDevices>,
    pub static_pods: Arc<super::static_pods::StaticPods>,
}

/// What the container runtime has said last, and since when it says nothing.
#[derive(Default)]
pub struct RuntimeHealth(Mutex<Health>, DaemonWatch);

#[derive(Default, Clone)]
struct Health {
    version: String,
    images: Vec<node::NodeImage>,
    handlers: Vec<shoal_plan::pod::handler::HandlerFeatures>,
    away_since: Option<Timestamp>,
}

impl RuntimeHealth {
    /// Asks. Gives what is known, and why no containers can be run, where that has been so for a while.
    async fn ask(&self, parts: &NodeStatusServices) -> Result<(Health, Option<String>), Error> {
        let runtime = &parts.runtime;
        let asked =
            async { Ok::<_, Error>((runtime.version().await?, runtime.images().await?, runtime.handlers().await)) };
        let late = || Error::System(format!("no response within {}s", ANSWERS_WITHIN.as_secs()));
        let answer = timeout(ANSWERS_WITHIN, asked).await.unwrap_or_else(|_| Err(late()));
        let now = parts.clock.now();
        let mut health = self.0.lock();
        match answer {
            Ok((version, images, handlers)) => {
                *health = Health { version, images: reported(images), handlers, away_since: None };
            }
            Err(error) => {
                let since = *health.away_since.get_or_insert(now);
                // Without a first response there is no status to report, until the outage itself is one.
                if health.version.is_empty() && now.since(since) < AWAY_FOR {
                    return Err(error);
                }
                tracing::warn!(%error, "the container runtime does not respond");
                let fault = (now.since(since) >= AWAY_FOR).then(|| error.to_string());
                return Ok((health.clone(), fault));
            }
        }
        Ok((health.clone(), None))
    }
}

fn reported(images: Vec<Image>) -> Vec<node::NodeImage> {
    let one = |image: Image| node::NodeImage {
        names: image.digests.into_iter().chain(image.references).collect(),
        size_bytes: image.size_bytes,
    };
    images.into_iter().map(one).collect()
}

/// Syncs whenever `scarce` is sent. What is asked during a sync waits for it, and is done once: each write of the node asks for
/// another, which would repeat the writes that the first has not made yet.
pub async fn keep(parts: NodeStatusServices, mut scarce: watch::Receiver<Scarcity>, health: Arc<RuntimeHealth>) {
    let mut running = JoinSet::new();
    while scarce.changed().await.is_ok() {
        let (parts, scarce, health) = (parts.clone(), scarce.borrow_and_update().clone(), Arc::clone(&health));
        while let Some(result) = running.try_join_next() {
            resume_panic(result);
        }
        running.spawn(async move {
            if let Err(error) = sync(&parts, scarce, &health).await {
                tracing::warn!(%error, "failed to register the node; retrying");
            }
        });
        if let Ok(Some(result)) = timeout(WAITS_FOR_SYNC, running.join_next()).await {
            resume_panic(result);
        }
    }
}

/// Passes the panic of a sync on to the supervised task that started it.
fn resume_panic(result: Result<(), tokio::task::JoinError>) {
    if let Some(payload) = result.err().and_then(|error| error.try_into_panic().ok()) {
        std::panic::resume_unwind(payload);
    }
}

/// Brings node object and lease up to date.
pub async fn sync(parts: &NodeStatusServices, scarce: Scarcity, health: &RuntimeHealth) -> Result<(), Status> {
    let daemon = &health.1;
    let (health, runtime_fault) = health.ask(parts).await.map_err(|error| Status::internal(error.to_string()))?;
    let facts = node::NodeFacts { scarce, runtime_fault, ..facts(parts, health) };
    let key = ObjectKey::new(id::NODES, "", &parts.node.name);
    let now = parts.clock.now();
    let record = parts.objects.get(&key);
    if let Some(pid) = parts.runtime.daemon_pid().await
        && let Some(event) = record.as_ref().and_then(|record| daemon.observe(pid, &record.object()))
        && let Err(error) = write(parts, event).await
    {
        tracing::warn!(%error, "failed to record the restart of the container runtime");
    }
    let known = record.as_ref().map(|record| serde_json::from_slice::<Map<String, Value>>(&record.value));
    let Some(known) = known else {
        let body = node::object(&facts, now);
        let status = body.get("status").cloned().unwrap_or_default();
        write(parts, Command::Create { resource: id::NODES, namespace: String::new(), body }).await?;
        return write(parts, status_at(key, None, status)).await;
    };
    let Ok(known) = known else {
        // Not even JSON: nothing is lost. What another release wrote, and this one cannot read, is left alone.
        let revision = record.map(|record| record.modified).unwrap_or_default();
        let body = node::object(&facts, now);
        return write(parts, Command::Update { key, subresource: None, revision, body }).await;
    };
    if let Some(patch) = node::metadata_patch(&known, &facts) {
        write(parts, Command::Patch { key: key.clone(), subresource: None, body: patch }).await?;
    }
    if let Some(status) = node::status_to_apply(&known, &facts, now) {
        write(parts, status_at(key, None, status)).await?;
    }
    lease(parts, &known).await
}

async fn lease(parts: &NodeStatusServices, node: &Map<String, Value>) -> Result<(), Status> {
    let key = ObjectKey::new(id::LEASES, LEASES, &parts.node.name);
    // The first node of a cluster is there before its namespaces are: the lease is made at a later look.
    let home = parts.objects.get(&ObjectKey::new(id::NAMESPACES, "", LEASES));
    if home.is_none() || parts.objects.get(&key).is_some() {
        return Ok(());
    }
    let body = node::lease(&parts.node.name, node, parts.clock.now());
    write(parts, Command::Create { resource: id::LEASES, namespace: LEASES.to_owned(), body }).await
}

async fn write(parts: &NodeStatusServices, command: Command) -> Result<(), Status> {
    let identity = format!("system:node:{}", parts.node.name);
    parts.executor.execute(&identity, 0, command).await.map(drop)
}

fn facts(parts: &NodeStatusServices, health: Health) -> node::NodeFacts {
    let settings = &parts.node;
    let (machine, reserves) = (&settings.machine, &settings.reserves);
    node::NodeFacts {
        name: settings.name.clone(),
        ips: settings.ips.clone(),
        api_port: settings.api_port,
        kubelet_port: settings.kubelet_port,
        mesh: settings.mesh.clone(),
        decide_after: settings.decide_after,
        pod_cidr: settings.pod_cidr.clone(),
        cloud: settings.cloud,
        labels: settings.labels.clone(),
        barred: settings.barred,
        initial: settings.initial.clone(),
        architecture: machine.architecture.clone(),
        cpus: machine.cpus,
        memory_bytes: machine.memory_bytes,
        huge_pages: machine.huge_pages.clone(),
        disk_bytes: machine.disk_bytes,
        reserved_cpu_millis: reserves.cpu_millis,
        reserved_memory_bytes: reserves.memory_bytes.saturating_add(reserves.least_free_memory),
        max_pods: settings.max_pods,
        swap_bytes: settings.swap_bytes,
        devices: parts.devices.counts(),
        machine_id: machine.machine_id.clone(),
        system_uuid: machine.system_uuid.clone(),
        boot_id: machine.boot_id.clone(),
        kernel_version: machine.kernel_version.clone(),
        os_image: machine.os_image.clone(),
        runtime_version: health.version,
        user_namespaces: machine.user_namespaces,
        images: health.images,
        handlers: health.handlers,
        supplemental_groups_policy: parts.runtime.has_supplemental_groups_policy(),
        shutting_down: parts.shutdown.has_begun(),
        ..node::NodeFacts::default()
    }
}
