//! The cluster of the scenario `undo`: objects, their controllers, one node with a trash, and the invariants.
//!
//! An operator creates a Secret for its Database, which also owns a ConfigMap and a StatefulSet. The StatefulSet owns two
//! claims. Like the real ones, these controllers create whatever they miss.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_json::{Value, json};

use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_procedure::undo::entry::{DeletionCause, EntryHeader, HistoryEntry, RowKind};
use shoal_procedure::undo::resources::{
    CLAIMS, DEFINITIONS, LOCAL_DRIVER, NAMESPACES, RECOVERED, RECOVERY_REPORT, SECRETS, STATEFUL_SETS, VOLUME_STATE,
    VOLUMES,
};
use shoal_procedure::undo::rules;
use shoal_procedure::undo::view::{LiveObject, LiveVolume, UndoView};

pub(super) const NAMESPACE: &str = "shop";
pub(super) const DATABASES: &str = "databases.example.com";
const CONFIG_MAPS: &str = "configmaps";
pub(super) const CLAIM_NAMES: [&str; 2] = ["data-db-0", "data-db-1"];
/// The UID of the ConfigMap that another user creates under a deleted one's name.
const OTHER_UID: &str = "other";
const STATE: &str = "/metadata/annotations/local.shoal.dev~1state";

#[derive(Clone)]
pub(super) struct ModelCluster {
    objects: BTreeMap<ObjectKey, Rc<Value>>,
    original: BTreeMap<ObjectKey, Rc<Value>>,
    history: Vec<Rc<(HistoryEntry, Rc<Value>)>>,
    /// The volumes whose data is in its place. The data of the others is in the trash.
    installed: BTreeSet<String>,
    /// The node's memory: a volume whose data it has moved, the version that it saw, and the state to report.
    report: Option<(ObjectKey, Rc<Value>, &'static str)>,
    node_down_steps: u64,
    wants_name: bool,
    has_taken_name: bool,
    is_from_backup: bool,
    pub trace: Vec<String>,
}

impl ModelCluster {
    /// With `wants_name`, another user creates a ConfigMap as soon as its name is free.
    pub fn new(wants_name: bool) -> Self {
        let mut objects = BTreeMap::new();
        let mut add = |resource, namespace, name: &str, owner: Option<&str>, spec: Value| {
            let owners: Vec<Value> = owner.into_iter().map(|uid| json!({ "uid": uid, "controller": true })).collect();
            let annotations = if resource == VOLUMES { json!({ VOLUME_STATE: "provisioned" }) } else { json!({}) };
            let metadata = json!({ "name": name, "uid": name, "ownerReferences": owners, "annotations": annotations });
            objects.insert(key(resource, namespace, name), Rc::new(json!({ "metadata": metadata, "spec": spec })));
        };
        add(NAMESPACES, "", NAMESPACE, None, json!({}));
        add(DEFINITIONS, "", DATABASES, None, json!({}));
        add(DATABASES, NAMESPACE, "main", None, json!({}));
        add(SECRETS, NAMESPACE, "password", Some("main"), json!({}));
        add(CONFIG_MAPS, NAMESPACE, "settings", Some("main"), json!({}));
        add(STATEFUL_SETS, NAMESPACE, "db", Some("main"), json!({}));
        let mut installed = BTreeSet::new();
        for claim in CLAIM_NAMES {
            let volume = format!("pvc-{claim}");
            add(CLAIMS, NAMESPACE, claim, Some("db"), json!({ "volumeName": volume }));
            let source = json!({ "driver": LOCAL_DRIVER, "volumeAttributes": { "node": "n1" } });
            let spec =
                json!({ "claimRef": { "uid": claim }, "persistentVolumeReclaimPolicy": "Delete", "csi": source });
            add(VOLUMES, "", &volume, None, spec);
            installed.insert(volume);
        }
        Self {
            original: objects.clone(),
            objects,
            history: Vec::new(),
            installed,
            report: None,
            node_down_steps: 0,
            wants_name,
            has_taken_name: false,
            is_from_backup: false,
            trace: Vec::new(),
        }
    }

    /// Lets the controller of one object take one step.
    pub fn step(&mut self, random: u64) -> Result<(), String> {
        self.node_down_steps = self.node_down_steps.saturating_sub(1);
        let [chosen, variant, ..] = random.to_le_bytes().map(usize::from);
        let settings = key(CONFIG_MAPS, NAMESPACE, "settings");
        if self.wants_name
            && !self.has_taken_name
            && !self.objects.contains_key(&settings)
            && self.is_namespace_active()
        {
            self.has_taken_name = true;
            self.note("another user creates the ConfigMap");
            self.objects.insert(settings, Rc::new(json!({ "metadata": { "uid": OTHER_UID } })));
        }
        let Some((key, object)) = self.objects.iter().nth(chosen % self.objects.len().max(1)) else { return Ok(()) };
        let key = key.clone();
        let object = Rc::clone(object);
        if &*key.resource == VOLUMES {
            if variant.is_multiple_of(2) { self.step_node(&key, object) } else { self.step_volume(&key, &object) }
        } else {
            self.step_object(&key, &object)?;
        }
        self.check()
    }

    fn step_object(&mut self, key: &ObjectKey, object: &Value) -> Result<(), String> {
        let is_terminating = LiveObject::of(object).is_terminating;
        let owners = owners(object);
        let is_definition_active = self.is_active(&self::key(DEFINITIONS, "", DATABASES));
        match &*key.resource {
            NAMESPACES | DEFINITIONS => {
                let is_inside = |other: &ObjectKey| other.namespace == key.name || *other.resource == *key.name;
                if is_terminating && !self.objects.keys().any(is_inside) {
                    self.note(&format!("{key} is gone"));
                    self.objects.remove(key);
                }
            }
            _ if !self.is_namespace_active() => self.delete(key, DeletionCause::Namespace),
            DATABASES if !is_definition_active => self.delete(key, DeletionCause::Definition),
            _ if !owners.is_empty() && !owners.iter().any(|uid| self.has_uid(uid)) => {
                if self.history.iter().any(|saved| saved.0.key == *key) {
                    return Err(format!("INV-N4: the garbage collector deletes the restored {key}"));
                }
                self.delete(key, DeletionCause::Owner);
            }
            DATABASES => self.require(key, SECRETS, "password")?,
            STATEFUL_SETS if object.pointer("/spec/replicas").and_then(Value::as_u64) == Some(0) => {}
            STATEFUL_SETS => CLAIM_NAMES.iter().try_for_each(|claim| self.require(key, CLAIMS, claim))?,
            _ => {}
        }
        Ok(())
    }

    fn require(&self, owner: &ObjectKey, resource: &str, name: &str) -> Result<(), String> {
        let key = key(resource, NAMESPACE, name);
        if self.objects.contains_key(&key) {
            return Ok(());
        }
        Err(format!("INV-N2: the controller of {owner} replaces {key} with an empty one"))
    }

    /// The volume controller.
    fn step_volume(&mut self, key: &ObjectKey, volume: &Value) {
        let is_bound = self.has_uid(text(volume, "/spec/claimRef/uid"));
        let is_released = text(volume, "/status/phase") == "Released";
        if is_bound == is_released {
            let phase = if is_bound { "Bound" } else { "Released" };
            self.patch(key, &json!({ "status": { "phase": phase } }), &format!("{phase}:"));
        } else if is_released && text(volume, STATE) == "deleted" {
            self.delete(key, DeletionCause::Owner);
        }
    }

    /// The node moves the data in one step, and reports that in another.
    fn step_node(&mut self, key: &ObjectKey, volume: Rc<Value>) {
        if self.node_down_steps > 0 {
            return;
        }
        if let Some((key, seen, state)) = self.report.take() {
            if self.objects.get(&key) == Some(&seen) {
                let annotation = if state == RECOVERED { RECOVERY_REPORT } else { VOLUME_STATE };
                self.patch(
                    &key,
                    &json!({ "metadata": { "annotations": { annotation: state } } }),
                    &format!("{state}:"),
                );
            }
            return;
        }
        let live = LiveVolume::of(&volume);
        let state = match (text(&volume, "/status/phase"), text(&volume, STATE)) {
            (_, "deleted") => return,
            ("Released", _) => {
                self.installed.remove(&*key.name);
                "deleted"
            }
            (_, "populating") => {
                self.installed.insert(key.name.to_string());
                "provisioned"
            }
            _ if !live.recovery_request.is_empty() && live.recovery_report.is_empty() => {
                self.installed.insert(key.name.to_string());
                RECOVERED
            }
            _ => return,
        };
        self.note(&format!("the node moves the data of {key}"));
        self.report = Some((key.clone(), volume, state));
    }

    /// Brings back all objects with their UIDs, but no data. Returns `false` while a volume is still to be deleted.
    pub fn restore_backup(&mut self) -> bool {
        self.is_from_backup = self.objects.keys().all(|key| &*key.resource != VOLUMES);
        if self.is_from_backup {
            self.note("the objects are restored from a backup");
            self.objects.clone_from(&self.original);
        }
        self.is_from_backup
    }

    pub fn lose_power(&mut self, steps: u64) {
        self.note("the node loses power");
        self.report = None;
        self.node_down_steps = steps;
    }

    pub fn delete_by_user(&mut self, key: &ObjectKey) {
        let object = self.objects.get(key).cloned();
        self.delete(key, DeletionCause::Request);
        if let Some(object) = object.filter(|_| key.namespace.is_empty()) {
            self.objects.insert(key.clone(), object);
            self.patch(key, &json!({ "metadata": { "deletionTimestamp": "now" } }), "terminating:");
        }
    }

    fn delete(&mut self, key: &ObjectKey, cause: DeletionCause) {
        let Some(object) = self.objects.remove(key) else { return };
        self.note(&format!("{key} is deleted ({cause:?})"));
        let is_in_namespace = !key.namespace.is_empty() || &*key.resource == NAMESPACES;
        let header = EntryHeader {
            uid: text(&object, "/metadata/uid").to_owned(),
            namespace_uid: if is_in_namespace { NAMESPACE } else { "" }.to_owned(),
            deletion: Some(Box::new(rules::deletion_facts(&key.resource, &object, cause))),
            ..EntryHeader::default()
        };
        let entry = HistoryEntry {
            row: key.clone(),
            key: key.clone(),
            revision: self.history.len() as u64 + 1,
            kind: if cause == DeletionCause::Request { RowKind::Delete } else { RowKind::Cascade },
            time: Timestamp(0),
            header,
            has_body: rules::is_restorable(&key.resource, &object),
        };
        self.history.push(Rc::new((entry, object)));
    }

    /// Creates an object for the undo. As in the API, that fails outside an active namespace.
    pub fn restore(&mut self, key: &ObjectKey, object: Value, uid: &str) {
        if key.namespace.is_empty() || self.is_namespace_active() {
            self.objects.insert(key.clone(), Rc::new(object));
            self.patch(key, &json!({ "metadata": { "uid": uid } }), "the undo creates");
        }
    }

    /// Applies a JSON merge patch.
    pub fn patch(&mut self, key: &ObjectKey, patch: &Value, what: &str) {
        self.note(&format!("{what} {key}"));
        if let Some(object) = self.objects.get_mut(key) {
            merge(Rc::make_mut(object), patch);
        }
    }

    /// The invariants that hold after every step.
    pub fn check(&self) -> Result<(), String> {
        for (key, volume) in self.objects.iter().filter(|(key, _)| &*key.resource == VOLUMES) {
            let is_usable = self.has_uid(text(volume, "/spec/claimRef/uid")) && text(volume, STATE) != "populating";
            if is_usable && !self.is_from_backup && !self.installed.contains(&*key.name) {
                return Err(format!("INV-N1: {key} has its claim, but its data is in the trash"));
            }
        }
        if self.has_taken_name && !self.has_uid(OTHER_UID) {
            return Err("INV-N3: the other user's ConfigMap was replaced".to_owned());
        }
        Ok(())
    }

    /// Checks that every object is back as it was, unless its name is taken.
    pub fn check_restored(&self) -> Result<(), String> {
        if self.installed.len() < CLAIM_NAMES.len() {
            return Err("INV-N4: after the undo, data is still in the trash".to_owned());
        }
        for (key, original) in &self.original {
            let live = self.get(key);
            let is_same = live.get("spec") == original.get("spec")
                && owners(&live) == owners(original)
                && text(&live, STATE) == text(original, STATE)
                && self.is_active(key);
            if !is_same && text(&live, "/metadata/uid") != OTHER_UID {
                return Err(format!("INV-N4: after the undo, {key} is {live}"));
            }
        }
        Ok(())
    }

    pub fn deletions(&self) -> Vec<HistoryEntry> {
        self.history.iter().map(|saved| saved.0.clone()).collect()
    }

    pub fn saved(&self, entry: &HistoryEntry) -> Value {
        let saved = self.history.iter().find(|saved| saved.0.revision == entry.revision);
        saved.map_or_default(|saved| Value::clone(&saved.1))
    }

    pub fn get(&self, key: &ObjectKey) -> Value {
        self.objects.get(key).map_or_default(|object| Value::clone(object))
    }

    pub fn referenced_owners(&self) -> BTreeSet<String> {
        self.objects.values().flat_map(|object| owners(object)).map(str::to_owned).collect_tree()
    }

    pub fn has_uid(&self, uid: &str) -> bool {
        self.objects
            .values()
            .any(|object| object.get("metadata").and_then(|metadata| metadata.get("uid")).is_some_and(|own| own == uid))
    }

    pub fn note(&mut self, what: &str) {
        self.trace.push(what.to_owned());
    }

    fn is_active(&self, key: &ObjectKey) -> bool {
        self.object(key).is_some_and(|live| !live.is_terminating)
    }

    fn is_namespace_active(&self) -> bool {
        self.is_active(&key(NAMESPACES, "", NAMESPACE))
    }
}

impl UndoView for ModelCluster {
    fn object(&self, key: &ObjectKey) -> Option<LiveObject> {
        self.objects.get(key).map(|object| LiveObject::of(object))
    }

    fn volume(&self, name: &str) -> Option<LiveVolume> {
        self.objects.get(&key(VOLUMES, "", name)).map(|volume| LiveVolume::of(volume))
    }

    fn is_node_ready(&self, _: &str) -> Option<bool> {
        Some(self.node_down_steps == 0)
    }

    fn is_served(&self, entry: &HistoryEntry) -> bool {
        !entry.is(DATABASES) || self.objects.contains_key(&key(DEFINITIONS, "", DATABASES))
    }
}

pub(super) fn key(resource: &str, namespace: &str, name: &str) -> ObjectKey {
    ObjectKey { resource: resource.into(), namespace: namespace.into(), name: name.into() }
}

pub(super) fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

fn owners(object: &Value) -> Vec<&str> {
    let references = object.pointer("/metadata/ownerReferences").and_then(Value::as_array);
    references.into_iter().flatten().map(|reference| text(reference, "/uid")).collect()
}

fn merge(object: &mut Value, patch: &Value) {
    let Some((fields, changes)) = object.as_object_mut().zip(patch.as_object()) else {
        return object.clone_from(patch);
    };
    for (name, change) in changes {
        if change.is_null() {
            fields.remove(name);
        } else {
            merge(fields.entry(name).or_insert(Value::Null), change);
        }
    }
}
