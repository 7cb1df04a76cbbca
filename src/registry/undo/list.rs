//! The history of one object, and the list of recent deletions.

use std::collections::BTreeMap;

use super::rows::{self, home};
use super::session::UndoSession;
use shoal_kube::status::Status;
use shoal_procedure::undo::deleted_data::is_left_in_trash;
use shoal_procedure::undo::deletion::DeletedGroup;
use shoal_procedure::undo::edit::{Edit, EditedField};
use shoal_procedure::undo::entry::{HistoryEntry, RowKind, RowName};
use shoal_procedure::undo::report::{HistoryItem, HistoryList};
use shoal_procedure::undo::resources::{CLAIMS, NAMESPACES, SECRETS, STATEFUL_SETS};
use shoal_world::pool;

/// Maximum number of fields that are shown of one update.
pub(super) const MAX_FIELDS: usize = 200;
/// A response ends once the edits in it have this size.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

impl UndoSession<'_> {
    /// The newest `limit` writes to an object, which may have been deleted. `reveal` shows the values of a Secret.
    pub async fn history(
        &self,
        resource: &str,
        namespace: &str,
        name: &str,
        reveal: bool,
        limit: usize,
    ) -> Result<HistoryList, Status> {
        self.catch_up(false).await?;
        let entries = self.readable_entries(resource, namespace, name).await?;
        if reveal {
            let of_earlier_namespace = entries.iter().find(|entry| self.scope_of(entry) != home(entry));
            for entry in entries.first().into_iter().chain(of_earlier_namespace) {
                self.authorize_earlier_values(entry).await?;
            }
        }
        entries.first().into_iter().for_each(|entry| self.audit_access("get", entry));
        let replica = self.replica();
        let mut list = self.empty_list();
        let mut bytes = 0;
        for entry in &entries {
            list.has_more = list.items.len() >= limit || bytes >= MAX_RESPONSE_BYTES;
            if list.has_more {
                break;
            }
            let mut item = HistoryItem::of(entry);
            let body =
                (entry.kind == RowKind::Update).then(|| replica.entry(&entry.row)).flatten().map(|(_, body)| body);
            if let Some(edit) = body.as_ref().and_then(|body| serde_json::from_slice::<Edit>(body).ok()) {
                item.fields = shown_fields(entry, &edit, MAX_FIELDS + 1, reveal);
                item.has_more_fields = item.fields.len() > MAX_FIELDS;
                item.fields.truncate(MAX_FIELDS);
            }
            bytes += body.map_or(0, |body| body.len());
            list.items.push(item);
        }
        Ok(list)
    }

    /// The newest `limit` deletions that can be undone, of the resources that the user may list.
    pub async fn deletions(&self, namespace: Option<&str>, limit: usize) -> Result<HistoryList, Status> {
        self.catch_up(false).await?;
        let replica = self.replica();
        let keys = Box::pin(pool::offload(async {
            let mut keys = rows::keys(replica.store, namespace);
            keys.retain(|(key, _)| RowName::parse(&key.name).is_some_and(|name| name.kind == RowKind::Delete));
            keys.sort_unstable_by_key(|(_, revision)| std::cmp::Reverse(*revision));
            keys
        }))
        .await;
        let mut list = self.empty_list();
        let mut decisions = BTreeMap::new();
        for (key, _) in keys {
            let Some(name) = RowName::parse(&key.name) else { continue };
            // The value is read only for a user who may see it in some namespace of that name.
            if !self.may_list(&mut decisions, name.resource, &key.namespace).await {
                continue;
            }
            tokio::task::yield_now().await;
            let Some((entry, _)) = replica.entry(&key).filter(|(entry, _)| entry.obstacle().is_none()) else {
                continue;
            };
            let is_foreign = !entry.is(NAMESPACES) && self.scope_of(&entry) != home(&entry);
            if is_foreign && !self.may_list(&mut decisions, name.resource, "").await {
                continue;
            }
            if is_undone(&replica, &entry).await {
                continue;
            }
            list.has_more = list.items.len() >= limit;
            if list.has_more {
                break;
            }
            list.items.push(HistoryItem::of(&entry));
        }
        Ok(list)
    }

    async fn may_list(
        &self,
        decisions: &mut BTreeMap<(String, String), bool>,
        resource: &str,
        namespace: &str,
    ) -> bool {
        let key = (resource.to_owned(), namespace.to_owned());
        if let Some(is_allowed) = decisions.get(&key) {
            return *is_allowed;
        }
        let is_allowed = self.authorize("list", resource, namespace, "").await.is_ok();
        decisions.insert(key, is_allowed);
        is_allowed
    }

    fn empty_list(&self) -> HistoryList {
        let history = &self.registry.history;
        let limits = history.is_recording(self.registry.store()).then(|| *history.limits.read()).flatten();
        HistoryList { keep_seconds: limits.map_or(0, |limits| limits.keep.as_secs()), ..HistoryList::default() }
    }
}

/// The fields of `edit`, without the values of a Secret unless `reveal` is set.
pub(super) fn shown_fields(entry: &HistoryEntry, edit: &Edit, limit: usize, reveal: bool) -> Vec<EditedField> {
    let mut fields = edit.fields(limit);
    if entry.is(SECRETS) && !reveal {
        fields.iter_mut().for_each(EditedField::hide_secret);
    }
    fields
}

/// A restore from a backup also brings back an object's UID, but leaves the deleted data in the trash.
async fn is_undone(replica: &rows::UndoReader<'_>, entry: &HistoryEntry) -> bool {
    let key = &entry.key;
    let is_back = replica.live_uid(key) == Some(entry.restored_uid()) && !is_terminating(replica, entry);
    if !is_back || ![NAMESPACES, STATEFUL_SETS, CLAIMS].contains(&&*key.resource) {
        return is_back;
    }
    let writes = replica.entries_of(&key.resource, &key.namespace, &key.name).await;
    if writes.iter().any(|write| write.header.undo_of == Some(entry.revision)) {
        return true;
    }
    let group = DeletedGroup::collect(entry, &replica.deletions_around(entry).await);
    !group.members().iter().any(|member| is_left_in_trash(member, replica))
}

fn is_terminating(replica: &rows::UndoReader<'_>, entry: &HistoryEntry) -> bool {
    replica.store.get(&entry.key).is_some_and(|record| record.is_terminating())
}
