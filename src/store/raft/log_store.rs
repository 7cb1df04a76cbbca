//! The log as openraft wants it: appends go to the writer, reads (`reader`) come from memory or from the segments.

mod reader;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, StorageIOError, Vote};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

pub use self::reader::LogReader;
use super::delays::VoteWrite;
use super::match_index::Next;
use super::{LogId, Peer, StorageError, Types};
use crate::Error;
use crate::alarms::Alarms;
use crate::digest::Digests;
use crate::encryption::entries;
use crate::lineage::Lineage;
use crate::log::frame::{EntryId, LogRecord, RecordKind};
use crate::log::{self};
use crate::writer::{Ack, Job, WriterState};
use shoal_fault::fault;

type Entry = openraft::Entry<Types>;

/// Entries kept in memory beyond those that are not durable yet, so that applying rarely reads the disk.
const CACHE_ENTRIES: usize = 1024;
/// Bytes that those may hold.
const CACHE_BYTES: usize = 4 * 1024 * 1024;
/// The same for applied entries if there is no other replica to send them to, or after a burst.
const APPLIED_CACHE_BYTES: usize = 256 * 1024;

/// A handle on the log. Clones see the same log.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<WriterState>,
    jobs: mpsc::Sender<Job>,
    memory: Arc<Mutex<Memory>>,
    /// The bits of the latest [`Lineage`] that this log has ever known.
    recovery: Arc<AtomicU64>,
    /// What this replica made of the log.
    pub digests: Arc<Digests>,
    /// What nobody may miss.
    pub alarms: Arc<Alarms>,
    /// For whom openraft reads next.
    pub next: Arc<Next>,
}

/// The log as appended, of which a tail may not be durable yet.
#[derive(Default)]
struct Memory {
    recent: VecDeque<(Entry, usize)>,
    recent_bytes: usize,
    last: Option<LogId>,
    purged: Option<LogId>,
    vote: Option<Vote<u64>>,
    vote_write: VoteWrite,
    committed: Option<LogId>,
}

impl LogStore {
    /// Reads what the log of replica `own` remembers.
    ///
    /// # Errors
    /// Where it does not decode.
    #[fault("forget-vote", index.vote.as_ref() => None)]
    #[fault("reuse-revision-after-restart",
        before drop(index) => crate::mutant::starts_after(last.map_or(0, |last| last.index)))]
    pub fn new(shared: Arc<WriterState>, jobs: mpsc::Sender<Job>, own: u64) -> io::Result<Self> {
        let index = shared.index.lock();
        let purged = index.purged.as_ref().map(|(_, payload)| decode(payload)).transpose()?;
        let vote = index.vote.as_ref().map(decode).transpose()?;
        let vote = vote.map(|vote: Vote<u64>| reopened(vote, own));
        let last = index.last().map(log_id).or(purged);
        let committed = index.slot(index.committed).map(|slot| log_id(slot.place));
        drop(index);
        let memory = Memory { last, purged, vote, committed, ..Memory::default() };
        let memory = Arc::new(Mutex::new(memory));
        let (recovery, digests, alarms) = Default::default();
        Ok(Self { shared, jobs, memory, recovery, digests, alarms, next: Arc::default() })
    }

    /// The cluster that this log belongs to, as far as this replica has ever known.
    pub fn recovery(&self) -> Lineage {
        Lineage::from_bits(self.recovery.load(Ordering::SeqCst))
    }

    /// Takes note of a membership.
    pub fn saw(&self, membership: &openraft::Membership<u64, Peer>) {
        self.recovery.fetch_max(lineage_of(membership).bits(), Ordering::SeqCst);
    }

    /// The vote that this replica has given; it is noted here before anybody hears of it.
    pub fn vote(&self) -> Option<Vote<u64>> {
        self.memory.lock().vote
    }

    /// The last write of the vote.
    pub fn vote_write(&self) -> VoteWrite {
        self.memory.lock().vote_write
    }

    /// How long recent writes took, without the one in progress.
    pub fn completed_sync(&self, now: Instant) -> Duration {
        self.shared.recent.lock().completed(now)
    }

    /// When the write in progress started.
    pub fn writing_since(&self) -> Option<Instant> {
        self.shared.recent.lock().running_since()
    }

    /// Whether the next segment could not be allocated.
    pub fn is_full(&self) -> bool {
        self.shared.space.lock().full
    }

    async fn submit(&self, records: Vec<LogRecord>, ack: Option<Ack>) -> io::Result<()> {
        let job = Job { records, committed: self.committed(), ack, end: false };
        self.jobs.send(job).await.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn committed(&self) -> u64 {
        self.memory.lock().committed.map_or(0, |committed| committed.index)
    }

    async fn submit_and_wait(&self, record: LogRecord) -> io::Result<()> {
        let (done, waiting) = oneshot::channel();
        let ack: Ack = Box::new(move |result| drop(done.send(result)));
        self.submit(vec![record], Some(ack)).await?;
        waiting.await.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?
    }

    /// The last entry, which may not be durable yet.
    pub fn last(&self) -> Option<LogId> {
        self.memory.lock().last
    }

    /// Whether no start will read entry `index` again.
    pub fn has_purged(&self, index: u64) -> bool {
        self.memory.lock().purged.is_some_and(|purged| purged.index >= index)
    }

    /// The last entry that is durable.
    pub fn on_disk(&self) -> Option<LogId> {
        let next = self.shared.durable.borrow().next;
        next.checked_sub(1).and_then(|last| self.id_at(last))
    }

    /// Waits until entry `index` is durable here.
    ///
    /// # Errors
    /// Where it never will be.
    pub async fn durable(&self, index: u64) -> io::Result<()> {
        let mut durable = self.shared.durable.subscribe();
        let reached = durable.wait_for(|durable| durable.next > index || durable.failed.is_some()).await;
        match reached {
            Ok(durable) if durable.next > index => Ok(()),
            _ => Err(io::Error::other("the log entry cannot be persisted")),
        }
    }

    /// Drops most entries up to `applied` from memory. They must be durable.
    pub fn release_applied(&self, applied: u64) {
        let mut memory = self.memory.lock();
        while memory.recent_bytes > APPLIED_CACHE_BYTES
            && memory.recent.front().is_some_and(|(entry, _)| entry.log_id.index <= applied)
        {
            memory.forget_first();
        }
    }

    /// The index up to which `keep` bytes of entries before `upto` may be dropped.
    pub fn droppable(&self, upto: u64, keep: u64) -> u64 {
        let index = self.shared.index.lock();
        let (mut at, mut kept) = (upto, 0);
        while let Some(slot) = index.slot(at) {
            kept += u64::from(slot.len);
            if kept > keep || at == 0 {
                break;
            }
            at -= 1;
        }
        at
    }

    /// Ends the writer once it has done what was asked before.
    pub async fn finish(&self) {
        let _ = self.jobs.send(Job::end(self.committed())).await;
    }

    /// Makes the writer note what is committed, and look again whether there is room on the disk.
    pub async fn settle(&self) {
        let _ = self.submit(Vec::new(), None).await;
    }

    fn read_disk(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let index = self.shared.index.lock();
        let slots: Vec<_> = (from..to).filter_map(|at| index.slot(at)).collect();
        drop(index);
        let read = log::read(&*self.shared.disk, &self.shared.dir, &slots);
        let keys = self.shared.keys.as_deref();
        let read = read.and_then(|read| read.iter().map(|bytes| entries::decode(bytes, keys)).collect());
        let entries: Vec<Entry> = read.inspect_err(|error| self.note_damage(error))?;
        // A start reads the membership that is in effect, before anything is asked of this replica.
        for entry in &entries {
            if let EntryPayload::Membership(membership) = &entry.payload {
                self.saw(membership);
            }
        }
        Ok(entries)
    }

    /// Damage ends the store, and is why.
    fn note_damage(&self, error: &io::Error) {
        if error.kind() == io::ErrorKind::InvalidData {
            self.shared.fail(Error::Damaged(error.to_string()));
        }
    }
}

impl Memory {
    fn push(&mut self, entry: Entry, size: usize, durable_next: u64) {
        self.last = Some(entry.log_id);
        self.recent.push_back((entry, size));
        self.recent_bytes += size;
        while self.recent.len() > CACHE_ENTRIES || self.recent_bytes > CACHE_BYTES {
            // What is not durable cannot be read from anywhere else.
            if self.recent.front().is_none_or(|(entry, _)| entry.log_id.index >= durable_next) {
                break;
            }
            self.forget_first();
        }
    }

    fn forget_first(&mut self) {
        self.recent_bytes -= self.recent.pop_front().map_or(0, |(_, size)| size);
    }

    fn forget_last(&mut self) {
        self.recent_bytes -= self.recent.pop_back().map_or(0, |(_, size)| size);
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError> {
        let memory = self.memory.lock();
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id: memory.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        LogReader::new(self.clone(), self.next.take())
    }

    #[fault("vote-before-durable", self.submit_and_wait(record).await => self.submit(vec![record], None).await)]
    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), StorageError> {
        let write = async {
            let record = LogRecord { kind: RecordKind::Vote, place: EntryId::default(), payload: encode(vote)? };
            self.submit_and_wait(record).await
        };
        let started = Instant::now();
        self.memory.lock().vote_write = VoteWrite::Pending;
        write.await.map_err(|error| StorageIOError::write_vote(&error))?;
        let cast = VoteWrite::Cast { at: Instant::now(), took: started.elapsed() };
        let mut memory = self.memory.lock();
        memory.vote = Some(*vote);
        memory.vote_write = if vote.committed { VoteWrite::Settled } else { cast };
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, StorageError> {
        Ok(self.memory.lock().vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        // Written with the next unit; a start may know less than was committed, never more.
        self.memory.lock().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        Ok(self.memory.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<Types>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let fail = |error: io::Error| StorageIOError::write_logs(&error);
        let durable = self.shared.durable.borrow().next;
        let mut records = Vec::new();
        let mut changes_members = false;
        {
            let mut memory = self.memory.lock();
            for entry in entries {
                let payload = entries::encode(&entry, self.shared.keys.as_deref()).map_err(fail)?;
                let place = place(&entry.log_id);
                if let EntryPayload::Membership(membership) = &entry.payload {
                    self.saw(membership);
                    changes_members = true;
                }
                memory.push(entry, payload.len(), durable);
                records.push(LogRecord { kind: RecordKind::Entry, place, payload });
            }
        }
        if changes_members {
            let ack: Ack = Box::new(move |result| callback.log_io_completed(result));
            self.submit(records, Some(ack)).await.map_err(fail)?;
        } else {
            self.submit(records, None).await.map_err(fail)?;
            callback.log_io_completed(Ok(()));
        }
        Ok(())
    }

    async fn truncate(&mut self, since: LogId) -> Result<(), StorageError> {
        let record = LogRecord { kind: RecordKind::Truncate, place: place(&since), payload: Bytes::new() };
        self.submit_and_wait(record).await.map_err(|error| StorageIOError::write_logs(&error))?;
        let mut memory = self.memory.lock();
        while memory.recent.back().is_some_and(|(entry, _)| entry.log_id.index >= since.index) {
            memory.forget_last();
        }
        memory.last = self.shared.index.lock().last().map(log_id).or(memory.purged);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), StorageError> {
        // openraft drops the log that a leader's state covers while that is still being written.
        let mut persisted = self.shared.persisted.subscribe();
        let known = persisted.wait_for(|state| state.upto >= upto.index || state.failed).await;
        let lacks = known.is_ok_and(|state| state.upto < upto.index);
        let write = async {
            if lacks {
                return Err(io::Error::other("the snapshot that covers these entries was not persisted"));
            }
            let record = LogRecord { kind: RecordKind::Purge, place: place(&upto), payload: encode(&upto)? };
            self.submit_and_wait(record).await
        };
        write.await.map_err(|error| StorageIOError::write_logs(&error))?;
        let mut memory = self.memory.lock();
        while memory.recent.front().is_some_and(|(entry, _)| entry.log_id.index <= upto.index) {
            memory.forget_first();
        }
        memory.purged = Some(upto);
        memory.last = memory.last.max(Some(upto));
        Ok(())
    }
}

/// The vote as a new life takes it. A leader may have sent entries that its own disk then lost; it must never write others
/// under the same term, so it does not lead again by its old right but asks for a new term.
#[fault("lead-by-old-right", return vote)]
fn reopened(vote: Vote<u64>, own: u64) -> Vote<u64> {
    let mut vote = vote;
    vote.committed &= vote.leader_id.node_id != own;
    vote
}

/// The cluster that a membership is of.
pub fn lineage_of(membership: &openraft::Membership<u64, Peer>) -> Lineage {
    let known = membership.nodes().map(|(_, peer)| peer.recovery);
    known.max_by_key(|recovery| recovery.bits()).unwrap_or_default()
}

/// Where an entry goes on disk.
pub fn place(id: &LogId) -> EntryId {
    EntryId { index: id.index, term: id.leader_id.term, leader: id.leader_id.node_id }
}

/// An entry's name, from its place on disk.
pub fn log_id(place: EntryId) -> LogId {
    LogId::new(openraft::CommittedLeaderId::new(place.term, place.leader), place.index)
}

/// As it is written on disk.
///
/// # Errors
/// Where it cannot be.
pub fn encode<T: serde::Serialize>(value: &T) -> io::Result<Bytes> {
    rmp_serde::to_vec(value).map(Bytes::from).map_err(io::Error::other)
}

/// As it was written on disk.
///
/// # Errors
/// Where it is not readable.
pub fn decode<T: serde::de::DeserializeOwned>(bytes: &Bytes) -> io::Result<T> {
    shoal_model::message_pack::decode(bytes).map_err(io::Error::other)
}
