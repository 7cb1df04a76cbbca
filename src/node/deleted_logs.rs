//! The retained logs of deleted pods: their records, the requests that read them, and which of them to drop.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use shoal_model::inline::InlineText;
pub use shoal_model::well_known::ALL_PODS;
use shoal_model::{SharedSort as _, Timestamp};

/// The node page. A [`DeletedLogRequest`] in JSON follows it.
pub const PAGE_PREFIX: &str = "shoal/deleted-logs/";
/// Maximum number of pods whose logs a node retains.
pub const MAX_PODS: u64 = 1024;
/// Maximum number of labels in a record.
pub const MAX_LABELS: usize = 32;

/// The limits of one node. If either is zero, nothing is retained.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogRetention {
    /// Counted from the deletion of the pod.
    pub keep: Duration,
    /// For all pods together.
    pub max_bytes: u64,
}

/// A pod whose logs are retained. It is stored on the node's disk, so a new field needs a default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeletedPod {
    pub namespace: String,
    /// Distinguishes the namespace from a later one of the same name.
    pub namespace_uid: String,
    pub name: String,
    pub uid: String,
    /// As of the pod's start.
    pub labels: BTreeMap<String, String>,
    /// The container that is read if a request names none; empty if the pod has several.
    pub default_container: String,
    /// The instances of each container that have a log, in ascending order.
    pub attempts: BTreeMap<String, Vec<u32>>,
    /// While the pod runs, the time at which the record was written.
    pub deleted_at: Timestamp,
    /// The disk space of the logs.
    pub bytes: u64,
}

/// The part of a [`DeletedPod`] that its node keeps in memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletedPodSummary {
    pub namespace: InlineText<31>,
    pub namespace_uid: InlineText<39>,
    pub name: InlineText<63>,
    pub uid: InlineText<39>,
    pub deleted_at: Timestamp,
    pub bytes: u64,
}

/// A request of the API server to a node, after authorization for `namespace_uid` and `name`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeletedLogRequest {
    pub namespace_uid: String,
    /// A pod's name, or [`ALL_PODS`].
    pub name: String,
    /// Empty for every pod of that name.
    pub uid: String,
    pub label_selector: String,
    /// `None` requests the matching records as a JSON array, newest first.
    pub read: Option<DeletedLogRead>,
}

/// The part of a pod's logs to read. The fields are those of `PodLogOptions`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeletedLogRead {
    pub container: Option<String>,
    pub previous: bool,
    pub timestamps: bool,
    pub tail_lines: Option<u64>,
    pub since: Option<Timestamp>,
    pub limit_bytes: Option<u64>,
}

impl LogRetention {
    /// Whether any log is retained.
    pub fn is_enabled(self) -> bool {
        !self.keep.is_zero() && self.max_bytes > 0
    }

    /// Whether the pod's logs are too old, or too large on their own.
    pub fn excludes(self, pod: &DeletedPodSummary, now: Timestamp) -> bool {
        !self.is_enabled() || now.since(pod.deleted_at) >= self.keep || pod.bytes > self.max_bytes
    }

    /// The UIDs of the pods to drop. The namespace that uses the most space loses its oldest pod first, so that one
    /// namespace cannot displace the logs of the others.
    pub fn surplus<'a>(self, pods: impl Iterator<Item = &'a DeletedPodSummary>, now: Timestamp) -> Vec<String> {
        // A minimum charge makes one budget limit both the bytes and the number of pods.
        let charge = |pod: &DeletedPodSummary| pod.bytes.max(self.max_bytes.div_ceil(MAX_PODS));
        let (mut dropped, mut kept): (Vec<_>, Vec<_>) = pods.partition(|pod| self.excludes(pod, now));
        kept.shared_sort_by_key(|pod| Reverse(pod.deleted_at));
        let mut namespaces: BTreeMap<&str, (u64, Vec<&DeletedPodSummary>)> = BTreeMap::new();
        for pod in kept {
            let (bytes, pods) = namespaces.entry(&pod.namespace).or_default();
            *bytes += charge(pod);
            pods.push(pod);
        }
        let mut total: u64 = namespaces.values().map(|(bytes, _)| bytes).sum();
        while total > self.max_bytes
            && let Some((bytes, pods)) = namespaces
                .values_mut()
                .max_by_key(|(bytes, pods)| (*bytes, Reverse(pods.last().map(|oldest| oldest.deleted_at))))
            && let Some(oldest) = pods.pop()
        {
            *bytes -= charge(oldest);
            total -= charge(oldest);
            dropped.push(oldest);
        }
        dropped.into_iter().map(|pod| pod.uid.to_string()).collect()
    }
}

impl DeletedLogRequest {
    /// Whether the request names `pod`, apart from its label selector.
    pub fn names(&self, pod: &DeletedPodSummary) -> bool {
        pod.namespace_uid == self.namespace_uid
            && (pod.name == self.name || (self.name == ALL_PODS && self.read.is_none()))
            && (self.uid.is_empty() || pod.uid == self.uid)
    }
}

impl DeletedPod {
    pub fn summary(&self) -> DeletedPodSummary {
        DeletedPodSummary {
            namespace: self.namespace.as_str().into(),
            namespace_uid: self.namespace_uid.as_str().into(),
            name: self.name.as_str().into(),
            uid: self.uid.as_str().into(),
            deleted_at: self.deleted_at,
            bytes: self.bytes,
        }
    }

    /// The container and the instance that `read` selects.
    ///
    /// # Errors
    /// The message for the client if there is no such log.
    pub fn select<'a>(&'a self, read: &'a DeletedLogRead) -> Result<(&'a str, u32), String> {
        let container = read.container.as_deref().unwrap_or(&self.default_container);
        let pod = &self.name;
        let Some(attempts) = self.attempts.get(container) else {
            let names = self.attempts.keys().map(String::as_str).collect::<Vec<_>>().join(" ");
            return Err(match container {
                "" => format!("a container name must be specified for pod {pod}, choose one of: [{names}]"),
                _ => format!("container {container} of the deleted pod {pod} has no log, choose one of: [{names}]"),
            });
        };
        let attempt = attempts.iter().rev().nth(usize::from(read.previous));
        let attempt =
            attempt.ok_or_else(|| format!("previous terminated container {container:?} in pod {pod:?} not found"))?;
        Ok((container, *attempt))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETENTION: LogRetention = LogRetention { keep: Duration::from_secs(100), max_bytes: 10 * MAX_PODS };

    fn pod(uid: &str, namespace: &str, second: i64, bytes: u64) -> DeletedPodSummary {
        let deleted_at = Timestamp(second * 1_000_000);
        DeletedPod { uid: uid.into(), namespace: namespace.into(), deleted_at, bytes, ..DeletedPod::default() }
            .summary()
    }

    #[test]
    fn deleted_logs_are_dropped_by_age_and_from_the_largest_namespace() {
        for (pods, expected) in [
            (vec![pod("old", "a", 0, 1), pod("new", "a", 1, 1)], vec!["old"]),
            (vec![pod("small", "a", 1, 1), pod("huge", "a", 2, 20_000)], vec!["huge"]),
            (vec![pod("quiet", "a", 1, 2_000), pod("b1", "b", 2, 5_000), pod("b2", "b", 3, 5_000)], vec!["b1"]),
        ] {
            assert_eq!(RETENTION.surplus(pods.iter(), Timestamp(100_000_000)), expected);
        }
    }

    #[test]
    fn deleted_logs_are_limited_in_number() {
        let pods: Vec<_> = (0..MAX_PODS + 3).map(|number| pod(&number.to_string(), "a", 1, 0)).collect();
        assert_eq!(RETENTION.surplus(pods.iter(), Timestamp(0)).len(), 3);
    }

    #[test]
    fn deleted_logs_match_only_the_authorized_namespace_and_name() {
        let pod = DeletedPodSummary { namespace_uid: "n1".into(), name: "web".into(), ..pod("u", "a", 0, 0) };
        for (namespace_uid, name, uid, reads, expected) in [
            ("n1", "web", "", true, true),
            ("n2", "web", "u", true, false),
            ("n1", "db", "u", true, false),
            ("n1", "web", "other", true, false),
            ("n1", ALL_PODS, "", false, true),
            ("n1", ALL_PODS, "u", true, false),
        ] {
            let request = DeletedLogRequest {
                namespace_uid: namespace_uid.into(),
                name: name.into(),
                uid: uid.into(),
                read: reads.then(DeletedLogRead::default),
                ..DeletedLogRequest::default()
            };
            assert_eq!(request.names(&pod), expected, "{request:?}");
        }
    }
}
