//! Containers through a containerd daemon, in a namespace of our own.
//!
//! `api.rs` reaches the daemon; `pull.rs` and `content.rs` give it images from registries and archives; `images.rs` finds
//! them again; `containers.rs` makes, starts and looks at containers; `exec.rs` runs further processes;
//! `streams.rs` connects the first one; this file is the
//! [`ContainerRuntime`]. What the daemon has no place for (which pods are here) is a file a pod.

mod api;
mod containers;
mod content;
mod exec;
mod images;
mod pods;
mod pull;
mod sandbox_task;
mod shims;
mod snapshots;
mod streams;
mod task_end;
mod task_setup;
mod user_namespace;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use futures::future::BoxFuture;
use super::assignment::{Assigner, SandboxSettings};
use super::cgroup::pods::{PodGroups, PodUsage, usage_of};
use super::fence::PodFence;
use super::handlers::pause::kill_gvisor;
use super::images::archive::{self, ImageParts};
use super::images::registry::{Registries, Resolution};
use super::oci::HostFacts;
use super::temporary::Temporary;
use super::{
    ContainerId, ContainerRuntime, ContainerSpec, ContainerState, Error, ExecSession, ExecSpec, Exit, Image,
    MachineRoom, PodRuntimeSpec, PullAuth, cgroup, directory, machine, oci, pause,
};
use crate::logs::pump::Pumped;
use api::Api;
use pods::Pods;
use shoal_world::task::spawn_blocking;
use shoal_world::World;
use shoal_model::CollectTree as _;

/// How to reach containerd.
#[derive(Debug, Clone)]
pub struct ContainerdOptions {
    /// The daemon's socket.
    pub socket: PathBuf,
    /// A directory of ours: which pods are here, pipes of execs, downloads.
    pub root: PathBuf,
    /// The node's run directory.
    pub run: PathBuf,
    /// The program whose `log-pump` command writes logs; the running binary in a node.
    pub log_binary: PathBuf,
    /// Control group below the hierarchies' roots for all pods.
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
pub struct Containerd {
    api: Api,
    options: ContainerdOptions,
    pods: Pods,
    fence: PodFence,
    groups: Arc<PodGroups>,
    host: HostFacts,
    assigner: Assigner,
    /// Held while a pod's first container is started, by its ID.
    sandbox_locks: crate::volume::NamedLocks,
    world: World,
}

impl Containerd {
    /// Connects to the daemon.
    ///
    /// # Errors
    /// [`Error::System`] where none answers.
    pub fn connect(
        options: ContainerdOptions,
        world: World,
    ) -> BoxFuture<'static, Result<Arc<dyn ContainerRuntime>, Error>> {
        Box::pin(Self::open_channel(options, world))
    }

    async fn open_channel(options: ContainerdOptions, world: World) -> Result<Arc<dyn ContainerRuntime>, Error> {
        let api = Api::connect(&options.socket, world.clone()).await?;
        api.version().await?;
        api.make_namespace().await?;
        images::remove_unchecked(&api).await?;
        let fence = PodFence::open(&options.run, &options.cgroup_root, &options.log_binary)?;
        let pods = Pods::open(&options.root)?;
        let host = oci::host::read(cgroup::is_v2());
        let known = pods.all()?.into_iter().filter_map(|uid| pods.get(&uid).ok()?);
        let socket = options.socket.clone();
        let launcher = Box::new(move || task_setup::daemon_pid(&socket));
        let assigner = Assigner::new(options.sandboxes.clone(), true, launcher, known.clone());
        let groups = PodGroups::open(&options.cgroup_root, options.memory_bytes, host.processes, known)
            .map_err(|error| pods::system("create the parent cgroup of all pods", &error))?;
        let groups = Arc::new(groups);
        Ok(Arc::new(Self { api, options, pods, fence, groups, host, assigner, sandbox_locks: Default::default(), world }))
    }

    async fn ensure_sandbox_task(&self, sandbox: &PodRuntimeSpec) -> Result<(), Error> {
        let directory = self.pods.directory_of(&sandbox.pod_uid)?;
        sandbox_task::ensure_running(&self.api, &self.sandbox_locks, sandbox, &directory, &self.pod_cgroup(sandbox)).await
    }

    fn pod_cgroup(&self, sandbox: &PodRuntimeSpec) -> PathBuf {
        Path::new("/").join(&self.options.cgroup_root).join(sandbox.cgroup.trim_start_matches('/'))
    }

    fn cgroup_of(&self, spec: &ContainerSpec) -> PathBuf {
        self.cgroups_in(&spec.sandbox)(&spec.id)
    }

    /// Gives the cgroup of any container of the pod.
    fn cgroups_in(&self, sandbox: &PodRuntimeSpec) -> impl Fn(&ContainerId) -> PathBuf + use<> {
        let pod = self.pod_cgroup(sandbox);
        move |id| pod.join(format!("{}.{}", id.container, id.attempt))
    }

    /// A directory for a download or an archive, removed when dropped.
    fn scratch(&self) -> Result<Temporary, Error> {
        pods::scratch(&self.options.root, &*self.world.entropy)
    }
}

#[async_trait]
impl ContainerRuntime for Containerd {
    fn name(&self) -> &'static str {
        "containerd"
    }

    async fn version(&self) -> Result<String, Error> {
        let version = self.api.version().await?;
        Ok(format!("containerd://{}", version.trim_start_matches('v')))
    }

    async fn handlers(&self) -> Vec<shoal_node::handler::HandlerFeatures> {
        self.assigner.handlers()
    }

    fn selinux_problem(&self) -> Option<String> {
        self.assigner.selinux_problem()
    }

    async fn pull(&self, reference: &str, auth: Option<&PullAuth>) -> Result<Image, Error> {
        match self.options.registries.resolve(reference, auth, self.image(reference).await?).await? {
            Resolution::Unchanged(image) => Ok(image),
            Resolution::Remote(remote) => pull::take(&self.api, reference, remote, &self.scratch()?.path).await,
        }
    }

    async fn may_know_registry(&self, reference: &str) -> bool {
        self.options.registries.is_configured(reference).await
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, Error> {
        images::find(&self.api, reference).await
    }

    async fn images(&self) -> Result<Vec<Image>, Error> {
        images::all(&self.api).await
    }

    async fn import(&self, path: &Path) -> Result<Vec<Image>, Error> {
        let scratch = self.scratch()?;
        let (from, to) = (path.to_owned(), scratch.path.clone());
        let mut taken = Vec::new();
        for packed in read_archive(path, move || archive::open(&from, &to)).await? {
            let parts = read_archive(path, move || content::ImageContent::of_parts(packed.parts()?)).await?;
            taken.push(content::take(&self.api, &parts).await?);
        }
        Ok(taken)
    }

    async fn import_parts(&self, parts: ImageParts) -> Result<Image, Error> {
        let read = spawn_blocking(move || content::ImageContent::of_parts(parts)).await;
        let read = read.map_err(|error| Error::System(error.to_string()))?;
        content::take(&self.api, &read.map_err(|error| pods::system("read a layer", &error))?).await
    }

    async fn remove_image(&self, reference: &str) -> Result<(), Error> {
        images::remove(&self.api, reference).await
    }

    async fn image_layers(&self, pod_uid: &str, image_id: &str) -> Result<Option<Vec<PathBuf>>, Error> {
        if let Some(layers) = snapshots::viewed_layers(&self.api, pod_uid, image_id).await? {
            return Ok(Some(layers));
        }
        let image = images::unpacked(&self.api, image_id).await?;
        snapshots::view(&self.api, pod_uid, image_id, &image.snapshot).await.map(Some)
    }

    async fn create_sandbox(&self, spec: &PodRuntimeSpec) -> Result<(), Error> {
        let spec = &self.assigner.assign(spec, self.pods.get(&spec.pod_uid).unwrap_or_default())?;
        let directory = self.pods.directory_of(&spec.pod_uid)?;
        task_setup::prepare_pod(spec, &directory, &self.pod_cgroup(spec), &self.options.log_binary)
            .map_err(|error| pods::system("prepare the handler of a pod", &error))?;
        self.pods.put(spec)?;
        let (groups, added) = (Arc::clone(&self.groups), spec.clone());
        on_groups("create a pod's cgroup", move || groups.add(&added)).await?;
        if spec.share_processes {
            pause::hold(&self.options.log_binary, &self.pod_cgroup(spec), spec.user_namespace.as_ref()).await?;
        }
        self.ensure_sandbox_task(spec).await
    }

    async fn stop_sandbox(&self, pod_uid: &str) -> Result<(), Error> {
        let Some(sandbox) = self.pods.get(pod_uid)? else { return Ok(()) };
        kill_gvisor(&sandbox, &self.pod_cgroup(&sandbox));
        sandbox_task::remove(&self.api, &sandbox, &self.pod_cgroup(&sandbox)).await
    }

    async fn remove_sandbox(&self, pod_uid: &str) -> Result<(), Error> {
        let sandbox = self.pods.get(pod_uid)?;
        sandbox.iter().for_each(|sandbox| kill_gvisor(sandbox, &self.pod_cgroup(sandbox)));
        for container in self.all().await? {
            if container.spec.id.pod_uid == pod_uid {
                self.remove(&container.spec.id).await?;
            }
        }
        // A pod without a sandbox may have the views of image volumes.
        snapshots::remove_of_pod(&self.api, pod_uid).await?;
        if let Some(sandbox) = sandbox {
            sandbox_task::remove(&self.api, &sandbox, &self.pod_cgroup(&sandbox)).await?;
            let (groups, cgroup) = (Arc::clone(&self.groups), self.pod_cgroup(&sandbox));
            let remove = move || cgroup::remove(&cgroup).and_then(|()| groups.forget(&sandbox));
            on_groups("remove a pod's cgroup", remove).await?;
        }
        self.assigner.release(pod_uid);
        self.fence.forget(pod_uid)?;
        self.pods.remove(pod_uid)
    }

    async fn sandboxes(&self) -> Result<Vec<String>, Error> {
        self.pods.all()
    }

    async fn create(&self, spec: &ContainerSpec) -> Result<(), Error> {
        if containers::get(&self.api, &spec.id).await?.is_some() {
            return Ok(());
        }
        let image = images::unpacked(&self.api, &spec.image_id).await?;
        let mut spec = spec.clone();
        let stored = self.pods.get(&spec.id.pod_uid)?;
        spec.sandbox.assigned = stored.ok_or_else(|| Error::SandboxGone(spec.id.pod_uid.clone()))?.assigned;
        // A restarted node adopts a sandbox whose shim has never started. That is not a failure of the container.
        match self.ensure_sandbox_task(&spec.sandbox).await {
            Err(Error::Start(_)) => return Err(Error::SandboxGone(spec.id.pod_uid.clone())),
            outcome => outcome?,
        }
        let cgroups = self.cgroups_in(&spec.sandbox);
        crate::pid_target::resolve(&mut spec, cgroups)?;
        if spec.sandbox.share_processes {
            let shared = pause::namespace(&self.pod_cgroup(&spec.sandbox));
            spec.sandbox.process_namespace = Some(shared.ok_or_else(|| Error::SandboxGone(spec.id.pod_uid.clone()))?);
        }
        let volumes = self.pods.image_volumes(&spec.id)?;
        containers::create(&self.api, &spec, &image, &self.cgroup_of(&spec), &self.host, &volumes).await
    }

    async fn user(&self, id: &ContainerId) -> Option<crate::ProcessUser> {
        oci::user::of_spec(&serde_json::from_slice(&self.container(id).await.ok()?.oci).ok()?)
    }

    async fn start(&self, id: &ContainerId) -> Result<(), Error> {
        let container = self.container(id).await?;
        let cgroup = self.cgroup_of(&container.spec);
        crate::pid_target::verify(&container.spec, self.cgroups_in(&container.spec.sandbox))?;
        let sandbox = &container.spec.sandbox;
        self.ensure_sandbox_task(sandbox).await?;
        // The log pump kills this cgroup when the pod is fenced.
        let fenced = if task_setup::is_sandboxed(sandbox) { self.pod_cgroup(sandbox) } else { cgroup.clone() };
        let output = Pumped {
            log: container.spec.log_path.clone(),
            until: self.pods.held(&id.pod_uid)?,
            cgroup: fenced,
            streams: self.pods.streams(id)?,
            renewed: self.fence.path_of(&id.pod_uid)?,
        };
        let now = self.world.clock.now();
        containers::start(&self.api, &container, &cgroup, (&self.options.log_binary, &output), now).await
    }

    async fn resize(&self, pod_uid: &str, target: &super::ResizeTarget) -> Result<(), Error> {
        let sandbox = self.pods.get(pod_uid)?.ok_or_else(|| Error::SandboxGone(pod_uid.to_owned()))?;
        let path = self.pod_cgroup(&sandbox);
        self.pods.put(&cgroup::resize::pod(Arc::clone(&self.groups), path, sandbox, target.clone()).await?)
    }

    async fn stop(&self, id: &ContainerId) -> Result<(), Error> {
        let container = self.container(id).await?;
        let spec = serde_json::from_slice(&container.oci).unwrap_or_default();
        task_end::signal(&self.api, &container.id, &self.cgroup_of(&container.spec), oci::signal::of_spec(&spec)).await
    }

    async fn signal(&self, id: &ContainerId, signal: i32) -> Result<(), Error> {
        let container = self.container(id).await?;
        task_end::signal(&self.api, &container.id, &self.cgroup_of(&container.spec), signal).await
    }

    async fn wait(&self, id: &ContainerId) -> Result<Exit, Error> {
        let container = self.container(id).await?;
        let cgroup = self.cgroup_of(&container.spec);
        containers::wait(&self.api, &container, &cgroup, &self.world).await
    }

    async fn remove(&self, id: &ContainerId) -> Result<(), Error> {
        let Some(container) = containers::get(&self.api, id).await? else { return Ok(()) };
        let cgroup = self.cgroup_of(&container.spec);
        task_end::end(&self.api, &container.id, &cgroup).await?;
        task_setup::release(&container.spec, &self.pods.streams(id)?).await?;
        directory::remove(&self.pods.streams(id)?)
            .map_err(|error| pods::system("remove a container's streams", &error))?;
        let remove = move || {
            shims::end_leftovers(&container.id);
            cgroup::remove(&cgroup)
        };
        on_groups("remove a container's cgroup", remove).await?;
        // Last: after a crash, the rest is found by it.
        containers::remove(&self.api, &containers::id_of(id)).await
    }

    async fn containers(&self) -> Result<Vec<ContainerState>, Error> {
        let tasks = containers::tasks(&self.api).await?;
        let all = self.all().await?;
        let now = self.world.clock.now();
        Ok(all.into_iter().map(|found| found.state(tasks.get(&found.id), |spec| self.cgroup_of(spec), now)).collect())
    }

    async fn hold(&self, pod_uid: &str, until: Option<Duration>) -> Result<(), Error> {
        self.fence.hold(pod_uid, until, Box::pin(self.pods.hold(pod_uid, until))).await
    }

    async fn disk_usage(&self, pod_uid: &str) -> Result<BTreeMap<String, u64>, Error> {
        let mut usage = BTreeMap::new();
        for container in self.all().await? {
            let id = &container.spec.id;
            if id.pod_uid == pod_uid {
                let bytes = snapshots::disk_usage(&self.api, &container.id).await?;
                let bytes = bytes.saturating_add(self.pods.image_volume_bytes(id).await?);
                let sum: &mut u64 = usage.entry(id.container.clone()).or_default();
                *sum = sum.saturating_add(bytes);
            }
        }
        Ok(usage)
    }

    async fn usage(&self, pod_uid: &str) -> Result<PodUsage, Error> {
        let sandbox = self.pods.get(pod_uid)?;
        Ok(sandbox.map(|sandbox| usage_of(&self.pod_cgroup(&sandbox))).unwrap_or_default())
    }

    async fn stats(&self, detail: super::stats::StatsDetail) -> Result<super::stats::NodeStats, Error> {
        Arc::clone(&self.groups.meter).stats(detail).await
    }

    async fn room(&self) -> MachineRoom {
        cgroup::room(&self.options.cgroup_root, machine::room())
    }

    async fn exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<ExecSession, Error> {
        let container = self.container(id).await?;
        let scratch = self.scratch()?;
        exec::start(&self.api, &container, spec, scratch).await
    }

    async fn attach(&self, id: &ContainerId, spec: &ExecSpec) -> Result<Option<ExecSession>, Error> {
        exec::attach(&self.api, &self.container(id).await?, spec, &self.pods.streams(id)?).await
    }
}

impl Containerd {
    /// The containers of this node's pods: others that use the daemon may have the same namespace.
    async fn all(&self) -> Result<Vec<containers::Found>, Error> {
        let own: BTreeSet<String> = self.pods.all()?.into_iter().collect_tree();
        let mut all = containers::all(&self.api).await?;
        all.retain(|container| own.contains(&container.spec.id.pod_uid));
        Ok(all)
    }

    async fn container(&self, id: &ContainerId) -> Result<containers::Found, Error> {
        let found = containers::get(&self.api, id).await?;
        found.ok_or_else(|| Error::NotFound(format!("container {id}")))
    }
}

/// Reads an archive beside the scheduler's threads.
async fn read_archive<T: Send + 'static>(
    archive: &Path,
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let read = spawn_blocking(work).await.map_err(|error| Error::System(error.to_string()))?;
    read.map_err(|error| Error::System(format!("cannot import {}: {error}", archive.display())))
}

/// Work on control groups waits for processes to go, which blocks.
async fn on_groups(what: &str, work: impl FnOnce() -> std::io::Result<()> + Send + 'static) -> Result<(), Error> {
    let done = spawn_blocking(work).await.map_err(|error| Error::System(error.to_string()))?;
    done.map_err(|error| pods::system(what, &error))
}
