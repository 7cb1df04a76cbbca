//! The volume controller: binds claims, has volumes provisioned and reclaimed, protects both, and makes the claims of ephemeral volumes.
//!
//! Each plan is one conditional write, so that a crash or a race leaves a state that the next plan goes on from. A binding is written on
//! the volume first: no volume gets two claims. `claim` and `volume` have the steps of each side; `attach` brings CSI volumes to
//! nodes; `attributes_class` protects classes in use.

mod attach;
mod attributes_class;
mod claim;
pub mod moves;
mod nfs;
mod snapshots;
#[cfg(test)]
mod tests;
pub mod unused;
mod volume;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, Volume};
use rand::Rng;
use serde_json::json;

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id::{self, PERSISTENT_VOLUME_CLAIMS as CLAIMS, PERSISTENT_VOLUMES as VOLUMES};
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_plan::storage::volume_snapshot;
use shoal_plan::storage::{ClaimRef, DEFAULT_CLASS, VolumeFacts, VolumeRef, claim_name, local, volumes};
use shoal_plan::write::patch;
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, write};
use shoal_plan::{owner, select};

/// The controller.
#[derive(Debug, Default)]
pub struct PersistentVolumes;

impl Controller for PersistentVolumes {
    fn name(&self) -> &'static str {
        "persistentvolume-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[
            CLAIMS,
            VOLUMES,
            id::STORAGE_CLASSES,
            id::PODS,
            id::NODES,
            id::CSI_DRIVERS,
            id::VOLUME_ATTACHMENTS,
            id::VOLUME_ATTRIBUTES_CLASSES,
            // A move checks that the pods can stop, and can run on the target.
            id::POD_DISRUPTION_BUDGETS,
            id::REPLICA_SETS,
            id::REPLICATION_CONTROLLERS,
            id::STATEFUL_SETS,
            id::NAMESPACES,
            id::CSI_NODES,
            id::CUSTOM_RESOURCE_DEFINITIONS,
            volume_snapshot::VOLUME_SNAPSHOTS,
            volume_snapshot::SNAPSHOT_CONTENTS,
            volume_snapshot::SNAPSHOT_CLASSES,
        ])
    }

    fn prepare(&self, snapshot: &mut Snapshot) {
        snapshot.keep::<attach::index::AttachIndex>();
    }

    fn initial(&self) -> Vec<ObjectKey> {
        vec![ObjectKey::new(id::STORAGE_CLASSES, "", local::CLASS)]
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        let mut keys = vec![object.key.clone()];
        let copies = snapshots::marks(object, snapshot);
        if object.key.is(CLAIMS) {
            keys.extend(owner::controller_key(object, id::PODS));
            if snapshot.get(&object.key).is_none() {
                // The name may have kept a pod from getting the claim `POD-VOLUME` of an ephemeral volume.
                let ObjectKey { namespace, name, .. } = &object.key;
                let pods = name.match_indices('-').filter_map(|(end, _)| name.get(..end));
                keys.extend(
                    pods.map(|pod| ObjectKey::new(id::PODS, namespace, pod)).filter(|pod| snapshot.get(pod).is_some()),
                );
            }
        } else if object.key.is(VOLUMES) {
            keys.extend(VolumeFacts::of(object).ok().and_then(|volume| Some(volume.claim.clone()?.0)));
        } else if object.key.is(id::PODS) && !object.is_readable() {
            // It counts as a user of every claim in its namespace.
            let waiting = snapshot.list(CLAIMS, Some(&object.key.namespace)).filter(|claim| claim.is_terminating());
            keys = waiting.map(|claim| claim.key.clone()).collect();
        } else if object.key.is(id::PODS) {
            let claims = claims_of(object);
            keys.retain(|_| claims.iter().any(|(_, volume)| volume.ephemeral.is_some()));
            keys.extend(
                claims
                    .into_iter()
                    .map(|(key, _)| key)
                    .filter(|key| snapshot.get(key).is_some_and(|claim| claim.is_terminating())),
            );
        } else {
            keys.retain(|key| self.initial().contains(key));
        }
        [keys, copies, attach::marks(object, snapshot), attributes_class::marks(object, snapshot)].concat()
    }

    /// Volumes whose claim or node has changed, the claims of the latter, and the claims that wait for a changed object.
    fn wakes(&self, changed: &[&Object], snapshot: &Snapshot) -> Vec<ObjectKey> {
        let keys = changed.iter().map(|object| &object.key).filter(|key| key.is(CLAIMS) || key.is(id::NODES));
        let keys: std::collections::BTreeSet<_> = keys.collect_tree();
        let has_nodes = keys.iter().any(|key| key.is(id::NODES));
        let mut touched = Vec::new();
        for volume in volumes(snapshot).take_while(|_| !keys.is_empty()) {
            let claim = volume.claim.as_ref().map(|(claim, _)| claim);
            if volume.home.as_ref().is_some_and(|node| keys.contains(&ObjectKey::new(id::NODES, "", node))) {
                touched.extend([&volume.object.key].into_iter().chain(claim).cloned());
            } else if claim.is_some_and(|claim| keys.contains(claim)) || (has_nodes && nfs::awaits_node(volume.object))
            {
                touched.push(volume.object.key.clone());
            }
        }
        touched.extend(snapshots::wakes(changed, snapshot));
        touched.extend(moves::wakes(changed, snapshot));
        touched.extend(claim::wakes(changed, snapshot));
        touched
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        Ok(Plan::of(match snapshot.get(key) {
            Some(object) if key.is(CLAIMS) => claim::step(&ClaimRef::of(object)?, snapshot, now)?,
            Some(object) if key.is(VOLUMES) => return volume::plan(&VolumeRef::of(object)?, snapshot, now, rng),
            Some(pod) if key.is(id::PODS) && !pod.is_terminating() => ephemeral_claims(pod, snapshot),
            Some(class) if key.is(id::VOLUME_ATTRIBUTES_CLASSES) => attributes_class::step(class, snapshot),
            None if key.is(id::VOLUME_ATTACHMENTS) => return attach::plan(key, snapshot, now),
            None if key.is(id::STORAGE_CLASSES) => {
                let body = local::class(default_class(snapshot).is_none());
                vec![Command::Create { resource: id::STORAGE_CLASSES, namespace: String::new(), body }]
            }
            _ => snapshots::step(key, snapshot, now)?,
        }))
    }
}

/// The newest of the classes that are marked as default.
fn default_class(snapshot: &Snapshot) -> Option<&Arc<Object>> {
    let marked = snapshot
        .list(id::STORAGE_CLASSES, None)
        .filter(|class| select::annotation(class, DEFAULT_CLASS) == Some("true"));
    marked.max_by_key(|class| (&class.meta.creation_timestamp, std::cmp::Reverse(&class.key.name)))
}

/// A pod's claims, each with its volume. Most pods have none, which their bytes tell.
fn claims_of(pod: &Object) -> Vec<(ObjectKey, Volume)> {
    let typed = pod.mentions("olumeClaim").then(|| pod.view::<Pod>().ok()).flatten();
    let volumes = typed.iter().flat_map(|typed| &typed.spec).flat_map(|spec| spec.volumes.iter().flatten());
    let keyed = |volume: &Volume| {
        Some((ObjectKey::new(CLAIMS, &pod.key.namespace, &claim_name(&pod.key.name, volume)?), volume.clone()))
    };
    volumes.filter_map(keyed).collect()
}

fn ephemeral_claims(pod: &Object, snapshot: &Snapshot) -> Vec<Command> {
    let create = |(key, volume): (ObjectKey, Volume)| {
        let template = volume.ephemeral?.volume_claim_template.filter(|_| snapshot.get(&key).is_none())?;
        let mut body = json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": template.metadata, "spec": template.spec });
        write::set_at(&mut body, &["metadata", "name"], &*key.name);
        write::set_at(&mut body, &["metadata", "ownerReferences"], vec![owner::reference(pod)]);
        Some(write::create(pod, CLAIMS, body))
    };
    claims_of(pod).into_iter().filter_map(create).collect()
}

/// Adds a finalizer to an object that lives, and takes it from one that is being deleted once it is no longer `in_use`.
fn protect(object: &Object, finalizer: &str, in_use: impl FnOnce() -> bool) -> Option<Command> {
    let mut all = object.meta.finalizers.clone().unwrap_or_default();
    match (all.iter().any(|one| one == finalizer), object.is_terminating()) {
        (false, false) => all.push(finalizer.to_owned()),
        (true, true) if !in_use() => all.retain(|one| one != finalizer),
        _ => return None,
    }
    Some(patch(object, json!({ "metadata": { "finalizers": all } })))
}
