//! Comparing what this node knows with what others know: how a newcomer learns of everybody, how what was missed is
//! found, and how the halves of a healed cut find each other.
//!
//! A node asks for a stretch of names with digests of what it has; the answer is what differs, at most
//! [`ANSWERS`] datagrams, and where to go on.

use std::time::Duration;

use bytes::Bytes;

use super::core::FullMembership;
use super::effect::{Effect, Recipient, Seed};
use super::roster::{ME, MemberRecord, MemberState, Roster};
use super::settings::MembershipSettings;
use super::swim::{Dice, Id};
use super::wire::{DatagramBody, Frame, Item};
use super::writers::ItemsWriter;
use shoal_model::{NodeId, Timestamp};

/// Most digests in a question.
const DIGESTS: usize = 70;
/// Most datagrams in an answer.
const ANSWERS: usize = 4;
/// How soon a newcomer asks again.
const HASTE: Duration = Duration::from_millis(100);
/// How soon news are passed on after a silence: long enough that several travel together.
pub(super) const FIRST_GOSSIP: Duration = Duration::from_millis(5);
/// Shortest time between two new numbers because of a claim.
pub(super) const RENEW_PERIOD: Duration = Duration::from_millis(500);
/// In a large cluster: so many times as long between comparisons, unless something has been amiss within [`HURRY_FOR`].
const SLOW_SYNC: u32 = 5;
const HURRY_FOR: Duration = Duration::from_secs(30);
/// In a large cluster: most times as long between questions to the dead, and so many times as long between those to seeds. Each
/// needs a connection beside those to neighbours.
const SLOW_REACH: usize = 10;
const SLOW_SEEDS: u32 = 20;
/// How often a slot is drawn to find a member of some kind.
const DRAWS: u32 = 64;

/// What synchronization remembers.
pub(super) struct SyncState {
    pub due: Timestamp,
    pub reach_due: Timestamp,
    pub seeds: Vec<Seed>,
    pub seeds_due: Option<Timestamp>,
    seed_wait: Duration,
    next_seed: usize,
    /// Names up to here have been compared.
    cursor: String,
    /// Whether a whole round found nothing new: until then this node is a newcomer, who asks often and whose news are
    /// none to others.
    pub settled: bool,
    news: bool,
    hurries_until: Timestamp,
    has_heartbeats_until: Timestamp,
}

impl SyncState {
    pub(super) fn new(settings: &MembershipSettings, now: Timestamp, dice: &mut Dice) -> Self {
        Self {
            due: now + dice.about(settings.sync_period),
            reach_due: now + dice.about(settings.reach_period),
            seeds: Vec::new(),
            seeds_due: None,
            seed_wait: settings.seed_wait,
            next_seed: 0,
            cursor: String::new(),
            settled: false,
            news: false,
            hurries_until: now,
            has_heartbeats_until: now,
        }
    }

    /// Something was amiss in a large cluster.
    pub(super) fn hurry(&mut self, now: Timestamp, settings: &MembershipSettings) {
        self.hurries_until = now + HURRY_FOR;
        self.due = self.due.min(now + settings.sync_period);
    }

    /// A worker has sent a heartbeat, although this node does not monitor workers.
    pub(super) fn note_unexpected_heartbeat(&mut self, now: Timestamp, settings: &MembershipSettings) {
        self.has_heartbeats_until = now + settings.sync_period;
        self.due = self.due.min(now + HASTE);
    }

    /// The first other member has appeared.
    pub(super) fn resume(&mut self, now: Timestamp, settings: &MembershipSettings) {
        self.due = self.due.min(now + HASTE / 2);
        self.reach_due = self.reach_due.min(now + settings.reach_period);
    }

    /// This node is no newcomer.
    pub(super) fn settle(&mut self) {
        self.settled = true;
    }
}

impl FullMembership {
    pub(super) fn sync_due(&mut self, now: Timestamp) {
        if self.sync.due <= now {
            self.compare(now);
        }
        if self.sync.reach_due <= now {
            self.sync.reach_due = now + self.dice.about(self.reach_period());
            self.reach_for_replica();
            let some_down = self.shared.lock().roster.down() > 0;
            if let Some(peer) = some_down
                .then(|| self.draw(|record| record.standing == MemberState::Down && !record.has_left()))
                .flatten()
            {
                self.send_ask(peer);
            }
        }
        if self.detector.is_idle {
            self.sync.due = now + super::detector::IDLE_PERIOD;
            self.sync.reach_due = self.sync.due;
        }
        if self.sync.seeds_due.is_some_and(|due| due <= now) {
            self.ask_seeds(now);
        }
    }

    /// Replicas that monitor workers meet only each other, and a random dead member is rarely a replica.
    fn reach_for_replica(&mut self) {
        let is_dead = |record: &MemberRecord| record.standing == MemberState::Down && !record.has_left();
        let is_monitoring = self.shared.lock().roster.is_monitoring();
        if is_monitoring && let Some(replica) = self.draw_replica(is_dead) {
            self.send_ask(replica);
        }
    }

    fn compare(&mut self, now: Timestamp) {
        let (is_large, is_monitoring, successor) = {
            let shared = self.shared.lock();
            let roster = &shared.roster;
            let successor = roster.successor().filter(|_| roster.is_crowded(ME, shared.now));
            (roster.is_large(), roster.is_monitoring(), successor)
        };
        let hurries = now < self.sync.hurries_until;
        // A replica that gets heartbeats without monitoring lacks members, and workers cannot supply them.
        let lacks_members = !is_monitoring && now < self.sync.has_heartbeats_until;
        let slow = if is_large && !is_monitoring && !hurries { SLOW_SYNC } else { 1 };
        let is_hasty = !self.sync.settled || lacks_members || (is_monitoring && hurries);
        let period = if is_hasty { HASTE } else { self.settings.sync_period * slow };
        self.sync.due = now + self.dice.about(period);
        self.follow_size();
        if self.catches_up(now) {
            return;
        }
        if is_monitoring || lacks_members {
            let replica = self.draw_replica(|record| record.standing.is_active()).unwrap_or(ME);
            // A restarted replica may not know this node's role, and would then never ask it.
            self.send_record(replica, ME);
            self.ask(replica);
        } else if let Some(peer) = self.draw(|record| record.standing.is_active()) {
            let peer =
                successor.unwrap_or_else(|| self.shared.lock().roster.recipient(Id { slot: peer, number: 0 }).slot);
            self.ask(peer);
        }
    }

    /// A random other replica that `fits`.
    fn draw_replica(&mut self, fits: impl Fn(&MemberRecord) -> bool) -> Option<u32> {
        let roster = &self.shared.lock().roster;
        let replicas = roster.records().filter(|(slot, record)| *slot != ME && record.is_replica() && fits(record));
        let slots: Vec<u32> = replicas.map(|(slot, _)| slot).collect();
        slots.get(self.dice.below(u32::try_from(slots.len()).ok()?) as usize).copied()
    }

    /// So that a dead member is asked by about as many as it had neighbours.
    fn reach_period(&self) -> Duration {
        let shared = self.shared.lock();
        if shared.roster.is_monitoring() {
            return self.settings.reach_period;
        }
        let slow =
            shared.roster.active() / (self.settings.peers * shared.roster.down()).max(self.settings.peers).max(1);
        self.settings.reach_period * u32::try_from(slow.clamp(1, SLOW_REACH)).unwrap_or(1)
    }

    /// foca's settings for the present number of members.
    pub(super) fn follow_size(&mut self) {
        let replicas =
            Some(&self.shared.lock().roster).filter(|all| all.is_monitoring()).map(|all| all.replicas().len());
        let members = replicas.unwrap_or_else(|| self.foca.num_members()) + 1;
        // Refused only where times of foca's own probing change, and they never do.
        let _ = self.foca.set_config(self.settings.foca(members));
    }

    /// A random member other than this node, of a kind.
    fn draw(&mut self, fits: impl Fn(&MemberRecord) -> bool) -> Option<u32> {
        let shared = self.shared.lock();
        let slots = shared.roster.slots();
        let dice = &mut self.dice;
        (0..DRAWS)
            .map(|_| dice.below(slots))
            .find(|slot| *slot != ME && shared.roster.get(*slot).is_some_and(&fits))
            .or_else(|| (1..slots.min(DRAWS)).find(|slot| shared.roster.get(*slot).is_some_and(&fits)))
    }

    fn ask_seeds(&mut self, now: Timestamp) {
        let joined = self.foca.num_members() > 0;
        let slow = if self.shared.lock().roster.is_large() { SLOW_SEEDS } else { 1 };
        let wait = if joined { self.settings.seed_period * slow } else { self.sync.seed_wait };
        self.sync.seeds_due = Some(now + self.dice.about(wait));
        if joined {
            self.sync.seed_wait = self.settings.seed_wait;
        } else {
            self.sync.seed_wait = (wait + wait / 2).min(self.settings.seed_wait_max);
        }
        // Before anybody has answered a few at a time, afterwards one.
        for _ in 0..if joined { 1 } else { self.sync.seeds.len().min(8) } {
            self.sync.next_seed = (self.sync.next_seed + 1) % self.sync.seeds.len().max(1);
            if let Some(seed) = self.sync.seeds.get(self.sync.next_seed).cloned() {
                let bytes = self.question();
                self.effects.push(Effect::Send { to: Recipient::Seed(seed), bytes });
            }
        }
    }

    /// Asks `peer` for the next stretch of names.
    fn ask(&mut self, peer: u32) {
        let end = self.send_ask(peer);
        self.pass(end);
    }

    /// A stretch has been compared up to `end`; an empty one ends the round.
    fn pass(&mut self, end: String) {
        if end.is_empty() {
            self.sync.settled |= !std::mem::take(&mut self.sync.news);
        }
        self.sync.cursor = end;
    }

    fn send_ask(&mut self, peer: u32) -> String {
        let (question, end) = self.question_and_end();
        self.send(peer, question);
        end
    }

    fn question(&self) -> Bytes {
        self.question_and_end().0
    }

    fn question_and_end(&self) -> (Bytes, String) {
        let (number, incarnation) = self.stamp();
        let shared = self.shared.lock();
        let cursor = &self.sync.cursor;
        let (end, digests) = stretch(&shared.roster, cursor);
        let body = DatagramBody::Ask { cursor, end: &end, digests };
        (Frame { number, incarnation, body }.encode(), end)
    }

    pub(super) fn answer_ask(&mut self, peer: u32, cursor: &str, end: &str, digests: Vec<u64>) {
        if self.offer_bounded_view(peer) {
            return;
        }
        if cursor.is_empty() && digests.len() <= 1 {
            self.introduce_voters(peer);
        }
        let (number, incarnation) = self.stamp();
        let answers = {
            let shared = self.shared.lock();
            differences(&shared.roster, (number, incarnation), (cursor, end), digests)
        };
        for answer in answers {
            self.send(peer, answer);
        }
    }

    pub(super) fn take_items(&mut self, now: Timestamp, from: &NodeId, next: &str, items: &[Item<'_>]) {
        let before = self.stamp().0;
        let spread = self.sync.settled;
        let mut news = false;
        for item in items {
            news |= self.adopt(now, item, spread);
        }
        self.sync.news |= news;
        let (is_large, is_crowded) = {
            let shared = self.shared.lock();
            (shared.roster.is_large(), shared.roster.is_crowded(ME, shared.now))
        };
        if news && is_large && !is_crowded {
            self.sync.hurry(now, &self.settings);
        }
        self.follow_arrivals(now);
        let renewed = self.foca.identity().number != before;
        if (next.is_empty() || self.catches_up(now)) && !renewed {
            return;
        }
        if !next.is_empty() {
            next.clone_into(&mut self.sync.cursor);
            self.sync.news = true;
        }
        // More is there to be had, or the one that held this node for dead is to see that it is not.
        let slot = self.shared.lock().roster.find(&from.0);
        if let Some(slot) = slot {
            self.ask(slot);
        }
    }

    /// Tells `to` what is known of `about`.
    pub(super) fn send_record(&mut self, to: u32, about: u32) {
        let (number, incarnation) = self.stamp();
        let mut writer = ItemsWriter::new(number, incarnation);
        {
            let shared = self.shared.lock();
            shared.roster.get(about).map(|record| writer.add(record));
        }
        self.send(to, writer.finish(""));
    }
}

/// The stretch of names after `cursor` as a question: its end (empty: the last name) and what is known.
fn stretch(roster: &Roster, cursor: &str) -> (String, Vec<u64>) {
    let mut end = String::new();
    let mut digests = Vec::with_capacity(DIGESTS);
    for record in roster.after(cursor).filter(|record| record.standing != MemberState::Unheard) {
        if digests.len() == DIGESTS {
            return (end, digests);
        }
        digests.push(record.digest());
        record.name.0.as_ref().clone_into(&mut end);
    }
    (String::new(), digests)
}

/// What the other lacks of a stretch, as datagrams.
fn differences(roster: &Roster, stamp: (u64, u16), (cursor, end): (&str, &str), mut digests: Vec<u64>) -> Vec<Bytes> {
    let asked_for_all = digests.is_empty();
    digests.sort_unstable();
    let mut answers = Vec::new();
    let mut writer = ItemsWriter::new(stamp.0, stamp.1);
    let mut last = "";
    let stretch = roster.after(cursor).take_while(|record| end.is_empty() || &*record.name.0 <= end);
    for record in stretch {
        // Of a death that this node alone believes in it tells only the member, see `send_record`.
        if record.standing == MemberState::Unheard || record.doubted || digests.binary_search(&record.digest()).is_ok()
        {
            continue;
        }
        if !writer.add(record) {
            let is_last = answers.len() + 1 == ANSWERS;
            answers.push(writer.finish(if is_last { last } else { "" }));
            if is_last {
                return answers;
            }
            writer = ItemsWriter::new(stamp.0, stamp.1);
            writer.add(record);
        }
        last = &record.name.0;
    }
    if writer.count > 0 || (asked_for_all && answers.is_empty()) {
        answers.push(writer.finish(""));
    }
    answers
}
