//! Where a pod may run: affinities, spread over topologies, tolerations, gates.

use std::collections::{BTreeMap, BTreeSet};

use crate::validate::causes::{Causes, FieldLimits, Limit};
use crate::validate::field::Field;
use crate::validate::{selector, syntax};
use shoal_model::CollectTree as _;

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
/// What a taint does to pods that do not tolerate it.
pub const EFFECTS: &[&str] = &["NoSchedule", "PreferNoSchedule", "NoExecute"];
const POLICY: Limit = Limit::OneOf(&["Honor", "Ignore"]);
const SPREAD: FieldLimits = &[("nodeAffinityPolicy", POLICY), ("nodeTaintsPolicy", POLICY)];
const ACTIONS: &[&str] = &["DoNotSchedule", "ScheduleAnyway"];

/// Affinity to nodes, and to and against pods.
pub fn affinity(affinity: &Field, is_pod: bool, found: &mut Causes) {
    let nodes = affinity.get("nodeAffinity");
    selector::nodes(&nodes.get(REQUIRED), found);
    for term in nodes.get(PREFERRED).items() {
        weight(&term, found);
        selector::node_term(&term.get("preference"), false, found);
    }
    for kind in ["podAffinity", "podAntiAffinity"] {
        let pods = affinity.get(kind);
        pods.get(REQUIRED).items().for_each(|term| pod_term(&term, is_pod, found));
        for term in pods.get(PREFERRED).items() {
            weight(&term, found);
            pod_term(&term.get("podAffinityTerm"), is_pod, found);
        }
    }
}

fn weight(term: &Field, found: &mut Causes) {
    let weight = term.get("weight");
    let number = weight.int().unwrap_or(0);
    if !(1..=100).contains(&number) {
        found.invalid_as(&weight, number, "must be in the range 1-100");
    }
}

fn pod_term(term: &Field, is_pod: bool, found: &mut Causes) {
    selector::selector(&term.get("labelSelector"), found);
    selector::selector(&term.get("namespaceSelector"), found);
    for namespace in term.get("namespaces").items() {
        // Kubernetes tells it without its place in the list.
        found.syntax_of(&term.get("namespace"), namespace.text(), syntax::label_name);
    }
    label_keys(term, is_pod, found);
    let key = term.get("topologyKey");
    if key.is_empty() {
        found.required(&key, "can not be empty");
    }
    found.syntax(&key, syntax::qualified_name);
}

/// Labels whose values the pod's own decide: they need a selector to add to, and cannot be in it already. A template's are
/// added when a pod is made of it.
fn label_keys(holder: &Field, is_pod: bool, found: &mut Causes) {
    let (matching, differing) = (holder.get("matchLabelKeys"), holder.get("mismatchLabelKeys"));
    let selector = holder.get("labelSelector");
    for keys in [&matching, &differing] {
        if !keys.is_empty() && !selector.is_set() {
            found.forbidden(keys, "must not be specified when labelSelector is not set");
        } else {
            keys.items().for_each(|key| found.syntax(&key, syntax::qualified_name));
        }
    }
    let labels = selector.get("matchLabels");
    let mut mentioned: BTreeMap<&str, usize> = BTreeMap::new();
    for expression in selector.get("matchExpressions").items() {
        *mentioned.entry(expression.get("key").text()).or_default() += 1;
    }
    let differing: BTreeSet<&str> = differing.items().map(|key| key.text()).collect_tree();
    for key in matching.items() {
        let mentions = mentioned.get(key.text()).copied().unwrap_or(0);
        let mentions = mentions + usize::from(labels.entry(key.text()).is_set());
        if mentions > usize::from(!is_pod) {
            found.invalid(&key, "exists in both matchLabelKeys and labelSelector");
        }
        if differing.contains(key.text()) {
            found.invalid(&key, "exists in both matchLabelKeys and mismatchLabelKeys");
        }
    }
}

/// How evenly pods are spread.
pub fn spread<'v>(constraints: &Field<'v, '_>, is_pod: bool, found: &mut Causes) {
    let what = |one: &Field<'v, '_>| (one.get("topologyKey").text(), one.get("whenUnsatisfiable").text());
    let last: BTreeMap<_, usize> = constraints.items().enumerate().map(|(at, one)| (what(&one), at)).collect_tree();
    for (at, constraint) in constraints.items().enumerate() {
        let (skew, key) = (constraint.get("maxSkew"), constraint.get("topologyKey"));
        let action = constraint.get("whenUnsatisfiable");
        positive(&skew, skew.int().unwrap_or(0), found);
        if key.is_empty() {
            found.required(&key, "can not be empty");
        }
        found.limit(&action, Limit::MustBe(ACTIONS));
        if last.get(&what(&constraint)).is_some_and(|last| *last > at) {
            let told = format!("{{{}, {}}}", key.text(), action.text());
            found.duplicate_as(&constraint.get("{topologyKey, whenUnsatisfiable}"), told);
        }
        min_domains(&constraint, found);
        found.limits(&constraint, SPREAD);
        label_keys(&constraint, is_pod, found);
        selector::selector(&constraint.get("labelSelector"), found);
    }
}

fn positive(field: &Field, number: i64, found: &mut Causes) {
    if number <= 0 {
        found.invalid_as(field, number, "must be greater than zero");
    }
}

fn min_domains(constraint: &Field, found: &mut Causes) {
    let (domains, action) = (constraint.get("minDomains"), constraint.get("whenUnsatisfiable"));
    let Some(number) = domains.int() else { return };
    positive(&domains, number, found);
    if action.text() != "DoNotSchedule" {
        let why = format!("can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {}", action.text());
        found.invalid(&domains, &why);
    }
}

/// Taints that the pod bears.
pub fn tolerations(tolerations: &Field, found: &mut Causes) {
    for toleration in tolerations.items() {
        let of = |name| toleration.get(name);
        let (key, operator, value, effect) = (of("key"), of("operator"), of("value"), of("effect"));
        found.limit(&key, Limit::Text(syntax::qualified_name));
        if key.is_empty() && operator.text() != "Exists" {
            let why = "operator must be Exists when `key` is empty, which means \"match all values and all keys\"";
            found.invalid(&operator, why);
        }
        if of("tolerationSeconds").is_set() && effect.text() != "NoExecute" {
            found.invalid(&effect, "effect must be 'NoExecute' when `tolerationSeconds` is set");
        }
        match operator.text() {
            "" | "Equal" => {
                let complaints = syntax::label_value(value.text());
                if !complaints.is_empty() {
                    found.invalid_as(&operator, value.text(), &complaints.join(";"));
                }
            }
            "Exists" if !value.is_empty() => {
                found.invalid_as(&operator, value.text(), "value must be empty when `operator` is 'Exists'");
            }
            "Exists" => {}
            "Lt" | "Gt" => found.not_supported(&operator, &["Equal", "Exists", "Lt", "Gt"]),
            _ => found.not_supported(&operator, &["Equal", "Exists"]),
        }
        if !effect.is_empty() {
            found.limit(&effect, Limit::OneOf(EFFECTS));
        }
    }
}

/// What holds a pod back, each once.
pub fn gates(gates: &Field, found: &mut Causes) {
    let mut seen = BTreeSet::new();
    for gate in gates.items() {
        let name = gate.get("name").text();
        found.syntax_of(&gate, name, syntax::qualified_name);
        if !seen.insert(name) {
            found.duplicate_as(&gate, name);
        }
    }
}
