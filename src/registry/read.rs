//! Get and list: records at one revision, in pages that a token continues.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::Registry;
use super::continue_token::{ContinueToken, decode_token, encode_token, expired_token};
use super::convert::BATCH_OBJECTS;
use super::select::{before_conversion, is_version_selected, selected};
use crate::errors::{store_failure, too_large};
use crate::options::{ListOptions, Selection, check_fields};
use crate::target::ResourceRef;
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Revision, Scope, Timestamp};
use shoal_store::{self as store, Expect, Freshness, Op, OpAction, Record, RecordHandle, Silence, Txn};
use shoal_view::Stored as _;
use shoal_world::pool;

/// How long a read waits for a revision that came from another replica, as long as Kubernetes' watch cache does.
pub const FRESH_WITHIN: Duration = Duration::from_secs(3);
/// How many records a page of a selected list looks at in one go.
const SCAN: usize = 512;
/// A selected list of more objects runs in the CPU pool, because the first one parses them all.
const MAX_INLINE_OBJECTS: usize = 20_000;
/// How long a continue token is valid, in seconds: the compaction interval of kube-apiserver. Each page has a new token.
const TOKEN_LIFETIME_SECONDS: i64 = 5 * 60;
/// Minimum time between two commits of [`Registry::advance_past`] on one node, in seconds.
const ADVANCE_INTERVAL_SECONDS: i64 = 60;

/// A list, or one page of it.
#[derive(Debug, Clone)]
pub struct Listing {
    /// In key order.
    pub records: Vec<RecordHandle>,
    /// The revision that the whole list is at.
    pub revision: Revision,
    /// Where the next page starts; `None` at the end.
    pub continue_token: Option<String>,
    /// How many more there are; `None` where a selector makes that unknown.
    pub remaining: Option<usize>,
    /// Where it may not be the newest.
    pub stale: Option<Stale>,
    /// Objects that cannot be decoded and are left out.
    pub unreadable: Vec<ObjectKey>,
}

/// A read without a quorum: of this node's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stale(pub Silence);

impl fmt::Display for Stale {
    /// For a `Warning` header.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Silence { lasts, since_start } = self.0;
        let begin = if since_start { ", nor since this node started" } else { "" };
        write!(
            f,
            "the cluster has no quorum: this response is from one node's local copy and may be stale; no contact \
             with a leader for {} s{begin}",
            lasts.as_secs()
        )
    }
}

impl Registry {
    /// One object; the most recent version unless an older one will do (`at_least` given).
    pub async fn get(
        &self,
        place: &ResourceRef<'_>,
        at_least: Option<u64>,
    ) -> Result<(Arc<Record>, Option<Stale>), Status> {
        let stale = self.wait_for(place.resource, at_least).await?;
        // That it is not here may be as stale as what is.
        let missing = || Status { warning: stale.map(|stale| stale.to_string()), ..place.not_found() };
        // Taken first: nothing that is written later may seem to have been read.
        let at = self.store.revision();
        let record = self.stored(place).ok_or_else(missing)?;
        Ok((self.leases.read(&record, at), stale))
    }

    /// Objects of a resource in its version, in one namespace if `namespace` is not empty.
    pub async fn list(&self, resource: &Resource, namespace: &str, options: &ListOptions) -> Result<Listing, Status> {
        let mut listing = self.list_stored(resource, namespace, options).await?;
        if resource.custom().is_some() || resource.stored_as.is_some() {
            let mut records: Vec<_> = listing.records.iter().map(RecordHandle::record).collect();
            self.conversions.present_all(resource, &mut records).await?;
            listing.records = records.into_iter().map(RecordHandle::from).collect();
        }
        Ok(listing)
    }

    /// Like [`Self::list`], but the records are as they are stored.
    pub async fn list_stored(
        &self,
        resource: &Resource,
        namespace: &str,
        options: &ListOptions,
    ) -> Result<Listing, Status> {
        check_fields(resource, &options.selection.fields)?;
        let scope = scope(resource, namespace, options.selection.name());
        if let Some(token) = &options.continue_token {
            let token = decode_token(token)?;
            return self.next_page(resource, &scope, &token, options).await;
        }
        let stale = self.wait_for(resource, options.resource_version).await?;
        if options.is_exact() {
            let at = options.resource_version.map(Revision);
            return self.page(resource, &scope, at, None, options).await.map_err(PageError::into_status);
        }
        let listing = self.page(resource, &scope, None, None, options).await.map_err(PageError::into_status)?;
        Ok(Listing { stale, ..listing })
    }

    async fn next_page(
        &self,
        resource: &Resource,
        scope: &Scope,
        token: &ContinueToken,
        options: &ListOptions,
    ) -> Result<Listing, Status> {
        let now = seconds(self.world.clock.now());
        if token.issued.is_some_and(|issued| now.saturating_sub(issued) > TOKEN_LIFETIME_SECONDS) {
            self.advance_past(resource, token, now).await;
            return Err(expired_token(token));
        }
        // The page before may have come from a replica that is ahead of this one. An inconsistent continuation has no
        // revision, and goes on at the most recent one.
        let revision = Some(token.rv).filter(|revision| *revision > 0);
        let stale = self.wait_for(resource, revision).await?;
        let after = resource.key(&token.ns, &token.start);
        match self.page(resource, scope, revision.map(Revision), Some(after), options).await {
            Ok(listing) => Ok(Listing { stale, ..listing }),
            Err(PageError::Store(store::Error::Compacted { .. })) => Err(expired_token(token)),
            Err(error) => Err(error.into_status()),
        }
    }

    /// In Kubernetes a token expires by compaction, so the list always continues at a newer `resourceVersion`, and the
    /// conformance suite checks that. An idle cluster writes nothing, so this commits a transaction without changes.
    async fn advance_past(&self, resource: &Resource, token: &ContinueToken, now: i64) {
        if self.store_of(resource).is_off_the_log() || self.store.revision() != Revision(token.rv) {
            return;
        }
        {
            let mut last = self.last_advance.lock();
            if last.is_some_and(|last| (0..ADVANCE_INTERVAL_SECONDS).contains(&(now - last))) {
                return;
            }
            *last = Some(now);
        }
        let key = ObjectKey::new(id::NAMESPACES, "", "default");
        let check = Op { key, expect: Expect::Any, action: OpAction::Check };
        if let Err(error) = self.store.commit(Txn::one(check, 0)).await {
            tracing::debug!(%error, "failed to advance the revision past an expired continue token");
        }
    }

    async fn page(
        &self,
        resource: &Resource,
        scope: &Scope,
        at: Option<Revision>,
        after: Option<ObjectKey>,
        options: &ListOptions,
    ) -> Result<Listing, PageError> {
        let is_large = || self.store_of(resource).count(scope).is_some_and(|count| count > MAX_INLINE_OBJECTS);
        if options.selection.is_long() || (!options.selection.is_empty() && is_large()) {
            return Box::pin(pool::offload(self.select_page(resource, scope, at, after, options))).await;
        }
        self.select_page(resource, scope, at, after, options).await
    }

    async fn select_page(
        &self,
        resource: &Resource,
        scope: &Scope,
        at: Option<Revision>,
        mut after: Option<ObjectKey>,
        options: &ListOptions,
    ) -> Result<Listing, PageError> {
        let now = self.world.clock.now();
        let listing = |records, revision, more, remaining| listing(records, revision, more, remaining, now);
        if options.selection.is_empty() {
            let page = self.store_of(resource).list_handles(scope, at, after.as_ref(), options.limit)?;
            let (records, remaining) = (self.answered(resource, page.records, page.revision), page.remaining);
            return Ok(listing(records, page.revision, remaining > 0, Some(remaining)));
        }
        if let Some(stored) = before_conversion(resource, &options.selection) {
            return Box::pin(self.page_of_converted(resource, scope, at, after, options, &stored)).await;
        }
        // Other lists wait for the index's lock, so a long selector must not hold it.
        let is_long = options.selection.is_long();
        if at.is_none()
            && after.is_none()
            && !is_long
            && let Some((found, revision)) =
                self.selector_index.select(self.store_of(resource), resource, scope, options)
        {
            if found.more {
                // A first page of the store keeps this revision readable for the next ones.
                self.store_of(resource).list(scope, Some(revision), None, 1)?;
            }
            let records = self.answered(resource, found.records, revision);
            return Ok(Listing { unreadable: found.unreadable, ..listing(records, revision, found.more, None) });
        }
        let chunk = if options.limit == 0 && !is_long { 0 } else { SCAN };
        let (mut at, mut records, mut unreadable) = (at, Vec::new(), Vec::new());
        loop {
            let page = self.store_of(resource).list_handles(scope, at, after.as_ref(), chunk)?;
            at = Some(page.revision);
            for record in page.records {
                if options.limit > 0 && records.len() == options.limit {
                    let records = self.answered(resource, records, page.revision);
                    return Ok(Listing { unreadable, ..listing(records, page.revision, true, None) });
                }
                after = Some(record.key().clone());
                if !record.is_readable() {
                    unreadable.push(record.key().clone());
                } else if is_version_selected(resource, &options.selection, &record)? {
                    records.push(record);
                }
            }
            if page.remaining == 0 {
                let records = self.answered(resource, records, page.revision);
                return Ok(Listing { unreadable, ..listing(records, page.revision, false, None) });
            }
            if is_long {
                tokio::task::yield_now().await;
            }
        }
    }

    /// A page whose field selector must see the converted objects. `stored` is the rest of the selection.
    async fn page_of_converted(
        &self,
        resource: &Resource,
        scope: &Scope,
        mut at: Option<Revision>,
        mut after: Option<ObjectKey>,
        options: &ListOptions,
        stored: &Selection,
    ) -> Result<Listing, PageError> {
        let mut records = Vec::new();
        let mut unreadable = Vec::new();
        loop {
            let page = self.store_of(resource).list(scope, at, after.as_ref(), BATCH_OBJECTS)?;
            at = Some(page.revision);
            after = page.records.last().map(|record| record.key.clone());
            let mut candidates = Vec::new();
            for record in page.records {
                if !record.is_readable() {
                    unreadable.push(record.key.clone());
                } else if selected(resource, stored, &record)? {
                    candidates.push(record);
                }
            }
            let mut converted = candidates.clone();
            self.conversions.present_all(resource, &mut converted).await?;
            for (record, converted) in candidates.into_iter().zip(&converted) {
                if selected(resource, &options.selection, converted)? {
                    records.push(record.into());
                }
            }
            let more = options.limit > 0 && records.len() > options.limit;
            if more {
                records.truncate(options.limit);
            }
            if more || page.remaining == 0 {
                let listing = listing(records, page.revision, more, None, self.world.clock.now());
                return Ok(Listing { unreadable, ..listing });
            }
            tokio::task::yield_now().await;
        }
    }

    /// Records as they read at a revision.
    fn answered(&self, resource: &Resource, mut records: Vec<RecordHandle>, at: Revision) -> Vec<RecordHandle> {
        if resource.storage() == id::LEASES {
            records.iter_mut().for_each(|record| *record = self.leases.read(&record.record(), at).into());
        }
        records
    }

    /// Waits until reads are as recent as asked: the most recent (`None`), or not older than a revision (0: any). A revision
    /// that this replica has not applied yet is waited for, at most [`FRESH_WITHIN`]. Where the quorum is lost the most
    /// recent is what there is here, and the answer says so.
    pub async fn wait_for(&self, resource: &Resource, at_least: Option<u64>) -> Result<Option<Stale>, Status> {
        let Some(wanted) = at_least else {
            let freshness = self.store_of(resource).refresh().await.map_err(|error| store_failure(&error))?;
            return Ok(match freshness {
                Freshness::Newest(_) => None,
                Freshness::Stale(silence) => Some(Stale(silence)),
            });
        };
        match self.store_of(resource).reach(Revision(wanted), FRESH_WITHIN).await {
            Err(store::Error::Future { newest }) => Err(too_large(&format!("{wanted}, current: {newest}"))),
            Err(error) => Err(store_failure(&error)),
            Ok(()) => Ok(None),
        }
    }
}

#[derive(Debug)]
enum PageError {
    Store(store::Error),
    Status(Status),
}

impl PageError {
    fn into_status(self) -> Status {
        match self {
            Self::Store(error) => store_failure(&error),
            Self::Status(status) => status,
        }
    }
}

impl From<store::Error> for PageError {
    fn from(error: store::Error) -> Self {
        Self::Store(error)
    }
}

impl From<Status> for PageError {
    fn from(status: Status) -> Self {
        Self::Status(status)
    }
}

/// What a list or watch covers.
pub(super) fn scope(resource: &Resource, namespace: &str, name: Option<&str>) -> Scope {
    let namespace = Some(namespace).filter(|namespace| !namespace.is_empty());
    let mut scope = Scope::resource(resource.storage(), namespace);
    scope.name = name.map(Into::into);
    scope
}

fn seconds(time: Timestamp) -> i64 {
    time.0 / 1_000_000
}

fn listing(
    mut records: Vec<RecordHandle>,
    revision: Revision,
    more: bool,
    remaining: Option<usize>,
    now: Timestamp,
) -> Listing {
    let continue_token = records.last().filter(|_| more).map(|last| {
        encode_token(&ContinueToken {
            rv: revision.0,
            ns: last.key().namespace.to_string(),
            start: last.key().name.to_string(),
            issued: Some(seconds(now)),
        })
    });
    let remaining = remaining.filter(|_| continue_token.is_some());
    let unreadable =
        records.extract_if(.., |record| !record.is_readable()).map(|record| record.key().clone()).collect();
    Listing { records, revision, remaining, continue_token, stale: None, unreadable }
}
