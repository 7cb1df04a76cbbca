//! This node as a place to run pods: follows the pods that are bound to it, supervises each, and registers the node.
//!
//! Rooms: `services` gives each loop its own dependencies; `parts` the settings; `own_pods` which pods are bound here; `pod` one pod's supervisor; `follow` the stream of objects; `roster` who
//! supervises what; `orphans` what nobody supervises; `node` the Node object and its lease; `spec` what runtimes are
//! asked with; `slots` what is done at once; `unreadable` pods that cannot be read; `pressure` what pods may run out of; `fence` whether the quorum still hears the node; `probing`, `puller`, `credentials`, `image_access` the work of actions;
//! `state_guard` refuses outdated state; `images` imports and pruning; `provisioner` local volumes; `mounter` what drivers stage and publish; `csi` CSI drivers; `gateway` logs and exec for the API; `shutdown` the end of all pods with their machine.

mod credentials;
mod csi;
mod deleted_logs;
pub mod devices;
mod dra;
mod fence;
mod follow;
pub mod gateway;
pub mod history;
mod image_access;
pub mod images;
mod message;
pub mod metrics;
mod mounter;
mod node;
mod orphans;
mod own_pods;
mod pages;
pub mod parts;
mod pod;
mod pressure;
mod probing;
mod provisioner;
mod puller;
pub mod pushed;
mod roster;
mod runtime_restart;
pub mod sampler;
mod services;
pub mod shutdown;
pub mod slots;
mod spec;
mod start_permission;
pub mod state_guard;
pub mod static_pods;
pub mod tokens;
mod unreadable;
mod volume_images;
pub mod volume_move;
mod volume_recovery;
mod volume_snapshots;
mod volume_trash;

#[cfg(test)]
mod tests;

use futures::FutureExt as _;
use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};

use super::supervisor::Child;
pub use gateway::LocalGateway;
pub use message::Message;
pub use parts::{MachineFacts, NodeSettings, Quorum};
#[cfg(feature = "fuzz")]
pub use probing::fuzz::read_probe_output;
pub use puller::ImagePuller;
use roster::Roster;
pub use services::AgentServices;

/// The actor.
pub struct Agent;

impl Agent {
    /// The agent as a child of a supervisor, under the name `agent`.
    pub fn child(parts: AgentServices) -> Child {
        let start = move |parent| {
            let parts = parts.clone();
            async move { Ok(Actor::spawn_linked(None, Self, parts, parent).await?.0.get_cell()) }.boxed()
        };
        Child::actor("agent", Box::new(start))
    }
}

impl Actor for Agent {
    type Msg = Message;
    type State = Roster;
    type Arguments = AgentServices;

    async fn pre_start(&self, myself: ActorRef<Message>, parts: AgentServices) -> Result<Roster, ActorProcessingErr> {
        Roster::start(myself, parts).await
    }

    async fn handle(
        &self,
        _: ActorRef<Message>,
        message: Message,
        roster: &mut Roster,
    ) -> Result<(), ActorProcessingErr> {
        roster.reap()?;
        match message {
            Message::Listed(_, reply) if roster.lacks_inventory() => roster.defer_list(reply),
            Message::Listed(pods, reply) => {
                roster.listed(pods).await?;
                let _ = reply.send(());
            }
            Message::Changed(batch, reply) => {
                roster.changed(&batch).await?;
                let _ = reply.send(());
            }
            Message::Revive(uid) => roster.revive(&uid).await?,
            Message::StaticPods => roster.sync_static_pods().await?,
            Message::SyncNode => roster.sync_node(),
            Message::Scarce(scarce) => roster.scarce(scarce),
            Message::Supervised(reply) => drop(reply.send(roster.supervised())),
            Message::Confirmed => roster.confirmed(),
            Message::Judge => roster.judge(),
            Message::Sweep => roster.sweep(),
            Message::Present(here) => roster.present(here),
            Message::OrphanStopped(uid) => roster.forget_orphan(&uid),
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        _: ActorRef<Message>,
        event: SupervisionEvent,
        roster: &mut Roster,
    ) -> Result<(), ActorProcessingErr> {
        match event {
            SupervisionEvent::ActorTerminated(actor, _, _) => roster.ended(actor.get_id()),
            SupervisionEvent::ActorFailed(actor, error) => roster.failed(actor.get_id(), &error.to_string()),
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => {}
        }
        Ok(())
    }
}
