//! What a run came to: one that met nothing shows nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use shoal_model::CollectTree as _;

/// The disk of a machine said that it held what it did not.
pub const LIED: &str = "disks-that-lied";
/// A byte of a disk changed.
pub const DAMAGED: &str = "disks-damaged";
/// A store was emptied.
pub const EMPTIED: &str = "stores-emptied";
/// A disk was put back from a copy.
pub const PUT_BACK: &str = "disks-put-back";
/// A process was stopped, and went on.
pub const STOPPED: &str = "processes-stopped";
/// A machine slept.
pub const SLEPT: &str = "machines-asleep";
/// A node sent what it had no right to.
pub const LIES: &str = "lies";
/// A record became unreadable.
pub const POISONED: &str = "records-poisoned";
/// A user deleted what the cluster keeps in `kube-system`.
pub const DELETED: &str = "system-objects-deleted";
/// The voters changed.
pub const VOTERS: &str = "changes-of-voters";
/// History was given up.
pub const COMPACTED: &str = "compactions";
/// A node was declared dead.
pub const DECLARED: &str = "nodes-declared-dead";
/// A pod that must not run twice ran on while its node's process was gone or stood still.
pub const ALONE: &str = "pods-without-their-node";
/// Such a pod was ended by whoever holds it, in time.
pub const ENDED: &str = "pods-ended-in-time";
/// A pod that must not run twice came to another machine.
pub const MOVED: &str = "pods-moved";
/// A volume was unstaged on one machine and then written on another.
pub const REATTACHED: &str = "volumes-moved";
/// A volume was written on a machine while a dead one still had it staged.
pub const FORCED: &str = "volumes-detached-by-force";
/// The data of a volume went after its claim.
pub const RECLAIMED: &str = "volumes-reclaimed";
/// The data of a volume outlived its claim under `Retain`.
pub const RETAINED: &str = "volumes-retained";
/// A worker's copy was compared while it had a Secret.
pub const COPIES: &str = "copies-with-secrets";
/// A worker took the place of a replica, whose node became a worker.
pub const ROLES: &str = "roles-swapped";
/// A Deployment pod of a dead machine was replaced in time.
pub const REPLACED: &str = "deployment-pods-replaced";
/// A panic was injected into a task.
pub const PANICS: &str = "task-panics";
/// Only the node process was killed; its edge process kept answering.
pub const EDGE_SURVIVED: &str = "edges-without-their-node";

/// What runs with workers may meet.
pub const OF_WORKERS: &[&str] = &[DECLARED, MOVED, COPIES, ROLES];
/// What runs with volumes may meet.
pub const OF_STORAGE: &[&str] = &[DECLARED, REATTACHED, FORCED, RECLAIMED, RETAINED];
/// What runs of stores may meet.
pub const OF_STORES: &[&str] = &[LIED, DAMAGED, EMPTIED, PUT_BACK, STOPPED, SLEPT, VOTERS, COMPACTED];
/// What runs of whole nodes may meet besides.
pub const OF_NODES: &[&str] = &[DECLARED, ALONE, ENDED, MOVED, LIES, POISONED, DELETED, EDGE_SURVIVED];

/// What can be met, each with what distinguishes one time from another.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Reached(BTreeMap<&'static str, BTreeSet<String>>);

impl Reached {
    /// These can be met, and none has been yet.
    pub fn of(names: &[&'static str]) -> Self {
        Self(names.iter().map(|name| (*name, BTreeSet::new())).collect_tree())
    }

    /// It was met, this time as `which`; the same one again counts no more.
    pub fn note(&mut self, name: &'static str, which: impl Into<String>) {
        self.0.entry(name).or_default().insert(which.into());
    }

    /// How often it was met.
    pub fn count(&self, name: &str) -> usize {
        self.0.get(name).map_or(0, BTreeSet::len)
    }
}

/// `declared-dead=2 moved=0`: what `scripts/simulate` adds up over all runs of a scenario.
impl fmt::Display for Reached {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (nth, (name, times)) in self.0.iter().enumerate() {
            write!(out, "{}{name}={}", if nth == 0 { "" } else { " " }, times.len())?;
        }
        Ok(())
    }
}
