//! The pod's status as Kubernetes reports it, from what is known.
//!
//! Rooms: `containers` their statuses, `phase` what they add up to, `conditions` the rest.

mod conditions;
mod containers;
mod phase;

use std::net::IpAddr;

use k8s_openapi::api::core::v1::{HostIP, Pod, PodIP, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Map, Value};

use super::disk::EVICTED;
use super::ending;
use super::observed::Observed;
use super::shutdown::{TERMINATED, TERMINATED_MESSAGE};
use shoal_model::{CollectTree as _, Timestamp};

/// Reason of a pod that ran for longer than it may.
const DEADLINE_REASON: &str = "DeadlineExceeded";
/// Its message.
const DEADLINE_MESSAGE: &str = "Pod was active on the node longer than the specified deadline";

/// The fields of a pod's status that its node says, besides conditions.
const FIELDS: &[&str] = &[
    "allocatedResources",
    "containerStatuses",
    "ephemeralContainerStatuses",
    "hostIP",
    "hostIPs",
    "initContainerStatuses",
    "message",
    "observedGeneration",
    "phase",
    "podIP",
    "podIPs",
    "qosClass",
    "reason",
    "resources",
    "startTime",
];

/// What the node applies of a status: its own fields, null where it has nothing to say, and its own conditions.
///
/// # Errors
/// Where the status has no JSON form.
pub fn configuration(status: &PodStatus) -> Result<Value, serde_json::Error> {
    let mut all = serde_json::to_value(status)?;
    let mut take = |name: &str| all.get_mut(name).map(Value::take).unwrap_or_default();
    let mut said: Map<String, Value> = FIELDS.iter().map(|&name| (name.to_owned(), take(name))).collect_tree();
    if let Value::Array(mut own) = take("conditions") {
        own.retain(conditions::is_own);
        for name in conditions::RESIZE {
            let is_absent = own.iter().all(|one| shoal_kube::json::text(one, "/type") != name);
            if is_absent && super::resize::state::may_be_resized(status.observed_generation) {
                // A null status removes the condition.
                own.push(serde_json::json!({ "type": name, "status": null }));
            }
        }
        said.insert("conditions".into(), own.into());
    }
    Ok(said.into())
}

/// `name_namespace(uid)`, as messages name a pod.
pub fn printed_name(pod: &Pod) -> String {
    let meta = &pod.metadata;
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    format!("{}_{}({})", text(&meta.name), text(&meta.namespace), text(&meta.uid))
}

/// A point in time as objects carry it.
pub fn time(at: Timestamp) -> Time {
    Time(at.whole_seconds().jiff())
}

/// Whether the reported phase is final: it is kept whatever happens to the containers.
pub fn is_terminal(pod: &Pod, observed: &Observed) -> bool {
    base(pod, observed).is_some_and(has_final_phase)
}

/// Copies the final phase of `stored`, with its reason and message, into a status that is about to replace it.
pub fn retain_final_phase(status: &mut PodStatus, stored: &PodStatus) {
    if has_final_phase(stored) && status.phase != stored.phase {
        status.phase.clone_from(&stored.phase);
        status.reason.clone_from(&stored.reason);
        status.message.clone_from(&stored.message);
    }
}

fn has_final_phase(status: &PodStatus) -> bool {
    matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"))
}

/// The status that the next report starts from. A final phase that another client wrote overrides the node's last report.
fn base<'a>(pod: &'a Pod, observed: &'a Observed) -> Option<&'a PodStatus> {
    match (pod.status.as_ref(), observed.reported.as_ref()) {
        (Some(stored), Some(reported)) if has_final_phase(stored) && stored.phase != reported.phase => Some(stored),
        (stored, reported) => reported.or(stored),
    }
}

/// Whether every container has ended for good, so that the pod's end begins.
pub fn is_finished(pod: &Pod, observed: &Observed) -> bool {
    matches!(phase::compute(pod, observed), "Succeeded" | "Failed")
}

/// The whole status.
pub fn report(pod: &Pod, observed: &Observed, now: Timestamp) -> PodStatus {
    let before = base(pod, observed).cloned().unwrap_or_default();
    let mut status = PodStatus { observed_generation: pod.metadata.generation, ..before };
    addresses(&mut status, observed);
    status.start_time = observed.started_at.map(time).or(status.start_time);
    status.qos_class.get_or_insert_with(|| super::resources::qos_class(pod).to_owned());
    let was_final = is_terminal(pod, observed);
    containers::fill(&mut status, pod, observed, now);
    observed.claims.fill_health(&mut status);
    if !was_final && !observed.resize.ignores_pod_level {
        super::pod_level::report(&mut status, pod, observed.resize.progress.is_some());
    }
    if !was_final {
        set_phase(&mut status, pod, observed, now);
    }
    conditions::fill(&mut status, pod, observed, now);
    status
}

/// Why the node ends a pod whose containers would run on: reason and message.
fn cut_short<'a>(pod: &Pod, observed: &'a Observed, now: Timestamp) -> Option<(&'a str, String)> {
    if let Some((reason, message)) = &observed.refused {
        return Some((reason, message.clone()));
    }
    if let Some(why) = &observed.evicted {
        return Some((EVICTED, why.clone()));
    }
    if observed.shutdown_by.is_some() {
        return Some((TERMINATED, TERMINATED_MESSAGE.to_owned()));
    }
    let late = ending::deadline(pod, observed).is_some_and(|deadline| deadline <= now);
    late.then(|| (DEADLINE_REASON, DEADLINE_MESSAGE.to_owned()))
}

fn set_phase(status: &mut PodStatus, pod: &Pod, observed: &Observed, now: Timestamp) {
    let deleting = pod.metadata.deletion_timestamp.is_some();
    let mut phase = phase::compute(pod, observed);
    let ended = matches!(phase, "Succeeded" | "Failed");
    // However its containers take the end that was begun, it is a failure; one that came by itself before counts.
    let counts = |(reason, _): &(&str, String)| !deleting && (!ended || status.reason.as_deref() == Some(reason));
    if let Some((reason, message)) = cut_short(pod, observed, now).filter(counts) {
        status.reason = Some(reason.to_owned());
        status.message = Some(message).filter(|message| !message.is_empty());
        phase = if observed.any_running() { "Running" } else { "Failed" };
    }
    if deleting && observed.ending_since.is_some() && !observed.any_running() {
        phase = phase::of_ended(pod, observed);
    }
    // While a container runs the pod is not over: its end is reported once.
    if matches!(phase, "Succeeded" | "Failed") && observed.any_running() {
        phase = "Running";
    }
    status.phase = Some(observed.claims.limit_phase(phase, status.phase.as_deref()).to_owned());
}

fn addresses(status: &mut PodStatus, observed: &Observed) {
    // The API takes one address of each family.
    let print = |ips: &[IpAddr]| {
        let other = ips.iter().find(|ip| ips.first().is_some_and(|first| first.is_ipv4() != ip.is_ipv4()));
        ips.first().into_iter().chain(other).map(ToString::to_string).collect::<Vec<_>>()
    };
    let hosts = print(&observed.node_ips);
    if let Some(first) = hosts.first() {
        status.host_ip = Some(first.clone());
        status.host_ips = Some(hosts.iter().map(|ip| HostIP { ip: ip.clone() }).collect());
    }
    let pods = print(&observed.addresses);
    if let Some(first) = pods.first() {
        status.pod_ip = Some(first.clone());
        status.pod_ips = Some(pods.iter().map(|ip| PodIP { ip: ip.clone() }).collect());
    }
}
