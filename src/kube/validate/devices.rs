//! Devices: what claims ask for, and what drivers say of the devices that they have.

pub(crate) mod allocation;
mod capacity;
pub(crate) mod slice;

use std::collections::{BTreeMap, BTreeSet};

use super::causes::{Causes, Limit};
use super::field::Field;
use super::{amounts, meta, names, syntax};
use crate::device_selector::{self, DeviceSelector, SelectorError};
use shoal_model::CollectTree as _;

const REQUESTS_MAX: usize = 32;
const ALTERNATIVES_MAX: usize = 8;
const TOLERATIONS_MAX: usize = 16;
const PARAMETERS_MAX: usize = 10 * 1024;
const POOL_MAX: usize = 253;
const ID_MAX: usize = 32;

/// The spec of a ResourceClaimTemplate.
pub fn template(spec: &Field, found: &mut Causes) {
    let metadata = spec.get("metadata");
    meta::annotations(&metadata.get("annotations"), found);
    meta::labels(&metadata.get("labels"), found);
    for (name, value) in metadata.entries() {
        if !matches!(name, "annotations" | "labels") && !value.is_empty() && value.int() != Some(0) {
            found.forbidden(&metadata.get(name), "cannot be set");
        }
    }
    claim(&spec.get("spec"), found);
}

/// What a claim asks for.
pub fn claim(spec: &Field, found: &mut Causes) {
    let devices = spec.get("devices");
    let requests = devices.get("requests");
    amounts::distinct(&requests, REQUESTS_MAX, amounts::its_name, found);
    let known = request_names(spec);
    // As in Kubernetes, the items of an oversized list are not validated: that bounds the selectors to compile.
    for request in requests.items().filter(|_| requests.len() <= REQUESTS_MAX) {
        let (exactly, alternatives) = (request.get("exactly"), request.get("firstAvailable"));
        found.syntax(&request.get("name"), syntax::label_name);
        let one = "exactly one of `exactly` or `firstAvailable` is required";
        match (exactly.is_set(), alternatives.is_empty()) {
            (false, true) => found.required(&request, one),
            (true, false) => found.invalid(&request, &format!("{one}, but multiple fields are set")),
            (true, true) => self::request(&exactly, found),
            (false, false) => {
                amounts::distinct(&alternatives, ALTERNATIVES_MAX, amounts::its_name, found);
                for alternative in alternatives.items().take(ALTERNATIVES_MAX) {
                    found.syntax(&alternative.get("name"), syntax::label_name);
                    self::request(&alternative, found);
                }
            }
        }
    }
    found.limits(&devices, &[("constraints", Limit::Items(REQUESTS_MAX)), ("config", Limit::Items(REQUESTS_MAX))]);
    for constraint in devices.get("constraints").items() {
        referred(&constraint.get("requests"), &known, found);
        let (same, distinct) = (constraint.get("matchAttribute"), constraint.get("distinctAttribute"));
        match (same.is_set(), distinct.is_set()) {
            (true, _) => full_name(&same, found),
            (false, true) => full_name(&distinct, found),
            (false, false) => {
                let one = "exactly one of \"matchAttribute\" or \"distinctAttribute\" is required";
                found.required(&constraint, &format!("{one}, but multiple fields are set"));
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
    tolerations(&request.get("tolerations"), found);
}

fn tolerations(tolerations: &Field, found: &mut Causes) {
    found.limit(tolerations, Limit::Items(TOLERATIONS_MAX));
    for toleration in tolerations.items() {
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

fn taint(taint: &Field, found: &mut Causes) {
    found.syntax(&taint.get("key"), syntax::qualified_name);
    found.limit(&taint.get("value"), Limit::Text(syntax::label_value));
    found.limit(&taint.get("effect"), Limit::Choice(DEVICE_EFFECTS));
}

fn selectors(selectors: &Field, found: &mut Causes) {
    if selectors.len() > REQUESTS_MAX {
        return found.too_many(selectors, REQUESTS_MAX);
    }
    for selector in selectors.items() {
        let cel = selector.get("cel");
        found.limit(&cel, Limit::Required);
        let expression = cel.get("expression");
        if !cel.is_set() || found.is_full() {
            continue;
        }
        match DeviceSelector::validate(expression.text()) {
            Ok(()) => {}
            Err(SelectorError::TooLong) => found.too_long(&expression, device_selector::MAX_LENGTH),
            Err(SelectorError::Invalid(detail)) => found.invalid(&expression, &detail),
            Err(error @ SelectorError::TooComplex) => found.forbidden(&expression, &error.to_string()),
        }
    }
}

fn referred(list: &Field, known: &RequestNames, found: &mut Causes) {
    list.items().for_each(|name| request_name(&name, known, found));
    amounts::distinct(list, REQUESTS_MAX, amounts::itself, found);
}

/// The requests of a claim, each with its alternatives.
type RequestNames<'v> = BTreeMap<&'v str, BTreeSet<&'v str>>;

fn request_names<'v>(spec: &Field<'v, '_>) -> RequestNames<'v> {
    let name = |one: Field<'v, '_>| one.get("name").text();
    spec.get("devices")
        .get("requests")
        .items()
        .map(|one| (name(one), one.get("firstAvailable").items().map(name).collect_tree()))
        .collect_tree()
}

fn request_name(name: &Field, known: &RequestNames, found: &mut Causes) {
    const WHY: &str =
        "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
    let parts: Vec<&str> = name.text().split('/').collect();
    let is_known = match parts.as_slice() {
        [request] => known.contains_key(request),
        [request, part] => known.get(request).is_some_and(|all| all.contains(part)),
        _ => return found.invalid(name, WHY),
    };
    parts.iter().for_each(|part| found.syntax_of(name, part, syntax::label_name));
    if !is_known {
        found.invalid(name, WHY);
    }
}

fn configuration(config: &Field, found: &mut Causes) {
    let opaque = config.get("opaque");
    if !opaque.is_set() {
        return found.required(&opaque, "");
    }
    names::driver(&opaque.get("driver"), found);
    parameters(opaque.get("parameters"), found);
}

fn parameters(parameters: Field, found: &mut Causes) {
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
    // Kubernetes does not validate a name with several slashes.
    if id.contains('/') {
        return;
    }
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
    let extended = spec.get("extendedResourceName");
    if extended.is_set() && !super::pod::resources::is_extended(extended.text()) {
        found.invalid(&extended, "must be a valid extended resource name");
    }
}

/// The spec of a DeviceTaintRule.
pub fn taint_rule(spec: &Field, found: &mut Causes) {
    let selector = spec.get("deviceSelector");
    let (driver, pool) = (selector.get("driver"), selector.get("pool"));
    if driver.is_set() {
        names::driver(&driver, found);
    }
    if pool.is_set() {
        pool_name(&pool, found);
    }
    found.limit(&selector.get("device"), Limit::Given(syntax::label_name));
    taint(&spec.get("taint"), found);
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

/// The conditions that binding a device waits for, and those that end the wait.
fn binding(device: &Field, found: &mut Causes) {
    const CONDITIONS_MAX: usize = 4;
    let (good, bad) = ("bindingConditions", "bindingFailureConditions");
    for (name, other) in [(good, bad), (bad, good)] {
        let list = device.get(name);
        list.items().for_each(|condition| found.syntax(&condition, syntax::qualified_name));
        amounts::distinct(&list, CONDITIONS_MAX, amounts::itself, found);
        if list.is_empty() && !device.get(other).is_empty() {
            found.invalid_whole(&list, &format!("{name} are required to use {other}"));
        }
    }
    for condition in device.get(bad).items().take(CONDITIONS_MAX) {
        if device.get(good).items().any(|other| other.value() == condition.value()) {
            found.invalid(&condition, &format!("{bad} must not overlap with {good}"));
        }
    }
}
