//! Watch: what exists, then every change, as a client that sees only its selection must hear of it.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};

use super::encode::at_revision;
use super::hub::HubEntry;
use super::read::{Stale, scope};
use super::renewal::Renewals;
use super::select::selected;
use super::{Registry, face, store_failure};
use crate::options::{Selection, WatchOptions, check_fields};
use shoal_kube::resource::Resource;
use shoal_kube::status::{Reason, Status};
use shoal_model::{Revision, Scope};
use shoal_store::watch::Batch;
use shoal_store::{self as store, Change, ChangeKind, Record, ResourceStore, Watch};
use shoal_view::Stored as _;

/// What kind of event a client hears of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// It came into the selection.
    Added,
    /// It changed within the selection.
    Modified,
    /// It left the selection.
    Deleted,
    /// Nothing up to this revision is missing.
    Bookmark,
}

/// One event.
#[derive(Debug, Clone)]
pub struct WatchEvent {
    /// What happened.
    pub kind: EventKind,
    /// What it is about.
    object: EventObject,
    /// The revision that it reaches to.
    pub revision: Revision,
    /// Whether this bookmark ends what existed at the start.
    pub initial_end: bool,
}

#[derive(Debug, Clone)]
enum EventObject {
    /// JSON that is made for this watch; of a bookmark its revision is all there is.
    Json(Bytes),
    /// A version that was there when the watch began.
    Existing(Arc<Record>),
    /// One that a change has made, of which many watches tell alike.
    Changed(Arc<Record>),
}

impl WatchEvent {
    /// The object's JSON, as `resource` shows it.
    ///
    /// # Errors
    /// Where the record cannot be converted.
    pub fn object(&self, resource: &Resource) -> Result<Bytes, Status> {
        match &self.object {
            EventObject::Json(json) => Ok(json.clone()),
            EventObject::Existing(record) | EventObject::Changed(record) => face(resource, record),
        }
    }

    /// The version, where other watches have the same event.
    pub fn shared(&self) -> Option<&Arc<Record>> {
        if let EventObject::Changed(record) = &self.object { Some(record) } else { None }
    }
}

/// A stream of events.
pub struct Events {
    resource: Arc<Resource>,
    selection: Selection,
    pending: VecDeque<Pending>,
    watch: Watch,
    /// Where the hub knows which changes concern it.
    entry: Option<HubEntry>,
    /// Where objects are answered rather than stored.
    renewals: Option<Renewals>,
    /// Where the resource will leave the log, which ends this watch.
    leaves: Option<BoxFuture<'static, ()>>,
    reached: Revision,
    /// What the client has already; this replica may still have to come to it.
    known: Revision,
    /// Where it may not have begun at the newest revision; changes come all the same, once there are some.
    pub stale: Option<Stale>,
}

enum Pending {
    Existing(Arc<Record>),
    Renewed(Arc<Record>),
    InitialEnd,
    Change(Arc<Change>),
    /// Nothing comes after it.
    Failure(Status),
}

impl Registry {
    /// Starts a watch.
    pub async fn watch(
        &self,
        resource: &Arc<Resource>,
        namespace: &str,
        name: Option<&str>,
        options: &WatchOptions,
    ) -> Result<Events, Status> {
        check_fields(resource, &options.selection.fields)?;
        let scope = scope(resource, namespace, name.or(options.selection.name()));
        let from_now = options.resource_version.is_none_or(|version| version == 0);
        let store = self.store_of(resource);
        let leaves = store.leaves_the_log();
        // Whoever resumes at a revision that it had from another replica is kept until this one has come to it.
        let (stale, known) = match self.wait_for(resource, options.resource_version).await {
            // Nothing is told that the client may know. A revision of a side store may have been lost instead.
            Err(status) if status.reason == Reason::Timeout && !store.is_off_the_log() => {
                (None, Revision(options.resource_version.unwrap_or(0)))
            }
            waited => (waited?, Revision(0)),
        };
        let initial = options.initial_events.unwrap_or(from_now);
        let (mut pending, mut from) = if initial {
            existing(store, &scope, options.initial_events == Some(true) && options.bookmarks)?
        } else if from_now || known > Revision(0) {
            (VecDeque::new(), store.revision())
        } else {
            (VecDeque::new(), Revision(options.resource_version.unwrap_or(0)))
        };
        let renewals = Renewals::of(&self.leases, resource, &scope);
        // Before anything is looked at: what changes from now on is told.
        let entry =
            (!store.is_off_the_log()).then(|| self.hub.enter(&self.store, resource, &scope, &options.selection));
        let entry = entry.transpose().map_err(|error| store_failure(&error))?.flatten();
        let watch = match store.watch(scope.clone(), from) {
            // Clients expect a watch that says so and ends.
            Err(error @ store::Error::Compacted { .. }) => {
                pending.push_back(Pending::Failure(watch_failure(&error, from)));
                from = store.revision();
                store.watch(scope, from)
            }
            begun => begun,
        };
        let watch = watch.map_err(|error| watch_failure(&error, from))?;
        Ok(Events {
            resource: Arc::clone(resource),
            selection: options.selection.clone(),
            pending,
            watch,
            entry,
            renewals,
            leaves,
            reached: from,
            known,
            stale,
        })
    }
}

fn existing(store: ResourceStore<'_>, scope: &Scope, mark_end: bool) -> Result<(VecDeque<Pending>, Revision), Status> {
    let page = store.list(scope, None, None, 0).map_err(|error| store_failure(&error))?;
    let mut pending: VecDeque<Pending> = page.records.into_iter().map(Pending::Existing).collect();
    if mark_end {
        pending.push_back(Pending::InitialEnd);
    }
    Ok((pending, page.revision))
}

impl Events {
    /// The next event of the selection. Cancel-safe.
    pub async fn next(&mut self) -> Result<WatchEvent, Status> {
        loop {
            if let Some(event) = self.ready() {
                return event;
            }
            let batch = tokio::select! {
                biased;
                Some(()) = OptionFuture::from(self.leaves.as_mut()) => {
                    self.leaves = Some(Box::pin(async {}));
                    return Err(Status::expired(format!("too old resource version: {}", self.reached)));
                }
                batch = changes(&mut self.watch, &mut self.entry) => batch.map_err(|error| watch_failure(&error, self.reached))?,
                () = renewal(&mut self.renewals) => {
                    self.reached = self.delivered();
                    let renewed = self.renewals.iter().flat_map(|renewals| renewals.renewed(self.reached));
                    self.pending.extend(renewed.map(Pending::Renewed));
                    continue;
                }
            };
            self.reached = batch.revision;
            self.pending.extend(batch.changes.into_iter().map(Pending::Change));
        }
    }

    /// The next event that is here already; `None` where the store must be waited for.
    pub fn ready(&mut self) -> Option<Result<WatchEvent, Status>> {
        while let Some(pending) = self.pending.pop_front() {
            if let Some(event) = self.event(&pending).transpose() {
                return Some(event);
            }
        }
        None
    }

    /// A bookmark of what has been delivered; `None` while there is more to deliver first.
    pub fn bookmark(&mut self) -> Option<WatchEvent> {
        if !self.pending.is_empty() || self.delivered() < self.known {
            return None;
        }
        self.reached = self.delivered();
        Some(self.bookmark_event(false))
    }

    /// The newest revision up to which the store has nothing more for this watch.
    fn delivered(&mut self) -> Revision {
        self.entry.iter_mut().for_each(|entry| entry.skip(&mut self.watch));
        self.watch.revision()
    }

    fn bookmark_event(&self, initial_end: bool) -> WatchEvent {
        let annotations = if initial_end { r#","annotations":{"k8s.io/initial-events-end":"true"}"# } else { "" };
        let text = format!(
            r#"{{"kind":"{}","apiVersion":"{}","metadata":{{"resourceVersion":"{}","creationTimestamp":null{annotations}}}}}"#,
            self.resource.kind,
            self.resource.api_version(),
            self.reached
        );
        WatchEvent {
            kind: EventKind::Bookmark,
            object: EventObject::Json(text.into()),
            revision: self.reached,
            initial_end,
        }
    }

    fn event(&self, pending: &Pending) -> Result<Option<WatchEvent>, Status> {
        match pending {
            Pending::InitialEnd => Ok(Some(self.bookmark_event(true))),
            Pending::Existing(record) if self.selects(record)? => {
                Ok(Some(self.about(EventKind::Added, record, EventObject::Existing)))
            }
            Pending::Renewed(record) if self.selects(record)? => {
                Ok(Some(self.about(EventKind::Modified, record, EventObject::Existing)))
            }
            Pending::Existing(_) | Pending::Renewed(_) => Ok(None),
            Pending::Change(change) if change.revision() <= self.known => Ok(None),
            Pending::Change(change) => self.changed(change),
            Pending::Failure(status) => Err(status.clone()),
        }
    }

    fn changed(&self, change: &Change) -> Result<Option<WatchEvent>, Status> {
        let before = match &change.previous {
            Some(previous) if change.kind != ChangeKind::Created => self.selects(previous)?,
            _ => false,
        };
        let after = change.kind != ChangeKind::Deleted && self.selects(&change.record)?;
        let kind = match (before, after) {
            (false, false) => return Ok(None),
            (false, true) => EventKind::Added,
            (true, true) => EventKind::Modified,
            (true, false) if change.kind == ChangeKind::Deleted => EventKind::Deleted,
            (true, false) => return Ok(Some(self.left(change))),
        };
        Ok(Some(self.about(kind, &change.record, EventObject::Changed)))
    }

    /// What a client hears of an object that left its selection: the last version it knew, at the newer revision.
    fn left(&self, change: &Change) -> WatchEvent {
        let known = change.previous.as_ref().unwrap_or(&change.record);
        let revision = change.revision();
        let value = at_revision(known, revision);
        let record = Record { value, modified: revision, decoded: known.decoded.moved(), ..Record::clone(known) };
        self.about(EventKind::Deleted, &Arc::new(record), EventObject::Existing)
    }

    /// A version that cannot be decoded is in nobody's selection.
    fn selects(&self, record: &Record) -> Result<bool, Status> {
        if !record.is_readable() {
            Ok(false)
        } else if self.selection.is_empty() {
            Ok(true)
        } else {
            selected(&self.resource, &self.selection, record)
        }
    }

    fn about(&self, kind: EventKind, record: &Arc<Record>, stored: fn(Arc<Record>) -> EventObject) -> WatchEvent {
        let object = match &self.renewals {
            Some(renewals) if kind != EventKind::Deleted => EventObject::Json(renewals.read(record).value.clone()),
            _ => stored(Arc::clone(record)),
        };
        WatchEvent { kind, object, revision: record.modified, initial_end: false }
    }
}

async fn changes(watch: &mut Watch, entry: &mut Option<HubEntry>) -> Result<Batch, store::Error> {
    match entry {
        Some(entry) => entry.next(watch).await,
        None => watch.next().await,
    }
}

async fn renewal(renewals: &mut Option<Renewals>) {
    match renewals {
        Some(renewals) => renewals.due().await,
        None => std::future::pending().await,
    }
}

impl EventKind {
    /// As the wire spells it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Added => "ADDED",
            Self::Modified => "MODIFIED",
            Self::Deleted => "DELETED",
            Self::Bookmark => "BOOKMARK",
        }
    }
}

fn watch_failure(error: &store::Error, from: Revision) -> Status {
    match error {
        store::Error::Compacted { oldest } => Status::expired(format!("too old resource version: {from} ({oldest})")),
        error => store_failure(error),
    }
}
