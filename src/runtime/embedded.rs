//! Containers without a daemon: `libcontainer` in a small shim per pod, overlayfs, and an image store of our own.
//!
//! This side holds no state that matters: a pod is a directory (`layout.rs`) with a shim (`crate::shim`) that
//! listens in it, so a restarted node finds everything again by looking. `client.rs` talks to shims, `questions.rs` asks them, `zygote.rs` gets new
//! ones, `bundle.rs` prepares containers, `pull.rs` takes
//! images in, `exec.rs` wires up further processes; this file is the [`ContainerRuntime`].

mod bundle;
mod cgroup_mounts;
mod client;
mod destinations;
mod devices;
mod exec;
mod external;
mod layout;
mod pull;
mod questions;
mod zygote;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;

use super::assignment::{Assigner, SandboxSettings};
use super::cgroup::pods::{PodGroups, PodUsage, usage_of};
use super::fence::PodFence;
use super::images::archive::ImageParts;
use super::images::registry::{Registries, Resolution};
use super::images::store::ImageStore;
use super::oci::HostFacts;
use super::shim::wire::{Reply, Request};
use super::{
    ContainerId, ContainerRuntime, ContainerSpec, ContainerState, Error, ExecSession, ExecSpec, Exit, Image,
    MachineRoom, Phase, PodRuntimeSpec, PullAuth, cgroup, directory, machine, oci, pause,
};
pub(crate) use exec::attach_to_pump;
use layout::{Layout, Prepared};
use shoal_world::task::spawn_blocking;
use shoal_world::World;

/// Where an embedded runtime keeps its things.
#[derive(Debug, Clone)]
pub struct EmbeddedOptions {
    /// Images and what containers write; on a disk.
    pub root: PathBuf,
    /// Sockets and states; best on a `tmpfs`, so that they go with the containers when the machine restarts.
    pub run: PathBuf,
    /// The program whose `shim` command is the shim; the running binary in a node.
    pub shim_binary: PathBuf,
    /// Control group below the hierarchies' roots for all pods, e.g. `shoal`.
    pub cgroup_root: PathBuf,
    /// Most memory of all pods together; 0 for no bound.
    pub memory_bytes: u64,
    /// Registry settings and the state that pulls share.
    pub registries: Arc<Registries>,
    /// RuntimeClass handlers and SELinux.
    pub sandboxes: SandboxSettings,
}

/// The runtime.
#[derive(shoal_model::ThreadSafe)]
pub struct Embedded {
    layout: Layout,
    images: Arc<ImageStore>,
    binary: PathBuf,
    zygote: zygote::Zygote,
    cgroup_root: PathBuf,
    groups: Arc<PodGroups>,
    host: HostFacts,
    assigner: Assigner,
    registries: Arc<Registries>,
    /// When what runs of a pod is killed, by its uid; of pods that must not run twice only.
    held: Mutex<BTreeMap<String, Duration>>,
    fence: PodFence,
    world: World,
}

fn millis(time: &Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// How long a pod's shim may take for what it only has to look up or pass on.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// How long what was killed may take to end: a process that waits for a disk does not hear.
const ENDS_WITHIN: Duration = Duration::from_secs(60);
/// Shims that are asked at the same time.
const QUESTIONS: usize = 32;

impl Embedded {
    /// Opens what is at `options`, and takes up the pods that run there.
    pub fn open(options: EmbeddedOptions, world: World) -> Result<Arc<dyn ContainerRuntime>, Error> {
        let fence = PodFence::open(&options.run, &options.cgroup_root, &options.shim_binary)?;
        let layout = Layout::open(&options.root, &options.run)?;
        let images = Arc::new(ImageStore::open_in_use(&options.root.join("images"), &layout.used_images()?)?);
        layout.retire_layers(&options.root.join("images"))?;
        let binary = options.shim_binary.clone();
        let zygote = zygote::Zygote::new(options.shim_binary, options.cgroup_root.join("shims"));
        let host = super::oci::host::read(cgroup::is_v2());
        let EmbeddedOptions { cgroup_root, memory_bytes, registries, sandboxes, .. } = options;
        let pods = layout.pods()?.into_iter().filter_map(|uid| layout.pod(&uid).ok()?.sandbox().ok()?);
        let assigner = Assigner::new(sandboxes, false, Box::new(|| Ok(std::process::id().cast_signed())), pods.clone());
        let groups = PodGroups::open(&cgroup_root, memory_bytes, host.processes, pods)
            .map_err(|error| layout::system("create the parent cgroup of all pods", &error))?;
        let groups = Arc::new(groups);
        let held = Mutex::default();
        let runtime =
            Self { layout, images, binary, zygote, cgroup_root, groups, host, assigner, registries, held, fence, world };
        Ok(Arc::new(runtime))
    }

    /// The shim of `sandbox` is gone, but not what it has started: that would run unseen for ever.
    async fn bury(&self, sandbox: &PodRuntimeSpec) -> Result<(), Error> {
        let cgroup = self.pod_cgroup(sandbox);
        blocking(move || {
            cgroup::remove(&cgroup).map_err(|error| {
                Error::System(format!("failed to kill the remaining processes of a lost pod: {error}"))
            })
        })
        .await
    }

    fn cgroup_of(&self, spec: &ContainerSpec) -> PathBuf {
        self.pod_cgroup(&spec.sandbox).join(layout::name_of(&spec.id))
    }

    /// Gives the cgroup of any container of the pod.
    fn cgroups_in(&self, sandbox: &PodRuntimeSpec) -> impl Fn(&ContainerId) -> PathBuf + use<> {
        let pod = self.pod_cgroup(sandbox);
        move |id| pod.join(layout::name_of(id))
    }

    fn pod_cgroup(&self, sandbox: &PodRuntimeSpec) -> PathBuf {
        Path::new("/").join(&self.cgroup_root).join(sandbox.cgroup.trim_start_matches('/'))
    }

    fn prepared(&self, id: &ContainerId) -> Result<Prepared, Error> {
        self.layout.pod(&id.pod_uid)?.container(id)?.ok_or_else(|| missing(id))
    }
}

fn missing(id: &ContainerId) -> Error {
    Error::NotFound(format!("container {id}"))
}

fn unexpected(reply: &Reply) -> Error {
    match reply {
        Reply::Failed(reason) => Error::System(reason.clone()),
        other => Error::System(format!("unexpected response from a pod's shim: {other:?}")),
    }
}

/// Runs what blocks (files, mounts, unpacking) beside the scheduler's threads.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Result<T, Error> {
    spawn_blocking(work).await.map_err(|error| Error::System(error.to_string()))?
}

#[async_trait]
impl ContainerRuntime for Embedded {
    fn name(&self) -> &'static str {
        "embedded"
    }

    async fn version(&self) -> Result<String, Error> {
        Ok(format!("embedded://{}", env!("CARGO_PKG_VERSION")))
    }

    async fn handlers(&self) -> Vec<shoal_node::handler::HandlerFeatures> {
        self.assigner.handlers()
    }

    fn selinux_problem(&self) -> Option<String> {
        self.assigner.selinux_problem()
    }

    async fn pull(&self, reference: &str, auth: Option<&PullAuth>) -> Result<Image, Error> {
        match self.registries.resolve(reference, auth, self.image(reference).await?).await? {
            Resolution::Unchanged(image) => Ok(image),
            Resolution::Remote(remote) => pull::take(&self.images, reference, remote).await,
        }
    }

    async fn may_know_registry(&self, reference: &str) -> bool {
        self.registries.is_configured(reference).await
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, Error> {
        Ok(self.images.find(reference).map(|record| record.image()))
    }

    async fn images(&self) -> Result<Vec<Image>, Error> {
        Ok(self.images.images().iter().map(super::images::store::ImageRecord::image).collect())
    }

    async fn import(&self, archive: &Path) -> Result<Vec<Image>, Error> {
        let (images, archive) = (Arc::clone(&self.images), archive.to_owned());
        blocking(move || Ok(images.import(&archive)?.iter().map(super::images::store::ImageRecord::image).collect()))
            .await
    }

    async fn import_parts(&self, parts: ImageParts) -> Result<Image, Error> {
        let images = Arc::clone(&self.images);
        let failed = |error| Error::System(format!("failed to unpack an image: {error}"));
        blocking(move || Ok(images.take(&parts).map_err(failed)??.image())).await
    }

    async fn remove_image(&self, reference: &str) -> Result<(), Error> {
        let (images, reference, layout) = (Arc::clone(&self.images), reference.to_owned(), self.layout.clone());
        blocking(move || {
            let record = images.find(&reference).ok_or_else(|| Error::NotFound(format!("image {reference}")))?;
            // Its layers are what its containers run on.
            let image = record.id.to_string();
            // An ID or a digest removes the image with all its names.
            let removes_image = record.references.len() <= 1 || reference == image || reference.contains('@');
            match layout.user_of(&image)? {
                Some(id) if removes_image => {
                    Err(Error::System(format!("image {reference} is in use by container {id}")))
                }
                _ => images.remove(&reference),
            }
        })
        .await
    }

    async fn image_layers(&self, _: &str, image_id: &str) -> Result<Option<Vec<PathBuf>>, Error> {
        let record = self.images.find(image_id).ok_or_else(|| Error::NotFound(format!("image {image_id}")))?;
        let images = Arc::clone(&self.images);
        let (directory, names) = blocking(move || images.layers(&record)).await?;
        Ok(Some(names.iter().map(|name| directory.join(name)).collect()))
    }

    async fn create_sandbox(&self, spec: &PodRuntimeSpec) -> Result<(), Error> {
        let pod = self.layout.pod(&spec.pod_uid)?;
        let spec = &self.assigner.assign(spec, pod.sandbox().unwrap_or_default())?;
        pod.create(spec)?;
        external::prepare(&pod, spec, &self.pod_cgroup(spec), &self.binary)?;
        let has_shim = client::Connection::open(&pod).await?.is_some();
        if !has_shim {
            self.bury(spec).await?;
            pod.forget_shim()?;
        }
        let (groups, sandbox) = (Arc::clone(&self.groups), spec.clone());
        let made = move || groups.add(&sandbox).map_err(|error| layout::system("create a pod's cgroup", &error));
        blocking(made).await?;
        if spec.share_processes {
            pause::hold(&self.binary, &self.pod_cgroup(spec), spec.user_namespace.as_ref()).await?;
        }
        if !has_shim {
            self.zygote.spawn(&pod.directory).await?;
        }
        Ok(())
    }

    async fn stop_sandbox(&self, pod_uid: &str) -> Result<(), Error> {
        if let Some(sandbox) = self.layout.pod(pod_uid)?.sandbox()? {
            super::handlers::pause::kill_gvisor(&sandbox, &self.pod_cgroup(&sandbox));
        }
        Ok(())
    }

    async fn remove_sandbox(&self, pod_uid: &str) -> Result<(), Error> {
        let pod = self.layout.pod(pod_uid)?;
        self.held.lock().remove(pod_uid);
        let sandbox = pod.sandbox()?;
        // The shim answers when every container has ended; or it was gone already.
        self.ask_within(ENDS_WITHIN, pod_uid, &Request::Stop).await?;
        Box::pin(devices::run_all_poststop(&pod.directory)).await;
        self.assigner.release(pod_uid);
        let sandbox = sandbox.map(|sandbox| (self.pod_cgroup(&sandbox), sandbox));
        let groups = Arc::clone(&self.groups);
        blocking(move || {
            if let Some((cgroup, sandbox)) = sandbox {
                cgroup::remove(&cgroup)
                    .and_then(|()| groups.forget(&sandbox))
                    .map_err(|error| layout::system("remove a pod's cgroup", &error))?;
            }
            pod.remove()
        })
        .await?;
        self.fence.forget(pod_uid)
    }

    async fn sandboxes(&self) -> Result<Vec<String>, Error> {
        let mut living = Vec::new();
        for uid in self.layout.pods()? {
            // One that is too busy to take a connection lives.
            if !matches!(client::Connection::open(&self.layout.pod(&uid)?).await, Ok(None)) {
                living.push(uid);
            }
        }
        Ok(living)
    }

    async fn create(&self, spec: &ContainerSpec) -> Result<(), Error> {
        let record =
            self.images.find(&spec.image_id).ok_or_else(|| Error::NotFound(format!("image {}", spec.image_id)))?;
        let pod = self.layout.pod(&spec.id.pod_uid)?;
        // The volume would be empty if its image was removed before a container used it.
        let mut volumes = spec.mounts.iter().filter_map(|mount| mount.image.as_ref());
        if let Some(volume) = volumes.find(|volume| self.images.find(&volume.image_id).is_none()) {
            let image = &volume.image_id;
            return Err(Error::Create(format!("the image {image} of a volume was removed; recreate the pod")));
        }
        if pod.container(&spec.id)?.is_some() {
            return Ok(());
        }
        if client::Connection::open(&pod).await?.is_none() {
            return Err(Error::SandboxGone(spec.id.pod_uid.clone()));
        }
        let images = Arc::clone(&self.images);
        let (mut spec, host, cgroup) = (spec.clone(), self.host.clone(), self.cgroup_of(spec));
        spec.sandbox.assigned = pod.sandbox()?.ok_or_else(|| Error::SandboxGone(spec.id.pod_uid.clone()))?.assigned;
        let cgroups = self.cgroups_in(&spec.sandbox);
        crate::pid_target::resolve(&mut spec, cgroups)?;
        if spec.sandbox.share_processes {
            let shared = pause::namespace(&self.pod_cgroup(&spec.sandbox));
            spec.sandbox.process_namespace = Some(shared.ok_or_else(|| Error::SandboxGone(spec.id.pod_uid.clone()))?);
        }
        blocking(move || {
            let (layers, names) = images.layers(&record)?;
            bundle::prepare(&pod, &spec, &record.config, (&layers, names), &cgroup, host)
        })
        .await
    }

    async fn user(&self, id: &ContainerId) -> Option<crate::ProcessUser> {
        oci::user::of_spec(&self.prepared(id).ok()?.process_configuration().ok()?)
    }

    async fn start(&self, id: &ContainerId) -> Result<(), Error> {
        let prepared = self.prepared(id)?;
        crate::pid_target::verify(&prepared.spec, self.cgroups_in(&prepared.spec.sandbox))?;
        let mut start = prepared.start_request()?;
        start.until_ms = self.held.lock().get(&id.pod_uid).map(millis);
        match self.ask(&id.pod_uid, &Request::Start(Box::new(start))).await? {
            Some(Reply::Done | Reply::Running(_)) => Ok(()),
            Some(Reply::Failed(reason)) => Err(Error::Start(reason)),
            Some(other) => Err(unexpected(&other)),
            None => Err(Error::SandboxGone(id.pod_uid.clone())),
        }
    }

    async fn resize(&self, pod_uid: &str, target: &super::ResizeTarget) -> Result<(), Error> {
        let pod = self.layout.pod(pod_uid)?;
        let sandbox = pod.sandbox()?.ok_or_else(|| Error::SandboxGone(pod_uid.to_owned()))?;
        let path = self.pod_cgroup(&sandbox);
        pod.create(&cgroup::resize::pod(Arc::clone(&self.groups), path, sandbox, target.clone()).await?)
    }

    async fn stop(&self, id: &ContainerId) -> Result<(), Error> {
        let signal = oci::signal::of_spec(&self.prepared(id)?.configuration()?);
        self.signal(id, signal).await
    }

    async fn signal(&self, id: &ContainerId, signal: i32) -> Result<(), Error> {
        let prepared = self.prepared(id)?;
        if external::signal(&self.layout.pod(&id.pod_uid)?, &prepared, signal).await {
            return Ok(());
        }
        let request = Request::Signal { container: prepared.name, signal };
        match self.ask_within(ANSWERS_WITHIN, &id.pod_uid, &request).await? {
            Some(Reply::Done | Reply::Unknown) | None => Ok(()),
            Some(other) => Err(unexpected(&other)),
        }
    }

    async fn wait(&self, id: &ContainerId) -> Result<Exit, Error> {
        let prepared = self.prepared(id)?;
        match self.ask(&id.pod_uid, &Request::Wait { container: prepared.name.clone() }).await? {
            Some(Reply::Exited(exit)) => {
                Box::pin(devices::run_poststop(&prepared.directory)).await;
                external::delete(&self.layout.pod(&id.pod_uid)?, &prepared).await;
                Ok(exit)
            }
            Some(Reply::Unknown) => Err(Error::Start(format!("container {id} was never started"))),
            Some(other) => Err(unexpected(&other)),
            None => {
                if let Phase::Exited { exit, .. } = prepared.last_phase() {
                    Ok(exit)
                } else {
                    self.bury(&prepared.spec.sandbox).await?;
                    self.without_shim(&prepared);
                    Err(Error::SandboxGone(id.pod_uid.clone()))
                }
            }
        }
    }

    async fn remove(&self, id: &ContainerId) -> Result<(), Error> {
        let Some(prepared) = self.layout.pod(&id.pod_uid)?.container(id)? else { return Ok(()) };
        self.signal(id, nix::libc::SIGKILL).await?;
        let container = prepared.name.clone();
        // The end of the first process takes the others of its PID namespace with it.
        self.ask_within(ENDS_WITHIN, &id.pod_uid, &Request::Wait { container: container.clone() }).await?;
        self.ask_within(ANSWERS_WITHIN, &id.pod_uid, &Request::Forget { container }).await?;
        Box::pin(devices::run_poststop(&prepared.directory)).await;
        external::delete(&self.layout.pod(&id.pod_uid)?, &prepared).await;
        let cgroup = self.cgroup_of(&prepared.spec);
        blocking(move || {
            cgroup::remove(&cgroup)
                .map_err(|error| Error::System(format!("cannot remove a container's cgroup: {error}")))?;
            prepared.remove()
        })
        .await
    }

    async fn containers(&self) -> Result<Vec<ContainerState>, Error> {
        let pods = stream::iter(self.layout.pods()?).map(|uid| async move { self.pod_containers(&uid).await });
        pods.buffered(QUESTIONS).try_concat().await
    }

    async fn pod_containers(&self, pod_uid: &str) -> Result<Vec<ContainerState>, Error> {
        let known = self.known(pod_uid).await?;
        let containers = self.layout.pod(pod_uid)?.containers()?.into_iter();
        let state = |prepared: Prepared| ContainerState {
            id: prepared.spec.id.clone(),
            printed_id: format!("embedded://{}.{}", prepared.spec.id.pod_uid, prepared.name),
            image_id: prepared.spec.image_id.clone(),
            phase: self.phase(&prepared, &known),
            labels: prepared.spec.labels.clone(),
        };
        Ok(containers.map(state).collect())
    }

    async fn hold(&self, pod_uid: &str, until: Option<Duration>) -> Result<(), Error> {
        // What has no shim yet is started with it.
        match until {
            Some(until) => drop(self.held.lock().insert(pod_uid.to_owned(), until)),
            None => drop(self.held.lock().remove(pod_uid)),
        }
        let within_ms = until.map(|until| millis(&until.saturating_sub(self.uptime())));
        let request = Request::Hold { within_ms, until_ms: until.as_ref().map(millis) };
        let copy = async {
            // The fence limits the wait for a renewal.
            let patience = if until.is_some() { ENDS_WITHIN } else { ANSWERS_WITHIN };
            match self.ask_within(patience, pod_uid, &request).await? {
                Some(Reply::Done) | None => Ok(()),
                Some(other) => Err(unexpected(&other)),
            }
        };
        self.fence.hold(pod_uid, until, Box::pin(copy)).await
    }

    async fn disk_usage(&self, pod_uid: &str) -> Result<BTreeMap<String, u64>, Error> {
        let mut usage = BTreeMap::new();
        for (container, path) in self.layout.pod(pod_uid)?.written()? {
            let bytes = directory::disk_usage(path)
                .await
                .map_err(|e| layout::system("measure a container's disk usage", &e))?;
            let sum: &mut u64 = usage.entry(container).or_default();
            *sum = sum.saturating_add(bytes);
        }
        Ok(usage)
    }

    async fn usage(&self, pod_uid: &str) -> Result<PodUsage, Error> {
        let sandbox = self.layout.pod(pod_uid)?.sandbox()?;
        Ok(sandbox.map(|sandbox| usage_of(&self.pod_cgroup(&sandbox))).unwrap_or_default())
    }

    async fn stats(&self, detail: super::stats::StatsDetail) -> Result<super::stats::NodeStats, Error> {
        Arc::clone(&self.groups.meter).stats(detail).await
    }

    async fn room(&self) -> MachineRoom {
        cgroup::room(&self.cgroup_root, machine::room())
    }

    async fn exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<ExecSession, Error> {
        let prepared = self.prepared(id)?;
        let pod = self.layout.pod(&id.pod_uid)?;
        let connection = client::Connection::open(&pod).await?;
        let connection = connection.ok_or_else(|| Error::SandboxGone(id.pod_uid.clone()))?;
        exec::start(connection, prepared.name, spec).await
    }

    async fn attach(&self, id: &ContainerId, spec: &ExecSpec) -> Result<Option<ExecSession>, Error> {
        let prepared = self.prepared(id)?;
        let connection = client::Connection::open(&self.layout.pod(&id.pod_uid)?).await?;
        let connection = connection.ok_or_else(|| Error::SandboxGone(id.pod_uid.clone()))?;
        exec::attach(connection, prepared.name, spec).await.map(Some)
    }
}
