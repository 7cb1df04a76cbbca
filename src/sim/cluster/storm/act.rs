//! One fault after another.

use std::time::Duration;

use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::{Later, Storm};
use crate::cluster::fleet::Fleet;
use crate::cluster::lies;
use crate::cluster::site::Site;
use crate::mesh::net::Slot;
use crate::mesh::net::weather::Weather;
use crate::reached;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};

/// What may become unreadable.
const POISONED: [(ResourceId, &str, &str); 7] = [
    (id::PODS, "sim", "broken"),
    (id::NODES, "", "ghost"),
    (id::NODES, "", "n1"),
    (id::LEASES, "kube-system", "default-scheduler"),
    (id::CONFIG_MAPS, "kube-system", "shoal-leaving"),
    (id::CONFIG_MAPS, "sim", "broken"),
    (id::NAMESPACES, "", "kube-system"),
];

impl Storm {
    /// Something goes wrong.
    pub(super) fn strike(&mut self, fleet: &mut Fleet) {
        let leading = (0..self.nodes).find(|slot| leads(fleet, *slot));
        // Leaders are where faults hurt most.
        let victim = match leading {
            Some(leader) if self.rng.random_bool(0.35) => leader,
            _ => self.rng.random_range(0..self.nodes),
        };
        let other = (victim + self.rng.random_range(1..self.nodes.max(2))) % self.nodes;
        match self.rng.random_range(0..100) {
            0..8 => self.weather(fleet),
            8..14 => self.cut(fleet, &[(victim, other)], "one way"),
            14..20 => self.cut(fleet, &[(victim, other), (other, victim)], "both ways"),
            20..29 => self.isolate(fleet, victim),
            29..35 => self.split(fleet),
            35..41 => self.crash(fleet, victim, false),
            41..53 => self.crash(fleet, victim, true),
            53..57 => self.crash_many(fleet),
            57..63 => self.burn(fleet, victim),
            63..71 => self.stop(fleet, victim),
            71..74 => self.starve(fleet, victim),
            74..78 => self.set_clock(fleet, victim),
            78..84 => self.spoil(fleet, victim),
            84..90 => self.owed = true,
            90..92 if self.whole => lies::tell(fleet, victim),
            // While a pod is unreadable, nodes rightly keep the volumes of pods that they cannot find.
            92..94 if self.whole && fleet.storage.is_none() => self.poison(fleet, victim),
            90..94 => self.leave(fleet, victim),
            _ => self.hand_over(fleet),
        }
    }

    fn weather(&mut self, fleet: &mut Fleet) {
        let slowest = self.rng.random_range(1..80);
        let weather = Weather {
            latency: (Duration::from_micros(200), Duration::from_millis(slowest)),
            loss: self.rng.random_range(0.0..0.3),
            duplicate: self.rng.random_range(0.0..0.05),
            reorder: self.rng.random_range(0.0..0.2),
            spike: (self.rng.random_range(0.0..0.02), self.some(50, 900)),
        };
        fleet.shared.trace.note(format!("weather: {weather:?}"));
        fleet.net.sky(|sky| sky.usual = weather);
        let until = fleet.hand.at() + self.some(2_000, 15_000);
        self.later(until, Later::Calm);
    }

    fn cut(&mut self, fleet: &mut Fleet, paths: &[(Slot, Slot)], how: &str) {
        let fresh: Vec<(Slot, Slot)> = fleet.net.sky(|sky| {
            paths.iter().copied().filter(|(from, to)| from != to && sky.cuts.insert((*from, *to))).collect()
        });
        fleet.shared.trace.note(format!("cut {how}: {fresh:?}"));
        let longest = if self.whole { 30_000 } else { 12_000 };
        let until = fleet.hand.at() + self.some(200, longest);
        self.later(until, Later::Open(fresh));
    }

    fn isolate(&mut self, fleet: &mut Fleet, victim: Slot) {
        let paths: Vec<(Slot, Slot)> = (0..self.nodes).flat_map(|other| [(victim, other), (other, victim)]).collect();
        self.cut(fleet, &paths, "isolates one node");
    }

    /// In two, or so that one sees both sides which do not see each other.
    fn split(&mut self, fleet: &mut Fleet) {
        let bridge = self.rng.random_bool(0.4).then(|| self.rng.random_range(0..self.nodes));
        let sides: Vec<bool> = (0..self.nodes).map(|_| self.rng.random_bool(0.5)).collect();
        let side = |slot: Slot| sides.get(slot).copied().unwrap_or(false);
        let all = (0..self.nodes).flat_map(|from| (0..self.nodes).map(move |to| (from, to)));
        let spared = |slot: Slot| bridge == Some(slot);
        let apart = |(from, to): &(Slot, Slot)| side(*from) != side(*to) && !spared(*from) && !spared(*to);
        let paths: Vec<(Slot, Slot)> = all.filter(apart).collect();
        self.cut(fleet, &paths, if bridge.is_some() { "except for a bridge node" } else { "in two" });
    }

    fn crash(&mut self, fleet: &mut Fleet, victim: Slot, power: bool) {
        if !fleet.sites.get(victim).is_some_and(Site::is_up) {
            return;
        }
        if power {
            self.lose_power(fleet, victim);
        } else {
            fleet.kill(victim);
            // Every other kill also takes the edge process. The containers keep running either way.
            let edge_survives = self.strikes.is_multiple_of(2);
            fleet.shared.edges.set_running(victim, edge_survives);
            if edge_survives && self.whole {
                fleet.shared.met(reached::EDGE_SURVIVED, victim);
            }
        }
        let until = fleet.hand.at() + self.some(50, 12_000);
        self.later(until, Later::Start(victim));
    }

    /// Several at once, perhaps all of them.
    fn crash_many(&mut self, fleet: &mut Fleet) {
        let power = self.rng.random_bool(0.7);
        let share = if self.rng.random_bool(0.3) { 1.0 } else { 0.5 };
        for slot in 0..self.nodes {
            if self.rng.random_bool(share) {
                self.crash(fleet, slot, power);
            }
        }
    }

    /// The power goes in the middle of a write, soon.
    fn burn(&mut self, fleet: &mut Fleet, victim: Slot) {
        let changes = self.rng.random_range(0..60);
        if let Some(site) = fleet.sites.get(victim).filter(|site| site.is_up() && !site.lied) {
            site.disk.lose_power_after(changes);
            fleet.shared.trace.note(format!("n{victim} will lose power after {changes} disk writes"));
        }
    }

    fn stop(&mut self, fleet: &mut Fleet, victim: Slot) {
        let asleep = self.rng.random_bool(0.4);
        let Some(site) = fleet.sites.get_mut(victim).filter(|site| site.is_up() && !site.frozen) else { return };
        (site.frozen, site.asleep) = (true, asleep);
        fleet.net.freeze(victim, true);
        fleet.shared.edges.set_running(victim, !asleep);
        fleet.shared.trace.note(format!("n{victim} {}", if asleep { "is suspended" } else { "is stopped" }));
        fleet.shared.met(if asleep { reached::SLEPT } else { reached::STOPPED }, victim);
        let longest = if self.whole { 25_000 } else { 8_000 };
        let until = fleet.hand.at() + self.some(100, longest);
        self.later(until, Later::Continue(victim));
    }

    fn starve(&mut self, fleet: &mut Fleet, victim: Slot) {
        let one_in = self.rng.random_range(5..60);
        let Some(site) = fleet.sites.get_mut(victim).filter(|site| site.is_up() && site.starved.is_none()) else {
            return;
        };
        site.starved = Some(one_in);
        fleet.shared.trace.note(format!("n{victim} is starved of CPU"));
        let until = fleet.hand.at() + self.some(1_000, 6_000);
        self.later(until, Later::Feed(victim));
    }

    fn set_clock(&mut self, fleet: &Fleet, victim: Slot) {
        let offset_us = self.rng.random_range(-30..30) * 1_000_000;
        let Some(site) = fleet.sites.get(victim) else { return };
        site.clock.set_offset(offset_us);
        fleet.shared.trace.note(format!("the clock of n{victim} is skewed by {offset_us} us"));
        let until = fleet.hand.at() + self.some(2_000, 20_000);
        self.later(until, Later::SetClock(victim));
    }

    /// A voter is about to leave for a while, where another can vote instead.
    fn leave(&mut self, fleet: &Fleet, victim: Slot) {
        let leaves = self.marked.is_none() && self.nodes > 3 && fleet.is_whole();
        let mut wanted = fleet.shared.wanted.lock();
        let others = wanted.values().any(|one| one.leaving);
        if let Some(one) = wanted.get_mut(&victim).filter(|_| leaves && !others) {
            one.leaving = true;
            fleet.shared.trace.note(format!("n{victim} is about to leave"));
            let until = fleet.hand.at() + self.some(1_000, 10_000);
            self.later(until, Later::Stay(victim));
        }
    }

    /// A record that nobody can read comes to be where the cluster keeps its own things, as a fault of another release would
    /// leave it.
    fn poison(&mut self, fleet: &Fleet, victim: Slot) {
        let Some(process) = fleet.sites.get(victim).and_then(|site| site.process.as_ref()) else { return };
        let (Some(store), Some((resource, namespace, name))) = (process.view.store(), POISONED.choose(&mut self.rng))
        else {
            return;
        };
        fleet.shared.met(reached::POISONED, victim);
        let key = ObjectKey::new(*resource, namespace, name);
        let shared = fleet.shared.clone();
        process.machine.begin(async move {
            let done = store.commit(lies::unreadable(key.clone())).await;
            shared.trace.note(format!("{key} is made unreadable through n{victim}: {}", done.is_ok()));
        });
    }

    fn hand_over(&mut self, fleet: &Fleet) {
        let heirs: Vec<u64> = fleet.shared.wanted.lock().values().map(|one| one.raft_id).collect();
        *fleet.shared.successor.lock() = heirs.get(self.rng.random_range(0..heirs.len().max(1))).copied();
    }
}

pub(super) fn leads(fleet: &Fleet, slot: Slot) -> bool {
    fleet.sites.get(slot).and_then(|site| site.process.as_ref()).is_some_and(|process| process.leads)
}
