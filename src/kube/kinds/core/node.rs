//! Node.

use k8s_openapi::api::core::v1::Node;

use crate::default::{linked, part};
use crate::kinds::{Fields, Rules};
use crate::print::{Printer, cluster};
use crate::resource::{Resource, Strategy, Subresource};
use crate::validate::causes::Causes;
use crate::validate::field::Field;
use crate::validate::node;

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
