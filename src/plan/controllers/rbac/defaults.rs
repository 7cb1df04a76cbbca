//! The roles that every cluster has, and who has them: made anew where somebody deletes them, and given what is missing where a
//! newer release has more, unless they say that they are not to be touched.

#![allow(clippy::indexing_slicing, reason = "a field of a JSON object that is made here")]

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::controllers::kept::{KeptObjects, may_be_mended};
use crate::write;
use shoal_kube::json::list;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};

const TABLE: &str = include_str!("defaults.txt");
const GROUP: &str = "rbac.authorization.k8s.io";
const API_VERSION: &str = "rbac.authorization.k8s.io/v1";
/// Annotation: whether the cluster may add what is missing.
const AUTO_UPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
const KINDS: [(&str, ResourceId); 4] = [
    ("ClusterRole", id::CLUSTER_ROLES),
    ("ClusterRoleBinding", id::CLUSTER_ROLE_BINDINGS),
    ("Role", id::ROLES),
    ("RoleBinding", id::ROLE_BINDINGS),
];

static DEFAULTS: LazyLock<BTreeMap<ObjectKey, Value>> =
    LazyLock::new(|| read(TABLE).into_iter().chain(super::controllers::objects()).collect());

/// The objects of a table.
pub(super) fn read(table: &str) -> Vec<(ObjectKey, Value)> {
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

/// Keeps them.
pub const DEFAULT_ROLES: KeptObjects = KeptObjects {
    name: "default-role-controller",
    resources: &[id::CLUSTER_ROLES, id::CLUSTER_ROLE_BINDINGS, id::ROLES, id::ROLE_BINDINGS],
    wanted: &DEFAULTS,
    mended: completed,
};

/// The object with the rules or subjects that it lacks; `None` where it has all, or is to be left alone.
fn completed(mut object: Value, wanted: &Value) -> Option<Value> {
    if !may_be_mended(&object, AUTO_UPDATE) {
        return None;
    }
    let field = if wanted.get("subjects").is_some() { "subjects" } else { "rules" };
    let pointer = format!("/{field}");
    let has = list(&object, &pointer);
    let missing = list(wanted, &pointer).iter().filter(|one| !has.contains(one));
    let all: Vec<Value> = has.iter().chain(missing).cloned().collect();
    if all.len() == has.len() {
        return None;
    }
    write::set(&mut object, field, all.into());
    Some(object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_kube::catalog::Catalog;

    #[test]
    fn every_line_of_the_table_makes_a_part_of_an_object_that_is_valid() {
        let lines = TABLE.lines().filter(|line| !line.starts_with('#'));
        let of_controllers = include_str!("controllers.txt").lines().filter(|line| !line.starts_with(['#', ' ']));
        assert_eq!(DEFAULTS.len(), lines.filter(|line| !line.starts_with(' ')).count() + 2 * of_controllers.count());
        for (key, object) in DEFAULTS.iter() {
            let row = Catalog::built_in().of_key(key).unwrap();
            let mut body = object.clone();
            shoal_kube::default::apply(row, &mut body);
            assert_eq!(&body, object, "defaults change nothing, so that it is written once");
            assert_eq!(shoal_kube::validate::create(row, &body), Vec::new(), "{key}");
        }
    }
}
