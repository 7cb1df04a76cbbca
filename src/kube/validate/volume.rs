//! Persistent volumes, their classes, and the drivers behind them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::causes::{Causes, FieldLimits, Limit};
use super::field::Field;
use super::pod::volumes as sources;
use super::{amounts, claim, names, selector, syntax};
use shoal_model::CollectTree as _;

/// Parameters of a class: how many, and how many bytes together.
const PARAMETERS_MAX: usize = 512;
const PARAMETER_BYTES_MAX: usize = 256 * 1024;
const NODE_ID_MAX: usize = 256;
const ERROR_MAX: usize = 1024;
/// Greatest code of such an error.
const CODE_MAX: i64 = i32::MAX as i64;
const ATTRIBUTES: &str = "volumeAttributesClassName";
const MOVE_RECORD: &str = "local.shoal.dev/move";
/// Seconds that a token lives.
const TOKEN: std::ops::RangeInclusive<i64> = 600..=1 << 32;
const SPEC: FieldLimits = &[
    ("storageClassName", Limit::Text(syntax::subdomain_name)),
    ("volumeMode", Limit::OneOf(&["Block", "Filesystem"])),
];

/// A persistent volume.
pub fn volume(volume: &Field, found: &mut Causes) {
    let spec = volume.get("spec");
    let (capacity, policy, class) =
        (spec.get("capacity"), spec.get("persistentVolumeReclaimPolicy"), spec.get("volumeAttributesClassName"));
    claim::access_modes(&spec.get("accessModes"), "", found);
    if capacity.is_empty() {
        found.required(&capacity, "");
    }
    if !capacity.entry("storage").is_set() || capacity.len() > 1 {
        found.not_supported_as(&capacity, capacity.value(), &["storage"]);
    }
    for (_, size) in capacity.entries() {
        amounts::size(&size, found);
        amounts::positive(&size, found);
    }
    found.limit(&policy, Limit::OneOf(&["Delete", "Recycle", "Retain"]));
    let affinity = spec.get("nodeAffinity");
    if affinity.is_set() {
        node_affinity(&affinity, found);
    }
    let kind = sources::persistent(&spec, found);
    if kind == Some("local") && !affinity.is_set() {
        found.required(&affinity, "Local volume requires node affinity");
    }
    let host = spec.get("hostPath");
    if policy.text() == "Recycle" && host.get("path").text().trim_end_matches('/').is_empty() && host.is_set() {
        found.forbidden(&policy, "may not be 'recycle' for a hostPath mount of '/'");
    }
    found.limits(&spec, SPEC);
    if class.is_set() {
        if class.is_empty() {
            found.required(&class, "an empty string is disallowed");
        }
        found.limit(&class, Limit::Text(syntax::subdomain_name));
        if !spec.get("csi").is_set() {
            found.required(&spec.get("csi"), "has to be specified when using volumeAttributesClassName");
        }
    }
}

fn node_affinity(affinity: &Field, found: &mut Causes) {
    let required = affinity.get("required");
    if !required.is_set() {
        found.required(&required, "must specify required node constraints");
    }
    selector::nodes(&required, found);
}

/// What a volume is made of stays as it is.
pub fn changed_volume(old: &Field, new: &Field, found: &mut Causes) {
    let (before, after) = (old.get("spec"), new.get("spec"));
    // The secret for expansion may be added later.
    let is_added = |field: &str| field == "controllerExpandSecretRef" && !before.get("csi").get(field).is_set();
    let is_moved = is_move_commit(old, new);
    if !is_moved && sources::PERSISTENT.iter().any(|kind| differs(&before.get(kind), &after.get(kind), is_added)) {
        let told = after.get("persistentvolumesource");
        found.forbidden(&told, "spec.persistentvolumesource is immutable after creation");
    }
    amounts::immutable(
        &before.get("volumeMode"),
        &new.get("volumeMode").holding(after.get("volumeMode").value()),
        found,
    );
    let (was, is) = (before.get("nodeAffinity"), after.get("nodeAffinity"));
    if was.is_set() && !is_moved {
        amounts::immutable(&was, &new.get("nodeAffinity").holding(is.value()), found);
    }
    let class = after.get(ATTRIBUTES);
    if before.get(ATTRIBUTES).is_set() && !class.is_set() {
        found.forbidden(&class, "update from non-nil value to nil is forbidden");
    }
}

/// Whether the update changes the record of a local volume's move and, of its source, at most the node. Admission lets
/// only the volume controller change that record.
fn is_move_commit(old: &Field, new: &Field) -> bool {
    let [was, is] = [old, new].map(|volume| volume.get("metadata").get("annotations").entry(MOVE_RECORD).value());
    let (before, after) = (old.get("spec"), new.get("spec"));
    let (before, after) = (before.get("csi"), after.get("csi"));
    was != is
        && before.get("driver").text() == "local.shoal.dev"
        && !differs(&before, &after, |field| field == "volumeAttributes")
        && !differs(&before.get("volumeAttributes"), &after.get("volumeAttributes"), |name| name == "node")
}

/// A claim: once it is made, only its size may grow, and only where it is bound.
pub fn changed_claim(old: &Field, new: &Field, found: &mut Causes) {
    let (before, after, status) = (old.get("spec"), new.get("spec"), old.get("status"));
    let is_bound = status.get("phase").text() == "Bound";
    let may_change = |name: &str| match name {
        "volumeName" => before.get(name).is_empty(),
        "storageClassName" => !before.get(name).is_set(),
        "volumeAttributesClassName" => is_bound,
        "resources" => {
            let (was, is) = (before.get(name), after.get(name));
            is_bound
                && !differs(&was, &is, |part| part == "requests")
                && !differs(&was.get("requests"), &is.get("requests"), |asked| asked == "storage")
        }
        _ => false,
    };
    if differs(&before, &after, may_change) {
        let why =
            "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims";
        found.forbidden(&after, why);
    }
    let size = |spec: &Field| spec.get("resources").get("requests").get("storage").quantity();
    let has = status.get("capacity").get("storage").quantity().unwrap_or_default();
    if size(&after).zip(size(&before)).is_some_and(|(now, was)| now < was && now <= has) {
        let resources = after.get("resources");
        found.forbidden(&resources.get("requests").get("storage"), "field can not be less than status.capacity");
    }
    amounts::immutable(
        &before.get("volumeMode"),
        &new.get("volumeMode").holding(after.get("volumeMode").value()),
        found,
    );
    let class = after.get(ATTRIBUTES);
    if class.is_empty()
        && class.value() != before.get(ATTRIBUTES).value()
        && status.get("currentVolumeAttributesClassName").is_set()
    {
        let to = if class.is_set() { "empty string" } else { "nil" };
        found.forbidden(
            &class,
            &format!("update to {to} is forbidden when status.currentVolumeAttributesClassName is not nil"),
        );
    }
}

/// A storage class.
pub fn class(class: &Field, found: &mut Causes) {
    provisioner(&class.get("provisioner"), found);
    parameters(&class.get("parameters"), found);
    let reclaim_policy = class.get("reclaimPolicy");
    // As in Kubernetes, an empty policy is valid. Its volumes get the default of a PersistentVolume, `Retain`.
    if !reclaim_policy.is_empty() {
        found.limit(&reclaim_policy, Limit::OneOf(&["Delete", "Retain"]));
    }
    found.limit(&class.get("volumeBindingMode"), Limit::MustBe(&["Immediate", "WaitForFirstConsumer"]));
    let mut seen: BTreeSet<Vec<(&str, BTreeSet<&str>)>> = BTreeSet::new();
    for term in class.get("allowedTopologies").items() {
        let expressions = term.get("matchLabelExpressions");
        let (mut topology, mut keys) = (Vec::new(), BTreeSet::new());
        for expression in expressions.items() {
            let (key, values) = (expression.get("key"), expression.get("values"));
            found.limit(&values, Limit::Required);
            amounts::distinct(&values, usize::MAX, amounts::itself, found);
            found.syntax(&key, syntax::qualified_name);
            if !keys.insert(key.text()) {
                found.duplicate(&key);
            }
            topology.push((key.text(), values.items().map(|value| value.text()).collect_tree()));
        }
        topology.sort();
        if topology.is_empty() || seen.contains(&topology) {
            found.duplicate_as(&expressions, "");
        }
        seen.insert(topology);
    }
}

fn provisioner(name: &Field, found: &mut Causes) {
    if name.is_empty() {
        return found.required(name, "");
    }
    found.syntax_of(name, &name.text().to_lowercase(), syntax::qualified_name);
}

fn parameters(parameters: &Field, found: &mut Causes) {
    if parameters.len() > PARAMETERS_MAX {
        return found.too_long(parameters, PARAMETERS_MAX);
    }
    if parameters.entry("").is_set() {
        found.invalid_as(parameters, "", "field can not be empty.");
    }
    let size: usize = parameters.entries().map(|(key, value)| key.len() + value.text().len()).sum();
    if size > PARAMETER_BYTES_MAX {
        found.too_long(parameters, PARAMETER_BYTES_MAX);
    }
}

/// What a driver may be asked to change of a volume.
pub fn attributes_class(class: &Field, found: &mut Causes) {
    provisioner(&class.get("driverName"), found);
    let given = class.get("parameters");
    parameters(&given, found);
    if given.is_empty() {
        found.required(&given, "must contain at least one key/value pair");
    }
}

/// A volume that is to be on a node.
pub fn attachment(attachment: &Field, found: &mut Causes) {
    let (spec, status) = (attachment.get("spec"), attachment.get("status"));
    let source = spec.get("source");
    let (name, inline) = (source.get("persistentVolumeName"), source.get("inlineVolumeSpec"));
    names::driver(&spec.get("attacher"), found);
    let one = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    match (name.is_set(), inline.is_set()) {
        (false, false) => found.required(&source, one),
        (true, true) => found.forbidden(&source, one),
        (true, false) if name.is_empty() => found.required(&name, "must specify non empty persistentVolumeName"),
        (true, false) => found.syntax(&name, syntax::subdomain_name),
        (false, true) => {
            claim::access_modes(&inline.get("accessModes"), "", found);
            if !inline.get("csi").is_set() {
                found.required(&inline.get("csi"), "has to be specified in the context of inline volumes");
            }
            sources::persistent(&inline, found);
        }
    }
    found.syntax(&spec.get("nodeName"), syntax::subdomain_name);
    for name in ["attachError", "detachError"] {
        found.limits(
            &status.get(name),
            &[("message", Limit::Bytes(ERROR_MAX)), ("errorCode", Limit::Between(0, CODE_MAX))],
        );
    }
}

/// A driver.
pub fn driver(driver: &Field, found: &mut Causes) {
    let spec = driver.get("spec");
    let (tokens, period) = (spec.get("tokenRequests"), spec.get("nodeAllocatableUpdatePeriodSeconds"));
    found.limit(&spec.get("fsGroupPolicy"), Limit::OneOf(&["File", "None", "ReadWriteOnceWithFSType"]));
    let mut audiences = BTreeSet::new();
    for token in tokens.items() {
        let (audience, lives) = (token.get("audience"), token.get("expirationSeconds"));
        if !audiences.insert(audience.text()) {
            found.duplicate_as(&audience, audience.text());
            continue;
        }
        match lives.int() {
            Some(seconds) if seconds < *TOKEN.start() => {
                found.invalid(&lives, "may not specify a duration less than 10 minutes");
            }
            Some(seconds) if seconds > *TOKEN.end() => {
                found.invalid(&lives, "may not specify a duration larger than 2^32 seconds");
            }
            _ => {}
        }
    }
    let modes = spec.get("volumeLifecycleModes");
    for mode in modes.items().filter(|mode| !matches!(mode.text(), "Persistent" | "Ephemeral")) {
        found.not_supported_as(&modes, mode.value(), &["Persistent", "Ephemeral"]);
    }
    if period.int().is_some_and(|seconds| seconds < 10) {
        found.invalid(&period, "must be greater than or equal to 10 seconds");
    }
    let in_secrets = spec.get("serviceAccountTokenInSecrets");
    if in_secrets.is_set() && tokens.is_empty() {
        found.invalid(&in_secrets, "serviceAccountTokenInSecrets is set but no tokenRequests are specified");
    }
}

/// The drivers of a node.
pub fn node_drivers(node: &Field, found: &mut Causes) {
    let spec = node.get("spec");
    let mut seen = BTreeSet::new();
    for driver in spec.get("drivers").items() {
        let (name, id, keys) = (driver.get("name"), driver.get("nodeID"), driver.get("topologyKeys"));
        names::driver(&name, found);
        found.limit(&id, Limit::Required);
        if id.text().len() > NODE_ID_MAX {
            found.invalid(&id, &format!("must be {NODE_ID_MAX} characters or less"));
        }
        found.limit(&driver.get("allocatable").get("count"), Limit::NotNegative);
        if !seen.insert(name.text()) {
            found.duplicate(&name);
        }
        let mut known = BTreeSet::new();
        for key in keys.items() {
            found.limit(&driver.holding(key.value()), Limit::Required);
            if !known.insert(key.text()) {
                found.duplicate_as(&driver, key.text());
            }
            found.syntax_of(&driver, key.text(), syntax::qualified_name);
        }
    }
}

/// What a driver said of a node stays, but for how many volumes it takes.
pub fn changed_drivers(old: &Field, new: &Field, found: &mut Causes) {
    let fixed = |driver: &Field| {
        let mut fixed = driver.value().clone();
        fixed.as_object_mut().map(|fields| fields.remove("allocatable"));
        fixed
    };
    let (before, after) = (old.get("spec"), new.get("spec"));
    let drivers = after.get("drivers");
    let known = before.get("drivers");
    let known: BTreeMap<&str, Value> = known.items().map(|was| (was.get("name").text(), fixed(&was))).collect_tree();
    for is in drivers.items() {
        if known.get(is.get("name").text()).is_some_and(|was| *was != fixed(&is)) {
            found.invalid_as(&drivers, Value::clone(is.value()), "field is immutable");
        }
    }
}

/// How much room a driver has where.
pub fn capacity(capacity: &Field, found: &mut Causes) {
    selector::selector(&capacity.get("nodeTopology"), found);
    found.syntax(&capacity.get("storageClassName"), syntax::subdomain_name);
    amounts::not_negative(&capacity.get("capacity"), found);
}

fn differs(old: &Field, new: &Field, may_change: impl Fn(&str) -> bool) -> bool {
    old.entries()
        .chain(new.entries())
        .any(|(name, _)| !may_change(name) && old.get(name).value() != new.get(name).value())
}
