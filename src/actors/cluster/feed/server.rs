//! A replica's side of the feed. It costs nothing until the first worker comes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use ractor::ActorProcessingErr;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{ACTOR, FeedFrame, FeedRequest, FeedSource, FeedStream, STALLED_AFTER, VERSION};
use crate::cluster::senders;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_fault::fault;
use shoal_mesh::address::Rejection;
use shoal_mesh::fabric::Duplex;
use shoal_mesh::router::{ActorRouter, Stream, Streams};
use shoal_model::message_pack::decode_named;
use shoal_model::{CollectTree as _, NodeId, Revision};
use shoal_store::{Driver, Replica, Store};
use shoal_view::feed::{Feed, FeedCursor, FeedUpdate};
use shoal_world::task::spawn_blocking;

/// How often is looked who the replicas are.
const LOOK_EVERY: Duration = Duration::from_millis(100);
const COMPACT_INTERVAL: Duration = Duration::from_secs(10);
/// How often the leader is asked while somebody follows: a standby would not notice otherwise that it is cut off.
const CONFIRM_EVERY: Duration = Duration::from_secs(1);
/// How long a worker whose copy is newer waits for this replica.
const REACH_WITHIN: Duration = Duration::from_millis(500);
/// Least time between two updates of one worker: bounds what each costs, whatever is written and whatever it asks.
const GATHER: Duration = Duration::from_millis(5);
/// Least time between two rounds of news about Nodes, for each follower: a replica sends at most 50 such updates a second.
const NODES_PAUSE: Duration = Duration::from_millis(20);
/// Entries of the directory in a frame.
const NODES_A_FRAME: usize = 256;
/// Bytes of a worker's frame.
const MAX_ASKED: usize = 16;

/// The feed, and what its streams share.
struct Running {
    feed: Mutex<Feed>,
    revision: watch::Receiver<Revision>,
    /// Closed when the feed has ended.
    source: watch::Receiver<FeedSource>,
}

/// Serves workers.
pub struct FeedServer {
    store: Store,
    driver: Driver,
    wanted: watch::Sender<bool>,
    running: watch::Sender<Option<Arc<Running>>>,
}

impl FeedServer {
    /// Workers may come from here on.
    pub fn new(store: Store, driver: Driver, exports: &ActorRouter) -> Arc<Self> {
        let this =
            Arc::new(Self { store, driver, wanted: watch::Sender::default(), running: watch::Sender::default() });
        exports.serve_streams(ACTOR, VERSION..=VERSION, senders::FEED, this.clone());
        this
    }

    /// The child `feed` of a supervisor.
    pub fn child(self: Arc<Self>) -> Child {
        Task::child("feed", move || {
            let this = self.clone();
            async move { this.run().await }
        })
    }

    /// The workers that follow this replica.
    pub fn followers(&self) -> Vec<NodeId> {
        let Some(running) = self.running.borrow().clone() else { return Vec::new() };
        running.feed.lock().followers().cloned().map(NodeId).collect()
    }

    async fn run(&self) -> Result<(), ActorProcessingErr> {
        self.running.send_replace(None);
        self.wanted.subscribe().wait_for(|wanted| *wanted).await.map(drop)?;
        let store = self.store.clone();
        let (feed, mut changes) = match self.driver {
            Driver::Thread => spawn_blocking(|| Feed::open(store)).await??,
            Driver::Task => Feed::open(store)?,
        };
        let ((reached, revision), (tell, source)) = (watch::channel(feed.revision()), watch::channel(self.source()));
        let running = Arc::new(Running { feed: Mutex::new(feed), revision, source });
        self.running.send_replace(Some(running.clone()));
        let mut confirming = std::pin::pin!(self.confirm(&running));
        let mut look = tokio::time::interval(LOOK_EVERY);
        let mut compaction = tokio::time::interval(COMPACT_INTERVAL);
        let mut nodes_due = Instant::now();
        loop {
            tokio::select! {
                biased;
                () = &mut confirming => return Ok(()),
                _ = look.tick() => {
                    tell.send_if_modified(|known| std::mem::replace(known, self.source()) != *known);
                    let mut feed = running.feed.lock();
                    if nodes_due <= Instant::now() && feed.wake_for_nodes() {
                        nodes_due = Instant::now() + NODES_PAUSE * u32::try_from(feed.followers().len()).unwrap_or(0);
                    }
                }
                _ = compaction.tick() => running.feed.lock().compact(),
                batch = changes.next() => {
                    let batch = batch?;
                    running.feed.lock().apply(&batch);
                    reached.send_replace(batch.revision);
                }
            }
        }
    }

    async fn confirm(&self, running: &Running) {
        loop {
            sleep(CONFIRM_EVERY).await;
            if running.feed.lock().followers().len() > 0 {
                let _ = self.store.refresh().await;
            }
        }
    }

    fn source(&self) -> FeedSource {
        let replicas = self.store.members().into_iter().map(|one| Replica { matched: None, lag: None, ..one });
        FeedSource { replicas: replicas.collect(), stale: self.store.lost().is_some(), directory: false }
    }
}

#[async_trait]
impl Streams for FeedServer {
    async fn open(&self, from: &NodeId, _: u16, header: Bytes) -> Result<Box<dyn Stream>, Rejection> {
        let asked: FeedRequest =
            decode_named(&header).map_err(|error| Rejection::UnknownMessage(error.to_string()))?;
        self.wanted.send_replace(true);
        let running = self.running.subscribe().wait_for(Option::is_some).await.ok().and_then(|one| one.clone());
        let running = running.ok_or(Rejection::Busy)?;
        // A worker without a copy may have pods all the same, and would end those that an old state lacks.
        let least = match asked.revision {
            Revision(0) => self.store.barrier().await.map_err(|error| Rejection::Failed(error.to_string()))?,
            revision => revision,
        };
        let mut revision = running.revision.clone();
        if !matches!(timeout(REACH_WITHIN, revision.wait_for(|now| *now >= least)).await, Ok(Ok(_))) {
            return Err(Rejection::Failed(format!("this replica has not reached revision {least}")));
        }
        Ok(Box::new(Served::new(running, &from.0, asked)))
    }
}

/// One worker's stream.
struct Served {
    running: Arc<Running>,
    cursor: FeedCursor,
    directory: bool,
    tunnels: bool,
}

impl Served {
    #[fault("feed-of-another-node", node => "n0")]
    #[fault("resume-from-now", asked.revision => *running.revision.borrow())]
    fn new(running: Arc<Running>, node: &str, asked: FeedRequest) -> Self {
        let join = if asked.directory { Feed::join_with_directory } else { Feed::join };
        let cursor = join(&mut running.feed.lock(), node, asked.resumes.then_some(asked.revision));
        Self { running, cursor, directory: asked.directory, tunnels: asked.tunnels }
    }

    async fn run(&self, mut stream: FeedStream) -> io::Result<()> {
        let (mut sources, mut told) = (self.running.source.clone(), None);
        let (mut awaited, mut heard) = (Revision(0), Instant::now());
        loop {
            let source = Some(FeedSource { directory: self.directory, ..sources.borrow_and_update().clone() });
            let news = if source == told { None } else { source.clone().map(FeedFrame::Source) };
            told = source;
            let update = self.running.feed.lock().next(&self.cursor, awaited).map_err(io::Error::other)?;
            stream.send(news.into_iter().chain(frames(update, self.tunnels)).map(|frame| frame.encode())).await?;
            sleep(GATHER).await;
            tokio::select! {
                biased;
                changed = sources.changed() => changed.map_err(io::Error::other)?,
                asked = stream.receive() => (awaited, heard) = (asked?, Instant::now()),
                () = sleep_until(heard + STALLED_AFTER) => return Err(io::ErrorKind::TimedOut.into()),
                () = self.cursor.wake.notified() => {}
            }
        }
    }
}

fn frames(FeedUpdate { copy, own, mut nodes }: FeedUpdate, tunnels: bool) -> impl Iterator<Item = FeedFrame> + Send {
    for entry in nodes.values_mut().flatten().filter(|entry| !tunnels && entry.tunnel.is_some()) {
        Arc::make_mut(entry).tunnel = None;
    }
    let objects = copy.objects.into_iter().map(move |(key, record)| FeedFrame::Object {
        own: own.contains(&key),
        version: record.map(|record| (record.modified, record.value.clone())),
        key,
    });
    let mut nodes = nodes.into_iter().peekable();
    let nodes = std::iter::from_fn(move || {
        nodes.peek()?;
        Some(FeedFrame::Nodes(nodes.by_ref().take(NODES_A_FRAME).collect_tree()))
    });
    objects.chain(nodes).chain([FeedFrame::End { revision: copy.revision, whole: copy.whole }])
}

#[async_trait]
impl Stream for Served {
    async fn serve(self: Box<Self>, duplex: Duplex) {
        if let Err(error) = self.run(FeedStream::new(duplex, MAX_ASKED)).await {
            tracing::debug!(%error, "a worker stopped watching this replica");
        }
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        self.running.feed.lock().leave(&self.cursor);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::{IpAddr, SocketAddr};

    use super::*;
    use shoal_model::{Cidr, message_pack};
    use shoal_plan::cluster::directory::{DirectoryChanges, NodeEntry};

    /// The frame as the releases without encryption define it.
    #[derive(serde::Serialize)]
    enum ReleasedFrame {
        Nodes(BTreeMap<&'static str, (Vec<SocketAddr>, Vec<IpAddr>, [Option<Cidr>; 2], bool, bool)>),
    }

    #[test]
    fn tunnel_records_are_sent_only_to_workers_that_request_them() {
        let nodes = |tunnel| {
            DirectoryChanges::from([("b".into(), Some(Arc::new(NodeEntry { tunnel, ..NodeEntry::default() })))])
        };
        let sent = |tunnels| {
            let update = FeedUpdate { nodes: nodes(Some(Arc::default())), ..FeedUpdate::default() };
            frames(update, tunnels).next().unwrap().encode().unwrap()
        };
        let released = ReleasedFrame::Nodes(BTreeMap::from([("b", Default::default())]));
        assert_eq!(sent(false), rmp_serde::to_vec(&released).unwrap());
        for tunnels in [false, true] {
            let frame: FeedFrame = message_pack::decode(&sent(tunnels)).unwrap();
            assert!(matches!(frame, FeedFrame::Nodes(received) if received == nodes(tunnels.then(Arc::default))));
        }
    }
}
