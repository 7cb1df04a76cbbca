//! The shell of a controller: marks keys by what changed, plans those that are due, and has the commands of each carried out by
//! themselves. A key is planned again once the effects of its commands are in the cache; what is slow about one holds up no other.
//!
//! Rooms: `execution` how the commands of one plan are carried out; `host` the controllers that are placed on this node;
//! `report` what they are doing; `leader_lease` the placements of those that are no planners.
//! `guard`, `guarded` and `crash_reports` make controllers skip the objects that crash them.

mod allocations;
mod bindings;
mod compute;
pub mod crash_reports;
mod execution;
pub mod guard;
mod guarded;
pub mod host;
pub mod leader_lease;
mod pacing;
pub mod report;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use ractor::{Actor, ActorProcessingErr, ActorRef, MessagingErr};
use tokio::task::{JoinHandle, JoinSet};

use self::bindings::Bindings;
use self::compute::Computation;
use self::execution::CommandResult;
pub use self::execution::Execution;
use self::guard::ControllerGuard;
use self::guarded::Guarded;
use self::pacing::WakeupPacing;
use self::report::ActorReport;
use super::executor::Executor;
use super::supervisor::Child;
use shoal_kube::object::DecodeError;
use shoal_model::{ObjectKey, Revision, Timestamp};
use shoal_plan::cluster::restore::{self, scope::RestoreScope};
use shoal_plan::fight::Fights;
use shoal_plan::pace::KeyRateLimiter;
use shoal_plan::queue::{Due, Queue};
use shoal_plan::{Controller, Plan};
use shoal_registry::slow_calls::on_slow;
use shoal_view::{ChangedObject, ObjectCache, Subscription};
use shoal_world::World;
use shoal_world::entropy::Rng;

/// Keys of one controller whose commands are under way at once, where it asks for no more.
pub const KEYS_AT_ONCE: usize = 32;
/// A plan that runs longer, or that waits for a slow webhook, no longer counts against [`KEYS_AT_ONCE`].
const SLOW_PLAN: Duration = Duration::from_secs(1);
/// Maximum number of such plans of one controller.
const MAX_SLOW_PLANS: usize = 512;
/// Longest wait for an acknowledged write to come back through the cache; after that the key is planned anyway.
pub const CACHE_PATIENCE: Duration = Duration::from_secs(10);
/// Pause before what the cache may lack is asked for again.
const CATCH_UP_AGAIN: Duration = Duration::from_millis(250);
/// How often a paused controller with due keys checks whether the restore has finished.
const RESTORE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often a controller that is paused for its crashes checks whether it may continue.
const CRASH_PAUSE_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// From this much on, a clock that goes back was set.
const CLOCK_STEP: Duration = Duration::from_secs(5);
/// The longest timer, which limits the delay after the clock was set forward. It exceeds the default tolerations, so that
/// such a step does not expire their timers.
const MAX_TIMER: Duration = Duration::from_mins(10);
/// How often a round is planned again because an object in it turned out to be unreadable.
const MAX_PUT_ASIDE: usize = 100;

/// Counters of all controllers, by controller.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    /// Plans made.
    pub reconciles: Family<Vec<(String, String)>, Counter>,
    /// Commands that the API refused.
    pub refusals: Family<Vec<(String, String)>, Counter>,
    /// Keys that stopped because an object could not be decoded.
    pub undecodable: Family<Vec<(String, String)>, Counter>,
}

/// What a control actor works with.
pub struct Control {
    controller: Arc<dyn Controller>,
    /// `system:controller:<name>`.
    identity: String,
    cache: Arc<ObjectCache>,
    executor: Arc<dyn Executor>,
    world: World,
    metrics: Metrics,
    report: Arc<ActorReport>,
    guard: Arc<ControllerGuard>,
}

/// The actor. What changed is in the inbox, which is bounded; so is the number of plans that can end.
pub struct ControlActor;

/// What a control actor is told.
pub enum Message {
    /// The inbox is no longer empty.
    Changed,
    /// A key may be due.
    Tick,
    /// The commands of a plan are carried out, or were given up.
    Ended(Box<Execution>),
    /// The plan of a key has run for [`SLOW_PLAN`].
    Slow(ObjectKey),
    /// The plan of a key waits for a slow webhook.
    SlowWebhook(ObjectKey),
    /// Carrying out a plan panicked.
    Broken(ObjectKey),
}

/// What a control actor keeps between messages.
pub struct State {
    control: Arc<Control>,
    inbox: Arc<Subscription>,
    queue: Queue,
    pace: KeyRateLimiter,
    wakeups: WakeupPacing,
    fights: Fights,
    bindings: Bindings,
    /// What the clock showed at the last message.
    last_now: Timestamp,
    rng: Rng,
    marking: Computation,
    planning: Computation,
    /// Plans that are being carried out. They end with the actor.
    running: JoinSet<()>,
    /// The keys whose running plans are slow.
    slow: BTreeSet<ObjectKey>,
    timer: Option<JoinHandle<Result<(), MessagingErr<Message>>>>,
    /// The time for which `timer` is set, until a tick arrives.
    armed_for: Option<Timestamp>,
    /// It may have written something that the cache does not show yet: in the life before, or where no answer came.
    behind: bool,
}

impl Metrics {
    /// Makes the counters visible.
    pub fn register(&self, registry: &mut prometheus_client::registry::Registry) {
        registry.register("shoal_reconciles", "Number of reconciliations, by controller", self.reconciles.clone());
        registry.register(
            "shoal_refused_commands",
            "Number of controller writes that the API rejected, by controller",
            self.refusals.clone(),
        );
        registry.register(
            "shoal_undecodable_objects",
            "Number of reconciliations blocked by an object that cannot be decoded, by controller",
            self.undecodable.clone(),
        );
    }
}

impl Control {
    /// Brings a controller and its surroundings together.
    pub fn new(
        controller: Arc<dyn Controller>,
        cache: Arc<ObjectCache>,
        executor: Arc<dyn Executor>,
        world: World,
        metrics: Metrics,
        guard: Arc<ControllerGuard>,
    ) -> Arc<Self> {
        let identity = format!("system:controller:{}", controller.name());
        Arc::new(Self { controller, identity, cache, executor, world, metrics, report: Arc::default(), guard })
    }

    /// What it is doing.
    pub fn report(&self) -> Arc<ActorReport> {
        Arc::clone(&self.report)
    }

    /// The child `control/<name>` of a supervisor.
    pub fn child(self: &Arc<Self>) -> Child {
        let control = Arc::clone(self);
        let name = format!("control/{}", control.controller.name());
        let start = move |parent| {
            let control = Arc::clone(&control);
            async move { Ok(Actor::spawn_linked(None, ControlActor, control, parent).await?.0.get_cell()) }.boxed()
        };
        Child::actor(name, Box::new(start))
    }

    fn guarded(&self) -> Guarded<'_> {
        Guarded { controller: &*self.controller, guard: &self.guard }
    }

    async fn wait_to_see(&self, revision: Revision) {
        if tokio::time::timeout(CACHE_PATIENCE, self.cache.reached(revision)).await.is_err() {
            tracing::warn!(controller = %self.identity, %revision, "the cache has not caught up with a write");
        }
    }

    fn count(&self, family: &Family<Vec<(String, String)>, Counter>, times: usize) {
        family.get_or_create(&vec![("controller".to_owned(), self.controller.name().to_owned())]).inc_by(times as u64);
    }
}

impl Actor for ControlActor {
    type Msg = Message;
    type State = State;
    type Arguments = Arc<Control>;

    async fn pre_start(&self, myself: ActorRef<Message>, control: Arc<Control>) -> Result<State, ActorProcessingErr> {
        control.cache.prepare(&*control.controller);
        let inbox = control.cache.subscribe(control.controller.follows(), move || {
            let _ = myself.cast(Message::Changed);
        });
        let rng = control.world.entropy.fork();
        Ok(State {
            control,
            inbox,
            queue: Queue::default(),
            pace: KeyRateLimiter::default(),
            wakeups: WakeupPacing::default(),
            fights: Fights::default(),
            bindings: Bindings::default(),
            last_now: Timestamp::default(),
            rng,
            marking: Computation::default(),
            planning: Computation::default(),
            running: JoinSet::new(),
            slow: BTreeSet::new(),
            timer: None,
            armed_for: None,
            behind: true,
        })
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        // The end of a running plan must not wait behind this message.
        if matches!(message, Message::Changed) && state.queue.held() == 0 {
            state.wakeups.wait().await;
        }
        state.follow_clock();
        match message {
            Message::Changed => {}
            Message::Tick => state.armed_for = None,
            Message::Slow(key) => drop(state.slow.replace(key)),
            Message::SlowWebhook(key) => {
                state.bindings.detach(&key);
                state.slow.insert(key);
            }
            Message::Ended(execution) => state.settle(*execution),
            Message::Broken(key) => return Err(format!("failed to reconcile {key}").into()),
        }
        while state.control.guard.is_paused(state.control.controller.name()) {
            tokio::time::sleep(CRASH_PAUSE_POLL_INTERVAL).await;
        }
        state.bindings.assume_overdue();
        // Changes gather in the inbox for as long as nothing could be planned.
        if state.room() > 0 {
            let marking = state.marking;
            state.marking = marking.run(|| state.look()).1;
        }
        state.round(&myself).await;
        state.control.report.waits(state.queue.len());
        state.control.report.slowed(state.fights.slowed(state.last_now));
        state.arm(&myself);
        Ok(())
    }
}

impl State {
    /// After the clock was set back, keys would wait for that much longer: all are planned anew.
    fn follow_clock(&mut self) {
        let now = self.control.world.clock.now();
        if std::mem::replace(&mut self.last_now, now).since(now) > CLOCK_STEP {
            self.queue.mark_all(now);
            (self.pace, self.fights) = Default::default();
        }
    }

    /// Marks the keys that the inbox gives reason for.
    fn look(&mut self) {
        if self.bindings.take_released() {
            // Pods in backoff keep it, or two pods that a webhook denies would wake each other.
            for pod in self.control.cache.snapshot().unbound_pods() {
                if !self.queue.is_held_or_failing(&pod.key) {
                    self.queue.mark(pod.key.clone(), 0, self.last_now);
                }
            }
        }
        let changes = self.inbox.take();
        if !self.control.cache.is_filled() || changes.objects.is_empty() && !changes.everything {
            return;
        }
        let now = self.control.world.clock.now();
        let snapshot = self.control.cache.snapshot();
        let mut noted = changes.objects;
        if changes.everything {
            let follows = self.control.controller.follows();
            let followed = snapshot.all().filter(|object| follows.covers(object));
            noted = followed.map(|object| ChangedObject { object: Arc::clone(object), cause: 0 }).collect();
            for key in self.control.controller.initial() {
                self.queue.mark(key, 0, now);
            }
        }
        let objects: Vec<_> = noted.iter().map(|change| &*change.object).collect();
        for key in self.control.guarded().wakes(objects, &snapshot) {
            self.queue.mark(key, 0, now);
        }
        for change in noted {
            for key in self.control.guarded().marks(&change.object, &snapshot) {
                self.queue.mark(key, change.cause, now);
            }
        }
    }

    /// Plans keys that are due from one snapshot, and begins to carry the plans out.
    async fn round(&mut self, myself: &ActorRef<Message>) {
        let now = self.control.world.clock.now();
        if self.queue.next_due().is_none_or(|at| at > now) || (self.behind && !self.catch_up().await) {
            return;
        }
        if self.is_paused() {
            return;
        }
        let due = self.queue.take_due(self.control.world.clock.now(), self.control.guarded().round_size(self.room()));
        if due.is_empty() {
            return;
        }
        self.wakeups.reset();
        let planning = self.planning;
        let (plans, planning) = planning.run(|| self.plan(&due));
        self.planning = planning;
        let Some(plans) = plans else {
            due.into_iter().for_each(|due| self.queue.mark(due.key, due.cause, now));
            return;
        };
        self.control.count(&self.control.metrics.reconciles, due.len());
        for (due, plan) in due.into_iter().zip(plans) {
            if let Some((due, plan)) = self.accept(due, plan) {
                self.begin(due, plan, myself.clone());
            }
        }
    }

    /// Whether a restore of the whole cluster is in progress. Keys are still marked, and are planned when it has finished.
    fn is_paused(&self) -> bool {
        restore::in_progress(&self.control.cache.snapshot())
    }

    /// How many more keys may be planned now.
    fn room(&self) -> usize {
        let controller = &self.control.controller;
        if controller.needs_all_in_sight() {
            return controller.batch().max(KEYS_AT_ONCE).min(self.bindings.capacity(self.queue.held()));
        }
        let counted = self.queue.held().saturating_sub(self.slow.len().min(MAX_SLOW_PLANS));
        controller.batch().max(KEYS_AT_ONCE).saturating_sub(counted)
    }

    /// Has the commands of a plan carried out; until their effects are in the cache, the key waits.
    fn begin(&mut self, due: Due, plan: Plan, myself: ActorRef<Message>) {
        while self.running.try_join_next().is_some() {}
        self.queue.hold(due.key.clone());
        if self.control.controller.needs_all_in_sight() && self.bindings.begin(&due.key, &plan) {
            drop(myself.send_after(bindings::ROUND_WAIT, || Message::Tick));
        }
        let (control, key) = (Arc::clone(&self.control), due.key.clone());
        self.running.spawn(async move {
            let carried_out = async {
                let notify = || drop(myself.cast(Message::SlowWebhook(key.clone())));
                let object = control.cache.snapshot().get(&key).cloned();
                let work = control.guarded().work(Some(&key), object.as_deref());
                let mut writes = pin!(execution::carry(&control, due, plan));
                let guarded = poll_fn(|context| control.guard.run(work, || writes.as_mut().poll(context)));
                let execution = on_slow(pin!(guarded), notify).await;
                control.wait_to_see(execution.revision).await;
                execution
            };
            let mut plan = pin!(AssertUnwindSafe(carried_out).catch_unwind());
            let ended = if let Ok(ended) = tokio::time::timeout(SLOW_PLAN, &mut plan).await {
                ended
            } else {
                let _ = myself.cast(Message::Slow(key.clone()));
                plan.await
            };
            let _ = myself
                .cast(ended.map_or_else(|_| Message::Broken(key.clone()), |ended| Message::Ended(Box::new(ended))));
        });
    }

    /// Waits until the cache shows everything that was written: a plan from less would do the same again.
    async fn catch_up(&mut self) -> bool {
        let caught_up = async {
            let newest = self.control.executor.newest().await.ok()?;
            tokio::time::timeout(CACHE_PATIENCE, self.control.cache.reached(newest)).await.ok()
        };
        self.behind = caught_up.await.is_none();
        if self.behind {
            tokio::time::sleep(CATCH_UP_AGAIN).await;
        }
        !self.behind
    }

    /// Plans from one snapshot. An object that turns out to be unreadable only now is put aside, and all is planned again
    /// without it: one of them must not stop the others. `None` if a restore has just begun.
    fn plan(&mut self, due: &[Due]) -> Option<Vec<Result<Plan, DecodeError>>> {
        let keys: Vec<_> = due.iter().map(|due| due.key.clone()).collect();
        let (mut plans, mut seen) = self.plan_once(&keys)?;
        for _ in 0..MAX_PUT_ASIDE {
            let faults = plans.iter().filter_map(|plan| plan.as_ref().err());
            if faults.filter(|fault| self.control.cache.quarantine(fault, seen)).count() == 0 {
                break;
            }
            (plans, seen) = self.plan_once(&keys)?;
        }
        Some(plans)
    }

    fn plan_once(&mut self, keys: &[ObjectKey]) -> Option<(Vec<Result<Plan, DecodeError>>, Revision)> {
        let now = self.control.world.clock.now();
        let snapshot = self.bindings.apply(self.control.cache.snapshot());
        if restore::in_progress(&snapshot) {
            return None;
        }
        let mut plans = self.control.guarded().reconcile(keys, &snapshot, now, &mut self.rng);
        if let Some(scope) = RestoreScope::in_progress(&snapshot) {
            let made = keys.iter().zip(&mut plans).filter_map(|(key, plan)| Some((key, plan.as_mut().ok()?)));
            for (_, plan) in made.filter(|(key, plan)| scope.pauses(key, plan, &snapshot)) {
                *plan = Plan { commands: Vec::new(), again_after: Some(RESTORE_POLL_INTERVAL) };
            }
        }
        Some((plans, snapshot.revision()))
    }

    /// Notes when to look again. A key with an unreadable object stops here, until something about it changes.
    fn accept(&mut self, due: Due, plan: Result<Plan, DecodeError>) -> Option<(Due, Plan)> {
        match plan {
            Ok(plan) => {
                if let Some(delay) = plan.again_after {
                    self.queue.again(due.key.clone(), delay, self.control.world.clock.now());
                }
                if plan.commands.is_empty() {
                    self.queue.succeeded(&due.key);
                    self.pace.forget(&due.key);
                    // The report of a fight is taken back even where nothing else happens any more.
                    if let Some(left) = self.fights.slowed_for(&due.key, self.last_now) {
                        self.queue.again(due.key, left, self.last_now);
                    }
                    return None;
                }
                self.in_turn(due, plan)
            }
            Err(error) => {
                self.pace.forget(&due.key);
                self.control.count(&self.control.metrics.undecodable, 1);
                tracing::error!(controller = %self.control.identity, key = %due.key, %error, "stopped reconciling an object that cannot be decoded");
                None
            }
        }
    }

    /// Puts off a plan that can wait and whose turn has not come, and one that is undone again and again.
    fn in_turn(&mut self, due: Due, mut plan: Plan) -> Option<(Due, Plan)> {
        let now = self.control.world.clock.now();
        let can_wait = self.control.controller.can_wait(&plan);
        let wait = if can_wait {
            self.pace.wait(&due.key, now)
        } else {
            self.fights.wait(&due.key, &mut plan, &self.control.cache.snapshot(), now)
        };
        if wait.is_zero() {
            return Some((due, plan));
        }
        self.queue.again(due.key, wait, now);
        None
    }

    fn settle(&mut self, carried: Execution) {
        let now = self.control.world.clock.now();
        self.queue.release(&carried.due.key);
        if matches!(&carried.verdict, CommandResult::Refused(status) if status.code >= 500) {
            self.bindings.allocations.hold(&carried.due.key);
        }
        self.bindings.end(&carried.due.key, carried.verdict == CommandResult::Done);
        // The wait for the cache can time out. A pod that is bound but not yet visible must not lose its resources.
        self.behind |=
            self.control.controller.needs_all_in_sight() && self.control.cache.snapshot().revision() < carried.revision;
        self.slow.remove(&carried.due.key);
        self.control.report.did(now, format!("{} of {}", carried.said, carried.due.key));
        match carried.verdict {
            CommandResult::Done | CommandResult::Obsolete => self.queue.succeeded(&carried.due.key),
            CommandResult::Stale => {
                self.queue.failed(carried.due.key, carried.due.cause, now);
            }
            CommandResult::Refused(status) => {
                // A server's error may leave open whether the write was made.
                self.behind |= status.code >= 500;
                self.control.count(&self.control.metrics.refusals, 1);
                let key = carried.due.key.clone();
                let wait = self.queue.failed(carried.due.key, carried.due.cause, now);
                tracing::warn!(
                    controller = %self.control.identity, %key, code = status.code, reason = %status.reason,
                    message = %status.message, wait_ms = wait.as_millis(), "the API rejected a controller's write"
                );
            }
        }
    }

    /// Sets the one timer for the next key.
    fn arm(&mut self, myself: &ActorRef<Message>) {
        // Without room, the end of a plan is what to wait for.
        let due = self.queue.next_due().filter(|_| self.room() > 0);
        if std::mem::replace(&mut self.armed_for, due) == due {
            return;
        }
        if let Some(timer) = self.timer.take() {
            timer.abort();
        }
        let Some(at) = due else { return };
        let shortest = if self.is_paused() { RESTORE_POLL_INTERVAL } else { Duration::ZERO };
        let wait = at.since(self.control.world.clock.now()).clamp(shortest, MAX_TIMER);
        if wait.is_zero() {
            let _ = myself.cast(Message::Tick);
        } else {
            self.timer = Some(myself.send_after(wait, || Message::Tick));
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        if let Some(timer) = self.timer.take() {
            timer.abort();
        }
    }
}
