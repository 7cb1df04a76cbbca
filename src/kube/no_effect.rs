//! Warnings about what is accepted and has no effect yet, or not all of it. A field leaves the table when it is obeyed.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::Value;

use super::json;
use super::resource::{Resource, id};
use super::validate::field::Field;
use shoal_model::{CollectTree as _, ResourceId};

/// A field by its path (`/` between names; a rule about a list is about each item), for which values there is something to
/// say, and what.
type Rule = (&'static str, fn(&Value) -> bool, &'static str);

const POD: &[Rule] = &[
    ("securityContext/windowsOptions", any, "Windows nodes are not supported; this field has no effect"),
    ("volumes", unmade_volume, "this volume type is not supported; the pod will not start"),
];

const CONTAINER: &[Rule] =
    &[("securityContext/windowsOptions", any, "Windows nodes are not supported; this field has no effect")];

/// Annotations of the CNI `bandwidth` plugin. `~` stands for a slash in a name.
const POD_METADATA: &[Rule] = &[
    ("annotations/kubernetes.io~ingress-bandwidth", any, NO_BANDWIDTH_LIMIT),
    ("annotations/kubernetes.io~egress-bandwidth", any, NO_BANDWIDTH_LIMIT),
];
const NO_BANDWIDTH_LIMIT: &str =
    "has an effect only on nodes that run the CNI plugin `bandwidth` (setting `cni.enabled`)";

/// Of kinds without a pod template; the path begins at the object.
const OTHERS: &[(ResourceId, &[Rule])] = &[(
    id::PERSISTENT_VOLUMES,
    &[(
        "spec",
        unmounted,
        "only local, hostPath, nfs and csi volumes are supported; pods that use this volume will not start",
    )],
)];

/// Kinds whose objects make pods of `spec.template`.
const WORKLOADS: [ResourceId; 6] =
    [id::DEPLOYMENTS, id::REPLICA_SETS, id::REPLICATION_CONTROLLERS, id::STATEFUL_SETS, id::DAEMON_SETS, id::JOBS];

fn any(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        _ => true,
    }
}

/// Whether an object has a field beside these.
fn beside(value: &Value, known: &[&str]) -> bool {
    value.as_object().is_some_and(|fields| fields.keys().any(|name| !known.contains(&name.as_str())))
}

fn unmade_volume(volume: &Value) -> bool {
    beside(
        volume,
        &[
            "configMap",
            "csi",
            "downwardAPI",
            "emptyDir",
            "ephemeral",
            "hostPath",
            "image",
            "name",
            "nfs",
            "persistentVolumeClaim",
            "projected",
            "secret",
        ],
    )
}

fn unmounted(spec: &Value) -> bool {
    spec.get("local").or(spec.get("hostPath")).or(spec.get("nfs")).or(spec.get("csi")).is_none()
}

/// Rules by the names on their paths, so that an object is walked through once, and only where there is a rule.
#[derive(Default, Clone)]
struct Node {
    rules: Vec<Rule>,
    inner: BTreeMap<String, Node>,
}

static PODS: LazyLock<Node> = LazyLock::new(|| {
    let mut pod = Node::of(POD);
    for list in ["containers", "ephemeralContainers", "initContainers"] {
        pod.inner.insert(list.to_owned(), Node::of(CONTAINER));
    }
    let mut template = Node::with("spec", pod);
    template.inner.insert("metadata".to_owned(), Node::of(POD_METADATA));
    template
});

static KINDS: LazyLock<BTreeMap<ResourceId, Node>> = LazyLock::new(|| {
    let below = |names: &[&str]| names.iter().rev().fold(PODS.clone(), |node, name| Node::with(name, node));
    let template = below(&["spec", "template"]);
    let workloads = WORKLOADS.map(|kind| (kind, template.clone()));
    let others = OTHERS.iter().map(|(kind, rules)| (*kind, Node::of(rules)));
    let scheduled = below(&["spec", "jobTemplate", "spec", "template"]);
    [(id::PODS, PODS.clone()), (id::CRON_JOBS, scheduled)].into_iter().chain(workloads).chain(others).collect_tree()
});

impl Node {
    fn of(rules: &[Rule]) -> Self {
        let mut root = Self::default();
        for rule in rules {
            let step = |node, name: &str| -> &mut Self { Self::inner(node, &name.replace('~', "/")) };
            rule.0.split('/').fold(&mut root, step).rules.push(*rule);
        }
        root
    }

    fn inner<'a>(node: &'a mut Self, name: &str) -> &'a mut Self {
        node.inner.entry(name.to_owned()).or_default()
    }

    fn with(name: &str, node: Self) -> Self {
        Self { rules: Vec::new(), inner: [(name.to_owned(), node)].into() }
    }
}

/// What a client should know of the next version of an object, and has not been told of the last one.
pub fn of_change(resource: &Resource, old: &Value, new: &Value) -> Vec<String> {
    let mut warnings = of(resource, new);
    if !warnings.is_empty() {
        let known = of(resource, old);
        warnings.retain(|warning| !known.contains(warning));
    }
    warnings
}

/// What a client should know of an object that it has written: each thing once, with the first field that it is about.
pub fn of(resource: &Resource, object: &Value) -> Vec<String> {
    // Where the whole object does nothing, its fields need no words of their own.
    if let Some(why) = resource.no_effect {
        return vec![format!("{} {:?}: {why}", resource.id.plural, json::text(object, "/metadata/name"))];
    }
    let mut found = Vec::new();
    if let Some(node) = KINDS.get(&resource.id) {
        walk(&Field::root(object), node, &mut found);
    }
    found.into_iter().map(|(path, (_, _, why))| format!("{path}: {why}")).collect()
}

fn walk(field: &Field, node: &Node, found: &mut Vec<(String, Rule)>) {
    if field.value().is_array() {
        return field.items().for_each(|item| walk(&item, node, found));
    }
    for rule in node.rules.iter().filter(|rule| (rule.1)(field.value())) {
        if !found.iter().any(|(_, known)| known.0 == rule.0) {
            found.push((field.path(), *rule));
        }
    }
    for (name, inner) in &node.inner {
        let child = field.get(name);
        if child.is_set() {
            walk(&if name.contains('/') { field.entry(name) } else { child }, inner, found);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use serde_json::json;

    use super::*;
    use crate::catalog::Catalog;
    use crate::{resource, schema};

    fn warned(kind: (&str, &str), object: Value) -> Vec<String> {
        of(Catalog::built_in().by_kind(kind.0, kind.1).unwrap(), &object)
    }

    #[test]
    fn pods_and_templates_are_warned_of_alike_and_each_thing_once() {
        let profile = json!({ "seLinuxOptions": { "type": "spc_t" }, "windowsOptions": { "runAsUserName": "app" } });
        let spec = json!({
            "hostUsers": false, "securityContext": { "seccompProfile": { "type": "Unconfined" } },
            "containers": [{ "name": "a" }, { "name": "b", "securityContext": profile }, { "name": "c", "securityContext": profile }],
            "volumes": [{ "name": "d", "rbd": {} }],
        });
        let lines = [
            "containers[1].securityContext.windowsOptions: Windows nodes are not supported; this field has no effect",
            "volumes[0]: this volume type is not supported; the pod will not start",
        ];
        let below = |path: &str| lines.map(|line| format!("{path}.{line}")).to_vec();
        assert_eq!(warned(("v1", "Pod"), json!({ "spec": spec })), below("spec"));
        let template = json!({ "spec": { "template": { "spec": spec } } });
        assert_eq!(warned(("apps/v1", "Deployment"), template), below("spec.template.spec"));
    }

    #[test]
    fn init_and_ephemeral_containers_get_the_warnings_of_containers() {
        let added = json!({ "name": "a", "securityContext": { "windowsOptions": { "hostProcess": false } } });
        for list in ["initContainers", "ephemeralContainers"] {
            let warnings = warned(("v1", "Pod"), json!({ "spec": { list: [added] } }));
            assert!(warnings.concat().starts_with(&format!("spec.{list}[0].securityContext.windowsOptions: ")));
        }
    }

    #[test]
    fn bandwidth_annotations_warn_on_pods_and_templates() {
        for name in ["kubernetes.io/ingress-bandwidth", "kubernetes.io/egress-bandwidth"] {
            let pod = json!({ "metadata": { "annotations": { name: "1M" } } });
            let warning = format!("metadata.annotations[{name}]: {NO_BANDWIDTH_LIMIT}");
            let workload = json!({ "spec": { "template": pod } });
            assert_eq!(warned(("apps/v1", "Deployment"), workload), [format!("spec.template.{warning}")]);
            assert_eq!(warned(("v1", "Pod"), pod), [warning]);
        }
    }

    #[test]
    fn selinux_fields_cause_no_warning() {
        let context = json!({ "seLinuxOptions": { "level": "s0:c1,c2" }, "seLinuxChangePolicy": "Recursive" });
        assert_eq!(warned(("v1", "Pod"), json!({ "spec": { "securityContext": context } })), [""; 0]);
        assert_eq!(warned(("storage.k8s.io/v1", "CSIDriver"), json!({ "spec": { "seLinuxMount": true } })), [""; 0]);
    }

    #[test]
    fn what_a_client_knows_is_not_said_again() {
        let row = Catalog::built_in().by_kind("v1", "Pod").unwrap();
        let context = json!({ "windowsOptions": { "hostProcess": false } });
        let old = json!({ "spec": { "securityContext": context } });
        let new = json!({ "spec": { "securityContext": context, "volumes": [{ "name": "a", "rbd": {} }] } });
        assert_eq!(
            of_change(row, &old, &new),
            ["spec.volumes[0]: this volume type is not supported; the pod will not start"]
        );
    }

    #[test]
    fn what_works_and_what_is_filled_in_warns_of_nothing() {
        for row in resource::TABLE.iter().filter(|row| row.no_effect.is_none()) {
            let pod = json!({
                "serviceAccountName": "default", "volumes": [{ "name": "v", "emptyDir": { "sizeLimit": "1Mi" } }],
                "containers": [{ "name": "a", "image": "b", "resources": { "limits": { "cpu": "1", "ephemeral-storage": "1Mi" } } }],
            });
            let spec = match row.kind {
                "Pod" => pod,
                "PersistentVolume" => json!({ "hostPath": { "path": "/a" } }),
                _ => json!({ "template": { "spec": pod }, "ports": [{ "port": 1 }] }),
            };
            let mut object = json!({ "metadata": { "name": "a" }, "spec": spec });
            crate::default::apply(row, &mut object);
            assert_eq!(of(row, &object), Vec::<String>::new(), "{}", row.kind);
        }
    }

    /// An object with one field, that of a path.
    fn with(path: &str) -> Value {
        let lists = ["containers", "env", "ports", "sources", "volumeMounts", "volumes"];
        path.rsplit('/').fold(Value::Null, |inner, name| {
            let inner = if lists.contains(&name) && inner.is_object() { json!([inner]) } else { inner };
            json!({ name.replace('~', "/"): inner })
        })
    }

    #[test]
    fn every_rule_is_about_a_field_that_exists() {
        let check = |kind: ResourceId, path: &str| {
            let row = resource::TABLE.iter().find(|row| row.id == kind).unwrap();
            assert_eq!(schema::check(row.type_name, &with(path)), Vec::new(), "{kind} {path}");
        };
        POD.iter().for_each(|rule| check(id::PODS, &format!("spec/{}", rule.0)));
        CONTAINER.iter().for_each(|rule| check(id::PODS, &format!("spec/containers/{}", rule.0)));
        OTHERS
            .iter()
            .flat_map(|(kind, rules)| rules.iter().map(move |rule| (*kind, rule.0)))
            .for_each(|(kind, path)| check(kind, path));
    }

    /// The field as the typed view spells it.
    fn spelt(name: &str) -> String {
        let letters: Vec<char> = name.chars().collect();
        let mut out = String::new();
        for (at, letter) in letters.iter().enumerate() {
            let begins = letters.get(at.wrapping_sub(1)).is_some_and(|before| before.is_lowercase());
            let ends = at > 0 && letters.get(at + 1).is_some_and(|next| next.is_lowercase());
            out.push_str(if letter.is_uppercase() && (begins || ends) { "_" } else { "" });
            out.extend(letter.to_lowercase());
        }
        out
    }

    /// Whether code below `folder` reads a field of that name.
    fn is_read(folder: &Path, field: &str) -> bool {
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).any(|path| {
            let source = path.extension().is_some_and(|extension| extension == "rs") && !path.ends_with("tests.rs");
            let reads = |text: String| {
                text.match_indices(field).any(|(at, _)| {
                    !text[at + field.len()..].starts_with(|next: char| next.is_alphanumeric() || next == '_')
                })
            };
            if path.is_dir() { is_read(&path, field) } else { source && reads(std::fs::read_to_string(&path).unwrap()) }
        })
    }

    #[test]
    fn a_field_that_pods_obey_is_not_warned_of() {
        let whole = POD.iter().chain(CONTAINER).filter(|rule| std::ptr::fn_addr_eq(rule.1, any as fn(&Value) -> bool));
        let names = whole.map(|rule| rule.0.rsplit('/').next().unwrap());
        let (mut checked, source) = (0, Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
        for name in names.filter(|name| !["grpc", "resources"].contains(name)) {
            let field = format!(".{}", spelt(name));
            let read = ["plan", "actors/agent", "runtime"].iter().any(|part| is_read(&source.join(part), &field));
            assert!(!read, "{name} is read somewhere now: it may leave the table");
            checked += 1;
        }
        assert!(checked > 0);
    }
}
