//! Renews the node's lease on its fenced pods for as long as it has any. `deadlines` tracks their deadlines in the runtime.

pub(super) mod deadlines;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use ractor::ActorRef;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::message::Message;
use super::parts::{NodeSettings, Quorum};
use shoal_fault::fault;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::cluster::fencing::QuorumSilence;
use shoal_plan::cluster::fencing::lease::{LeaseHistory, NodeLease, NodeStanding};
use shoal_runtime::ContainerRuntime;
use shoal_view::{Objects, Stored as _};
use shoal_world::clock::Clock;

/// Wait between two questions; one question a node, however many pods want to know.
const ASK_EVERY: Duration = Duration::from_millis(250);
/// The timeout of one request. Requests overlap, so this limits them to 40 in flight.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How often pods are judged meanwhile.
const JUDGE_EVERY: Duration = Duration::from_millis(100);

/// The dependencies of the node's lease.
#[derive(Clone)]
pub struct LeaseServices {
    pub node: Arc<NodeSettings>,
    pub clock: Arc<dyn Clock>,
    pub runtime: Arc<dyn ContainerRuntime>,
    pub objects: Arc<dyn Objects>,
    pub quorum: Arc<dyn Quorum>,
}

/// What is known of the quorum. Times are those of the machine since its start, suspends included: pods are replaced
/// meanwhile.
pub struct NodeFence {
    parts: LeaseServices,
    since: Duration,
    history: Arc<Mutex<LeaseHistory>>,
    asking: Option<AbortHandle>,
}

impl NodeFence {
    /// Nothing is asked yet.
    pub fn new(parts: LeaseServices) -> Self {
        Self { since: parts.runtime.uptime(), parts, history: Arc::default(), asking: None }
    }

    /// Asks from now on, or no more. What is not asked for is forgotten: the quorum has not answered since then.
    pub fn ask(&mut self, wanted: bool, agent: &ActorRef<Message>, tasks: &mut JoinSet<()>) {
        match (&self.asking, wanted) {
            (None, true) => {
                *self = Self::new(self.parts.clone());
                let (parts, history, agent) = (self.parts.clone(), self.history.clone(), agent.clone());
                self.asking = Some(tasks.spawn(async move {
                    tokio::join!(renew_periodically(&parts, &history, &agent), remind(&agent));
                }));
            }
            (Some(asking), false) => {
                asking.abort();
                *self = Self::new(self.parts.clone());
            }
            _ => {}
        }
    }

    /// The current lease.
    pub fn lease(&self) -> NodeLease {
        let history = *self.history.lock();
        NodeLease {
            silence: self.silence(history.renewed_at),
            applied_silence: self.silence(history.applied_at),
            is_confirmed: history.is_confirmed(),
            is_exempt: self.parts.quorum.is_sole_voter() && !history.is_declared(),
            decide_after: self.parts.node.decide_after,
        }
    }

    /// For how long the quorum has been silent.
    #[fault("hear-the-quorum-always", return QuorumSilence::For(Duration::ZERO))]
    #[fault("stop-too-late",
        before heard.map_or_else =>
        return heard.map_or(QuorumSilence::Never(Duration::ZERO), |at| QuorumSilence::For(since(at) / 2)))]
    fn silence(&self, heard: Option<Duration>) -> QuorumSilence {
        let now = self.parts.runtime.uptime();
        let since = |at: Duration| now.saturating_sub(at);
        heard.map_or_else(|| QuorumSilence::Never(since(self.since)), |at| QuorumSilence::For(since(at)))
    }
}

/// A late response counts too, because the lease runs from the time of the request.
async fn renew_periodically(parts: &LeaseServices, history: &Mutex<LeaseHistory>, agent: &ActorRef<Message>) {
    let mut requests = FuturesUnordered::new();
    let mut next = Instant::now();
    loop {
        tokio::select! {
            biased;
            Some(_) = requests.next() => {}
            () = sleep_until(next) => {
                next = Instant::now() + ASK_EVERY;
                requests.push(timeout(REQUEST_TIMEOUT, renew(parts, history, agent)));
            }
        }
    }
}

async fn renew(parts: &LeaseServices, history: &Mutex<LeaseHistory>, agent: &ActorRef<Message>) {
    let sent_at = parts.runtime.uptime();
    let (standing, revision) = match parts.quorum.standing().await {
        Some(response) => (response.standing, Some(response.revision)),
        // The leader is unknown or runs an older release. A read barrier finds it and updates the local store.
        None if parts.quorum.answers().await => (local_standing(parts), None),
        None => return,
    };
    history.lock().record(standing, sent_at, parts.node.decide_after);
    if let Some(revision) = revision
        && !parts.quorum.wait_until_applied(revision).await
    {
        return;
    }
    let is_first = {
        let mut history = history.lock();
        let before = history.applied_at;
        history.record_applied(sent_at);
        before.is_none() && history.applied_at.is_some()
    };
    if is_first {
        let _ = agent.cast(Message::Judge);
    }
}

async fn remind(agent: &ActorRef<Message>) {
    while agent.cast(Message::Judge).is_ok() {
        sleep(JUDGE_EVERY).await;
    }
}

fn local_standing(parts: &LeaseServices) -> NodeStanding {
    let record = parts.objects.get(&ObjectKey::new(id::NODES, "", &parts.node.name));
    let node = record.and_then(|record| record.object().view::<Node>().ok());
    NodeStanding::of(node.as_deref(), parts.clock.now())
}
