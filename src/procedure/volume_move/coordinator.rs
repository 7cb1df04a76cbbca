//! The decisions of the volume controller about a move that has started.
//!
//! Each decision is one compare-and-swap on the first volume that has the record, the head. The other volumes copy the
//! head's record before the next decision. A commit and an abort therefore exclude each other, also for several volumes.

use std::time::Duration;

use super::record::{MovePhase, MoveProgress, MoveRecord};
use shoal_model::Timestamp;

/// How long the source may take to send its first report.
pub const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a move waits for a PodDisruptionBudget.
pub const BUDGET_TIMEOUT: Duration = Duration::from_mins(10);
/// The time for the last pass, beyond the pods' grace period and [`PASS_ALLOWANCE`].
pub const STOP_MARGIN: Duration = Duration::from_secs(30);
/// The last pass may take this many times as long as the one before it.
pub const PASS_ALLOWANCE: u32 = 3;
/// How long a failed move waits for the replacements of its pods, once those pods are gone.
pub const REPLACEMENT_TIMEOUT: Duration = Duration::from_mins(1);

/// The state of the cluster that concerns one move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveView {
    /// The move, as any of its volumes has it.
    pub record: MoveRecord,
    /// One for each of [`MoveRecord::volumes`], in that order.
    pub members: Vec<MoveMember>,
    /// The pods that use the volumes and have not ended.
    pub pods: Vec<MovePod>,
    pub source: MoveNodeState,
    pub target: MoveNodeState,
    pub is_source_cordoned: bool,
    pub now: Timestamp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MoveMember {
    /// The volume's record, if it is about this move.
    pub record: Option<MoveRecord>,
    pub source: Option<MoveProgress>,
    pub target: Option<MoveProgress>,
    /// Why the volume must not move any more, such as a cancellation.
    pub obstacle: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MovePod {
    pub uid: String,
    /// `None` until it is scheduled.
    pub node: Option<String>,
    pub is_terminating: bool,
    pub grace: Duration,
    /// Why it must not be stopped.
    pub obstacle: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveNodeState {
    Ready,
    NotReady,
    Removed,
}

/// Whether the pods may stop now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StopClearance {
    Granted,
    Wait(String),
    Refused(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveAction {
    /// Writes the record of one member, if that has not changed. `Committed` also changes the volume's node.
    Write { member: usize, record: Box<MoveRecord> },
    /// Deletes a pod gracefully.
    StopPod { uid: String },
    /// Binds a pod to the source.
    ReturnPod { uid: String },
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MovePlan {
    pub actions: Vec<MoveAction>,
    /// When the plan can change without a change of the view.
    pub wake_at: Option<Timestamp>,
}

/// A view with its head.
struct Planner<'a> {
    view: &'a MoveView,
    head: usize,
    record: &'a MoveRecord,
}

impl MoveView {
    /// `clearance` runs the scheduler, so it is called only when the copies are ready.
    pub fn plan(&self, clearance: &dyn Fn() -> StopClearance) -> MovePlan {
        let mut records = self.members.iter().enumerate().filter_map(|(at, one)| Some((at, one.record.as_ref()?)));
        let Some((head, record)) = records.next() else { return MovePlan::default() };
        let planner = Planner { view: self, head, record };
        if let Some((member, _)) = records.find(|(_, other)| *other != record) {
            return write(member, record.clone());
        }
        if let Some(why) = record.phase.can_fail().then(|| planner.failure()).flatten() {
            return planner.enter(MovePhase::Failed, why);
        }
        match record.phase {
            MovePhase::Copying => planner.copy(clearance),
            MovePhase::Stopping => planner.stop(),
            MovePhase::Committed => planner.finish(),
            MovePhase::Failed if !record.stopped_pods.is_empty() => planner.return_pods(),
            MovePhase::Failed | MovePhase::Done => MovePlan::default(),
        }
    }
}

impl Planner<'_> {
    fn failure(&self) -> Option<String> {
        let Self { view, record, head } = *self;
        let may_join = head == 0 && record.phase == MovePhase::Copying;
        for (member, volume) in view.members.iter().zip(&record.volumes) {
            if member.obstacle.is_some() {
                return member.obstacle.clone();
            }
            if member.record.is_none() && !may_join {
                return Some(format!("volume {} has left the move", volume.name));
            }
            // The target's failure is the cause of the source's, if both have one.
            for (node, progress) in [(&record.target, &member.target), (&record.source, &member.source)] {
                if let Some(MoveProgress::Failed { message }) = progress {
                    return Some(format!("node {node}: {message}"));
                }
            }
        }
        let mut nodes = [(&record.source, view.source), (&record.target, view.target)].into_iter();
        nodes.find(|(_, state)| *state != MoveNodeState::Ready).map(|(node, _)| format!("node {node} is not ready"))
    }

    fn copy(&self, clearance: &dyn Fn() -> StopClearance) -> MovePlan {
        let Self { view, record, .. } = *self;
        if let Some(member) = view.members.iter().position(|member| member.record.is_none()) {
            return write(member, record.clone());
        }
        if view.members.iter().any(|member| member.source.is_none()) {
            let why = format!("node {} did not start the copy; it may run an older release", record.source);
            return self.fail_at(record.since + START_TIMEOUT, why);
        }
        let pass_ms = |member: &MoveMember| match (&member.source, &member.target) {
            (Some(MoveProgress::Ready { pass_ms }), Some(MoveProgress::Ready { .. })) => Some(*pass_ms),
            _ => None,
        };
        let Some(passes) = view.members.iter().map(pass_ms).collect::<Option<Vec<_>>>() else {
            return MovePlan::default();
        };
        match clearance() {
            StopClearance::Granted => self.begin_stop(passes.into_iter().fold(0, u64::saturating_add)),
            StopClearance::Refused(why) => self.enter(MovePhase::Failed, why),
            StopClearance::Wait(why) if record.message.is_empty() => self.enter(MovePhase::Copying, why),
            StopClearance::Wait(why) => self.fail_at(record.since + BUDGET_TIMEOUT, why),
        }
    }

    fn begin_stop(&self, pass_ms: u64) -> MovePlan {
        let grace = self.pods_on_source().map(|pod| pod.grace).max().unwrap_or_default();
        // A node chooses `pass_ms`, so it must not choose how long the pods stay down.
        let pass = Duration::from_millis(pass_ms).min(BUDGET_TIMEOUT) * PASS_ALLOWANCE;
        let record = MoveRecord {
            deadline: Some(self.view.now + grace + pass + STOP_MARGIN),
            stopped_pods: self.pods_on_source().map(|pod| pod.uid.clone()).collect(),
            ..self.next(MovePhase::Stopping, String::new())
        };
        write(self.head, record)
    }

    fn stop(&self) -> MovePlan {
        let Self { view, record, .. } = *self;
        let is_copied = |member: &MoveMember| {
            matches!(member.source, Some(MoveProgress::Complete { .. })) && member.source == member.target
        };
        if view.members.iter().all(is_copied) {
            return self.enter(MovePhase::Committed, String::new());
        }
        if let Some(why) = self.pods_on_source().find_map(|pod| pod.obstacle.clone()) {
            return self.enter(MovePhase::Failed, why);
        }
        let why = "the pods did not stop, or the last changes were not copied, in time".to_owned();
        let mut plan = self.fail_at(record.deadline.unwrap_or(record.since), why);
        let is_fenced =
            |member: &MoveMember| matches!(member.source, Some(MoveProgress::Fenced | MoveProgress::Complete { .. }));
        if plan.actions.is_empty() && view.members.iter().all(is_fenced) {
            plan.actions = self.stop_pods();
        }
        plan
    }

    fn finish(&self) -> MovePlan {
        let Self { view, record, .. } = *self;
        // A scheduler with an old view may have bound a pod to the source, where it can never start.
        let actions = self.stop_pods();
        let mut members = view.members.iter().filter(|member| member.record.is_some());
        let is_installed = members.clone().all(|member| member.target == Some(MoveProgress::Installed));
        let is_deleted = members.all(|member| member.source == Some(MoveProgress::Deleted));
        if !actions.is_empty() {
            MovePlan { actions, wake_at: None }
        } else if is_installed && is_deleted {
            self.enter(MovePhase::Done, String::new())
        } else if view.target == MoveNodeState::Removed || is_installed && view.source == MoveNodeState::Removed {
            let message = format!("a node was removed during the move; the old copy stays on node {}", record.source);
            self.enter(MovePhase::Done, message)
        } else {
            MovePlan::default()
        }
    }

    /// The scheduler places no pod on a cordoned node, and the replacements of the stopped pods fit nowhere else.
    fn return_pods(&self) -> MovePlan {
        let Self { view, record, .. } = *self;
        if self.pods_on_source().any(|pod| pod.is_terminating) {
            return MovePlan::default();
        }
        let missing = record.stopped_pods.len().saturating_sub(self.pods_on_source().count());
        let expires_at = record.since + REPLACEMENT_TIMEOUT;
        if missing == 0 || !view.is_source_cordoned || record.deadline.is_none() && view.now >= expires_at {
            return write(self.head, MoveRecord { stopped_pods: Vec::new(), deadline: None, ..record.clone() });
        }
        if record.deadline.is_some() {
            return write(self.head, MoveRecord { since: view.now, deadline: None, ..record.clone() });
        }
        let pending = view.pods.iter().filter(|pod| pod.node.is_none() && !pod.is_terminating).take(missing);
        let actions = pending.map(|pod| MoveAction::ReturnPod { uid: pod.uid.clone() }).collect();
        MovePlan { actions, wake_at: Some(expires_at) }
    }

    fn stop_pods(&self) -> Vec<MoveAction> {
        let due = self.pods_on_source().filter(|pod| !pod.is_terminating && pod.obstacle.is_none());
        due.map(|pod| MoveAction::StopPod { uid: pod.uid.clone() }).collect()
    }

    fn pods_on_source(&self) -> impl Iterator<Item = &MovePod> {
        self.view.pods.iter().filter(|pod| pod.node.as_ref() == Some(&self.record.source))
    }

    fn fail_at(&self, deadline: Timestamp, why: String) -> MovePlan {
        if self.view.now >= deadline {
            return self.enter(MovePhase::Failed, why);
        }
        MovePlan { actions: Vec::new(), wake_at: Some(deadline) }
    }

    fn enter(&self, phase: MovePhase, message: String) -> MovePlan {
        write(self.head, self.next(phase, message))
    }

    fn next(&self, phase: MovePhase, message: String) -> MoveRecord {
        let mut record = MoveRecord { phase, message, since: self.view.now, ..self.record.clone() };
        if phase != MovePhase::Copying {
            record.images.clear();
        }
        if phase == MovePhase::Committed {
            record.deadline = None;
            record.stopped_pods.clear();
        }
        record
    }
}

fn write(member: usize, record: MoveRecord) -> MovePlan {
    MovePlan { actions: vec![MoveAction::Write { member, record: Box::new(record) }], wake_at: None }
}
