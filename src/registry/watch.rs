//! Watch: what exists, then every change, as a client that sees only its selection must hear of it.

mod batch;
mod event;

use std::collections::VecDeque;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture};

use self::batch::StoredEvent;
use self::event::EventObject;
pub use self::event::{EventKind, WatchEvent};
use super::convert::{BATCH_OBJECTS, Conversions};
use super::encode::at_revision;
use super::hub::HubEntry;
use super::read::{Stale, scope};
use super::renewal::Renewals;
use super::select::{before_conversion, may_be_selected, selected};
use super::{Registry, store_failure};
use crate::options::{Selection, WatchOptions, check_fields};
use shoal_kube::resource::Resource;
use shoal_kube::status::{Reason, Status};
use shoal_model::{Revision, Scope};
use shoal_store::watch::Batch;
use shoal_store::{self as store, Change, ChangeKind, Record, RecordHandle, ResourceStore, Store, Watch};
use shoal_view::Stored as _;

/// A stream of events.
pub struct Events {
    resource: Arc<Resource>,
    /// The part of the selection that is applied to stored records.
    selection: Selection,
    /// The whole selection, if it must be applied to converted objects.
    converted_selection: Option<Arc<Selection>>,
    conversions: Conversions,
    /// Events are delivered from `converted`, then from `converting`, then from `pending`.
    converted: VecDeque<WatchEvent>,
    converting: Option<BoxFuture<'static, Result<Vec<WatchEvent>, Status>>>,
    pending: VecDeque<Pending>,
    /// For a custom resource: completes when its definition's `spec` is replaced, or the definition is deleted.
    definition_ended: Option<BoxFuture<'static, Option<Revision>>>,
    /// Set once the definition has ended: the watch ends after the changes up to this revision.
    last: Option<Revision>,
    store: Store,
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
    Existing(RecordHandle),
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
            existing(store, &scope, &options.selection, options.initial_events == Some(true) && options.bookmarks)?
        } else if from_now || known > Revision(0) {
            (VecDeque::new(), store.revision())
        } else {
            (VecDeque::new(), Revision(options.resource_version.unwrap_or(0)))
        };
        let renewals = Renewals::of(&self.leases, resource, &scope);
        let stored_selection = before_conversion(resource, &options.selection);
        let converted_selection = stored_selection.is_some().then(|| Arc::new(options.selection.clone()));
        let selection = stored_selection.unwrap_or_else(|| options.selection.clone());
        // Before anything is looked at: what changes from now on is told.
        let entry = (!store.is_off_the_log()).then(|| self.hub.enter(&self.store, resource, &scope, &selection));
        let entry = entry.transpose().map_err(|error| store_failure(&error))?.flatten();
        let watch = subscribe(store, scope, &mut from, &mut pending)?;
        Ok(Events {
            resource: Arc::clone(resource),
            selection,
            converted_selection,
            conversions: self.conversions.clone(),
            converted: VecDeque::new(),
            converting: None,
            pending,
            definition_ended: resource.custom().map(|custom| custom.spec.ended().boxed()),
            last: None,
            store: self.store.clone(),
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

/// Starts the store's watch at `from`. If that revision is compacted, queues the error and moves `from` to the present.
fn subscribe(
    store: ResourceStore<'_>,
    scope: Scope,
    from: &mut Revision,
    pending: &mut VecDeque<Pending>,
) -> Result<Watch, Status> {
    let watch = match store.watch(scope.clone(), *from) {
        // Clients expect a watch that says so and ends.
        Err(error @ store::Error::Compacted { .. }) => {
            pending.push_back(Pending::Failure(watch_failure(&error, *from)));
            *from = store.revision();
            store.watch(scope, *from)
        }
        begun => begun,
    };
    watch.map_err(|error| watch_failure(&error, *from))
}

fn existing(
    store: ResourceStore<'_>,
    scope: &Scope,
    selection: &Selection,
    mark_end: bool,
) -> Result<(VecDeque<Pending>, Revision), Status> {
    let page = store.list_handles(scope, None, None, 0).map_err(|error| store_failure(&error))?;
    let candidates = page.records.into_iter().filter(|version| may_be_selected(selection, version));
    let mut pending: VecDeque<Pending> = candidates.map(Pending::Existing).collect();
    if mark_end {
        pending.push_back(Pending::InitialEnd);
    }
    Ok((pending, page.revision))
}

impl Events {
    /// The next event of the selection; `None` if the definition of a custom resource has changed or is gone. The
    /// client then starts a new watch, which uses the new definition. Cancel-safe.
    pub async fn next(&mut self) -> Option<Result<WatchEvent, Status>> {
        self.try_next().await.transpose()
    }

    async fn try_next(&mut self) -> Result<Option<WatchEvent>, Status> {
        loop {
            if let Some(event) = self.ready() {
                return event.map(Some);
            }
            if let Some(converting) = &mut self.converting {
                let converted = converting.await;
                self.converting = None;
                self.converted = converted?.into();
                continue;
            }
            if let Some(last) = self.last {
                if !self.take_changes_until(last)? {
                    return Ok(None);
                }
                continue;
            }
            let batch = tokio::select! {
                biased;
                Some(()) = OptionFuture::from(self.leaves.as_mut()) => {
                    self.leaves = Some(Box::pin(async {}));
                    return Err(Status::expired(format!("too old resource version: {}", self.reached)));
                }
                Some(replaced) = OptionFuture::from(self.definition_ended.as_mut()) => {
                    // A definition is removed after its objects, so this replica has their deletions by now.
                    self.last = Some(replaced.unwrap_or_else(|| self.store.revision()));
                    continue;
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

    /// See [`Selection::is_long`].
    pub fn has_long_selector(&self) -> bool {
        self.converted_selection.as_deref().unwrap_or(&self.selection).is_long()
    }

    /// Queues the next changes up to revision `last`. Returns false if there are no more.
    fn take_changes_until(&mut self, last: Revision) -> Result<bool, Status> {
        if self.reached >= last {
            return Ok(false);
        }
        let Some(batch) = self.watch.poll().map_err(|error| watch_failure(&error, self.reached))? else {
            return Ok(false);
        };
        self.reached = batch.revision.min(last);
        self.pending.extend(batch.changes.into_iter().filter(|change| change.revision() <= last).map(Pending::Change));
        Ok(true)
    }

    /// The next event that is here already; `None` if it must be waited for with [`Self::next`].
    pub fn ready(&mut self) -> Option<Result<WatchEvent, Status>> {
        if let Some(event) = self.converted.pop_front() {
            return Some(Ok(event));
        }
        if self.converting.is_some() {
            return None;
        }
        match self.next_stored()? {
            Ok(first) if self.needs_conversion(&first.event) => {
                self.start_conversion(first);
                None
            }
            stored => Some(stored.map(|stored| stored.event)),
        }
    }

    fn needs_conversion(&self, event: &WatchEvent) -> bool {
        let differs = |record: &Arc<Record>| self.resource.needs_conversion(&record.value, record.modified);
        self.converted_selection.is_some() || event.record().is_some_and(differs)
    }

    /// The conversion is stored, so that it survives the cancellation of [`Self::next`].
    fn start_conversion(&mut self, first: StoredEvent) {
        let mut events = vec![first];
        while events.len() < BATCH_OBJECTS {
            match self.next_stored() {
                Some(Ok(event)) => events.push(event),
                Some(Err(status)) => {
                    self.pending.push_front(Pending::Failure(status));
                    break;
                }
                None => break,
            }
        }
        let resource = Arc::clone(&self.resource);
        let selection = self.converted_selection.clone();
        self.converting = Some(batch::convert(self.conversions.clone(), resource, selection, events).boxed());
    }

    fn next_stored(&mut self) -> Option<Result<StoredEvent, Status>> {
        while let Some(pending) = self.pending.pop_front() {
            if let Some(event) = self.event(&pending).transpose() {
                return Some(event.map(|event| StoredEvent { previous: self.previous(&pending, &event), event }));
            }
        }
        None
    }

    fn previous(&self, pending: &Pending, event: &WatchEvent) -> Option<Arc<Record>> {
        let is_needed = self.converted_selection.is_some() && event.kind == EventKind::Modified;
        match pending {
            Pending::Change(change) if is_needed => Some(previous_version(change)),
            _ => None,
        }
    }

    /// A bookmark of what has been delivered; `None` while there is more to deliver first.
    pub fn bookmark(&mut self) -> Option<WatchEvent> {
        let has_more = !self.converted.is_empty() || self.converting.is_some() || !self.pending.is_empty();
        if has_more || self.last.is_some() || self.delivered() < self.known {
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
            Pending::Existing(version) => {
                let record = version.record();
                Ok(self.selects(&record)?.then(|| self.about(EventKind::Added, &record, EventObject::Existing)))
            }
            Pending::Renewed(record) if self.selects(record)? => {
                Ok(Some(self.about(EventKind::Modified, record, EventObject::Existing)))
            }
            Pending::Renewed(_) => Ok(None),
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
            (true, false) => {
                return Ok(Some(self.about(EventKind::Deleted, &previous_version(change), EventObject::Existing)));
            }
        };
        Ok(Some(self.about(kind, &change.record, EventObject::Changed)))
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

/// The version before a change, at the revision of the change. A client gets it for an object that left its selection.
fn previous_version(change: &Change) -> Arc<Record> {
    let known = change.previous.as_ref().unwrap_or(&change.record);
    let revision = change.revision();
    let value = at_revision(known, revision);
    Arc::new(Record { value, modified: revision, decoded: known.decoded.moved(), ..Record::clone(known) })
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

fn watch_failure(error: &store::Error, from: Revision) -> Status {
    match error {
        store::Error::Compacted { oldest } => Status::expired(format!("too old resource version: {from} ({oldest})")),
        error => store_failure(error),
    }
}
