//! The volumes of a pod, each with its own state, generation and back-off.
//!
//! A volume is set up when its generation is newer than the one that was applied, by one action at a time. Containers are
//! created once all volumes are mounted. When the pod ends, each volume is torn down before the pod's directory is removed.

use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Volume};

use super::action::{ActionOutcome, PodAction, PodEvent, Wake};
use super::backoff::Backoff;
use super::containers;
use super::observed::Observed;
use shoal_model::Timestamp;
pub use shoal_node::volume::SHARED_MEMORY;

/// First and longest delay after a set-up that failed, as the kubelet's: a token may fail only while a leader is elected.
const SET_UP_AGAIN: shoal_model::Backoff =
    shoal_model::Backoff::new(Duration::from_millis(500), Duration::from_secs(122));
/// Least time between a set-up and the refresh that it asks for.
const SHORTEST_REFRESH: Duration = Duration::from_secs(10);

/// What is known of one volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeView {
    /// Where it is in its life.
    pub state: VolumeState,
    /// Counts the changes of its sources.
    pub generation: u64,
    /// Failures in a row to set it up.
    pub set_up: Backoff,
    /// Failures in a row to tear it down.
    pub tear_down: Backoff,
}

/// Where a volume is in its life.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum VolumeState {
    /// Not known to be mounted. A failed action or an earlier process may have left parts of it.
    #[default]
    Uncertain,
    /// Containers can use it. An update that fails leaves it so.
    Mounted {
        /// What they mount.
        volume: MountedVolume,
        /// The generation that it holds.
        applied: u64,
    },
    /// Torn down.
    Gone,
}

/// A volume that is set up.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MountedVolume {
    /// Where it is on the node.
    pub path: PathBuf,
    /// Whether containers may only read it, whatever they ask for.
    pub read_only: bool,
    /// When it is set up again although no source has changed: a token in it is due.
    pub refresh_at: Option<Timestamp>,
    /// The image of an image volume. `path` is empty if the runtime mounts it itself.
    pub image_id: Option<String>,
}

/// The volumes of the spec that a container mounts. As with kubelet, others are not set up.
pub fn used(pod: &Pod) -> impl Iterator<Item = &Volume> {
    let is_used = move |name: &str| is_required(pod, name) || super::ephemeral::uses_volume(pod, name);
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter(move |volume| is_used(&volume.name))
}

/// Whether a container has the volume among its `volumeDevices`.
pub fn is_device(pod: &Pod, name: &str) -> bool {
    containers::slots(pod).any(|slot| slot.container.volume_devices.iter().flatten().any(|device| device.name == name))
}

/// Whether containers use a volume as its mode allows, or why not.
pub fn check_mode(pod: &Pod, name: &str, is_block: bool) -> Result<(), String> {
    match is_block {
        true if is_mount(pod, name) => {
            Err(format!("volume {name} has volumeMode Block, but is specified in volumeMounts"))
        }
        false if is_device(pod, name) => {
            Err(format!("volume {name} has volumeMode Filesystem, but is specified in volumeDevices"))
        }
        _ => Ok(()),
    }
}

/// Whether the pod's containers wait for the volume. One that only ephemeral containers use delays no other container.
fn is_required(pod: &Pod, name: &str) -> bool {
    name == SHARED_MEMORY || is_mount(pod, name) || is_device(pod, name)
}

fn is_mount(pod: &Pod, name: &str) -> bool {
    containers::slots(pod).any(|slot| slot.container.volume_mounts.iter().flatten().any(|mount| mount.name == name))
}

/// Asks for the volumes that are missing or out of date. Answers whether all are mounted.
pub(super) fn set_up(
    pod: &Pod,
    observed: &Observed,
    now: Timestamp,
    wake: &mut Wake,
    out: &mut Vec<PodAction>,
) -> bool {
    let mut all_mounted = true;
    // `image_volumes` sets up the others.
    let names = used(pod).filter(|volume| volume.image.is_none()).map(|volume| volume.name.as_str());
    for name in std::iter::once(SHARED_MEMORY).chain(names) {
        let view = observed.volume(name);
        all_mounted &= view.mounted().is_some() || !is_required(pod, name);
        let writes = |action: &PodAction| matches!(action, PodAction::SetUpVolume { volume, .. } if volume == name);
        match view.due(now) {
            Some(at) if at > now => wake.at(at),
            Some(_) if !observed.in_flight.iter().any(writes) => {
                out.push(PodAction::SetUpVolume { volume: name.to_owned(), generation: view.generation });
            }
            _ => {}
        }
    }
    all_mounted
}

/// Asks for the tear-down of the spec's volumes. Answers whether all are gone.
pub(super) fn tear_down(
    pod: &Pod,
    observed: &Observed,
    now: Timestamp,
    wake: &mut Wake,
    out: &mut Vec<PodAction>,
) -> bool {
    let mut all_gone = true;
    for volume in used(pod).filter(|volume| observed.volume(&volume.name).state != VolumeState::Gone) {
        all_gone = false;
        match observed.volume(&volume.name).tear_down.wait(now) {
            Some(at) => wake.at(at),
            None => out.push(PodAction::TearDownVolume { volume: volume.name.clone() }),
        }
    }
    all_gone
}

impl Observed {
    /// The view of a volume; an empty one where nothing is known.
    pub fn volume(&self, name: &str) -> &VolumeView {
        static UNKNOWN: VolumeView =
            VolumeView { state: VolumeState::Uncertain, generation: 0, set_up: Backoff::NEW, tear_down: Backoff::NEW };
        self.volumes.get(name).unwrap_or(&UNKNOWN)
    }

    pub(super) fn volume_mut(&mut self, name: &str) -> &mut VolumeView {
        self.volumes.entry(name.to_owned()).or_default()
    }

    /// A source of the `affected` volumes has changed: they are set up again at once. Others keep their back-off.
    pub fn volumes_changed(&mut self, pod: &Pod, affected: impl Fn(&Volume) -> bool) {
        for volume in used(pod).filter(|volume| affected(volume)) {
            let view = self.volume_mut(&volume.name);
            view.generation = view.generation.saturating_add(1);
            view.set_up = Backoff::NEW;
        }
    }
}

impl VolumeView {
    /// What containers mount, once it is there.
    pub fn mounted(&self) -> Option<&MountedVolume> {
        match &self.state {
            VolumeState::Mounted { volume, .. } => Some(volume),
            VolumeState::Uncertain | VolumeState::Gone => None,
        }
    }

    /// When it is to be set up next.
    fn due(&self, now: Timestamp) -> Option<Timestamp> {
        let wanted = match &self.state {
            VolumeState::Gone => return None,
            VolumeState::Mounted { volume, applied } if *applied == self.generation => volume.refresh_at?,
            VolumeState::Mounted { .. } | VolumeState::Uncertain => now,
        };
        Some(self.set_up.wait(now).unwrap_or(wanted))
    }

    pub(super) fn set_up_ended(&mut self, generation: u64, outcome: ActionOutcome, now: Timestamp) -> Vec<PodEvent> {
        if let ActionOutcome::Mounted(mut volume) = outcome {
            volume.refresh_at = volume.refresh_at.map(|at| at.max(now + SHORTEST_REFRESH));
            self.state = VolumeState::Mounted { volume, applied: generation };
            self.set_up = Backoff::NEW;
            return Vec::new();
        }
        // A source that has changed meanwhile may be the one that was missing.
        if generation == self.generation {
            self.set_up.fail_between(SET_UP_AGAIN, now);
        }
        warning(outcome)
    }

    pub(super) fn tear_down_ended(&mut self, outcome: ActionOutcome, now: Timestamp) -> Vec<PodEvent> {
        if outcome == ActionOutcome::Done {
            self.state = VolumeState::Gone;
        } else {
            self.tear_down.fail(now);
        }
        warning(outcome)
    }
}

fn warning(outcome: ActionOutcome) -> Vec<PodEvent> {
    match outcome {
        ActionOutcome::Failed(failure) => vec![PodEvent::about("", true, failure.reason, failure.message)],
        _ => Vec::new(),
    }
}
