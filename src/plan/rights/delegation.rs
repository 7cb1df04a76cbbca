//! Delegated namespaces: those in which a RoleBinding lets users write workloads.
//!
//! Without an `enforce` label, such a namespace is held to the Pod Security level `baseline`. Admission derives that from
//! the same snapshot that authorizes the user, so no request falls between a binding and its effect. A controller then
//! sets [`DELEGATED`]. Otherwise a namespace's `admin` could move their permissions to a ServiceAccount, delete their own
//! binding, and so lift the level.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;

use k8s_openapi::api::rbac::v1::{ClusterRole, Role, RoleBinding, Subject};
use serde_json::Value;

use crate::cluster::settings;
use crate::{Snapshot, owner, select};
use shoal_kube::json::text;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, ResourceId};

/// The label of a namespace that has been delegated. It outlives the binding.
pub const DELEGATED: &str = "shoal.dev/delegated";
/// The annotation of a namespace that lists the pods which may be replaced, although no template shows their privileges.
pub const EXEMPT_PODS: &str = "shoal.dev/exempt-pods";
/// Pods, and the resources whose controllers create pods.
pub const WORKLOADS: [ResourceId; 8] = [
    id::PODS,
    id::REPLICATION_CONTROLLERS,
    id::DAEMON_SETS,
    id::DEPLOYMENTS,
    id::REPLICA_SETS,
    id::STATEFUL_SETS,
    id::CRON_JOBS,
    id::JOBS,
];
/// The ClusterRoles that delegate a namespace even to a ServiceAccount.
const USER_ROLES: [&str; 3] = ["edit", "admin", "cluster-admin"];
/// 128 bits, because users choose the pods that are compared.
const DIGEST_BYTES: usize = 16;
/// Maximum number of workloads that one message names.
const MAX_NAMED: usize = 10;

/// One entry of [`EXEMPT_PODS`], written as `OWNER:DIGEST`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExemptPod {
    /// The UID of the pod's controller.
    pub owner: String,
    /// Identifies the pod's spec.
    pub digest: String,
}

impl ExemptPod {
    /// The entry for the pods of `owner` whose spec has this `fingerprint`.
    pub fn new(owner: &str, fingerprint: &str) -> Self {
        let mut digest = String::new();
        for byte in
            ring::digest::digest(&ring::digest::SHA256, fingerprint.as_bytes()).as_ref().iter().take(DIGEST_BYTES)
        {
            let _ = write!(digest, "{byte:02x}");
        }
        Self { owner: owner.to_owned(), digest }
    }

    /// The entries of a namespace.
    pub fn read_all(namespace: &Object) -> BTreeSet<Self> {
        let entries = select::annotation(namespace, EXEMPT_PODS).unwrap_or_default().split_whitespace();
        let pairs = entries.filter_map(|entry| entry.rsplit_once(':'));
        pairs.map(|(owner, digest)| Self { owner: owner.to_owned(), digest: digest.to_owned() }).collect_tree()
    }
}

impl std::fmt::Display for ExemptPod {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.owner, self.digest)
    }
}

/// Whether a RoleBinding delegates `namespace`, or once did.
pub fn is_delegated(snapshot: &Snapshot, namespace: &str) -> bool {
    let mut bindings = snapshot.list(id::ROLE_BINDINGS, Some(namespace));
    is_labelled(snapshot, namespace)
        || bindings.any(|one| one.view::<RoleBinding>().is_ok_and(|binding| delegates(snapshot, namespace, &binding)))
}

/// Whether `namespace` has the label [`DELEGATED`].
pub fn is_labelled(snapshot: &Snapshot, namespace: &str) -> bool {
    let found = snapshot.get(&ObjectKey::new(id::NAMESPACES, "", namespace));
    found.is_some_and(|namespace| select::label(namespace, DELEGATED) == Some("true"))
}

/// Whether `binding` lets a user or a group write workloads, or gives a ServiceAccount a role that is meant for users.
pub fn delegates(snapshot: &Snapshot, namespace: &str, binding: &RoleBinding) -> bool {
    let subjects = binding.subjects.as_deref().unwrap_or_default();
    let role = &binding.role_ref;
    if role.kind == "ClusterRole" && USER_ROLES.contains(&role.name.as_str()) {
        return !subjects.is_empty();
    }
    if subjects.iter().all(is_program) {
        return false;
    }
    let Some(found) = snapshot.get(&super::role_key(namespace, &role.kind, &role.name)) else { return false };
    if found.key.is(id::ROLES) {
        found.view::<Role>().is_ok_and(|role| role.rules.iter().flatten().any(writes_workloads))
    } else {
        found.view::<ClusterRole>().is_ok_and(|role| role.rules.iter().flatten().any(writes_workloads))
    }
}

/// The stored cluster settings, by key.
pub fn stored_settings(snapshot: &Snapshot) -> settings::SettingValues {
    let config_map = snapshot.get(&settings::key()).and_then(|stored| stored.value().ok());
    config_map.map_or_default(|stored| settings::StoredSettings::read(&stored).values)
}

/// Whether an administrator has chosen the level of all unlabelled namespaces, even if it is `privileged`.
pub fn has_explicit_level(stored: &settings::SettingValues) -> bool {
    stored.contains_key("pod_security.enforce")
}

/// Describes each workload of `namespace` for which `violations` returns the failed checks.
///
/// A pod is represented by its controller, and a ReplicaSet or a Job by its controller if that has violations too.
pub fn privileged_workloads(
    snapshot: &Snapshot,
    namespace: &str,
    violations: &dyn Fn(ResourceId, &Value) -> Option<String>,
) -> Vec<String> {
    let mut found: BTreeMap<&str, (&Arc<Object>, String)> = BTreeMap::new();
    for resource in WORKLOADS {
        for object in snapshot.list(resource, Some(namespace)).filter(|object| !object.is_ended_pod()) {
            let reasons = object.value().ok().and_then(|body| violations(resource, &body));
            found.extend(reasons.map(|reasons| (object.uid(), (object, reasons))));
        }
    }
    let mut lines = BTreeMap::new();
    for (object, reasons) in found.values() {
        let controller = owner::controller(object).and_then(|owner| snapshot.by_uid(&owner.uid));
        // Users write owner references, so a workload is hidden only behind one that is always named or hidden in turn.
        if controller.is_some_and(|owner| found.contains_key(owner.uid()) && rank(owner) > rank(object)) {
            continue;
        }
        let named = controller.filter(|_| object.key.is(id::PODS)).unwrap_or(object);
        lines.insert(&named.key, format!("{} ({reasons})", named.key));
    }
    lines.into_values().collect()
}

/// The message that names the result of [`privileged_workloads`].
pub fn describe_privileged(namespace: &str, workloads: &[String]) -> String {
    let mut names = workloads.get(..MAX_NAMED).unwrap_or(workloads).join(", ");
    if workloads.len() > MAX_NAMED {
        let _ = write!(names, ", and {} more", workloads.len() - MAX_NAMED);
    }
    format!(
        "namespace {namespace:?} is now held to the Pod Security level baseline, because users may write workloads in it; \
         these workloads remain privileged: {names}"
    )
}

/// The UID of the controller of `object`.
pub fn controller_uid(object: &Value) -> Option<&str> {
    controller_reference(object).map(|owner| text(owner, "/uid"))
}

/// The owner reference of the controller of `object`.
pub fn controller_reference(object: &Value) -> Option<&Value> {
    let owners = shoal_kube::json::list(object, "/metadata/ownerReferences");
    owners.iter().find(|owner| shoal_kube::json::is_true(owner, "/controller"))
}

/// The number of controllers between a workload and its pods.
fn rank(workload: &Object) -> u8 {
    match &workload.key {
        key if key.is(id::PODS) => 0,
        key if key.is(id::DEPLOYMENTS) || key.is(id::CRON_JOBS) => 2,
        _ => 1,
    }
}

/// Some charts name their ServiceAccount as a user, or bind the group of one namespace's ServiceAccounts. Shoal's
/// controllers are users too, and one of them creates pods in `kube-system`.
fn is_program(subject: &Subject) -> bool {
    match subject.kind.as_str() {
        "User" => subject.name.starts_with(super::ACCOUNT_PREFIX) || subject.name.starts_with("system:controller:"),
        "Group" => subject.name.starts_with("system:serviceaccounts:"),
        kind => kind == "ServiceAccount",
    }
}

/// A rule with `resourceNames` counts too: changing one workload is enough.
fn writes_workloads(rule: &super::PolicyRule) -> bool {
    let name = rule.resource_names.iter().flatten().next().map_or("", String::as_str);
    let mut targets = WORKLOADS.into_iter().map(|resource| (resource, "")).chain([(id::PODS, "ephemeralcontainers")]);
    targets.any(|(ResourceId { group, plural: resource }, subresource)| {
        let access = |verb| super::Access::Object { verb, group, resource, subresource, namespace: "", name };
        ["create", "update", "patch"].into_iter().any(|verb| super::covers(rule, access(verb)))
    })
}
