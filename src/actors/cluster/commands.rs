//! How a node's agent writes: as its node, through this node's own registry where it votes, else as typed commands that a
//! voter carries out. Either way the same authorizer and the same admission say what a node may write.
//!
//! Rooms: `sent` commands as they travel, `tokens` those of a worker's pods.

pub mod kubelet;
mod pacer;
mod sent;
#[cfg(test)]
mod tests;
pub mod tokens;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::pacer::Pacer;
pub use self::sent::Sent;
use super::senders;
use crate::executor::Executor;
use crate::refused::RefusedStatus;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::member::Life;
use shoal_mesh::router::{ActorRouter, Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::{NodeId, Revision, SharedSort as _};
use shoal_plan::Command;
use shoal_store::Store;
use shoal_store::raft::ReplicaRole;
use shoal_world::pool;

/// How long a voter may take for one command.
const CALL: Duration = Duration::from_secs(8);
/// How long one is looked for.
const SEARCH: Duration = Duration::from_secs(6);
/// Pause between two looks.
const PAUSE: Duration = Duration::from_millis(100);
/// How long this node's copy may take to show what was written.
const SHOWN_WITHIN: Duration = Duration::from_secs(2);

/// The messages.
pub struct CommandCalls;

/// A command and the request that it goes back to.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Request {
    /// Causal id; 0 for none.
    pub cause: u64,
    /// What to do.
    pub command: Sent,
}

impl Protocol for CommandCalls {
    const ACTOR: &'static str = "commands";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = Request;
    type Answer = Result<Option<Revision>, RefusedStatus>;

    fn senders(_: &Request) -> Senders {
        senders::COMMANDS
    }
}

/// Carries out what other nodes ask, as the node that its certificate names.
struct Commands(Arc<dyn Executor>, Pacer);

#[async_trait]
impl Handler<CommandCalls> for Commands {
    async fn handle(
        &self,
        from: &NodeId,
        request: Request,
    ) -> Result<Result<Option<Revision>, RefusedStatus>, Rejection> {
        let Request { cause, command } = request;
        let _turn = self.1.admit().await;
        let size = command.body_size();
        let write = async { self.0.execute(&format!("system:node:{from}"), cause, command.read()?).await };
        let done = pool::run(size, write).await;
        Ok(done.map_err(|status| RefusedStatus::from(&status)))
    }
}

/// Lets other nodes write through this one; `nodes` is the way of nodes' identities to the registry.
pub fn export(exports: &ActorRouter, nodes: Arc<dyn Executor>) {
    exports.serve::<CommandCalls>(CommandCalls::ACTOR, Arc::new(Commands(nodes, Pacer::default())));
}

/// The way of this node's own agent.
pub struct AgentExecutor {
    /// The way of nodes' identities to this node's registry.
    pub here: Arc<dyn Executor>,
    /// Whether this node votes, and who leads.
    pub store: Store,
    /// The way to the others.
    pub mesh: Mesh,
}

#[async_trait]
impl Executor for AgentExecutor {
    async fn execute(&self, identity: &str, cause: u64, command: Command) -> Result<Option<Revision>, Status> {
        if self.store.role() != ReplicaRole::Learner {
            return self.here.execute(identity, cause, command).await;
        }
        let command = Sent::new(command, |key| self.store.get(key).map(|record| record.value.clone()))?;
        let request = Request { cause, command };
        let written = ask_voter::<CommandCalls>(&self.store, &self.mesh, request, Repeat::Never).await??;
        if let Some(revision) = written {
            // Whoever asked looks at this node's copy next; one that is late only makes it ask again.
            let _ = self.store.reach(revision, SHOWN_WITHIN).await;
        }
        Ok(written)
    }
}

/// Whether a request is sent again where its answer is lost.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repeat {
    /// What became of it is not known, and the agent plans again from what it then sees.
    Never,
    /// It changes nothing.
    Freely,
}

impl Repeat {
    /// Whether a request that has failed so is sent again.
    fn allows(self, failure: &CallError) -> bool {
        match failure {
            CallError::Unreachable(_) | CallError::Shed(_) => true,
            CallError::Refused(refusal) => !matches!(refusal, Rejection::Failed(_)),
            CallError::Timeout | CallError::Lost(_) => self == Self::Freely,
        }
    }
}

/// Asks the leader, or any voter where none is known; another one where nothing can have been done.
async fn ask_voter<P: Protocol<Request: Clone>>(
    store: &Store,
    mesh: &Mesh,
    request: P::Request,
    repeat: Repeat,
) -> Result<P::Answer, Status> {
    let until = Instant::now() + SEARCH;
    let mut turn = 0;
    loop {
        let failure = match voter(store, mesh, turn) {
            Some(voter) => {
                let to = Address::new(&voter, P::ACTOR);
                match mesh.call_while_alive::<P>(&to, request.clone(), CALL).await {
                    Ok(done) => return Ok(done),
                    Err(failure) => failure,
                }
            }
            None => Rejection::Busy.into(),
        };
        if !repeat.allows(&failure) {
            return Err(Status::new(Reason::Timeout, format!("the outcome of the write is unknown: {failure}")));
        }
        if Instant::now() >= until {
            let why = format!("nothing was written: no voter accepted the request: {failure}");
            return Err(Status::new(Reason::ServiceUnavailable, why));
        }
        turn += 1;
        tokio::time::sleep(PAUSE).await;
    }
}

fn voter(store: &Store, mesh: &Mesh, turn: usize) -> Option<NodeId> {
    let view = mesh.view().borrow().clone();
    let voters = store.members().into_iter().filter(|one| one.standing != ReplicaRole::Learner);
    let voters = voters.map(|one| NodeId(one.node.into())).collect();
    let is_well = |node: &NodeId| view.members.get(node).is_some_and(|one| one.life == Life::Alive);
    choose(store.leader().map(|node| NodeId(node.into())), voters, is_well, turn)
}

/// The leader and the voters take turns. Those that are well come first: a command to a voter that has just died is not known to
/// have failed.
fn choose(
    leader: Option<NodeId>,
    mut voters: Vec<NodeId>,
    is_well: impl Fn(&NodeId) -> bool,
    turn: usize,
) -> Option<NodeId> {
    voters.shared_sort_by_key(|node| !is_well(node));
    let leader = leader.filter(|node| turn.is_multiple_of(2) && is_well(node));
    leader.or_else(|| voters.get((turn / 2) % voters.len().max(1)).cloned())
}
