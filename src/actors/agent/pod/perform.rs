//! How an action is done. No choices here: what to do was decided by the plan.

use std::time::Duration;

use ractor::ActorRef;
use tokio::time::timeout;
use tracing::Instrument as _;

use super::context::PodContext;
use super::freezes::between_freezes;
use super::images::{ensure_image, image_volume};
use super::message::PodMessage;
use super::{lost_mounts, volumes};
use crate::agent::{probing, spec};
use shoal_fault::fault;
use shoal_model::Timestamp;
use shoal_plan::pod::disk::DiskUsage;
use shoal_plan::pod::{ActionFailure, ActionOutcome, EndSignal, PodAction, Terminated, etc};
use shoal_runtime::network::PodAttachment;
use shoal_runtime::{ContainerId, Error, logs};

/// SIGKILL.
const KILL: i32 = 9;
/// Longest termination message (Kubernetes' limit).
const MAX_MESSAGE_BYTES: usize = 4096;
/// How long the runtime may take to make, start or give up a container (kubelet's `runtimeRequestTimeout`).
const RUNTIME_DEADLINE: Duration = Duration::from_mins(2);
/// Tries of one start while the runtime does not answer.
const START_TRIES: u32 = 30;
/// How long after such a try, or a failed wait for a container's end, the next one follows.
const WAIT_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Does `action`, in a span that names the request that it goes back to.
pub async fn perform(site: &PodContext, action: &PodAction, myself: &ActorRef<PodMessage>) -> ActionOutcome {
    let cause = format!("{:016x}", site.cause);
    let span = tracing::info_span!("pod", cause, pod = %site.object.key);
    let step = super::action_span::begin(site.cause, &site.object.key, action);
    let began = tokio::time::Instant::now();
    let gate = site.parts.volumes.freeze_gate();
    let outcome = between_freezes(gate, site.uid(), action, || act(site, action, myself)).instrument(span).await;
    site.parts.metrics.record_action(&site.object, action, &outcome, began);
    if let Some(step) = step {
        step.end(matches!(outcome, ActionOutcome::Failed(_)));
    }
    outcome
}

#[fault("leave-volumes", before parts.tokens.forget => return ActionOutcome::Done)]
async fn act(site: &PodContext, action: &PodAction, myself: &ActorRef<PodMessage>) -> ActionOutcome {
    let parts = &site.parts;
    match action {
        PodAction::SetUpVolume { volume, .. } => volumes::set_up(site, volume).await,
        PodAction::ImageVolume { volume, step } => Box::pin(image_volume(site, volume, step)).await,
        PodAction::TearDownVolume { volume } => volumes::tear_down(site, volume).await,
        PodAction::AttachNetwork => attach(site, myself).await,
        PodAction::PrepareClaims => super::claims::prepare(site).await,
        PodAction::UnprepareClaims => super::claims::unprepare(site).await,
        PodAction::CreateSandbox => done(create_sandbox(site).await, "FailedCreatePodSandBox"),
        PodAction::EnsureImage { container, image, policy, .. } => ensure_image(site, container, image, *policy).await,
        PodAction::CreateContainer { container, attempt, image_id } => {
            create(site, container, *attempt, image_id).await
        }
        PodAction::StartContainer { container, attempt } => {
            let id = site.id(container, *attempt);
            let started = start(site, &id).await;
            if started.is_ok() {
                tracing::info!(container, attempt, "container started");
                link_log(site, &id);
            }
            done(started, "RunContainerError")
        }
        PodAction::RunHook { container, attempt, hook } => probing::hook(site, container, *attempt, *hook).await,
        PodAction::Probe { container, attempt, kind } => probing::probe(site, container, *attempt, *kind).await,
        PodAction::Signal { container, attempt, signal } => end(site, &site.id(container, *attempt), *signal).await,
        PodAction::RemoveContainer { container, attempt } => {
            done(remove_container(site, &site.id(container, *attempt)).await, "FailedKillPod")
        }
        PodAction::Resize { target, .. } => done(parts.runtime.resize(site.uid(), target).await, "ResizeError"),
        PodAction::MeasureDisk => match disk_usage(site).await {
            Ok(usage) => ActionOutcome::Measured(usage),
            Err(error) => {
                tracing::warn!(%error, "failed to measure the pod's disk usage");
                ActionOutcome::Failed(ActionFailure { reason: "FailedMeasurement", message: error.to_string() })
            }
        },
        PodAction::LeaveServices => {
            parts.network.leave_services(site.uid()).await;
            ActionOutcome::Done
        }
        PodAction::RemoveSandbox => remove_sandbox(site).await,
        PodAction::DetachNetwork => {
            // No container of the pod runs again, and its volumes may take long to tear down.
            parts.devices.release(site.uid());
            let stopped = parts.runtime.stop_sandbox(site.uid()).await;
            done(parts.network.detach(site.uid()).await.and(stopped), "FailedKillPod")
        }
        PodAction::RemoveDirectory => {
            parts.tokens.forget(site.uid());
            done(parts.volumes.clean(site.uid()).await, "FailedKillPod")
        }
        PodAction::BeginStop { .. }
        | PodAction::BeginEnd
        | PodAction::BeginRestartOfAll
        | PodAction::TellBackoff { .. }
        | PodAction::DeletePod => ActionOutcome::Done,
    }
}

async fn create_sandbox(site: &PodContext) -> Result<(), Error> {
    super::report::caveats(site).await;
    register_logs(site).await;
    super::report::tell(site, Vec::from_iter(spec::selinux::warning(&*site.parts.runtime, &site.pod))).await;
    let mut sandbox = super::pod_level::limit_sandbox(site, spec::sandbox(site)?).await?;
    sandbox.handler = spec::class::handler(&*site.parts.objects, &site.pod)?;
    super::network::prepare_sandbox(site).await?;
    site.parts.runtime.create_sandbox(&sandbox).await
}

async fn register_logs(site: &PodContext) {
    let parts = &site.parts;
    crate::agent::deleted_logs::register(&*parts.logs, &*parts.objects, &site.object, &site.pod, parts.clock.now())
        .await;
}

/// A failure does not affect the container; the next sweep creates the link.
fn link_log(site: &PodContext, id: &ContainerId) {
    let log = logs::container_path(&spec::log_directory(site), &id.container, id.attempt);
    if let Err(error) = site.parts.logs.link(&log) {
        tracing::warn!(container = id.container, %error, "failed to link the log in /var/log/containers");
    }
}

/// Where the runtime itself fails, the container may have started or not; asking again is safe, and finds out.
async fn start(site: &PodContext, id: &ContainerId) -> Result<(), Error> {
    let mut tries = 1;
    loop {
        // A driver can unmount a volume while the start waits for a slot, or during the start.
        let checked_start = async {
            lost_mounts::check(site, &id.container)?;
            let started = site.parts.runtime.start(id).await;
            lost_mounts::check(site, &id.container).map(|()| started)
        };
        match in_time(site, checked_start).await {
            Some(Ok(Err(Error::System(_)))) if tries < START_TRIES => tries += 1,
            Some(Ok(answer)) => return answer,
            Some(Err(lost)) => return Err(abandon(site, id, Error::Start(lost)).await),
            None => return Err(abandon(site, id, deadline_exceeded()).await),
        }
        tokio::time::sleep(WAIT_AGAIN_AFTER).await;
    }
}

/// Waits for a slot, then for the runtime; `None` after the deadline.
async fn in_time<T>(site: &PodContext, call: impl Future<Output = T>) -> Option<T> {
    site.parts.starts.run(async { timeout(RUNTIME_DEADLINE, call).await.ok() }).await
}

/// Removes a container whose start is given up: it might otherwise run beside its successor. Returns `cause`.
async fn abandon(site: &PodContext, id: &ContainerId, cause: Error) -> Error {
    for _ in 0..START_TRIES {
        match timeout(RUNTIME_DEADLINE, site.parts.runtime.remove(id)).await {
            Ok(Ok(())) => break,
            answer => tracing::warn!(container = id.container, ?answer, "failed to abort a container start"),
        }
        tokio::time::sleep(WAIT_AGAIN_AFTER).await;
    }
    cause
}

fn deadline_exceeded() -> Error {
    Error::System(format!("context deadline exceeded: no response from the runtime in {}s", RUNTIME_DEADLINE.as_secs()))
}

async fn end(site: &PodContext, id: &ContainerId, signal: EndSignal) -> ActionOutcome {
    let sent = match signal {
        EndSignal::Ask => site.parts.runtime.stop(id).await,
        EndSignal::Kill => site.parts.runtime.signal(id, KILL).await,
    };
    done(sent, "FailedKillPod")
}

fn done(result: Result<(), Error>, reason: &'static str) -> ActionOutcome {
    match result {
        Ok(()) | Err(Error::NotFound(_)) => ActionOutcome::Done,
        Err(Error::SandboxGone(_)) => ActionOutcome::SandboxGone,
        Err(error) => ActionOutcome::Failed(ActionFailure { reason, message: error.to_string() }),
    }
}

/// Removes an old incarnation with its log and its termination message. The container goes last: a restarted node finds the rest by it.
async fn remove_container(site: &PodContext, id: &ContainerId) -> Result<(), Error> {
    let log = logs::container_path(&spec::log_directory(site), &id.container, id.attempt);
    site.parts.logs.remove(&log).map_err(|error| Error::System(format!("cannot remove a log: {error}")))?;
    site.parts.volumes.remove_file(site.uid(), &spec::termination_file(&id.container, id.attempt)).await?;
    site.parts.runtime.remove(id).await
}

async fn attach(site: &PodContext, myself: &ActorRef<PodMessage>) -> ActionOutcome {
    let spec = site.pod.spec.as_ref();
    let failed = |error: &dyn std::fmt::Display| {
        let message = format!("Failed to create pod sandbox: {error}");
        ActionOutcome::Failed(ActionFailure { reason: "FailedCreatePodSandBox", message })
    };
    let hostname = match etc::kernel_hostname(&site.pod, &site.parts.node.cluster_domain) {
        Ok(hostname) => hostname,
        Err(error) => return failed(&error),
    };
    let attachment = PodAttachment {
        pod_uid: site.uid().to_owned(),
        namespace: site.pod.metadata.namespace.clone().unwrap_or_default(),
        hostname,
        host_network: spec.and_then(|spec| spec.host_network) == Some(true),
        host_ipc: spec.and_then(|spec| spec.host_ipc) == Some(true),
        host_users: spec.and_then(|spec| spec.host_users) != Some(false),
        host_ports: spec::host_ports(&site.pod),
    };
    match site.parts.network.attach(&attachment).await {
        Ok(addresses) => {
            // containerd's sandboxes outlive a reboot, so no `CreateSandbox` runs the CNI plugins in the new namespace.
            if site.adopted_idle_sandbox
                && !site.parts.runtime.creates_network_namespaces()
                && let Err(error) = super::network::prepare_sandbox(site).await
            {
                let message = error.to_string();
                return ActionOutcome::Failed(ActionFailure { reason: "FailedCreatePodSandBox", message });
            }
            let ips = addresses.ips.clone();
            // Sent before the outcome, so that the next step already has it.
            let _ = myself.cast(PodMessage::Attached(addresses));
            ActionOutcome::Attached(ips)
        }
        Err(error) => failed(&error),
    }
}

async fn create(site: &PodContext, container: &str, attempt: u32, image_id: &str) -> ActionOutcome {
    if let Err(message) = lost_mounts::check(site, container) {
        return ActionOutcome::Failed(ActionFailure { reason: "CreateContainerError", message });
    }
    let (mut spec, events) = match spec::container(site, container, attempt, image_id).await {
        Ok(made) => made,
        Err(failure) => return ActionOutcome::Failed(failure),
    };
    super::report::tell(site, events).await;
    if let Err(message) = super::claims::add_devices(site, &mut spec) {
        return ActionOutcome::Failed(ActionFailure { reason: "CreateContainerConfigError", message });
    }
    let attach_devices = crate::agent::devices::attach::to_container(&site.parts.devices, &site.pod, &mut spec);
    if let Err(message) = Box::pin(attach_devices).await {
        return ActionOutcome::Failed(ActionFailure { reason: "CreateContainerConfigError", message });
    }
    site.parts.puller.note_use(image_id);
    match in_time(site, site.parts.runtime.create(&spec)).await.unwrap_or_else(|| Err(deadline_exceeded())) {
        Ok(()) => ActionOutcome::Created {
            printed_id: site.parts.runtime.printed_id(&spec.id),
            user: super::user::read(site, &spec.id).await,
        },
        Err(Error::SandboxGone(_)) => ActionOutcome::SandboxGone,
        Err(Error::Config(message)) => {
            ActionOutcome::Failed(ActionFailure { reason: "CreateContainerConfigError", message })
        }
        Err(error) => {
            ActionOutcome::Failed(ActionFailure { reason: "CreateContainerError", message: error.to_string() })
        }
    }
}

/// What the pod keeps on the node's disk. Walks through all of it.
pub async fn disk_usage(site: &PodContext) -> Result<DiskUsage, Error> {
    let mut containers = site.parts.runtime.disk_usage(site.uid()).await?;
    let logs = site.parts.logs.disk_usage(&spec::log_directory(site));
    for (container, bytes) in
        logs.map_err(|error| Error::System(format!("cannot measure the size of the logs: {error}")))?
    {
        let sum = containers.entry(container).or_default();
        *sum = sum.saturating_add(bytes);
    }
    Ok(DiskUsage { containers, volumes: site.parts.volumes.disk_usage(site.uid()).await? })
}

async fn remove_sandbox(site: &PodContext) -> ActionOutcome {
    for image in shoal_plan::pod::containers::slots(&site.pod).filter_map(|slot| slot.container.image.as_deref()) {
        if let Ok(Some(image)) = site.parts.runtime.image(image).await {
            site.parts.puller.note_use(&image.id);
        }
    }
    let outcome = done(site.parts.runtime.remove_sandbox(site.uid()).await, "FailedKillPod");
    if outcome != ActionOutcome::Done {
        return outcome;
    }
    // A pod that an earlier release started has no record yet.
    register_logs(site).await;
    crate::agent::deleted_logs::retain(&*site.parts.logs, site.uid(), site.parts.clock.now()).await;
    if let Err(error) = site.parts.logs.remove_pod(&spec::log_directory(site)) {
        tracing::warn!(pod = %site.object.key, %error, "failed to remove the pod's logs");
    }
    outcome
}

/// Waits for a container's end, and reads its last words; `None` where its sandbox is gone with every process in it.
pub async fn wait(site: &PodContext, id: &ContainerId, started_at: Option<Timestamp>) -> Option<Terminated> {
    let exit = loop {
        match site.parts.runtime.wait(id).await {
            Ok(exit) => break exit,
            Err(Error::SandboxGone(_)) => return None,
            Err(Error::NotFound(_)) => {
                return Some(Terminated {
                    started_at,
                    finished_at: site.parts.clock.now(),
                    code: 137,
                    reason: "ContainerStatusUnknown".to_owned(),
                    message: "The container could not be located when the pod was terminated".to_owned(),
                    ..Terminated::default()
                });
            }
            Err(error) => {
                tracing::warn!(pod = %site.object.key, container = id.container, %error, "failed to wait for a container");
                tokio::time::sleep(WAIT_AGAIN_AFTER).await;
            }
        }
    };
    let reason = crate::agent::orphans::reason(&exit);
    Some(Terminated {
        printed_id: site.parts.runtime.printed_id(id),
        started_at,
        finished_at: exit.finished_at,
        code: exit.code,
        signal: None,
        reason: reason.to_owned(),
        message: last_words(site, id, exit.code).await,
    })
}

/// The termination message: the container's own file, else, where it asks so and failed, the end of its log.
pub async fn last_words(site: &PodContext, id: &ContainerId, code: i32) -> String {
    let name = spec::termination_file(&id.container, id.attempt);
    let bytes = site.parts.volumes.read(site.uid(), &name, MAX_MESSAGE_BYTES).await.unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let added = shoal_plan::pod::ephemeral::containers(&site.pod);
    let slot = shoal_plan::pod::containers::all_slots(&site.pod, &added).find(|slot| slot.name() == id.container);
    let policy = slot.and_then(|slot| slot.container.termination_message_policy.as_deref());
    if !text.is_empty() || code == 0 || policy != Some("FallbackToLogsOnError") {
        return text;
    }
    crate::agent::gateway::tail(site, id).await
}
