//! Adapts the node names and labels in pod templates, and checks that a node of the target matches each workload.
//!
//! ReplicaSets and ControllerRevisions change in the same way as their owners, so the change starts no rollout.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::fields::{HOSTNAME_LABEL, has_labels, is_history, items_mut, remove, skip_flag, strings, template_pointer};
use crate::objects::{ClusterObjects, ImportContext, of_resource};
use crate::report::ImportReport;
use shoal_kube::json::{at, list, set, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_model::selector::{LabelSelector, Operator, Requirement};
use shoal_plan::write::set_at;

const REQUIRED: &str = "/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
const PREFERRED: &str = "/affinity/nodeAffinity/preferredDuringSchedulingIgnoredDuringExecution";
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
/// Labels of k3s and older Kubernetes releases, and their equivalents on Shoal's nodes.
const LABELS: [(&str, &str); 5] = [
    ("node-role.kubernetes.io/master", CONTROL_PLANE),
    ("node-role.kubernetes.io/etcd", CONTROL_PLANE),
    ("k3s.io/hostname", HOSTNAME_LABEL),
    ("beta.kubernetes.io/os", "kubernetes.io/os"),
    ("beta.kubernetes.io/arch", "kubernetes.io/arch"),
];

struct Renames<'a> {
    nodes: BTreeMap<&'a str, &'a str>,
    labels: Vec<(&'static str, &'static str)>,
}

pub fn adapt(context: &ImportContext<'_>, objects: &mut ClusterObjects, report: &mut ImportReport) {
    let old_nodes: Vec<&Value> = of_resource(context.source, "nodes").map(|(_, node)| node).collect();
    let new_nodes: Vec<&Value> = of_resource(context.target, "nodes").map(|(_, node)| node).collect();
    let is_absent = |name: &str| new_nodes.iter().all(|node| at(node, "/metadata/labels").get(name).is_none());
    let mut renames = Renames {
        nodes: context.options.node_map.iter().map(|(old, new)| (old.as_str(), new.as_str())).collect(),
        labels: LABELS.into_iter().filter(|(old, _)| is_absent(old)).collect(),
    };
    if let ([old], [new]) = (old_nodes.as_slice(), new_nodes.as_slice()) {
        renames.nodes.entry(text(old, "/metadata/name")).or_insert(text(new, "/metadata/name"));
    }
    for (key, object) in objects {
        let Some(pointer) = template_pointer(key) else { continue };
        let is_reported = !is_history(key, object);
        let is_optional = key.is(id::DAEMON_SETS) || at(object, "/spec/replicas").as_u64() == Some(0);
        let Some(spec) = object.pointer_mut(pointer).and_then(|template| template.get_mut("spec")) else { continue };
        let had_node = old_nodes.is_empty() || old_nodes.iter().any(|node| fits(spec, node));
        let before = constraints(spec);
        renames.apply(spec);
        if !is_reported {
            continue;
        }
        if constraints(spec) != before {
            report.translated(key, "selects this cluster's node names and labels; change its manifest or chart too");
        }
        if had_node && !new_nodes.is_empty() && !new_nodes.iter().any(|node| fits(spec, node)) {
            report_unschedulable(key, is_optional, report);
        }
        check_runtime(context, key, spec, &new_nodes, report);
    }
}

fn constraints(spec: &Value) -> [Value; 3] {
    ["/nodeName", "/nodeSelector", "/affinity/nodeAffinity"].map(|field| at(spec, field).clone())
}

fn report_unschedulable(key: &ObjectKey, is_optional: bool, report: &mut ImportReport) {
    let message = format!(
        "no node of this cluster matches its nodeName, nodeSelector or node affinity; label a node, or add \
         --map-node OLD=NEW or {}",
        skip_flag(key)
    );
    if is_optional {
        report.warning(key, message);
    } else {
        report.decision(key, message);
    }
}

fn check_runtime(
    context: &ImportContext<'_>,
    key: &ObjectKey,
    spec: &Value,
    nodes: &[&Value],
    report: &mut ImportReport,
) {
    let Some(name) = at(spec, "/runtimeClassName").as_str() else { return };
    let class = ObjectKey::new(id::RUNTIME_CLASSES, "", name);
    let Some(class) = context.target.get(&class).or_else(|| context.source.get(&class)) else { return };
    let handler = text(class, "/handler");
    let mut installed = nodes.iter().flat_map(|node| list(node, "/status/runtimeHandlers"));
    if !installed.any(|installed| text(installed, "/name") == handler) {
        report.warning(key, format!("its pods cannot start until a node has the runtime handler {handler:?}"));
    }
}

impl Renames<'_> {
    fn apply(&self, spec: &mut Value) {
        for &(old, new) in &self.labels {
            if let Some(value) = remove(spec, &["nodeSelector", old]) {
                set_at(spec, &["nodeSelector", new], value);
            }
        }
        for (name, value) in spec.get_mut("nodeSelector").and_then(Value::as_object_mut).into_iter().flatten() {
            self.rename_value(name, value);
        }
        if let Some(name) = spec.get_mut("nodeName") {
            self.rename_value(HOSTNAME_LABEL, name);
        }
        items_mut(spec, REQUIRED).for_each(|term| self.rename_term(term));
        let preferences = items_mut(spec, PREFERRED).filter_map(|term| term.get_mut("preference"));
        preferences.for_each(|term| self.rename_term(term));
    }

    fn rename_term(&self, term: &mut Value) {
        for field in ["/matchExpressions", "/matchFields"] {
            for requirement in items_mut(term, field) {
                let old = text(requirement, "/key");
                let name = self.labels.iter().find(|pair| pair.0 == old).map_or(old, |pair| pair.1).to_owned();
                items_mut(requirement, "/values").for_each(|value| self.rename_value(&name, value));
                set(requirement, "key", name);
            }
        }
    }

    fn rename_value(&self, label: &str, value: &mut Value) {
        let new = match (label, value.as_str()) {
            (HOSTNAME_LABEL | "metadata.name", Some(old)) => self.nodes.get(old).copied(),
            // kubeadm leaves the value of this label empty.
            (CONTROL_PLANE, Some("")) => Some("true"),
            _ => None,
        };
        if let Some(new) = new {
            *value = new.into();
        }
    }
}

/// Whether the name and labels of `node` satisfy a pod's spec.
fn fits(spec: &Value, node: &Value) -> bool {
    let (name, labels) = (text(node, "/metadata/name"), at(node, "/metadata/labels"));
    let is_match = |term: &Value| {
        let requirements = list(term, "/matchExpressions").iter().chain(list(term, "/matchFields"));
        let requirements = requirements.map(|item| Requirement {
            key: text(item, "/key").to_owned(),
            operator: Operator::named(text(item, "/operator"), strings(item, "/values").map(str::to_owned).collect()),
        });
        let selector = LabelSelector { requirements: requirements.collect() };
        selector.matches_with(|key| if key == "metadata.name" { Some(name) } else { labels.get(key)?.as_str() })
    };
    let terms = list(spec, REQUIRED);
    ["", name].contains(&text(spec, "/nodeName"))
        && has_labels(node, at(spec, "/nodeSelector"))
        && (terms.is_empty() || terms.iter().any(is_match))
}
