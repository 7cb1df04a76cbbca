//! Who answers: asks one member after the other, again and through others where one is silent, and decides when silence
//! is suspicion and when it is death. Lifeguard's local health slows this node's own judgement down.
//!
//! In a large cluster each node watches its successor on one ring, so that one question in half a second finds a death as surely as
//! more at random would. It asks its other neighbours rarely, and all in turn when anybody falls silent: the one that watched a
//! member may have died with it.
//!
//! Pure: gives what is to be done as data.

use std::collections::VecDeque;
use std::time::Duration;

use super::distance::Distances;
use super::roster::{ME, MemberRecord, MemberState, Roster};
use super::settings::{MAX_HEALTH, MembershipSettings};
use super::swim::{Dice, Id};
use shoal_fault::fault;
use shoal_model::Timestamp;

/// Most members that are asked at the same time; more wait for their turn.
const MAX_CHECKS: usize = 256;
/// How many of the last asked say whether this node hears anybody.
const SIGHT: usize = 8;
/// How often a slot is drawn to find an active member.
const DRAWS: u32 = 64;
/// From this question on others are asked to ask.
const RELAY_FROM: u32 = 3;
/// With one of so many questions to the successor another neighbour is asked.
const OTHERS_EVERY: u32 = 4;
/// Time for a connection to a member of a large cluster that has never spoken to this node; it does not count as silence.
const FIRST_CONTACT: Duration = Duration::from_secs(1);

/// A question and its answer wait for so many tasks, each as long as this node's timers are late; three round trips make a
/// connection. In a large cluster that is no silence either: each false suspicion makes work for all, and so more of them.
const LAGS: u32 = 12;
/// Greatest lateness that counts so.
const MAX_LAG: Duration = Duration::from_millis(150);

/// Extra time for a late worker, for each check that is running. When many are late at once, a stall of this node or of the
/// network is likelier than a mass failure, and indirect probes would add a handshake for each of them.
const WAIT_PER_CHECK: Duration = Duration::from_millis(4);
/// The period of the timers of a node that knows no other member.
pub(super) const IDLE_PERIOD: Duration = Duration::from_secs(10);

/// Whom a node of a large cluster asks while nobody is silent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RingPace {
    /// It does not know yet who its neighbours are.
    Nobody,
    /// They change, and each would cost a connection.
    Successor,
    /// The successor often, the others rarely.
    All,
}

/// What is to be done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Act {
    /// Ask the member.
    Ping { check: u32, id: Id, incarnation: u16, suspected: bool },
    /// Ask `through` to ask it.
    Relay { check: u32, id: Id, incarnation: u16, suspected: bool, through: u32 },
    /// Tell everybody that it is suspect.
    Suspect { id: Id, incarnation: u16 },
    /// It is dead: tell everybody, or only itself where it is `doubted`.
    Dead { id: Id, incarnation: u16, doubted: bool },
}

struct Check {
    serial: u32,
    id: Id,
    incarnation: u16,
    /// Since when it is silent.
    silent: Timestamp,
    next: Timestamp,
    rounds: u32,
    relays: u32,
    receipts: u32,
    /// The silence has been counted against this node's health or sight.
    counted: bool,
    /// Set if the member is a worker whose heartbeat is late.
    worker: Option<LateWorker>,
}

#[derive(Clone, Copy)]
struct LateWorker {
    /// When the check began, on the roster's clock.
    since: Timestamp,
    /// The replica that probes it indirectly.
    relay: Option<u32>,
}

/// Lifeguard's local health: how unwell this node finds itself.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LocalHealth(u32);

impl LocalHealth {
    /// 0 is well, [`MAX_HEALTH`] worst.
    pub(super) fn score(self) -> u32 {
        self.0
    }

    /// Something speaks against this node.
    #[fault("no-local-health", return)]
    pub(super) fn worse(&mut self, by: u32) {
        self.0 = self.0.saturating_add(by).min(MAX_HEALTH);
    }

    pub(super) fn better(&mut self) {
        self.0 = self.0.saturating_sub(1);
    }
}

/// Goes through all slots once in an order that looks random, without a list.
#[derive(Default)]
struct Walk {
    slots: u32,
    offset: u32,
    stride: u32,
    step: u32,
}

impl Walk {
    fn next(&mut self, slots: u32, dice: &mut Dice) -> u32 {
        if self.step >= self.slots {
            *self = Self { slots, offset: dice.below(slots), stride: 1 + dice.below(slots.saturating_sub(1)), step: 0 };
            while greatest_divisor(self.stride, slots) > 1 {
                self.stride += 1;
            }
        }
        let at = u64::from(self.offset) + u64::from(self.step) * u64::from(self.stride);
        self.step += 1;
        u32::try_from(at % u64::from(self.slots.max(1))).unwrap_or(0)
    }
}

fn greatest_divisor(a: u32, b: u32) -> u32 {
    if b == 0 { a } else { greatest_divisor(b, a % b) }
}

pub(super) struct Detector {
    settings: MembershipSettings,
    checks: Vec<Check>,
    next_probe: Timestamp,
    /// Whether `next_probe` was put off because there is no member to probe.
    pub is_idle: bool,
    /// In a large cluster: when the successor is asked, how often it was, and how many neighbours a sweep still has to ask.
    next_successor: Timestamp,
    turns: u32,
    sweep: usize,
    /// How late timers have been; a quarter is forgotten with each question to the successor.
    lag: Duration,
    walk: Walk,
    serial: u32,
    /// Of the last asked: who, and whether it was heard.
    sight: VecDeque<(u32, bool)>,
    pub health: LocalHealth,
    pub distances: Distances,
    /// See `Monitor::last_quorum_contact`.
    pub quorum_contact: Timestamp,
    /// See `Monitor::lag_allowance`.
    pub worker_allowance: Duration,
}

impl Detector {
    pub(super) fn new(settings: MembershipSettings, now: Timestamp) -> Self {
        let next_probe = now + settings.probe_period;
        let (checks, sight) = (Vec::new(), VecDeque::with_capacity(SIGHT));
        let (walk, health, lag) = (Walk::default(), LocalHealth::default(), Duration::ZERO);
        Self {
            settings,
            checks,
            next_probe,
            is_idle: false,
            next_successor: now,
            turns: 0,
            sweep: 0,
            lag,
            walk,
            serial: 0,
            sight,
            health,
            distances: Distances::default(),
            quorum_contact: now,
            worker_allowance: Duration::ZERO,
        }
    }

    /// A timer was so late.
    pub(super) fn note_lag(&mut self, late: Duration) {
        self.lag = self.lag.max(late.min(MAX_LAG));
    }

    /// Asks all neighbours of a large cluster, one after the other.
    pub(super) fn sweep(&mut self, now: Timestamp) {
        self.sweep = self.settings.peers;
        self.next_probe = self.next_probe.min(now + self.settings.probe_period);
    }

    /// When [`Detector::due`] is to be called.
    pub(super) fn next_due(&self) -> Timestamp {
        self.checks.iter().map(|check| check.next).min().unwrap_or(self.next_probe).min(self.next_probe)
    }

    fn stretched(&self, time: Duration) -> Duration {
        time * (1 + self.health.score())
    }

    /// Does what is due.
    pub(super) fn due(&mut self, now: Timestamp, pace: RingPace, roster: &Roster, dice: &mut Dice) -> Vec<Act> {
        let mut acts = Vec::new();
        for mut check in std::mem::take(&mut self.checks) {
            if check.next > now || self.go_on(&mut check, now, roster, dice, &mut acts) {
                self.checks.push(check);
            }
        }
        if self.next_probe <= now && roster.is_large() && !roster.is_monitoring() {
            self.probe_rings(now, pace, roster, dice, &mut acts);
        } else if self.next_probe <= now {
            self.next_probe = now + dice.about(self.stretched(self.settings.probe_period));
            if roster.is_monitoring() {
                // As fast as with the less frequent probes of a successor.
                self.lag -= self.lag / 12;
            }
            self.probe(now, roster, dice, &mut acts);
            if is_alone(roster) {
                self.is_idle = true;
                self.next_probe = now + IDLE_PERIOD;
            }
        }
        acts
    }

    /// Returns to the usual probe period when the first other member appears. Returns whether it did so now.
    pub(super) fn resume(&mut self, now: Timestamp, roster: &Roster) -> bool {
        let resumes = self.is_idle && !is_alone(roster);
        if resumes {
            self.is_idle = false;
            self.next_probe = self.next_probe.min(now + self.settings.probe_period);
        }
        resumes
    }

    fn probe_rings(&mut self, now: Timestamp, pace: RingPace, roster: &Roster, dice: &mut Dice, acts: &mut Vec<Act>) {
        let mut others = self.sweep > 0;
        self.sweep = self.sweep.saturating_sub(1);
        if self.next_successor <= now {
            // Nobody else watches it as closely, so ill health only halves the pace.
            self.next_successor = now + dice.about(self.settings.successor_period * (1 + self.health.score().min(1)));
            self.turns = self.turns.wrapping_add(1);
            self.lag -= self.lag / 4;
            others |= pace == RingPace::All && self.turns.is_multiple_of(OTHERS_EVERY);
            if let Some(slot) = roster.successor().filter(|slot| pace != RingPace::Nobody && !self.asks(*slot)) {
                self.begin(slot, now, roster, dice, acts);
            }
        }
        if others {
            self.probe(now, roster, dice, acts);
        }
        self.next_probe = self.next_successor;
        if self.sweep > 0 {
            self.next_probe = self.next_probe.min(now + dice.about(self.stretched(self.settings.probe_period)));
        }
    }

    fn asks(&self, slot: u32) -> bool {
        self.checks.iter().any(|check| check.id.slot == slot)
    }

    /// Starts to ask the next member.
    fn probe(&mut self, now: Timestamp, roster: &Roster, dice: &mut Dice, acts: &mut Vec<Act>) {
        if roster.active() == 0 || self.checks.len() >= MAX_CHECKS {
            return;
        }
        let next = (0..DRAWS).find_map(|_| {
            let slot = roster.choice(self.walk.next(roster.choices(), dice));
            roster.get(slot).filter(|record| slot != ME && record.standing.is_active())?;
            (!self.asks(slot)).then_some(slot)
        });
        if let Some(slot) = next {
            self.begin(slot, now, roster, dice, acts);
        }
    }

    /// Drops old probes of workers from this node's judgement of its own connectivity. No new ones would displace them.
    pub(super) fn forget_workers(&mut self, roster: &Roster) {
        self.sight.retain(|(slot, _)| roster.get(*slot).is_some_and(MemberRecord::is_replica));
    }

    /// This node is cut off. The silence of workers so far must not count when it returns.
    pub(super) fn cancel_worker_checks(&mut self) {
        self.checks.retain(|check| check.worker.is_none());
    }

    /// Starts to probe a worker whose heartbeat is late. The times are this node's own and the roster's.
    pub(super) fn probe_worker(
        &mut self,
        slot: u32,
        relay: Option<u32>,
        (now, since): (Timestamp, Timestamp),
        roster: &Roster,
    ) -> Option<Act> {
        let running = self.checks.len();
        let record =
            roster.get(slot).filter(|one| running < MAX_CHECKS && one.standing.is_active() && !self.asks(slot))?;
        // A worker of another replica may need a connection first.
        let is_first = since.since(record.last_contact()) > self.settings.successor_period * 4;
        let wait = self.allowance(slot, is_first, roster) + WAIT_PER_CHECK * u32::try_from(running).unwrap_or(0);
        let mut check = self.new_check(slot, record, now + wait + self.worker_allowance);
        check.next = check.next + self.settings.probe_again;
        (check.rounds, check.worker) = (1, Some(LateWorker { since, relay }));
        let suspected = record.standing == MemberState::Suspect;
        let ping = Act::Ping { check: check.serial, id: check.id, incarnation: check.incarnation, suspected };
        self.checks.push(check);
        Some(ping)
    }

    fn new_check(&mut self, slot: u32, record: &MemberRecord, now: Timestamp) -> Check {
        self.serial = self.serial.wrapping_add(1);
        Check {
            serial: self.serial,
            id: Id { slot, number: record.number },
            incarnation: record.incarnation,
            silent: now,
            next: now,
            rounds: 0,
            relays: 0,
            receipts: 0,
            counted: false,
            worker: None,
        }
    }

    fn begin(&mut self, slot: u32, now: Timestamp, roster: &Roster, dice: &mut Dice, acts: &mut Vec<Act>) {
        let Some(record) = roster.get(slot) else { return };
        let mut check = self.new_check(slot, record, now);
        if !self.go_on(&mut check, now, roster, dice, acts) {
            return;
        }
        let wait = self.allowance(slot, record.heard == Timestamp(0), roster);
        (check.silent, check.next) = (now + wait, check.next + wait);
        self.checks.push(check);
    }

    /// The time after the first probe that does not count as silence.
    fn allowance(&self, slot: u32, is_first: bool, roster: &Roster) -> Duration {
        let mut wait = if is_first { self.distances.first_probe_allowance() } else { self.distances.allowance(slot) };
        if roster.is_large() {
            wait += if is_first { FIRST_CONTACT + self.lag * 3 * LAGS } else { self.lag * LAGS };
        }
        wait
    }

    /// The next step of a late worker's check; false at its end. A worker's silence says nothing about this node's health.
    fn go_on_with_worker(
        &self,
        check: &mut Check,
        record: &MemberRecord,
        now: Timestamp,
        roster: &Roster,
        acts: &mut Vec<Act>,
    ) -> bool {
        let Some(worker) = &mut check.worker else { return false };
        let mut suspected = record.standing == MemberState::Suspect;
        if record.heartbeat_at > worker.since {
            if !suspected {
                return false;
            }
            (worker.since, check.silent) = (record.heartbeat_at, now);
        }
        let (id, incarnation, silence) = (check.id, check.incarnation, now.since(check.silent));
        let may_judge = self.quorum_contact > worker.since;
        if may_judge && !suspected && silence >= self.stretched(self.settings.suspect_after) {
            acts.push(Act::Suspect { id, incarnation });
            suspected = true;
        }
        let limit = self.stretched(self.settings.dead_after(roster.active() + 1)) + self.distances.allowance(id.slot);
        if silence >= limit {
            acts.extend(may_judge.then_some(Act::Dead { id, incarnation, doubted: false }));
            return false;
        }
        check.rounds += 1;
        acts.push(Act::Ping { check: check.serial, id, incarnation, suspected });
        let relay = worker.relay.filter(|_| check.rounds >= RELAY_FROM);
        acts.extend(relay.map(|through| Act::Relay { check: check.serial, id, incarnation, suspected, through }));
        check.next = now + self.stretched(self.settings.probe_again);
        true
    }

    /// The next step of a check; false at its end.
    fn go_on(
        &mut self,
        check: &mut Check,
        now: Timestamp,
        roster: &Roster,
        dice: &mut Dice,
        acts: &mut Vec<Act>,
    ) -> bool {
        let Some(record) = roster.get(check.id.slot).filter(|record| still(check, record)) else { return false };
        if check.worker.is_some() {
            return self.go_on_with_worker(check, record, now, roster, acts);
        }
        let silence = now.since(check.silent);
        let Check { id, incarnation, .. } = *check;
        let mut suspected = record.standing == MemberState::Suspect;
        if !suspected && silence >= self.stretched(self.settings.suspect_after) {
            acts.push(Act::Suspect { id, incarnation });
            suspected = true;
        }
        // The refutation of a suspicion takes another round trip.
        if suspected && self.is_over(silence.saturating_sub(self.distances.allowance(id.slot)), roster) {
            acts.push(Act::Dead { id, incarnation, doubted: !self.is_sure(roster) });
            return false;
        }
        check.rounds += 1;
        acts.push(Act::Ping { check: check.serial, id, incarnation, suspected });
        if check.rounds >= RELAY_FROM {
            for through in relays(id.slot, self.settings.relays, roster, dice) {
                check.relays += 1;
                acts.push(Act::Relay { check: check.serial, id, incarnation, suspected, through });
            }
        }
        if check.rounds == RELAY_FROM + 2 && !check.counted {
            self.count(check);
            // Whether this node hears anybody must be known before it declares a death.
            if roster.is_large() {
                self.sweep(now);
            }
        }
        let again = if suspected { self.settings.suspect_again } else { self.settings.probe_again };
        check.next = now + self.stretched(again);
        true
    }

    #[fault("suspect-is-dead", return true)]
    fn is_over(&self, silence: Duration, roster: &Roster) -> bool {
        let limit = self.stretched(self.settings.dead_after(roster.active() + 1));
        silence >= if self.sees(roster) { limit } else { limit + self.settings.withhold }
    }

    /// Silence of another may be deafness of this node.
    fn count(&mut self, check: &mut Check) {
        check.counted = true;
        self.see(check.id.slot, false);
        if check.relays > 0 && check.receipts * 2 < check.relays {
            self.health.worse(1);
        }
    }

    /// Whether this node hears at least half of those that it asked, itself among them.
    fn sees(&self, roster: &Roster) -> bool {
        // The dead say nothing, whoever declared them.
        self.hears_half_of(|slot| roster.get(slot).is_some_and(|record| record.standing.is_active()))
    }

    /// Like [`Detector::sees`], but those that nobody else holds for dead count as silent: a node that is cut off must
    /// not come to trust itself by declaring one after the other.
    fn is_sure(&self, roster: &Roster) -> bool {
        self.hears_half_of(|slot| roster.get(slot).is_some_and(|record| record.standing.is_active() || record.doubted))
    }

    #[fault("no-local-health", return true)]
    fn hears_half_of(&self, counts: impl Fn(u32) -> bool) -> bool {
        let (mut asked, mut heard) = (0, 0);
        for (_, answered) in self.sight.iter().filter(|(slot, _)| counts(*slot)) {
            asked += 1;
            heard += usize::from(*answered);
        }
        2 * (heard + 1) > asked
    }

    fn see(&mut self, slot: u32, heard: bool) {
        self.sight.retain(|(other, _)| *other != slot);
        if self.sight.len() >= SIGHT {
            self.sight.pop_front();
        }
        self.sight.push_back((slot, heard));
    }

    /// A member has answered; the roster already knows its incarnation.
    pub(super) fn answered(&mut self, serial: u32, slot: u32, now: Timestamp, roster: &Roster) {
        let Some(at) = self.checks.iter().position(|check| check.serial == serial && check.id.slot == slot) else {
            return;
        };
        let refuted = roster.get(slot).is_none_or(|record| record.standing != MemberState::Suspect);
        let Some(check) = self.checks.get_mut(at) else { return };
        check.silent = now;
        if check.worker.is_none() {
            self.see(slot, true);
            if refuted {
                self.health.better();
            }
        }
        if refuted {
            self.checks.swap_remove(at);
        }
    }

    /// A relay has heard this node.
    pub(super) fn receipt(&mut self, serial: u32) {
        if let Some(check) = self.checks.iter_mut().find(|check| check.serial == serial) {
            check.receipts += 1;
        }
    }
}

fn is_alone(roster: &Roster) -> bool {
    roster.active() == 0 && roster.down() == 0
}

/// Whether the check is still about this life of the member, not refuted.
fn still(check: &Check, record: &MemberRecord) -> bool {
    record.number == check.id.number && record.incarnation == check.incarnation && record.standing.is_active()
}

/// Some other active members.
fn relays(target: u32, wanted: usize, roster: &Roster, dice: &mut Dice) -> Vec<u32> {
    let mut chosen = Vec::with_capacity(wanted);
    // In a large cluster each of them has to dial the target, which may only be slow: so always the same ones.
    let dice = if roster.is_large() { &mut Dice(target.into()) } else { dice };
    for _ in 0..DRAWS {
        if chosen.len() >= wanted.min(roster.active().saturating_sub(1)) {
            break;
        }
        let slot = roster.choice(dice.below(roster.choices()));
        let fits = |record: &MemberRecord| record.standing.is_active() && slot != ME && slot != target;
        if roster.get(slot).is_some_and(fits) && !chosen.contains(&slot) {
            chosen.push(slot);
        }
    }
    chosen
}
