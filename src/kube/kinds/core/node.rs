//! Node.

use k8s_openapi::api::core::v1::Node;
use serde_json::Value;

use crate::default::{linked, part, put};
use crate::kinds::{Fields, Rules};
use crate::print::{Printer, cluster};
use crate::resource::{Resource, Strategy, Subresource};
use crate::strategy::Stamp;
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use crate::validate::node;

/// The fields of `status.nodeInfo` that Kubernetes returns even if they are empty.
const NODE_INFO_FIELDS: [&str; 10] = [
    "architecture",
    "bootID",
    "containerRuntimeVersion",
    "kernelVersion",
    "kubeProxyVersion",
    "kubeletVersion",
    "machineID",
    "operatingSystem",
    "osImage",
    "systemUUID",
];

pub(in crate::kinds) fn kind() -> Resource {
    Resource {
        short_names: vec!["no"],
        subresources: vec![Subresource::proxy("NodeProxyOptions"), Subresource::status("Node")],
        selectable: vec!["spec.unschedulable"],
        printer: Printer::new(cluster::NODE, cluster::node),
        ..Resource::of::<Node>(Strategy::PLAIN, NodeRules)
    }
}

struct NodeRules;

impl Rules for NodeRules {
    fn apply_defaults(&self, object: &mut Fields) {
        part(object, "spec");
        linked::node(object);
    }

    fn prepare_create(&self, object: &mut Value, _stamp: &Stamp) {
        add_zero_status(object);
    }

    fn prepare_update(&self, subresource: Option<&str>, _old: &Value, new: &mut Value) {
        if subresource == Some("status") {
            add_zero_status(new);
        }
    }

    fn validate(&self, object: &Field, found: &mut Causes) {
        node::node(object, found);
    }

    fn validate_update(&self, _subresource: Option<&str>, old: &Field, new: &Field, found: &mut Causes) {
        node::change(old, new, found);
    }

    fn validate_part(&self, _subresource: &str, _old: &Field, new: &Field, found: &mut Causes) {
        node::status(&new.get("status"), found);
        node::addresses(&new.get("status").get("addresses"), found);
    }
}

/// Adds the structures that are not pointers in Kubernetes' `NodeStatus`, and therefore are in every response.
///
/// They are not defaults, because the writer would then own them in `managedFields`.
fn add_zero_status(node: &mut Value) {
    let Some(status) = node.as_object_mut().and_then(|node| part(node, "status")) else { return };
    if let Some(endpoint) = part(status, "daemonEndpoints").and_then(|all| part(all, "kubeletEndpoint")) {
        put(endpoint, "Port", 0);
    }
    if let Some(info) = part(status, "nodeInfo") {
        for field in NODE_INFO_FIELDS {
            put(info, field, "");
        }
    }
}
