//! The change log: which user changed which fields of a workload, a pod or a node, and when.
//!
//! The store's versions name no user and last only minutes, `managedFields` has only each client's last write, and the
//! audit log has no fields. The write pipeline has all three facts at hand, so each node remembers the writes that it
//! commits. The log is in memory: it adds nothing to Raft or the disk, and is lost when the node process stops.

mod fields;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::fields::FieldChange;
use crate::caller::Caller;
use crate::target::ResourceRef;
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Revision, SharedSort as _, Timestamp};
use shoal_world::memory::Defragmented;

/// The recorded resources. Secrets and ConfigMaps must not be added: a change quotes old and new values.
pub const RECORDED_RESOURCES: [ResourceId; 8] = [
    id::DEPLOYMENTS,
    id::STATEFUL_SETS,
    id::DAEMON_SETS,
    id::CRON_JOBS,
    id::NODES,
    id::REPLICA_SETS,
    id::JOBS,
    id::PODS,
];
/// Controllers write these all the time. Only the writes of API clients are recorded, under a limit of their own.
const DEPENDENT_RESOURCES: [ResourceId; 3] = [id::REPLICA_SETS, id::JOBS, id::PODS];
/// Maximum memory for the dependent resources, and again for the others.
const MAX_JOURNAL_BYTES: usize = 1 << 20;
/// An object that changes constantly must not displace all others.
const MAX_CHANGES_PER_OBJECT: usize = 50;
/// Maximum size of the changes in one node's report. Even with JSON escapes, it fits into a mesh frame.
const MAX_REPORT_BYTES: usize = 128 << 10;
/// The memory of a change besides its text.
const CHANGE_OVERHEAD_BYTES: usize = 512;

/// The kind of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ChangeVerb {
    Create,
    Update,
    /// The request to delete. The object may exist until its grace period and its finalizers end.
    Delete,
    /// A deletion through the Eviction API.
    Evict,
}

/// One committed write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObjectChange {
    pub name: String,
    pub uid: String,
    pub revision: u64,
    /// RFC 3339, by the clock of the node that committed the write.
    pub time: String,
    pub verb: ChangeVerb,
    /// The acting user, after impersonation.
    pub user: String,
    /// The field manager of a create or an update, such as `kubectl-edit`.
    pub manager: String,
    /// The changed fields of an update.
    pub fields: Vec<FieldChange>,
    /// Whether more fields changed than `fields` lists.
    pub has_more_fields: bool,
}

/// Selects changes to the objects of one resource in one namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeQuery {
    /// The object. An empty name selects all objects whose names start with `name_prefix`.
    pub key: ObjectKey,
    pub name_prefix: String,
    /// Earlier revisions are omitted.
    pub first_revision: u64,
}

/// One node's response to a [`ChangeQuery`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangeReport {
    /// Newest first.
    pub items: Vec<ObjectChange>,
    /// Changes before this time may be missing. RFC 3339 in UTC, so the text sorts by time.
    pub since: String,
}

/// The changes that this node has committed.
pub struct ChangeLog {
    owners: Arc<Defragmented<Journal>>,
    dependents: Arc<Defragmented<Journal>>,
}

struct Journal {
    changes: BTreeMap<(ObjectKey, Revision), ObjectChange>,
    /// The keys of `changes`, oldest first. A write changes one object, so revisions are unique.
    order: BTreeMap<Revision, ObjectKey>,
    bytes: usize,
    /// The start of the node, or the time of the last change that [`MAX_JOURNAL_BYTES`] displaced.
    since: String,
}

impl ChangeLog {
    /// An empty log of a node that starts at `now`.
    pub fn new(now: Timestamp) -> Self {
        let journal = || {
            let since = now.rfc3339_micro();
            let empty = Journal { changes: BTreeMap::new(), order: BTreeMap::new(), bytes: 0, since };
            Defragmented::new(empty, Journal::deep_copy)
        };
        Self { owners: journal(), dependents: journal() }
    }

    /// The newest changes that match `query`.
    pub fn report(&self, query: &ChangeQuery) -> ChangeReport {
        let journal = self.journal(&query.key).lock();
        let is_list = query.key.name.is_empty();
        let first_name = if is_list { query.name_prefix.as_str() } else { &*query.key.name };
        let first = ObjectKey { name: first_name.into(), ..query.key.clone() };
        let is_selected = |key: &ObjectKey| {
            let is_named = if is_list { key.name.starts_with(first_name) } else { key.name == query.key.name };
            is_named && key.resource == query.key.resource && key.namespace == query.key.namespace
        };
        let selected = journal.changes.range((first, Revision(0))..).take_while(|((key, _), _)| is_selected(key));
        let mut found: Vec<&ObjectChange> = selected.map(|(_, change)| change).collect();
        let may_have_lost_older = !is_list && found.len() == MAX_CHANGES_PER_OBJECT;
        found.retain(|change| change.revision >= query.first_revision);
        found.shared_sort_by_key(|change| std::cmp::Reverse(change.revision));

        let mut bytes = 0;
        let fits = |change: &&&ObjectChange| {
            bytes += change.bytes();
            bytes <= MAX_REPORT_BYTES
        };
        let items: Vec<ObjectChange> = found.iter().take_while(fits).map(|change| (*change).clone()).collect();
        let oldest = items.last().filter(|_| may_have_lost_older || items.len() < found.len());
        let since = oldest.map_or(&journal.since, |oldest| std::cmp::max(&oldest.time, &journal.since)).clone();
        ChangeReport { items, since }
    }

    /// Adds a change that [`ObjectChange::describe`] returned, once it is committed.
    pub(crate) fn record(&self, target: &ResourceRef<'_>, change: ObjectChange, revision: Revision, now: Timestamp) {
        let key = ResourceRef { name: &change.name, ..*target }.key();
        let change = ObjectChange { revision: revision.0, time: now.rfc3339_micro(), ..change };
        self.journal(&key).lock().insert(key, change);
    }

    /// Removes the changes that `is_purged` selects.
    pub(crate) fn remove_where(&self, is_purged: &dyn Fn(&ObjectKey, &ObjectChange) -> bool) {
        for journal in [&self.owners, &self.dependents] {
            let mut journal = journal.lock();
            let purged = journal.changes.iter().filter(|((key, _), change)| is_purged(key, change));
            let revisions: Vec<Revision> = purged.map(|((_, revision), _)| *revision).collect();
            for revision in revisions {
                journal.remove(revision);
            }
        }
    }

    fn journal(&self, key: &ObjectKey) -> &Defragmented<Journal> {
        if DEPENDENT_RESOURCES.iter().any(|resource| key.is(*resource)) { &self.dependents } else { &self.owners }
    }
}

impl Journal {
    fn deep_copy(&self) -> Self {
        let copy = |((key, revision), change): (&(ObjectKey, Revision), &ObjectChange)| {
            let key = ObjectKey { namespace: (*key.namespace).into(), name: (*key.name).into(), ..key.clone() };
            ((key, *revision), change.clone())
        };
        let changes: BTreeMap<_, _> = self.changes.iter().map(copy).collect();
        let order = changes.keys().map(|(key, revision)| (*revision, key.clone())).collect();
        Self { changes, order, bytes: self.bytes, since: self.since.clone() }
    }

    fn insert(&mut self, key: ObjectKey, change: ObjectChange) {
        let of_object = (key.clone(), Revision(0))..=(key.clone(), Revision(u64::MAX));
        let mut newest_first = self.changes.range(of_object).rev().map(|((_, revision), _)| *revision);
        if let Some(excess) = newest_first.nth(MAX_CHANGES_PER_OBJECT - 1) {
            self.remove(excess);
        }
        let revision = Revision(change.revision);
        self.bytes += change.bytes();
        self.order.insert(revision, key.clone());
        self.changes.insert((key, revision), change);
        while self.bytes > MAX_JOURNAL_BYTES {
            let oldest = self.order.keys().next().copied();
            let Some(removed) = oldest.and_then(|oldest| self.remove(oldest)) else { break };
            self.since = removed.time;
        }
    }

    fn remove(&mut self, revision: Revision) -> Option<ObjectChange> {
        let key = self.order.remove(&revision)?;
        let change = self.changes.remove(&(key, revision))?;
        self.bytes -= change.bytes();
        Some(change)
    }
}

impl ObjectChange {
    /// Whether the log records this caller's writes to `target`. Every write asks, so this reads no object.
    pub(crate) fn is_recorded(caller: &Caller, target: &ResourceRef<'_>) -> bool {
        let resource = target.resource.id;
        RECORDED_RESOURCES.contains(&resource)
            && target.subresource != Some("status")
            && !(DEPENDENT_RESOURCES.contains(&resource) && caller.is_internal())
    }

    /// Describes a write before its commit. `old` is set for an update. Returns `None` if it changes no recorded field.
    pub(crate) fn describe(
        caller: &Caller,
        verb: ChangeVerb,
        manager: &str,
        old: Option<&Value>,
        object: &Value,
    ) -> Option<Box<Self>> {
        let (fields, has_more_fields) = old.map(|old| fields::compare(old, object)).unwrap_or_default();
        if old.is_some() && fields.is_empty() {
            return None;
        }
        Some(Box::new(Self {
            name: text(object, "/metadata/name").to_owned(),
            uid: text(object, "/metadata/uid").to_owned(),
            revision: 0,
            time: String::new(),
            verb,
            user: fields::shorten(&caller.identity.user),
            manager: fields::shorten(manager),
            fields,
            has_more_fields,
        }))
    }

    fn bytes(&self) -> usize {
        let fields: usize = self.fields.iter().map(FieldChange::bytes).sum();
        CHANGE_OVERHEAD_BYTES + 2 * self.name.len() + self.user.len() + self.manager.len() + fields
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::identity::Identity;
    use crate::target::row;

    fn time(revision: u64) -> Timestamp {
        Timestamp(0) + std::time::Duration::from_secs(revision)
    }

    fn create(log: &ChangeLog, resource: ResourceId, name: &str, revision: u64) {
        let target = ResourceRef::object(row(resource).unwrap(), "shop", "");
        let object = json!({ "metadata": { "name": name } });
        let change = ObjectChange::describe(&Caller::new(Identity::admin(), 0), ChangeVerb::Create, "", None, &object);
        log.record(&target, *change.unwrap(), Revision(revision), time(revision));
    }

    fn report(log: &ChangeLog, resource: ResourceId, name: &str, name_prefix: &str) -> ChangeReport {
        let key = ObjectKey::new(resource, "shop", name);
        log.report(&ChangeQuery { key, name_prefix: name_prefix.into(), first_revision: 0 })
    }

    #[test]
    fn change_log_selects_by_name_or_prefix() {
        let log = ChangeLog::new(time(0));
        for (revision, name) in (1..).zip(["web-b", "web", "web-a", "worker"]) {
            create(&log, id::PODS, name, revision);
        }
        create(&log, id::REPLICA_SETS, "web-c", 5);
        for (name, prefix, expected) in
            [("web", "", "web"), ("", "web-", "web-a web-b"), ("", "", "worker web-a web web-b"), ("we", "", "")]
        {
            let names: Vec<_> = report(&log, id::PODS, name, prefix).items.into_iter().map(|item| item.name).collect();
            assert_eq!(names.join(" "), expected);
        }
    }

    #[test]
    fn deep_copy_of_a_journal_is_equal() {
        let log = ChangeLog::new(time(0));
        (1..=5000).for_each(|revision| create(&log, id::PODS, &format!("p{}", revision % 3000), revision));
        let journal = log.dependents.lock();
        let copy = journal.deep_copy();
        assert_eq!((&copy.changes, &copy.order), (&journal.changes, &journal.order));
        assert_eq!((copy.bytes, &copy.since), (journal.bytes, &journal.since));
    }

    #[test]
    fn change_log_limits_each_object() {
        let log = ChangeLog::new(time(0));
        create(&log, id::DEPLOYMENTS, "quiet", 1);
        (2..=5000).for_each(|revision| create(&log, id::DEPLOYMENTS, "busy", revision));
        let busy = report(&log, id::DEPLOYMENTS, "busy", "");
        assert_eq!((busy.items.len(), busy.since), (MAX_CHANGES_PER_OBJECT, time(4951).rfc3339_micro()));
        let quiet = report(&log, id::DEPLOYMENTS, "quiet", "");
        assert_eq!((quiet.items.len(), quiet.since), (1, time(0).rfc3339_micro()));
    }

    #[test]
    fn change_log_of_pods_is_bounded_and_displaces_no_workload() {
        let log = ChangeLog::new(time(0));
        create(&log, id::DEPLOYMENTS, "web", 1);
        (2..=5000).for_each(|revision| create(&log, id::PODS, &format!("p{revision}"), revision));
        assert!(log.dependents.lock().bytes <= MAX_JOURNAL_BYTES);
        let displaced = report(&log, id::PODS, "p2", "");
        assert!(displaced.items.is_empty() && displaced.since > time(2).rfc3339_micro(), "{displaced:?}");
        let all = report(&log, id::PODS, "", "");
        assert!(all.items.iter().map(ObjectChange::bytes).sum::<usize>() <= MAX_REPORT_BYTES);
        assert_eq!((all.items[0].revision, &all.since), (5000, &all.items.last().unwrap().time));
        assert_eq!(report(&log, id::DEPLOYMENTS, "web", "").items.len(), 1);
    }
}
