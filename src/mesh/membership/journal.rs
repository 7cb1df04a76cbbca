//! How members of a large cluster hear of many that arrive: each follows the journal of a voter, and so reads of each newcomer once,
//! where gossip would bring it some twenty times, over connections to neighbours that are none a moment later.
//!
//! An arrival is gossiped only where none has been for [`Roster::crowded_for`]; whoever hears of one follows a journal for longer than that.
//! Voters follow each other, and a newcomer reads a whole journal before it turns to neighbours. Nothing else depends on this:
//! suspicions, deaths and restarts are gossiped, and `sync` finds what a journal has left out.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::core::FullMembership;
use super::roster::{LEAST_PERIOD, ME, MemberRecord, MemberState, Roster, generation_of};
use super::settings::{MAX_MEMBERS, MembershipSettings};
use super::swim::{Id, Outbox};
use super::wire::Item;
use super::writers::{ItemsWriter, follow};
use shoal_model::Timestamp;

/// A journal is followed for so much longer than arrivals are not gossiped.
const FOLLOWED_LONGER: Duration = Duration::from_secs(5);
/// Most datagrams in an answer.
const ANSWERS: usize = 16;
/// Most voters that a voter follows, and that a newcomer is told of first.
const MAX_VOTERS: usize = 7;
/// A voter that leaves so many questions unanswered is left for another.
const UNANSWERED: u32 = 8;
/// Longest time after its start in which a newcomer waits for a journal: the voter may be of a release that has none.
const CATCHES_UP_WITHIN: Duration = Duration::from_secs(5);

/// What following takes.
pub(super) struct JournalState {
    pub due: Option<Timestamp>,
    until: Timestamp,
    started: Timestamp,
    /// The roster's count of arrivals, when it was last looked at.
    arrivals: u64,
    /// By the slot of each voter that is followed.
    cursors: BTreeMap<u32, Cursor>,
}

#[derive(Default)]
struct Cursor {
    /// Positions are those of one start of the voter.
    generation: u64,
    position: u32,
    unanswered: u32,
    /// Datagrams that have overtaken others, by the position that they follow; at most [`ANSWERS`].
    early: BTreeMap<u32, Page>,
}

/// What a datagram of an answer says of itself.
#[derive(Clone, Copy)]
struct Page {
    until: u32,
    more: bool,
    is_end: bool,
}

impl Cursor {
    /// Goes on as far as no datagram is missing; gives the last one that it has passed.
    fn advance(&mut self, after: u32, page: Page) -> Option<Page> {
        let is_sound = page.until > after || (page.is_end && page.until == after && !page.more);
        if is_sound && after >= self.position && self.early.len() < ANSWERS {
            self.early.insert(after, page);
        }
        let mut last = None;
        while let Some(page) = self.early.remove(&self.position) {
            (self.position, last) = (page.until, Some(page));
        }
        last
    }
}

impl JournalState {
    pub(super) fn new(now: Timestamp) -> Self {
        Self { due: None, until: now, started: now, arrivals: 0, cursors: BTreeMap::new() }
    }
}

impl FullMembership {
    /// Whether this is a newcomer that has not read its journal to the end.
    pub(super) fn catches_up(&self, now: Timestamp) -> bool {
        !self.sync.settled && self.journal.due.is_some() && now.since(self.journal.started) < CATCHES_UP_WITHIN
    }

    /// While many arrive: how often the state of a known member has changed. Where that stays, all news are arrivals.
    pub(super) fn transitions_while_crowded(&self) -> Option<u64> {
        let shared = self.shared.lock();
        shared.roster.has_other_arrivals(ME, shared.now).then(|| shared.roster.transitions())
    }

    /// Follows a journal for a while where members have arrived.
    pub(super) fn follow_arrivals(&mut self, now: Timestamp) {
        let shared = self.shared.lock();
        let roster = &shared.roster;
        if roster.arrivals() == self.journal.arrivals || !roster.is_large() || roster.voters().is_empty() {
            return;
        }
        self.journal.arrivals = roster.arrivals();
        if roster.is_monitoring() {
            return;
        }
        self.journal.until = now + roster.crowded_for() + FOLLOWED_LONGER + roster.journal_period() * 3 / 2;
        let wait = if self.sync.settled { self.dice.about(roster.journal_period()) } else { Duration::ZERO };
        self.journal.due.get_or_insert(now + wait);
    }

    pub(super) fn journal_due(&mut self, now: Timestamp) {
        if self.journal.due.is_none_or(|due| due > now) {
            return;
        }
        let wait = {
            let shared = self.shared.lock();
            let is_prompt = !self.sync.settled || shared.roster.votes(ME);
            if is_prompt { LEAST_PERIOD } else { shared.roster.journal_period() }
        };
        self.journal.due = (now < self.journal.until).then(|| now + self.dice.about(wait));
        self.choose_voters();
        for voter in self.journal.cursors.keys().copied().collect::<Vec<_>>() {
            self.ask_journal(voter);
        }
    }

    /// A voter follows the others; anybody else stays with one while that answers.
    fn choose_voters(&mut self) {
        let shared = self.shared.lock();
        let (voters, cursors) = (shared.roster.voters(), &mut self.journal.cursors);
        let votes = shared.roster.votes(ME);
        cursors.retain(|slot, cursor| voters.contains(slot) && (votes || cursor.unanswered < UNANSWERED));
        let count = u32::try_from(voters.len()).unwrap_or(u32::MAX);
        let (first, wanted) = if votes { (0, MAX_VOTERS) } else { (self.dice.below(count) as usize, 1) };
        for voter in voters.iter().skip(first).take(wanted) {
            if cursors.len() < wanted {
                cursors.entry(*voter).or_default();
            }
        }
    }

    fn ask_journal(&mut self, voter: u32) {
        let stamp = self.stamp();
        let Some(cursor) = self.journal.cursors.get_mut(&voter) else { return };
        cursor.unanswered = cursor.unanswered.saturating_add(1);
        cursor.early.clear();
        let question = self.shared.lock().roster.get(ME).map(|me| follow(stamp, cursor.position, me));
        if let Some(question) = question {
            self.send(voter, question);
        }
    }

    pub(super) fn answer_follow(&mut self, now: Timestamp, peer: u32, after: u32, own: &Item<'_>) {
        if self.shared.lock().roster.name(peer).is_some_and(|name| *name.0 == *own.name) {
            self.adopt(now, own, true);
        }
        if self.offer_bounded_view(peer) {
            return;
        }
        let stamp = self.stamp();
        let answers = pages(&self.shared.lock().roster, stamp, after);
        for answer in answers {
            self.send(peer, answer);
        }
    }

    pub(super) fn take_journal(
        &mut self,
        now: Timestamp,
        from: Id,
        (after, until): (u32, u32),
        more: bool,
        items: &[Item<'_>],
    ) {
        let Some(cursor) = self.journal.cursors.get_mut(&from.slot) else { return };
        if cursor.generation != generation_of(from.number) {
            *cursor = Cursor { generation: generation_of(from.number), ..Cursor::default() };
        }
        cursor.unanswered = 0;
        let reached = cursor.advance(after, Page { until, more, is_end: items.is_empty() });
        for item in items {
            self.adopt(now, item, false);
        }
        match reached {
            Some(Page { is_end: true, .. }) if !self.sync.settled => {
                self.sync.settle();
                self.drop_own_rumour();
            }
            Some(Page { more: true, .. }) => self.ask_journal(from.slot),
            _ => {}
        }
    }

    /// The voter has taken what this newcomer tells, and decides whether it is gossiped. foca forgets only what it has sent.
    fn drop_own_rumour(&mut self) {
        for _ in 0..MembershipSettings::transmissions(MAX_MEMBERS) {
            if self.foca.custom_broadcast_backlog() > 0 {
                let _ = self.foca.broadcast(&mut Outbox::default());
            }
        }
    }

    /// Tells a newcomer to a large cluster whose journals it can read.
    pub(super) fn introduce_voters(&mut self, newcomer: u32) {
        let voters: Vec<u32> = {
            let shared = self.shared.lock();
            let roster = &shared.roster;
            let all = roster.votes(ME).then_some(ME).into_iter().chain(roster.voters().iter().copied());
            all.take(if roster.is_large() { MAX_VOTERS } else { 0 }).collect()
        };
        for voter in voters {
            self.send_record(newcomer, voter);
        }
    }
}

/// The journal after a position, as datagrams; its end is one without items.
fn pages(roster: &Roster, (number, incarnation): (u64, u16), mut after: u32) -> Vec<Bytes> {
    // One that lives is of use once it has said where: that is another change. Of `doubted` see `sync`.
    let is_told = |record: &&MemberRecord| match record.standing {
        MemberState::Unheard => false,
        MemberState::Alive => record.current().is_some(),
        MemberState::Suspect | MemberState::Down => !record.doubted,
    };
    let (mut records, mut pages) = (roster.changed_after(after).filter(is_told).peekable(), Vec::new());
    while pages.len() < ANSWERS {
        let (mut writer, mut until) = (ItemsWriter::journal(number, incarnation), after);
        while let Some(record) = records.next_if(|record| writer.add(record)) {
            until = record.position;
        }
        let is_end = writer.count == 0;
        pages.push(writer.finish_journal(after, until, !is_end && pages.len() + 1 == ANSWERS));
        if is_end {
            break;
        }
        after = until;
    }
    pages
}
