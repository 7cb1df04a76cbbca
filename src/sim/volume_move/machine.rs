//! A modelled node of the scenario `move`. It runs the planner's tasks as the agent does, one durable operation a step.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use super::faults;
use super::store::{ModelStore, ModelVolume, SOURCE};
use shoal_procedure::volume_move::node::{MountVerdict, NodeMoveTask, NodeMoveView};
use shoal_procedure::volume_move::record::{MarkerRole, MoveMarker, MovePhase, MoveProgress, MoveReport};

#[derive(Debug, Clone)]
pub struct MoveMachine {
    pub name: &'static str,
    /// By volume.
    pub disks: Vec<VolumeDisk>,
    /// The steps in which it reaches neither the store nor the other node.
    pub outage: Range<u64>,
    /// False from a crash until the end of its outage.
    has_process: bool,
    /// The pod whose container runs.
    container: Option<String>,
    view: Rc<ModelStore>,
}

/// One volume on one node. Data is the number of writes that it contains.
#[derive(Debug, Clone, Default)]
pub struct VolumeDisk {
    pub data: Option<u64>,
    /// The durable content of the staged copy.
    pub staged: Option<u64>,
    pub marker: Option<MoveMarker>,
    /// The pod in the mounter's record.
    pub user: Option<String>,
    /// In memory: the content that was last sent or received, and the rest of the current task with its move.
    content: u64,
    task: VecDeque<Operation>,
    id: String,
}

/// The stream of one volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ModelStream {
    Closed,
    /// Opened for the move with this ID.
    Offered(String),
    Accepted,
    LastPass(u64),
    Broken,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Operation {
    Report(MoveProgress),
    ReportComplete,
    Mark(MarkerRole),
    Unmark,
    Open,
    AwaitAcceptance,
    AwaitStopping,
    /// Waits until no pod has the volume, under the mounter's lock.
    Seal,
    SendLastPass,
    Stage,
    ReceiveLastPass,
    Sync,
    AwaitEnd,
    Install,
    DeleteData,
    DeleteStaged,
}

/// What an operation of one volume can reach.
struct Surroundings<'a> {
    node: &'static str,
    seen: &'a ModelVolume,
    /// `None` during an outage.
    stored: Option<&'a mut ModelVolume>,
    transfer: &'a mut ModelStream,
}

impl MoveMachine {
    pub fn new(name: &'static str, store: &Rc<ModelStore>) -> Self {
        let disks =
            vec![VolumeDisk { data: (name == SOURCE).then_some(0), ..VolumeDisk::default() }; store.volumes.len()];
        Self { name, disks, outage: 0..0, has_process: true, container: None, view: store.clone() }
    }

    pub fn runs_pod(&self) -> bool {
        self.container.is_some()
    }

    pub fn crash(&mut self, loses_power: bool) {
        self.has_process = false;
        self.container.take_if(|_| loses_power);
        self.disks.iter_mut().for_each(|disk| disk.task.clear());
    }

    /// With `is_late`, the node does not see the latest changes unless it asks the quorum.
    pub fn advance(
        &mut self,
        step: u64,
        is_late: bool,
        store: &mut Rc<ModelStore>,
        transfers: &mut [ModelStream],
        planted: &str,
        notes: &mut Vec<String>,
    ) {
        let is_connected = !self.outage.contains(&step);
        self.has_process |= is_connected;
        if !self.has_process {
            return;
        }
        if is_connected && !is_late {
            self.view = store.clone();
        }
        self.run_pod(is_connected.then_some(&mut *store), planted, notes);
        for (at, (disk, transfer)) in self.disks.iter_mut().zip(transfers).enumerate() {
            let is_offered = matches!(transfer, ModelStream::Offered(_)) && self.name != SOURCE;
            let has_task =
                |view: &ModelStore| view.volumes.get(at).and_then(|seen| disk.plan(self.name, seen, planted));
            if disk.task.is_empty() && is_connected && (is_offered || has_task(&self.view).is_some()) {
                self.view = store.clone();
                self.view.volumes.get(at).into_iter().for_each(|seen| disk.begin(self.name, seen, transfer, planted));
            }
            let Some((seen, operation)) = self.view.volumes.get(at).zip(disk.task.pop_front()) else { continue };
            let is_report = matches!(operation, Operation::Report(_) | Operation::ReportComplete | Operation::Open);
            let stored = if is_connected && is_report { Rc::make_mut(store).volumes.get_mut(at) } else { None };
            if disk.perform(&operation, Surroundings { node: self.name, seen, stored, transfer }) {
                notes.push(format!("volume {at}: {operation:?}"));
            } else {
                disk.task.push_front(operation);
            }
        }
    }

    /// The container writes to each volume, whether the node process runs or not.
    pub fn write(&mut self, written: &mut [u64]) -> Result<(), String> {
        for (at, (disk, written)) in self.disks.iter_mut().zip(written).enumerate().filter(|_| self.container.is_some())
        {
            if disk.data != Some(*written) {
                return Err(format!("INV-V1: the pod found {:?} of {written} writes in volume {at}", disk.data));
            }
            *written += 1;
            disk.data = Some(*written);
        }
        Ok(())
    }

    /// Stops and releases a pod that must not run, or mounts the volumes of one that should and starts it.
    fn run_pod(&mut self, store: Option<&mut Rc<ModelStore>>, planted: &str, notes: &mut Vec<String>) {
        let own = self.view.pod.as_ref().filter(|pod| pod.node.as_deref() == Some(self.name));
        let wanted = own.filter(|pod| !pod.is_terminating).map(|pod| &pod.uid);
        if let Some(uid) = self.container.take_if(|uid| wanted != Some(&*uid)) {
            return notes.push(format!("{uid} stops"));
        }
        if let Some(disk) = self.disks.iter_mut().find(|disk| disk.user.is_some() && disk.user.as_ref() != wanted) {
            disk.user = None;
            return;
        }
        let Some(uid) = wanted else {
            if let Some((store, ended)) = store.zip(own) {
                Rc::make_mut(store).pod.take_if(|pod| pod.uid == ended.uid);
            }
            return;
        };
        if self.container.is_some() {
            return;
        }
        let mut mounted = 0;
        for (disk, seen) in self.disks.iter_mut().zip(&self.view.volumes).filter(|(_, seen)| seen.home == self.name) {
            match faults::mount_verdict(&disk.view(self.name, seen), disk.user.is_some(), planted) {
                MountVerdict::Reject => continue,
                MountVerdict::InstallFirst => {
                    disk.data = disk.data.or(disk.staged.take());
                    disk.marker = None;
                }
                MountVerdict::Allow => {}
            }
            if disk.data.is_some() {
                disk.user = Some(uid.clone());
                mounted += 1;
            }
        }
        if mounted == self.disks.len() {
            notes.push(format!("{uid} starts"));
            self.container = Some(uid.clone());
        }
    }
}

impl VolumeDisk {
    fn view(&self, node: &str, seen: &ModelVolume) -> NodeMoveView {
        let [source, target] = seen.progress();
        NodeMoveView { node: node.to_owned(), record: seen.record.clone(), source, target, marker: self.marker.clone() }
    }

    fn plan(&self, node: &str, seen: &ModelVolume, planted: &str) -> Option<NodeMoveTask> {
        faults::next_task(&self.view(node, seen), planted)
    }

    fn begin(&mut self, node: &str, seen: &ModelVolume, transfer: &mut ModelStream, planted: &str) {
        use Operation::{AwaitEnd, Mark, Report, ReportComplete, Unmark};
        const READY: Operation = Report(MoveProgress::Ready { pass_ms: 1 });
        self.id = seen.record.as_ref().map_or_default(|record| record.id.clone());
        self.task = match self.plan(node, seen, planted) {
            Some(NodeMoveTask::Send) => {
                let copy = [Report(MoveProgress::Verifying), Operation::Open, Operation::AwaitAcceptance, READY];
                let fence = [Operation::AwaitStopping, Mark(MarkerRole::Fenced), Report(MoveProgress::Fenced)];
                [&copy[..], &fence, &[Operation::Seal, Operation::SendLastPass, ReportComplete, AwaitEnd]].concat()
            }
            Some(NodeMoveTask::ReportInterrupted) => vec![failure("interrupted")],
            Some(NodeMoveTask::Install) => vec![Operation::Install, Unmark],
            Some(NodeMoveTask::ReportInstalled) => self.data.iter().map(|_| Report(MoveProgress::Installed)).collect(),
            Some(NodeMoveTask::DeleteSource) => vec![Operation::DeleteData, Unmark],
            Some(NodeMoveTask::ReportDeleted) => vec![Report(MoveProgress::Deleted)],
            Some(NodeMoveTask::Unfence) => vec![Unmark],
            Some(NodeMoveTask::DiscardCopy) => vec![Operation::DeleteStaged, Unmark],
            None if node != SOURCE && *transfer == ModelStream::Offered(self.id.clone()) => {
                *transfer = ModelStream::Accepted;
                let receive = [Operation::ReceiveLastPass, Operation::Sync, ReportComplete, AwaitEnd];
                [&[Mark(MarkerRole::Incoming), Operation::Stage, READY][..], &receive].concat()
            }
            None => Vec::new(),
        }
        .into();
    }

    /// Returns false if the operation has to wait.
    fn perform(&mut self, operation: &Operation, around: Surroundings<'_>) -> bool {
        let Surroundings { node, seen, stored, transfer } = around;
        let phase = seen.record.as_ref().filter(|record| record.id == self.id).map(|record| record.phase);
        let is_transfer = *operation == Operation::AwaitEnd || self.task.back() == Some(&Operation::AwaitEnd);
        if is_transfer && !phase.is_some_and(MovePhase::can_fail) {
            self.task.clear();
            return true;
        }
        match (operation, &*transfer) {
            (Operation::Report(progress), _) => return self.report(node, stored, progress.clone()),
            (Operation::ReportComplete, _) => {
                return self.report(node, stored, MoveProgress::Complete { digest: self.content.to_string() });
            }
            (Operation::Mark(role), _) => self.marker = Some(MoveMarker::new(&self.id, *role)),
            (Operation::Unmark, _) => self.marker = None,
            (Operation::Open, _) if stored.is_some() => *transfer = ModelStream::Offered(self.id.clone()),
            (
                Operation::AwaitAcceptance | Operation::SendLastPass | Operation::ReceiveLastPass,
                ModelStream::Broken,
            ) => {
                self.task = [failure("the connection failed")].into();
            }
            (Operation::AwaitAcceptance, ModelStream::Accepted) => {}
            (Operation::AwaitStopping, _) => return phase == Some(MovePhase::Stopping),
            (Operation::Seal, _) if self.user.is_none() => {
                self.marker = Some(MoveMarker::new(&self.id, MarkerRole::Sealed));
            }
            (Operation::SendLastPass, _) => {
                self.content = self.data.unwrap_or_default();
                *transfer = ModelStream::LastPass(self.content);
            }
            (Operation::Stage, _) => self.staged = Some(0),
            (Operation::ReceiveLastPass, ModelStream::LastPass(content)) => self.content = *content,
            (Operation::Sync, _) => self.staged = Some(self.content),
            (Operation::Install, _) => self.data = self.data.or(self.staged.take()),
            (Operation::DeleteData, _) if self.user.is_none() => self.data = None,
            (Operation::DeleteStaged, _) => self.staged = None,
            _ => return false,
        }
        true
    }

    fn report(&self, node: &str, stored: Option<&mut ModelVolume>, progress: MoveProgress) -> bool {
        stored.map(|volume| volume.report(node, MoveReport { id: self.id.clone(), progress })).is_some()
    }
}

fn failure(message: &str) -> Operation {
    Operation::Report(MoveProgress::Failed { message: message.to_owned() })
}
