//! The door to containers, images, pod networks and volumes: traits, each with its real implementation and its fake.
//!
//! [`ContainerRuntime`] is the only way to a container. `containerd` drives a containerd daemon; `embedded` runs OCI
//! containers without a daemon, through a per-pod shim that is this same binary; `hollow` only pretends, for scale and
//! for the simulator. One contract test runs over all three.

pub mod apparmor;
pub mod assignment;
pub mod cdi;
pub mod cgroup;
mod child;
mod clock;
pub mod container;
pub mod containerd;
pub mod cri;
pub mod csi;
pub mod devices;
pub mod dra;
pub mod embedded;
pub mod error;
mod fence;
mod grpc;
mod gvisor;
pub mod handlers;
pub mod hollow;
pub mod image;
pub mod images;
pub mod logs;
pub mod machine;
pub mod mounts;
pub mod netns;
pub mod network;
pub mod nft;
pub mod oci;
mod pause;
mod pid_target;
pub mod pod_key;
pub mod probe;
pub mod seccomp;
pub mod selinux;
pub mod shim;
pub mod stats;
mod temporary;
pub mod userns;
pub mod volume;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use async_trait::async_trait;

pub use cgroup::Usage;
pub use cgroup::pods::PodUsage;
pub use clock::uptime;
pub use container::{ContainerId, ContainerSpec, ContainerState, ExecSession, ExecSpec, Exit, Phase, PodRuntimeSpec};
pub use error::Error;
pub use image::{Image, PullAuth};
pub use network::{PodAddresses, PodNetwork};
pub use shoal_node::machine::MachineRoom;
pub use shoal_node::pod::{CgroupSize, ProcessUser, ResizeTarget};
pub use shoal_world::directory;

/// Runs the commands that this binary gives itself (`shim`, `log-pump`, `pause`), where `args` (without the program's name) ask for
/// one. To be called first in `main`: they must not find other threads.
pub fn hidden_command(args: &[OsString]) -> Option<ExitCode> {
    let (command, rest) = args.split_first()?;
    match command.to_str()? {
        "shim" => Some(shim::main(rest)),
        "log-pump" => Some(logs::pump::main(rest)),
        "freeze-guard" => Some(volume::freeze::guard_main()),
        fence::guard::COMMAND => Some(fence::guard::main(rest)),
        "pause" => Some(pause::main(rest)),
        "cri" => Some(cri::command::main(rest)),
        "runsc" => Some(gvisor::main(rest)),
        "idle" => Some(gvisor::idle()),
        _ => None,
    }
}

/// Runs containers. Every call is idempotent: repeating it after a crash in the middle is safe.
#[async_trait]
pub trait ContainerRuntime: Send + Sync + 'static {
    /// `containerd`, `cri`, `embedded` or `hollow`.
    fn name(&self) -> &'static str;

    /// A container's ID as `containerStatuses` shows it.
    fn printed_id(&self, id: &ContainerId) -> String {
        format!("{}://{id}", self.name())
    }

    /// Whether each sandbox gets a new network namespace, which the runtime passes to [`PodNetwork::move_to`].
    fn creates_network_namespaces(&self) -> bool {
        false
    }

    /// Passes the pod network to a runtime that creates network namespaces itself. A node calls it once, at its start.
    fn use_network(&self, _network: std::sync::Arc<dyn PodNetwork>) {}

    /// Removes what the node still has in the runtime after its live sandboxes are gone. `shoal down` calls it.
    async fn release(&self) -> Result<(), Error> {
        Ok(())
    }

    /// As `Node.status.nodeInfo.containerRuntimeVersion` prints it, e.g. `containerd://1.6.20`.
    async fn version(&self) -> Result<String, Error>;

    /// The process of its daemon, if it can tell. A change means that the daemon has restarted.
    async fn daemon_pid(&self) -> Option<i32> {
        None
    }

    /// Whether its default handler can make a mount read-only with all mounts below it.
    fn has_recursive_read_only(&self) -> bool {
        true
    }

    /// The RuntimeClass handlers that it can run.
    async fn handlers(&self) -> Vec<shoal_node::handler::HandlerFeatures> {
        shoal_node::handler::defaults()
    }

    /// Why new pods get no SELinux labels although the host enforces SELinux.
    fn selinux_problem(&self) -> Option<String> {
        None
    }

    /// Fetches an image, whether or not it is here.
    async fn pull(&self, reference: &str, auth: Option<&PullAuth>) -> Result<Image, Error>;

    /// Whether the node has settings or a mirror for the registry of `reference`. True if only a daemon knows.
    async fn may_know_registry(&self, _reference: &str) -> bool {
        true
    }

    /// An image that is here, by reference or id.
    async fn image(&self, reference: &str) -> Result<Option<Image>, Error>;

    /// All images that are here.
    async fn images(&self) -> Result<Vec<Image>, Error>;

    /// Takes the images in a Docker or OCI archive (tar, optionally gzip).
    async fn import(&self, archive: &Path) -> Result<Vec<Image>, Error>;

    /// Takes one image without an archive, so that only the runtime writes its layers.
    async fn import_parts(&self, parts: images::archive::ImageParts) -> Result<Image, Error>;

    /// Removes an image's name, and its content where nothing else uses it.
    async fn remove_image(&self, reference: &str) -> Result<(), Error>;

    /// The directories of an image's layers, topmost first, for an image volume of the pod. [`Self::remove_sandbox`] releases
    /// them, even if no sandbox was created. `None` if the runtime mounts [`container::Mount::image`] itself.
    async fn image_layers(&self, pod_uid: &str, image_id: &str) -> Result<Option<Vec<std::path::PathBuf>>, Error> {
        let _ = (pod_uid, image_id);
        Ok(None)
    }

    /// Makes what the pod's containers share (the network is [`PodNetwork`]'s, and made before this).
    async fn create_sandbox(&self, spec: &PodRuntimeSpec) -> Result<(), Error>;

    /// Stops the processes that a sandbox has beside its containers, such as a virtual machine, once no container will run
    /// again. The containers' exit codes and logs stay.
    async fn stop_sandbox(&self, _pod_uid: &str) -> Result<(), Error> {
        Ok(())
    }

    /// Removes a sandbox and every container in it, killing what still runs.
    async fn remove_sandbox(&self, pod_uid: &str) -> Result<(), Error>;

    /// Pod uids of all sandboxes that live: containers can be made in them.
    async fn sandboxes(&self) -> Result<Vec<String>, Error>;

    /// Makes a container, not yet started. Fails with [`Error::SandboxGone`], as what follows does, where the sandbox was
    /// lost; no process of it is left then.
    async fn create(&self, spec: &ContainerSpec) -> Result<(), Error>;

    /// The user of a created container; `None` if the runtime does not report it, or fails.
    async fn user(&self, _id: &ContainerId) -> Option<ProcessUser> {
        None
    }

    /// Whether it obeys `supplementalGroupsPolicy` and reports [`Self::user`].
    fn has_supplemental_groups_policy(&self) -> bool {
        true
    }

    /// Starts a created container.
    async fn start(&self, id: &ContainerId) -> Result<(), Error>;

    /// Changes the CPU and memory of a pod and its running containers in place. If a memory limit would fall below the
    /// usage, the call fails and changes no container, but the pod's own limits may have grown.
    async fn resize(&self, pod_uid: &str, target: &ResizeTarget) -> Result<(), Error>;

    /// Asks the container's first process to end, with the signal that its image names for it, or SIGTERM. A container that has
    /// ended is not an error.
    async fn stop(&self, id: &ContainerId) -> Result<(), Error>;

    /// Sends a signal to the container's first process. A container that has ended is not an error.
    async fn signal(&self, id: &ContainerId, signal: i32) -> Result<(), Error>;

    /// Waits for the container's end; answers at once where it has ended already. Cancel-safe.
    async fn wait(&self, id: &ContainerId) -> Result<Exit, Error>;

    /// Removes a container, killing it where it still runs. Its log stays until the sandbox goes.
    async fn remove(&self, id: &ContainerId) -> Result<(), Error>;

    /// Every container that is here, with its state: what a restarted node adopts.
    async fn containers(&self) -> Result<Vec<ContainerState>, Error>;

    /// The same for one pod, whatever the others do.
    async fn pod_containers(&self, pod_uid: &str) -> Result<Vec<ContainerState>, Error> {
        let mut all = self.containers().await?;
        all.retain(|container| container.id.pod_uid == pod_uid);
        Ok(all)
    }

    /// Time since the machine started, which goes on while it is suspended: what [`Self::hold`] counts in.
    fn uptime(&self) -> Duration {
        uptime()
    }

    /// Kills the pod's containers, and those that are started later, at `until` by [`Self::uptime`], unless another time is said
    /// before, even where the node's process is gone then; with `None` no more.
    async fn hold(&self, pod_uid: &str, until: Option<Duration>) -> Result<(), Error>;

    /// Bytes that the pod's containers keep in their root file systems, beside their images; by container, all incarnations
    /// of one together.
    async fn disk_usage(&self, pod_uid: &str) -> Result<BTreeMap<String, u64>, Error>;

    /// What the pod and each of its containers use now.
    async fn usage(&self, pod_uid: &str) -> Result<PodUsage, Error>;

    /// The counters of the machine and of all pods that have a running container.
    async fn stats(&self, detail: stats::StatsDetail) -> Result<stats::NodeStats, Error>;

    /// What is left for pods, of the machine and within the limits of their common control group.
    async fn room(&self) -> MachineRoom;

    /// Starts another process in a running container.
    async fn exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<ExecSession, Error>;

    /// Like [`Self::exec`], for a command without input whose session is dropped after `timeout`, such as a probe.
    async fn exec_within(
        &self,
        id: &ContainerId,
        spec: &ExecSpec,
        _timeout: std::time::Duration,
    ) -> Result<ExecSession, Error> {
        self.exec(id, spec).await
    }

    /// Joins a running container's first process: its output from now on, and its input. The command is not used. `None` where the
    /// runtime has no way to it; the output is in the log.
    async fn attach(&self, id: &ContainerId, spec: &ExecSpec) -> Result<Option<ExecSession>, Error> {
        let _ = (id, spec);
        Ok(None)
    }
}
