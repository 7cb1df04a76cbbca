//! Connections to peers: at most one each, opened on demand, closed when idle; streams by class.
//!
//! Rooms: `dial` which connection is used, and how one is made; `link` a connection in use; `lane` this node's calls on
//! it, `serve` the peer's; `queue`, `pipe`, `tasks` what both stand on; `datagrams` the membership's way out and in;
//! `open` byte streams; `relay` peers that cannot be dialled, `silence` those that answer no more; `counters`
//! what is counted; `redial` replaces silent connections.

mod class_stream;
pub mod counters;
pub mod datagrams;
mod dial;
mod link;
mod open;
mod pipe;
pub mod queue;
mod redial;
pub mod relay;
pub mod serve;
mod silence;
mod tasks;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};

use self::class_stream::{CallReply, Unanswered};
use self::counters::Counters;
use self::dial::Peers;
use self::link::{Context, Link};
use self::tasks::Tasks;
use super::address::{CallError, Class};
use super::fabric::{Close, Fabric};
use super::member::SharedView;
use super::router::ActorRouter;
use super::wire::Frame;
use shoal_fault::fault;
use shoal_model::NodeId;
use shoal_world::entropy::Rng;

/// A connection without calls, streams and datagrams is closed after this time.
pub const IDLE: Duration = Duration::from_mins(1);
/// A dial that takes longer, over all addresses of a peer, has failed.
pub const DIAL_WITHIN: Duration = Duration::from_secs(3);
/// Most connections; the one longest out of use makes room for a new one. Every worker may have one to the leader.
pub const MAX_LINKS: usize = super::membership::MAX_MEMBERS;
/// Longest deadline of a call; a longer one is cut to it.
pub const MAX_DEADLINE: Duration = Duration::from_hours(24);
/// How often refused peers and forgotten ones are looked for.
pub const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// A peer's answer waits for so many tasks, each as long as this node's timers are late.
const LAGS: u32 = 12;
/// Greatest lateness that counts so.
const MAX_LAG: Duration = Duration::from_millis(250);
/// Links that a call is offered to before it counts as unreachable: one may end just when it is chosen.
const ATTEMPTS: usize = 3;

/// What may be set, chiefly for tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkSettings {
    /// See [`IDLE`].
    pub idle: Duration,
    /// See [`DIAL_WITHIN`].
    pub dial_within: Duration,
    /// See [`MAX_LINKS`].
    pub max_links: usize,
    /// Multiplies the time for which a direct way may be silent before a relay is asked.
    pub patience: u32,
    /// In a cluster of more members a node's own lateness is allowed for: a few cannot keep each other busy with handshakes.
    pub peers: usize,
}

impl Default for LinkSettings {
    fn default() -> Self {
        let peers = super::membership::MembershipSettings::default().peers;
        Self { idle: IDLE, dial_within: DIAL_WITHIN, max_links: MAX_LINKS, patience: 1, peers }
    }
}

/// Where a peer can be dialled, best first; empty where nobody knows.
pub type Directory = Box<dyn Fn(&NodeId) -> Vec<SocketAddr> + Send + Sync>;
type Refused = Arc<dyn Fn(&NodeId) -> bool + Send + Sync>;

/// What links are made of.
pub struct LinksParts {
    /// This node.
    pub me: NodeId,
    /// Which start of its process.
    pub generation: u64,
    /// Connections.
    pub fabric: Arc<dyn Fabric>,
    /// Actors that others may call.
    pub exports: ActorRouter,
    /// Where peers are.
    pub directory: Directory,
    /// The members, for relays: who may be one, whom it is worth to ask one for.
    pub view: watch::Receiver<SharedView>,
    /// For the jitter of back-offs, and the choice of relays.
    pub rng: Rng,
    /// Bounds and times.
    pub settings: LinkSettings,
}

/// The connections of a node. Cheap to clone.
#[derive(Clone)]
pub struct Links(Arc<Inner>);

struct Inner {
    context: Arc<Context>,
    fabric: Arc<dyn Fabric>,
    directory: Directory,
    view: watch::Receiver<SharedView>,
    /// Tunnels that this node carries.
    carrying: relay::Carrying,
    /// Tunnels of others that end here.
    arriving: relay::Carrying,
    rng: Mutex<Rng>,
    peers: Mutex<Peers>,
    refused: RwLock<Refused>,
    /// How late timers have been; a quarter is forgotten with each sweep.
    lag: Mutex<Duration>,
    stopped: AtomicBool,
    tasks: Tasks,
}

impl Links {
    /// Links without a connection, and what peers send them as datagrams.
    pub fn new(parts: LinksParts) -> (Self, datagrams::Received) {
        let (sender, received) = mpsc::channel(datagrams::MAX_RECEIVED);
        let context = Context {
            me: parts.me,
            generation: parts.generation,
            exports: parts.exports,
            counters: Arc::new(Counters::default()),
            settings: parts.settings,
            datagrams: sender,
        };
        let inner = Inner {
            context: Arc::new(context),
            fabric: parts.fabric,
            directory: parts.directory,
            view: parts.view,
            carrying: relay::Carrying::default(),
            arriving: relay::Carrying::default(),
            rng: Mutex::new(parts.rng),
            peers: Mutex::default(),
            refused: RwLock::new(Arc::new(|_| false)),
            lag: Mutex::default(),
            stopped: AtomicBool::new(false),
            tasks: Tasks::new(),
        };
        let links = Self(Arc::new(inner));
        relay::export(&links.0.context.exports, &links);
        (links, received)
    }

    /// What is counted.
    pub fn counters(&self) -> &Arc<Counters> {
        &self.0.context.counters
    }

    /// Asks and waits for the answer. The question is sent at most once.
    #[fault("retry-after-send",
        return Err(failure) => if !matches!(failure, CallError::Lost(_)) { return Err(failure) })]
    pub fn call<'a>(
        &'a self,
        to: &'a NodeId,
        class: Class,
        actor: &'a Arc<str>,
        version: u16,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Bytes, CallError>> {
        Box::pin(async move {
            let until = Instant::now() + deadline.min(MAX_DEADLINE);
            self.0.context.counters.calls_made.add_one();
            let ask = |id| {
                let left = until.saturating_duration_since(Instant::now()).as_millis().max(1);
                let deadline_ms = u32::try_from(left).unwrap_or(u32::MAX);
                Frame::Call { id, actor: actor.clone(), version, deadline_ms, body: body.clone() }
            };
            for _ in 0..ATTEMPTS {
                let link = self.link_until(to, until).await?;
                match link.lane(class).ask(&link, Some(until), ask).await {
                    Ok(reply) => return Ok(reply?),
                    Err(Unanswered::NotSent) => {}
                    Err(Unanswered::Failure(failure)) => return Err(failure),
                }
            }
            Err(CallError::Unreachable(to.clone()))
        })
    }

    /// Sends without an answer: handled once or never. Waits only where there is no connection yet.
    pub async fn cast(
        &self,
        to: &NodeId,
        class: Class,
        actor: &Arc<str>,
        version: u16,
        body: Bytes,
    ) -> Result<(), CallError> {
        let frame = Frame::Cast { actor: actor.clone(), version, body };
        for _ in 0..ATTEMPTS {
            let link = self.link(to).await?;
            match link.lane(class).cast(&link, &frame) {
                Ok(()) => return Ok(()),
                Err(Unanswered::NotSent) => {}
                Err(Unanswered::Failure(failure)) => return Err(failure),
            }
        }
        Err(CallError::Unreachable(to.clone()))
    }

    /// Asks to be told when the actor is gone. The reply is the end of the actor, or a refusal to watch it now; the
    /// second part tells which start of the peer's process was asked, where it said so. Fails with the connection.
    pub(super) async fn watch(&self, to: &NodeId, actor: &Arc<str>, generation: &mut Option<u64>) -> WatchOutcome {
        let Ok(link) = self.link(to).await else { return WatchOutcome::Unreachable };
        let mut told = link.generation.subscribe();
        let before = *generation;
        let ask = link.lane(Class::Watch).ask(&link, None, |id| Frame::Watch { id, actor: actor.clone() });
        let restarted = async {
            let now = told.wait_for(Option::is_some).await.ok().and_then(|now| *now);
            *generation = now;
            if before.is_none() || before == now {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            biased;
            () = restarted => WatchOutcome::Restarted,
            reply = ask => match reply {
                Ok(CallReply::Ok(_)) => WatchOutcome::Gone,
                Ok(CallReply::Err(_)) => WatchOutcome::Refused,
                Err(_) => WatchOutcome::Lost,
            },
        }
    }

    /// Round trip of the connection to `peer`, where there is one.
    pub fn round_trip(&self, peer: &NodeId) -> Option<Duration> {
        self.present(peer).map(|link| link.channel.round_trip())
    }

    /// Where `peer` is now, where there is a connection.
    pub fn remote(&self, peer: &NodeId) -> Option<SocketAddr> {
        self.present(peer).map(|link| link.channel.remote())
    }

    /// Whether `peer` has shown on the present connection that it votes.
    pub fn votes(&self, peer: &NodeId) -> bool {
        self.present(peer).is_some_and(|link| link.channel.votes())
    }

    /// Whom there is a connection to.
    pub fn connected(&self) -> Vec<NodeId> {
        self.0.peers.lock().connected()
    }

    /// See [`super::handle::Mesh::refuse`]. What `refused` says is asked again every [`SWEEP_EVERY`].
    pub fn refuse(&self, refused: impl Fn(&NodeId) -> bool + Send + Sync + 'static) {
        *self.0.refused.write() = Arc::new(refused);
        self.sweep();
    }

    fn is_refused(&self, peer: &NodeId) -> bool {
        let refused = self.0.refused.read().clone();
        refused(peer)
    }

    /// Takes connections from peers and keeps house, until the fabric ends.
    pub async fn run(&self) -> std::io::Error {
        let accept = async {
            while let Some(channel) = self.0.fabric.accept().await {
                let _ = self.adopt(channel, false);
            }
        };
        let keep_house = async {
            loop {
                let due = Instant::now() + SWEEP_EVERY;
                tokio::time::sleep_until(due).await;
                self.note_lag(due.elapsed());
                self.sweep();
            }
        };
        tokio::select! {
            () = accept => std::io::Error::other("the mesh listener stopped accepting connections"),
            () = keep_house => std::io::Error::other("the mesh maintenance task stopped"),
        }
    }

    fn note_lag(&self, late: Duration) {
        let mut lag = self.0.lag.lock();
        *lag = (*lag * 3 / 4).max(late.min(MAX_LAG));
    }

    /// How long a peer may be silent here, where that is `usual` on an idle machine. A peer that is slow must not be taken for
    /// one that is cut off: each relayed dial costs up to four nodes a handshake, and so makes more of them slow.
    pub fn allowing_for_load(&self, usual: Duration) -> Duration {
        let lags = if self.0.view.borrow().is_larger_than(self.0.context.settings.peers) { LAGS } else { 0 };
        usual * self.0.context.settings.patience + *self.0.lag.lock() * lags
    }

    /// Ends connections to refused peers, forgets peers that nothing is known of any more, looks for silent ones.
    fn sweep(&self) {
        let now = Instant::now();
        let ended = self.0.peers.lock().sweep(now, |peer| self.is_refused(peer));
        let silent = self.0.peers.lock().silent(self.allowing_for_load(silence::SILENT_FOR), now);
        for peer in silent.into_iter().filter(|peer| self.may_relay(peer)) {
            self.0.tasks.spawn(self.clone().reroute(peer));
        }
        for link in ended {
            link.end(Close::Refused);
        }
        let links = self.0.peers.lock().links();
        for link in links.into_iter().filter(|link| self.is_silent(link) && link.begin_redial()) {
            self.0.tasks.spawn(self.clone().redial(link));
        }
    }

    /// Ends every connection and makes no more; every call under way ends.
    pub fn stop(&self) {
        self.0.stopped.store(true, Ordering::Release);
        self.0.tasks.end();
        let links = self.0.peers.lock().take_all();
        for link in links {
            link.end(Close::Stopping);
        }
    }

    /// The link that calls to `peer` go through, dialled where there is none.
    async fn link(&self, peer: &NodeId) -> Result<Arc<Link>, CallError> {
        if let Some(link) = self.present(peer) {
            return Ok(link);
        }
        self.dialled(peer).await.ok_or_else(|| CallError::Unreachable(peer.clone()))
    }

    async fn link_until(&self, peer: &NodeId, until: Instant) -> Result<Arc<Link>, CallError> {
        match timeout_at(until, self.link(peer)).await {
            Ok(link) => link,
            Err(_) => Err(CallError::Unreachable(peer.clone())),
        }
    }

    fn present(&self, peer: &NodeId) -> Option<Arc<Link>> {
        self.0.peers.lock().usable(peer)
    }
}

/// How asking to watch an actor went.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WatchOutcome {
    /// The actor is not exported, or no longer.
    Gone,
    /// Another start of the peer's process answered.
    Restarted,
    /// The peer watches too much for us already.
    Refused,
    /// The connection ended.
    Lost,
    /// There was none.
    Unreachable,
}
