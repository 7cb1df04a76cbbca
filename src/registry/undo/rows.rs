//! Reads the history and the live objects from the local replica.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::errors::{parse, store_failure};
use crate::write::history::{row_resource, uid_of};
use shoal_kube::catalog::Catalog;
use shoal_kube::json::{list, text};
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::{Reason, Status};
use shoal_model::{ObjectKey, Revision, Scope, Timestamp};
use shoal_procedure::undo::deletion::DeletedGroup;
use shoal_procedure::undo::entry::{HistoryEntry, RowName};
use shoal_procedure::undo::resources::{NAMESPACES, SNAPSHOT_CONTENTS, VOLUMES};
use shoal_procedure::undo::view::{LiveObject, LiveVolume, UndoView};
use shoal_store::record::{UNDO_HISTORY, UNDO_SECRETS};
use shoal_store::{Expect, Op, OpAction, Record, Store, Txn, level};
use shoal_world::pool;

/// A reader yields to other tasks after this many rows, which may come from the disk.
const ROWS_PER_TURN: usize = 64;

/// Reads the local replica, with one version of the catalog.
pub(super) struct UndoReader<'a> {
    pub store: &'a Store,
    pub catalog: Arc<Catalog>,
}

#[derive(Deserialize)]
struct Dependent {
    metadata: DependentMetadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DependentMetadata {
    deletion_timestamp: Option<IgnoredAny>,
    #[serde(default)]
    owner_references: Vec<OwnerUid>,
}

#[derive(Deserialize)]
struct OwnerUid {
    uid: String,
}

/// The keys of all rows in `namespace`, or of all rows.
pub(super) fn keys(store: &Store, namespace: Option<&str>) -> Vec<(ObjectKey, Revision)> {
    [UNDO_HISTORY, UNDO_SECRETS].into_iter().flat_map(|resource| store.keys(&scope(resource, namespace), "")).collect()
}

/// Deletes at most [`Txn::MAX_OPS`] rows.
pub(super) async fn delete(store: &Store, rows: &[ObjectKey], cause: u64) -> Result<(), shoal_store::Error> {
    let ops = rows.iter().map(|key| Op { key: key.clone(), expect: Expect::Any, action: OpAction::Delete }).collect();
    store.commit(Txn { ops, fence: None, cause }).await.map(drop)
}

impl UndoReader<'_> {
    /// The entries of all objects that have had this name, newest first.
    pub async fn entries_of(&self, resource: &str, namespace: &str, name: &str) -> Vec<HistoryEntry> {
        let keys = self.store.keys(&scope(row_resource(resource), Some(namespace)), &RowName::prefix(resource, name));
        let mut entries = self.read(keys).await;
        entries.sort_unstable_by_key(|entry| std::cmp::Reverse(entry.revision));
        entries
    }

    /// The deletions that can belong to the deletion `root`, and those of PersistentVolumes and snapshot contents.
    pub async fn deletions_around(&self, root: &HistoryEntry) -> Vec<HistoryEntry> {
        self.read(self.deletion_keys(root)).await
    }

    /// The rows of [`Self::deletions_around`].
    pub fn deletion_keys(&self, root: &HistoryEntry) -> Vec<(ObjectKey, Revision)> {
        let namespace = Some(home(root)).filter(|namespace| !namespace.is_empty());
        let mut found = keys(self.store, namespace);
        if namespace.is_some() {
            for resource in [VOLUMES, SNAPSHOT_CONTENTS] {
                found.extend(self.store.keys(&scope(UNDO_HISTORY, Some("")), &format!("{resource}/")));
            }
            if root.is(NAMESPACES) {
                found.extend(
                    self.store.keys(&scope(UNDO_HISTORY, Some("")), &RowName::prefix(NAMESPACES, &root.key.name)),
                );
            }
        }
        let is_relevant = |name: RowName<'_>, revision: Revision| {
            let is_storage = name.resource.starts_with("persistentvolume") || name.resource == SNAPSHOT_CONTENTS;
            name.kind.is_deletion() && (revision.0 > root.revision || is_storage)
        };
        found.retain(|(key, revision)| RowName::parse(&key.name).is_some_and(|name| is_relevant(name, *revision)));
        found
    }

    /// Everything that was deleted with `root`. `None` while the garbage collector is still deleting its dependents.
    pub async fn settled_group(&self, root: &HistoryEntry, now: Timestamp) -> Result<Option<DeletedGroup>, Status> {
        let group = DeletedGroup::collect(root, &self.deletions_around(root).await);
        // A namespace is terminating until it is empty.
        if root.is(NAMESPACES) || !group.is_recent(now) {
            return Ok(Some(group));
        }
        let mut owners = BTreeSet::new();
        let scope = Scope { namespace: Some(root.key.namespace.clone()).filter(|name| !name.is_empty()), ..Scope::ALL };
        let note_owners = |record: Arc<Record>| {
            let object = serde_json::from_slice::<Dependent>(&record.value).ok();
            let staying = object.map(|object| object.metadata).filter(|metadata| metadata.deletion_timestamp.is_none());
            owners.extend(staying.into_iter().flat_map(|metadata| metadata.owner_references).map(|owner| owner.uid));
        };
        let scan = Box::pin(pool::offload(async { self.store.scan(&scope, None, note_owners) }));
        scan.await.map_err(|error| store_failure(&error))?;
        let group = DeletedGroup::collect(root, &self.deletions_around(root).await);
        Ok(Some(group).filter(|group| !group.is_cascading(&owners, self)))
    }

    /// Omits rows that have expired since they were listed, and those that this release cannot decode.
    pub async fn read(&self, keys: Vec<(ObjectKey, Revision)>) -> Vec<HistoryEntry> {
        let mut entries = Vec::with_capacity(keys.len());
        for (index, (key, _)) in keys.into_iter().enumerate() {
            entries.extend(self.entry(&key).map(|(entry, _)| entry));
            if index % ROWS_PER_TURN == ROWS_PER_TURN - 1 {
                tokio::task::yield_now().await;
            }
        }
        entries
    }

    pub fn entry(&self, row: &ObjectKey) -> Option<(HistoryEntry, Bytes)> {
        let record = self.store.get(row)?;
        let decoded = HistoryEntry::decode(row, &record.value);
        let (entry, body) =
            decoded.inspect_err(|error| tracing::warn!(%row, %error, "ignoring a history entry")).ok()?;
        Some((entry, record.value.slice_ref(body)))
    }

    /// The saved object or edit.
    pub fn body<T: serde::de::DeserializeOwned>(&self, entry: &HistoryEntry) -> Result<T, Status> {
        let expired =
            || Status::new(Reason::NotFound, format!("the history of {} has expired or was purged", entry.key));
        let (_, body) = self.entry(&entry.row).ok_or_else(expired)?;
        serde_json::from_slice(&body)
            .map_err(|error| Status::internal(format!("failed to decode the history of {}: {error}", entry.key)))
    }

    pub fn live(&self, key: &ObjectKey) -> Option<Result<Value, Status>> {
        self.store.get(key).map(|record| parse(&record.value))
    }

    pub fn live_uid(&self, key: &ObjectKey) -> Option<String> {
        uid_of(&*self.store.get(key)?)
    }

    /// Whether the namespace in which `entry` was written still exists, and not another one of its name.
    pub fn has_same_namespace(&self, entry: &HistoryEntry) -> bool {
        let name = home(entry);
        name.is_empty()
            || self.live_uid(&ObjectKey::new(id::NAMESPACES, "", name)).as_ref() == Some(&entry.header.namespace_uid)
    }

    /// The resource in the version of the entry's body, which need not be served to clients.
    pub fn resource(&self, entry: &HistoryEntry) -> Option<&Resource> {
        let (group, plural) = entry.key.group_plural();
        let stored: &Resource = self.catalog.by_names(group, plural)?;
        let is_saved_version = |row: &Resource| row.api_version() == entry.header.api_version;
        if is_saved_version(stored) {
            return Some(stored);
        }
        stored.custom()?.versioning.rows().iter().map(|row| -> &Resource { row }).find(|row| is_saved_version(row))
    }
}

impl UndoView for UndoReader<'_> {
    fn object(&self, key: &ObjectKey) -> Option<LiveObject> {
        Some(LiveObject::of(&self.live(key)?.unwrap_or_default()))
    }

    fn volume(&self, name: &str) -> Option<LiveVolume> {
        let volume = self.live(&ObjectKey::new(id::PERSISTENT_VOLUMES, "", name))?;
        Some(LiveVolume::of(&volume.unwrap_or_default()))
    }

    fn is_node_ready(&self, name: &str) -> Option<bool> {
        let node = self.live(&ObjectKey::new(id::NODES, "", name))?.unwrap_or_default();
        let is_ready = |condition: &Value| text(condition, "/type") == "Ready" && text(condition, "/status") == "True";
        Some(list(&node, "/status/conditions").iter().any(is_ready))
    }

    fn is_served(&self, entry: &HistoryEntry) -> bool {
        self.resource(entry).is_some()
    }

    fn has_older_nodes(&self) -> bool {
        self.store.level() < level::RETURNING_NODES
    }
}

/// The namespace whose RoleBindings cover the object. As in Kubernetes, that of a Namespace is itself.
pub(super) fn home(entry: &HistoryEntry) -> &str {
    if entry.is(NAMESPACES) { &entry.key.name } else { &entry.key.namespace }
}

pub(super) fn scope(resource: &str, namespace: Option<&str>) -> Scope {
    Scope { resource: Some(resource.into()), namespace: namespace.map(Arc::from), name: None }
}
