//! Warnings of Kubernetes: what is accepted, though it is hardly what was meant or has no future.
//!
//! `pod` looks at pods and templates alike, `service` and `secret` at those. Source of the rules, their order and their words:
//! `pkg/api` and the strategies in `pkg/registry` of Kubernetes 1.36.

mod containers;
pub(crate) mod pod;
mod ports;
pub(crate) mod secret;
pub(crate) mod service;
mod volumes;

use serde_json::Value;

use super::field::Field;
use super::syntax;
use crate::resource::Resource;

/// At most this many warnings are gathered for an object; a hostile one could have millions.
const WARNINGS_MAX: usize = 100;

/// The warnings found so far.
#[derive(Debug, Default)]
pub struct Warnings(Vec<String>);

impl Warnings {
    /// A warning, where there is room.
    pub fn add(&mut self, warning: String) {
        if !self.is_full() {
            self.0.push(warning);
        }
    }

    /// A warning about a field.
    pub fn of(&mut self, field: &Field, what: &str) {
        if !self.is_full() {
            self.0.push(format!("{}: {what}", field.path()));
        }
    }

    fn is_full(&self) -> bool {
        self.0.len() >= WARNINGS_MAX
    }
}

/// What its creator should know of a new object that is valid.
pub fn on_create(res: &Resource, value: &Value) -> Vec<String> {
    let (object, mut found) = (Field::root(value), Warnings::default());
    res.rules.warn_on_create(&object, &mut found);
    found.0.extend(crate::auto_resize::warning(res.kind, value));
    found.0
}

/// What the writer of the next version of an object should know. Of pods nothing: it is mostly controllers that write them.
pub fn on_update(res: &Resource, old: &Value, new: &Value) -> Vec<String> {
    let (before, after, mut found) = (Field::root(old), Field::root(new), Warnings::default());
    res.rules.warn_on_update(&before, &after, &mut found);
    found.0.extend(crate::auto_resize::warning(res.kind, new));
    found.0
}

/// What is said of a new object that makes pods of a template.
pub(crate) fn new_workload(object: &Field, found: &mut Warnings) {
    names_hosts(object, "Pod names and hostnames", found);
    pod::pod(&object.get("spec").get("template"), found);
}

/// What is said of its next version, where there is something new to it.
pub(crate) fn next_workload(old: &Field, new: &Field, found: &mut Warnings) {
    let generation = |object: &Field| object.get("metadata").get("generation").int();
    if generation(old) != generation(new) {
        pod::pod(&new.get("spec").get("template"), found);
    }
}

/// What is said where an object's name becomes one of hosts.
pub(crate) fn names_hosts(object: &Field, what: &str, found: &mut Warnings) {
    let metadata = object.get("metadata");
    let name = metadata.get("name");
    let complaints = syntax::label_name(name.text());
    if !complaints.is_empty() {
        let why = "which can result in surprising behavior; a DNS label is recommended";
        found.of(&name, &format!("this is used in {what}, {why}: [{}]", complaints.join(" ")));
    }
}

/// An IPv6 address that is not written in the one way that all agree on.
fn address(field: &Field, found: &mut Warnings) {
    let text = field.text();
    if let Ok(address) = text.parse::<std::net::Ipv6Addr>()
        && address.to_string() != text
    {
        found.add(format!(
            "{}: IPv6 address {text:?} should be in RFC 5952 canonical format (\"{address}\")",
            field.path()
        ));
    }
}

/// Bytes are not divided.
fn whole_bytes(amount: &Field, found: &mut Warnings) {
    if amount.quantity().is_some_and(|bytes| bytes.millis() % 1000 != 0) {
        found.of(amount, &format!("fractional byte value {:?} is invalid, must be an integer", amount.text()));
    }
}
