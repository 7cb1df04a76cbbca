//! Ports of services: each by itself, and none twice.

use std::collections::BTreeSet;

use serde_json::json;

use super::super::causes::{Causes, Limit};
use super::super::field::Field;
use super::super::syntax;

/// Each port by itself, and its name among the others.
pub(super) fn each(ports: &Field, headless: bool, found: &mut Causes) {
    let mut names = BTreeSet::new();
    for port in ports.items() {
        let name = port.get("name");
        if name.is_empty() && ports.len() > 1 {
            found.required(&name, "");
        } else if !name.is_empty() {
            found.syntax(&name, syntax::label_name);
            if !names.insert(name.text()) {
                found.duplicate(&name);
            }
        }
        self::port(&port, headless, found);
    }
}

fn port(port: &Field, headless: bool, found: &mut Causes) {
    let (number, target) = (port.get("port"), port.get("targetPort"));
    let value = number.int().unwrap_or(0);
    syntax::port_number(value).iter().for_each(|complaint| found.invalid_as(&number, value, complaint));
    found.limit(&port.get("protocol"), Limit::OneOf(&["SCTP", "TCP", "UDP"]));
    let unused = !target.is_set() || headless && target.int() == Some(0);
    if !unused {
        syntax::port_reference(target.value()).iter().for_each(|complaint| found.invalid(&target, complaint));
    }
    found.limit(&port.get("appProtocol"), Limit::Given(syntax::qualified_name));
}

/// What all ports take together: no port of a node or of the service twice, and none of a node without need.
pub(super) fn together(ports: &Field, kind: &str, found: &mut Causes) {
    let of_node = |port: &Field| port.get("nodePort").int().filter(|number| *number != 0);
    let protocol = |port: &Field| port.get("protocol").text().to_owned();
    for port in ports.items().filter(|port| kind == "ClusterIP" && of_node(port).is_some()) {
        found.forbidden(&port.get("nodePort"), "may not be used when `type` is 'ClusterIP'");
    }
    let mut seen = BTreeSet::new();
    for port in ports.items() {
        if of_node(&port).is_some_and(|number| !seen.insert((protocol(&port), number))) {
            found.duplicate(&port.get("nodePort"));
        }
    }
    let mut seen = BTreeSet::new();
    for port in ports.items() {
        let number = port.get("port").int();
        if !seen.insert((protocol(&port), number)) {
            found.duplicate_as(&port, json!({ "port": number, "protocol": protocol(&port) }));
        }
    }
}
