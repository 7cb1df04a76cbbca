//! Whether a history is one that a correct cluster may have: pure, and the same for every run.
//!
//! `model` knows what an object may be after what its one writer did, `objects` holds requests and the end against it,
//! `revisions` their order, `watches` what watchers saw, `workloads` what applications saw, `cluster` everything else.

mod cluster;
mod model;
mod objects;
mod revisions;
#[cfg(test)]
mod tests;
mod watches;
pub mod workloads;

use serde::Serialize;

use super::history::ChaosHistory;

/// Breaches of one check that are told; the others are only counted.
pub const MAX_TOLD: usize = 20;

/// What a check found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Verdict {
    /// What must hold, as a sentence.
    pub name: &'static str,
    /// Whether a run may have nothing for it to look at.
    #[serde(skip)]
    pub optional: bool,
    /// How many things were looked at.
    pub examined: usize,
    /// How many of them break it.
    pub breaches: usize,
    /// The first of those.
    pub told: Vec<String>,
}

impl Verdict {
    /// A check that has looked at nothing yet.
    pub fn new(name: &'static str) -> Self {
        Self { name, optional: false, examined: 0, breaches: 0, told: Vec::new() }
    }

    /// A check of what not every run has.
    pub fn where_any(name: &'static str) -> Self {
        Self { optional: true, ..Self::new(name) }
    }

    /// Whether it holds: one that has looked at nothing shows nothing.
    pub fn holds(&self) -> bool {
        self.breaches == 0 && (self.examined > 0 || self.optional)
    }

    /// Notes a breach.
    pub fn breach(&mut self, told: impl FnOnce() -> String) {
        self.breaches += 1;
        if self.told.len() < MAX_TOLD {
            self.told.push(told());
        }
    }

    /// Looks at one more thing, which must hold.
    pub fn demand(&mut self, holds: bool, told: impl FnOnce() -> String) {
        self.examined += 1;
        if !holds {
            self.breach(told);
        }
    }
}

/// All checks, in the order of a report; `faults`: whether the run should have had some.
pub fn all(history: &ChaosHistory, faults: bool) -> Vec<Verdict> {
    let mut verdicts = vec![cluster::served(history)];
    verdicts.extend(objects::verdicts(history));
    verdicts.extend(revisions::verdicts(history));
    verdicts.extend(watches::verdicts(history));
    verdicts.extend(history.workloads.iter().flat_map(|seen| workloads::verdicts(seen, &history.faults)));
    verdicts.extend([
        cluster::leaders_follow_each_other(history),
        cluster::only_cut_off_nodes_are_stale(history),
        cluster::deployments_converge(history),
        cluster::services_lose_nothing(history),
        cluster::heals(history),
        cluster::nothing_ends_by_itself(history),
        cluster::damage_is_mended(history),
        Verdict { optional: !faults, ..cluster::faults_were_carried_out(history) },
    ]);
    verdicts
}
