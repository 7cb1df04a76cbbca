//! Translates a Compose project into Kubernetes objects, without I/O.
//!
//! Every key is read through `keys`, which reports those that no step has used. For each service, `container`, `mounts`
//! and `network` add to a draft, and `workload` completes it. `storage` decides where mounted data lives, for the whole
//! project, because services share it.

mod container;
mod draft;
mod facts;
mod keys;
mod mounts;
mod names;
mod network;
mod ports;
mod storage;
mod upstreams;
mod workload;

use std::collections::BTreeMap;

use serde_json::{Value, json};

pub use self::container::BUILD_KEYS;
use self::draft::{ServiceDraft, merge};
pub use self::facts::{LocalContent, LocalFile, MAX_LOCAL_BYTES, MAX_LOCAL_FILES, ProjectFacts};
use self::keys::KeyTracker;
pub use self::names::{
    BIND_ANNOTATION, DIGEST_ANNOTATION, HOST_LABEL, PROJECT_LABEL, SERVICE_LABEL, built_image, object_name,
};
use self::storage::ProjectStorage;
pub use self::storage::local_paths;
use crate::project::{Diagnostic, Project};

/// The result of [`translate`].
#[derive(Debug, Clone, Default)]
pub struct Translation {
    /// In the order to apply them: workloads come last, each after its dependencies. Empty if there are errors.
    pub objects: Vec<Value>,
    /// The keys that are ignored or behave differently than in Docker.
    pub warnings: Vec<Diagnostic>,
    /// The reasons why the project cannot run.
    pub errors: Vec<Diagnostic>,
}

/// Equal inputs give equal objects.
pub fn translate(project: &Project, facts: &ProjectFacts) -> Translation {
    let tracker = KeyTracker::new(project);
    let root = tracker.root();
    root.get("name").accept();
    let storage = ProjectStorage::plan(project, facts, &root);
    let mut objects = storage.claims();
    let mut workloads = Vec::new();
    let mut published = BTreeMap::new();
    let mut owners = BTreeMap::new();
    for service in workload::start_order(&root) {
        let mut draft = ServiceDraft::new(project, facts, root.clone(), service);
        container::translate(&mut draft);
        mounts::translate(&mut draft, &storage);
        let ports = ports::translate(&mut draft, &mut published);
        network::translate(&mut draft, &ports);
        workloads.push(workload::translate(&mut draft));
        for service in draft.objects.iter().filter(|object| object["kind"] == "Service") {
            let name = service.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default();
            if let Some(other) = owners.insert(name.to_owned(), draft.name.clone()) {
                draft.service.fail(&format!("{other} needs the Service name {name} too; rename one of them"));
            }
        }
        objects.append(&mut draft.objects);
    }
    objects.append(&mut workloads);
    let labels = json!({ PROJECT_LABEL: object_name(&project.name) });
    for object in &mut objects {
        merge(object, json!({ "metadata": { "namespace": facts.namespace, "labels": labels } }));
        draft::prune(object);
    }
    let (warnings, errors) = tracker.finish();
    if !errors.is_empty() {
        objects.clear();
    }
    Translation { objects, warnings, errors }
}

#[cfg(test)]
mod tests;
