//! Checks pods, and merges those that have the same fault.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PodStatus};
use serde_json::Value;

use crate::checks::{Checks, MAX_LISTED, advise};
use crate::container::{self, CONFIGURATION_ADVICE, STABLE_RUN};
use crate::facts::{Facts, LONG_GRACE, Lookup, SHORT_GRACE, condition, is_status_ready};
use crate::kinds::reference;
use crate::wire::{ApplicationState, Defect, PathLink};
use crate::{claim, local_volume, scheduling};
use shoal_kube::json::{list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::Timestamp;
use shoal_plan::readiness::is_node_ready;

/// The links that a ready pod proves to work.
pub(crate) const LINKS: [PathLink; 6] =
    [PathLink::Pod, PathLink::Container, PathLink::Probe, PathLink::Image, PathLink::Configuration, PathLink::Node];
/// After this time, a pod that waits without a known cause no longer counts as progressing.
const UNEXPLAINED_WAIT: Duration = Duration::from_mins(2);
const NODE_CURE: &str = "Check that the machine is running and reachable, and read its log with `journalctl -u shoal`.";

/// Checks pods that are not checked as part of a workload.
pub(crate) fn check_lone(facts: &Facts<'_>, pods: &[&Arc<Object>], checks: &mut Checks) {
    check(facts, pods, checks);
    if let [pod] = pods {
        let (state, what) = match (pod.is_ended_pod(), pod.is_terminating()) {
            (true, _) => (ApplicationState::Healthy, "has ended"),
            (_, true) => (ApplicationState::Progressing, "is terminating"),
            _ => (ApplicationState::Healthy, "is ready"),
        };
        checks.note(state, format!("Pod {} {what}.", pod.key.name));
    }
}

/// Checks a group of similar pods. Returns whether any has a fault.
pub(crate) fn check(facts: &Facts<'_>, pods: &[&Arc<Object>], checks: &mut Checks) -> bool {
    let is_making_room = pods.iter().any(|pod| pod.is_terminating() && !is_deletion_overdue(facts, pod));
    let mut merged: BTreeMap<_, Defect> = BTreeMap::new();
    let mut is_any_ready = false;
    for pod in pods {
        let status = pod.typed_status::<PodStatus>().ok().flatten().unwrap_or_default();
        let is_ready = is_status_ready(&status) || status.phase.as_deref() == Some("Succeeded");
        is_any_ready |= is_ready;
        if is_ready && !pod.is_terminating() && !may_be_looping(facts, pod, &status) {
            continue;
        }
        let body = pod.value().unwrap_or_default();
        let lacks_node = |fault: &Defect| fault.link == PathLink::Node && pod.pod_node().is_none();
        let Some(mut found) = fault(facts, pod, &body).filter(|found| !(is_making_room && lacks_node(found))) else {
            if !is_ready && !pod.is_terminating() {
                note_wait(facts, pod, &body, checks);
            }
            continue;
        };
        let claim = (found.object.kind != "Pod").then(|| found.object.name.clone());
        let first = merged.entry((found.reason.clone(), found.container.clone(), claim)).or_insert_with(|| {
            if lacks_node(&found) {
                scheduling::add_evidence(facts, pod, &mut found);
            }
            found
        });
        if first.affected.len() < MAX_LISTED {
            first.affected.push(reference(&pod.key));
        }
    }
    for link in LINKS.into_iter().filter(|_| !pods.is_empty()) {
        if is_any_ready || link == PathLink::Pod {
            checks.checked(link);
        } else {
            checks.unchecked(link, "No pod is ready.");
        }
    }
    let has_fault = !merged.is_empty();
    merged.into_values().for_each(|fault| checks.report(fault));
    has_fault
}

/// The root cause of one pod's failure.
pub(crate) fn fault(facts: &Facts<'_>, pod: &Object, body: &Value) -> Option<Defect> {
    if pod.is_terminating() {
        return is_deletion_overdue(facts, pod).then(|| stuck_deletion(pod));
    }
    match (text(body, "/status/phase"), pod.pod_node()) {
        ("Succeeded", _) => None,
        ("Failed", _) => Some(Defect { is_final: true, ..failure(facts, pod, body) }),
        (_, None) => claim::of_pod(facts, pod).or_else(|| scheduling::fault(facts, pod, body)),
        (_, Some(node)) => claim::of_pod(facts, pod)
            .or_else(|| node_fault(facts, pod, node))
            .or_else(|| container::first_fault(facts, pod, body))
            .or_else(|| setup_fault(facts, pod, body))
            .or_else(|| readiness_fault(facts, pod, body)),
    }
}

/// Whether a ready pod has restarted recently or is about to. Other ready pods are not decoded any further.
fn may_be_looping(facts: &Facts<'_>, pod: &Object, status: &PodStatus) -> bool {
    let containers = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
    let restarted = containers.filter(|container| container.restart_count > 0);
    let mut starts = restarted.filter_map(|container| container.state.as_ref()?.running.as_ref()?.started_at.as_ref());
    starts.any(|start| facts.input.now.since(Timestamp::from(start.0)) < STABLE_RUN)
        || facts.warnings(pod).iter().any(|event| event.reason == "Killing")
}

fn is_deletion_overdue(facts: &Facts<'_>, pod: &Object) -> bool {
    let deadline = pod.meta.deletion_timestamp.as_ref();
    deadline.is_some_and(|deadline| facts.input.now.since(Timestamp::from(deadline.0)) >= LONG_GRACE)
}

fn stuck_deletion(pod: &Object) -> Defect {
    let finalizers = pod.meta.finalizers.as_deref().unwrap_or_default().join(", ");
    let (message, cure) = if finalizers.is_empty() {
        (format!("Node {} has not confirmed that the pod stopped.", pod.pod_node().unwrap_or_default()), NODE_CURE)
    } else {
        (format!("The pod's deletion waits for finalizers: {finalizers}."), "Check the controller of each finalizer.")
    };
    Defect::new(PathLink::Pod, "DeletionStuck", reference(&pod.key), message, cure)
}

fn failure(facts: &Facts<'_>, pod: &Object, body: &Value) -> Defect {
    let (cause, details) = (text(body, "/status/reason"), text(body, "/status/message"));
    let (reason, cure) = match cause {
        "Evicted" => (cause, "Set requests and limits that match the pod's usage, or free resources on the node."),
        "DeadlineExceeded" => (cause, "Raise activeDeadlineSeconds."),
        _ => ("PodFailed", "Read the pod's events, and create the pod again."),
    };
    let own = |message| Defect::new(PathLink::Pod, reason, reference(&pod.key), message, cure);
    if cause.is_empty() {
        container::first_fault(facts, pod, body).unwrap_or_else(|| own("The pod failed.".into()))
    } else {
        own(format!("The pod failed ({cause}). {details}"))
    }
}

fn node_fault(facts: &Facts<'_>, pod: &Object, name: &str) -> Option<Defect> {
    let (reason, what, cure) = match facts.get(id::NODES, "", name) {
        Lookup::Found(node) if node.view::<Node>().is_ok_and(|node| !is_node_ready(&node)) => {
            ("NodeNotReady", "is not ready", NODE_CURE)
        }
        Lookup::Missing => ("NodeNotFound", "does not exist", "Correct nodeName, or let the scheduler choose a node."),
        _ => return None,
    };
    Some(Defect::new(PathLink::Node, reason, reference(&pod.key), format!("Node {name} {what}."), cure))
}

/// A volume or a sandbox that cannot be set up. Only events report these.
fn setup_fault(facts: &Facts<'_>, pod: &Object, body: &Value) -> Option<Defect> {
    if condition(body, "PodReadyToStartContainers", "True").is_some() {
        return None;
    }
    facts.warnings(pod).iter().find_map(|event| {
        let (link, (reason, cure)) = match (event.reason.as_str(), advise(CONFIGURATION_ADVICE, &event.message)) {
            ("FailedMount", advice) if !advice.0.is_empty() => (PathLink::Configuration, advice),
            ("FailedMount" | "FailedMapVolume" | "FailedAttachVolume", _) => {
                let claims = claim::names(pod);
                if let Some(missing) = local_volume::missing_data(facts, &pod.key.namespace, &claims, &event.message) {
                    return (facts.age(pod) >= SHORT_GRACE).then_some(missing);
                }
                (PathLink::Claim, ("MountFailed", "Check the volume's source, and its driver on the node."))
            }
            ("FailedCreatePodSandBox" | "FailedPrepareDynamicResources", _) => {
                (PathLink::Pod, ("SandboxFailed", "Correct the pod, or run `shoal doctor` on its node."))
            }
            _ => return None,
        };
        let grace = if link == PathLink::Configuration { SHORT_GRACE } else { LONG_GRACE };
        let message = format!("The pod cannot start: {}", event.message);
        (facts.age(pod) >= grace).then(|| Defect::new(link, reason, reference(&pod.key), message, cure))
    })
}

/// A pod that is not ready although its containers are.
fn readiness_fault(facts: &Facts<'_>, pod: &Object, body: &Value) -> Option<Defect> {
    let containers = condition(body, "ContainersReady", "True")?;
    if condition(body, "Ready", "True").is_some() || facts.since(containers, "/lastTransitionTime") < LONG_GRACE {
        return None;
    }
    let mut gates = list(body, "/spec/readinessGates").iter().map(|gate| text(gate, "/conditionType"));
    if let Some(gate) = gates.find(|gate| condition(body, gate, "True").is_none()) {
        let message = format!("The readiness gate {gate} is not true.");
        let cure = "Check the controller that sets this condition.";
        return Some(Defect::new(PathLink::Pod, "ReadinessGateNotTrue", reference(&pod.key), message, cure));
    }
    let message = format!("Node {} has stopped reporting the pod as ready.", pod.pod_node()?);
    Some(Defect::new(PathLink::Node, "NodeNotReady", reference(&pod.key), message, NODE_CURE))
}

/// Describes a pod that is not ready and has no known fault.
fn note_wait(facts: &Facts<'_>, pod: &Object, body: &Value, checks: &mut Checks) {
    let running = |statuses| {
        // Sidecars that have started precede the init container that the pod waits for.
        let mut all = list(body, statuses).iter();
        all.rfind(|status| status.pointer("/state/running").is_some()).map(|status| text(status, "/name"))
    };
    let (main, init) = (running("/status/containerStatuses"), running("/status/initContainerStatuses"));
    // A container has an ID while its hook runs, but does not count as running.
    let is_in_hook = |status: &Value| {
        let spec = list(body, "/spec/containers").iter().find(|spec| text(spec, "/name") == text(status, "/name"));
        text(status, "/state/waiting/reason") == "ContainerCreating"
            && !text(status, "/containerID").is_empty()
            && spec.is_some_and(|spec| spec.pointer("/lifecycle/postStart").is_some())
    };
    let what = match (main, init, pod.pod_node()) {
        _ if list(body, "/status/containerStatuses").iter().any(is_in_hook) => "waits for a postStart hook".to_owned(),
        (Some(_), ..) => "is running and not ready yet".to_owned(),
        (_, Some(name), _) => format!("waits for its init container {name}"),
        (.., Some(node)) => format!("waits for node {node} to prepare its volumes and images"),
        _ => "waits for a node or a volume".to_owned(),
    };
    let is_unexplained = main.or(init).is_none() && facts.age(pod) > UNEXPLAINED_WAIT;
    let state = if is_unexplained { ApplicationState::Unknown } else { ApplicationState::Progressing };
    let event = facts.warnings(pod).first().map(|event| format!(" Last event: {}", event.message));
    checks.note(state, format!("Pod {} {what}.{}", pod.key.name, event.unwrap_or_default()));
    if !facts.can_read(id::EVENTS, &pod.key.namespace) {
        checks.unchecked(PathLink::Configuration, "You may not list events.");
    }
}
