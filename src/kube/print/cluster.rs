//! Nodes, namespaces, config maps, secrets, events and leases.

use std::collections::BTreeSet;

use serde_json::Value;

use super::column::{AGE, Column, NAME, Shown};
use super::peek::{NONE, entries, is_true, joined, list, number, or, text, text_or};
use shoal_model::CollectTree as _;

const UNKNOWN: &str = "<unknown>";

pub(crate) const NODE: &[Column] = &[
    NAME,
    Column::text("Status", "Whether the node is ready and schedulable."),
    Column::text("Roles", "The roles of the node, from its labels."),
    AGE,
    Column::text("Version", "The kubelet version that the node reports."),
    Column::text("Internal-IP", "The internal IP address of the node.").wide(),
    Column::text("External-IP", "The external IP address of the node.").wide(),
    Column::text("OS-Image", "The operating system that the node runs.").wide(),
    Column::text("Kernel-Version", "The kernel that the node runs.").wide(),
    Column::text("Container-Runtime", "The container runtime of the node and its version.").wide(),
];

pub(crate) fn node(shown: Shown<'_>) -> Vec<Value> {
    let object = shown.object;
    let address = |kind: &str| {
        let found = list(object, "/status/addresses").iter().find(|address| text(address, "/type") == kind);
        found.map_or(NONE, |address| text(address, "/address"))
    };
    vec![
        shown.name().into(),
        node_status(object).into(),
        or(&joined(roles(object)), NONE).into(),
        shown.age().into(),
        text(object, "/status/nodeInfo/kubeletVersion").into(),
        address("InternalIP").into(),
        address("ExternalIP").into(),
        text_or(object, "/status/nodeInfo/osImage", UNKNOWN).into(),
        kernel(object).into(),
        text_or(object, "/status/nodeInfo/containerRuntimeVersion", UNKNOWN).into(),
    ]
}

fn kernel(node: &Value) -> String {
    let kernel = text_or(node, "/status/nodeInfo/kernelVersion", UNKNOWN);
    match text(node, "/status/nodeInfo/architecture") {
        "" => kernel.to_owned(),
        architecture => format!("{kernel} ({architecture})"),
    }
}

fn node_status(node: &Value) -> String {
    let ready = list(node, "/status/conditions").iter().rfind(|condition| text(condition, "/type") == "Ready");
    let status = match ready.map(|condition| text(condition, "/status")) {
        Some("True") => "Ready",
        Some(_) => "NotReady",
        None => "Unknown",
    };
    let cordoned = if is_true(node, "/spec/unschedulable") { ",SchedulingDisabled" } else { "" };
    format!("{status}{cordoned}")
}

fn roles(node: &Value) -> BTreeSet<&str> {
    let labels = node.pointer("/metadata/labels").and_then(Value::as_object).into_iter().flatten();
    labels
        .filter_map(|(key, value)| match key.strip_prefix("node-role.kubernetes.io/") {
            Some(role) => Some(role),
            None if key == "kubernetes.io/role" => value.as_str(),
            None => None,
        })
        .filter(|role| !role.is_empty())
        .collect_tree()
}

pub(crate) const NAMESPACE: &[Column] =
    &[NAME, Column::text("Status", "The phase of the namespace: Active or Terminating."), AGE];

pub(crate) fn namespace(shown: Shown<'_>) -> Vec<Value> {
    vec![shown.name().into(), text(shown.object, "/status/phase").into(), shown.age().into()]
}

pub(crate) const CONFIG_MAP: &[Column] = &[NAME, Column::text("Data", "The number of data entries."), AGE];

pub(crate) fn config_map(shown: Shown<'_>) -> Vec<Value> {
    let count = entries(shown.object, "/data") + entries(shown.object, "/binaryData");
    vec![shown.name().into(), count.into(), shown.age().into()]
}

pub(crate) const SECRET: &[Column] =
    &[NAME, Column::text("Type", "The type of the Secret."), Column::text("Data", "The number of data entries."), AGE];

pub(crate) fn secret(shown: Shown<'_>) -> Vec<Value> {
    let object = shown.object;
    vec![shown.name().into(), text(object, "/type").into(), entries(object, "/data").into(), shown.age().into()]
}

pub(crate) const LEASE: &[Column] = &[NAME, Column::text("Holder", "The holder of the Lease."), AGE];

pub(crate) fn lease(shown: Shown<'_>) -> Vec<Value> {
    vec![shown.name().into(), text(shown.object, "/spec/holderIdentity").into(), shown.age().into()]
}

pub(crate) const EVENT: &[Column] = &[
    Column::text("Last Seen", "The time since the event last occurred."),
    Column::text("Type", "Normal or Warning."),
    Column::text("Reason", "The machine-readable reason for the event."),
    Column::text("Object", "The object that the event refers to."),
    Column::text("Subobject", "The part of the object that the event refers to.").wide(),
    Column::text("Source", "The component that reported the event.").wide(),
    Column::text("Message", "The description of the event."),
    Column::text("First Seen", "The time since the event first occurred.").wide(),
    Column::text("Count", "The number of occurrences.").wide(),
    Column { priority: 1, ..NAME },
];

/// Of either face of an event: core `v1` or `events.k8s.io/v1`.
pub(crate) fn event(shown: Shown<'_>) -> Vec<Value> {
    let object = shown.object;
    let either = |core: &'static str, faced: &'static str| {
        if object.pointer(core).is_some_and(|value| !value.is_null()) { core } else { faced }
    };
    let first = either(either("/firstTimestamp", "/deprecatedFirstTimestamp"), "/eventTime");
    let last = either(either("/lastTimestamp", "/deprecatedLastTimestamp"), first);
    let about = either("/involvedObject", "/regarding");
    let series = object.pointer("/series").filter(|series| series.is_object());
    let count = match (series, number(object, either("/count", "/deprecatedCount"))) {
        (Some(series), _) => number(series, "/count"),
        (None, 0) => 1,
        (None, count) => count,
    };
    vec![
        shown.since(if series.is_some() { "/series/lastObservedTime" } else { last }).into(),
        text(object, "/type").into(),
        text(object, "/reason").into(),
        target(object.pointer(about).unwrap_or(&Value::Null)).into(),
        text(object, &format!("{about}/fieldPath")).into(),
        source(object).into(),
        text(object, either("/message", "/note")).trim().into(),
        shown.since(first).into(),
        count.into(),
        shown.name().into(),
    ]
}

fn target(about: &Value) -> String {
    let kind = text(about, "/kind").to_lowercase();
    match text(about, "/name") {
        "" => kind,
        name => format!("{kind}/{name}"),
    }
}

fn source(event: &Value) -> String {
    let first = |pointers: &[&str]| {
        pointers.iter().map(|pointer| text(event, pointer)).find(|text| !text.is_empty()).unwrap_or_default()
    };
    let component =
        first(&["/source/component", "/deprecatedSource/component", "/reportingComponent", "/reportingController"]);
    match first(&["/source/host", "/deprecatedSource/host", "/reportingInstance"]) {
        "" => component.to_owned(),
        instance => format!("{component}, {instance}"),
    }
}
