//! Builds a write's entry in the undo history. The entry is one more operation of the write's own transaction, so it
//! needs no sync of its own, and exists on every replica if and only if the write does.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::RwLock;
use serde::Deserialize;
use serde_json::Value;

use crate::errors::parse;
use crate::identity::Identity;
use crate::target::ResourceRef;
use shoal_kube::json::{at, set, text};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Scope, Timestamp};
use shoal_plan::cluster::restore::may_touch;
use shoal_plan::rights::controllers::CRD_CONTROLLER;
use shoal_procedure::undo::edit::Edit;
use shoal_procedure::undo::entry::{DeletionCause, EntryHeader, RowKind, RowName};
use shoal_procedure::undo::retention::HistoryLimits;
use shoal_procedure::undo::warning::UndoLimits;
use shoal_procedure::undo::{resources, rules};
use shoal_store::record::{UNDO_HISTORY, UNDO_SECRETS};
use shoal_store::{Expect, Op, OpAction, Record, Store, level};

/// A larger edit is not saved. With the largest object, it still fits into a transaction.
const MAX_EDIT_BYTES: usize = 9 << 18;
const GARBAGE_COLLECTOR: &str = "generic-garbage-collector";

/// Holds the node's limits of the history. Nothing is recorded until they are set.
#[derive(Default)]
pub(crate) struct HistoryRecorder {
    pub limits: RwLock<Option<HistoryLimits>>,
    pub requires_purge_verb: AtomicBool,
    pub max_volume_bytes: AtomicU64,
}

/// Marks a write as a step of an undo.
#[derive(Clone, Copy)]
pub(crate) struct Undoing<'a> {
    /// The revision of the entry that is undone.
    pub revision: u64,
    /// The UID of a created object. It comes from the history, never from a client.
    pub uid: Option<&'a str>,
}

/// A write that is about to be committed.
pub(crate) struct WriteContext<'a> {
    pub store: &'a Store,
    pub identity: &'a Identity,
    pub target: ResourceRef<'a>,
    pub now: Timestamp,
    pub undoing: Option<Undoing<'a>>,
}

#[derive(Deserialize)]
struct Identified {
    metadata: IdentifiedMetadata,
}

#[derive(Deserialize)]
struct IdentifiedMetadata {
    uid: String,
}

impl HistoryRecorder {
    /// Older replicas would serve the rows to workers and backups, and write old Secrets to disk unencrypted.
    pub fn is_recording(&self, store: &Store) -> bool {
        self.limits.read().is_some_and(|limits| !limits.keep.is_zero()) && store.level() >= level::PROCEDURES
    }
}

impl Undoing<'_> {
    pub fn restore_uid(&self, object: &mut Value) {
        if let Some((uid, metadata)) = self.uid.zip(object.get_mut("metadata")) {
            set(metadata, "uid", uid);
        }
    }
}

impl WriteContext<'_> {
    /// The entry for a create, or for an update of `old`.
    pub fn entry_of_put(&self, old: Option<(&Record, &Value)>, new: &Value, manager: &str) -> Option<Op> {
        if self.is_own_write() || !matches!(self.target.subresource, None | Some("scale")) {
            return None;
        }
        let key = self.recorded_key()?;
        let header = |namespace| EntryHeader { manager: manager.to_owned(), ..self.header(new, namespace) };
        let Some((record, old)) = old else {
            return self.row(&key, RowKind::Create, 0, &header(self.namespace().as_deref()), &[]);
        };
        // The deletion's entry has the object as it was before its finalizers were removed.
        if is_terminating(record, old) {
            return None;
        }
        let edit = serde_json::to_vec(&Edit::between(old, new)?).ok().filter(|edit| edit.len() <= MAX_EDIT_BYTES);
        let header = header(self.namespace().as_deref());
        self.row(&key, RowKind::Update, record.modified.0, &header, &edit.unwrap_or_default())
    }

    /// The entry for the first request to delete `record`, whose decoded form is `object`.
    pub fn entry_of_deletion(&self, record: &Record, object: &Value) -> Option<Op> {
        let key = self.recorded_key().filter(|_| !is_terminating(record, object))?;
        let namespace = self.namespace();
        let controller = self.identity.is_controller().then(|| self.identity.manager_name());
        let cause = match controller {
            _ if namespace.as_ref().is_some_and(|namespace| namespace.is_terminating()) => DeletionCause::Namespace,
            Some(CRD_CONTROLLER) => DeletionCause::Definition,
            Some(GARBAGE_COLLECTOR) => DeletionCause::Owner,
            Some(_) if matches!(&*key.resource, resources::VOLUMES | resources::SNAPSHOT_CONTENTS) => {
                DeletionCause::Owner
            }
            _ => DeletionCause::Request,
        };
        let is_finalized = self.store.level() >= level::CLOSED_DEFAULTS;
        let is_restorable = record.decoded.get() != Some(false)
            && (rules::is_restorable(&key.resource, object)
                || (is_finalized && rules::needs_own_steps(&key.resource, object, cause)));
        if self.is_own_write() && !rules::records_own_deletion(&key.resource, cause, is_restorable) {
            return None;
        }
        let mut facts = rules::deletion_facts(&key.resource, object, cause);
        // Older nodes would not rename an archive back.
        facts.is_archived &= is_finalized;
        facts.is_revision &= is_restorable;
        if let Some(namespace) = namespace.as_deref().filter(|_| cause == DeletionCause::Namespace && key.is(id::JOBS))
        {
            facts.is_finished = facts.is_finished && self.has_finished_before(record, object, namespace);
        }
        let deletion = Some(Box::new(facts));
        let header = EntryHeader { deletion, ..self.header(object, namespace.as_deref()) };
        let kind = if cause == DeletionCause::Request { RowKind::Delete } else { RowKind::Cascade };
        let body: &[u8] = if is_restorable { &record.value } else { &[] };
        self.row(&key, kind, record.modified.0, &header, body)
    }

    /// The warnings for the first request of a user to delete `record`, if an undo cannot take that back.
    pub fn deletion_warnings(
        &self,
        history: &HistoryRecorder,
        record: &Record,
        object: &Value,
        orphans: bool,
    ) -> Vec<String> {
        let is_first = || self.recorded_key().is_some() && !is_terminating(record, object);
        let Some(limits) = (*history.limits.read()).filter(|_| !self.is_own_write() && is_first()) else {
            return Vec::new();
        };
        let list = |resource: &str, namespace: &str| {
            let scope = Scope { resource: Some(resource.into()), namespace: Some(namespace.into()), name: None };
            let records = self.store.list(&scope, None, None, 0).map_or_default(|page| page.records);
            records.iter().filter_map(|record| parse(&record.value).ok()).collect()
        };
        let limits = UndoLimits {
            is_enabled: !limits.keep.is_zero(),
            has_history: self.store.level() >= level::PROCEDURES,
            is_finalized: self.store.level() >= level::CLOSED_DEFAULTS,
            max_volume_bytes: history.max_volume_bytes.load(Ordering::Relaxed),
            get: &|key| parse(&self.store.get(key)?.value).ok(),
            list: &list,
        };
        limits.warnings(&record.key.resource, object, orphans)
    }

    /// A terminating namespace loses its pods first, which ends the Jobs that were running. Times have only seconds, so
    /// the revision of the namespace's deletion decides within one.
    fn has_finished_before(&self, record: &Record, job: &Value, namespace: &Record) -> bool {
        let scope = Scope { resource: Some(UNDO_HISTORY.into()), namespace: Some("".into()), name: None };
        let rows = self.store.keys(&scope, &RowName::prefix(resources::NAMESPACES, &namespace.key.name));
        let deleted_at = rows.into_iter().map(|(_, revision)| revision).max();
        deleted_at.is_none_or(|revision| record.modified < revision)
            || parse(&namespace.value).is_ok_and(|namespace| rules::has_finished_before(job, &namespace))
    }

    fn is_own_write(&self) -> bool {
        self.identity.is_controller() || self.identity.node_name().is_some()
    }

    /// The cluster's own tokens, keys and records are no more subject to an undo than to a restore.
    fn recorded_key(&self) -> Option<ObjectKey> {
        Some(self.target.key()).filter(|key| rules::is_recorded(&key.resource) && (key.is(id::NODES) || may_touch(key)))
    }

    fn namespace(&self) -> Option<std::sync::Arc<Record>> {
        let name = Some(self.target.namespace).filter(|name| !name.is_empty())?;
        self.store.get(&ObjectKey::new(id::NAMESPACES, "", name))
    }

    fn header(&self, object: &Value, namespace: Option<&Record>) -> EntryHeader {
        let uid = text(object, "/metadata/uid").to_owned();
        let is_namespace = self.target.resource.id == id::NAMESPACES;
        EntryHeader {
            namespace_uid: if is_namespace { uid.clone() } else { namespace.and_then(uid_of).unwrap_or_default() },
            uid,
            api_version: text(object, "/apiVersion").to_owned(),
            kind: self.target.resource.kind.to_owned(),
            user: self.identity.user.to_string(),
            manager: String::new(),
            undo_of: self.undoing.map(|undoing| undoing.revision),
            deletion: None,
        }
    }

    fn row(&self, key: &ObjectKey, kind: RowKind, replaced: u64, header: &EntryHeader, body: &[u8]) -> Option<Op> {
        let value = header.encode(body).ok()?;
        let bytes = value.len() as u64;
        let name = RowName { resource: &key.resource, name: &key.name, kind, time: self.now, replaced, bytes };
        let row = ObjectKey {
            resource: row_resource(&key.resource).into(),
            namespace: key.namespace.clone(),
            name: name.encode().into(),
        };
        Some(Op { key: row, expect: Expect::Any, action: OpAction::Put { value: value.into(), splice: 0 } })
    }
}

/// Avoids parsing the record again, unless it is unreadable and `object` is only its stand-in.
fn is_terminating(record: &Record, object: &Value) -> bool {
    if record.decoded.get() == Some(false) {
        return record.is_terminating();
    }
    !at(object, "/metadata/deletionTimestamp").is_null()
}

/// The resource of the store that has the history of `resource`.
pub(crate) fn row_resource(resource: &str) -> &'static str {
    if resource == resources::SECRETS { UNDO_SECRETS } else { UNDO_HISTORY }
}

/// The UID of a stored object. The record caches it.
pub(crate) fn uid_of(record: &Record) -> Option<String> {
    let read = || serde_json::from_slice(&record.value).map(|object: Identified| object.metadata.uid);
    record.decoded.field("metadata.uid", read).ok().map(std::borrow::Cow::into_owned)
}
