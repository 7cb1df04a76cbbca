//! One pod's supervisor: collects what is known, asks for the next step, has it done, reports, and waits.
//!
//! Rooms: `state` its memory and turn; `perform` how an action is done, `volumes` one on a volume; `report` status, events and deletion.

pub mod perform;
mod report;
mod state;
mod volumes;

use std::sync::Arc;
use std::time::Duration;

use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};

use super::parts::AgentServices;
use shoal_kube::object::Object;
use shoal_model::{ObjectKey, Revision};
use shoal_plan::cluster::fencing::PodPermission;
use shoal_plan::cluster::pressure::Candidate;
use shoal_plan::pod::adopt::Found;
use shoal_plan::pod::{ActionOutcome, PodAction, Terminated};
use shoal_runtime::PodAddresses;
pub use state::PodState;

/// The actor.
pub struct PodSupervisor;

/// What it starts with.
pub struct Start {
    /// The doors.
    pub parts: AgentServices,
    /// The pod.
    pub pod: Arc<Object>,
    /// What the runtime has of it.
    pub found: Vec<Found>,
    /// Whether the runtime has its sandbox.
    pub sandbox: bool,
    /// Causal id of the request that bound it here.
    pub cause: u64,
    /// What the node may do with it.
    pub fence: PodPermission,
    /// Reason and message where it does not fit on the node.
    pub rejected: Option<(String, String)>,
}

/// What it is told.
pub enum PodMessage {
    /// A newer version of the pod.
    Changed(Arc<Object>),
    /// The pod object is gone.
    Gone,
    /// A config map or secret of the pod's namespace has changed; `None`: any may have.
    Refresh(Option<ObjectKey>),
    /// An action has ended.
    Finished(Box<(PodAction, ActionOutcome)>),
    /// The network is attached.
    Attached(PodAddresses),
    /// A container was lost with the pod's sandbox.
    Lost {
        /// Which.
        container: String,
        /// Its incarnation.
        attempt: u32,
    },
    /// A container has ended.
    Exited {
        /// Which.
        container: String,
        /// Its incarnation.
        attempt: u32,
        /// How.
        end: Terminated,
    },
    /// What the node may do with the pod has changed.
    Fence(PodPermission),
    /// Asks how much of the node's disk the pod takes; unanswered where it cannot be measured, or is leaving already.
    Measure(RpcReplyPort<Candidate>),
    /// The pod has to leave the node, and why.
    Evict(String),
    /// The machine shuts down: the pod has to end within this time.
    ShutDown(Duration),
    /// One of the supervisor's tasks panicked, with this message.
    Panicked(String),
    /// It is time to look again.
    Wake,
    /// The status may be written now.
    Flush,
    /// A status write has ended: the revision it made, or whether the pod is gone.
    Written(Result<Option<Revision>, WriteFailure>),
}

/// Why a status could not be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteFailure {
    /// The pod object is gone, or is another one of the same name.
    Gone,
    /// It has a newer version.
    Conflict,
    /// Anything else; tried again.
    Other(String),
}

impl Actor for PodSupervisor {
    type Msg = PodMessage;
    type State = PodState;
    type Arguments = Start;

    async fn pre_start(&self, myself: ActorRef<PodMessage>, start: Start) -> Result<PodState, ActorProcessingErr> {
        let found = start.found.clone();
        let mut state = PodState::new(myself, start)?;
        state.recall_images(&found).await;
        state.recall_last_words().await;
        state.watch_running();
        state.turn()?;
        Ok(state)
    }

    async fn handle(
        &self,
        _: ActorRef<PodMessage>,
        message: PodMessage,
        state: &mut PodState,
    ) -> Result<(), ActorProcessingErr> {
        state.reap();
        match message {
            PodMessage::Changed(pod) => state.changed(pod)?,
            PodMessage::Gone => state.gone(),
            PodMessage::Refresh(key) => state.refresh(key.as_ref()),
            PodMessage::Finished(done) => state.finished(&done.0, done.1),
            PodMessage::Attached(addresses) => state.attached(addresses),
            PodMessage::Lost { container, attempt } => state.lost(&container, attempt),
            PodMessage::Exited { container, attempt, end } => state.exited(&container, attempt, end),
            PodMessage::Fence(verdict) => state.fence(verdict),
            PodMessage::Measure(reply) => state.measure(reply),
            PodMessage::Evict(why) => state.evict(why),
            PodMessage::ShutDown(grace) => state.shut_down(grace),
            PodMessage::Panicked(reason) => return Err(reason.into()),
            PodMessage::Wake => state.woken(),
            PodMessage::Flush => state.flush(),
            PodMessage::Written(result) => state.written(result),
        }
        state.turn()?;
        Ok(())
    }
}
