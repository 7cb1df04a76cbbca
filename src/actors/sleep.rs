//! The leader's loop for sleep and wake: it polls the nodes for idle times, receives their demands, and executes the
//! plans of `controllers::sleep`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{BoxFuture, OptionFuture, join_all};
use futures::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use crate::autoscaling::host::{AutoscalerHost, FollowedObjects, HostTerm};
use crate::network::hold::calls::{ActivityCalls, WakeCalls};
use crate::supervisor::Child;
use shoal_controllers::sleep::{ClusterActivity, FOLLOWS, FOLLOWS_WHILE_POLLING, SleepPlanner};
use shoal_fault::fault;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::{Address, CallError, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol as _};
use shoal_model::{NodeId, ObjectKey, Revision};
use shoal_plan::net::hold::NodeActivity;
use shoal_plan::{Command, write};
use shoal_world::task::TaskError;

const CONTROLLER: &str = "sleep-controller";
const POLL_TIMEOUT: Duration = Duration::from_secs(3);
/// The nodes that are polled at once.
const MAX_POLLS: usize = 64;
/// Demands that wait for the loop. Nodes repeat the others.
const MAX_DEMANDS: usize = 4096;
/// A slow admission webhook delays the other workloads by at most this.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before a failed write is planned again. It doubles up to the second value.
const RETRY_AFTER: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(8));
/// How often a plan that depends on time is repeated.
const REPLAN_EVERY: Duration = Duration::from_millis(250);

/// Reaches the nodes.
#[async_trait]
pub trait ActivitySource: Send + Sync + 'static {
    /// A node's idle times after it has applied `revision`, or the reason why they are missing.
    async fn activity(&self, node: &str, revision: Revision) -> Result<NodeActivity, String>;
}

/// The demands of nodes, on their way to the loop.
#[derive(Default)]
pub struct WakeDemands {
    services: Mutex<BTreeSet<ObjectKey>>,
    arrived: Notify,
}

/// One term of the loop.
struct SleepLoop {
    term: Arc<HostTerm>,
    nodes: Arc<dyn ActivitySource>,
    demands: Arc<WakeDemands>,
    planner: SleepPlanner,
    /// For the objects whose last write failed: the time of the next attempt, and the pause before it.
    retries: BTreeMap<ObjectKey, (Instant, Duration)>,
    poll: Option<BoxFuture<'static, ClusterActivity>>,
    polled_at: Instant,
    /// Keeps further objects in the cache from the first poll on. Their changes cause no plan.
    cached: Vec<FollowedObjects>,
}

/// The task `autoscaling/sleep` of a node of a mesh.
pub fn mesh_child(host: &Arc<AutoscalerHost>, mesh: &Mesh) -> Option<Child> {
    let demands = Arc::<WakeDemands>::default();
    mesh.exports().serve::<WakeCalls>(WakeCalls::ACTOR, demands.clone());
    child(host, Arc::new(mesh.clone()), demands)
}

/// The task `autoscaling/sleep`. `None` on a worker.
pub fn child(host: &Arc<AutoscalerHost>, nodes: Arc<dyn ActivitySource>, demands: Arc<WakeDemands>) -> Option<Child> {
    let start = move |term| {
        let state = SleepLoop {
            term,
            nodes: Arc::clone(&nodes),
            demands: Arc::clone(&demands),
            planner: SleepPlanner::default(),
            retries: BTreeMap::new(),
            poll: None,
            polled_at: Instant::now(),
            cached: Vec::new(),
        };
        state.run().boxed()
    };
    host.child("sleep", Box::new(start))
}

impl WakeDemands {
    /// Reports Services for which a node holds connections.
    #[fault("drop-wake-demands", services.into_iter().take(free) => services.into_iter().take(0))]
    pub fn add(&self, services: Vec<ObjectKey>) {
        let mut waiting = self.services.lock();
        let free = MAX_DEMANDS.saturating_sub(waiting.len());
        waiting.extend(services.into_iter().take(free));
        self.arrived.notify_one();
    }

    fn take(&self) -> BTreeSet<ObjectKey> {
        std::mem::take(&mut self.services.lock())
    }
}

impl SleepLoop {
    async fn run(mut self) -> Result<(), TaskError> {
        let objects = self.term.follow(FOLLOWS);
        while !objects.changed().await.everything {}
        // They may be from long before this term.
        self.demands.take();
        loop {
            let due = self.reconcile().await;
            self.wait(&objects, due).await;
        }
    }

    /// Plans and writes once, and starts a poll if one is due. Returns when to plan again without a change.
    async fn reconcile(&mut self) -> Option<Instant> {
        let (snapshot, now) = (self.term.snapshot(), self.term.now());
        for service in self.demands.take().into_iter().filter(|service| snapshot.get(service).is_some()) {
            self.planner.demand(service, now);
        }
        let mut plan = self.planner.plan(&snapshot, now);
        self.retries.retain(|key, _| plan.commands.contains_key(key));
        let planned = plan.commands.len();
        plan.commands.retain(|key, _| {
            !self.term.is_paused(&key.namespace) && self.retries.get(key).is_none_or(|(at, _)| *at <= Instant::now())
        });
        let is_waiting = plan.is_waiting || planned > 0;
        self.execute(plan.commands).await;
        let mut poll_at = plan.poll_every.filter(|_| self.poll.is_none()).map(|every| self.polled_at + every);
        if poll_at.take_if(|at| *at <= Instant::now()).is_some() {
            for follows in FOLLOWS_WHILE_POLLING.into_iter().skip(self.cached.len()) {
                let objects = self.term.follow(follows);
                while !objects.changed().await.everything {}
                self.cached.push(objects);
            }
            self.polled_at = Instant::now();
            self.poll = Some(poll(Arc::clone(&self.term), Arc::clone(&self.nodes)).boxed());
        }
        poll_at.into_iter().chain(is_waiting.then(|| Instant::now() + REPLAN_EVERY)).min()
    }

    async fn wait(&mut self, objects: &FollowedObjects, due: Option<Instant>) {
        loop {
            tokio::select! {
                biased;
                Some(activity) = OptionFuture::from(self.poll.as_mut()) => {
                    self.poll = None;
                    return self.planner.observe(&activity);
                }
                () = self.demands.arrived.notified() => return,
                Some(()) = OptionFuture::from(due.map(sleep_until)) => return,
                changes = objects.changed() => {
                    if changes.everything || changes.objects.iter().any(|one| self.planner.is_affected_by(&one.object)) {
                        return;
                    }
                }
            }
        }
    }

    async fn execute(&mut self, commands: BTreeMap<ObjectKey, Vec<Command>>) {
        let term = &*self.term;
        let write = |(key, commands): (ObjectKey, Vec<Command>)| async move {
            let late = || Err(Status::new(Reason::Timeout, "the write timed out"));
            let outcome = timeout(WRITE_TIMEOUT, execute_all(term, &key, commands)).await;
            (key, outcome.unwrap_or_else(|_| late()))
        };
        for (key, outcome) in join_all(commands.into_iter().map(write)).await {
            // A conflict comes with a change of the object, which causes the next plan.
            let Some(status) = outcome.err().filter(|status| status.reason != Reason::Conflict) else { continue };
            tracing::warn!(%key, error = status.message, "failed to put a workload to sleep or to wake it");
            self.planner.rejected(&key, self.term.now());
            let pause = self.retries.get(&key).map_or(RETRY_AFTER.0, |(_, pause)| RETRY_AFTER.1.min(*pause * 2));
            self.retries.insert(key, (Instant::now() + pause, pause));
        }
    }
}

/// Returns when the cache shows the writes. A rejected write is recorded as an event.
async fn execute_all(term: &HostTerm, key: &ObjectKey, commands: Vec<Command>) -> Result<(), Status> {
    for command in commands {
        let is_event = matches!(command, Command::Event { .. });
        match term.execute(CONTROLLER, command.clone()).await {
            Ok(Some(revision)) if !is_event => term.host.cache.reached(revision).await,
            Err(status) if !is_event => {
                let is_rejected = status.reason != Reason::Conflict;
                let events = is_rejected.then(|| write::refused(key, &command, &status.message, &term.snapshot()));
                for event in events.unwrap_or_default() {
                    let _ = term.execute(CONTROLLER, event).await;
                }
                return Err(status);
            }
            _ => {}
        }
    }
    Ok(())
}

#[fault("sleep-without-confirmation", snapshot.revision() => Revision(u64::MAX))]
#[fault("silent-node-is-idle", answers.insert(node, answer) => {
    let services = snapshot.list(shoal_kube::resource::id::SERVICES, None);
    let idle = services.map(|service| (service.key.clone(), Duration::MAX)).collect();
    answers.insert(node, answer.or(Ok(NodeActivity { idle })))
})]
async fn poll(term: Arc<HostTerm>, source: Arc<dyn ActivitySource>) -> ClusterActivity {
    let snapshot = term.snapshot();
    let revision = snapshot.revision();
    let names: Vec<String> = snapshot.nodes().all().map(|(name, _)| name.to_string()).collect();
    let ask = |node: String| {
        let source = Arc::clone(&source);
        let answer = async move {
            let answer = source.activity(&node, revision).await;
            (node, answer)
        };
        answer.boxed()
    };
    let calls: Vec<_> = names.into_iter().map(ask).collect();
    let mut calls = stream::iter(calls).buffer_unordered(MAX_POLLS);
    let mut answers = BTreeMap::new();
    while let Some((node, answer)) = calls.next().await {
        answers.insert(node, answer);
    }
    ClusterActivity { revision, nodes: answers }
}

#[async_trait]
impl ActivitySource for Mesh {
    async fn activity(&self, node: &str, revision: Revision) -> Result<NodeActivity, String> {
        let to = Address::new(&NodeId(node.into()), ActivityCalls::ACTOR);
        let answer = self.call_while_alive::<ActivityCalls>(&to, revision, POLL_TIMEOUT).await;
        let report = answer.map_err(|error| match error {
            CallError::Refused(Rejection::UnknownActor(_)) => "it runs an earlier release or is starting".to_owned(),
            _ => "it does not answer".to_owned(),
        })??;
        if !report.is_complete {
            return Err("it runs an earlier release".to_owned());
        }
        Ok(NodeActivity { idle: report.idle })
    }
}

#[async_trait]
impl Handler<WakeCalls> for WakeDemands {
    async fn handle(&self, _from: &NodeId, services: Vec<ObjectKey>) -> Result<(), Rejection> {
        self.add(services);
        Ok(())
    }
}
