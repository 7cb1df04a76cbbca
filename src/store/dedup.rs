//! Doing a transaction once, however often it is asked for.
//!
//! Whoever takes a transaction from a client gives it a [`Ticket`], under which it is proposed again and again until an answer
//! comes: also to other leaders, also where the first proposal was committed and only its answer was lost. The state machine
//! remembers what became of each ticket for [`REMEMBERED`] revisions and answers a repeat with that. A ticket says how old
//! it is, in revisions: one that is so old that it may have been forgotten is refused, so that no message can be delayed long
//! enough to be done twice.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use hashbrown::HashTable;
use rand::Rng as _;
use serde::{Deserialize, Serialize};

use super::mvcc::Refusal;
use shoal_fault::fault;
use shoal_model::inline::InlineText;
use shoal_model::{ObjectKey, ResourceName, Revision};
use shoal_world::entropy::Rng;

/// A transaction is remembered for so many revisions after its own: what a table of 32,768 slots holds, about 1.1 MB.
pub const REMEMBERED: u64 = 28_672;

/// What makes one transaction known again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnId {
    /// Drawn at random by each life of a store.
    pub session: u64,
    /// Counted within the session.
    pub sequence: u64,
    /// What its issuer had applied: whatever is done under the ticket has a greater revision.
    pub since: Revision,
}

impl TxnId {
    fn name(&self) -> Name {
        (self.session, self.sequence)
    }
}

/// Session and sequence.
type Name = (u64, u64);

/// Issues the tickets of one life of a store.
pub struct Tickets {
    session: u64,
    next: AtomicU64,
}

impl Tickets {
    /// A session of its own, drawn from `rng`.
    pub fn new(rng: &mut Rng) -> Self {
        Self { session: rng.next_u64(), next: AtomicU64::new(0) }
    }

    /// A ticket that nobody else gets, issued by who has applied `since`.
    pub fn issue(&self, since: Revision) -> TxnId {
        TxnId { session: self.session, sequence: self.next.fetch_add(1, Ordering::Relaxed), since }
    }
}

/// What became of one ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// The entry that did it.
    pub revision: Revision,
    /// Session of its ticket.
    pub session: u64,
    /// Sequence of its ticket.
    pub sequence: u64,
    /// Why it changed nothing, where it did not. Apart, because it is rare.
    pub refusal: Option<Box<Refusal>>,
}

/// The tickets of the last [`REMEMBERED`] revisions; the same on every replica at the same revision.
#[derive(Debug, Default)]
pub struct DedupTable {
    /// By revision.
    done: VecDeque<(Revision, Name)>,
    /// The number of the first entry of `done`. Entries are numbered consecutively, and the numbers wrap around.
    first_number: u32,
    /// The numbers of the entries, by the hash of their names. Never iterated.
    numbers: HashTable<u32>,
    /// By revision.
    refusals: VecDeque<(Revision, InlineRefusal)>,
}

/// A [`Refusal`] that holds no allocation of its request. A quiet cluster keeps it for days.
#[derive(Debug)]
enum InlineRefusal {
    Conflict { resource: ResourceName, namespace: InlineText<31>, name: InlineText<63>, actual: Option<Revision> },
    Other(Refusal),
}

impl InlineRefusal {
    fn new(refusal: &Refusal) -> Self {
        let Refusal::Conflict { key, actual } = refusal else { return Self::Other(refusal.clone()) };
        let namespace = InlineText::from_str(&key.namespace);
        let name = InlineText::from_str(&key.name);
        Self::Conflict { resource: key.resource.clone(), namespace, name, actual: *actual }
    }

    fn to_refusal(&self) -> Refusal {
        match self {
            Self::Conflict { resource, namespace, name, actual } => {
                let namespace = namespace.as_str().into();
                let name = name.as_str().into();
                Refusal::Conflict { key: ObjectKey { resource: resource.clone(), namespace, name }, actual: *actual }
            }
            Self::Other(refusal) => refusal.clone(),
        }
    }
}

impl DedupTable {
    /// What an image holds, in order.
    pub fn from_image(done: &[Done]) -> Self {
        let mut table = Self::default();
        for done in done {
            table.push(done.revision, (done.session, done.sequence), done.refusal.as_deref());
        }
        table
    }

    /// All of it, by revision.
    pub fn image(&self) -> Vec<Done> {
        let mut refusals = self.refusals.iter().peekable();
        let entries = self.done.iter().map(|&(revision, (session, sequence))| {
            let refusal = refusals.next_if(|(at, _)| *at == revision);
            Done { revision, session, sequence, refusal: refusal.map(|(_, refusal)| Box::new(refusal.to_refusal())) }
        });
        entries.collect()
    }

    /// What must be answered at entry `now` without doing anything; `None` where it is to be done.
    #[fault("apply-repeats", before if let Some(revision) => return None)]
    pub fn answer(&mut self, ticket: &TxnId, now: Revision) -> Option<Result<Revision, Refusal>> {
        self.forget(now);
        if let Some(revision) = self.revision_of(ticket.name()) {
            let index = self.refusals.binary_search_by_key(&revision, |(at, _)| *at).ok();
            let refusal = index.and_then(|index| self.refusals.get(index));
            return Some(refusal.map_or(Ok(revision), |(_, refusal)| Err(refusal.to_refusal())));
        }
        (ticket.since.0 + REMEMBERED < now.0).then_some(Err(Refusal::Forgotten))
    }

    /// Remembers what entry `now` made of `ticket`.
    pub fn note(&mut self, ticket: &TxnId, now: Revision, refusal: Option<&Refusal>) {
        self.push(now, ticket.name(), refusal);
    }

    fn push(&mut self, revision: Revision, name: Name, refusal: Option<&Refusal>) {
        let Self { done, first_number, numbers, refusals } = self;
        let number = first_number.wrapping_add(done.len() as u32);
        done.push_back((revision, name));
        refusals.extend(refusal.map(|refusal| (revision, InlineRefusal::new(refusal))));
        numbers.insert_unique(hash(name), number, |number| {
            done.get(number.wrapping_sub(*first_number) as usize).map_or(0, |(_, name)| hash(*name))
        });
    }

    fn revision_of(&self, name: Name) -> Option<Revision> {
        let entry = |number: &u32| self.done.get(number.wrapping_sub(self.first_number) as usize);
        let number = self.numbers.find(hash(name), |number| entry(number).is_some_and(|(_, other)| *other == name))?;
        entry(number).map(|(revision, _)| *revision)
    }

    fn forget(&mut self, now: Revision) {
        while let Some((revision, name)) = self.done.pop_front_if(|(revision, _)| revision.0 + REMEMBERED <= now.0) {
            if let Ok(entry) = self.numbers.find_entry(hash(name), |number| *number == self.first_number) {
                entry.remove();
            }
            self.first_number = self.first_number.wrapping_add(1);
            self.refusals.pop_front_if(|(at, _)| *at == revision);
        }
        if self.refusals.len() < self.refusals.capacity() / 4 {
            self.refusals.shrink_to(2 * self.refusals.len());
        }
    }
}

/// Nodes issue the tickets, so a client cannot cause collisions.
fn hash((session, sequence): Name) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(&sequence.to_le_bytes(), session)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ticket(sequence: u64, since: u64) -> TxnId {
        TxnId { session: 7, sequence, since: Revision(since) }
    }

    #[test]
    fn a_repeat_gets_the_first_outcome_until_it_is_forgotten_and_is_then_refused() {
        let mut memory = DedupTable::default();
        assert_eq!(memory.answer(&ticket(1, 9), Revision(10)), None);
        memory.note(&ticket(1, 9), Revision(10), None);
        assert_eq!(memory.answer(&ticket(2, 9), Revision(11)), None);
        memory.note(&ticket(2, 9), Revision(11), Some(&Refusal::Fenced));
        for at in [12, 9 + REMEMBERED] {
            assert_eq!(memory.answer(&ticket(1, 9), Revision(at)), Some(Ok(Revision(10))));
            assert_eq!(memory.answer(&ticket(2, 9), Revision(at)), Some(Err(Refusal::Fenced)));
        }
        for at in [10 + REMEMBERED, 11 + REMEMBERED, u64::MAX] {
            assert_eq!(memory.answer(&ticket(1, 9), Revision(at)), Some(Err(Refusal::Forgotten)), "{at}");
        }
        assert_eq!(memory.answer(&ticket(3, 5 + REMEMBERED), Revision(11 + REMEMBERED)), None);
        assert!(memory.image().is_empty() && memory.numbers.is_empty() && memory.refusals.capacity() == 0);
    }

    #[test]
    fn what_is_remembered_is_bounded_and_the_same_after_an_image() {
        let mut memory = DedupTable::default();
        for at in 1..=REMEMBERED + 100 {
            assert_eq!(memory.answer(&ticket(at, at - 1), Revision(at)), None);
            memory.note(&ticket(at, at - 1), Revision(at), None);
        }
        let image = memory.image();
        assert_eq!((image.len() as u64, memory.numbers.len() as u64), (REMEMBERED, REMEMBERED));
        let mut again = DedupTable::from_image(&image);
        for sequence in [1, 100, 101, 5000, REMEMBERED + 100] {
            let ask =
                |memory: &mut DedupTable| memory.answer(&ticket(sequence, sequence - 1), Revision(REMEMBERED + 100));
            assert_eq!(ask(&mut memory), ask(&mut again), "{sequence}");
        }
    }

    #[test]
    fn conflicts_are_repeated_exactly_when_the_numbers_wrap_and_after_an_image() {
        let outcome = |at: u64| {
            let (resource, name) = (ResourceName::from("pods"), "p".repeat(at as usize % 254).into());
            let key = ObjectKey { resource, namespace: "shop".into(), name };
            if at % 3 == 1 { Err(Refusal::Conflict { key, actual: Some(Revision(at - 1)) }) } else { Ok(Revision(at)) }
        };
        let last = 2 * REMEMBERED;
        let mut table = DedupTable { first_number: u32::MAX - 40_000, ..DedupTable::default() };
        for at in 1..=last {
            assert_eq!(table.answer(&ticket(at, at - 1), Revision(at)), None);
            table.note(&ticket(at, at - 1), Revision(at), outcome(at).as_ref().err());
        }
        for mut table in [DedupTable::from_image(&table.image()), table] {
            for at in 1..=last {
                let expected = if at > REMEMBERED { outcome(at) } else { Err(Refusal::Forgotten) };
                assert_eq!(table.answer(&ticket(at, at - 1), Revision(last)), Some(expected));
            }
        }
    }
}
