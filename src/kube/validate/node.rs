//! Nodes: their taints, the ranges that their pods have addresses of, and what they can hold.

use std::collections::BTreeSet;

use super::causes::{Causes, Limit};
use super::field::Field;
use super::pod::resources;
use super::pod::scheduling::EFFECTS;
use super::syntax;
use crate::status::Cause;

/// A node.
pub fn node(node: &Field, found: &mut Causes) {
    let (metadata, spec, status) = (node.get("metadata"), node.get("spec"), node.get("status"));
    let (given, ranges) = (spec.get("taints"), spec.get("podCIDRs"));
    // Kubernetes tells these on the metadata.
    taints(&metadata.get("taints").holding(given.value()), found);
    self::status(&status, found);
    ranges.items().for_each(|range| found.syntax(&range, syntax::address_range));
    let families: Vec<bool> = ranges.items().map(|range| range.text().contains(':')).collect();
    if ranges.len() > 2 || matches!(families.as_slice(), [one, other] if one == other) {
        found.invalid(&ranges, "may specify no more than one CIDR for each IP family");
    }
}

/// What a node can hold.
pub fn status(status: &Field, found: &mut Causes) {
    for amounts in [status.get("capacity"), status.get("allocatable")] {
        amounts
            .entries()
            .for_each(|(name, amount)| resources::quantity(name, &amounts.get(name).holding(amount.value()), found));
    }
}

/// What a node has for good once it has it.
pub fn change(old: &Field, new: &Field, found: &mut Causes) {
    let (old, new) = (old.get("spec"), new.get("spec"));
    for (name, told) in [("podCIDRs", "podCIDR"), ("providerID", "providerID")] {
        let (before, after) = (old.get(name), new.get(name));
        if !before.is_empty() && before.value() != after.value() {
            found.forbidden(&after, &format!("node updates may not change {told} except from \"\" to valid"));
        }
    }
    if old.get("externalID").value() != new.get("externalID").value() {
        found.forbidden(&new.get("externalID"), "may not be updated");
    }
}

fn taints(taints: &Field, found: &mut Causes) {
    let mut seen = BTreeSet::new();
    for taint in taints.items() {
        let (key, value, effect) = (taint.get("key"), taint.get("value"), taint.get("effect"));
        found.syntax(&key, syntax::qualified_name);
        let complaints = syntax::label_value(value.text());
        if !complaints.is_empty() {
            found.invalid(&value, &complaints.join(";"));
        }
        found.limit(&effect, if effect.is_empty() { Limit::Required } else { Limit::OneOf(EFFECTS) });
        if !seen.insert((key.text(), effect.text())) {
            found.add(|| {
                let mut cause = Cause::duplicate(taint.path(), taint.value());
                cause.message.push_str(": taints must be unique by key and effect pair");
                cause
            });
        }
    }
}

/// The addresses in a node's status, where that is written.
pub fn addresses(addresses: &Field, found: &mut Causes) {
    let mut seen = BTreeSet::new();
    addresses
        .items()
        .filter(|one| !seen.insert((one.get("type").text(), one.get("address").text())))
        .for_each(|one| found.duplicate(&one));
}
