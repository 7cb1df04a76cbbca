//! The text format of the tables of built-in roles and bindings.

#![allow(clippy::indexing_slicing, reason = "a field of a JSON object that is made here")]

use serde_json::{Value, json};

use crate::write;
use shoal_kube::json::list;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};

const GROUP: &str = "rbac.authorization.k8s.io";
const API_VERSION: &str = "rbac.authorization.k8s.io/v1";
/// Annotation: whether the cluster may add what is missing.
pub const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
const KINDS: [(&str, ResourceId); 4] = [
    ("ClusterRole", id::CLUSTER_ROLES),
    ("ClusterRoleBinding", id::CLUSTER_ROLE_BINDINGS),
    ("Role", id::ROLES),
    ("RoleBinding", id::ROLE_BINDINGS),
];

/// The objects of a table.
pub fn read(table: &str) -> Vec<(ObjectKey, Value)> {
    let mut made: Vec<(ObjectKey, Value)> = Vec::new();
    for line in table.lines().filter(|line| !line.starts_with('#')) {
        match (line.strip_prefix("  "), made.last_mut()) {
            (Some(rule), Some((_, role))) => {
                let all = list(role, "/rules").iter().cloned().chain(rules(rule)).collect::<Value>();
                write::set(role, "rules", all);
            }
            _ => made.extend(head(line)),
        }
    }
    made
}

/// A role without its rules, or a whole binding.
pub(super) fn head(line: &str) -> Option<(ObjectKey, Value)> {
    let mut words = line.split(' ');
    let (kind, place) = (words.next()?, words.next()?);
    let (_, resource) = KINDS.iter().find(|(known, _)| *known == kind)?;
    let (namespace, name) = place.split_once('/').unwrap_or(("", place));
    let mut metadata = json!({
        "name": name, "annotations": { AUTO_UPDATE: "true" },
        "labels": { "kubernetes.io/bootstrapping": "rbac-defaults" },
    });
    if !namespace.is_empty() {
        metadata["namespace"] = namespace.into();
    }
    let mut object = json!({ "apiVersion": API_VERSION, "kind": kind });
    if kind.ends_with("Binding") {
        let (kind, name) = words.next()?.split_once(':')?;
        object["roleRef"] = json!({ "apiGroup": GROUP, "kind": kind, "name": name });
        let subject = |(kind, name)| json!({ "apiGroup": GROUP, "kind": kind, "name": name });
        object["subjects"] = words.filter_map(|word| word.split_once(':')).map(subject).collect();
    } else {
        for (what, role) in words.filter_map(|word| word.split_once('=')) {
            let label = format!("{GROUP}/aggregate-to-{role}");
            if what == "part-of" {
                metadata["labels"][label] = "true".into();
            } else {
                object["aggregationRule"] = json!({ "clusterRoleSelectors": [{ "matchLabels": { label: "true" } }] });
            }
        }
    }
    object["metadata"] = metadata;
    Some((ObjectKey::new(*resource, namespace, name), object))
}

/// `get,list apps:deployments :pods = one`, `get /metrics`: a rule for each group.
pub(super) fn rules(line: &str) -> Vec<Value> {
    let (line, names) = line.split_once(" = ").unwrap_or((line, ""));
    let (verbs, about) = line.split_once(' ').unwrap_or((line, ""));
    let each = |text: &str| text.split(',').map(Value::from).collect::<Value>();
    if !about.contains(':') {
        let paths: Value = about.split(' ').map(Value::from).collect();
        return vec![json!({ "verbs": each(verbs), "nonResourceURLs": paths })];
    }
    let of_group = |(group, resources): (&str, &str)| {
        let mut rule = json!({ "verbs": each(verbs), "apiGroups": [group], "resources": each(resources) });
        if !names.is_empty() {
            rule["resourceNames"] = each(names);
        }
        rule
    };
    about.split(' ').filter_map(|word| word.split_once(':')).map(of_group).collect()
}
