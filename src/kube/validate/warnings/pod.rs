//! Pods and templates: labels, annotations and volumes of former versions, repetitions, selectors that match nothing.

use std::collections::BTreeSet;

use super::{Warnings, address, containers, ports, volumes, whole_bytes};
use crate::validate::field::Field;
use crate::validate::syntax;

const FORMER_LABELS: &[(&str, &str)] = &[
    ("beta.kubernetes.io/arch", "deprecated since v1.14; use \"kubernetes.io/arch\" instead"),
    ("beta.kubernetes.io/os", "deprecated since v1.14; use \"kubernetes.io/os\" instead"),
    (
        "failure-domain.beta.kubernetes.io/region",
        "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead",
    ),
    ("failure-domain.beta.kubernetes.io/zone", "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead"),
    ("beta.kubernetes.io/instance-type", "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead"),
    ("app.kubernetes.io/created-by", "deprecated since v1.9"),
    ("scheduler.alpha.kubernetes.io/preferAvoidPods", "deprecated since v1.22; use Taints and Tolerations instead"),
    ("node-role.kubernetes.io/master", "use \"node-role.kubernetes.io/control-plane\" instead"),
];

const FORMER_ANNOTATIONS: &[(&str, &str)] = &[
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    ("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
    ("security.alpha.kubernetes.io/unsafe-sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
];

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
const MATCHES_NOTHING: &str = "a null labelSelector results in matching no pod";

/// A new pod, or a template that pods will be made of.
pub fn pod(pod: &Field, found: &mut Warnings) {
    let (metadata, spec) = (pod.get("metadata"), pod.get("spec").indexed());
    let annotations = metadata.get("annotations");
    nodes(&spec, found);
    spread(&spec.get("topologySpreadConstraints"), found);
    for (key, why) in FORMER_ANNOTATIONS {
        let annotation = annotations.entry(key);
        if annotation.is_set() {
            found.of(&annotation, why);
        }
    }
    volumes::volumes(&spec.get("volumes"), found);
    repeated(&spec.get("hostAliases"), "ip", found);
    repeated(&spec.get("imagePullSecrets"), "name", found);
    for secret in spec.get("imagePullSecrets").items().filter(|secret| secret.get("name").is_empty()) {
        found.of(&secret.get("name"), "invalid empty name \"\"");
    }
    for resource in ["memory", "ephemeral-storage"] {
        whole_bytes(&spec.get("overhead").entry(resource), found);
    }
    containers::containers(&annotations, &spec, found);
    ports::ports(&spec, found);
    let grace = spec.get("terminationGracePeriodSeconds");
    if grace.int().is_some_and(|seconds| seconds < 0) {
        found.of(&grace, "must be >= 0; negative values are invalid and will be treated as 1");
    }
    neighbours(&spec.get("affinity"), found);
    spec.get("dnsConfig").get("nameservers").items().for_each(|server| address(&server, found));
    spec.get("hostAliases").items().for_each(|alias| address(&alias.get("ip"), found));
}

/// Labels of nodes that have other names by now, and values that no label has.
fn nodes(spec: &Field, found: &mut Warnings) {
    for (key, value) in spec.get("nodeSelector").entries() {
        if let Some(why) = former(key) {
            found.of(&value, why);
        }
    }
    let affinity = spec.get("affinity");
    let affinity = affinity.get("nodeAffinity");
    for term in affinity.get(REQUIRED).get("nodeSelectorTerms").items() {
        expressions(&term, false, found);
    }
    for term in affinity.get(PREFERRED).items() {
        expressions(&term.get("preference"), true, found);
    }
}

fn expressions(term: &Field, with_values: bool, found: &mut Warnings) {
    for expression in term.get("matchExpressions").items() {
        let key = expression.get("key");
        if let Some(why) = former(key.text()) {
            found.of(&key, &format!("{} is {why}", key.text()));
        }
        for value in expression.get("values").items().filter(|_| with_values) {
            for complaint in syntax::label_value(value.text()) {
                found.of(&value, &format!("{} is invalid, {complaint}", value.text()));
            }
        }
    }
}

fn former(label: &str) -> Option<&'static str> {
    FORMER_LABELS.iter().find(|(key, _)| *key == label).map(|(_, why)| *why)
}

fn spread(constraints: &Field, found: &mut Warnings) {
    for constraint in constraints.items() {
        let (key, selector) = (constraint.get("topologyKey"), constraint.get("labelSelector"));
        if let Some(why) = former(key.text()) {
            found.of(&key, &format!("{} is {why}", key.text()));
        }
        if !selector.is_set() {
            found.of(&selector, MATCHES_NOTHING);
        }
    }
}

fn neighbours(affinity: &Field, found: &mut Warnings) {
    for kind in ["podAffinity", "podAntiAffinity"] {
        let affinity = affinity.get(kind);
        for term in affinity.get(REQUIRED).items() {
            selects(&term, found);
        }
        for term in affinity.get(PREFERRED).items() {
            selects(&term.get("podAffinityTerm"), found);
        }
    }
}

fn selects(term: &Field, found: &mut Warnings) {
    let selector = term.get("labelSelector");
    if !selector.is_set() {
        found.of(&selector, MATCHES_NOTHING);
    }
}

/// Items that should differ in a field.
fn repeated(items: &Field, key: &str, found: &mut Warnings) {
    let mut known = BTreeSet::new();
    for item in items.items() {
        let field = item.get(key);
        if !known.insert(field.text()) {
            found.of(&field, &format!("duplicate {key} {:?}", field.text()));
        }
    }
}
