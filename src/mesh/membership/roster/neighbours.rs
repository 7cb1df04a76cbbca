//! Whom this node turns to by itself: anybody in a small cluster, its neighbours on the rings in a large one, and
//! the other replicas while workers have bounded views.

use super::{ME, MemberState, Roster};
use crate::membership::swim::Id;
use shoal_model::Timestamp;

impl Roster {
    /// Whether there are more members than this node has neighbours.
    pub fn is_large(&self) -> bool {
        self.active > self.rings.peers()
    }

    /// Whether this node is a replica that monitors workers with bounded views.
    pub fn is_monitoring(&self) -> bool {
        self.replicas.is_some()
    }

    /// The other active replicas; empty unless [`Self::is_monitoring`].
    pub fn replicas(&self) -> &[u32] {
        self.replicas.as_deref().unwrap_or_default()
    }

    /// `None` ends the monitoring.
    pub fn set_replicas(&mut self, replicas: Option<Vec<u32>>) {
        if let (Some(known), Some(new)) = (&self.replicas, &replicas)
            && known.len() == new.len()
            && new.iter().all(|slot| known.contains(slot))
        {
            // The order is the turn of gossip.
            return;
        }
        self.replicas = replicas;
    }

    /// Records a heartbeat. Returns false if the sender is not held as alive under that identity.
    pub fn note_heartbeat(&mut self, from: Id, now: Timestamp) -> bool {
        let Some(record) = self.get_mut(from.slot).filter(|record| record.number == from.number) else { return false };
        record.heartbeat_at = now;
        record.standing == MemberState::Alive
    }

    /// How many there are to choose from.
    pub fn choices(&self) -> u32 {
        if let Some(replicas) = &self.replicas {
            return u32::try_from(replicas.len()).unwrap_or(0);
        }
        if self.is_large() { u32::try_from(self.rings.peers()).unwrap_or(0) } else { self.slots() }
    }

    /// The slot of one of them, which may be this node's own or nobody's.
    pub fn choice(&self, nth: u32) -> u32 {
        if let Some(replicas) = &self.replicas {
            return replicas.get(nth as usize).copied().unwrap_or(ME);
        }
        if self.is_large() { self.rings.get(nth as usize).unwrap_or(ME) } else { nth }
    }

    /// The next member on the first ring. Every active member is that of one other, which watches it.
    pub fn successor(&self) -> Option<u32> {
        self.rings.get(0)
    }

    /// Who gets the news that foca means for `drawn`: it draws from all members.
    pub fn recipient(&mut self, drawn: Id) -> Id {
        if let Some(replicas) = &mut self.replicas {
            let turn = replicas.len().min(1);
            replicas.rotate_left(turn);
            // A datagram to this node is dropped.
            let slot = replicas.first().copied().unwrap_or(ME);
            return Id { slot, number: self.get(slot).map_or(0, |record| record.number) };
        }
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
