//! Whether the quorum still hears this node, asked for as long as there is a pod here that must not run twice.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use ractor::ActorRef;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::Message;
use super::parts::AgentServices;
use shoal_fault::fault;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::cluster::fencing::{self, QuorumSilence};
use shoal_runtime::ContainerRuntime;
use shoal_view::Stored as _;

/// Wait between two questions; one question a node, however many pods want to know.
const ASK_EVERY: Duration = Duration::from_millis(250);
/// How long an answer is waited for before the question is asked anew.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
/// How often pods are judged meanwhile.
const JUDGE_EVERY: Duration = Duration::from_millis(100);

/// What is known of the quorum. Times are those of the machine since its start, suspends included: pods are replaced
/// meanwhile.
pub struct NodeFence {
    runtime: Arc<dyn ContainerRuntime>,
    since: Duration,
    /// When the last question was asked that was answered.
    heard: Arc<Mutex<Option<Duration>>>,
    asking: Option<AbortHandle>,
}

impl NodeFence {
    /// Nothing is asked yet.
    pub fn new(runtime: Arc<dyn ContainerRuntime>) -> Self {
        Self { since: runtime.uptime(), runtime, heard: Arc::default(), asking: None }
    }

    /// Asks from now on, or no more. What is not asked for is forgotten: the quorum has not answered since then.
    pub fn ask(&mut self, wanted: bool, parts: &AgentServices, agent: &ActorRef<Message>, tasks: &mut JoinSet<()>) {
        match (&self.asking, wanted) {
            (None, true) => {
                *self = Self::new(self.runtime.clone());
                let (parts, heard, agent) = (parts.clone(), self.heard.clone(), agent.clone());
                self.asking = Some(tasks.spawn(async move {
                    tokio::join!(ask(&parts, &heard, &agent), remind(&agent));
                }));
            }
            (Some(asking), false) => {
                asking.abort();
                *self = Self::new(self.runtime.clone());
            }
            _ => {}
        }
    }

    /// For how long the quorum has been silent.
    #[fault("hear-the-quorum-always", return QuorumSilence::For(Duration::ZERO))]
    #[fault("stop-too-late",
        before heard.map_or_else =>
        return heard.map_or(QuorumSilence::Never(Duration::ZERO), |at| QuorumSilence::For(since(at) / 2)))]
    pub fn silence(&self) -> QuorumSilence {
        let (heard, now) = (*self.heard.lock(), self.runtime.uptime());
        let since = |at: Duration| now.saturating_sub(at);
        heard.map_or_else(|| QuorumSilence::Never(since(self.since)), |at| QuorumSilence::For(since(at)))
    }
}

async fn ask(parts: &AgentServices, heard: &Mutex<Option<Duration>>, agent: &ActorRef<Message>) {
    loop {
        let asked = parts.runtime.uptime();
        if timeout(ANSWER_WITHIN, parts.quorum.answers()).await == Ok(true) {
            // Silent since it was declared, and as long as that takes: whatever this node's clocks say, others count so.
            let silent = match standing(parts) {
                NodeStanding::Well => Some(Duration::ZERO),
                NodeStanding::Declared(ago) => Some(parts.node.decide_after.saturating_add(ago)),
                NodeStanding::Unknown => None,
            };
            let first = silent.is_some_and(|silent| {
                let at = asked.saturating_sub(silent);
                let mut heard = heard.lock();
                // A declaration can only take back what was heard before it.
                let at = if silent.is_zero() { at } else { heard.unwrap_or(at).min(at) };
                heard.replace(at).is_none()
            });
            if first && agent.cast(Message::Judge).is_err() {
                return;
            }
        }
        sleep(ASK_EVERY).await;
    }
}

async fn remind(agent: &ActorRef<Message>) {
    while agent.cast(Message::Judge).is_ok() {
        sleep(JUDGE_EVERY).await;
    }
}

/// What the cluster thinks of this node.
enum NodeStanding {
    Well,
    /// It was declared dead this long ago: its pods may be replaced, whoever answers.
    Declared(Duration),
    /// It has no object, since it is not registered yet, or was removed; or one that cannot be read here and may be declared for
    /// those who can.
    Unknown,
}

fn standing(parts: &AgentServices) -> NodeStanding {
    let key = ObjectKey::new(id::NODES, "", &parts.node.name);
    let Some(record) = parts.objects.get(&key) else { return NodeStanding::Unknown };
    let Ok(node) = record.object().view::<Node>() else { return NodeStanding::Unknown };
    if !fencing::is_declared(&node) {
        return NodeStanding::Well;
    }
    NodeStanding::Declared(fencing::declared_ago(&node, parts.clock.now()))
}
