//! The objects of the scenario `move`: the volumes, and the one pod of a StatefulSet.

use std::time::Duration;

use shoal_model::Timestamp;
use shoal_procedure::volume_move::coordinator::{MoveAction, MoveMember, MoveNodeState, MovePod, MoveView};
use shoal_procedure::volume_move::record::{
    FORMAT_VERSION, MovePhase, MoveProgress, MoveRecord, MoveReport, MovedVolume,
};

pub const SOURCE: &str = "source";
pub const TARGET: &str = "target";
const GRACE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub struct ModelStore {
    pub volumes: Vec<ModelVolume>,
    pub pod: Option<MovePod>,
    pub not_ready: Option<&'static str>,
    /// Whether the source is cordoned.
    pub is_cordoned: bool,
    created_pods: u64,
}

#[derive(Debug, Clone, Default)]
pub struct ModelVolume {
    pub home: &'static str,
    pub record: Option<MoveRecord>,
    revision: u64,
    /// Of the source and of the target.
    reports: [Option<MoveReport>; 2],
    is_cancelled: bool,
}

impl ModelVolume {
    /// The source's and the target's progress in the current move.
    pub fn progress(&self) -> [Option<MoveProgress>; 2] {
        let is_current = |report: &MoveReport| self.record.as_ref().is_some_and(|record| record.id == report.id);
        self.reports.clone().map(|report| report.filter(is_current).map(|report| report.progress))
    }

    pub fn report(&mut self, node: &str, report: MoveReport) {
        let [source, target] = &mut self.reports;
        *(if node == SOURCE { source } else { target }) = Some(report);
        self.revision += 1;
    }

    fn write(&mut self, record: MoveRecord) {
        if record.phase == MovePhase::Committed {
            self.home = TARGET;
        }
        self.is_cancelled &= record.phase.can_fail();
        self.record = Some(record);
        self.revision += 1;
    }
}

impl ModelStore {
    pub fn new(volumes: usize) -> Self {
        let volumes = vec![ModelVolume { home: SOURCE, ..ModelVolume::default() }; volumes];
        Self { volumes, pod: Some(pod(0, Some(SOURCE))), not_ready: None, is_cordoned: false, created_pods: 0 }
    }

    pub fn may_start(&self) -> bool {
        let is_over = |record: &MoveRecord| record.phase == MovePhase::Failed && record.stopped_pods.is_empty();
        self.volumes.iter().all(|volume| volume.record.as_ref().is_none_or(is_over))
    }

    /// Writes the record of an accepted request to the first volume.
    pub fn start(&mut self, id: u64, now: Timestamp) {
        let record = MoveRecord {
            version: FORMAT_VERSION,
            id: id.to_string(),
            since: now,
            source: SOURCE.into(),
            target: TARGET.into(),
            volumes: (0..self.volumes.len()).map(|at| MovedVolume { name: at.to_string(), size_bytes: 1 }).collect(),
            ..MoveRecord::default()
        };
        if let Some(first) = self.volumes.first_mut() {
            first.write(record);
        }
    }

    /// Cancels through the last volume, which races with a commit on the first.
    pub fn cancel(&mut self) {
        let is_open = |volume: &&mut ModelVolume| volume.record.as_ref().is_some_and(|record| record.phase.can_fail());
        if let Some(volume) = self.volumes.iter_mut().rfind(is_open) {
            volume.is_cancelled = true;
            volume.revision += 1;
        }
    }

    pub fn move_view(&self, now: Timestamp) -> Option<MoveView> {
        let record = self.volumes.first()?.record.clone()?;
        let member = |volume: &ModelVolume| {
            let own = volume.record.clone().filter(|own| own.id == record.id);
            let [source, target] = if own.is_some() { volume.progress() } else { [None, None] };
            MoveMember { record: own, source, target, obstacle: volume.is_cancelled.then(|| "cancelled".to_owned()) }
        };
        let state = |node| if self.not_ready == Some(node) { MoveNodeState::NotReady } else { MoveNodeState::Ready };
        Some(MoveView {
            members: self.volumes.iter().map(member).collect(),
            pods: self.pod.iter().cloned().collect(),
            source: state(SOURCE),
            target: state(TARGET),
            is_source_cordoned: self.is_cordoned,
            record,
            now,
        })
    }

    /// Returns false if the action, which was planned from `seen`, conflicts with a later write.
    pub fn apply(&mut self, action: &MoveAction, seen: &Self) -> bool {
        match action {
            MoveAction::Write { member, record } => {
                let revision = seen.volumes.get(*member).map(|volume| volume.revision);
                let volume = self.volumes.get_mut(*member).filter(|volume| Some(volume.revision) == revision);
                volume.map(|volume| volume.write((**record).clone())).is_some()
            }
            MoveAction::StopPod { uid } => {
                self.pod.as_mut().filter(|pod| pod.uid == *uid).map(|pod| pod.is_terminating = true).is_some()
            }
            MoveAction::ReturnPod { uid } => {
                let pending = self.pod.as_mut().filter(|pod| pod.uid == *uid && pod.node.is_none());
                pending.map(|pod| pod.node = Some(SOURCE.into())).is_some()
            }
        }
    }

    /// One step of the StatefulSet controller or of the scheduler.
    pub fn replace_and_schedule(&mut self, holds_pods: bool) {
        let Some(pending) = &mut self.pod else {
            self.created_pods += 1;
            self.pod = Some(pod(self.created_pods, None));
            return;
        };
        let is_held = |volume: &ModelVolume| {
            holds_pods && volume.record.as_ref().is_some_and(|record| record.phase == MovePhase::Stopping)
        };
        let fits = |node: &&str| {
            let is_open = self.not_ready != Some(*node) && !(self.is_cordoned && *node == SOURCE);
            is_open && self.volumes.iter().all(|volume| volume.home == *node && !is_held(volume))
        };
        if pending.node.is_none() {
            pending.node = [SOURCE, TARGET].into_iter().find(fits).map(str::to_owned);
        }
    }
}

fn pod(number: u64, node: Option<&str>) -> MovePod {
    MovePod { uid: format!("pod-{number}"), node: node.map(str::to_owned), grace: GRACE, ..MovePod::default() }
}
