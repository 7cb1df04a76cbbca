//! What the core does with what it receives.

use std::time::Duration;

use foca::State;

use super::core::FullMembership;
use super::roster::{ME, MemberState};
use super::settings::MAX_DATAGRAM;
use super::swim::Id;
use super::wire::{DatagramBody, FOCA, Frame, Item, MalformedDatagram};
use shoal_fault::fault;
use shoal_model::{NodeId, Timestamp};

impl FullMembership {
    /// Takes a datagram from `from`, whose name is certain. Any bytes will do; what cannot be read is counted.
    pub fn received(&mut self, now: Timestamp, from: &NodeId, bytes: &[u8]) {
        let Some(now) = self.enter(now) else { return };
        if *from == self.me {
            return;
        }
        if self.take_in(now, from, bytes).is_err() {
            self.counts.malformed += 1;
        }
        self.settle(now);
    }

    /// Records the round-trip time to a member. A distant member gets more time to acknowledge a probe.
    pub fn set_round_trip(&mut self, node: &NodeId, round_trip: Duration) {
        let slot = self.shared.lock().roster.find(&node.0);
        if let Some(slot) = slot {
            self.detector.distances.set(slot, round_trip);
        }
    }

    fn take_in(&mut self, now: Timestamp, from: &NodeId, bytes: &[u8]) -> Result<(), MalformedDatagram> {
        if bytes.len() > MAX_DATAGRAM {
            return Err(MalformedDatagram);
        }
        let kind = bytes.first().ok_or(MalformedDatagram)?;
        if *kind == FOCA {
            return self.take_gossip(now, from, bytes.get(1..).unwrap_or_default());
        }
        let frame = Frame::decode(bytes)?;
        if matches!(frame.body, DatagramBody::Summary { .. } | DatagramBody::Release) {
            return Ok(());
        }
        let slot = self.slot_of(from, frame.number)?;
        let id = Id { slot, number: frame.number };
        if let DatagramBody::Heartbeat { digest, wants_reply, lag_ms, own } = &frame.body {
            self.monitor.note_lag(Duration::from_millis((*lag_ms).into()));
            self.take_heartbeat(now, id, *digest, *wants_reply, own);
            return Ok(());
        }
        if let DatagramBody::Items { next, items } = &frame.body {
            // Also from one that is held for dead here: it may say the same of this node.
            self.take_items(now, from, next, items);
        }
        if !self.hear(now, id, frame.incarnation) {
            return Ok(());
        }
        self.answer(now, id, frame.incarnation, frame.body);
        Ok(())
    }

    fn take_gossip(&mut self, now: Timestamp, from: &NodeId, bytes: &[u8]) -> Result<(), MalformedDatagram> {
        let sender = self.slot_of(from, 0)?;
        let arrival = {
            let mut shared = self.shared.lock();
            shared.sender = sender;
            let is_new = shared.roster.get(sender).is_some_and(|record| record.standing == MemberState::Unheard);
            let is_journalled = is_new && shared.roster.is_crowded(sender, shared.now);
            is_journalled.then(|| shared.author(bytes)).flatten().filter(|(id, _)| id.slot == sender)
        };
        // Before foca hears of it, which would tell everybody.
        if let Some((id, incarnation)) = arrival {
            self.update(now, id, incarnation, State::Alive, false);
        }
        self.with_foca(now, |foca, out| foca.handle_data(bytes, out));
        Ok(())
    }

    fn slot_of(&mut self, name: &NodeId, number: u64) -> Result<u32, MalformedDatagram> {
        let mut shared = self.shared.lock();
        if !shared.is_credible(number) {
            return Err(MalformedDatagram);
        }
        shared.roster.intern_shared(name).map_err(|_| MalformedDatagram)
    }

    /// A member has spoken. False where it is held for dead or older than what is known: then it is told so.
    #[fault("revive-tombstone", known.standing != MemberState::Unheard => false)]
    fn hear(&mut self, now: Timestamp, id: Id, incarnation: u16) -> bool {
        let refused = {
            let shared = self.shared.lock();
            let Some(known) = shared.roster.get(id.slot) else { return false };
            let past = known.number > id.number || (known.number == id.number && known.standing == MemberState::Down);
            past && known.standing != MemberState::Unheard
        };
        if refused {
            self.send_record(id.slot, id.slot);
            return false;
        }
        self.update(now, id, incarnation, State::Alive, true);
        self.spoke(id);
        true
    }

    /// A member has spoken to this node, perhaps through another.
    fn spoke(&mut self, id: Id) {
        let mut shared = self.shared.lock();
        let at = shared.now;
        shared.roster.hear(id.slot, id.number, at);
    }

    fn answer(&mut self, now: Timestamp, from: Id, incarnation: u16, body: DatagramBody<'_>) {
        match body {
            DatagramBody::Ping { check, number, incarnation, suspected, origin } => {
                if suspected && number == self.stamp().0 {
                    self.refute(now, incarnation);
                }
                self.send_frame(from.slot, DatagramBody::Ack { check, origin });
                if let Some(origin) = self.known(origin) {
                    self.send_frame(origin, DatagramBody::Ack { check, origin: None });
                }
            }
            DatagramBody::Ack { check, origin: None } => {
                self.detector.answered(check, from.slot, now, &self.shared.lock().roster);
                self.offer_bounded_view(from.slot);
            }
            DatagramBody::Ack { check, origin } => {
                let Some(origin) = self.known(origin) else { return };
                let Some(target) = self.shared.lock().roster.name(from.slot).cloned() else { return };
                let number = from.number;
                self.send_frame(origin, DatagramBody::Relayed { check, target: &target.0, number, incarnation });
            }
            DatagramBody::Relay { check, target, number, incarnation, suspected } => {
                self.send_frame(from.slot, DatagramBody::Receipt { check });
                let Some(target) = self.known(Some(target)) else { return };
                let Some(origin) = self.shared.lock().roster.name(from.slot).cloned() else { return };
                let origin = Some(&*origin.0);
                self.send_frame(target, DatagramBody::Ping { check, number, incarnation, suspected, origin });
            }
            DatagramBody::Receipt { check } => self.detector.receipt(check),
            DatagramBody::Relayed { check, target, number, incarnation } => {
                let Some(slot) = self.known(Some(target)) else { return };
                if self.shared.lock().is_credible(number) {
                    let id = Id { slot, number };
                    self.update(now, id, incarnation, State::Alive, true);
                    self.spoke(id);
                    let shared = self.shared.lock();
                    self.detector.answered(check, slot, now, &shared.roster);
                }
            }
            DatagramBody::Ask { cursor, end, digests } => self.answer_ask(from.slot, cursor, end, digests),
            DatagramBody::Items { .. }
            | DatagramBody::Heartbeat { .. }
            | DatagramBody::Summary { .. }
            | DatagramBody::Release => {}
            DatagramBody::Follow { after, own } => self.answer_follow(now, from.slot, after, &own),
            DatagramBody::Journal { after, until, more, items } => {
                self.take_journal(now, from, (after, until), more, &items);
            }
        }
    }

    /// Slot of another that is known by that name.
    fn known(&self, name: Option<&str>) -> Option<u32> {
        self.shared.lock().roster.find(name?).filter(|slot| *slot != ME)
    }

    /// Somebody suspects this node: it counts its incarnation up and says so.
    #[fault("forget-refute", return)]
    fn refute(&mut self, now: Timestamp, incarnation: u16) {
        let (number, own) = self.stamp();
        if incarnation >= own {
            self.shared.lock().refuted += 1;
        }
        self.update(now, Id { slot: ME, number }, incarnation, State::Suspect, true);
    }

    /// Takes over what another knows of a member. Says whether that is news.
    pub(super) fn adopt(&mut self, now: Timestamp, item: &Item<'_>, spread: bool) -> bool {
        let slot = {
            let mut shared = self.shared.lock();
            if !shared.is_credible(item.number) {
                return false;
            }
            let Ok(slot) = shared.roster.intern(item.name) else { return false };
            slot
        };
        let id = Id { slot, number: item.number };
        let Some(told) = state(item.standing) else { return false };
        if slot == ME {
            self.adopt_mine(now, id, item.incarnation, told);
            return false;
        }
        let learned = self.learn(slot, item, spread);
        let standing = self.weighed(id, item.standing);
        let is_news = self.shared.lock().roster.supersedes(slot, item.number, item.incarnation, standing);
        if let Some(state) = state(standing).filter(|_| is_news) {
            self.update(now, id, item.incarnation, state, spread);
        }
        learned || is_news
    }

    /// How another's news of how a member stands are to be taken.
    fn weighed(&mut self, id: Id, standing: MemberState) -> MemberState {
        let mut shared = self.shared.lock();
        if standing == MemberState::Down {
            shared.roster.doubt(id.slot, id.number, false);
        }
        let now = shared.now;
        shared.roster.get(id.slot).map_or(standing, |record| record.weighed(id.number, standing, now))
    }

    pub(super) fn learn(&mut self, slot: u32, item: &Item<'_>, spread: bool) -> bool {
        let Some(told) = &item.told else { return false };
        let (learned, spread) = {
            let mut shared = self.shared.lock();
            let arrives = !told.left && shared.roster.get(slot).is_some_and(|record| record.told.is_none());
            let is_journalled = arrives && shared.roster.is_crowded(slot, shared.now);
            let learned = shared.roster.learn(slot, told.clone().into());
            shared.changed |= learned;
            (learned, spread && !is_journalled)
        };
        if learned && spread {
            self.pass_on(slot);
        }
        learned
    }

    /// What another holds of this node itself.
    fn adopt_mine(&mut self, now: Timestamp, id: Id, incarnation: u16, state: State) {
        let (number, _) = self.stamp();
        if id.number > number {
            let mut shared = self.shared.lock();
            shared.claimed = shared.claimed.max(id.number);
        } else if id.number == number && state == State::Suspect {
            self.refute(now, incarnation);
        } else if id.number == number && state == State::Down {
            // foca takes the next number and tells everybody.
            self.update(now, id, incarnation, State::Down, true);
        }
    }
}

/// foca's word for how a member stands, where it has one.
fn state(standing: MemberState) -> Option<State> {
    match standing {
        MemberState::Unheard => None,
        MemberState::Alive => Some(State::Alive),
        MemberState::Suspect => Some(State::Suspect),
        MemberState::Down => Some(State::Down),
    }
}
