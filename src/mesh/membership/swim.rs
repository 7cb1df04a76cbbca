//! What foca is given: identities, a codec, rumours about what members tell, and a place for its effects.
//!
//! foca owns what it holds, so what it and the core both need is in [`Shared`]. The lock is never held while foca runs.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut};
use foca::{
    BroadcastHandler, Codec, Header, Identity, Invalidates, Member, Message, Notification, Runtime, State, Timer,
};
use parking_lot::Mutex;

use super::roster::{ME, MemberState, Roster};
use super::settings::{MAX_NAME, is_credible};
use super::wire::{MalformedDatagram, read_item};
use shoal_fault::fault;
use shoal_model::Timestamp;

/// A member to foca. The same name with a larger number replaces the smaller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Id {
    pub slot: u32,
    pub number: u64,
}

impl Identity for Id {
    type Addr = u32;

    fn renew(&self) -> Option<Self> {
        Some(Self { number: self.number.saturating_add(1), ..*self })
    }

    fn addr(&self) -> u32 {
        self.slot
    }

    #[fault("revive-tombstone", return false)]
    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.number > adversary.number
    }
}

/// What foca's parts and the core share.
pub(super) struct SwimState {
    pub roster: Roster,
    /// This node's time at the present input.
    pub now: Timestamp,
    /// Something changed that the view shows.
    pub changed: bool,
    /// Somebody named this node with this larger number.
    pub claimed: u64,
    /// Members that said goodbye, foca to be told.
    pub gone: Vec<Id>,
    /// Who sent the datagram that is being read.
    pub sender: u32,
    /// Suspicions about this node that were answered.
    pub refuted: u32,
}

impl SwimState {
    /// Whether a number could be true: no further ahead than a day.
    pub(super) fn is_credible(&self, number: u64) -> bool {
        is_credible(number, self.now)
    }

    /// How another's news of a member's state are to be taken.
    fn weighed(&mut self, id: Id, state: State) -> State {
        if state != State::Down || id.slot == self.sender {
            return state;
        }
        self.roster.doubt(id.slot, id.number, false);
        let weighed = self.roster.get(id.slot).map(|record| record.weighed(id.number, MemberState::Down, self.now));
        if weighed == Some(MemberState::Suspect) { State::Suspect } else { state }
    }

    fn note(&mut self, member: &Member<Id>) {
        let Id { slot, number } = *member.id();
        let now = self.now;
        self.changed |= self.roster.note(slot, number, member.incarnation(), standing(member.state()), now);
    }
}

fn standing(state: State) -> MemberState {
    match state {
        State::Alive => MemberState::Alive,
        State::Suspect => MemberState::Suspect,
        State::Down => MemberState::Down,
    }
}

/// Writes and reads foca's datagrams; every change that foca makes passes through here, because it passes it on.
#[derive(Clone)]
pub(super) struct Wire(pub Arc<Mutex<SwimState>>);

impl Codec<Id> for Wire {
    type Error = MalformedDatagram;

    fn encode_header(&mut self, header: &Header<Id>, mut out: impl BufMut) -> Result<(), MalformedDatagram> {
        let mut shared = self.0.lock();
        if let Some(me) = shared.roster.get_mut(ME) {
            (me.number, me.incarnation) = (header.src.number, header.src_incarnation);
        }
        put_id(&shared.roster, header.src, &mut out)?;
        let to = if matches!(header.message, Message::TurnUndead) {
            header.dst
        } else {
            shared.roster.recipient(header.dst)
        };
        put_id(&shared.roster, to, &mut out)?;
        if out.remaining_mut() < 3 {
            return Err(MalformedDatagram);
        }
        out.put_u16(header.src_incarnation);
        out.put_u8(match header.message {
            Message::Gossip => 0,
            Message::Broadcast => 1,
            Message::TurnUndead => 2,
            // The rest of foca's protocol is not used, see the parent module.
            _ => return Err(MalformedDatagram),
        });
        Ok(())
    }

    fn decode_header(&mut self, mut bytes: impl Buf) -> Result<Header<Id>, MalformedDatagram> {
        let mut shared = self.0.lock();
        let src = get_id(&mut shared, &mut bytes)?;
        let dst = get_id(&mut shared, &mut bytes)?;
        if src.slot != shared.sender || bytes.remaining() < 3 {
            return Err(MalformedDatagram);
        }
        let now = shared.now;
        shared.roster.hear(src.slot, src.number, now);
        let src_incarnation = bytes.get_u16();
        let message = match bytes.get_u8() {
            0 => Message::Gossip,
            1 => Message::Broadcast,
            2 => Message::TurnUndead,
            _ => return Err(MalformedDatagram),
        };
        Ok(Header { src, src_incarnation, dst, message })
    }

    fn encode_member(&mut self, member: &Member<Id>, mut out: impl BufMut) -> Result<(), MalformedDatagram> {
        let mut shared = self.0.lock();
        shared.note(member);
        put_id(&shared.roster, *member.id(), &mut out)?;
        if out.remaining_mut() < 3 {
            return Err(MalformedDatagram);
        }
        out.put_u16(member.incarnation());
        out.put_u8(standing(member.state()) as u8);
        Ok(())
    }

    fn decode_member(&mut self, mut bytes: impl Buf) -> Result<Member<Id>, MalformedDatagram> {
        let mut shared = self.0.lock();
        let id = get_id(&mut shared, &mut bytes)?;
        if bytes.remaining() < 3 {
            return Err(MalformedDatagram);
        }
        let incarnation = bytes.get_u16();
        let state = match bytes.get_u8() {
            1 => State::Alive,
            2 => State::Suspect,
            3 => State::Down,
            _ => return Err(MalformedDatagram),
        };
        if id.slot == ME {
            return Ok(shared.about_me(id, incarnation, state));
        }
        Ok(Member::new(id, incarnation, shared.weighed(id, state)))
    }
}

impl SwimState {
    /// Whom a datagram of foca is for, by its header.
    pub(super) fn addressee(&mut self, mut datagram: &[u8]) -> Option<u32> {
        datagram = datagram.get(usize::from(*datagram.first()?) + 9..)?;
        get_id(self, &mut datagram).ok().map(|id| id.slot)
    }

    /// Who says that it has sent a datagram of foca, and its incarnation.
    pub(super) fn author(&mut self, mut datagram: &[u8]) -> Option<(Id, u16)> {
        let author = get_id(self, &mut datagram).ok()?;
        get_id(self, &mut datagram).ok()?;
        Some((author, datagram.try_get_u16().ok()?))
    }

    /// News about this node itself.
    #[fault("forget-refute", before self.refuted => return Member::new(id, incarnation, State::Alive))]
    fn about_me(&mut self, id: Id, incarnation: u16, state: State) -> Member<Id> {
        let Some(me) = self.roster.get(ME) else { return Member::new(id, incarnation, state) };
        if id.number > me.number {
            self.claimed = self.claimed.max(id.number);
        } else if id.number == me.number && state == State::Suspect {
            self.refuted += u32::from(incarnation >= me.incarnation);
        }
        Member::new(id, incarnation, state)
    }
}

fn put_id(roster: &Roster, id: Id, out: &mut impl BufMut) -> Result<(), MalformedDatagram> {
    let name = roster.name(id.slot).ok_or(MalformedDatagram)?.0.as_bytes();
    if out.remaining_mut() < name.len() + 9 {
        return Err(MalformedDatagram);
    }
    out.put_u8(u8::try_from(name.len()).map_err(|_| MalformedDatagram)?);
    out.put_slice(name);
    out.put_u64(id.number);
    Ok(())
}

fn get_id(shared: &mut SwimState, bytes: &mut impl Buf) -> Result<Id, MalformedDatagram> {
    let mut room = [0; MAX_NAME];
    let length = if bytes.has_remaining() { usize::from(bytes.get_u8()) } else { 0 };
    let name = room.get_mut(..length).ok_or(MalformedDatagram)?;
    if bytes.remaining() < length + 8 {
        return Err(MalformedDatagram);
    }
    bytes.copy_to_slice(name);
    let number = bytes.get_u64();
    if !shared.is_credible(number) {
        return Err(MalformedDatagram);
    }
    let name = std::str::from_utf8(name).map_err(|_| MalformedDatagram)?;
    let slot = shared.roster.intern(name).map_err(|_| MalformedDatagram)?;
    Ok(Id { slot, number })
}

/// Rumours of what members tell; a later one about the same member replaces an earlier.
pub(super) struct Rumours(pub Arc<Mutex<SwimState>>);

/// Whom a rumour is about.
pub(super) struct About(u32);

impl Invalidates for About {
    fn invalidates(&self, other: &Self) -> bool {
        self.0 == other.0
    }
}

impl BroadcastHandler<Id> for Rumours {
    type Key = About;
    type Error = MalformedDatagram;

    fn receive_item(&mut self, bytes: &[u8], sender: Option<&Id>) -> Result<Option<About>, MalformedDatagram> {
        let item = read_item(bytes)?;
        let mut shared = self.0.lock();
        if !shared.is_credible(item.number) {
            return Err(MalformedDatagram);
        }
        let slot = shared.roster.intern(item.name).map_err(|_| MalformedDatagram)?;
        if sender.is_none() {
            return Ok(Some(About(slot)));
        }
        let Some(told) = item.told else { return Ok(None) };
        let left = told.left;
        // What a member tells of itself on its arrival is in the journals; what others pass on has begun as a rumour.
        let arrives = slot == shared.sender && !left && shared.roster.get(slot).is_some_and(|one| one.told.is_none());
        let is_journalled = arrives && shared.roster.is_crowded(slot, shared.now);
        if !shared.roster.learn(slot, told.into()) {
            return Ok(None);
        }
        if left {
            shared.gone.push(Id { slot, number: item.number });
        }
        shared.changed = true;
        Ok((!is_journalled).then_some(About(slot)))
    }
}

/// Where foca puts its effects during one call.
#[derive(Default)]
pub(super) struct Outbox {
    pub sends: Vec<(Id, Vec<u8>)>,
    pub timers: Vec<(Timer<Id>, Duration)>,
}

impl Runtime<Id> for Outbox {
    fn notify(&mut self, _: Notification<'_, Id>) {}

    fn send_to(&mut self, to: Id, bytes: &[u8]) {
        self.sends.push((to, bytes.to_vec()));
    }

    fn submit_after(&mut self, timer: Timer<Id>, after: Duration) {
        // Probing is the detector's; foca's probe timer is left to lapse.
        if matches!(timer, Timer::PeriodicGossip(_) | Timer::RemoveDown(_)) {
            self.timers.push((timer, after));
        }
    }
}

/// A fast generator for sampling (splitmix64); nothing secret depends on it.
#[derive(Clone)]
pub(super) struct Dice(pub u64);

impl Dice {
    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number below `bound`; zero where that is zero.
    pub(super) fn below(&mut self, bound: u32) -> u32 {
        u32::try_from(((self.next() >> 32) * u64::from(bound)) >> 32).unwrap_or(0)
    }

    /// `duration`, up to a quarter more or less.
    pub(super) fn about(&mut self, duration: Duration) -> Duration {
        duration.mul_f64(0.75 + f64::from(self.below(1 << 16)) / f64::from(1 << 17))
    }
}

impl rand::TryRng for Dice {
    type Error = std::convert::Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
        Ok((self.next() >> 32) as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
        Ok(self.next())
    }

    fn try_fill_bytes(&mut self, out: &mut [u8]) -> Result<(), Self::Error> {
        for chunk in out.chunks_mut(8) {
            let bytes = self.next().to_le_bytes();
            chunk.iter_mut().zip(bytes).for_each(|(to, from)| *to = from);
        }
        Ok(())
    }
}
