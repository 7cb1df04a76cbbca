//! Ground truth about which nodes are live and reachable from a working quorum, and since when.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::fleet::Fleet;
use crate::cluster::site::{Site, usual};
use crate::mesh::net::Slot;
use crate::mesh::net::weather::Sky;
use crate::mesh::time::SimTime;

/// A cluster that commits nothing for this long has no working quorum. Simulated clients write several times a second.
const STALLED_AFTER: Duration = Duration::from_secs(3);

/// Since when each node has been live and reachable without interruption.
#[derive(Default)]
pub struct Reachability {
    since: BTreeMap<Slot, SimTime>,
    last_commit: SimTime,
}

impl Reachability {
    /// Samples the fleet. `committed` is whether the log has advanced since the last sample.
    pub fn update(&mut self, fleet: &Fleet, committed: bool) {
        let now = fleet.hand.at();
        if committed {
            self.last_commit = now;
        }
        let has_quorum = now.saturating_sub(self.last_commit) < STALLED_AFTER;
        let sole_voter = fleet.sites.iter().find(|site| site.store().is_some_and(|store| store.is_sole_voter()));
        let (sole_voter, machines) = (sole_voter.map(|site| site.slot), fleet.sites.len());
        for site in &fleet.sites {
            if has_quorum && is_live(site) && fleet.net.sky(|sky| is_connected(sky, site.slot, machines, sole_voter)) {
                self.since.entry(site.slot).or_insert(now);
            } else {
                self.since.remove(&site.slot);
            }
        }
    }

    /// How long the node has been live and reachable; zero if it is not.
    pub fn duration(&self, slot: Slot, now: SimTime) -> Duration {
        self.since.get(&slot).map_or(Duration::ZERO, |since| now.saturating_sub(*since))
    }
}

fn is_live(site: &Site) -> bool {
    site.node().is_some() && !site.frozen && site.starved.is_none() && site.faults == usual()
}

/// Whether the network loses no packets and connects `slot` to every machine that is not completely isolated.
/// Any other cut may separate a node from the leader, so no node counts as connected during one. So does the isolation
/// of the only voter, which keeps committing.
fn is_connected(sky: &Sky, slot: Slot, machines: usize, sole_voter: Option<Slot>) -> bool {
    let is_isolated =
        |one: Slot| (0..machines).all(|other| other == one || !(sky.is_open(one, other) || sky.is_open(other, one)));
    let is_lossless = sky.usual.loss <= 0.0 && sky.paths.is_empty();
    let is_cut_off = is_isolated(slot) || sole_voter.is_some_and(is_isolated);
    is_lossless && !is_cut_off && sky.cuts.iter().all(|(from, to)| is_isolated(*from) || is_isolated(*to))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST_IS_ISOLATED: [(Slot, Slot); 4] = [(0, 1), (1, 0), (0, 2), (2, 0)];

    fn connected(cuts: &[(Slot, Slot)], sole_voter: Option<Slot>) -> Vec<Slot> {
        let sky = Sky { cuts: cuts.iter().copied().collect(), ..Sky::default() };
        (0..3).filter(|slot| is_connected(&sky, *slot, 3, sole_voter)).collect()
    }

    #[test]
    fn only_a_complete_isolation_leaves_the_other_nodes_connected() {
        assert_eq!(connected(&[], None), [0, 1, 2]);
        assert_eq!(connected(&FIRST_IS_ISOLATED, None), [1, 2]);
        assert!(connected(&[(0, 1)], None).is_empty());
    }

    #[test]
    fn no_node_is_connected_while_the_only_voter_is_isolated() {
        assert!(connected(&FIRST_IS_ISOLATED, Some(0)).is_empty());
        assert_eq!(connected(&FIRST_IS_ISOLATED, Some(1)), [1, 2]);
    }
}
