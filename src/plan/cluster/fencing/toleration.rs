//! How long a pod may stay on a node with a `NoExecute` taint.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, Taint};

use super::{LEAST_TOLERATION, MOST_TOLERATION, UNREACHABLE, extension};
use crate::node_match::tolerates;
use crate::readiness;
use shoal_kube::object::Object;
use shoal_model::Timestamp;

/// How long the pod may still stay under one taint; `None`: for ever. It counts from when both were there.
///
/// Whoever wrote the taint may have another time than this node. Where that matters, as for a pod that must not run
/// twice, `declared_for` counts too: see [`Snapshot::declared_for`].
pub fn left_under(
    object: &Object,
    pod: &Pod,
    taint: &Taint,
    declared_for: Duration,
    now: Timestamp,
) -> Option<Duration> {
    let scheduled = readiness::condition(pod, "PodScheduled").filter(|one| one.status == "True");
    let times = [
        taint.time_added.as_ref(),
        object.meta.creation_timestamp.as_ref(),
        scheduled.and_then(|condition| condition.last_transition_time.as_ref()),
    ];
    let since = times.into_iter().flatten().map(|time| Timestamp::from(time.0)).max().unwrap_or(now);
    let patience = patience(object, pod, taint)?;
    let left = patience.saturating_sub(now.since(since));
    if !is_fenced(object, taint) {
        return Some(left);
    }
    let stopped_after = patience.min(MOST_TOLERATION) + extension::of(pod);
    Some(left.max(stopped_after.saturating_sub(declared_for)))
}

/// How long the pod tolerates the taint in all, by the first of its tolerations that does; `None`: for ever. One that must
/// not run twice stays on an unreachable node for as long as that needs to stop it.
pub fn patience(object: &Object, pod: &Pod, taint: &Taint) -> Option<Duration> {
    let tolerations = pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default();
    let seconds = match tolerations.iter().find(|toleration| tolerates(toleration, taint)) {
        Some(toleration) => toleration.toleration_seconds?,
        None => 0,
    };
    let own = Duration::from_secs(u64::try_from(seconds).unwrap_or(0));
    Some(if is_fenced(object, taint) { own.max(LEAST_TOLERATION) } else { own })
}

fn is_fenced(object: &Object, taint: &Taint) -> bool {
    taint.key == UNREACHABLE && super::is_fenced(object)
}
