//! The plan of a restore: the difference between a backup and the cluster, as batches in a safe order.
//!
//! Both sides are backup streams in key order. The plan keeps keys in memory, and reads the backup once for each stage.
//! The plan for one namespace keeps that namespace's objects in memory.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{Read, Seek};

use serde::Serialize;
use serde_json::Value;

pub use super::batches::{BATCH_WRITES, Batches};
use super::batches::{Planned, reopen};
use super::{RestoreWrite, keys};
use crate::token_keys;
use shoal_kube::json::text;
use shoal_kube::object::Object as DecodedObject;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Revision};
use shoal_plan::cluster::joining;
use shoal_plan::cluster::restore::mapping::NodeMapping;
use shoal_plan::cluster::restore::namespace::{NamespaceError, NamespaceObjects, ReallocatedService};
use shoal_plan::cluster::restore::order::{Dependencies, Stage};
use shoal_plan::cluster::restore::pods::{self, PodChange};
use shoal_plan::cluster::restore::scope::is_allocation;
use shoal_plan::cluster::restore::shared::SharedVolumes;
use shoal_plan::cluster::restore::snapshots::{KeptSnapshots, is_snapshot_api};
use shoal_plan::cluster::restore::{is_builtin_address, is_settings, keeps_service_range, may_touch, same};
use shoal_plan::cluster::settings;
use shoal_procedure::image_catalog;
use shoal_store::backup::{Error, Object};

const HOLD_NOTE: &str = "NFS and other shared volumes are put on hold, because the cluster of the backup may still use \
    them: their pods do not start. If that cluster is gone, restore with --take-over-shared-volumes";

/// How many objects a restore changes and leaves.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreTotals {
    /// Objects that only the backup has.
    pub created: u64,
    /// Objects that differ.
    pub updated: u64,
    /// Objects that are deleted.
    pub deleted: u64,
    /// Objects that need no change.
    pub same: u64,
    /// Objects that describe the cluster itself and are never restored.
    pub own: u64,
    /// Pods that their controllers create or delete after the restore.
    pub left_to_controllers: u64,
}

/// What a restore does to an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RestoreAction {
    Create,
    Replace,
    Delete,
}

/// Why no plan was made. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// A stream cannot be read or is damaged.
    #[error(transparent)]
    Backup(#[from] Error),
    /// The namespace cannot be restored.
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
}

/// The changes that bring a cluster back to a backup.
#[derive(Debug, Default)]
pub struct RestorePlan {
    /// What the plan changes.
    pub totals: RestoreTotals,
    /// Every object that the plan changes.
    pub changes: Vec<(RestoreAction, ObjectKey)>,
    /// Services to write through the Kubernetes API after the batches.
    pub reallocated: Vec<ReallocatedService>,
    /// Objects that cannot be restored, each with the reason.
    pub left_out: Vec<String>,
    /// Deviations from the backup.
    pub notes: Vec<String>,
    /// Whether a volume on a file server is on hold after the restore.
    pub has_holds: bool,
    /// Whether the plan has the objects to write, which may differ from those in the backup.
    holds_objects: bool,
    /// Each stage is in key order.
    stages: BTreeMap<Stage, VecDeque<Planned>>,
}

/// What the decisions about single objects need to know of both sides.
#[derive(Default)]
struct Context {
    saved: Dependencies,
    current_uids: BTreeSet<String>,
    nodes: BTreeMap<String, DecodedObject>,
    mapping: NodeMapping,
    snapshots: KeptSnapshots,
    shared: SharedVolumes,
}

impl RestorePlan {
    /// Compares `backup` with `current`, a backup of the cluster taken after the restore began.
    ///
    /// # Errors
    /// If either stream cannot be read or is damaged.
    pub fn new(backup: &mut (impl Read + Seek), current: &mut (impl Read + Seek)) -> Result<Self, Error> {
        Self::with_mapping(backup, current, &NodeMapping::default())
    }

    /// Like [`RestorePlan::new`], with other nodes for the volumes.
    ///
    /// # Errors
    /// If either stream cannot be read or is damaged.
    pub fn with_mapping(
        backup: &mut (impl Read + Seek),
        current: &mut (impl Read + Seek),
        mapping: &NodeMapping,
    ) -> Result<Self, Error> {
        let context = Context::new(backup, current, mapping)?.read(backup, current)?;
        let mut plan = Self::default();
        if let Some(saved) = keys::find_missing(reopen(&mut *backup)?, reopen(&mut *current)?)? {
            plan.notes.push("the backup's ServiceAccount signing keys are added to the cluster's keys".to_owned());
            // No older client writes this key, so the server can take the write as a request to import.
            let import = RestoreWrite { key: token_keys::secret_key(), value: Some(saved) };
            plan.stages.entry(Stage::Write(0)).or_default().push_back(Planned::Write(import));
        }
        let (mut backup, mut current) = (reopen(backup)?, reopen(current)?);
        let (mut next_saved, mut next_current) = (backup.next_object()?, current.next_object()?);
        while let Some(key) = next_saved.iter().chain(&next_current).map(|object| &object.key).min().cloned() {
            let saved = next_saved.take_if(|object| object.key == key);
            let live = next_current.take_if(|object| object.key == key);
            if saved.is_some() {
                next_saved = backup.next_object()?;
            }
            if live.is_some() {
                next_current = current.next_object()?;
            }
            plan.add(&context, key, saved.as_ref(), live.as_ref());
        }
        Ok(plan)
    }

    /// Like [`RestorePlan::new`], for one namespace, with `mapping` as the nodes of its volumes.
    ///
    /// # Errors
    /// Also if the namespace is not in the backup, or is terminating.
    pub fn of_namespace(
        namespace: &str,
        backup: &mut (impl Read + Seek),
        current: &mut (impl Read + Seek),
        mapping: &NodeMapping,
    ) -> Result<Self, PlanError> {
        let adapted = read_namespace(namespace, backup)?.adapt(read_namespace(namespace, current)?)?;
        // Without nodes no pod is adoptable: the store was not lost, so the containers of a missing pod are gone.
        let mut context = Context::new(backup, current, mapping)?;
        for (key, object) in &adapted.wanted {
            context.saved.add(key, object);
            context.snapshots.add_saved(key);
            context.shared.saved.add(key, object);
        }
        adapted.current.iter().for_each(|(key, object)| context.shared.current.add(key, object));
        context.current_uids.extend(adapted.current.values().map(|object| text(object, "/metadata/uid").to_owned()));
        context.saved.resolve();
        let mut plan =
            Self { left_out: adapted.left_out, notes: adapted.notes, holds_objects: true, ..Self::default() };
        for key in adapted.wanted.keys().chain(adapted.current.keys()).collect_tree::<BTreeSet<_>>() {
            let encode = |object: &Value| Object { key: key.clone(), value: object.to_string().into() };
            let saved = adapted.wanted.get(key).map(encode);
            plan.add(&context, key.clone(), saved.as_ref(), adapted.current.get(key).map(encode).as_ref());
        }
        for service in &adapted.reallocated {
            plan.count(if service.exists { RestoreAction::Replace } else { RestoreAction::Create }, &service.key);
        }
        Ok(Self { reallocated: adapted.reallocated, ..plan })
    }

    /// The number of writes in all batches.
    pub fn writes(&self) -> usize {
        self.stages.values().map(VecDeque::len).sum()
    }

    /// The batches to apply, in order. `backup` is the stream that the plan was made from.
    pub fn batches<R: Read + Seek>(self, backup: R) -> Batches<R> {
        Batches::new(self.stages, backup)
    }

    fn add(&mut self, context: &Context, key: ObjectKey, saved: Option<&Object>, current: Option<&Object>) {
        // The client merges the catalogs of pushed images after the objects.
        if &*key.resource == image_catalog::RESOURCE {
            return;
        }
        if !may_touch(&key) || token_keys::is_record(&key) || (saved.is_none() && is_settings(&key)) {
            self.totals.own += 1;
            return;
        }
        if is_snapshot_api(&key) && self.keep_snapshot(context, &key, saved, current) {
            return;
        }
        let relocated = saved.filter(|_| is_adapted(&key)).and_then(|saved| self.place(context, saved, current));
        let adapted = relocated.or_else(|| self.keep_encryption(saved.filter(|_| is_settings(&key))?, current));
        match (adapted.as_ref().or(saved), current) {
            (Some(saved), Some(current)) if saved.value == current.value => self.totals.same += 1,
            // If a new cluster does not have the object yet, its controller creates it in the right range.
            (Some(saved), _) if keeps_service_range(&key, || (parse(saved), current.map_or_default(parse))) => {
                self.totals.own += 1;
            }
            (Some(only), None) | (None, Some(only)) if key.is(id::IP_ADDRESSES) && is_builtin_address(&parse(only)) => {
                self.totals.own += 1;
            }
            (Some(saved), _) if key.is(id::PODS) => self.add_pod(context, saved, current.map(parse).as_ref()),
            (None, Some(current)) if key.is(id::PODS) => {
                let pod = parse(current);
                if pods::controller(&pod).is_some_and(|uid| context.saved.contains(uid)) {
                    self.totals.left_to_controllers += 1;
                } else {
                    self.delete(key);
                }
            }
            (None, _) => self.delete(key),
            (Some(object), current) => {
                let saved = parse(object);
                match current.map(parse) {
                    Some(current) if !saved.is_null() && same(&saved, &current) => self.totals.same += 1,
                    Some(_) => self.write(context, RestoreAction::Replace, object, &saved),
                    None => self.write(context, RestoreAction::Create, object, &saved),
                }
            }
        }
    }

    /// A PersistentVolume or a Namespace with its node and its hold, if those differ from the backup's.
    fn place(&mut self, context: &Context, saved: &Object, current: Option<&Object>) -> Option<Object> {
        let (original, current) = (parse(saved), current.map(parse));
        let mut object = context.mapping.adapt(&original, current.as_ref()).unwrap_or_else(|| original.clone());
        if context.shared.adapt(&saved.key, &mut object, current.as_ref()) && !self.has_holds {
            self.has_holds = true;
            self.notes.insert(0, HOLD_NOTE.to_owned());
        }
        (object != original).then(|| Object { key: saved.key.clone(), value: object.to_string().into() })
    }

    /// The cluster settings as the server restores them, if they differ from those of the backup.
    fn keep_encryption(&mut self, saved: &Object, current: Option<&Object>) -> Option<Object> {
        let adapted = settings::keep_encryption(&parse(saved), &current.map_or_default(parse))?;
        if settings::is_encrypted(&settings::StoredSettings::read(&parse(saved)).values) {
            let note = "network.encryption is on in the backup and off here; a restore first turns it on, unless \
                        --accept-plain-text is given";
            self.notes.push(note.to_owned());
        } else if settings::is_encrypted(&settings::StoredSettings::read(&adapted).values) {
            self.notes.push("network.encryption is off in the backup, but stays on".to_owned());
        }
        Some(Object { key: saved.key.clone(), value: adapted.to_string().into() })
    }

    /// Returns false if the object is restored like any other.
    fn keep_snapshot(
        &mut self,
        context: &Context,
        key: &ObjectKey,
        saved: Option<&Object>,
        current: Option<&Object>,
    ) -> bool {
        let is_deleted = |uid: &str| context.current_uids.contains(uid) && !context.saved.contains(uid);
        let exception =
            context.snapshots.exception(key, saved.map(parse).as_ref(), current.map(parse).as_ref(), &is_deleted);
        let Some(exception) = exception else { return false };
        self.notes.extend(exception.note.map(|note| format!("{key}: {note}")));
        if let Some(object) = exception.update {
            self.count(RestoreAction::Replace, key);
            // Before its owner or its namespace goes, so that an abandoned restore deletes no snapshot.
            let write = RestoreWrite { key: key.clone(), value: Some(object.to_string().into()) };
            self.stages.entry(Stage::DeleteVolumes).or_default().push_back(Planned::Write(write));
        } else {
            self.totals.same += 1;
        }
        true
    }

    fn add_pod(&mut self, context: &Context, object: &Object, current: Option<&Value>) {
        let (key, saved) = (object.key.clone(), parse(object));
        match pods::change(&saved, current) {
            PodChange::Keep => self.totals.same += 1,
            PodChange::Create if pods::is_left_to_controller(&saved, context.is_adoptable(object, &saved)) => {
                self.totals.left_to_controllers += 1;
            }
            PodChange::Create => self.write(context, RestoreAction::Create, object, &saved),
            PodChange::Update(pod) => {
                self.count(RestoreAction::Replace, &key);
                let stage = self.stages.entry(context.saved.stage(text(&saved, "/metadata/uid"))).or_default();
                stage.push_back(Planned::Write(RestoreWrite { key, value: Some(pod.to_string().into()) }));
            }
            PodChange::Replace => self.write(context, RestoreAction::Replace, object, &saved),
            PodChange::Delete => self.delete(key),
        }
    }

    fn write(&mut self, context: &Context, action: RestoreAction, object: &Object, saved: &Value) {
        let key = object.key.clone();
        self.count(action, &key);
        let is_retained =
            key.is(id::PERSISTENT_VOLUMES) && text(saved, "/spec/persistentVolumeReclaimPolicy") == "Retain";
        let stage = match self.holds_objects {
            // Before the claim goes, so that an abandoned restore reclaims no data.
            true if is_retained && action == RestoreAction::Replace => Stage::DeleteVolumes,
            // Before the Service, so that no other namespace can take its address in between.
            true if is_allocation(&key) => Stage::Write(0),
            _ => context.saved.stage(text(saved, "/metadata/uid")),
        };
        let planned = if self.holds_objects || is_adapted(&key) {
            Planned::Write(RestoreWrite { key, value: Some(object.value.clone()) })
        } else {
            Planned::Copy(key)
        };
        self.stages.entry(stage).or_default().push_back(planned);
    }

    fn delete(&mut self, key: ObjectKey) {
        self.count(RestoreAction::Delete, &key);
        let stage = self.stages.entry(Stage::of_deletion(&key)).or_default();
        stage.push_back(Planned::Write(RestoreWrite { key, value: None }));
    }

    fn count(&mut self, action: RestoreAction, key: &ObjectKey) {
        match action {
            RestoreAction::Create => self.totals.created += 1,
            RestoreAction::Replace => self.totals.updated += 1,
            RestoreAction::Delete => self.totals.deleted += 1,
        }
        self.changes.push((action, key.clone()));
    }
}

impl Context {
    fn new(
        backup: &mut (impl Read + Seek),
        current: &mut (impl Read + Seek),
        mapping: &NodeMapping,
    ) -> Result<Self, Error> {
        let is_foreign = reopen(backup)?.head().cluster != reopen(current)?.head().cluster;
        let shared = SharedVolumes { is_foreign, takes_over: mapping.takes_over_shared, ..SharedVolumes::default() };
        Ok(Self { mapping: mapping.clone(), shared, ..Self::default() })
    }

    fn read(self, backup: &mut (impl Read + Seek), current: &mut (impl Read + Seek)) -> Result<Self, Error> {
        let mut context = self;
        let mut reader = reopen(backup)?;
        while let Some(object) = reader.next_object()? {
            let saved = parse(&object);
            context.saved.add(&object.key, &saved);
            context.shared.saved.add(&object.key, &saved);
            context.snapshots.add_saved(&object.key);
        }
        context.saved.resolve();
        let mut reader = reopen(current)?;
        while let Some(object) = reader.next_object()? {
            let object = DecodedObject::read(object.key, Revision(0), object.value);
            context.current_uids.insert(object.uid().to_owned());
            if object.mentions("\"nfs\"") {
                context.shared.current.add(&object.key, &object.value().unwrap_or_default());
            }
            context.snapshots.add_current(&object.key, object.uid());
            if object.key.is(id::NODES) {
                context.nodes.insert(object.key.name.to_string(), object);
            }
        }
        Ok(context)
    }

    /// See [`pods::is_left_to_controller`].
    fn is_adoptable(&self, object: &Object, pod: &Value) -> bool {
        let decoded = DecodedObject::read(object.key.clone(), Revision(0), object.value.clone());
        // The volumes of a mapped node are elsewhere, so its pods could never start there.
        let name = text(pod, "/spec/nodeName");
        let node = self.nodes.get(name).filter(|_| self.mapping.renamed.get(name).is_none_or(|new| new == name));
        node.is_some_and(|node| joining::joined_after(&decoded, node).is_none())
            && pods::controller(pod).is_some_and(|uid| !self.current_uids.contains(uid))
    }
}

fn read_namespace(namespace: &str, source: &mut (impl Read + Seek)) -> Result<NamespaceObjects, Error> {
    let mut objects = NamespaceObjects::new(namespace);
    let mut reader = reopen(source)?;
    while let Some(object) = reader.next_object()? {
        objects.add(object.key.clone(), || parse(&object));
    }
    Ok(objects)
}

/// Whether the restore may write another version of an object than that of the backup.
fn is_adapted(key: &ObjectKey) -> bool {
    key.is(id::PERSISTENT_VOLUMES) || key.is(id::NAMESPACES)
}

/// An object that is not JSON is null here. The server leaves it out and reports it.
fn parse(object: &Object) -> Value {
    serde_json::from_slice(&object.value).unwrap_or_default()
}
