//! Checks that the pods of a workload could start again after a sleep.
//!
//! The current pods stand for their successors, because they have what admission adds to the template.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::Value;

use crate::scheduler::explain::explain;
use shoal_kube::json::{at, is_true, list, number, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, ResourceId};
use shoal_plan::pod::compute::quantities;
use shoal_plan::quota::{self, ScopeFacts};
use shoal_plan::{Snapshot, write};

/// The pods of one workload that are checked. Each costs one evaluation of all nodes.
const MAX_CHECKED_PODS: usize = 32;

type Kind = (ResourceId, &'static str);
const CONFIG_MAP: Kind = (id::CONFIG_MAPS, "ConfigMap");
const SECRET: Kind = (id::SECRETS, "Secret");
/// The references in a volume, a projection, a variable or an `envFrom` entry: the field, and its field with the name.
const REFERENCES: [(&str, &str, Kind); 8] = [
    ("/configMap", "/name", CONFIG_MAP),
    ("/configMapRef", "/name", CONFIG_MAP),
    ("/valueFrom/configMapKeyRef", "/name", CONFIG_MAP),
    ("/secret", "/secretName", SECRET),
    ("/secret", "/name", SECRET),
    ("/secretRef", "/name", SECRET),
    ("/valueFrom/secretKeyRef", "/name", SECRET),
    ("/persistentVolumeClaim", "/claimName", (id::PERSISTENT_VOLUME_CLAIMS, "PersistentVolumeClaim")),
];

/// Returns the first reason why one of the scheduled `pods` would not return.
pub fn check(workload: &Object, pods: &[&Arc<Object>], snapshot: &Snapshot) -> Result<(), String> {
    let workload = workload.value().unwrap_or_default();
    if number(&workload, "/status/updatedReplicas") < number(&workload, "/status/replicas") {
        return Err("its rollout is not complete, so it would wake with another pod template".to_owned());
    }
    let pinned_to = text(&workload, "/spec/template/spec/nodeName");
    let scheduled = pods.iter().filter(|pod| pod.pod_node().is_some() && !pod.is_terminating()).take(MAX_CHECKED_PODS);
    let mut after = snapshot.clone();
    for pod in scheduled.clone() {
        after.remove(&pod.key);
    }
    for pod in scheduled {
        let body = pod.value().unwrap_or_default();
        let failed = |reason: String| format!("pod {} could not start again: {reason}", pod.key.name);
        check_references(at(&body, "/spec"), &pod.key.namespace, snapshot).map_err(failed)?;
        check_quotas(&body, &pod.key.namespace, snapshot).map_err(failed)?;
        if pinned_to.is_empty() {
            place(pod, body, &mut after).map_err(failed)?;
        } else {
            check_pressure(pinned_to, snapshot).map_err(failed)?;
        }
    }
    Ok(())
}

/// Adds the pod to `after` on a node that passes the scheduler's filters. It prefers the current node, because the
/// current placement is known to have room for all pods.
fn place(pod: &Arc<Object>, mut body: Value, after: &mut Snapshot) -> Result<(), String> {
    let outcome = explain(pod, after).map_err(|error| error.to_string())?;
    let current = outcome.feasible.iter().find(|one| Some(one.node.as_str()) == pod.pod_node());
    let Some(chosen) = current.or(outcome.feasible.first()) else {
        // The readers of an event may not be allowed to list nodes.
        let reasons = outcome.filters.iter().flat_map(|filter| &filter.reasons);
        let reasons: Vec<&str> = reasons.filter_map(|reason| reason.split(" (nodes: ").next()).collect();
        return Err(format!("no node is available: {}", reasons.join(", ")));
    };
    write::set_at(&mut body, &["spec", "nodeName"], chosen.node.clone());
    after.put(Arc::new(Object::read(pod.key.clone(), pod.revision, body.to_string().into())));
    Ok(())
}

/// A pod that names its node passes no scheduler, but a node under pressure may reject it.
fn check_pressure(name: &str, snapshot: &Snapshot) -> Result<(), String> {
    let node = existing((id::NODES, "Node"), "", name, snapshot)?.value().unwrap_or_default();
    let conditions = list(&node, "/status/conditions").iter().filter(|one| text(one, "/status") == "True");
    let pressure = conditions.map(|one| text(one, "/type")).find(|condition| condition.ends_with("Pressure"));
    pressure.map_or(Ok(()), |pressure| Err(format!("node {name} has {pressure}")))
}

fn check_references(spec: &Value, namespace: &str, snapshot: &Snapshot) -> Result<(), String> {
    for (field, kind, namespace) in [
        ("/serviceAccountName", (id::SERVICE_ACCOUNTS, "ServiceAccount"), namespace),
        ("/priorityClassName", (id::PRIORITY_CLASSES, "PriorityClass"), ""),
        ("/runtimeClassName", (id::RUNTIME_CLASSES, "RuntimeClass"), ""),
    ] {
        if !text(spec, field).is_empty() {
            existing(kind, namespace, text(spec, field), snapshot)?;
        }
    }
    let mut sources = vec![list(spec, "/volumes")];
    sources.extend(list(spec, "/volumes").iter().map(|volume| list(volume, "/projected/sources")));
    for container in list(spec, "/containers").iter().chain(list(spec, "/initContainers")) {
        sources.extend([list(container, "/env"), list(container, "/envFrom")]);
    }
    // Each object is read once, however many variables refer to it.
    let mut required = BTreeMap::<(Kind, &str), Vec<&str>>::new();
    for source in sources.into_iter().flatten() {
        for (field, name, kind) in REFERENCES {
            let reference = at(source, field);
            if !text(reference, name).is_empty() && !is_true(reference, "/optional") {
                let items = list(reference, "/items").iter().chain([reference]);
                let keys = items.filter_map(|item| at(item, "/key").as_str());
                required.entry((kind, text(reference, name))).or_default().extend(keys);
            }
        }
    }
    for ((kind, name), keys) in required {
        let body = existing(kind, namespace, name, snapshot)?.value().unwrap_or_default();
        let has = |key: &str| ["/data", "/binaryData"].iter().any(|data| at(&body, data).get(key).is_some());
        if let Some(key) = keys.into_iter().find(|key| !has(key)) {
            return Err(format!("{} {name} has no key {key}", kind.1));
        }
    }
    Ok(())
}

fn existing<'s>(kind: Kind, namespace: &str, name: &str, snapshot: &'s Snapshot) -> Result<&'s Arc<Object>, String> {
    let object = snapshot.get(&ObjectKey::new(kind.0, namespace, name)).filter(|object| !object.is_terminating());
    object.ok_or_else(|| format!("{} {name} does not exist or is being deleted", kind.1))
}

/// A quota that was created or lowered later stops no pod, but rejects its successor.
fn check_quotas(pod: &Value, namespace: &str, snapshot: &Snapshot) -> Result<(), String> {
    for object in snapshot.list(id::RESOURCE_QUOTAS, Some(namespace)) {
        let body = object.value().unwrap_or_default();
        if !ScopeFacts::of("pods", pod).is_counted_by(&body) {
            continue;
        }
        let hard = quantities(body.pointer("/spec/hard"));
        let used = quantities(body.pointer("/status/used"));
        let is_exceeded = |name: &String| hard.get(name).zip(used.get(name)).is_some_and(|(hard, used)| used > hard);
        if let Some(name) = quota::usage("pods", pod).into_keys().find(is_exceeded) {
            return Err(format!("ResourceQuota {} is exceeded for {name}", object.key.name));
        }
        let limited: BTreeSet<&str> = hard.keys().map(String::as_str).collect_tree();
        if let Some(missing) = quota::unsaid(&limited, pod) {
            return Err(format!("ResourceQuota {}: {missing}", object.key.name));
        }
    }
    Ok(())
}
