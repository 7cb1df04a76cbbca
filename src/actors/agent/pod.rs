//! One pod's supervisor: collects what is known, asks for the next step, has it done, reports, and waits.
//!
//! Rooms: `context` its dependencies; `message` its messages; `state` its memory and turn; `perform` how an action is done, `volumes` one on a volume; `report` status, events and deletion.

mod action_span;
mod certificates;
mod claims;
pub mod context;
mod freezes;
mod image_volumes;
mod images;
mod lost_mounts;
pub mod message;
mod network;
mod perform;
mod pod_level;
mod pushed_image;
mod repeat;
mod report;
mod state;
mod user;
mod volumes;

use ractor::{Actor, ActorProcessingErr, ActorRef};

pub use message::PodMessage;
pub use state::{PodState, Start};

/// The actor.
pub struct PodSupervisor;

impl Actor for PodSupervisor {
    type Msg = PodMessage;
    type State = PodState;
    type Arguments = Start;

    async fn pre_start(&self, myself: ActorRef<PodMessage>, start: Start) -> Result<PodState, ActorProcessingErr> {
        let found = start.found.clone();
        let start_wait = start.start_wait;
        let mut state = PodState::new(myself, start)?;
        state.set_start_wait(start_wait);
        state.recall_pod_level(!found.is_empty()).await;
        state.recall_images(&found).await;
        state.recall_last_words().await;
        state.recall_users().await;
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
            PodMessage::Allocated(pod, allocation) => state.allocated(pod, allocation)?,
            PodMessage::Gone => state.gone(),
            PodMessage::ClaimHealth(health) => state.claim_health_changed(health),
            PodMessage::DevicesChanged => state.devices_changed(),
            PodMessage::Refresh(key) => state.refresh(key.as_ref()),
            PodMessage::Finished(done) => state.finished(&done.0, done.1),
            PodMessage::Repeated(probe, began) => state.repeated(&probe, began),
            PodMessage::Attached(addresses) => state.attached(addresses),
            PodMessage::Lost { container, attempt } => state.lost(&container, attempt),
            PodMessage::Exited { container, attempt, end } => state.exited(&container, attempt, end),
            PodMessage::Fence(verdict) => state.fence(verdict),
            PodMessage::StartWait(wait) => state.set_start_wait(wait),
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
