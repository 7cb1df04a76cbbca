//! A node's membership, which has either a full or a bounded view, and the switches between the two.

use std::collections::BTreeMap;
use std::time::Duration;

use super::bounded::BoundedMembership;
use super::core::FullMembership;
use super::effect::{Acquaintance, Effect, MembershipCounts, Seed, TooLarge};
use super::roster::{ME, MemberRecord};
use super::settings::{MAX_SEEDS, MembershipSettings};
use super::swim::Dice;
use super::wire::{DatagramBody, Frame, SUMMARY, encode_meta};
use crate::member::{GossipRole, Life, Member, Meta, View};
use shoal_model::{NodeId, Timestamp};

/// How long a released worker keeps its full view. Replicas that disagree would otherwise switch it at every round trip.
const KEEP_FULL_VIEW: Duration = Duration::from_secs(2);

/// Membership without I/O. Give it what comes in and call [`Membership::due`] at [`Membership::next_due`]; after each
/// call take its effects with [`Membership::drain`].
///
/// Every node starts with a full view. A worker switches to a bounded view when a replica sends it one.
pub struct Membership {
    mode: Mode,
    settings: MembershipSettings,
    /// The seeds of this start, for a worker that returns to a full view without knowing a replica.
    seeds: Vec<Seed>,
    /// Seeds the random choices of later full views.
    dice: Dice,
    /// Bounded views are ignored until then.
    full_until: Timestamp,
    /// The members that the last bounded view did not show as alive. They stay in the view until the member list has
    /// arrived, so that their pods get no traffic while no replica runs.
    silent: BTreeMap<NodeId, Member>,
}

enum Mode {
    Full(Box<FullMembership>),
    Bounded(Box<BoundedMembership>),
}

impl Membership {
    /// A node alone. `generation` is larger at each start (see [`super::generation`]); `seed` decides its choices.
    ///
    /// # Errors
    /// If `meta` is too large.
    pub fn new(
        me: &NodeId,
        generation: u64,
        meta: Meta,
        settings: MembershipSettings,
        seed: u64,
        now: Timestamp,
    ) -> Result<Self, TooLarge> {
        let full = FullMembership::new(me, generation, meta, settings.clone(), seed, now)?;
        let (mode, silent) = (Mode::Full(full.into()), BTreeMap::new());
        Ok(Self { mode, settings, seeds: Vec::new(), dice: Dice(!seed), full_until: now, silent })
    }

    /// Takes the effects of the calls so far, in order.
    pub fn drain(&mut self) -> std::vec::Drain<'_, Effect> {
        match &mut self.mode {
            Mode::Full(full) => full.effects.drain(..),
            Mode::Bounded(bounded) => bounded.effects.drain(..),
        }
    }

    /// The members as this node sees them now.
    pub fn view(&self) -> View {
        match &self.mode {
            Mode::Full(full) => {
                let mut view = full.view();
                for (name, member) in &self.silent {
                    view.members.entry(name.clone()).or_insert_with(|| member.clone());
                }
                view
            }
            Mode::Bounded(bounded) => bounded.view(),
        }
    }

    /// The state of one member of the view, and the version of its metadata. Cheaper than a view.
    pub fn member(&self, node: &NodeId) -> Option<(Life, u64)> {
        match &self.mode {
            Mode::Full(full) => {
                full.member(node).or_else(|| self.silent.get(node).map(|member| (member.life, member.meta.version)))
            }
            Mode::Bounded(bounded) => bounded.member(node),
        }
    }

    /// The counters since the start.
    pub fn counts(&self) -> MembershipCounts {
        match &self.mode {
            Mode::Full(full) => full.counts,
            Mode::Bounded(bounded) => bounded.counts,
        }
    }

    /// When [`Membership::due`] is to be called; `None` once this node has left. Changes with every call.
    pub fn next_due(&self) -> Option<Timestamp> {
        match &self.mode {
            Mode::Full(full) => full.next_due(),
            Mode::Bounded(bounded) => bounded.due,
        }
    }

    /// Runs the timers that are due. An early call does no harm.
    pub fn due(&mut self, now: Timestamp) {
        match &mut self.mode {
            Mode::Full(full) => full.due(now),
            Mode::Bounded(bounded) => bounded.tick(now),
        }
        self.forget_silent_if_settled();
        self.widen_if_released(now);
    }

    /// Takes a datagram from the authenticated node `from`. Bytes that cannot be decoded are counted.
    pub fn received(&mut self, now: Timestamp, from: &NodeId, bytes: &[u8]) {
        if bytes.first() == Some(&SUMMARY) && now >= self.full_until {
            self.narrow(now, from, bytes);
        }
        match &mut self.mode {
            Mode::Full(full) => full.received(now, from, bytes),
            Mode::Bounded(bounded) => bounded.receive(now, from, bytes),
        }
        self.forget_silent_if_settled();
        self.widen_if_released(now);
    }

    /// Records the round-trip time to a member. A distant member gets more time to acknowledge a probe.
    pub fn set_round_trip(&mut self, node: &NodeId, round_trip: Duration) {
        if let Mode::Full(full) = &mut self.mode {
            full.set_round_trip(node, round_trip);
        }
    }

    /// Adds seeds. They are queried until one responds, and occasionally afterwards.
    pub fn join(&mut self, now: Timestamp, seeds: impl IntoIterator<Item = Seed>) {
        let seeds: Vec<Seed> = seeds.into_iter().collect();
        self.seeds.extend(seeds.iter().take(MAX_SEEDS.saturating_sub(self.seeds.len())).cloned());
        if let Mode::Full(full) = &mut self.mode {
            full.join(now, seeds);
        }
    }

    /// Changes this node's metadata and raises its version. A change of the load alone is published only if it exceeds
    /// a tenth, at most once per [`MembershipSettings::load_period`], and never in a large cluster.
    ///
    /// # Errors
    /// If the metadata is too large. Nothing has changed then.
    pub fn tell(&mut self, now: Timestamp, meta: Meta) -> Result<(), TooLarge> {
        encode_meta(&Meta { version: u64::MAX, ..meta.clone() }).ok_or(TooLarge)?;
        match &mut self.mode {
            Mode::Full(full) => full.tell(now, meta),
            Mode::Bounded(bounded) => {
                bounded.is_released |= meta.role != GossipRole::Worker;
                bounded.tell(meta);
            }
        }
        self.widen_if_released(now);
        Ok(())
    }

    /// Announces that this node leaves, and stops. A return needs a new generation.
    pub fn leave(&mut self, now: Timestamp) {
        match &mut self.mode {
            Mode::Full(full) => full.leave(now),
            Mode::Bounded(bounded) => bounded.leave(),
        }
    }

    /// This node, for [`Membership::acquaint`].
    pub fn acquaintance(&self) -> Acquaintance {
        match &self.mode {
            Mode::Full(full) => full.acquaintance(),
            Mode::Bounded(bounded) => {
                let MemberRecord { name, number, told, .. } = bounded.me.clone();
                Acquaintance { name, number, told }
            }
        }
    }

    /// Adds `others` as alive without gossiping them. A simulation starts a large cluster this way.
    pub fn acquaint<'a>(&mut self, now: Timestamp, others: impl IntoIterator<Item = &'a Acquaintance>) {
        if let Mode::Full(full) = &mut self.mode {
            full.acquaint(now, others);
        }
    }

    /// While many members arrive: the count of state changes of known members. If it stays, all changes are arrivals.
    pub(super) fn transitions_while_crowded(&self) -> Option<u64> {
        match &self.mode {
            Mode::Full(full) => full.transitions_while_crowded(),
            Mode::Bounded(_) => None,
        }
    }

    /// Switches a worker to a bounded view, if `bytes` is a part of one.
    fn narrow(&mut self, now: Timestamp, from: &NodeId, bytes: &[u8]) {
        let Mode::Full(full) = &mut self.mode else { return };
        let is_view = matches!(Frame::decode(bytes), Ok(Frame { body: DatagramBody::Summary { parts: 1.., .. }, .. }));
        let (me, replicas) = {
            let roster = &full.shared.lock().roster;
            let is_worker = |me: &&MemberRecord| is_view && !full.left && me.role() == GossipRole::Worker;
            let Some(me) = roster.get(ME).filter(is_worker) else { return };
            (me.clone(), roster.after("").filter(|record| record.is_replica()).cloned().collect())
        };
        let mut bounded = BoundedMembership::new(me, replicas, from, self.settings.successor_period, now);
        bounded.counts = full.counts;
        self.mode = Mode::Bounded(bounded.into());
        self.silent.clear();
    }

    fn forget_silent_if_settled(&mut self) {
        if let Mode::Full(full) = &mut self.mode
            && full.sync.settled
            && !self.silent.is_empty()
        {
            self.silent.clear();
            full.effects.push(Effect::Changed);
        }
    }

    fn widen_if_released(&mut self, now: Timestamp) {
        let Mode::Bounded(bounded) = &mut self.mode else { return };
        let Some(told) = bounded.me.told.clone().filter(|_| bounded.is_released && bounded.due.is_some()) else {
            return;
        };
        // foca starts at incarnation 0, which would not override an earlier suspicion under the same number.
        let number = bounded.me.number.saturating_add((bounded.me.incarnation > 0).into());
        let (info, settings) = ((*told).clone(), self.settings.clone());
        let mut full = FullMembership::with_number(&bounded.me.name, number, info, settings, self.dice.next(), now);
        full.counts = bounded.counts;
        // Only replicas: workers that found each other during an outage would all exchange full member lists.
        let replicas = bounded.seeds();
        full.join(now, if replicas.is_empty() { self.seeds.clone() } else { replicas });
        self.silent = bounded.view().members;
        self.silent.retain(|_, member| member.life != Life::Alive);
        self.mode = Mode::Full(full.into());
        self.full_until = now + KEEP_FULL_VIEW;
    }
}
