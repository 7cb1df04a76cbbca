//! What a step asks for, what came of it, and what is told about it.

use std::net::IpAddr;
use std::time::Duration;

use super::disk::DiskUsage;
use super::observed::{ActionFailure, ProcessUser};
use super::probe::{ProbeKind, ProbeResult};
use super::resize::state::ResizeTarget;
use super::volumes::MountedVolume;
use shoal_model::Timestamp;

/// One thing to do for a pod. Doing it twice is safe. While one is in flight, `step` does not ask for it again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PodAction {
    /// Make a volume, find it again, or bring it up to date.
    SetUpVolume {
        /// Its name in the pod.
        volume: String,
        /// The generation of its sources when the action began.
        generation: u64,
    },
    /// Take one step towards mounting an image volume.
    ImageVolume {
        /// Its name in the pod.
        volume: String,
        /// The step.
        step: ImageVolumeStep,
    },
    /// Make the pod's namespaces and address.
    AttachNetwork,
    /// Have the drivers prepare the pod's ResourceClaims.
    PrepareClaims,
    /// Have the drivers unprepare the ResourceClaims that no other pod uses.
    UnprepareClaims,
    /// Make what the containers share.
    CreateSandbox,
    /// Have the image here, as `policy` says.
    EnsureImage {
        /// For this container.
        container: String,
        /// For this attempt.
        attempt: u32,
        /// As the pod spells it.
        image: String,
        /// When to fetch it.
        policy: PullPolicy,
    },
    /// Build the container's spec and make it.
    CreateContainer {
        /// Which.
        container: String,
        /// Its incarnation.
        attempt: u32,
        /// Image in the runtime.
        image_id: String,
    },
    /// Start a made container.
    StartContainer {
        /// Which.
        container: String,
        /// Its incarnation.
        attempt: u32,
    },
    /// Run a lifecycle hook.
    RunHook {
        /// Which.
        container: String,
        /// Its incarnation.
        attempt: u32,
        /// Which hook.
        hook: HookKind,
    },
    /// Run a probe once.
    Probe {
        /// Which.
        container: String,
        /// Its incarnation.
        attempt: u32,
        /// Which probe.
        kind: ProbeKind,
    },
    /// Note that a container's end begins. Done as soon as it has begun.
    BeginStop {
        /// Which.
        container: String,
        /// Its incarnation.
        attempt: u32,
        /// How long it may take.
        grace: Duration,
        /// For the event.
        message: String,
    },
    /// Note that the pod's end begins. Done as soon as it has begun.
    BeginEnd,
    /// Note that all containers restart. Done as soon as it has begun.
    BeginRestartOfAll,
    /// Wait until no service leads anybody to the pod.
    LeaveServices,
    /// Note that a container waits for its next try. Done as soon as it has begun.
    TellBackoff {
        /// Which.
        container: String,
        /// The attempt that waits.
        attempt: u32,
        /// Reason and message of the event are those of a pull where given.
        image: Option<String>,
    },
    /// Send a signal to a container's first process.
    Signal {
        /// Which.
        container: String,
        /// Its incarnation.
        attempt: u32,
        /// Which one.
        signal: EndSignal,
    },
    /// Change the cgroups of the pod and its running containers.
    Resize {
        /// The generation of the pod whose resources are applied.
        generation: i64,
        /// The new values.
        target: ResizeTarget,
    },
    /// Measure what the pod keeps on the node's disk.
    MeasureDisk,
    /// Remove a container that has ended.
    RemoveContainer {
        /// Which.
        container: String,
        /// Its incarnation.
        attempt: u32,
    },
    /// Remove the sandbox with every container in it.
    RemoveSandbox,
    /// Take the network away.
    DetachNetwork,
    /// Unmount and release a volume, or whatever a set-up has left of it.
    TearDownVolume {
        /// Its name in the pod.
        volume: String,
    },
    /// Remove the pod's directory with its own files and its shared memory.
    RemoveDirectory,
    /// Report the last status, then delete the pod object.
    DeletePod,
}

/// A step of [`PodAction::ImageVolume`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageVolumeStep {
    /// Get the image onto the node, unless the volume already has one.
    Pull {
        /// As the pod spells it.
        reference: String,
        /// When to pull it.
        policy: PullPolicy,
    },
    /// Note that the next pull waits for its back-off. Done as soon as it has begun.
    ReportBackoff,
    /// Mount the image.
    Mount {
        /// Its ID in the runtime.
        image_id: String,
    },
}

/// When an image is fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullPolicy {
    /// Each time a container is made.
    Always,
    /// Where it is not here.
    IfNotPresent,
    /// Not at all.
    Never,
}

/// A signal that ends a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndSignal {
    /// The one that its image names (`STOPSIGNAL`), SIGTERM where it names none.
    Ask,
    /// SIGKILL.
    Kill,
}

/// A lifecycle hook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HookKind {
    /// After the start.
    PostStart,
    /// Before the end.
    PreStop,
}

/// What came of an action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ActionOutcome {
    /// It was done.
    Done,
    /// `SetUpVolume`: the volume.
    Mounted(MountedVolume),
    /// `AttachNetwork`: the pod's addresses.
    Attached(Vec<IpAddr>),
    /// `EnsureImage`: the image.
    Image {
        /// Id in the runtime.
        id: String,
        /// As `imageID` prints it.
        printed: String,
        /// Bytes.
        size_bytes: u64,
        /// How long the pull took; `None` where it was here.
        pulled_in: Option<Duration>,
    },
    /// [`ImageVolumeStep::Pull`]: the volume got its image earlier in the pod's life.
    Pinned {
        /// Its ID in the runtime.
        image_id: String,
    },
    /// `CreateContainer`: as `containerID` prints it.
    Created {
        /// `runtime://id`.
        printed_id: String,
        /// `None` if the runtime does not report it.
        user: Option<ProcessUser>,
    },
    /// `Probe`: its result.
    Probed(ProbeResult),
    /// `MeasureDisk`: what was found.
    Measured(DiskUsage),
    /// It could not be done because what the pod's containers share is gone, and they with it.
    SandboxGone,
    /// It could not be done.
    Failed(ActionFailure),
}

/// Something to tell about the pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodEvent {
    /// Container that it is about; empty for the pod.
    pub container: String,
    /// `Normal` or `Warning`.
    pub warning: bool,
    /// CamelCase.
    pub reason: &'static str,
    /// For people.
    pub message: String,
}

/// Until when nothing happens by itself: the earliest of what is known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Wake(pub Option<Timestamp>);

impl Wake {
    /// Takes `at` into account.
    pub fn at(&mut self, at: Timestamp) {
        self.0 = Some(self.0.map_or(at, |known| known.min(at)));
    }
}

impl PodAction {
    /// Whether it is only a note in the memory of the pod.
    pub fn is_note(&self) -> bool {
        if let Self::ImageVolume { step, .. } = self {
            return *step == ImageVolumeStep::ReportBackoff;
        }
        matches!(self, Self::BeginStop { .. } | Self::BeginEnd | Self::BeginRestartOfAll | Self::TellBackoff { .. })
    }

    /// Whether it makes something that the pod's end must take away: the end waits for it.
    pub fn builds(&self) -> bool {
        matches!(
            self,
            Self::SetUpVolume { .. }
                | Self::ImageVolume { step: ImageVolumeStep::Mount { .. }, .. }
                | Self::AttachNetwork
                | Self::PrepareClaims
                | Self::CreateSandbox
                | Self::CreateContainer { .. }
                | Self::StartContainer { .. }
                | Self::Resize { .. }
        )
    }
}
