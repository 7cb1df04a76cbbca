//! Recognizes the objects that a stop treats specially: operators, infrastructure and GitOps objects.

use std::collections::BTreeSet;

use serde_json::Value;
use shoal_kube::json::{at, list, text};
use shoal_model::ObjectKey;

use super::pods::{template, workloads};
use super::step::{APPLICATIONS, BUNDLE_DEPLOYMENTS, BUNDLES, GIT_REPOS, HELM_RELEASES, KUSTOMIZATIONS, TRIGGERS};
use crate::objects::{ClusterObjects, object_key, of_resource};

/// Images that can provide the address of the source's API. Without it, the stop could not be reversed.
const API_ACCESS_IMAGES: [&str; 4] = ["kube-vip", "keepalived", "rancher/rancher-agent", "tailscale/k8s-operator"];
/// A GitOps resource, and the labels with which it writes its name and namespace on the objects that it manages.
const MANAGER_LABELS: [(&str, &str, &str); 4] = [
    (KUSTOMIZATIONS, "kustomize.toolkit.fluxcd.io/name", "kustomize.toolkit.fluxcd.io/namespace"),
    (HELM_RELEASES, "helm.toolkit.fluxcd.io/name", "helm.toolkit.fluxcd.io/namespace"),
    (BUNDLES, "fleet.cattle.io/bundle-name", "fleet.cattle.io/bundle-namespace"),
    (GIT_REPOS, "fleet.cattle.io/repo-name", "fleet.cattle.io/bundle-namespace"),
];

/// The namespaces and names of the ServiceAccounts that may create or scale workloads.
pub(super) fn operator_accounts(source: &ClusterObjects) -> BTreeSet<(&str, &str)> {
    let mut accounts = BTreeSet::new();
    let bindings = ["rolebindings.rbac.authorization.k8s.io", "clusterrolebindings.rbac.authorization.k8s.io"];
    for (key, binding) in bindings.into_iter().flat_map(|resource| of_resource(source, resource)) {
        let name = text(binding, "/roleRef/name");
        let role = match text(binding, "/roleRef/kind") {
            "Role" => object_key("roles.rbac.authorization.k8s.io", &key.namespace, name),
            _ => object_key("clusterroles.rbac.authorization.k8s.io", "", name),
        };
        if source.get(&role).is_some_and(|role| list(role, "/rules").iter().any(can_start_workloads)) {
            for subject in
                list(binding, "/subjects").iter().filter(|subject| text(subject, "/kind") == "ServiceAccount")
            {
                accounts.insert((at(subject, "/namespace").as_str().unwrap_or(&key.namespace), text(subject, "/name")));
            }
        }
    }
    accounts
}

fn can_start_workloads(rule: &Value) -> bool {
    let scalable = ["deployments", "statefulsets", "daemonsets", "replicasets", "applications", "bundledeployments"];
    (names_any(rule, "/verbs", &["update", "patch"]) && names_any(rule, "/resources", &scalable))
        || (names_any(rule, "/verbs", &["create"]) && names_any(rule, "/resources", &["pods", "jobs"]))
}

/// The namespaces that are dedicated to a CSI driver. Longhorn and Rook run their data path there.
pub(super) fn storage_namespaces(source: &ClusterObjects) -> BTreeSet<&str> {
    let mut namespaces = BTreeSet::new();
    for (key, object) in workloads(source) {
        if !matches!(&*key.namespace, "kube-system" | "default") && is_csi_driver(template(key, object)) {
            namespaces.insert(&*key.namespace);
        }
    }
    namespaces
}

/// Explains why the source needs a workload in order to stop pods, to serve their volumes, or to start them again.
pub(super) fn infrastructure_role(pod: &Value, is_in_storage_namespace: bool) -> Option<&'static str> {
    let provides_api =
        |container: &Value| API_ACCESS_IMAGES.iter().any(|image| text(container, "/image").contains(image));
    if is_in_storage_namespace || is_csi_driver(pod) {
        Some("it belongs to a storage driver")
    } else if mounts_host_path(pod, "/cni/") {
        Some("it belongs to the pod network")
    } else if list(pod, "/spec/containers").iter().any(provides_api) {
        Some("it may provide the address of the API")
    } else {
        None
    }
}

fn is_csi_driver(pod: &Value) -> bool {
    let arguments = list(pod, "/spec/containers").iter().flat_map(|container| list(container, "/args"));
    mounts_host_path(pod, "/plugins_registry")
        || arguments.filter_map(Value::as_str).any(|argument| argument.contains("-csi-address"))
}

fn mounts_host_path(pod: &Value, part: &str) -> bool {
    list(pod, "/spec/volumes").iter().any(|volume| text(volume, "/hostPath/path").contains(part))
}

/// The GitOps objects and autoscalers that are selected, or that manage a selected object.
pub(super) fn triggers(source: &ClusterObjects, selected: &BTreeSet<ObjectKey>) -> BTreeSet<ObjectKey> {
    let mut found = BTreeSet::new();
    let mut names = BTreeSet::new();
    for (key, object) in source.iter().filter(|(key, _)| !key.namespace.is_empty() && selected.contains(*key)) {
        names.insert([text(object, "/kind"), &*key.namespace, &*key.name]);
        found.extend(labelled_managers(key, object));
        if TRIGGERS.iter().any(|(resource, _)| *resource == &*key.resource) {
            found.insert(key.clone());
        }
    }
    for (key, object) in of_resource(source, APPLICATIONS).chain(of_resource(source, BUNDLE_DEPLOYMENTS)) {
        let mut managed = list(object, "/status/resources").iter();
        if managed.any(|entry| names.contains(&["/kind", "/namespace", "/name"].map(|field| text(entry, field)))) {
            found.insert(key.clone());
        }
    }
    // Fleet passes `paused` down to its dependents. Flux resets `suspend` only if the manifest has that field.
    let mut pending: Vec<ObjectKey> = found.iter().cloned().collect();
    while let Some(key) = pending.pop() {
        let Some(object) = source.get(&key) else { continue };
        if key.resource.ends_with(".fleet.cattle.io") || !at(object, "/spec/suspend").is_null() {
            pending.extend(labelled_managers(&key, object).into_iter().filter(|parent| found.insert(parent.clone())));
        }
    }
    found
}

fn labelled_managers(key: &ObjectKey, object: &Value) -> Vec<ObjectKey> {
    let label = |name: &str| at(object, "/metadata/labels").get(name).and_then(Value::as_str);
    let managers = MANAGER_LABELS.into_iter().filter_map(|(resource, name, namespace)| {
        let name = label(name)?;
        Some(object_key(resource, label(namespace).unwrap_or(&key.namespace), name))
    });
    managers.collect()
}

/// Whether a list in a rule has a wildcard or one of `names`, with or without a subresource.
pub(super) fn names_any(rule: &Value, pointer: &str, names: &[&str]) -> bool {
    let mut entries = list(rule, pointer).iter().filter_map(|entry| entry.as_str()?.split('/').next());
    entries.any(|entry| entry == "*" || names.contains(&entry))
}
