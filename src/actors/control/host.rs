//! The control actors that the quorum placed on this node: started, stopped and restarted as the Leases in the cache
//! say. Each writes under its Lease's epoch.
//!
//! Whoever sees its Lease in the cache has seen everything that was written under older epochs, and the store takes
//! nothing of these any more: no second look is needed before the first plan.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use futures::FutureExt;
use ractor::{Actor, ActorCell, ActorProcessingErr, ActorRef, SupervisionEvent};
use tokio::time::Instant;

use super::guard::ControllerGuard;
use super::leader_lease::LeaderLease;
use super::report::Board;
use super::{Control, ControlActor, Metrics};
use crate::executor::{Executor, Fenced};
use crate::supervisor::Child;
use shoal_model::{CollectTree as _, Epoch};
use shoal_plan::cluster::placement;
use shoal_plan::{Controller, Follows};
use shoal_registry::Registry;
use shoal_store::Fence;
use shoal_view::{ObjectCache, Subscription};
use shoal_world::World;
use shoal_world::task::RestartBackoff;

/// Name in the tree, and of the writes about placements.
pub const NAME: &str = "control";
const IDENTITY: &str = "system:controller:placement";

/// What hosting takes.
pub struct HostServices {
    /// This node.
    pub node: String,
    /// Every control actor that may be placed here.
    pub controllers: Vec<Arc<dyn Controller>>,
    /// Those that are no planners.
    pub seats: Vec<Arc<LeaderLease>>,
    /// Where the Leases are seen.
    pub cache: Arc<ObjectCache>,
    /// Writes.
    pub registry: Arc<Registry>,
    /// Clock and randomness.
    pub world: World,
    /// Counters.
    pub metrics: Metrics,
    /// What runs here, for whoever asks.
    pub board: Board,
    /// Names the objects to skip.
    pub guard: Arc<ControllerGuard>,
}

/// The actor.
pub struct Host;

/// What a host is told.
pub enum HostMessage {
    /// Something in the cache has changed.
    Changed,
    /// Start an actor (again), where it is still placed here under this epoch.
    Start(String, Epoch),
}

/// What a host keeps.
pub struct HostState {
    parts: Arc<HostServices>,
    inbox: Arc<Subscription>,
    actors: BTreeMap<String, Hosted>,
}

/// An actor that is placed here.
struct Hosted {
    epoch: Epoch,
    cell: Option<ActorCell>,
    history: RestartBackoff,
    since: Instant,
}

impl Host {
    /// The child `control` of a supervisor.
    pub fn child(parts: Arc<HostServices>) -> Child {
        let start = move |parent| {
            let parts = Arc::clone(&parts);
            async move { Ok(Actor::spawn_linked(None, Self, parts, parent).await?.0.get_cell()) }.boxed()
        };
        Child::actor(NAME, Box::new(start))
    }
}

impl Actor for Host {
    type Msg = HostMessage;
    type State = HostState;
    type Arguments = Arc<HostServices>;

    async fn pre_start(
        &self,
        myself: ActorRef<HostMessage>,
        parts: Arc<HostServices>,
    ) -> Result<HostState, ActorProcessingErr> {
        let inbox = parts.cache.subscribe(Follows::Selected(&[], &[placement::LEASES]), move || {
            let _ = myself.cast(HostMessage::Changed);
        });
        Ok(HostState { parts, inbox, actors: BTreeMap::new() })
    }

    async fn handle(
        &self,
        myself: ActorRef<HostMessage>,
        message: HostMessage,
        state: &mut HostState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            HostMessage::Changed => state.follow(&myself).await,
            HostMessage::Start(actor, epoch) => state.start(&actor, epoch, &myself).await,
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<HostMessage>,
        event: SupervisionEvent,
        state: &mut HostState,
    ) -> Result<(), ActorProcessingErr> {
        match event {
            SupervisionEvent::ActorFailed(cell, error) => state.failed(&cell, &error.to_string(), &myself).await,
            SupervisionEvent::ActorTerminated(cell, _, _) => {
                state.failed(&cell, "it exited unexpectedly", &myself).await
            }
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => {}
        }
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<HostMessage>, state: &mut HostState) -> Result<(), ActorProcessingErr> {
        let names: Vec<String> = state.actors.keys().cloned().collect();
        names.iter().for_each(|actor| state.stop(actor));
        Ok(())
    }
}

impl HostState {
    /// Makes what runs here what the Leases say.
    async fn follow(&mut self, myself: &ActorRef<HostMessage>) {
        let changes = self.inbox.take();
        let of_leases = changes.everything || changes.objects.iter().any(|noted| placement::is_lease(&noted.object));
        if !of_leases || !self.parts.cache.is_filled() {
            return;
        }
        let here = self.placed_here();
        let gone: Vec<String> = self
            .actors
            .iter()
            .filter(|(actor, hosted)| here.get(*actor) != Some(&hosted.epoch))
            .map(|(actor, _)| actor.clone())
            .collect();
        gone.iter().for_each(|actor| self.stop(actor));
        for (actor, epoch) in here {
            if !self.actors.contains_key(&actor) {
                let hosted = Hosted { epoch, cell: None, history: RestartBackoff::default(), since: Instant::now() };
                self.actors.insert(actor.clone(), hosted);
                self.start(&actor, epoch, myself).await;
            }
        }
    }

    fn placed_here(&self) -> BTreeMap<String, Epoch> {
        let placed = placement::read(&self.parts.cache.snapshot());
        let here = placed.into_iter().filter(|(_, placed)| placed.node == self.parts.node);
        here.map(|(actor, placed)| (actor, placed.epoch)).collect_tree()
    }

    /// Ends an actor at once: whatever it has under way is refused by its epoch.
    fn stop(&mut self, actor: &str) {
        let Some(hosted) = self.actors.remove(actor) else { return };
        tracing::debug!(actor, epoch = hosted.epoch.0, "stopping a controller that is no longer assigned to this node");
        self.parts.board.remove(actor);
        if let Some(lease) = self.parts.lease(actor) {
            lease.leave();
        }
        if let Some(cell) = hosted.cell {
            cell.kill();
        }
    }

    async fn start(&mut self, actor: &str, epoch: Epoch, myself: &ActorRef<HostMessage>) {
        let Some(hosted) = self.actors.get_mut(actor).filter(|hosted| hosted.epoch == epoch) else { return };
        if let Some(lease) = self.parts.lease(actor) {
            tracing::debug!(actor, epoch = epoch.0, "controller started");
            self.parts.board.put(actor, epoch, 0, lease.report().clone());
            return lease.take(epoch);
        }
        if !self.parts.guard.is_enabled(actor) {
            return;
        }
        let Some(controller) = self.parts.controllers.iter().find(|one| one.name() == actor) else {
            tracing::warn!(actor, "this release does not have this controller");
            return;
        };
        let executor = self.parts.executor(actor, epoch);
        let HostServices { cache, world, metrics, board, guard, .. } = &*self.parts;
        let control =
            Control::new(controller.clone(), cache.clone(), executor, world.clone(), metrics.clone(), guard.clone());
        board.put(actor, epoch, hosted.history.failures(), control.report());
        hosted.since = Instant::now();
        match Actor::spawn_linked(None, ControlActor, control, myself.get_cell()).await {
            Ok((cell, _)) => {
                tracing::debug!(actor, epoch = epoch.0, "controller started");
                hosted.cell = Some(cell.get_cell());
            }
            Err(error) => self.again(actor, &error.to_string(), myself).await,
        }
    }

    async fn failed(&mut self, cell: &ActorCell, reason: &str, myself: &ActorRef<HostMessage>) {
        let is_it = |hosted: &Hosted| hosted.cell.as_ref().is_some_and(|own| own.get_id() == cell.get_id());
        let found = self.actors.iter().find(|(_, hosted)| is_it(hosted)).map(|(actor, _)| actor.clone());
        if let Some(actor) = found {
            self.again(&actor, reason, myself).await;
        }
    }

    /// Restarts an actor in place after a while, and tells the quorum how often that was needed.
    async fn again(&mut self, actor: &str, reason: &str, myself: &ActorRef<HostMessage>) {
        let Some(hosted) = self.actors.get_mut(actor) else { return };
        hosted.cell = None;
        let wait = hosted.history.next_delay(hosted.since.elapsed());
        let (epoch, failures) = (hosted.epoch, hosted.history.failures());
        tracing::error!(actor, reason, failures, wait_ms = wait.as_millis(), "a controller failed; restarting it");
        let name = actor.to_owned();
        myself.send_after(wait, move || HostMessage::Start(name, epoch));
        if failures >= placement::MAX_CRASHES {
            let note = placement::note(actor, placement::CRASHES, Some(failures.to_string()));
            let told = self.parts.executor(actor, epoch).execute(IDENTITY, 0, note).await;
            if let Err(status) = told {
                tracing::warn!(actor, error = status.message, "failed to record the failures of a controller");
            }
        }
    }
}

impl HostServices {
    fn lease(&self, actor: &str) -> Option<&Arc<LeaderLease>> {
        self.seats.iter().find(|lease| lease.actor() == actor)
    }

    fn executor(&self, actor: &str, epoch: Epoch) -> Arc<dyn Executor> {
        Arc::new(Fenced { registry: self.registry.clone(), fence: Fence { actor: actor.into(), epoch } })
    }
}

/// Tells others what runs here.
#[async_trait]
impl shoal_mesh::router::Handler<super::report::Reports> for Board {
    async fn handle(
        &self,
        _: &shoal_model::NodeId,
        (): (),
    ) -> Result<Vec<super::report::Row>, shoal_mesh::address::Rejection> {
        Ok(self.rows())
    }
}
