//! ResourceSlices: devices, the nodes that reach them, and their counters.

use serde_json::Value;

use super::capacity::request_policy;
use super::{binding, pool_name, qualified, taint};
use crate::validate::causes::{Causes, Limit};
use crate::validate::field::Field;
use crate::validate::{amounts, names, selector, syntax};

/// Half as many where one has taints or consumes counters.
const DEVICES_MAX: usize = 128;
const ATTRIBUTES_MAX: usize = 32;
const VALUE_MAX: usize = 64;
const TAINTS_MAX: usize = 16;
const COUNTER_SETS_MAX: usize = 8;
const CONSUMED_SETS_MAX: usize = 2;
const COUNTERS_MAX: usize = 32;
const PER_DEVICE: &str = "`perDeviceNodeSelection` is set to true in the ResourceSlice spec";
const PLACES: [&str; 4] = ["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"];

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
    slice_nodes(&spec, found);
    let (devices, counters) = (spec.get("devices"), spec.get("sharedCounters"));
    if devices.is_set() && counters.is_set() {
        found.invalid_as(&spec, "", "only one of `sharedCounters` or `devices` is allowed");
    }
    let is_costly = devices.items().any(|one| one.get("taints").is_set() || one.get("consumesCounters").is_set());
    amounts::distinct(&devices, if is_costly { DEVICES_MAX / 2 } else { DEVICES_MAX }, amounts::its_name, found);
    for device in devices.items() {
        self::device(&device, found);
        device_nodes(&device, spec.get("perDeviceNodeSelection").is_true(), found);
        binding(&device, found);
    }
    counters.items().for_each(|set| counter_set(&set, "name", found));
    amounts::distinct(&counters, COUNTER_SETS_MAX, amounts::its_name, found);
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
        found.limit(&attribute.get("version"), Limit::Given(semantic_version));
        found.limits(&attribute, &[("string", Limit::Bytes(VALUE_MAX)), ("version", Limit::Bytes(VALUE_MAX))]);
    }
    for (name, amount) in capacity.entries() {
        qualified(&capacity, name, found);
        let policy = amount.get("requestPolicy");
        if policy.is_set() && !device.get("allowMultipleAllocations").is_true() {
            found.forbidden(&policy, "allowMultipleAllocations must be true");
        } else {
            request_policy(&amount, found);
        }
    }
    found.limit(&device.get("taints"), Limit::Items(TAINTS_MAX));
    device.get("taints").items().for_each(|one| taint(&one, found));
    let consumed = device.get("consumesCounters");
    consumed.items().for_each(|set| counter_set(&set, "counterSet", found));
    amounts::distinct(&consumed, CONSUMED_SETS_MAX, |set| crate::json::text(set, "/counterSet"), found);
}

fn slice_nodes(spec: &Field, found: &mut Causes) {
    let one = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    let several = format!("{one}, but multiple fields are set");
    nodes(spec, ["must be either unset or set to a non-empty string", one, &several], found);
    let chosen = spec.get("nodeSelector");
    let terms = chosen.get("nodeSelectorTerms");
    if chosen.is_set() && terms.len() != 1 {
        found.invalid_whole(&terms, "must have exactly one node selector term");
    }
}

fn device_nodes(device: &Field, per_device: bool, found: &mut Causes) {
    if per_device {
        let one = format!("exactly one of `nodeName`, `nodeSelector`, or `allNodes` is required when {PER_DEVICE}");
        nodes(device, ["must not be empty", &one, &one], found);
    } else if PLACES.iter().any(|way| device.get(way).is_set()) {
        let why = format!("`nodeName`, `nodeSelector` and `allNodes` can only be set if {PER_DEVICE}");
        found.invalid_as(device, Value::Null, &why);
    }
}

/// Nodes are named in exactly one way.
fn nodes(holder: &Field, [empty, none, several]: [&str; 3], found: &mut Causes) {
    let mut set = Vec::new();
    for way in PLACES {
        let field = holder.get(way);
        if field.is_false() {
            found.invalid(&field, "must be either unset or set to true");
        } else if field.value() == "" {
            found.invalid(&field, empty);
        } else if field.is_set() {
            set.push(format!("`{way}`"));
        }
    }
    found.limit(&holder.get("nodeName"), Limit::Text(syntax::subdomain_name));
    selector::nodes(&holder.get("nodeSelector"), found);
    match set.len() {
        0 => found.required(holder, none),
        1 => {}
        _ => found.invalid_as(holder, format!("{{{}}}", set.join(", ")), several),
    }
}

fn counter_set(set: &Field, name: &str, found: &mut Causes) {
    names::required(&set.get(name), syntax::label_name, found);
    found.limits(set, &[("counters", Limit::Required), ("counters", Limit::Items(COUNTERS_MAX))]);
    let counters = set.get("counters");
    counters.entries().for_each(|(name, _)| found.syntax_of(&counters, name, syntax::label_name));
}

fn semantic_version(text: &str) -> Vec<String> {
    let (text, build) = text.split_once('+').unwrap_or((text, "0"));
    let (core, early) = text.split_once('-').unwrap_or((text, "0"));
    let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    let is_word =
        |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    let is_ordered = |part: &str| is_word(part) && !(is_digits(part) && part.len() > 1 && part.starts_with('0'));
    let fits = core.split('.').count() == 3
        && core.split('.').all(|part| is_digits(part) && is_ordered(part))
        && early.split('.').all(is_ordered)
        && build.split('.').all(is_word);
    if fits { Vec::new() } else { vec!["must be a string compatible with semver.org spec 2.0.0".to_owned()] }
}
