//! Decides which static pods run as their files change.
//!
//! A pod stops only if its file holds another valid pod, or has been missing for [`MISSING_GRACE`]. Its successor
//! starts after it has terminated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{SEEN, StaticPod};
use crate::write::set_at;
use shoal_kube::json::text;
use shoal_kube::managed::merge_own;
use shoal_model::{CollectTree as _, Timestamp};

/// How long a file may be missing. Editors and deployment tools remove a file before they write it again.
pub const MISSING_GRACE: Duration = Duration::from_secs(10);

/// The content of a file of the directory.
#[derive(Debug, Clone, PartialEq)]
pub enum FileState {
    /// It has changed too recently to be read.
    Changing,
    /// It cannot be used, for this reason.
    Invalid(String),
    Valid(Arc<StaticPod>),
}

/// The static pods of a node. The node stores this as JSON, so later releases may only add optional fields.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct StaticPodSet {
    /// The last valid content of each file. No two have the same namespace and name.
    files: BTreeMap<String, StaticPod>,
    /// The pods on the node with their statuses, by UID. No two have the same namespace and name.
    running: BTreeMap<String, StaticPod>,
    /// When each of `files` was first found missing, on the clock of [`Self::observe`].
    #[serde(skip)]
    missing_since: BTreeMap<String, Duration>,
}

/// The result of [`StaticPodSet::observe`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Observation {
    pub has_changed: bool,
    /// Why files are not used.
    pub problems: BTreeSet<String>,
}

impl StaticPodSet {
    /// The pods on the node, including terminating ones.
    pub fn pods(&self) -> impl Iterator<Item = &StaticPod> {
        self.running.values()
    }

    /// Prepares a stored set after a start of the node. `has_containers` has the UIDs with a running container.
    ///
    /// A pod whose file was removed meanwhile gets no grace unless it is running. A pod that the node itself failed,
    /// as at a shutdown of the host, is replaced, because no controller does that.
    pub fn recover(&mut self, is_listed: impl Fn(&str) -> bool, has_containers: &BTreeSet<String>, now: Timestamp) {
        self.files.retain(|name, pod| is_listed(name) || has_containers.contains(pod.uid()));
        for pod in self.running.values_mut() {
            if !matches!(text(&pod.0, "/status/reason"), "" | "DeadlineExceeded") {
                terminate(pod, now);
            }
        }
    }

    /// Takes in a listing of the directory. `elapsed` is a monotonic time. Call [`Self::advance`] afterwards.
    pub fn observe(&mut self, listing: &BTreeMap<String, FileState>, elapsed: Duration) -> Observation {
        let mut seen = Observation::default();
        self.missing_since.retain(|name, _| !listing.contains_key(name) && self.files.contains_key(name));
        self.files.retain(|name, _| {
            let is_kept = listing.contains_key(name)
                || elapsed < *self.missing_since.entry(name.clone()).or_insert(elapsed) + MISSING_GRACE;
            seen.has_changed |= !is_kept;
            is_kept
        });
        for (name, state) in listing {
            match state {
                FileState::Changing => {}
                FileState::Invalid(problem) => drop(seen.problems.insert(problem.clone())),
                FileState::Valid(pod) => match self.accept(name, pod, listing) {
                    Ok(has_changed) => seen.has_changed |= has_changed,
                    Err(problem) => drop(seen.problems.insert(problem)),
                },
            }
        }
        seen
    }

    /// Notes that the directory cannot be listed. That time does not count toward [`MISSING_GRACE`].
    pub fn observe_failure(&mut self) {
        self.missing_since.clear();
    }

    /// Terminates the pods that no file defines, and adds those whose name is free. Returns whether it did either.
    pub fn advance(&mut self, now: Timestamp) -> bool {
        let mut has_changed = false;
        let defined: BTreeSet<&str> = self.files.values().map(StaticPod::uid).collect_tree();
        for pod in self.running.values_mut().filter(|pod| !pod.is_terminating() && !defined.contains(pod.uid())) {
            terminate(pod, now);
            has_changed = true;
        }
        let taken: BTreeSet<_> = self.running.values().map(StaticPod::key).collect_tree();
        for defined in self.files.values().filter(|pod| !taken.contains(&pod.key())) {
            let mut pod = defined.clone();
            set_at(&mut pod.0, &["metadata", "creationTimestamp"], now.rfc3339());
            set_at(&mut pod.0, &["metadata", "annotations", SEEN], now.rfc3339_nano());
            set_at(&mut pod.0, &["status"], json!({ "phase": "Pending" }));
            self.running.insert(defined.uid().to_owned(), pod);
            has_changed = true;
        }
        has_changed
    }

    /// Merges the node's status update into the pod called `namespace` and `name`. Returns false if there is none.
    pub fn apply_status(&mut self, namespace: &str, name: &str, update: &Value) -> bool {
        let is_named = |pod: &&mut StaticPod| {
            text(&pod.0, "/metadata/name") == name && text(&pod.0, "/metadata/namespace") == namespace
        };
        self.running.values_mut().find(is_named).map(|pod| merge_own(&mut pod.0, update)).is_some()
    }

    /// Forgets a terminating pod of which nothing is left on the node. Returns whether `uid` was one.
    pub fn remove(&mut self, uid: &str) -> bool {
        self.running.get(uid).is_some_and(StaticPod::is_terminating) && self.running.remove(uid).is_some()
    }

    /// Returns whether the file's content is new. The file that defines a name first keeps it while it exists.
    fn accept(&mut self, name: &str, pod: &StaticPod, listing: &BTreeMap<String, FileState>) -> Result<bool, String> {
        if self.files.get(name).is_some_and(|known| known.uid() == pod.uid()) {
            return Ok(false);
        }
        let key = pod.key();
        if let Some((other, known)) = self.files.iter().find(|(other, known)| *other != name && known.key() == key) {
            let is_renamed = known.uid() == pod.uid() && !listing.contains_key(other);
            if !is_renamed {
                return Err(format!("{name}: the file {other} already defines the pod {}/{}", key.namespace, key.name));
            }
            let other = other.clone();
            self.files.remove(&other);
        }
        self.files.insert(name.to_owned(), pod.clone());
        Ok(true)
    }
}

fn terminate(pod: &mut StaticPod, now: Timestamp) {
    set_at(&mut pod.0, &["metadata", "deletionTimestamp"], now.rfc3339());
}
