//! Devices: what claims ask for, and what drivers say of the devices that they have.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::causes::{Causes, Limit};
use super::field::Field;
use super::{amounts, names, selector, syntax};

const REQUESTS_MAX: usize = 32;
const ALTERNATIVES_MAX: usize = 8;
const EXPRESSION_MAX: usize = 10 * 1024;
const PARAMETERS_MAX: usize = 10 * 1024;
const POOL_MAX: usize = 253;
const DEVICES_MAX: usize = 128;
const ATTRIBUTES_MAX: usize = 32;
const VALUE_MAX: usize = 64;
const ID_MAX: usize = 32;

/// What a claim asks for.
pub fn claim(spec: &Field, found: &mut Causes) {
    let devices = spec.get("devices");
    let requests = devices.get("requests");
    amounts::distinct(&requests, REQUESTS_MAX, amounts::its_name, found);
    let mut known: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for request in requests.items() {
        let (exactly, alternatives) = (request.get("exactly"), request.get("firstAvailable"));
        found.syntax(&request.get("name"), syntax::label_name);
        let one = "exactly one of `exactly` or `firstAvailable` is required";
        match (exactly.is_set(), alternatives.is_empty()) {
            (false, true) => found.required(&request, one),
            (true, false) => found.invalid(&request, &format!("{one}, but multiple fields are set")),
            (true, true) => self::request(&exactly, found),
            (false, false) => {
                amounts::distinct(&alternatives, ALTERNATIVES_MAX, amounts::its_name, found);
                for alternative in alternatives.items() {
                    found.syntax(&alternative.get("name"), syntax::label_name);
                    self::request(&alternative, found);
                }
            }
        }
        let parts = alternatives.items().map(|part| part.get("name").text()).collect();
        known.insert(request.get("name").text(), parts);
    }
    for constraint in devices.get("constraints").items() {
        referred(&constraint.get("requests"), &known, found);
        let (same, distinct) = (constraint.get("matchAttribute"), constraint.get("distinctAttribute"));
        match (same.is_set(), distinct.is_set()) {
            (true, _) => full_name(&same, found),
            (false, true) => full_name(&distinct, found),
            (false, false) => {
                found.required(&constraint, "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required");
            }
        }
    }
    for config in devices.get("config").items() {
        referred(&config.get("requests"), &known, found);
        configuration(&config, found);
    }
}

fn request(request: &Field, found: &mut Causes) {
    names::required(&request.get("deviceClassName"), syntax::subdomain_name, found);
    selectors(&request.get("selectors"), found);
    let (mode, count) = (request.get("allocationMode"), request.get("count"));
    match mode.text() {
        "All" if count.int().unwrap_or(0) != 0 => {
            found.invalid(&count, "must not be specified when allocationMode is 'All'");
        }
        "All" => {}
        "ExactCount" if count.int().unwrap_or(0) <= 0 => found.invalid(&count, "must be greater than zero"),
        "ExactCount" => {}
        _ => found.not_supported(&mode, &["All", "ExactCount"]),
    }
    for toleration in request.get("tolerations").items() {
        let (key, operator, value) = (toleration.get("key"), toleration.get("operator"), toleration.get("value"));
        found.limit(&key, Limit::Text(syntax::qualified_name));
        match operator.text() {
            "Exists" if !value.is_empty() => found.invalid(&value, "must be empty for operator `Exists`"),
            "Exists" => {}
            "Equal" => found.syntax(&value, syntax::label_value),
            "" => found.required(&operator, ""),
            _ => found.not_supported(&operator, &["Equal", "Exists"]),
        }
        found.limit(&toleration.get("effect"), Limit::OneOf(DEVICE_EFFECTS));
    }
}

const DEVICE_EFFECTS: &[&str] = &["NoExecute", "NoSchedule", "None"];

fn selectors(selectors: &Field, found: &mut Causes) {
    if selectors.len() > REQUESTS_MAX {
        return found.too_many(selectors, REQUESTS_MAX);
    }
    for selector in selectors.items() {
        let cel = selector.get("cel");
        found.limit(&cel, Limit::Required);
        let expression = cel.get("expression");
        if expression.text().len() > EXPRESSION_MAX {
            found.too_long(&expression, EXPRESSION_MAX);
        }
    }
}

fn referred(list: &Field, known: &BTreeMap<&str, BTreeSet<&str>>, found: &mut Causes) {
    amounts::distinct(list, REQUESTS_MAX, amounts::itself, found);
    for name in list.items() {
        let (request, part) = name.text().split_once('/').unwrap_or((name.text(), ""));
        let is_known = known.get(request).is_some_and(|parts| part.is_empty() || parts.contains(part));
        if !is_known {
            let why =
                "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
            found.invalid(&name, why);
        }
    }
}

fn configuration(config: &Field, found: &mut Causes) {
    let opaque = config.get("opaque");
    if !opaque.is_set() {
        return found.required(&opaque, "");
    }
    names::driver(&opaque.get("driver"), found);
    let parameters = opaque.get("parameters");
    if !parameters.is_set() {
        found.required(&parameters, "");
    } else if !parameters.value().is_object() {
        found.invalid_as(&parameters, "<value omitted>", "must be a valid JSON object");
    } else if parameters.value().to_string().len() > PARAMETERS_MAX {
        found.too_long(&parameters, PARAMETERS_MAX);
    }
}

/// A name with the domain of who defines it.
fn full_name(name: &Field, found: &mut Causes) {
    qualified(name, name.text(), found);
    if !name.text().contains('/') {
        found.invalid(name, "a fully qualified name must be a domain and a name separated by a slash");
    }
}

fn qualified(told: &Field, name: &str, found: &mut Causes) {
    let (domain, id) = name.split_once('/').map_or((None, name), |(domain, id)| (Some(domain), id));
    if let Some(domain) = domain {
        if domain.is_empty() {
            found.invalid_as(told, "", "the domain must not be empty");
        }
        found.syntax_of(told, domain, syntax::subdomain_name);
    }
    if id.len() > ID_MAX {
        found.too_long(told, ID_MAX);
    }
    found.syntax_of(told, id, names::identifier);
}

/// A class of devices.
pub fn class(class: &Field, found: &mut Causes) {
    let spec = class.get("spec");
    selectors(&spec.get("selectors"), found);
    let config = spec.get("config");
    if config.len() > REQUESTS_MAX {
        found.too_many(&config, REQUESTS_MAX);
    }
    config.items().for_each(|config| configuration(&config, found));
}

/// Devices of one pool, as a driver tells them.
pub fn slice(slice: &Field, found: &mut Causes) {
    let spec = slice.get("spec");
    let pool = spec.get("pool");
    names::driver(&spec.get("driver"), found);
    pool_name(&pool.get("name"), found);
    if pool.get("resourceSliceCount").int().unwrap_or(0) <= 0 {
        found.invalid(&pool.get("resourceSliceCount"), "must be greater than zero");
    }
    if pool.get("generation").int().is_some_and(|generation| generation < 0) {
        found.invalid(&pool.get("generation"), "must be greater than or equal to zero");
    }
    places(&spec, &["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"], found);
    let (devices, counters) = (spec.get("devices"), spec.get("sharedCounters"));
    if devices.is_set() && counters.is_set() {
        found.invalid_as(&spec, "", "only one of `sharedCounters` or `devices` is allowed");
    }
    amounts::distinct(&devices, DEVICES_MAX, amounts::its_name, found);
    devices.items().for_each(|device| self::device(&device, found));
}

fn pool_name(name: &Field, found: &mut Causes) {
    if name.is_empty() {
        return found.required(name, "");
    }
    if name.text().len() > POOL_MAX {
        found.too_long(name, POOL_MAX);
    }
    name.text().split('/').for_each(|part| found.syntax_of(name, part, syntax::subdomain_name));
}

/// On which nodes devices are: said in one way.
fn places(holder: &Field, ways: &[&str], found: &mut Causes) {
    let set: Vec<&&str> = ways.iter().filter(|way| holder.get(way).is_set()).collect();
    let all: Vec<String> = ways.iter().map(|way| format!("`{way}`")).collect();
    let one = format!("exactly one of {} is required", all.join(", "));
    match set.as_slice() {
        [] => found.required(holder, &one),
        [_] => {}
        _ => found.invalid_as(holder, "", &format!("{one}, but multiple fields are set")),
    }
    let (node, chosen) = (holder.get("nodeName"), holder.get("nodeSelector"));
    if node.is_set() {
        found.syntax(&node, syntax::subdomain_name);
    }
    chosen.get("nodeSelectorTerms").items().for_each(|term| selector::node_term(&term, true, found));
}

fn device(device: &Field, found: &mut Causes) {
    found.syntax(&device.get("name"), syntax::label_name);
    let (attributes, capacity) = (device.get("attributes"), device.get("capacity"));
    let together = attributes.len() + capacity.len();
    if together > ATTRIBUTES_MAX {
        let why = format!("the total number of attributes and capacities must not exceed {ATTRIBUTES_MAX}");
        found.invalid_as(device, Value::from(together), &why);
    }
    for (name, attribute) in attributes.entries() {
        qualified(&attributes, name, found);
        if attribute.len() != 1 {
            found.invalid(&attribute, "exactly one value must be specified");
        }
        for kind in ["string", "version"] {
            let value = attribute.get(kind);
            if value.text().len() > VALUE_MAX {
                found.too_long(&value, VALUE_MAX);
            }
        }
    }
    capacity.entries().for_each(|(name, _)| qualified(&capacity, name, found));
    for taint in device.get("taints").items() {
        let effect = taint.get("effect");
        found.syntax(&taint.get("key"), syntax::qualified_name);
        found.limit(&taint.get("value"), Limit::Text(syntax::label_value));
        found.limit(&effect, if effect.is_empty() { Limit::Required } else { Limit::OneOf(DEVICE_EFFECTS) });
    }
}
