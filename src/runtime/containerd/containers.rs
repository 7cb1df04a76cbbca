//! Containers and their tasks (what the daemon calls a container's processes).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use containerd_client::services::v1::container::Runtime;
use containerd_client::services::v1::{
    Container, CreateContainerRequest, CreateTaskRequest, DeleteContainerRequest, GetContainerRequest,
    ListContainersRequest, ListTasksRequest, StartRequest, UpdateContainerRequest, WaitRequest,
};
use containerd_client::tonic::Code;
use containerd_client::types::Mount;
use containerd_client::types::v1::{Process, Status as TaskStatus};
use prost_types::Any;

use super::api::{Api, SNAPSHOTTER, found, leased, made, request, system};
use super::images::Unpacked;
use super::snapshots::{self, layers, mounts};
use super::streams::TaskStreams;
use super::task_end::{SIGKILL, remove_task, signal};
use super::task_setup;
use crate::logs::pump::Pumped;
use crate::logs::reader::settled;
use crate::oci::user::Database;
use crate::oci::{self, HostFacts};
use crate::{ContainerId, ContainerSpec, ContainerState, Error, Exit, Phase, cgroup};
use shoal_model::{CollectTree as _, Timestamp};
use shoal_world::task::spawn_blocking;
use shoal_world::World;

/// The daemon's own limit for ids.
const ID_BYTES: usize = 76;
/// The runtime that the daemon starts.
const RUNC: &str = "io.containerd.runc.v2";
/// How the daemon knows a runtime spec.
pub(super) const SPEC_TYPE: &str = "types.containerd.io/opencontainers/runtime-spec/1/Spec";
/// Extension of a container: what it was asked for with.
const EXTENSION: &str = "shoal.local/container";
/// Label: when the container was started, in microseconds since 1970.
const LABEL_STARTED: &str = "shoal.local/started";
/// Label: how it ended, JSON.
const LABEL_EXIT: &str = "shoal.local/exit";
/// Exit code of a container whose end nobody saw: its task is gone.
const UNSEEN: i32 = 137;
/// Between two attempts to wait, where the daemon is away.
const WAIT_PAUSE: Duration = Duration::from_millis(250);
/// How long the end of the output may come after the end of the container.
const LOG_PATIENCE: Duration = Duration::from_secs(1);
/// Attempts before waiting fails: the daemon may be restarted.
const WAIT_ATTEMPTS: u32 = 120;

/// A container that the daemon has.
pub(super) struct Found {
    pub(super) id: String,
    pub(super) spec: ContainerSpec,
    /// The OCI spec, JSON.
    pub(super) oci: Vec<u8>,
    started: Option<Timestamp>,
    exit: Option<Exit>,
}

/// The id in the daemon: as short as it must be, unique, made of the characters that are allowed.
pub(super) fn id_of(id: &ContainerId) -> String {
    let plain = id.to_string();
    if plain.len() <= ID_BYTES {
        return plain;
    }
    crate::images::digest::Digest::of(plain.as_bytes()).hex()
}

pub(super) async fn get(api: &Api, id: &ContainerId) -> Result<Option<Found>, Error> {
    let answer = api.containers().get(request(GetContainerRequest { id: id_of(id) })).await;
    match found(answer, "find a container")?.and_then(|answer| answer.into_inner().container) {
        Some(raw) => Found::read(raw),
        None => Ok(None),
    }
}

pub(super) async fn all(api: &Api) -> Result<Vec<Found>, Error> {
    let answer = api.containers().list(request(ListContainersRequest::default())).await;
    let raw = answer.map_err(|status| system("list containers", &status))?.into_inner().containers;
    raw.into_iter().filter_map(|raw| Found::read(raw).transpose()).collect()
}

/// Tasks by the ids of their containers.
pub(super) async fn tasks(api: &Api) -> Result<BTreeMap<String, Process>, Error> {
    let answer = api.tasks().list(request(ListTasksRequest::default())).await;
    let tasks = answer.map_err(|status| system("list tasks", &status))?.into_inner().tasks;
    Ok(tasks.into_iter().map(|task| (task.id.clone(), task)).collect_tree())
}

impl Found {
    /// `None` for containers that are not ours.
    fn read(raw: Container) -> Result<Option<Self>, Error> {
        let Some(extension) = raw.extensions.get(EXTENSION) else { return Ok(None) };
        let spec = serde_json::from_slice(&extension.value)
            .map_err(|error| Error::System(format!("container {} has an invalid spec: {error}", raw.id)))?;
        let started = raw.labels.get(LABEL_STARTED).and_then(|at| at.parse().ok()).map(Timestamp);
        let oci = raw.spec.as_ref().map(|spec| spec.value.clone()).unwrap_or_default();
        let exit = raw.labels.get(LABEL_EXIT).and_then(|exit| serde_json::from_str(exit).ok());
        Ok(Some(Self { id: raw.id, spec, oci, started, exit }))
    }

    pub(super) fn state(
        &self,
        task: Option<&Process>,
        cgroup: impl Fn(&ContainerSpec) -> PathBuf,
        now: Timestamp,
    ) -> ContainerState {
        ContainerState {
            id: self.spec.id.clone(),
            printed_id: format!("containerd://{}", self.id),
            image_id: self.spec.image_id.clone(),
            phase: self.phase(task, &cgroup(&self.spec), now),
            labels: self.spec.labels.clone(),
        }
    }

    fn phase(&self, task: Option<&Process>, cgroup: &Path, now: Timestamp) -> Phase {
        if let Some(exit) = &self.exit {
            return Phase::Exited { started_at: self.started, exit: exit.clone() };
        }
        match (task.map(|task| (task.status(), task)), self.started) {
            (Some((TaskStatus::Stopped, task)), started_at) => {
                let exit = exit(task.exit_status, task.exited_at, cgroup, now);
                Phase::Exited { started_at, exit }
            }
            (Some((TaskStatus::Created | TaskStatus::Unknown, _)), _) | (None, None) => Phase::Created,
            (Some(_), started_at) => Phase::Running { started_at: started_at.unwrap_or(now) },
            (None, started_at) => Phase::Exited { started_at, exit: unseen(now) },
        }
    }
}

fn exit(status: u32, at: Option<prost_types::Timestamp>, cgroup: &Path, now: Timestamp) -> Exit {
    let code = i32::try_from(status).unwrap_or(UNSEEN);
    let finished_at = at.map_or(now, |at| Timestamp(at.seconds * 1_000_000 + i64::from(at.nanos) / 1_000));
    // The daemon tells only the code; shells and runtimes agree on what codes beyond 128 mean.
    let signal = (code > 128 && code <= 128 + 64).then_some(code - 128);
    Exit { code, signal, oom_killed: code != 0 && cgroup::oom_kills(cgroup) > 0, finished_at }
}

fn unseen(now: Timestamp) -> Exit {
    Exit { code: UNSEEN, signal: None, oom_killed: false, finished_at: now }
}

/// Makes the container and its snapshot.
pub(super) async fn create(
    api: &Api,
    spec: &ContainerSpec,
    image: &Unpacked,
    cgroup: &Path,
    host: &HostFacts,
    volumes: &Path,
) -> Result<(), Error> {
    let lease = api.lease().await?;
    let id = id_of(&spec.id);
    let made_it = async {
        snapshots::prepare(api, &id, &image.snapshot, &spec.id.pod_uid, &lease).await?;
        let mounts = mounts(api, &id).await?;
        let spec = with_image_volumes(spec, image, &mounts, volumes).await?;
        let container = describe(&id, &spec, image, &mounts, cgroup, host)?;
        let container = task_setup::adapt(container, &spec, volumes.parent().unwrap_or(volumes)).await?;
        let create = CreateContainerRequest { container: Some(container) };
        made(api.containers().create(leased(create, &lease)).await, "create a container")
    };
    let result = made_it.await;
    if result.is_err() {
        snapshots::remove(api, &id).await?;
    }
    api.release(lease).await;
    result
}

/// Creates the image's volumes below `directory` and returns the spec with their mounts.
async fn with_image_volumes(
    spec: &ContainerSpec,
    image: &Unpacked,
    mounts: &[Mount],
    directory: &Path,
) -> Result<ContainerSpec, Error> {
    let mut spec = spec.clone();
    let config = image.config.clone();
    let layers = layers(mounts);
    let directory = directory.to_owned();
    let add = move || {
        oci::volumes::fill(&spec.mounts, &spec.security.copy_up, &layers, &directory)?;
        oci::volumes::add(&mut spec.mounts, &config, &layers, &directory).map(|()| spec)
    };
    spawn_blocking(add).await.map_err(|error| Error::System(error.to_string()))?
}

fn describe(
    id: &str,
    spec: &ContainerSpec,
    image: &Unpacked,
    mounts: &[Mount],
    cgroup: &Path,
    host: &HostFacts,
) -> Result<Container, Error> {
    let image_user = image.config.user.as_deref().unwrap_or_default();
    let user = Database::read(&layers(mounts)).resolve(image_user, &spec.security)?;
    let mut host = host.clone();
    if spec.security.privileged {
        host.devices = oci::host::devices();
    }
    let oci = oci::spec(spec, &image.config, &user, "rootfs", &cgroup.to_string_lossy(), &host)?.to_json()?;
    let json = |value: &serde_json::Value| value.to_string().into_bytes();
    let asked = serde_json::to_vec(spec).map_err(|error| Error::System(error.to_string()))?;
    Ok(Container {
        id: id.to_owned(),
        image: image.name.clone(),
        runtime: Some(Runtime { name: RUNC.to_owned(), options: None }),
        spec: Some(Any { type_url: SPEC_TYPE.to_owned(), value: json(&oci) }),
        snapshotter: SNAPSHOTTER.to_owned(),
        snapshot_key: id.to_owned(),
        extensions: [(EXTENSION.to_owned(), Any { type_url: EXTENSION.to_owned(), value: asked })].into(),
        ..Container::default()
    })
}

/// Makes the container's task and starts it. Where that fails, no task is left.
pub(super) async fn start(
    api: &Api,
    container: &Found,
    cgroup: &Path,
    (pump, pumped): (&Path, &Pumped),
    now: Timestamp,
) -> Result<(), Error> {
    let task = tasks(api).await?.remove(&container.id);
    if container.exit.is_some() || task.as_ref().is_some_and(|task| task.status() != TaskStatus::Created) {
        return Ok(());
    }
    set_label(api, &container.id, LABEL_STARTED, now.0.to_string()).await?;
    let started = async {
        if task.is_none() {
            let streams = TaskStreams::open(pump, pumped, container.spec.stdin).await?;
            create_task(api, container, &streams, &pumped.streams).await?;
        }
        let start = StartRequest { container_id: container.id.clone(), exec_id: String::new() };
        api.tasks().start(request(start)).await.map(drop).map_err(|status| refused(&status))
    };
    let result = started.await;
    if result.is_err() {
        // Where only the answer was lost, it would run beside its successor.
        let _ = signal(api, &container.id, cgroup, SIGKILL.cast_signed()).await;
        let _ = remove_task(api, &container.id, cgroup).await;
        set_label(api, &container.id, LABEL_STARTED, String::new()).await?;
    }
    result
}

async fn create_task(api: &Api, container: &Found, streams: &TaskStreams, directory: &Path) -> Result<(), Error> {
    let rootfs = mounts(api, &container.id).await?;
    let create = CreateTaskRequest {
        container_id: container.id.clone(),
        rootfs: task_setup::rootfs(rootfs, &container.spec, &container.oci, directory).await?,
        stdin: streams.stdin.clone(),
        stdout: streams.stdout.clone(),
        // A terminal has one output.
        stderr: if container.spec.tty { String::new() } else { streams.stderr.clone() },
        terminal: container.spec.tty,
        ..CreateTaskRequest::default()
    };
    let created = api.tasks().create(request(create)).await;
    let pid = created.as_ref().ok().map(|response| response.get_ref().pid);
    task_setup::finish(&container.spec, &container.oci, directory, pid).await?;
    match created {
        Err(status) if status.code() != Code::AlreadyExists => Err(refused(&status)),
        _ => Ok(()),
    }
}

/// Failures of the program, in the daemon's words without its wrapping.
pub(super) fn refused(status: &containerd_client::tonic::Status) -> Error {
    let text = status.message();
    let at = text.find("unable to start container process").or_else(|| text.find("exec: "));
    let text = at.and_then(|at| text.get(at..)).unwrap_or(text);
    Error::Start(text.trim_end_matches(": unknown").to_owned())
}

/// Sets one label; an empty one counts as none.
async fn set_label(api: &Api, id: &str, label: &str, value: String) -> Result<(), Error> {
    let labels = [(label.to_owned(), value)].into();
    let container = Some(Container { id: id.to_owned(), labels, ..Container::default() });
    let update_mask = Some(prost_types::FieldMask { paths: vec![format!("labels.{label}")] });
    let updated = api.containers().update(request(UpdateContainerRequest { container, update_mask })).await;
    found(updated, "record the state of a container").map(drop)
}

/// Waits for the end, over restarts of the daemon.
pub(super) async fn wait(api: &Api, container: &Found, cgroup: &Path, world: &World) -> Result<Exit, Error> {
    let mut attempts = 0;
    loop {
        if let Some(exit) = &container.exit {
            return Ok(exit.clone());
        }
        let wait = WaitRequest { container_id: container.id.clone(), exec_id: String::new() };
        match api.tasks().wait(request(wait)).await {
            Ok(answer) => {
                let answer = answer.into_inner();
                let exit = exit(answer.exit_status, answer.exited_at, cgroup, world.clock.now());
                return conclude(api, container, cgroup, exit).await;
            }
            Err(status) if status.code() == Code::NotFound => return without_task(api, container, cgroup, world).await,
            Err(status) if attempts == WAIT_ATTEMPTS => return Err(system("wait for a container", &status)),
            Err(_) => attempts += 1,
        }
        tokio::time::sleep(WAIT_PAUSE).await;
    }
}

/// Notes the end and lets go of the task: only that closes the pipe of the log, whose last words count too, and ends the
/// daemon's shim.
async fn conclude(api: &Api, container: &Found, cgroup: &Path, exit: Exit) -> Result<Exit, Error> {
    let text = serde_json::to_string(&exit).map_err(|error| Error::System(error.to_string()))?;
    set_label(api, &container.id, LABEL_EXIT, text).await?;
    remove_task(api, &container.id, cgroup).await?;
    settled(&container.spec.log_path, LOG_PATIENCE).await;
    Ok(exit)
}

/// Its end was noted, or nobody saw it, or it never began.
async fn without_task(api: &Api, container: &Found, cgroup: &Path, world: &World) -> Result<Exit, Error> {
    let now = get(api, &container.spec.id).await?;
    let now = now.ok_or_else(|| Error::NotFound(format!("container {}", container.spec.id)))?;
    match (now.exit, now.started) {
        (Some(exit), _) => Ok(exit),
        (None, Some(_)) => conclude(api, container, cgroup, unseen(world.clock.now())).await,
        (None, None) => Err(Error::Start(format!("container {} was never started", container.spec.id))),
    }
}

/// Removes a container without a task, and its snapshot.
pub(super) async fn remove(api: &Api, id: &str) -> Result<(), Error> {
    let delete = DeleteContainerRequest { id: id.to_owned() };
    found(api.containers().delete(request(delete)).await, "remove a container")?;
    snapshots::remove(api, id).await
}
