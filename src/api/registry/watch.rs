//! Watch: what exists, then every change, as a client that sees only its selection must hear of it.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};

use super::encode::at_revision;
use super::read::{Stale, scope};
use super::renewal::Renewals;
use super::select::selected;
use super::{Registry, face, store_failure};
use crate::options::{Selection, WatchOptions, check_fields};
use shoal_kube::resource::Resource;
use shoal_kube::status::{Reason, Status};
use shoal_model::{Revision, Scope};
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
    /// The object's JSON; for a bookmark its revision is all there is.
    pub object: Bytes,
    /// The revision that it reaches to.
    pub revision: Revision,
    /// Whether this bookmark ends what existed at the start.
    pub initial_end: bool,
}

/// A stream of events.
pub struct Events {
    resource: Arc<Resource>,
    selection: Selection,
    pending: VecDeque<Pending>,
    watch: Watch,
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
        let subscribe = || self.field_wakes.subscribe(&self.store, resource, &options.selection);
        let news = if store.is_off_the_log() { Ok(None) } else { subscribe() };
        let begun = news.and_then(|news| match news {
            Some(news) => self.store.watch_when(scope.clone(), from, news),
            None => store.watch(scope.clone(), from),
        });
        let watch = match begun {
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
                batch = self.watch.next() => batch.map_err(|error| watch_failure(&error, self.reached))?,
                () = renewal(&mut self.renewals) => {
                    self.reached = self.watch.revision();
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
        if !self.pending.is_empty() || self.watch.revision() < self.known {
            return None;
        }
        self.reached = self.watch.revision();
        Some(self.bookmark_event(false))
    }

    fn bookmark_event(&self, initial_end: bool) -> WatchEvent {
        let annotations = if initial_end { r#","annotations":{"k8s.io/initial-events-end":"true"}"# } else { "" };
        let text = format!(
            r#"{{"kind":"{}","apiVersion":"{}","metadata":{{"resourceVersion":"{}","creationTimestamp":null{annotations}}}}}"#,
            self.resource.kind,
            self.resource.api_version(),
            self.reached
        );
        WatchEvent { kind: EventKind::Bookmark, object: text.into(), revision: self.reached, initial_end }
    }

    fn event(&self, pending: &Pending) -> Result<Option<WatchEvent>, Status> {
        match pending {
            Pending::InitialEnd => Ok(Some(self.bookmark_event(true))),
            Pending::Existing(record) if self.selects(record)? => self.about(EventKind::Added, record).map(Some),
            Pending::Renewed(record) if self.selects(record)? => self.about(EventKind::Modified, record).map(Some),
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
        match (before, after) {
            (false, false) => Ok(None),
            (false, true) => self.about(EventKind::Added, &change.record).map(Some),
            (true, true) => self.about(EventKind::Modified, &change.record).map(Some),
            (true, false) if change.kind == ChangeKind::Deleted => {
                self.about(EventKind::Deleted, &change.record).map(Some)
            }
            (true, false) => self.left(change).map(Some),
        }
    }

    /// What a client hears of an object that left its selection: the last version it knew, at the newer revision.
    fn left(&self, change: &Change) -> Result<WatchEvent, Status> {
        let known = change.previous.as_ref().unwrap_or(&change.record);
        let revision = change.revision();
        let value = at_revision(known, revision);
        let record = Record { value, modified: revision, ..Record::clone(known) };
        self.about(EventKind::Deleted, &record)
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

    fn about(&self, kind: EventKind, record: &Record) -> Result<WatchEvent, Status> {
        let object = match &self.renewals {
            Some(renewals) if kind != EventKind::Deleted => renewals.read(record).value.clone(),
            _ => face(&self.resource, record)?,
        };
        Ok(WatchEvent { kind, object, revision: record.modified, initial_end: false })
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
