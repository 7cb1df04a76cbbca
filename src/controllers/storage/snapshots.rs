//! Binds the VolumeSnapshots of local volumes to their contents, and protects and deletes both.
//!
//! Upstream's snapshot-controller may run too, and it handles every driver. So this code uses the same names, finalizers and
//! annotations, makes only writes that upstream's would also make or ignore, and never replaces an error that it has reported.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use serde_json::{Value, json};

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id::{self, PERSISTENT_VOLUME_CLAIMS as CLAIMS, PERSISTENT_VOLUMES as VOLUMES};
use shoal_model::quantity::Family;
use shoal_model::{CollectTree as _, ObjectKey, Quantity, Timestamp};
use shoal_plan::snapshot::ClosedDefaultsLevel;
use shoal_plan::storage::local::{self, PROVISIONER};
use shoal_plan::storage::volume_snapshot::{
    self, BEING_DELETED, GROUP, SNAPSHOT_CLASSES, SNAPSHOT_CONTENTS, SNAPSHOT_NODE, SnapshotClass, SnapshotContent,
    VOLUME_SNAPSHOTS, VolumeSnapshot,
};
use shoal_plan::storage::{ClaimRef, VolumeRef, data_source, volumes};
use shoal_plan::write::{self, patch};
use shoal_plan::{Command, Snapshot, select};
use shoal_procedure::undo::resources::KEEP_IN_TRASH;

const DEFAULT_CLASS: &str = "snapshot.storage.kubernetes.io/is-default-class";
/// On a VolumeSnapshot that has had a content: its own UID. Unlike the status, this survives `shoal undo`. The UID keeps it
/// from applying to a copy of the manifest.
const BOUND_UID: &str = "local.shoal.dev/bound-uid";
/// Keeps a VolumeSnapshot while a claim is restored from it.
const SOURCE_PROTECTION: &str = "snapshot.storage.kubernetes.io/volumesnapshot-as-source-protection";
/// Keeps a VolumeSnapshot until its content is deleted.
const BOUND_PROTECTION: &str = "snapshot.storage.kubernetes.io/volumesnapshot-bound-protection";
/// Keeps a content until its data is deleted.
const CONTENT_PROTECTION: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";

/// The reason of an event, and its cause.
type Problem = (&'static str, String);

/// A VolumeSnapshot in a state of the cluster.
struct Binder<'s> {
    object: &'s Object,
    facts: Arc<VolumeSnapshot>,
    snapshot: &'s Snapshot,
    now: Timestamp,
}

/// The next step for a key of the snapshot API.
pub(super) fn step(key: &ObjectKey, snapshot: &Snapshot, now: Timestamp) -> Result<Vec<Command>, DecodeError> {
    match snapshot.get(key) {
        Some(object) if key.is(VOLUME_SNAPSHOTS) => {
            Binder { object, facts: VolumeSnapshot::of(object)?, snapshot, now }.step()
        }
        Some(object) if key.is(SNAPSHOT_CONTENTS) => Ok(Vec::from_iter(content_step(object, snapshot, now)?)),
        None if *key == class_key() && is_api_served(snapshot) => Ok(vec![create_class(snapshot)]),
        _ => Ok(Vec::new()),
    }
}

/// The keys that a change of `object` affects directly.
pub(super) fn marks(object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
    let key = &object.key;
    let claim_of =
        |volume: &str| Some(VolumeRef::of(snapshot.get(&ObjectKey::new(VOLUMES, "", volume))?).ok()?.claim.clone()?.0);
    let mut keys = Vec::new();
    if key.is(VOLUME_SNAPSHOTS) {
        keys.push(key.clone());
        keys.extend(VolumeSnapshot::of(object).ok().map(|facts| facts.content_key(object)));
    } else if key.is(SNAPSHOT_CONTENTS) {
        keys.push(key.clone());
        let content = SnapshotContent::of(object).ok();
        keys.extend(content.iter().map(|content| content.snapshot_key()));
        keys.extend(content.and_then(|content| claim_of(content.spec.source.volume_handle.as_deref()?)));
    } else if key.is(SNAPSHOT_CLASSES) || key.is(id::CUSTOM_RESOURCE_DEFINITIONS) && key.name.ends_with(GROUP) {
        keys.push(class_key());
    } else if let Some((data_source::FROM_CLONE, source)) = local::source(object).filter(|_| key.is(VOLUMES)) {
        keys.extend(claim_of(source));
    }
    // A source claim only waits for its copies while it is being deleted.
    keys.retain(|key| !key.is(CLAIMS) || snapshot.get(key).is_some_and(|claim| claim.is_terminating()));
    keys
}

/// The snapshots and claims that may have waited for one of the `changed` objects.
pub(super) fn wakes(changed: &[&Object], snapshot: &Snapshot) -> Vec<ObjectKey> {
    let has = |resource| changed.iter().any(|object| object.key.is(resource));
    let is_changed = |key: &ObjectKey| changed.iter().any(|object| object.key == *key);
    let mut woken: Vec<&Arc<Object>> = Vec::new();
    if [CLAIMS, SNAPSHOT_CLASSES, SNAPSHOT_CONTENTS, id::NODES].into_iter().any(has) {
        let is_open =
            |one: &&Arc<Object>| one.is_terminating() || VolumeSnapshot::of(one).is_ok_and(|one| !one.is_ready());
        woken.extend(snapshot.list(VOLUME_SNAPSHOTS, None).filter(is_open));
    }
    if has(id::NODES) {
        let node = |content: &Object| Some(node_key(&SnapshotContent::of(content).ok()?.handle.as_ref()?.node));
        woken
            .extend(snapshot.list(SNAPSHOT_CONTENTS, None).filter(|one| node(one).is_some_and(|key| is_changed(&key))));
    }
    let sources = changed.iter().filter(|object| object.key.is(CLAIMS) || object.key.is(VOLUME_SNAPSHOTS));
    let namespaces: std::collections::BTreeSet<&str> = sources.map(|object| &*object.key.namespace).collect_tree();
    for namespace in namespaces {
        let claims = snapshot.list(CLAIMS, Some(namespace));
        woken.extend(claims.filter(|claim| awaited_source(claim).is_some_and(|source| is_changed(&source))));
    }
    woken.into_iter().map(|object| object.key.clone()).collect()
}

/// Whether a snapshot or a clone is being copied from the claim's volume.
pub(super) fn is_being_copied(claim: &ClaimRef<'_>, snapshot: &Snapshot) -> bool {
    let Some(volume) = claim.volume().filter(|_| claim.phase == "Bound") else { return false };
    let mut contents = snapshot.list(SNAPSHOT_CONTENTS, None).filter_map(|content| SnapshotContent::of(content).ok());
    let is_clone = |other: VolumeRef<'_>| {
        local::is_populating(other.object)
            && other.phase != "Released"
            && local::source(other.object) == Some((data_source::FROM_CLONE, &*volume.name))
    };
    contents.any(|content| {
        let is_local = content.handle.is_some();
        is_local && content.is_in_progress() && content.spec.source.volume_handle.as_deref() == Some(&*volume.name)
    }) || volumes(snapshot).any(is_clone)
}

impl Binder<'_> {
    fn step(&self) -> Result<Vec<Command>, DecodeError> {
        let stored = self.snapshot.get(&self.facts.content_key(self.object));
        let content = stored.map(|stored| SnapshotContent::of(stored)).transpose()?;
        let is_local = content.as_ref().map_or_else(|| self.is_meant_for_us(), |one| one.spec.driver == PROVISIONER);
        let content = stored.map(Arc::as_ref).zip(content.as_deref());
        if !is_local {
            return Ok(Vec::new());
        }
        if self.object.is_terminating() {
            return Ok(self.release(content.filter(|(_, content)| content.is_bound_to(self.object))));
        }
        let planned = content.map_or_else(|| self.create_content(), |(stored, content)| self.bind(stored, content));
        Ok(planned.unwrap_or_else(|(reason, cause)| self.fail(reason, &volume_snapshot::error_message(&cause))))
    }

    /// Whether a snapshot without a content is for the local driver. If nothing shows its driver, it is ours unless the
    /// cluster has another one: otherwise no controller would report the error.
    fn is_meant_for_us(&self) -> bool {
        let claim = source_claim_key(self.object).and_then(|key| ClaimRef::of(self.snapshot.get(&key)?).ok());
        let volume = claim.and_then(|claim| VolumeRef::of(self.snapshot.get(&claim.volume()?)?).ok());
        let named = self.facts.spec.volume_snapshot_class_name.as_deref();
        let driver = classes(self.snapshot).find(|(object, _)| Some(&*object.key.name) == named);
        let driver = driver.map(|(_, class)| class.driver).or_else(|| volume?.driver.clone());
        let is_only_driver = || classes(self.snapshot).all(|(_, class)| class.driver == PROVISIONER);
        select::annotation(self.object, SNAPSHOT_NODE).is_some()
            || driver.map_or_else(is_only_driver, |driver| driver == PROVISIONER)
    }

    fn create_content(&self) -> Result<Vec<Command>, Problem> {
        let content_key = self.facts.content_key(self.object);
        // A snapshot that had a content is never taken again: that would be another point in time.
        let was_bound = self.facts.status.bound_volume_snapshot_content_name.is_some() || self.is_marked_as_bound();
        let claim = source_claim_key(self.object).filter(|_| !was_bound);
        let missing =
            || ("SnapshotContentMissing", format!("VolumeSnapshotContent {:?} does not exist", content_key.name));
        let claim = claim.ok_or_else(missing)?;
        let (volume, node) = data_source::source_volume(&claim, self.snapshot).map_err(|problem| {
            ("SnapshotContentCreationFailed", format!("PersistentVolumeClaim {:?} {problem}", claim.name))
        })?;
        let (class_name, class) = self.class()?;
        if self.facts.spec.volume_snapshot_class_name.is_none() {
            return Ok(vec![patch(self.object, json!({ "spec": { "volumeSnapshotClassName": class_name } }))]);
        }
        if let Some(command) = self.protect(&node, &class.deletion_policy) {
            return Ok(vec![command]);
        }
        let api_version = format!("{GROUP}/v1");
        let annotations = with_trash(json!({ SNAPSHOT_NODE: node }), self.snapshot);
        let body = json!({
            "apiVersion": api_version, "kind": "VolumeSnapshotContent",
            "metadata": { "name": content_key.name, "annotations": annotations, "finalizers": [CONTENT_PROTECTION] },
            "spec": {
                "driver": PROVISIONER, "deletionPolicy": class.deletion_policy, "volumeSnapshotClassName": class_name,
                "source": { "volumeHandle": volume.object.key.name },
                "sourceVolumeMode": shoal_kube::json::at(&volume.object.value().unwrap_or_default(), "/spec/volumeMode"),
                "volumeSnapshotRef": {
                    "apiVersion": api_version, "kind": "VolumeSnapshot", "namespace": self.object.key.namespace,
                    "name": self.object.key.name, "uid": self.object.uid(),
                },
            },
        });
        Ok(vec![
            Command::Create { resource: SNAPSHOT_CONTENTS, namespace: String::new(), body },
            write::event(self.object, false, "CreatingSnapshot", format!("Waiting for node {node} to copy the volume")),
        ])
    }

    /// The named class, or the only default class of the local driver.
    fn class(&self) -> Result<(String, SnapshotClass), Problem> {
        let named = self.facts.spec.volume_snapshot_class_name.as_deref();
        let mut found = classes(self.snapshot).filter(|(object, class)| {
            named.map_or_else(|| is_default(object, class), |name| *object.key.name == *name)
        });
        let (object, class) = match (found.next(), found.next(), named) {
            (Some(only), None, _) => only,
            (_, _, Some(name)) => {
                return Err(("GetSnapshotClassFailed", format!("VolumeSnapshotClass {name:?} does not exist")));
            }
            _ => {
                let cause = "the driver needs exactly one default VolumeSnapshotClass; set volumeSnapshotClassName";
                return Err(("SetDefaultSnapshotClassFailed", cause.to_owned()));
            }
        };
        if class.driver != PROVISIONER || !class.parameters.is_empty() {
            let cause = format!("VolumeSnapshotClass {:?} must have this driver and no parameters", object.key.name);
            return Err(("SnapshotContentCreationFailed", cause));
        }
        Ok((object.key.name.to_string(), class))
    }

    fn bind(&self, stored: &Object, content: &SnapshotContent) -> Result<Vec<Command>, Problem> {
        let name = &stored.key.name;
        let is_pre_provisioned = content.spec.source.snapshot_handle.is_some();
        if is_pre_provisioned != self.facts.spec.source.volume_snapshot_content_name.is_some() {
            let cause = format!("only one of this snapshot and VolumeSnapshotContent {name:?} is pre-provisioned");
            return Err(("SnapshotContentMismatch", cause));
        }
        let is_free = is_pre_provisioned && content.spec.volume_snapshot_ref.uid.is_empty();
        if is_free && content.snapshot_key() == self.object.key {
            return Ok(vec![patch(stored, json!({ "spec": { "volumeSnapshotRef": { "uid": self.object.uid() } } }))]);
        }
        if !content.is_bound_to(self.object) {
            return Err((
                "SnapshotContentMisbound",
                format!("VolumeSnapshotContent {name:?} is bound to another snapshot"),
            ));
        }
        let node = content.handle.as_ref().map(|handle| &handle.node);
        if let Some(command) = node.and_then(|node| self.protect(node, &content.spec.deletion_policy)) {
            return Ok(vec![command]);
        }
        if !self.is_marked_as_bound() {
            return Ok(vec![patch(
                self.object,
                json!({ "metadata": { "annotations": { BOUND_UID: self.object.uid() } } }),
            )]);
        }
        let status = &self.facts.status;
        let is_ready = content.status.ready_to_use;
        // The deletion of a snapshot with a retained content was undone.
        if is_ready && !stored.is_terminating() && select::annotation(stored, BEING_DELETED).is_some() {
            return Ok(vec![patch(stored, json!({ "metadata": { "annotations": { BEING_DELETED: null } } }))]);
        }
        let is_current = status.bound_volume_snapshot_content_name.is_some()
            && status.ready_to_use == Some(is_ready)
            && (status.creation_time.is_some() || content.status.creation_time.is_none());
        let has_old_error = content.status.error.is_none() && status.error.is_some() && self.owns_error();
        if !is_current || has_old_error {
            return Ok(self.copy_status(name, content));
        }
        Ok(content.status.error.iter().flat_map(|error| self.fail("SnapshotCreationFailed", &error.message)).collect())
    }

    fn copy_status(&self, name: &str, content: &SnapshotContent) -> Vec<Command> {
        let status = &content.status;
        let fields = json!({
            "boundVolumeSnapshotContentName": name,
            "readyToUse": status.ready_to_use,
            "creationTime": status.creation_time.map(|nanos| Timestamp(nanos / 1000).rfc3339()),
            "restoreSize": status.restore_size.map(|bytes| Quantity::from_units(bytes).format(Family::Binary)),
            "error": null,
        });
        let is_new = status.ready_to_use && !self.facts.is_ready();
        let ready = is_new.then(|| write::event(self.object, false, "SnapshotReady", "The snapshot is ready to use"));
        [write::status_fields(self.object, fields)].into_iter().chain(ready).collect()
    }

    fn protect(&self, node: &str, deletion_policy: &str) -> Option<Command> {
        let wanted = [SOURCE_PROTECTION].into_iter().chain((deletion_policy == "Delete").then_some(BOUND_PROTECTION));
        let missing: Vec<&str> = wanted.filter(|name| !finalizers(self.object).any(|own| own == *name)).collect();
        if missing.is_empty() && select::annotation(self.object, SNAPSHOT_NODE) == Some(node) {
            return None;
        }
        let all: Vec<&str> = finalizers(self.object).chain(missing).collect();
        Some(patch(self.object, json!({ "metadata": { "finalizers": all, "annotations": { SNAPSHOT_NODE: node } } })))
    }

    /// The next step in the deletion of the snapshot, which has `content`.
    fn release(&self, content: Option<(&Object, &SnapshotContent)>) -> Vec<Command> {
        let mut released = vec![SOURCE_PROTECTION, BOUND_PROTECTION];
        if let Some((stored, content)) = content {
            if select::annotation(stored, BEING_DELETED).is_none() {
                let mut claims = self.snapshot.list(CLAIMS, Some(&self.object.key.namespace));
                let user = claims.find(|claim| awaited_source(claim).as_ref() == Some(&self.object.key));
                let Some(user) = user.filter(|_| content.status.ready_to_use) else {
                    return vec![mark_deleted(stored, self.snapshot)];
                };
                let message = format!("PersistentVolumeClaim {:?} is still to be restored from it", user.key.name);
                return vec![write::event(self.object, true, "SnapshotDeletePending", message)];
            }
            if content.spec.deletion_policy == "Delete" {
                if !stored.is_terminating() {
                    return vec![write::delete(stored)];
                }
                // A dead node must not block the deletion of a namespace. The content waits for it.
                let node = content.handle.as_ref().and_then(|handle| self.snapshot.get(&node_key(&handle.node)));
                if node.is_some_and(|node| !is_dead(node)) {
                    released.pop();
                }
            }
        }
        Vec::from_iter(remove_finalizers(self.object, &released))
    }

    fn fail(&self, reason: &'static str, message: &str) -> Vec<Command> {
        let is_reported = self.facts.status.error.as_ref().is_some_and(|error| error.message == message);
        if !self.facts.is_ready() && (is_reported || !self.owns_error()) {
            return Vec::new();
        }
        let status = write::status_fields(self.object, volume_snapshot::error_status(message, self.now));
        vec![status, write::event(self.object, true, reason, message)]
    }

    fn is_marked_as_bound(&self) -> bool {
        select::annotation(self.object, BOUND_UID) == Some(self.object.uid())
    }

    fn owns_error(&self) -> bool {
        self.facts.status.error.as_ref().is_none_or(|error| error.message.starts_with(PROVISIONER))
    }
}

fn content_step(object: &Object, snapshot: &Snapshot, now: Timestamp) -> Result<Option<Command>, DecodeError> {
    let content = SnapshotContent::of(object)?;
    if content.spec.driver != PROVISIONER {
        return Ok(None);
    }
    let has_node = content.handle.as_ref().is_some_and(|handle| snapshot.get(&node_key(&handle.node)).is_some());
    if object.is_terminating() {
        let is_bound = snapshot.get(&content.snapshot_key()).is_some_and(|owner| content.is_bound_to(owner));
        if select::annotation(object, BEING_DELETED).is_none() {
            return Ok((!is_bound).then(|| mark_deleted(object, snapshot)));
        }
        let awaits_node = has_node && content.has_data_to_delete();
        return Ok(remove_finalizers(object, &[CONTENT_PROTECTION]).filter(|_| !awaits_node));
    }
    if !finalizers(object).any(|name| name == CONTENT_PROTECTION) {
        let all: Vec<&str> = finalizers(object).chain([CONTENT_PROTECTION]).collect();
        return Ok(Some(patch(object, json!({ "metadata": { "finalizers": all } }))));
    }
    let has_not_begun = content.is_in_progress() && content.status.snapshot_handle.is_none();
    let is_abandoned = has_not_begun && select::annotation(object, BEING_DELETED).is_some();
    let cause = match (&content.handle, &content.spec.source.volume_handle) {
        (Some(_), _) if is_abandoned => "the snapshot was deleted, and is not taken again".to_owned(),
        (Some(_), _) if has_node => return Ok(None),
        (Some(handle), _) => format!("node {}, which has the snapshot's data, is not in the cluster", handle.node),
        (None, None) => "the snapshotHandle must have the form NODE/ID".to_owned(),
        // Upstream's controller has created the content.
        (None, Some(volume)) => {
            let found = snapshot.get(&ObjectKey::new(VOLUMES, "", volume)).and_then(|found| VolumeRef::of(found).ok());
            let namespace = &content.spec.volume_snapshot_ref.namespace;
            let found =
                found.filter(|found| found.claim.as_ref().is_some_and(|(key, _)| *key.namespace == **namespace));
            let node = found.and_then(|found| found.home.clone());
            if let Some(node) = node.filter(|_| select::annotation(object, SNAPSHOT_NODE).is_none()) {
                return Ok(Some(patch(object, json!({ "metadata": { "annotations": { SNAPSHOT_NODE: node } } }))));
            }
            format!("{volume} is not a local volume of the snapshot's namespace, or the content's name is invalid")
        }
    };
    Ok(volume_snapshot::report_error(object, &cause, now))
}

fn mark_deleted(content: &Object, snapshot: &Snapshot) -> Command {
    patch(content, json!({ "metadata": { "annotations": with_trash(json!({ BEING_DELETED: "yes" }), snapshot) } }))
}

/// Adds the request to keep the data in the trash, once an undo and a purge can find it there. A new content gets it too,
/// because upstream's controller may be the first to mark it as deleted.
fn with_trash(mut annotations: Value, snapshot: &Snapshot) -> Value {
    if snapshot.input::<ClosedDefaultsLevel>().is_some() {
        write::set(&mut annotations, KEEP_IN_TRASH, "true".into());
    }
    annotations
}

fn remove_finalizers(object: &Object, names: &[&str]) -> Option<Command> {
    let kept: Vec<&str> = finalizers(object).filter(|name| !names.contains(name)).collect();
    (kept.len() < finalizers(object).count()).then(|| patch(object, json!({ "metadata": { "finalizers": kept } })))
}

fn create_class(snapshot: &Snapshot) -> Command {
    let is_first = !classes(snapshot).any(|(object, class)| is_default(object, &class));
    let body: Value = json!({
        "apiVersion": format!("{GROUP}/v1"), "kind": "VolumeSnapshotClass",
        "metadata": { "name": local::CLASS, "annotations": { DEFAULT_CLASS: is_first.to_string() } },
        "driver": PROVISIONER, "deletionPolicy": "Delete",
    });
    Command::Create { resource: SNAPSHOT_CLASSES, namespace: String::new(), body }
}

fn is_api_served(snapshot: &Snapshot) -> bool {
    let catalog = snapshot.catalog().current();
    volume_snapshot::RESOURCES.iter().all(|resource| {
        let definition = ObjectKey::new(id::CUSTOM_RESOURCE_DEFINITIONS, "", &format!("{}.{GROUP}", resource.plural));
        catalog.find(GROUP, "v1", resource.plural).is_some()
            && snapshot.get(&definition).is_some_and(|definition| !definition.is_terminating())
    })
}

/// The data source of a claim that has no volume yet.
fn awaited_source(claim: &Arc<Object>) -> Option<ObjectKey> {
    let claim = ClaimRef::of(claim).ok().filter(|claim| !matches!(&*claim.phase, "Bound" | "Lost"))?;
    data_source::key(&claim).ok()?
}

fn source_claim_key(object: &Object) -> Option<ObjectKey> {
    let facts = VolumeSnapshot::of(object).ok()?;
    Some(ObjectKey::new(CLAIMS, &object.key.namespace, facts.spec.source.persistent_volume_claim_name.as_deref()?))
}

fn classes(snapshot: &Snapshot) -> impl Iterator<Item = (&Arc<Object>, SnapshotClass)> {
    snapshot.list(SNAPSHOT_CLASSES, None).filter_map(|object| Some((object, object.decode().ok()?)))
}

fn is_default(object: &Object, class: &SnapshotClass) -> bool {
    class.driver == PROVISIONER && select::annotation(object, DEFAULT_CLASS) == Some("true")
}

fn is_dead(node: &Object) -> bool {
    node.view::<k8s_openapi::api::core::v1::Node>().is_ok_and(|node| shoal_plan::cluster::fencing::is_declared(&node))
}

fn finalizers(object: &Object) -> impl Iterator<Item = &str> {
    object.meta.finalizers.iter().flatten().map(String::as_str)
}

fn class_key() -> ObjectKey {
    ObjectKey::new(SNAPSHOT_CLASSES, "", local::CLASS)
}

fn node_key(name: &str) -> ObjectKey {
    ObjectKey::new(id::NODES, "", name)
}
