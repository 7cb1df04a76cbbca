//! The change log: which user changed which fields of a workload, a pod or a node, and when.
//!
//! The store's versions name no user and last only minutes, `managedFields` has only each client's last write, and the
//! audit log has no fields. The write pipeline has all three facts at hand, so each node remembers the writes that it
//! commits. The log is in memory: it adds nothing to Raft or the disk, and is lost when the node process stops.

mod fields;

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::fields::FieldChange;
use crate::caller::Caller;
use crate::target::ResourceRef;
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Revision, SharedSort as _, Timestamp, json_text};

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
    owners: Mutex<Journal>,
    dependents: Mutex<Journal>,
}

/// Changes are held as text in one buffer. They outlive the requests that add them, so as separate allocations each
/// would keep a page of the heap resident.
#[derive(Default)]
struct Journal {
    /// Oldest first.
    entries: VecDeque<Entry>,
    /// The JSON of the entries, in the same order.
    text: VecDeque<u8>,
    /// The number of entries with each [`Entry::object`].
    counts: HashMap<u64, usize>,
    bytes: usize,
    /// The start of the node, or the time of the last change that [`MAX_JOURNAL_BYTES`] displaced.
    since: Timestamp,
}

#[derive(Clone, Copy)]
struct Entry {
    /// The digest of the object's key.
    object: u64,
    /// The digest of its resource and namespace.
    scope: u64,
    revision: Revision,
    time: Timestamp,
    text_bytes: usize,
    /// Its share of [`MAX_JOURNAL_BYTES`].
    bytes: usize,
}

impl ChangeLog {
    /// An empty log of a node that starts at `now`.
    pub fn new(now: Timestamp) -> Self {
        let journal = || Mutex::new(Journal { since: now, ..Journal::default() });
        Self { owners: journal(), dependents: journal() }
    }

    /// The newest changes that match `query`.
    pub fn report(&self, query: &ChangeQuery) -> ChangeReport {
        let is_list = query.key.name.is_empty();
        let object = digest(&query.key);
        let scope = scope_digest(&query.key);
        let journal = self.journal(&query.key).lock();
        let candidates = journal.select(&|entry| if is_list { entry.scope == scope } else { entry.object == object });
        let since = journal.since.rfc3339_micro();
        drop(journal);

        let is_selected = |key: &ObjectKey| {
            let is_named = if is_list { key.name.starts_with(&query.name_prefix) } else { key.name == query.key.name };
            is_named && key.resource == query.key.resource && key.namespace == query.key.namespace
        };
        let decoded: Vec<_> = candidates.iter().filter_map(|(entry, text)| entry.decode(text)).collect();
        let mut found: Vec<&ObjectChange> =
            decoded.iter().filter(|(key, _)| is_selected(key)).map(|(_, change)| change).collect();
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
        let since = oldest.map_or(&since, |oldest| std::cmp::max(&oldest.time, &since)).clone();
        ChangeReport { items, since }
    }

    /// Adds a change that [`ObjectChange::describe`] returned, once it is committed.
    pub(crate) fn record(&self, target: &ResourceRef<'_>, change: ObjectChange, revision: Revision, now: Timestamp) {
        let key = ResourceRef { name: &change.name, ..*target }.key();
        let ObjectChange { uid, verb, user, manager, fields, has_more_fields, .. } = &change;
        let mut text = Vec::with_capacity(change.bytes());
        // A struct can be read from a list of its fields, which is shorter.
        let parts = (&key.resource, &*key.namespace, &*key.name);
        let written = serde_json::to_writer(&mut text, &(parts, uid, verb, user, manager, fields, has_more_fields));
        debug_assert!(written.is_ok(), "strings can always be written to memory");
        let entry = Entry {
            object: digest(&key),
            scope: scope_digest(&key),
            revision,
            time: now,
            text_bytes: text.len(),
            bytes: change.bytes().max(text.len()),
        };
        self.journal(&key).lock().insert(entry, &text);
    }

    /// Removes the changes that `is_purged` selects.
    pub(crate) fn remove_where(&self, is_purged: &dyn Fn(&ObjectKey, &ObjectChange) -> bool) {
        for journal in [&self.owners, &self.dependents] {
            let all = journal.lock().select(&|_| true);
            for (entry, text) in all {
                if entry.decode(&text).is_none_or(|(key, change)| is_purged(&key, &change)) {
                    journal
                        .lock()
                        .remove_first(&|other| other.revision == entry.revision && other.object == entry.object);
                }
            }
        }
    }

    fn journal(&self, key: &ObjectKey) -> &Mutex<Journal> {
        if DEPENDENT_RESOURCES.iter().any(|resource| key.is(*resource)) { &self.dependents } else { &self.owners }
    }
}

impl Journal {
    fn insert(&mut self, entry: Entry, text: &[u8]) {
        self.entries.push_back(entry);
        self.text.extend(text);
        self.bytes += entry.bytes;
        let count = self.counts.entry(entry.object).or_default();
        *count += 1;
        if *count > MAX_CHANGES_PER_OBJECT {
            self.remove_first(&|other| other.object == entry.object);
        }
        while self.bytes > MAX_JOURNAL_BYTES {
            let Some(removed) = self.remove_first(&|_| true) else { break };
            self.since = removed.time;
        }
    }

    fn remove_first(&mut self, matches: &dyn Fn(&Entry) -> bool) -> Option<Entry> {
        let index = self.entries.iter().position(matches)?;
        let start: usize = self.entries.iter().take(index).map(|entry| entry.text_bytes).sum();
        let entry = self.entries.remove(index)?;
        self.text.drain(start..start + entry.text_bytes);
        self.bytes -= entry.bytes;
        if let Some(count) = self.counts.remove(&entry.object).filter(|count| *count > 1) {
            self.counts.insert(entry.object, count - 1);
        }
        Some(entry)
    }

    /// Copies entries with their text, so that they can be decoded without the lock.
    fn select(&self, matches: &dyn Fn(&Entry) -> bool) -> Vec<(Entry, Vec<u8>)> {
        let mut selected = Vec::new();
        let mut start = 0;
        for entry in &self.entries {
            let end = start + entry.text_bytes;
            if matches(entry) {
                selected.push((*entry, self.text.range(start..end).copied().collect()));
            }
            start = end;
        }
        selected
    }
}

impl Entry {
    fn decode(&self, text: &[u8]) -> Option<(ObjectKey, ObjectChange)> {
        let decoded = json_text::read::<(ObjectKey, String, ChangeVerb, String, String, Vec<FieldChange>, bool)>(text);
        debug_assert!(decoded.is_ok(), "the text was written by `ChangeLog::record`");
        let (key, uid, verb, user, manager, fields, has_more_fields) = decoded.ok()?;
        let name = key.name.to_string();
        let revision = self.revision.0;
        let time = self.time.rfc3339_micro();
        Some((key, ObjectChange { name, uid, revision, time, verb, user, manager, fields, has_more_fields }))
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
        let (fields, has_more_fields) = old.map_or_default(|old| fields::compare(old, object));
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

fn scope_digest(key: &ObjectKey) -> u64 {
    digest((&key.resource, &key.namespace))
}

fn digest(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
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
    fn change_log_returns_a_change_unaltered_after_its_neighbours_are_removed() {
        let log = ChangeLog::new(time(0));
        (1..5000).for_each(|revision| create(&log, id::PODS, &format!("p{revision}"), revision));
        let change = ObjectChange {
            name: "web".into(),
            uid: "uid".into(),
            revision: 5000,
            time: time(5000).rfc3339_micro(),
            verb: ChangeVerb::Update,
            user: "user".into(),
            manager: "manager".into(),
            fields: vec![FieldChange { path: "spec.a".into(), before: None, after: Some("\"é\n".into()) }],
            has_more_fields: true,
        };
        let target = ResourceRef::object(row(id::PODS).unwrap(), "shop", "");
        log.record(&target, change.clone(), Revision(5000), time(5000));
        (5001..5100).for_each(|revision| create(&log, id::PODS, "busy", revision));
        log.remove_where(&|key, _| &*key.name != "web");
        assert_eq!(report(&log, id::PODS, "", "").items, [change]);
        let journal = log.dependents.lock();
        assert_eq!((journal.counts.len(), journal.text.len()), (1, journal.entries[0].text_bytes));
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
