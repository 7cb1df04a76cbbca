//! The time after which a scale to zero must stop no pod, because the nodes may have reopened the Services.
//!
//! A write can be committed long after it was planned, as when a quorum returns. The controllers that delete pods
//! therefore check the deadline, and leave the pods running until the sleep planner has restored the replicas.

use shoal_kube::json::number;
use shoal_kube::object::Object;
use shoal_model::Timestamp;
use shoal_plan::net::hold::ASLEEP_ANNOTATION;
pub use shoal_plan::net::hold::SLEEP_DEADLINE;
use shoal_plan::{Snapshot, select};

pub(super) fn read(workload: &Object) -> Option<Timestamp> {
    Timestamp::parse(select::annotation(workload, SLEEP_DEADLINE)?)
}

/// Whether a workload was put to sleep, and the time for stopping its pods is over.
pub fn is_missed(workload: &Object, now: Timestamp) -> bool {
    has_passed(workload, now) && select::annotation(workload, ASLEEP_ANNOTATION).is_some()
}

/// The same for a ReplicaSet. Its zero stays invalid until the Deployment controller has seen the restored replicas.
pub fn is_missed_by_owner(set: &Object, snapshot: &Snapshot, now: Timestamp) -> bool {
    let mut owners = set.owner_uids().filter_map(|uid| snapshot.by_uid(uid));
    owners.any(|owner| is_missed(owner, now) || has_passed(owner, now) && !is_observed(owner))
}

/// Whether the workload's controller has acted on its current spec.
pub(super) fn is_observed(workload: &Object) -> bool {
    workload.value().is_ok_and(|body| Some(number(&body, "/status/observedGeneration")) >= workload.meta.generation)
}

fn has_passed(workload: &Object, now: Timestamp) -> bool {
    read(workload).is_some_and(|deadline| deadline <= now)
}
