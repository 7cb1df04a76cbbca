//! What is taken back, or was put off.

use std::time::Duration;

use rand::RngExt as _;

use super::{Later, Storm};
use crate::cluster::fleet::Fleet;
use crate::cluster::site::{Site, usual};
use crate::mesh::net::Slot;
use crate::mesh::net::weather::Weather;

/// Wait before a disk that is to be replaced is looked at again.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

impl Storm {
    pub(super) fn undo(&mut self, fleet: &mut Fleet, later: Later) -> Result<(), String> {
        match later {
            Later::Calm => self.calm(fleet),
            Later::Open(paths) => open(fleet, &paths),
            Later::Start(slot) => return fleet.boot(slot),
            Later::Continue(slot) => {
                fleet.net.freeze(slot, false);
                let at = fleet.hand.at();
                if let Some(site) = fleet.sites.get_mut(slot).filter(|site| site.frozen) {
                    site.go_on(at);
                    fleet.shared.edges.set_running(slot, true);
                    fleet.shared.trace.note(format!("n{slot} resumes"));
                }
            }
            Later::Feed(slot) => {
                if let Some(site) = fleet.sites.get_mut(slot) {
                    site.starved = None;
                }
            }
            Later::SetClock(slot) => {
                if let Some(site) = fleet.sites.get(slot) {
                    site.clock.set_offset(0);
                }
            }
            Later::Stay(slot) => {
                if let Some(one) = fleet.shared.wanted.lock().get_mut(&slot) {
                    one.leaving = false;
                }
            }
            Later::Mend(slot) => self.mend(fleet, slot),
            Later::Close => self.close(fleet),
            Later::Expose(slot) => {
                if fleet.sites.get(slot).is_some_and(|site| site.lied && site.is_up()) {
                    self.lose_power(fleet, slot);
                    let until = fleet.hand.at() + self.some(50, 4_000);
                    self.later(until, Later::Start(slot));
                    return if self.over { fleet.boot(slot) } else { Ok(()) };
                }
            }
            Later::Replace(slot) => {
                if fleet.sites.get(slot).is_some_and(|site| site.tampered) {
                    self.replace(fleet, slot);
                    return fleet.boot(slot);
                }
            }
            Later::Renew(slot) if fleet.is_whole() => return self.undo(fleet, Later::Replace(slot)),
            Later::Renew(slot) => {
                if !self.over {
                    let again = fleet.hand.at() + AGAIN_AFTER;
                    self.later(again, Later::Renew(slot));
                }
            }
        }
        Ok(())
    }

    fn calm(&mut self, fleet: &Fleet) {
        let slowest = self.rng.random_range(1..10);
        fleet.net.sky(|sky| {
            sky.paths.clear();
            sky.usual =
                Weather { latency: (Duration::from_micros(200), Duration::from_millis(slowest)), ..Weather::CALM };
        });
        fleet.shared.trace.note("the network is reliable again");
    }

    /// The disk is sound from now on. One that lied still lacks what it lost; only its end shows that.
    pub(super) fn mend(&mut self, fleet: &mut Fleet, slot: Slot) {
        if let Some(site) = fleet.sites.get_mut(slot).filter(|site| site.faults != usual()) {
            let lies = site.faults.sync_lies > 0.0;
            if !lies || self.over {
                site.set_faults(usual());
                fleet.shared.trace.note(format!("the disk of n{slot} is healthy"));
            }
        }
        if self.over && !fleet.sites.get(slot).is_some_and(Site::is_up) {
            let soon = fleet.hand.at() + Duration::from_millis(10);
            self.later(soon, Later::Start(slot));
        }
    }
}

pub(super) fn open(fleet: &Fleet, paths: &[(Slot, Slot)]) {
    fleet.net.sky(|sky| {
        paths.iter().for_each(|path| {
            sky.cuts.remove(path);
        });
    });
    fleet.shared.trace.note(format!("open again: {paths:?}"));
}
