//! Containers through any runtime that serves the Container Runtime Interface, such as CRI-O.
//!
//! The runtime holds the state of sandboxes and containers; the node finds its own by `labels`. The node keeps the pods'
//! cgroups, their network and their fencing deadlines, so those work while the runtime is down.
//!
//! - `client`, `messages`: the gRPC calls. `profile` reads the runtime's health and features.
//! - `config`: translates specs into CRI's configurations.
//! - `sandboxes`, `containers`, `resize`: the lifecycle. `records` are the node's own files about it.
//! - `cni`: Shoal's CNI plugin.
//! - `exec`, `spdy`, `process`: exec and attach, and the host processes of containers.
//! - `images`, `image_names`, `import`: pulls, and imports through a registry on loopback.
//! - `guard`: fencing. `command` is the entry point of the guard and the other helper processes.

mod client;
mod cni;
pub(crate) mod command;
mod config;
mod containers;
mod exec;
mod exec_sync;
mod guard;
mod image_names;
mod images;
mod import;
mod labels;
mod messages;
mod process;
mod profile;
mod records;
mod resize;
mod sandboxes;
mod spdy;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;

use crate::cgroup::pods::{PodGroups, PodUsage};
use crate::fence::PodFence;
use crate::images::archive::ImageParts;
use crate::images::registry::Registries;
use crate::logs::external::ExternalLog;
use crate::oci::HostFacts;
use crate::stats::{NodeStats, StatsDetail};
use crate::{
    ContainerId, ContainerRuntime, ContainerSpec, ContainerState, Error, ExecSession, ExecSpec, Exit, Image,
    MachineRoom, Phase, PodNetwork, PodRuntimeSpec, PullAuth, ResizeTarget, cgroup, machine, netns, oci, seccomp,
};
use client::{CallError, CriClient, io_failure};
use cni::files::CniFiles;
use config::ContainerInputs;
use containers::{Containers, ListedContainer};
use exec::StreamSessions;
use images::CriImages;
use labels::OwnerLabel;
use messages::containers::{CREATED, CreateContainerRequest, EXITED};
use messages::runtime::TextResponse;
use messages::sandboxes::{PodSandbox, SANDBOX_READY};
use profile::RuntimeProfile;
use records::{CriPodRecord, PodRecords};
use sandboxes::Sandboxes;
use shoal_model::{CollectTree as _, SharedSort as _};
use shoal_node::handler::HandlerFeatures;

/// Status calls that are in flight while containers are listed.
const PARALLEL_STATUS_CALLS: usize = 8;

/// The `cri` settings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CriSettings {
    pub socket: PathBuf,
    /// The directory from which the runtime reads CNI configurations.
    pub cni_config_dir: PathBuf,
    /// A directory in which the runtime looks for CNI plugins.
    pub cni_plugin_dir: PathBuf,
    /// The loopback port from which the runtime pulls imported images.
    pub import_port: u16,
}

#[derive(Debug, Clone)]
pub struct CriOptions {
    pub settings: CriSettings,
    /// A directory that survives a reboot.
    pub root: PathBuf,
    /// The node's run directory.
    pub run: PathBuf,
    /// The program whose `cri` command runs the helper processes; the running binary in a node.
    pub binary: PathBuf,
    /// The programs of the toolbox image, whose layer the sandbox image shares.
    pub programs: &'static [&'static str],
    /// The parent cgroup of all pods.
    pub cgroup_root: PathBuf,
    /// The memory limit of all pods together; 0 for none.
    pub memory_bytes: u64,
    /// The node's registry credentials.
    pub registries: Arc<Registries>,
}

/// The findings of [`CriOptions::diagnose`] for a runtime that can run pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CriDiagnosis {
    /// Such as `cri-o://1.36.0`.
    pub version: String,
    /// Something that may fail, and the remedy.
    pub warning: Option<String>,
}

/// The runtime.
#[derive(shoal_model::ThreadSafe)]
pub struct CriRuntime {
    options: CriOptions,
    client: CriClient,
    host: HostFacts,
    sandboxes: Sandboxes,
    containers: Containers,
    images: CriImages,
    sessions: StreamSessions,
    fence: PodFence,
    /// The last profile that was read.
    profile: Mutex<Option<Arc<RuntimeProfile>>>,
    network: OnceLock<Arc<dyn PodNetwork>>,
}

impl CriOptions {
    /// Fails if the socket does not serve CRI.
    pub async fn probe(&self) -> Result<(), Error> {
        RuntimeProfile::read(&self.client()).await.map(drop)
    }

    /// Checks the runtime's configuration, and changes nothing.
    pub async fn diagnose(&self) -> Result<CriDiagnosis, Error> {
        let profile = RuntimeProfile::read(&self.client()).await?;
        if let Some(fault) = profile.runtime_fault.clone().or_else(|| self.cni_files().check().err()) {
            return Err(Error::System(fault));
        }
        let ignored = self.cni_files().foreign_configs().map_err(Error::System)?;
        let own_image = images::sandbox_image(self.settings.import_port);
        let warning = match &profile.sandbox_image {
            _ if !ignored.is_empty() => Some(format!(
                "the runtime ignores {}, because Shoal's CNI configuration comes first",
                ignored.join(", ")
            )),
            Some(image) if *image != own_image && !images::exists(&self.client(), image).await? => Some(format!(
                "the runtime has to pull its sandbox image {image}; without a registry, set that image to {own_image}"
            )),
            _ => None,
        };
        Ok(CriDiagnosis { version: profile.label(), warning })
    }

    fn client(&self) -> CriClient {
        CriClient { socket: self.settings.socket.clone() }
    }

    fn cni_files(&self) -> CniFiles {
        CniFiles {
            config_dir: self.settings.cni_config_dir.clone(),
            plugin_dir: self.settings.cni_plugin_dir.clone(),
            binary: self.binary.clone(),
            run: std::path::absolute(&self.run).unwrap_or_else(|_| self.run.clone()),
        }
    }
}

impl CriRuntime {
    /// Does not contact the runtime: a node has to start while its runtime is down.
    pub fn open(options: CriOptions) -> Result<Arc<dyn ContainerRuntime>, Error> {
        let root = options.root.join("cri");
        netns::private_dir(&root)?;
        let client = options.client();
        let records = PodRecords::in_run_directory(&options.run);
        let host = oci::host::read(cgroup::is_v2());
        let known = records.uids().into_iter().filter_map(|uid| Some(records.get(&uid).ok()??.spec));
        let groups = PodGroups::open(&options.cgroup_root, options.memory_bytes, host.processes, known);
        let groups = Arc::new(groups.map_err(|error| io_failure("create the parent cgroup of all pods", &error))?);
        let owner = OwnerLabel(options.cgroup_root.to_string_lossy().into_owned());
        let cgroup_root = Path::new("/").join(&options.cgroup_root);
        Ok(Arc::new(Self {
            containers: Containers { client: client.clone(), owner: owner.clone(), meter: Arc::clone(&groups.meter) },
            sandboxes: Sandboxes { client: client.clone(), owner, records, groups, cgroup_root },
            images: CriImages::new(client.clone(), options.registries.clone(), &root, options.settings.import_port),
            sessions: StreamSessions::new(client.clone()),
            fence: PodFence::open(&options.run, &options.cgroup_root, &options.binary)?,
            profile: Mutex::default(),
            network: OnceLock::new(),
            options,
            client,
            host,
        }))
    }

    async fn read_profile(&self) -> Result<Arc<RuntimeProfile>, Error> {
        let profile = Arc::new(RuntimeProfile::read(&self.client).await?);
        *self.profile.lock() = Some(Arc::clone(&profile));
        Ok(profile)
    }

    async fn profile(&self) -> Result<Arc<RuntimeProfile>, Error> {
        let known = self.profile.lock().clone();
        match known {
            Some(profile) => Ok(profile),
            None => self.read_profile().await,
        }
    }

    fn record(&self, pod_uid: &str) -> Result<CriPodRecord, Error> {
        self.sandboxes.records.get(pod_uid)?.ok_or_else(|| Error::SandboxGone(pod_uid.to_owned()))
    }

    /// Stops a pod's former sandboxes. One that has containers is kept, because it holds their exit codes.
    async fn retire(&self, pod_uid: &str, former: &[PodSandbox]) -> Result<(), Error> {
        for sandbox in former {
            let containers = self.containers.list(Some(pod_uid)).await?;
            if containers.iter().any(|container| container.listed.pod_sandbox_id == sandbox.id) {
                self.sandboxes.stop(sandbox).await?;
            } else {
                self.sandboxes.delete(sandbox).await?;
            }
        }
        Ok(())
    }

    async fn create_request(
        &self,
        spec: &ContainerSpec,
        sandbox: &PodSandbox,
        mut record: CriPodRecord,
    ) -> Result<CreateContainerRequest, Error> {
        let image = self.images.find(&spec.image_id).await?;
        let image = image.ok_or_else(|| Error::NotFound(format!("image {}", spec.image_id)))?;
        self.profile().await?.check_container(spec, record.spec.handler.as_deref().unwrap_or_default())?;
        let pid_target = match &spec.pid_target {
            Some(target) => Some(self.containers.get(target).await?.id),
            None => None,
        };
        ExternalLog::prepare(&spec.log_path).map_err(|error| io_failure("create a log directory", &error))?;
        let log_directory = spec.log_path.ancestors().nth(2).unwrap_or(Path::new("/"));
        let seccomp_file = self.write_seccomp_profile(spec)?;
        let inputs = ContainerInputs {
            owner: &self.sandboxes.owner,
            host: &self.host,
            image: &image,
            seccomp_file: seccomp_file.as_deref(),
            pid_target: pid_target.as_deref(),
            log_path: spec.log_path.strip_prefix(log_directory).unwrap_or(&spec.log_path),
        };
        // An ephemeral container can be privileged in a pod that was not.
        record.spec.security.privileged |= spec.security.privileged;
        let mut sandbox_config = config::sandbox(&record, sandboxes::attempt_of(sandbox), &self.sandboxes.owner);
        // Only here: if a new sandbox names the directory, CRI-O puts a file of its own among the containers' logs.
        sandbox_config.log_directory = log_directory.to_string_lossy().into_owned();
        Ok(CreateContainerRequest {
            pod_sandbox_id: sandbox.id.clone(),
            config: Some(config::container(spec, &inputs)?),
            sandbox_config: Some(sandbox_config),
        })
    }

    /// `RuntimeDefault` is Shoal's profile here too, so that a pod is confined alike on all nodes of a cluster.
    fn write_seccomp_profile(&self, spec: &ContainerSpec) -> Result<Option<PathBuf>, Error> {
        let failed = |error: &dyn std::fmt::Display| io_failure("build a seccomp profile", error);
        let profile = match &spec.security.seccomp_profile {
            Some(text) => text.clone(),
            None if spec.security.seccomp => {
                let profile = seccomp::default_profile(&oci::capabilities(spec, &self.host));
                serde_json::to_string(&profile.map_err(|error| failed(&error))?).map_err(|error| failed(&error))?
            }
            None => return Ok(None),
        };
        let name = format!("{}.seccomp.json", spec.id.container);
        self.sandboxes.records.write(&spec.id.pod_uid, &name, profile.as_bytes()).map(Some)
    }

    async fn states(&self, pod_uid: Option<&str>) -> Result<Vec<ContainerState>, Error> {
        let runtime_name = self.profile().await?.name.clone();
        let listed = self.containers.list(pod_uid).await?;
        let calls: Vec<_> = listed.into_iter().map(|one| self.state(one, runtime_name.clone()).boxed()).collect();
        let states: Vec<_> = stream::iter(calls).buffered(PARALLEL_STATUS_CALLS).try_collect().await?;
        let mut states: Vec<ContainerState> = states.into_iter().flatten().collect();
        states.shared_sort_by(|one, other| one.id.cmp(&other.id));
        Ok(states)
    }

    async fn state(&self, container: ListedContainer, runtime_name: String) -> Result<Option<ContainerState>, Error> {
        let ListedContainer { id, listed } = container;
        let Some(status) = self.containers.status(&listed.id).await? else { return Ok(None) };
        Ok(Some(ContainerState {
            id,
            printed_id: format!("{runtime_name}://{}", listed.id),
            image_id: listed.labels.get(labels::IMAGE_ID).cloned().unwrap_or(listed.image_ref),
            phase: containers::phase(&status),
            labels: labels::without_own(listed.labels),
        }))
    }
}

#[async_trait]
impl ContainerRuntime for CriRuntime {
    fn name(&self) -> &'static str {
        "cri"
    }

    /// The node calls this for its Ready condition, so it fails whenever new pods cannot start.
    async fn version(&self) -> Result<String, Error> {
        let profile = self.read_profile().await?;
        let network_fault = self.network.get().and_then(|_| {
            let installed = self.options.cni_files().install();
            installed.err().or_else(|| profile.network_fault.clone())
        });
        profile.runtime_fault.clone().or(network_fault).map_or(Ok(profile.label()), |fault| Err(Error::System(fault)))
    }

    async fn daemon_pid(&self) -> Option<i32> {
        self.client.server_pid().await
    }

    fn has_recursive_read_only(&self) -> bool {
        self.profile.lock().as_ref().is_some_and(|profile| profile.has_recursive_read_only(""))
    }

    async fn handlers(&self) -> Vec<HandlerFeatures> {
        let reported = self.profile.lock().as_ref().map_or_default(|profile| profile.handlers.clone());
        let plain = HandlerFeatures { name: String::new(), recursive_read_only_mounts: false, user_namespaces: false };
        if reported.is_empty() { vec![plain] } else { reported }
    }

    fn creates_network_namespaces(&self) -> bool {
        true
    }

    fn use_network(&self, network: Arc<dyn PodNetwork>) {
        self.network.get_or_init(|| network);
        // `version` repeats this, and reports a failure.
        let _ = self.options.cni_files().install();
    }

    async fn release(&self) -> Result<(), Error> {
        let sandboxes = self.sandboxes.list(None).await?;
        let mut uids: BTreeSet<String> = sandboxes.iter().filter_map(sandboxes::pod_uid_of).cloned().collect_tree();
        uids.extend(self.sandboxes.records.uids());
        for uid in uids {
            self.sandboxes.remove(&uid).await?;
        }
        self.options.cni_files().uninstall().map_err(|error| io_failure("remove the CNI configuration", &error))
    }

    fn printed_id(&self, id: &ContainerId) -> String {
        let name = self.profile.lock().as_ref().map(|profile| profile.name.clone());
        let runtime_id = self.containers.meter.aliases.runtime_id(id).unwrap_or_else(|| id.to_string());
        format!("{}://{runtime_id}", name.as_deref().unwrap_or("cri"))
    }

    async fn pull(&self, reference: &str, auth: Option<&PullAuth>) -> Result<Image, Error> {
        self.images.pull(reference, auth).await
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, Error> {
        self.images.find(reference).await
    }

    async fn images(&self) -> Result<Vec<Image>, Error> {
        let profile = self.profile().await?;
        self.images.list(profile.sandbox_image.as_deref()).await
    }

    async fn import(&self, archive: &Path) -> Result<Vec<Image>, Error> {
        self.images.import(archive).await
    }

    async fn import_parts(&self, parts: ImageParts) -> Result<Image, Error> {
        self.images.import_parts(parts).await
    }

    async fn remove_image(&self, reference: &str) -> Result<(), Error> {
        self.images.remove(reference).await
    }

    async fn create_sandbox(&self, spec: &PodRuntimeSpec) -> Result<(), Error> {
        let profile = self.profile().await?;
        profile.check_sandbox(spec)?;
        let record = self.sandboxes.register(spec).await?;
        let former = self.sandboxes.list(Some(&spec.pod_uid)).await?;
        if former.iter().any(|sandbox| sandboxes::is_usable(sandbox, &record)) {
            return Ok(());
        }
        if spec.network_namespace.is_some() {
            self.options.cni_files().install().map_err(Error::System)?;
        }
        let own_image = self.images.sandbox_image();
        if profile.sandbox_image.as_ref().is_none_or(|image| *image == own_image) {
            match self.images.ensure_sandbox_image(&self.options.binary, self.options.programs).await {
                // The runtime may use another image.
                Err(error) if profile.sandbox_image.is_none() => tracing::debug!(%error, "no built-in sandbox image"),
                ensured => ensured?,
            }
        }
        self.retire(&spec.pod_uid, &former).await?;
        let attempt = former.iter().map(|sandbox| sandboxes::attempt_of(sandbox).saturating_add(1)).max();
        let network = self.network.get().map(|network| &**network);
        self.sandboxes.run(&record, attempt.unwrap_or(0), network).await.map_err(|error| match error {
            Error::System(cause) if profile.sandbox_image.as_ref().is_some_and(|image| cause.contains(image)) => {
                Error::System(format!("{cause}; without a registry, set the runtime's sandbox image to {own_image}"))
            }
            other => other,
        })
    }

    async fn stop_sandbox(&self, pod_uid: &str) -> Result<(), Error> {
        self.retire(pod_uid, &self.sandboxes.list(Some(pod_uid)).await?).await
    }

    async fn remove_sandbox(&self, pod_uid: &str) -> Result<(), Error> {
        self.sandboxes.remove(pod_uid).await?;
        self.fence.forget(pod_uid)
    }

    async fn sandboxes(&self) -> Result<Vec<String>, Error> {
        let all = self.sandboxes.list(None).await?;
        let ready = all.iter().filter(|sandbox| sandbox.state == SANDBOX_READY);
        let mut uids: BTreeSet<&String> = ready.filter_map(sandboxes::pod_uid_of).collect_tree();
        // Containers outlive the pause process, and the node takes those of an unlisted pod for dead.
        let containers = self.containers.list(None).await?;
        let running = containers.iter().filter(|one| ![CREATED, EXITED].contains(&one.listed.state));
        uids.extend(running.map(|one| &one.id.pod_uid));
        Ok(uids.into_iter().cloned().collect())
    }

    async fn create(&self, spec: &ContainerSpec) -> Result<(), Error> {
        let (sandbox, record) = self.sandboxes.ready(&spec.id.pod_uid).await?;
        match self.containers.find(&spec.id).await? {
            Some(existing) if existing.pod_sandbox_id == sandbox.id => return Ok(()),
            Some(in_former_sandbox) => self.containers.remove(&in_former_sandbox.id).await?,
            None => {}
        }
        let request = self.create_request(spec, &sandbox, record).await?;
        match self.client.change::<TextResponse>("RuntimeService/CreateContainer", &request).await {
            Ok(created) => self.containers.meter.add_alias(&created.text, &spec.id),
            Err(error @ CallError::NoResponse(_)) => return Err(error.into()),
            Err(error) => return Err(Error::Create(error.to_string())),
        }
        Ok(())
    }

    async fn user(&self, id: &ContainerId) -> Option<crate::ProcessUser> {
        self.profile().await.ok().filter(|profile| profile.has_strict_groups)?;
        let container = self.containers.get(id).await.ok()?;
        let user = self.containers.status(&container.id).await.ok()??.user?.linux?;
        Some(crate::ProcessUser { uid: user.uid, gid: user.gid, supplemental_groups: user.supplemental_groups })
    }

    fn has_supplemental_groups_policy(&self) -> bool {
        self.profile.lock().as_ref().is_some_and(|profile| profile.has_strict_groups)
    }

    async fn start(&self, id: &ContainerId) -> Result<(), Error> {
        let container = self.containers.get(id).await?;
        let mut failure = None;
        if container.state == CREATED {
            if self.sandboxes.ready(&id.pod_uid).await?.0.id != container.pod_sandbox_id {
                return Err(Error::SandboxGone(id.pod_uid.clone()));
            }
            failure = command::start_container(&self.options.binary, &self.client, &container.id).await?;
            guard::enforce_pod(&self.sandboxes.records, &id.pod_uid);
            if failure.is_none() {
                return Ok(());
            }
        }
        // Only the state shows whether the start has failed, is still in progress, or has lost its response.
        let status = self.containers.status(&container.id).await?;
        let cause = failure.or_else(|| status.as_ref().map(|status| status.message.clone())).unwrap_or_default();
        match status.as_ref().map(containers::phase) {
            Some(Phase::Created) => Err(Error::System(cause)),
            // CRI-O removes a container that fails to start.
            None | Some(Phase::Exited { started_at: None, .. }) => Err(Error::Start(cause)),
            Some(_) => Ok(()),
        }
    }

    async fn resize(&self, pod_uid: &str, target: &ResizeTarget) -> Result<(), Error> {
        resize::pod(&self.sandboxes, &self.containers, pod_uid, target).await
    }

    async fn stop(&self, id: &ContainerId) -> Result<(), Error> {
        let container = self.containers.get(id).await?;
        self.sandboxes.thaw(&id.pod_uid);
        self.containers.request_stop(container.id).await
    }

    async fn signal(&self, id: &ContainerId, signal: i32) -> Result<(), Error> {
        let container = self.containers.get(id).await?;
        if [CREATED, EXITED].contains(&container.state) {
            return Ok(());
        }
        self.sandboxes.thaw(&id.pod_uid);
        if signal == nix::libc::SIGKILL {
            return self.containers.kill(&container.id).await;
        }
        let failed = |cause: &dyn std::fmt::Display| io_failure(&format!("send signal {signal} to {id}"), cause);
        let process = self.containers.main_process(&container.id).await?;
        process
            .ok_or_else(|| failed(&"its process is not on this host"))?
            .signal(signal)
            .map_err(|error| failed(&error))
    }

    async fn wait(&self, id: &ContainerId) -> Result<Exit, Error> {
        self.containers.wait(id, &|| self.sandboxes.thaw(&id.pod_uid)).await
    }

    async fn remove(&self, id: &ContainerId) -> Result<(), Error> {
        let Some(container) = self.containers.find(id).await? else { return Ok(()) };
        self.sandboxes.thaw(&id.pod_uid);
        self.containers.remove(&container.id).await
    }

    async fn containers(&self) -> Result<Vec<ContainerState>, Error> {
        self.states(None).await
    }

    async fn pod_containers(&self, pod_uid: &str) -> Result<Vec<ContainerState>, Error> {
        self.states(Some(pod_uid)).await
    }

    async fn hold(&self, pod_uid: &str, until: Option<Duration>) -> Result<(), Error> {
        let copy = async {
            self.sandboxes.records.set_deadline(pod_uid, until)?;
            if until.is_none() {
                return Ok(());
            }
            guard::ensure(&self.options.binary, &self.sandboxes.records, &self.sandboxes.cgroup_root).await
        };
        self.fence.hold(pod_uid, until, Box::pin(copy)).await
    }

    async fn disk_usage(&self, pod_uid: &str) -> Result<BTreeMap<String, u64>, Error> {
        self.containers.disk_usage(pod_uid).await
    }

    async fn usage(&self, pod_uid: &str) -> Result<PodUsage, Error> {
        let record = self.sandboxes.records.get(pod_uid)?;
        Ok(record.map_or_default(|record| process::pod_usage(&record.cgroup, &self.containers.meter.aliases)))
    }

    async fn stats(&self, detail: StatsDetail) -> Result<NodeStats, Error> {
        Arc::clone(&self.containers.meter).stats(detail).await
    }

    async fn room(&self) -> MachineRoom {
        cgroup::room(&self.options.cgroup_root, machine::room())
    }

    async fn exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<ExecSession, Error> {
        let container = self.containers.get(id).await?;
        self.sessions.exec(&container.id, &self.record(&id.pod_uid)?.cgroup, spec).await
    }

    async fn exec_within(&self, id: &ContainerId, spec: &ExecSpec, timeout: Duration) -> Result<ExecSession, Error> {
        let container = self.containers.get(id).await?;
        let pod_cgroup = self.record(&id.pod_uid)?.cgroup;
        if process::ExecWatch::begin(&pod_cgroup, &container.id).is_none() {
            return Ok(exec_sync::start(self.client.clone(), container.id, spec.command.clone(), timeout));
        }
        self.sessions.exec(&container.id, &pod_cgroup, spec).await
    }

    async fn attach(&self, id: &ContainerId, spec: &ExecSpec) -> Result<Option<ExecSession>, Error> {
        let container = self.containers.get(id).await?;
        self.sessions.attach(&container.id, spec).await.map(Some)
    }
}
