//! Faults of disks: slow, failing, full, lying, damaged, replaced by an old copy.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::RngExt as _;

use super::{Later, Storm};
use crate::cluster::fleet::Fleet;
use crate::cluster::site::{Site, usual};
use crate::cluster::workload::Wanted;
use crate::mesh::net::Slot;
use crate::reached;
use shoal_world::disk::sim::Faults;

/// Where a replica's files are that may be damaged.
const DIRS: [&str; 2] = ["/data/store/log", "/data/store/state"];

impl Storm {
    /// A disk is slow, fails syncs, or is full, for a while. Nothing is lost by that.
    pub(super) fn spoil(&mut self, fleet: &mut Fleet, victim: Slot) {
        let Some(site) = fleet.sites.get_mut(victim).filter(|site| site.faults == usual()) else { return };
        let slowest = Duration::from_millis(self.rng.random_range(5..400));
        let slow = Faults {
            sync_takes: (Duration::from_millis(1), slowest),
            queue_takes: (Duration::ZERO, slowest),
            ..usual()
        };
        let faults = match self.rng.random_range(0..3) {
            0 => slow,
            1 => Faults { sync_fails: 0.01, ..slow },
            _ => Faults { capacity: site.disk.used() + self.rng.random_range(0..40_000), ..usual() },
        };
        fleet.shared.trace.note(format!("the disk of n{victim}: {faults:?}"));
        site.set_faults(faults);
        let until = fleet.hand.at() + self.some(1_000, 12_000);
        self.later(until, Later::Mend(victim));
    }

    /// One disk lies, is damaged, or is replaced by an old copy: only one at a time, in a cluster that is whole.
    pub(super) fn mark(&mut self, fleet: &mut Fleet, victim: Slot) {
        let up = fleet.sites.get(victim).is_some_and(Site::is_up) && !fleet.workers.contains(&victim);
        if !up || self.marked.is_some() || self.snare.is_some() || !fleet.is_whole() {
            return;
        }
        (self.marked, self.owed) = (Some(victim), false);
        match self.rng.random_range(0..4) {
            0 => self.lie(fleet, victim),
            1 => self.wipe(fleet, victim),
            2 if self.rewind(fleet, victim) => {}
            _ => self.damage(fleet, victim),
        }
    }

    fn lie(&mut self, fleet: &mut Fleet, victim: Slot) {
        fleet.shared.met(reached::LIED, victim);
        let Some(site) = fleet.sites.get_mut(victim) else { return };
        site.set_faults(Faults { sync_lies: self.rng.random_range(0.1..1.0), ..usual() });
        fleet.shared.trace.note(format!("the disk of n{victim} ignores fsync"));
        let until = fleet.hand.at() + self.some(500, 10_000);
        self.later(until, Later::Expose(victim));
    }

    /// The power goes, and whoever comes back finds a byte changed in what was durable. What is flipped lies in the first
    /// half of what a file holds: the last unit of a log cannot be told from one that was torn.
    fn damage(&mut self, fleet: &mut Fleet, victim: Slot) {
        fleet.lose_power(victim);
        let Some(site) = fleet.sites.get_mut(victim) else { return };
        site.tampered = true;
        let disk = site.disk.boot();
        let files: Vec<PathBuf> = DIRS.iter().filter_map(|dir| disk.list(Path::new(dir)).ok()).flatten().collect();
        let Some(file) = files.get(self.rng.random_range(0..files.len().max(1))) else { return };
        fleet.shared.met(reached::DAMAGED, victim);
        let used = site.disk.written(file);
        let at = self.rng.random_range(0..(used / 2).max(1));
        site.disk.flip(file, at);
        fleet.shared.trace.note(format!("byte {at} of {used} of {} of n{victim} is damaged", file.display()));
        let until = fleet.hand.at() + self.some(50, 4_000);
        self.later(until, Later::Start(victim));
        self.later(until + Duration::from_secs(12), Later::Renew(victim));
    }

    /// The store is gone, and the node comes back under the number that it had.
    pub(super) fn wipe(&mut self, fleet: &mut Fleet, victim: Slot) {
        fleet.kill(victim);
        let seed = self.rng.random();
        if let Some(site) = fleet.sites.get_mut(victim) {
            site.wipe(seed);
        }
        fleet.shared.met(reached::EMPTIED, victim);
        fleet.shared.trace.note(format!("the store of n{victim} is emptied"));
        let until = fleet.hand.at() + self.some(50, 1_000);
        self.later(until, Later::Start(victim));
    }

    /// The disk is as it was a while ago. A voter must know better than that: nobody else may. Whether there was a copy.
    fn rewind(&mut self, fleet: &mut Fleet, victim: Slot) -> bool {
        let votes = fleet.votes(victim) != Some(false);
        let knows = |site: &Site, end: u64| site.known.is_some_and(|(known, _)| known.reached > end);
        let copy =
            fleet.sites.get(victim).and_then(|site| site.copy.clone().filter(|(_, end)| !votes || knows(site, *end)));
        let Some((copy, _)) = copy else { return false };
        fleet.kill(victim);
        let Some(site) = fleet.sites.get_mut(victim) else { return false };
        site.tampered = true;
        site.disk.restore(&copy);
        fleet.shared.met(reached::PUT_BACK, victim);
        fleet.shared.trace.note(format!("n{victim} gets an old copy of its disk"));
        let until = fleet.hand.at() + self.some(50, 4_000);
        self.later(until, Later::Start(victim));
        self.later(until + Duration::from_secs(12), Later::Renew(victim));
        true
    }

    /// The power of a machine goes. A voter whose disk lied forgot what it acknowledged: its disk is thrown away.
    pub(super) fn lose_power(&mut self, fleet: &mut Fleet, victim: Slot) {
        fleet.lose_power(victim);
        if fleet.sites.get(victim).is_some_and(|site| site.lied) {
            self.replace(fleet, victim);
        }
    }

    /// A new replica under a new number, on an empty disk.
    pub(crate) fn replace(&mut self, fleet: &mut Fleet, slot: Slot) {
        fleet.kill(slot);
        let (raft_id, seed) = (fleet.next_replica(), self.rng.random());
        if let Some(site) = fleet.sites.get_mut(slot) {
            site.replace_disk(seed);
        }
        if let Some(wanted) = fleet.shared.wanted.lock().get_mut(&slot) {
            wanted.raft_id = raft_id;
        }
        fleet.shared.trace.note(format!("n{slot} will be replica {raft_id}, on an empty disk"));
        self.swap_roles(fleet, slot);
    }

    /// Where there are workers, one of them gets the new replica instead, and `slot` is a worker from now on.
    fn swap_roles(&mut self, fleet: &mut Fleet, slot: Slot) {
        let Some(heir) = fleet.workers.pop_last() else { return };
        fleet.workers.insert(slot);
        fleet.kill(heir);
        if let Some(site) = fleet.sites.get_mut(heir) {
            site.replace_disk(self.rng.random());
        }
        let mut wanted = fleet.shared.wanted.lock();
        let replica = wanted.remove(&slot);
        wanted.extend(replica.map(|replica| (heir, Wanted { leaving: false, ..replica })));
        fleet.shared.met(reached::ROLES, heir);
        fleet.shared.trace.note(format!("n{heir} takes that replica, and n{slot} is a worker"));
        self.later(fleet.hand.at(), Later::Start(heir));
    }
}
