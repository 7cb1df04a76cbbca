//! Whom this node turns to by itself: anybody in a small cluster, its neighbours on the rings in a large one.

use super::{ME, Roster};
use crate::membership::swim::Id;

impl Roster {
    /// Whether there are more members than this node has neighbours.
    pub fn is_large(&self) -> bool {
        self.active > self.rings.peers()
    }

    /// How many there are to choose from.
    pub fn choices(&self) -> u32 {
        if self.is_large() { u32::try_from(self.rings.peers()).unwrap_or(0) } else { self.slots() }
    }

    /// The slot of one of them, which may be this node's own or nobody's.
    pub fn choice(&self, nth: u32) -> u32 {
        if self.is_large() { self.rings.get(nth as usize).unwrap_or(ME) } else { nth }
    }

    /// The next member on the first ring. Every active member is that of one other, which watches it.
    pub fn successor(&self) -> Option<u32> {
        self.rings.get(0)
    }

    /// Who gets the news that foca means for `drawn`: it draws from all members.
    pub fn recipient(&mut self, drawn: Id) -> Id {
        let neighbour = self.is_large().then(|| self.rings.in_turn()).flatten();
        neighbour.and_then(|slot| Some(Id { slot, number: self.get(slot)?.number })).unwrap_or(drawn)
    }

    /// A member's state has changed.
    pub(super) fn place_on_rings(&mut self, slot: u32) {
        let active = (0..).zip(&self.records).filter(|(slot, record)| *slot != ME && record.standing.is_active());
        match self.records.get(slot as usize) {
            Some(record) if record.standing.is_active() => self.rings.add(slot, &record.name.0),
            _ => self.rings.remove(slot, active.map(|(slot, record)| (slot, &*record.name.0))),
        }
    }
}
