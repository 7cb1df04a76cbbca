//! The root of a node: starts its children, tasks and actors, and restarts them by their policies.
//!
//! Every child is registered in the node's [`Tasks`]. The supervisor stops when any essential task
//! of the node fails, also one that is not its child.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use ractor::{Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, SpawnErr, SupervisionEvent};
use shoal_model::SharedSort as _;
use shoal_world::task::{RestartPolicy, TaskError, TaskObserver, Tasks};
use tokio::task::JoinSet;

/// Starts one actor under the given supervisor.
pub type StartChild = Box<dyn Fn(ActorCell) -> BoxFuture<'static, Result<ActorCell, SpawnErr>> + Send + Sync>;
/// Creates the future of one task.
pub type MakeTask = Box<dyn Fn() -> BoxFuture<'static, Result<(), TaskError>> + Send + Sync>;

/// A child: its name, and how to start it.
pub struct Child {
    /// E.g. `control/deployment`.
    pub name: String,
    kind: ChildKind,
}

enum ChildKind {
    Task(RestartPolicy, MakeTask),
    Actor(StartChild),
}

impl Child {
    /// An actor that is restarted whenever it stops.
    pub fn actor(name: impl Into<String>, start: StartChild) -> Self {
        Self { name: name.into(), kind: ChildKind::Actor(start) }
    }

    /// A task; see [`crate::service::Service`].
    pub fn task(name: impl Into<String>, policy: RestartPolicy, make: MakeTask) -> Self {
        Self { name: name.into(), kind: ChildKind::Task(policy, make) }
    }

    /// Delays each start of a task until a future from `wait` has completed. An actor is not delayed.
    #[must_use]
    pub fn after(self, wait: impl Fn() -> BoxFuture<'static, ()> + Send + Sync + 'static) -> Self {
        let ChildKind::Task(policy, make) = self.kind else { return self };
        let delayed: MakeTask = Box::new(move || {
            let (waiting, task) = (wait(), make());
            Box::pin(async move {
                waiting.await;
                task.await
            })
        });
        Self::task(self.name, policy, delayed)
    }
}

/// The actor.
pub struct Supervisor;

/// What a supervisor is told.
pub enum Message {
    /// Restart the actor with this index.
    Start(usize),
    /// Kill the actor with this index; see [`Tasks::inject_panic`].
    Kill(usize),
}

/// Its children.
pub struct State {
    actors: Vec<SupervisedActor>,
    running: BTreeMap<ActorId, (usize, ActorCell)>,
    /// Each of these catches its own panics. Dropping the set aborts them.
    tasks: JoinSet<()>,
}

struct SupervisedActor {
    start: StartChild,
    observer: Arc<TaskObserver>,
}

impl Actor for Supervisor {
    type Msg = Message;
    type State = State;
    type Arguments = (Tasks, Vec<Child>);

    async fn pre_start(
        &self,
        myself: ActorRef<Message>,
        (tasks, children): Self::Arguments,
    ) -> Result<State, ActorProcessingErr> {
        let mut state = State { actors: Vec::new(), running: BTreeMap::new(), tasks: JoinSet::new() };
        for child in children {
            match child.kind {
                ChildKind::Task(policy, make) => drop(state.tasks.spawn(tasks.run(child.name, policy, make))),
                ChildKind::Actor(start) => {
                    let observer = Arc::new(tasks.observe(child.name, RestartPolicy::Always));
                    let index = state.actors.len();
                    state.tasks.spawn(kill_on_request(Arc::clone(&observer), index, myself.clone()));
                    state.actors.push(SupervisedActor { start, observer });
                    state.start(index, &myself).await?;
                }
            }
        }
        state.tasks.spawn(async move { myself.stop(Some(tasks.fatal_failure().await)) });
        Ok(state)
    }

    async fn handle(
        &self,
        myself: ActorRef<Message>,
        message: Message,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            Message::Start(index) => {
                if let Some(actor) = state.actors.get(index) {
                    actor.observer.restarted();
                }
                if let Err(error) = state.start(index, &myself).await {
                    state.failed(index, &error.to_string(), &myself);
                }
            }
            Message::Kill(index) => {
                state.running.values().filter(|(own, _)| *own == index).for_each(|(_, actor)| kill_tree(actor));
            }
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<Message>,
        event: SupervisionEvent,
        state: &mut State,
    ) -> Result<(), ActorProcessingErr> {
        let (actor, reason) = match event {
            SupervisionEvent::ActorFailed(actor, error) => (actor, error.to_string()),
            SupervisionEvent::ActorTerminated(actor, _, reason) => (actor, reason.unwrap_or_else(|| "ended".into())),
            SupervisionEvent::ActorStarted(_) | SupervisionEvent::ProcessGroupChanged(_) => return Ok(()),
        };
        if let Some((index, _)) = state.running.remove(&actor.get_id()) {
            state.failed(index, &reason, &myself);
        }
        Ok(())
    }

    async fn post_stop(&self, _: ActorRef<Message>, state: &mut State) -> Result<(), ActorProcessingErr> {
        state.tasks.abort_all();
        state.running.values().for_each(|(_, actor)| kill_tree(actor));
        Ok(())
    }
}

impl State {
    async fn start(&mut self, index: usize, myself: &ActorRef<Message>) -> Result<(), ActorProcessingErr> {
        let Some(supervised) = self.actors.get(index) else { return Ok(()) };
        let actor = (supervised.start)(myself.get_cell()).await?;
        self.running.insert(actor.get_id(), (index, actor));
        Ok(())
    }

    fn failed(&self, index: usize, reason: &str, myself: &ActorRef<Message>) {
        if let Some(delay) = self.actors.get(index).and_then(|actor| actor.observer.failed(reason)) {
            myself.send_after(delay, move || Message::Start(index));
        }
    }
}

/// Kills an actor and its descendants, siblings in the order of their creation.
///
/// ractor would kill the descendants in the order of a hash map, so a seed of the simulator would not repeat.
fn kill_tree(actor: &ActorCell) {
    let mut children = actor.get_children();
    children.shared_sort_by_key(ActorCell::get_id);
    actor.kill();
    children.iter().for_each(kill_tree);
}

/// A panic cannot be injected into an actor from outside; a kill reaches the supervisor the same way.
async fn kill_on_request(observer: Arc<TaskObserver>, index: usize, supervisor: ActorRef<Message>) {
    loop {
        observer.panic_requested().await;
        if supervisor.cast(Message::Kill(index)).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::time::Duration;

    use futures::FutureExt as _;

    use super::*;
    use crate::service::Service;

    /// Counts its starts, and fails at the first `times` of them.
    async fn fail(starts: Arc<AtomicU32>, times: u32, by_panic: bool) -> Result<(), TaskError> {
        if starts.fetch_add(1, Ordering::SeqCst) >= times {
            std::future::pending::<()>().await;
        }
        assert!(!by_panic, "planted");
        Err("planted".into())
    }

    struct Panicking;

    impl Actor for Panicking {
        type Msg = ();
        type State = ();
        type Arguments = Arc<AtomicU32>;

        async fn pre_start(&self, myself: ActorRef<()>, starts: Arc<AtomicU32>) -> Result<(), ActorProcessingErr> {
            if starts.fetch_add(1, Ordering::SeqCst) == 0 {
                myself.cast(())?;
            }
            Ok(())
        }

        async fn handle(&self, _: ActorRef<()>, (): (), (): &mut ()) -> Result<(), ActorProcessingErr> {
            panic!("planted")
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_child_is_started_again_and_its_parent_lives() {
        for by_panic in [false, true] {
            let starts = Arc::new(AtomicU32::new(0));
            let counted = Arc::clone(&starts);
            let children = vec![Service::child("cache", move || fail(Arc::clone(&counted), 3, by_panic))];
            let (supervisor, task) = Actor::spawn(None, Supervisor, (Tasks::default(), children)).await.unwrap();
            tokio::time::sleep(Duration::from_secs(5)).await;
            assert_eq!(starts.load(Ordering::SeqCst), 4);
            assert!(!task.is_finished());
            supervisor.stop(None);
            task.await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_child_that_the_node_needs_ends_the_node() {
        for by_panic in [false, true] {
            let starts = Arc::new(AtomicU32::new(0));
            let counted = Arc::clone(&starts);
            let children = vec![Service::essential("replica", move || fail(Arc::clone(&counted), 1, by_panic))];
            let (_supervisor, task) = Actor::spawn(None, Supervisor, (Tasks::default(), children)).await.unwrap();
            task.await.unwrap();
            assert_eq!(starts.load(Ordering::SeqCst), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn actor_is_restarted_after_a_panic_and_reported() {
        let starts = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&starts);
        let start = move |parent| {
            let starts = Arc::clone(&counted);
            async move { Ok(Actor::spawn_linked(None, Panicking, starts, parent).await?.0.get_cell()) }.boxed()
        };
        let tasks = Tasks::default();
        let children = vec![Child::actor("agent", Box::new(start))];
        let (_supervisor, _task) = Actor::spawn(None, Supervisor, (tasks.clone(), children)).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(tasks.report()[0].last_failure.as_deref(), Some("planted"));
        assert!(tasks.inject_panic("agent"));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!((starts.load(Ordering::SeqCst), tasks.report()[0].restarts), (3, 2));
    }

    type Ends = Arc<parking_lot::Mutex<Vec<u32>>>;

    /// Actor 0 starts actors 1 to 20. Each records its number when it ends.
    struct Numbered;

    struct RecordsEnd(u32, Ends);

    impl Drop for RecordsEnd {
        fn drop(&mut self) {
            self.1.lock().push(self.0);
        }
    }

    impl Actor for Numbered {
        type Msg = ();
        type State = RecordsEnd;
        type Arguments = RecordsEnd;

        async fn pre_start(&self, myself: ActorRef<()>, own: RecordsEnd) -> Result<RecordsEnd, ActorProcessingErr> {
            for number in (1..=20).filter(|_| own.0 == 0) {
                let child = RecordsEnd(number, Arc::clone(&own.1));
                start_numbered(child, myself.get_cell()).await?;
            }
            Ok(own)
        }
    }

    fn start_numbered(own: RecordsEnd, parent: ActorCell) -> BoxFuture<'static, Result<ActorCell, SpawnErr>> {
        async move { Ok(Actor::spawn_linked(None, Numbered, own, parent).await?.0.get_cell()) }.boxed()
    }

    #[tokio::test(start_paused = true)]
    async fn descendants_end_in_the_order_of_their_creation() {
        for stops_the_node in [false, true] {
            let (tasks, ends) = (Tasks::default(), Ends::default());
            let recorded = Arc::clone(&ends);
            let start = move |parent| start_numbered(RecordsEnd(0, Arc::clone(&recorded)), parent);
            let children = vec![Child::actor("agent", Box::new(start))];
            let (supervisor, _task) = Actor::spawn(None, Supervisor, (tasks.clone(), children)).await.unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
            if stops_the_node {
                supervisor.stop(None);
            } else {
                assert!(tasks.inject_panic("agent"));
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            let ended: Vec<u32> = ends.lock().iter().copied().filter(|number| *number != 0).collect();
            assert_eq!(ended, (1..=20).collect::<Vec<_>>());
        }
    }
}
