//! Labels [delegated](shoal_plan::rights::delegation) namespaces, and records their privileged pods.
//!
//! Admission exempts the pods of a stored template by itself. A pod needs an entry if an operator creates it, if a webhook
//! adds its privileges, or if it comes from an earlier template. The entry lasts as long as the pod's controller.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use rand::Rng;
use serde_json::{Value, json};

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Timestamp};
use shoal_plan::cluster::defaults::{self, ClosedDefault};
use shoal_plan::cluster::{restore, settings};
use shoal_plan::rights::delegation::{self, DELEGATED, EXEMPT_PODS, ExemptPod, WORKLOADS};
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, owner, select, write};
use shoal_policy::pod_security::{ENFORCE_LABEL, PodSecurityConfig, pod_fingerprint};

/// Maximum number of entries of one namespace. They take 140 of the 256 KiB that its annotations may have.
const MAX_EXEMPT_PODS: usize = 2000;

/// The controller. Its keys are namespaces; that of `kube-system` also adopts the restriction after an upgrade.
#[derive(Debug, Default)]
pub struct DelegatedNamespaces;

impl Controller for DelegatedNamespaces {
    fn name(&self) -> &'static str {
        "pod-security-controller"
    }

    /// The controller of a pod can be of any resource.
    fn follows(&self) -> Follows {
        Follows::Everything
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        let key = &object.key;
        if *key == defaults::key() || settings::is_config_map(key) || restore::is_mark(key) || key.is(id::CLUSTER_ROLES)
        {
            return snapshot.list(id::NAMESPACES, None).map(|namespace| namespace.key.clone()).collect();
        }
        if key.is(id::NAMESPACES) {
            return vec![key.clone()];
        }
        let Some(namespace) = snapshot.get(&ObjectKey::new(id::NAMESPACES, "", &key.namespace)) else {
            return Vec::new();
        };
        let is_affected = key.is(id::ROLES)
            || key.is(id::ROLE_BINDINGS)
            || (select::label(namespace, DELEGATED).is_some() && changes_entries(namespace, object, snapshot));
        is_affected.then(|| namespace.key.clone()).into_iter().collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let restriction = ClosedDefault::PodSecurity;
        let mut commands = Vec::new();
        if restriction.is_in_force(snapshot) {
            commands.extend(snapshot.get(key).into_iter().flat_map(|namespace| update(namespace, snapshot)));
        } else if *key == defaults::key() && restriction.is_due(snapshot) {
            commands.extend(snapshot.list(id::NAMESPACES, None).flat_map(|namespace| update(namespace, snapshot)));
            commands.push(restriction.put_in_force());
        }
        Ok(Plan::of(commands))
    }
}

/// One line for each namespace that the restriction would hold to `baseline`, and for each workload that it would exempt.
pub fn list_affected(snapshot: &Snapshot) -> Vec<String> {
    let mut lines = Vec::new();
    for namespace in snapshot.list(id::NAMESPACES, None) {
        let Some(config) = read_hold(namespace, snapshot) else { continue };
        lines.push(format!("namespace {} is held to the Pod Security level baseline", namespace.key.name));
        lines.extend(list_privileged(namespace, &config, snapshot).iter().map(|workload| describe(workload)));
    }
    lines
}

/// One line for each workload that is exempt now.
pub fn list_exemptions(snapshot: &Snapshot) -> Vec<String> {
    if !ClosedDefault::PodSecurity.is_in_force(snapshot) {
        return Vec::new();
    }
    let namespaces = snapshot.list(id::NAMESPACES, None);
    let lists = namespaces.filter_map(|one| Some(list_privileged(one, &read_hold(one, snapshot)?, snapshot)));
    lists.flatten().map(|workload| describe(&workload)).collect()
}

/// One line for each delegated namespace that a label or a setting opens to privileged pods. Reads no workloads.
pub fn list_unrestricted(snapshot: &Snapshot) -> Vec<String> {
    let stored = delegation::stored_settings(snapshot);
    let config = PodSecurityConfig::from_settings(|key| stored.get(key).map(String::as_str));
    let is_open_by_default = delegation::has_explicit_level(&stored) && config.defaults.enforce.is_privileged();
    let is_open = |namespace: &Object| {
        config.is_exempt_namespace(&namespace.key.name)
            || select::label(namespace, ENFORCE_LABEL).map_or(is_open_by_default, |level| level == "privileged")
    };
    let open = snapshot.list(id::NAMESPACES, None).filter(|namespace| is_open(namespace));
    let names = open.map(|namespace| &*namespace.key.name).filter(|name| delegation::is_delegated(snapshot, name));
    names.map(|name| format!("namespace {name} lets its users run privileged pods")).collect()
}

fn describe(workload: &str) -> String {
    format!("{workload} remains privileged")
}

/// The settings, if `namespace` is held to `baseline` while the restriction is in force.
fn read_hold(namespace: &Object, snapshot: &Snapshot) -> Option<PodSecurityConfig> {
    let name = &*namespace.key.name;
    if select::label(namespace, ENFORCE_LABEL).is_some() || !delegation::is_delegated(snapshot, name) {
        return None;
    }
    let stored = delegation::stored_settings(snapshot);
    let config = PodSecurityConfig::from_settings(|key| stored.get(key).map(String::as_str));
    (!delegation::has_explicit_level(&stored) && !config.is_exempt_namespace(name)).then_some(config)
}

fn list_privileged(namespace: &Object, config: &PodSecurityConfig, snapshot: &Snapshot) -> Vec<String> {
    let violations = |resource: ResourceId, workload: &Value| config.delegated_violations(resource, workload);
    delegation::privileged_workloads(snapshot, &namespace.key.name, &violations)
}

fn update(namespace: &Object, snapshot: &Snapshot) -> Vec<Command> {
    let Some(config) = read_hold(namespace, snapshot).filter(|_| namespace.is_readable()) else { return Vec::new() };
    let name = &*namespace.key.name;
    let stored = ExemptPod::read_all(namespace);
    let mut entries = stored.clone();
    entries.retain(|entry| snapshot.by_uid(&entry.owner).is_some());
    for entry in snapshot.list(id::PODS, Some(name)).flat_map(|pod| entries_of(pod, &config, snapshot)) {
        if entries.len() < MAX_EXEMPT_PODS {
            entries.insert(entry);
        }
    }
    let is_labelled = delegation::is_labelled(snapshot, name);
    if is_labelled && entries == stored {
        return Vec::new();
    }
    let mut patch = json!({ "metadata": { "labels": { DELEGATED: "true" } } });
    if entries != stored {
        write::set_at(&mut patch, &["metadata", "annotations", EXEMPT_PODS], join(&entries));
    }
    let mut commands = vec![write::patch(namespace, patch)];
    let workloads = if is_labelled { Vec::new() } else { list_privileged(namespace, &config, snapshot) };
    if !workloads.is_empty() {
        let message = delegation::describe_privileged(name, &workloads);
        commands.push(write::event(namespace, true, "PrivilegedWorkloads", message));
    }
    commands
}

/// Whether a change of `object` adds an entry to its namespace or removes one.
fn changes_entries(namespace: &Object, object: &Object, snapshot: &Snapshot) -> bool {
    let is_owner = || select::annotation(namespace, EXEMPT_PODS).is_some_and(|all| all.contains(object.uid()));
    if snapshot.by_uid(object.uid()).is_none() {
        return is_owner();
    }
    // Exemptions only remove entries, so the default settings find every pod that can need one.
    let config = PodSecurityConfig::default();
    let needed = if object.key.is(id::PODS) {
        entries_of(object, &config, snapshot)
    } else {
        // The pods of an earlier template need an entry once their workload has one without violations.
        let pod = snapshot.owned_by(object.uid()).find(|owned| owned.key.is(id::PODS));
        pod.map_or_default(|pod| entries_of(pod, &config, snapshot))
    };
    !needed.is_empty() && !ExemptPod::read_all(namespace).is_superset(&BTreeSet::from_iter(needed))
}

/// The entries that the replacement of `pod` needs: one if the scheduler places it, and one if it names its node.
fn entries_of(pod: &Object, config: &PodSecurityConfig, snapshot: &Snapshot) -> Vec<ExemptPod> {
    let Some(controller) = owner::controller(pod).and_then(|owner| snapshot.by_uid(&owner.uid)) else {
        return Vec::new();
    };
    let Ok(mut body) = pod.value() else { return Vec::new() };
    // A debug container is not replaced.
    if let Some(containers) = body.pointer_mut("/spec/ephemeralContainers") {
        *containers = json!([]);
    }
    let has_privileged_template = || {
        let resource = WORKLOADS.into_iter().find(|resource| controller.key.is(*resource));
        resource.zip(controller.value().ok()).is_some_and(|(id, body)| config.delegated_violations(id, &body).is_some())
    };
    if config.check_delegated(&body).is_empty() || has_privileged_template() {
        return Vec::new();
    }
    [false, true].map(|includes_node| ExemptPod::new(controller.uid(), &pod_fingerprint(&body, includes_node))).into()
}

fn join(entries: &BTreeSet<ExemptPod>) -> String {
    entries.iter().map(ExemptPod::to_string).collect::<Vec<_>>().join(" ")
}
