//! What a new status may be: counters that fit together, states that do not go back, addresses that are some.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use serde_json::Value;

use super::amounts;
use super::causes::{Causes, Limit};
use super::field::Field;
use super::ingress;
use super::syntax;
use crate::json;
use shoal_model::CollectTree as _;

/// Counters of a workload: all of them, those that are parts of `replicas`, and how Kubernetes says that more pods are available than
/// are ready.
pub struct StatusCounts {
    names: &'static [&'static str],
    parts: &'static [&'static str],
    available: &'static str,
}

const AVAILABLE: &str = "cannot be greater than readyReplicas";

pub const DEPLOYMENT: StatusCounts = StatusCounts {
    names: &[
        "observedGeneration",
        "replicas",
        "updatedReplicas",
        "readyReplicas",
        "availableReplicas",
        "unavailableReplicas",
        "terminatingReplicas",
        "collisionCount",
    ],
    parts: &["updatedReplicas", "readyReplicas", "availableReplicas"],
    available: AVAILABLE,
};

/// Of replica sets and replication controllers.
pub const REPLICA_SET: StatusCounts = StatusCounts {
    names: &[
        "replicas",
        "fullyLabeledReplicas",
        "readyReplicas",
        "availableReplicas",
        "observedGeneration",
        "terminatingReplicas",
    ],
    parts: &["fullyLabeledReplicas", "readyReplicas", "availableReplicas"],
    available: AVAILABLE,
};

pub const STATEFUL_SET: StatusCounts = StatusCounts {
    names: &[
        "replicas",
        "readyReplicas",
        "currentReplicas",
        "updatedReplicas",
        "availableReplicas",
        "observedGeneration",
        "collisionCount",
    ],
    parts: &["readyReplicas", "currentReplicas", "updatedReplicas", "availableReplicas"],
    available: "cannot be greater than status.readyReplicas",
};

pub const DAEMON_SET: StatusCounts = StatusCounts {
    names: &[
        "currentNumberScheduled",
        "numberMisscheduled",
        "desiredNumberScheduled",
        "numberReady",
        "observedGeneration",
        "updatedNumberScheduled",
        "numberAvailable",
        "numberUnavailable",
        "collisionCount",
    ],
    parts: &[],
    available: AVAILABLE,
};

pub const JOB: StatusCounts = StatusCounts {
    names: &["active", "succeeded", "failed", "ready", "terminating"],
    parts: &[],
    available: AVAILABLE,
};

/// The status of a workload.
pub fn workload(counters: &StatusCounts, old: &Field, new: &Field, found: &mut Causes) {
    let (before, status) = (old.get("status"), new.get("status"));
    let whole: Vec<_> =
        counters.parts.iter().map(|part| (*part, "replicas", "cannot be greater than status.replicas")).collect();
    amounts::counters(&status, counters.names, &whole, found);
    amounts::counters(&status, &[], &[("availableReplicas", "readyReplicas", counters.available)], found);
    let (was, collisions) = (before.get("collisionCount"), status.get("collisionCount"));
    if was.is_set() && was.int() > collisions.int().or(Some(0)) {
        found.invalid_as(&collisions, collisions.int().unwrap_or(0), "cannot be decremented");
    }
}

/// Where a service is reached from outside.
pub fn service(service: &Field, found: &mut Causes) {
    let status = service.get("status");
    let balancer = status.get("loadBalancer");
    let points = balancer.get("ingress");
    if service.get("spec").get("type").text() != "LoadBalancer" {
        if !points.is_empty() {
            found.forbidden(&points, "may only be used when `spec.type` is 'LoadBalancer'");
        }
        return;
    }
    for point in points.items() {
        let (address, mode) = (point.get("ip"), point.get("ipMode"));
        match (address.is_empty(), mode.is_set()) {
            (false, false) => found.required(&mode, "must be specified when `ip` is set"),
            (true, true) => found.forbidden(&mode, "may not be specified when `ip` is not set"),
            _ => found.limit(&mode, Limit::OneOf(&["Proxy", "VIP"])),
        }
    }
    ingress::status(&status, found);
}

/// Conditions that the cluster itself sets.
const OWN_CONDITIONS: [&str; 3] = ["PodScheduled", "Ready", "Initialized"];
const NOT_NEGATIVE: &str = "must be a non-negative integer";

/// The status of a pod.
pub fn pod(old: &Field, new: &Field, found: &mut Causes) {
    let (before, status) = (old.get("status"), new.get("status"));
    for condition in status.get("conditions").items() {
        not_negative(&condition.get("observedGeneration"), found);
        let kind = condition.get("type");
        if !OWN_CONDITIONS.contains(&kind.text()) {
            found.syntax_of(&condition.get("Type"), kind.text(), syntax::qualified_name);
        }
    }
    let nominated = status.get("nominatedNodeName");
    if !nominated.is_empty() && nominated.value() != before.get("nominatedNodeName").value() {
        found.syntax(&nominated, syntax::subdomain_name);
        if !old.get("spec").get("nodeName").is_empty() {
            found.forbidden(&nominated, "may not be set on pods that are already bound to a node");
        }
    }
    not_negative(&status.get("observedGeneration"), found);
    amounts::immutable(&before.get("qosClass"), &status.get("qosClass"), found);
    for (statuses, containers) in [("containerStatuses", "containers"), ("initContainerStatuses", "initContainers")] {
        ends_stay(&before.get(statuses), &status.get(statuses), &old.get("spec"), containers, found);
    }
    let (statuses, never) = ("ephemeralContainerStatuses", serde_json::json!({ "restartPolicy": "Never" }));
    ends_stay(&before.get(statuses), &status.get(statuses), &Field::root(&never), "ephemeralContainers", found);
    for addresses in ["podIPs", "hostIPs"] {
        let known = before.get(addresses);
        let unchanged: HashSet<&Value> = known.items().map(|address| address.value()).collect();
        for address in status.get(addresses).items().filter(|one| !unchanged.contains(one.value())) {
            found.syntax_of(&address, address.get("ip").text(), syntax::ip_address);
        }
        let all = status.get(addresses);
        let families: BTreeSet<bool> = all.items().map(|one| one.get("ip").text().contains(':')).collect_tree();
        if families.len() < all.len() && all.value() != known.value() {
            found.invalid(&all, "may specify no more than one IP for each IP family");
        }
    }
    if let Some(first) =
        status.get("hostIPs").items().next().filter(|first| first.get("ip").text() != status.get("hostIP").text())
    {
        found.invalid(&first.get("ip"), "must be equal to `hostIP`");
    }
    super::pod::status::status(&old.get("spec"), &status, found);
}

fn not_negative(number: &Field, found: &mut Causes) {
    if number.int().is_some_and(|number| number < 0) {
        found.invalid(number, NOT_NEGATIVE);
    }
}

/// A container that has ended for good has ended.
fn ends_stay(before: &Field, after: &Field, spec: &Field, containers: &str, found: &mut Causes) {
    let all = ["/initContainers", "/containers"].into_iter().flat_map(|list| json::list(spec.value(), list));
    let mut rules = all.flat_map(|container| json::list(container, "/restartPolicyRules"));
    if rules.any(|rule| json::text(rule, "/action") == "RestartAllContainers") {
        return;
    }
    let running = after.items().filter(|new| !new.get("state").get("terminated").is_set());
    let running: BTreeSet<&str> = running.map(|new| new.get("name").text()).collect_tree();
    let specs: BTreeMap<&str, &Value> =
        spec.get(containers).items().map(|one| (one.get("name").text(), one.value())).collect_tree();
    for (at, old) in before.items().enumerate() {
        let ended = old.get("state");
        let ended = ended.get("terminated");
        let name = old.get("name").text();
        let container = specs.get(name).copied().unwrap_or(&Value::Null);
        let may_restart = || may_restart(spec.value(), container, ended.get("exitCode").int());
        if ended.is_set() && running.contains(name) && !found.is_full() && !may_restart() {
            let told = after.items().nth(at).map(|item| item.get("state").path());
            let told = told.unwrap_or_else(|| format!("{}[{at}].state", after.path()));
            found.add(|| crate::status::Cause::forbidden(told, "may not be transitioned to non-terminated state"));
        }
    }
}

fn may_restart(spec: &Value, container: &Value, code: Option<i64>) -> bool {
    // Rules of a container's own may say otherwise.
    let own = json::text(container, "/restartPolicy");
    let ruled = !json::list(container, "/restartPolicyRules").is_empty();
    match if own.is_empty() { json::text(spec, "/restartPolicy") } else { own } {
        _ if ruled => true,
        "Never" => false,
        "OnFailure" => code != Some(0),
        _ => true,
    }
}

/// What a claim has.
pub fn claim(claim: &Field, found: &mut Causes) {
    const RESIZES: &[&str] = &[
        "ControllerResizeInProgress",
        "ControllerResizeInfeasible",
        "NodeResizeInProgress",
        "NodeResizeInfeasible",
        "NodeResizePending",
    ];
    let status = claim.get("status");
    status.get("capacity").entries().for_each(|(_, size)| amounts::size(&size, found));
    let (resizes, allocated) = (status.get("allocatedResourceStatuses"), status.get("allocatedResources"));
    for (name, state) in resizes.entries() {
        claimed_resource(&resizes, name, found);
        if !RESIZES.contains(&state.text()) {
            found.not_supported_as(&resizes, &name.into(), RESIZES);
        }
    }
    for (name, size) in allocated.entries() {
        if claimed_resource(&allocated, name, found) {
            amounts::size(&size, found);
        }
    }
}

/// Whether a claim can have a resource of this name.
fn claimed_resource(told: &Field, name: &str, found: &mut Causes) -> bool {
    let before = found.len();
    found.syntax_of(told, name, syntax::qualified_name);
    if found.len() == before && name != "storage" && super::pod::resources::is_native(name) {
        found.not_supported_as(told, &name.into(), &["storage"]);
    }
    found.len() == before
}
