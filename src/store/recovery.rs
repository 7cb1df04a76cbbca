//! A new beginning with one replica: where most voters are gone for good, a survivor is made the only voter of its cluster.
//!
//! Raft has no such step, since nobody can know that the others will not come back. It is made on the files of a stopped
//! store, in one unit of the log, hence one checksummed write and one sync: a power cut leaves the log as it was or
//! recovered, never something between, and the step may be made again. The unit has a vote for this replica in a term that
//! nobody was seen in, and a membership with it as the only voter, which takes effect by being in the log. The lineage in that
//! membership is what fences the old cluster off: see [`super::lineage`].
//!
//! Revisions that the old cluster made and this replica never saw may be known to clients. So the log goes on [`JUMP`] entries
//! further, and nothing before can be read or watched: whoever knows an older revision has to list again, and every other
//! replica gets the whole state. What the table lacks of it is written beside that first, and is taken in once the log says so.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{EntryPayload, LeaderId, Membership, Vote};
use rand::Rng as _;

use super::encryption::{Keyring, entries};
use super::lineage::Lineage;
use super::log::frame::{EntryId, LogRecord, RecordKind};
use super::log::owner::Known;
use super::log::{self, Log};
use super::open::{lock, open_log, open_state};
use super::raft::log_store::{decode, encode, place};
use super::raft::machine::Replay;
use super::raft::{LogId, Peer, Types};
use super::{Error, StoreOptions, disk_error};
use shoal_model::{CollectTree as _, Revision};
use shoal_world::World;

/// Revisions that are left out: more than any cluster makes while this replica is behind.
pub const JUMP: u64 = 1_000_000_000;
/// Entries that are read from the log at a time.
const READ: usize = 256;

type Entry = openraft::Entry<Types>;

/// What is made of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rebuild {
    /// A term that no replica was seen in.
    pub term: u64,
    /// The cluster from then on.
    pub recovery: Lineage,
    /// Replicas that go on as learners, by number: those that could be reached.
    pub learners: BTreeMap<u64, String>,
}

/// Makes the replica of `options` the only voter of its cluster. No process may have the store open. Gives the last
/// revision that is kept. Made already: nothing is written.
///
/// # Errors
/// As [`super::Store::open_with`]; [`Error::Invalid`] where there is no log to go on from. The store is as it was then.
pub fn rebuild(options: &StoreOptions, rebuild: &Rebuild, world: &World) -> Result<Revision, Error> {
    remake(options, world, |_, _| Ok(rebuild.clone()))
}

/// Lets the only voter go on with a store that is older than it was; all others follow it. Gives the last revision that is kept.
///
/// # Errors
/// As [`rebuild`]; [`Error::Invalid`] where others vote as well.
pub fn resume(options: &StoreOptions, world: &World) -> Result<Revision, Error> {
    let known = options.known.map(|known| Known { reached: 0, ..known });
    let options = StoreOptions { known, ..options.clone() };
    let mut rng = world.entropy.fork();
    remake(&options, world, |replay, term| {
        let members = replay.members();
        if !members.voter_ids().eq([options.raft_id]) {
            return Err(Error::Invalid);
        }
        let others = members.nodes().filter(|(id, _)| **id != options.raft_id);
        let learners = others.map(|(id, peer)| (*id, peer.node.clone())).collect_tree();
        Ok(Rebuild { term, recovery: replay.lineage().next(rng.next_u64()), learners })
    })
}

/// Makes what `decide` says, from the state and the newest term.
fn remake(
    options: &StoreOptions,
    world: &World,
    decide: impl FnOnce(&Replay, u64) -> Result<Rebuild, Error>,
) -> Result<Revision, Error> {
    let _lock = lock(world, &options.dir)?;
    let (mut log, _) = open_log(options, world)?;
    let mut files = open_state(options, &log, world)?;
    let (mut replay, keys) = (Replay::new(&files)?, files.home().keys.clone());
    let behind = replay_log(&log, keys.as_deref(), &mut replay, world, options)?;
    let Some(last) = replay.last() else { return Err(Error::Invalid) };
    let newest = behind.term.max(last.leader_id.term);
    let rebuild = decide(&replay, newest)?;
    if replay.lineage() == rebuild.recovery {
        return Ok(Revision(last.index));
    }
    // Terms may have gone by since the replicas were asked.
    let term = rebuild.term.max(newest + 1);
    let jumped = LogId::new(LeaderId::new(term, options.raft_id), last.index + JUMP);
    files.stage(&replay.jump(jumped)?)?;
    let unit = unit(&rebuild, options, jumped).map_err(|error| disk_error(&error))?;
    log.append(&unit, behind.committed).map_err(|error| disk_error(&error))?;
    files.settle(Some(jumped.index))?;
    // What is left of the old log goes with the next one that is purged.
    let _ = log.trim();
    Ok(Revision(last.index))
}

/// What a log holds beside its entries.
struct Behind {
    /// The newest term of a vote.
    term: u64,
    committed: u64,
}

/// Applies what the log has and the state lacks.
fn replay_log(
    log: &Log,
    keys: Option<&Keyring>,
    replay: &mut Replay,
    world: &World,
    options: &StoreOptions,
) -> Result<Behind, Error> {
    let index = log.index();
    let index = index.lock();
    let unreadable = |what: &str| Error::Damaged(format!("cannot decode the {what} of the Raft log"));
    let vote: Option<Vote<u64>> = index.vote.as_ref().map(decode).transpose().map_err(|_| unreadable("vote"))?;
    let first = replay.last().map_or(0, |last| last.index + 1);
    let last = index.last().map_or(0, |last| last.index + 1);
    let slots: Vec<_> = (first..last).filter_map(|at| index.slot(at)).collect();
    for slots in slots.chunks(READ) {
        let read = log::read(&*world.disk, &options.dir.join("log"), slots).map_err(|error| disk_error(&error))?;
        for payload in &read {
            replay.apply(&entries::decode(payload, keys).map_err(|_| unreadable("entry"))?);
        }
    }
    Ok(Behind { term: vote.map_or(0, |vote| vote.leader_id.term), committed: index.committed })
}

/// The log from then on: nothing up to `jumped`, a vote, and the new membership.
fn unit(rebuild: &Rebuild, options: &StoreOptions, jumped: LogId) -> std::io::Result<Vec<LogRecord>> {
    let peer = |node: &str| Peer { recovery: rebuild.recovery, ..Peer::on(node) };
    let mut nodes: BTreeMap<u64, Peer> = rebuild.learners.iter().map(|(id, node)| (*id, peer(node))).collect_tree();
    nodes.insert(options.raft_id, peer(&options.node));
    let membership = Membership::new(vec![BTreeSet::from([options.raft_id])], nodes);
    let made = LogId::new(jumped.leader_id, jumped.index + 1);
    let entry = Entry { log_id: made, payload: EntryPayload::Membership(membership) };
    let vote = Vote::<u64>::new(made.leader_id.term, options.raft_id);
    Ok(vec![
        LogRecord { kind: RecordKind::Purge, place: place(&jumped), payload: encode(&jumped)? },
        LogRecord { kind: RecordKind::Vote, place: EntryId::default(), payload: encode(&vote)? },
        LogRecord { kind: RecordKind::Entry, place: place(&made), payload: encode(&entry)? },
    ])
}
