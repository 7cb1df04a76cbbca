//! A job's status: what every controller of jobs, Shoal's or another, must keep to.

use std::collections::BTreeSet;

use super::{indexes, is_indexed};
use crate::validate::amounts;
use crate::validate::causes::Causes;
use crate::validate::field::Field;

const MET: &str = "SuccessCriteriaMet";
const EXCLUSIVE: [(&str, &str); 4] =
    [("Complete", "Failed"), ("Complete", "FailureTarget"), (MET, "Failed"), (MET, "FailureTarget")];
/// Each end, and the condition that announces it.
const ENDS: [(&str, &str); 2] = [("Failed", "FailureTarget"), ("Complete", MET)];

/// A write of the status. Faults that the stored one has already hold nothing up.
pub fn change(old: &Field, new: &Field, found: &mut Causes) {
    let mut new_faults = faults(new);
    if !new_faults.is_empty() {
        new_faults.forget(&faults(old).into_vec());
    }
    found.append(new_faults);
    let (before, after, spec) = (old.get("status"), new.get("status"), new.get("spec"));
    let is_lost = |kind: &str| holds(&before, kind) && !holds(&after, kind);
    for kind in ["Failed", "Complete", "FailureTarget", MET].into_iter().filter(|kind| is_lost(kind)) {
        let which = if kind == MET { "the" } else { "the terminal" };
        found.invalid_unshown(&after.get("conditions"), &format!("cannot disable {which} {kind}=True condition"));
    }
    // An indexed job that is scaled down loses successes.
    for name in ["failed", "succeeded"].into_iter().filter(|name| *name == "failed" || !is_indexed(&spec)) {
        if count(&after, name) < count(&before, name) {
            found.invalid_as(&after.get(name), count(&after, name), &format!("cannot decrease the {name} counter"));
        }
    }
    let (ended, ends) = (before.get("completionTime"), after.get("completionTime"));
    if ended.is_set() && ends.is_set() {
        amounts::immutable(&ended, &ends, found);
    }
    let (started, starts) = (before.get("startTime"), after.get("startTime"));
    if started.is_set() && started.value() != starts.value() && !spec.get("suspend").is_true() && !is_lost("Suspended")
    {
        found.invalid_whole(&starts, "field is immutable for unsuspended job once set");
    }
}

fn faults(job: &Field) -> Causes {
    let (spec, status, mut found) = (job.get("spec"), job.get("status"), Causes::default());
    let (uncounted, conditions, mut seen) =
        (status.get("uncountedTerminatedPods"), status.get("conditions"), BTreeSet::new());
    for uid in uncounted.get("succeeded").items().chain(uncounted.get("failed").items()) {
        if uid.is_empty() {
            found.invalid(&uid, "must not be empty");
        } else if !seen.insert(uid.text()) {
            found.duplicate(&uid);
        }
    }
    for (one, other) in EXCLUSIVE.iter().filter(|(one, other)| holds(&status, one) && holds(&status, other)) {
        found.invalid_unshown(&conditions, &format!("cannot set {one}=True and {other}=true conditions"));
    }
    completion_time(&status, &mut found);
    for (end, target) in ENDS.iter().filter(|(end, target)| holds(&status, end) && !holds(&status, target)) {
        found.invalid_unshown(
            &conditions,
            &format!("cannot set {end}=True condition without the {target}=true condition"),
        );
    }
    if ENDS.iter().any(|(end, _)| holds(&status, end)) {
        finished(&spec, &status, &mut found);
    }
    index_lists(&spec, &status, &mut found);
    if status.get("ready").int() > Some(count(&status, "active")) {
        found.invalid(&status.get("ready"), "cannot set more ready pods than active");
    }
    found
}

fn completion_time(status: &Field, found: &mut Causes) {
    let time = status.get("completionTime");
    match (time.is_set(), holds(status, "Complete")) {
        (true, false) => found.invalid(&time, "cannot set completionTime when there is no Complete=True condition"),
        (false, true) => found.required(&time, "completionTime is required for Complete jobs"),
        _ => {}
    }
    // Canonical times are ordered as their texts are.
    if time.is_set() && time.text() < status.get("startTime").text() {
        found.invalid(&time, "must be equal to or after `startTime`");
    }
}

fn finished(spec: &Field, status: &Field, found: &mut Causes) {
    for name in ["active", "terminating"].into_iter().filter(|name| count(status, name) > 0) {
        found.invalid(&status.get(name), &format!("{name}>0 is invalid for finished job"));
    }
    let (start, uncounted) = (status.get("startTime"), status.get("uncountedTerminatedPods"));
    let never_ran = spec.get("suspend").is_true() && spec.get("completions").int() == Some(0);
    if !start.is_set() && !never_ran {
        found.required(&start, "startTime is required for finished job");
    }
    if !uncounted.is_empty() {
        found.invalid(&uncounted, "must be empty for finished job");
    }
}

fn index_lists(spec: &Field, status: &Field, found: &mut Causes) {
    let (completed, failed, per_index) =
        (status.get("completedIndexes"), status.get("failedIndexes"), spec.get("backoffLimitPerIndex").is_set());
    for name in ["completedIndexes"].into_iter().chain(per_index.then_some("failedIndexes")) {
        if let Some(Err(why)) = spec.get("completions").int().map(|all| indexes(status.get(name).text(), all)) {
            found.invalid(&status.get(name), &format!("error parsing {name}: {why}"));
        }
    }
    if !completed.is_empty() && !is_indexed(spec) {
        found.invalid(&completed, "cannot set non-empty completedIndexes when non-indexed completion mode");
    }
    if failed.is_set() && !per_index {
        found.invalid(&failed, "cannot set non-null failedIndexes when backoffLimitPerIndex is null");
    }
}

fn holds(status: &Field, kind: &str) -> bool {
    status.get("conditions").items().any(|one| one.get("type").text() == kind && one.get("status").text() == "True")
}

fn count(status: &Field, name: &str) -> i64 {
    status.get(name).int().unwrap_or(0)
}
