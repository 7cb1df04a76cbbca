//! Ports that several containers of a pod have, or one container twice: they share one network.

use std::collections::{BTreeMap, BTreeSet};

use super::Warnings;
use crate::validate::field::Field;
use crate::validate::pod::each_container;

/// With how many earlier ones of its number a port is compared: a hostile pod could have a hundred thousand.
const COMPARED_MAX: usize = 100;

/// A port as it was seen.
struct Seen<'v> {
    path: String,
    host_ip: &'v str,
    host_port: i64,
}

/// The ports of all containers.
pub fn ports(spec: &Field, found: &mut Warnings) {
    if are_distinct(spec) {
        return;
    }
    let mut seen: BTreeMap<(i64, &str), Vec<Seen>> = BTreeMap::new();
    each_container(spec, |container| {
        for port in container.get("ports").items() {
            if found.is_full() {
                return;
            }
            let this = Seen {
                path: port.path(),
                host_ip: port.get("hostIP").text(),
                host_port: port.get("hostPort").int().unwrap_or(0),
            };
            let (number, protocol) = (port.get("containerPort").int().unwrap_or(0), port.get("protocol").text());
            if !this.host_ip.is_empty() && this.host_port == 0 {
                let (name, ip) = (port.get("name").text(), this.host_ip);
                let shown = format!("Name:{name} HostPort:0 ContainerPort:{number} Protocol:{protocol} HostIP:{ip}");
                found.of(&port, &format!("hostIP set without hostPort: {{{shown}}}"));
            }
            let others = seen.entry((number, protocol)).or_default();
            for other in others.iter() {
                if let Some(how) = meets(&this, other) {
                    found.of(&port, &format!("{how} port definition with {}", other.path));
                }
            }
            if others.len() < COMPARED_MAX {
                others.push(this);
            }
        }
    });
    names(spec, found);
}

/// Whether all numbers and all names differ, and no port has a host address. No path needs to be formatted then.
fn are_distinct(spec: &Field) -> bool {
    let mut numbers = BTreeSet::new();
    let mut names = BTreeSet::new();
    let mut are_distinct = true;
    each_container(spec, |container| {
        for port in container.get("ports").items() {
            let name = port.get("name").text();
            are_distinct &= numbers.insert(port.get("containerPort").int().unwrap_or(0))
                && (name.is_empty() || names.insert(name))
                && !port.get("hostIP").is_set();
        }
    });
    are_distinct
}

/// How two ports of a number and protocol get into each other's way.
fn meets(this: &Seen, other: &Seen) -> Option<&'static str> {
    let same_port = this.host_port == other.host_port;
    if same_port && this.host_ip == other.host_ip {
        return Some("duplicate");
    }
    if this.host_port == 0 || other.host_port == 0 {
        return Some("overlapping");
    }
    (same_port && this.host_ip.is_empty() != other.host_ip.is_empty()).then_some("dangerously ambiguous")
}

/// Whoever selects a port by its name gets the first.
fn names(spec: &Field, found: &mut Warnings) {
    let mut known: BTreeMap<&str, String> = BTreeMap::new();
    each_container(spec, |container| {
        for port in container.get("ports").items() {
            let name = port.get("name").text();
            if name.is_empty() {
                continue;
            }
            if let Some(first) = known.get(name) {
                let why = format!("services and probes that select ports by name will use {first}");
                found.of(&port, &format!("duplicate port name {name:?} with {first}, {why}"));
            } else {
                known.insert(name, port.path());
            }
        }
    });
}
