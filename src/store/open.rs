//! Starts a store: lock, log, table, replay, consensus, compactor.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::raft::ClientWriteResult;
use rand::Rng as _;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::background::Background;
use super::backlog::Backlog;
use super::contacts::Contacts;
use super::dedup::Tickets;
use super::encryption::key_file;
use super::forward::Forward;
use super::handle::{COMMIT_BYTES, COMMITS, Inner};
use super::log::owner::{self, Known};
use super::log::{Log, LogSize, MAX_SEGMENT_BYTES};
use super::persisted::{StateFiles, StateHome};
use super::proposals::{self, ProposalQueue, Proposer};
use super::quorum_contact::Contact;
use super::raft::link::Wire;
use super::raft::log_store::LogStore;
use super::raft::machine::StateMachine;
use super::raft::peers::{Alone, Peers};
use super::raft::transfer::Receiver;
use super::raft::{Consensus, FIRST_VOTER, LogCommand, Types};
use super::rounds::Rounds;
use super::side::{Retention, SideStore};
use super::witness::Witnessed;
use super::writer::{self, WriterState};
use super::{Error, Store, WORKER, compactor, disk_error, election_timer, level};
use shoal_fault::fault;
use shoal_world::World;
use shoal_world::threads::Threads;

/// The log of a worker stays empty.
const EMPTY_LOG: LogSize = LogSize { segment_bytes: 4096, reserve_segments: 0 };

/// Where the log's writer runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Driver {
    /// On a thread of its own: for real disks, whose calls block.
    #[default]
    Thread,
    /// As a task that sleeps what the disk says it took: for the simulator.
    Task,
}

/// How a store without anything in its directory begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Role {
    /// It makes a cluster of which it is the only voter.
    #[default]
    Found,
    /// It waits until a leader adds it.
    Join,
}

/// How a store runs.
#[derive(Debug, Clone)]
pub struct StoreOptions {
    /// Its directory; made where missing.
    pub dir: PathBuf,
    /// This node's name.
    pub node: String,
    /// This replica's number, never used before by another one of the cluster; [`FIRST_VOTER`] founds, [`WORKER`] is none.
    pub raft_id: u64,
    /// How it begins.
    pub role: Role,
    /// Bound on finding a leader for a write or a linearizable read, and on its answer.
    pub patience: Duration,
    /// Where the writer runs.
    pub driver: Driver,
    /// Bytes of log that are retained for lagging replicas. It is also the size of a segment, up to [`MAX_SEGMENT_BYTES`].
    /// At least 16 MiB outside tests.
    pub segment_bytes: u64,
    /// The most segments that are reserved for a full disk; fewer for a small store or on a small disk.
    pub reserve_segments: usize,
    /// Bytes of log after which what it changed is written to the table, and the log dropped.
    pub snapshot_bytes: u64,
    /// Bytes of log beyond the last checkpoint at which writers wait for the next; at least twice [`Self::snapshot_bytes`] counts.
    pub backlog_bytes: u64,
    /// Whether the objects of a resource stay in memory once the table has them.
    pub is_resident: fn(&str) -> bool,
    /// Bytes of the others that are kept in memory.
    pub cache_bytes: u64,
    /// History for watches and old reads is kept up to this many bytes.
    pub history_bytes: u64,
    /// History for watches and old reads is kept about this long.
    pub history_age: Duration,
    /// The resources that are kept off the log, and within which bounds.
    pub sides: Vec<Retention>,
    /// The feature level that this replica can take part in: this release's, but in tests of several.
    pub level: u32,
    /// The store that must be there; `None` where there may be none yet.
    pub known: Option<Known>,
    /// The file of the keys that Secrets are encrypted with, created for a store that never had keys; its directory must be there. `None`: they are
    /// written as they are.
    pub key_file: Option<PathBuf>,
    /// Who is told of every entry that is applied: nobody but in the simulator.
    pub witness: Witnessed,
}

impl StoreOptions {
    /// The shipped settings, in `dir`.
    pub fn new(dir: impl Into<PathBuf>, node: impl Into<String>) -> Self {
        Self {
            dir: dir.into(),
            node: node.into(),
            raft_id: FIRST_VOTER,
            role: Role::Found,
            patience: Duration::from_secs(5),
            driver: Driver::Thread,
            segment_bytes: 16 * 1024 * 1024,
            reserve_segments: 21,
            snapshot_bytes: 32 * 1024 * 1024,
            backlog_bytes: 64 * 1024 * 1024,
            is_resident,
            cache_bytes: 64 * 1024 * 1024,
            history_bytes: 64 * 1024 * 1024,
            history_age: Duration::from_mins(5),
            sides: vec![Retention::EVENTS],
            level: level::able(),
            known: None,
            key_file: None,
            witness: Witnessed::default(),
        }
    }
}

/// What the cluster itself works with is resident. What it mostly holds for others is not: custom resources, and these.
fn is_resident(resource: &str) -> bool {
    let group = resource.split_once('.').map_or("", |(_, group)| group);
    let is_built_in = !group.contains('.') || group.ends_with(".k8s.io");
    let is_bulk = matches!(resource, "configmaps" | "secrets" | "events" | "controllerrevisions.apps");
    is_built_in && !is_bulk && !super::record::is_undo(resource)
}

impl Store {
    /// Opens the store in `options.dir` without any other replica, replays its log, and leads.
    ///
    /// # Errors
    /// As [`Store::open_with`].
    pub async fn open(options: StoreOptions, world: World) -> Result<Self, Error> {
        Self::open_with(options, Arc::new(Alone), world).await
    }

    /// Opens the store in `options.dir`, replays its log, and takes part: the only voter leads when this returns, another
    /// replica serves local reads from what it has. `peers` must not hold the store, which holds it.
    ///
    /// # Errors
    /// [`Error::Locked`] where another process has it open, [`Error::Foreign`] where it belongs to another replica,
    /// [`Error::Missing`] and [`Error::Older`] where it is not what [`StoreOptions::known`] says,
    /// [`Error::Damaged`] with the file's name, [`Error::Disk`], [`Error::DiskFull`].
    pub fn open_with(
        options: StoreOptions,
        peers: Arc<dyn Peers>,
        world: World,
    ) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(Self::open_replica(options, peers, world))
    }

    async fn open_replica(options: StoreOptions, peers: Arc<dyn Peers>, world: World) -> Result<Self, Error> {
        let disk = world.disk.clone();
        disk.create_dir_all(&options.dir).map_err(|error| disk_error(&error))?;
        let lock = lock(&world, &options.dir)?;
        let (log, identity) = open_log(&options, &world)?;
        let dir = options.dir.join("log");
        let files = open_state(&options, &log, &world)?;
        let shared = Arc::new(WriterState {
            index: log.index(),
            durable: watch::Sender::default(),
            broken: tokio::sync::Notify::new(),
            persisted: watch::Sender::default(),
            latency: parking_lot::Mutex::default(),
            recent: parking_lot::Mutex::default(),
            space: parking_lot::Mutex::default(),
            backlog: Backlog::new(log.bytes(), options.backlog_bytes.max(options.snapshot_bytes.saturating_mul(2))),
            table_bytes: files.file_bytes().into(),
            disk,
            dir,
            keys: files.home().keys.clone(),
        });
        let (jobs, ended) = writer::start(log, shared.clone(), lock, options.driver, &world.tasks)?;
        let log = LogStore::new(shared.clone(), jobs, options.raft_id)
            .map_err(|_| Error::Damaged(format!("{}: cannot decode the Raft log", options.dir.display())))?;
        let machine = StateMachine::load(files, shared.clone(), log.clone(), options.driver, options.raft_id)?;
        let machine = machine.witnessed_by(options.witness.clone()).able_to(options.level)?;
        let failed = Arc::new(watch::Sender::default());
        let wire = Wire::new(peers, log.clone(), failed.clone());
        let (id, found) = ((options.raft_id, options.node.as_str()), options.role == Role::Found);
        let consensus = Consensus::start(id, found, log.clone(), machine.clone(), wire).await;
        let cause = || shared.durable.borrow().failed.clone().or_else(|| machine.unreadable());
        let consensus = consensus.map_err(|error| cause().unwrap_or(error))?;
        let tickets = Tickets::new(&mut world.entropy.fork());
        let (queue, proposer) = proposals::channel(COMMITS);
        let mut inner = assemble(consensus, queue, (log, tickets), shared, failed, (ended, identity), &options);
        let sides = options.sides.iter().filter(|_| options.raft_id != WORKER);
        inner.sides = sides.map(|retention| SideStore::start(&inner, *retention, &options, &world)).collect();
        let background = Background::new(&world.tasks, &inner.failed);
        compactor::start(&inner, &options, &background);
        election_timer::start(&inner, world.entropy.fork(), &background);
        if options.driver == Driver::Thread && options.raft_id != WORKER {
            start_proposer(inner.forward.clone(), proposer, &background);
        }
        Ok(Self::new(inner))
    }
}

fn start_proposer(forward: Forward, proposer: Proposer<LogCommand, ClientWriteResult<Types>>, background: &Background) {
    let proposer = Arc::new(tokio::sync::Mutex::new(proposer));
    let run = move || {
        let forward = forward.clone();
        let proposer = proposer.clone();
        async move {
            let mut proposer = proposer.lock().await;
            forward.propose_groups(&mut proposer).await;
        }
    };
    Threads::Consensus.enter(|| background.spawn("store/proposer", run));
}

fn assemble(
    consensus: Consensus,
    queue: ProposalQueue<LogCommand, ClientWriteResult<Types>>,
    (log, tickets): (LogStore, Tickets),
    shared: Arc<WriterState>,
    failed: Arc<watch::Sender<Option<Error>>>,
    (writer, identity): (writer::WriterEnded, u64),
    options: &StoreOptions,
) -> Inner {
    let machine = consensus.machine();
    let (state, applied, wakes, pins) = (machine.state(), machine.revision(), machine.wakes(), machine.pins());
    let forward = Forward {
        consensus: consensus.clone(),
        heard: Arc::default(),
        node: options.node.clone(),
        patience: options.patience,
        yields: Arc::default(),
        proposals: Arc::new(queue),
    };
    Inner {
        consensus,
        log,
        state,
        applied,
        wakes,
        shared,
        failed,
        writer,
        driver: options.driver,
        commits: Semaphore::new(COMMITS),
        bytes: Semaphore::new(COMMIT_BYTES),
        raft_id: options.raft_id,
        identity,
        overtaken: watch::Sender::default(),
        kept_for_others: options.segment_bytes,
        forward,
        receiver: Receiver::default(),
        reads: Rounds::default(),
        pins,
        contacts: Contacts::default(),
        caught_up: Arc::default(),
        awaited: watch::Sender::default(),
        contact: Arc::new(Contact::new(Instant::now())),
        tickets,
        sides: Vec::new(),
    }
}

/// Opens the log of the store that `options` mean, and gives the store's identity.
#[fault("trust-any-store", options.known => None)]
pub(super) fn open_log(options: &StoreOptions, world: &World) -> Result<(Log, u64), Error> {
    let (disk, dir) = (&world.disk, &options.dir);
    let known = options.known;
    if let Some(known) = known {
        owner::recognize(&**disk, dir, known.identity)?;
    }
    let mut rng = world.entropy.fork();
    let segment_bytes = options.segment_bytes.min(MAX_SEGMENT_BYTES);
    let size = LogSize { segment_bytes, reserve_segments: options.reserve_segments };
    let size = if options.raft_id == WORKER { EMPTY_LOG } else { size };
    let log = Log::open(disk.clone(), &dir.join("log"), size, rng.next_u64())?;
    let (used, end) = {
        let index = log.index();
        let index = index.lock();
        (index.vote.is_some() || index.last().is_some(), index.last().map(|last| last.index).max(index.purged()))
    };
    let reached = known.map_or(0, |known| known.reached);
    if end.unwrap_or(0) < reached {
        return Err(Error::Older(format!(
            "{}: the store ends at revision {}, but it had reached {reached}: an older copy was restored, or files \
             are missing. Nothing was changed",
            dir.display(),
            end.unwrap_or(0)
        )));
    }
    let identity = owner::claim(&**disk, dir, options.raft_id, used, rng.next_u64())?;
    Ok((log, identity))
}

/// Opens the state beside `log`, and the keys of both.
pub(super) fn open_state(options: &StoreOptions, log: &Log, world: &World) -> Result<StateFiles, Error> {
    let used = log.index().lock().vote.is_some();
    let keys = options
        .key_file
        .as_ref()
        .map(|path| key_file::open(path, &options.dir, used, world).map(Arc::new))
        .transpose()?;
    let home = Arc::new(StateHome {
        disk: world.disk.clone(),
        dir: options.dir.join("state"),
        keys,
        cache_bytes: options.cache_bytes,
        is_resident: options.is_resident,
        failed: watch::Sender::default(),
        newest: Default::default(),
        filling: Arc::default(),
    });
    let purged = log.index().lock().purged();
    if options.raft_id == WORKER { StateFiles::of_worker(home) } else { StateFiles::open(home, purged) }
}

pub(super) fn lock(world: &World, dir: &Path) -> Result<Box<dyn Send + Sync>, Error> {
    world.disk.lock(&dir.join("lock")).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => Error::Locked(format!(
            "{}: another shoal process has this data directory open; stop it first, or use another directory",
            dir.display()
        )),
        _ => disk_error(&error),
    })
}
