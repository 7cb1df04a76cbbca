//! Whom a node of a large cluster probes and gossips with, so that it needs few connections: all active members lie on several
//! rings, each by another hash of their names, and a node's neighbours are the next ones on both sides. So who is my neighbour has
//! me as one, and the graph is as well connected as a random one (Suresh et al., *Rapid*, USENIX ATC 2018, section 4.1).

use super::swim::Dice;

/// The nearest members of one node.
pub(super) struct Rings {
    own: u64,
    /// Distance and slot; two a ring.
    nearest: Vec<Option<(u64, u32)>>,
    turn: usize,
}

impl Rings {
    /// Of node `me`, with at most `peers` neighbours.
    pub fn new(me: &str, peers: usize) -> Self {
        Self { own: hash(me), nearest: vec![None; peers], turn: 0 }
    }

    /// The bound.
    pub fn peers(&self) -> usize {
        self.nearest.len()
    }

    /// A member is active.
    pub fn add(&mut self, slot: u32, name: &str) {
        let (mut own, mut other) = (Dice(self.own), Dice(hash(name)));
        for sides in self.nearest.chunks_mut(2) {
            let ahead = other.next().wrapping_sub(own.next());
            for (nearest, distance) in sides.iter_mut().zip([ahead, ahead.wrapping_neg()]) {
                *nearest = nearest.filter(|(known, _)| *known < distance).or(Some((distance, slot)));
            }
        }
    }

    /// A member is active no more; `active` are those that are.
    pub fn remove<'a>(&mut self, slot: u32, active: impl Iterator<Item = (u32, &'a str)>) {
        if self.nearest.iter().flatten().any(|(_, nearest)| *nearest == slot) {
            self.nearest.fill(None);
            active.for_each(|(slot, name)| self.add(slot, name));
        }
    }

    /// A neighbour; the same one may have several places.
    pub fn get(&self, place: usize) -> Option<u32> {
        self.nearest.get(place).copied().flatten().map(|(_, slot)| slot)
    }

    /// One neighbour after the other.
    pub fn in_turn(&mut self) -> Option<u32> {
        self.turn = (self.turn + 1) % self.peers().max(1);
        self.get(self.turn)
    }
}

/// The weight of `replica` for `worker` in rendezvous hashing: the live replica with the highest weight monitors the worker.
pub(super) fn affinity(replica: &str, worker: &str) -> u64 {
    Dice(Dice(hash(replica)).next() ^ hash(worker)).next()
}

/// FNV-1a: the same in every release.
fn hash(name: &str) -> u64 {
    name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}
