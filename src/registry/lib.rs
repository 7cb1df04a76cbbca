//! The part of the API below HTTP: verbs on resources, for handlers, controllers and agents alike.
//!
//! A write goes: decode checks, defaults, strategy, admission, validation, encoding, one transaction. Rooms: `create`,
//! `update` (and patch), `apply` (and who manages which fields), `delete`, `read`, `select`, `selector_index`, `watch`, `hub` (who is woken for which), `renewal` (of nodes'
//! leases), `subresource`, `eviction`, `execute` (planned commands), `event`, `encode`, `unreadable` (those that cannot be decoded).
//! `barrier` makes responses that no commit produced linearizable.

pub mod admission;
mod apply;
pub mod authz;
pub mod backup;
mod barrier;
pub mod body_type;
mod create;
mod definition;
mod delete;
pub mod encode;
mod event;
mod eviction;
mod execute;
mod hub;
pub mod identity;
mod ingress_warnings;
pub mod options;
pub mod query;
mod read;
mod renewal;
mod select;
mod selector_index;
mod subresource;
pub mod unreadable;
mod update;
mod watch;

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;

pub use delete::Deleted;
pub use execute::row;
pub use read::decode_token;
pub use read::{Listing, Stale};
pub use watch::{EventKind, Events, WatchEvent};

use crate::admission::{AdmissionChain, Attempt, Operation};
use crate::identity::Identity;
use shoal_kube::catalog::{Catalog, SharedCatalog};
use shoal_kube::default;
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::{Reason, Status};
use shoal_kube::strategy::Stamp;
use shoal_model::id::name_suffix;
use shoal_model::{ObjectKey, Revision, Uid};
use shoal_store::{self as store, Fence, Op, Record, ResourceStore, Store, Txn};
use shoal_world::World;

/// How often a write that lost a race is made again before the caller hears of it.
pub const MAX_ATTEMPTS: usize = 16;

/// Who asks, and under which causal id.
#[derive(Debug, Clone)]
pub struct Caller {
    /// Who.
    pub identity: Identity,
    /// The causal id of the request; goes into the log with its writes.
    pub cause: u64,
    /// The epoch that a control actor writes under.
    pub fence: Option<Fence>,
    /// Whether the caller's writes are rejected while a restore is in progress. Set for controllers' plans.
    pub pauses_for_restore: bool,
}

impl Caller {
    /// A caller without a fence.
    pub fn new(identity: Identity, cause: u64) -> Self {
        Self { identity, cause, fence: None, pauses_for_restore: false }
    }
}

/// A write's result.
#[derive(Debug, Clone)]
pub struct Written {
    /// The object as it is now (as it would be, for a dry run).
    pub value: Bytes,
    /// The revision that it is at.
    pub revision: Revision,
    /// Whether the object did not exist before.
    pub created: bool,
    /// For `Warning` headers.
    pub warnings: Vec<String>,
}

/// Verbs on resources. Share it behind an [`Arc`].
pub struct Registry {
    store: Store,
    world: World,
    admission: AdmissionChain,
    told: event::EventCorrelator,
    leases: Arc<renewal::NodeLeases>,
    catalog: Arc<SharedCatalog>,
    hub: Arc<hub::WatchHub>,
    selector_index: selector_index::SelectorIndex,
}

impl Registry {
    /// Serves what is in `store` and `catalog`; every write passes `admission`.
    pub fn new(store: Store, world: World, admission: AdmissionChain, catalog: Arc<SharedCatalog>) -> Arc<Self> {
        let leases = renewal::NodeLeases::new(store.clone(), world.clone());
        let hub = Arc::new(hub::WatchHub::new(world.tasks.clone()));
        Arc::new(Self {
            store,
            world,
            admission,
            told: event::EventCorrelator::default(),
            leases,
            catalog,
            hub,
            selector_index: selector_index::SelectorIndex::default(),
        })
    }

    /// The store below.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Where the objects of a resource are: events have a store of their own, with its own revisions.
    pub fn store_of(&self, resource: &Resource) -> ResourceStore<'_> {
        self.store.of(resource.storage())
    }

    /// The object at `place`, as this replica has it.
    fn stored(&self, place: &ResourceRef<'_>) -> Option<Arc<Record>> {
        self.store_of(place.resource).get(&place.key())
    }

    /// What is served now.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalog.current()
    }

    /// Clock and randomness.
    pub fn world(&self) -> &World {
        &self.world
    }

    /// What a write is stamped with; `suffix` completes a name that is to be made.
    fn stamp<'a>(&self, caller: &'a Caller, suffix: &'a str) -> Stamp<'a> {
        let uid = Uid::random(&mut self.world.entropy.fork());
        Stamp { now: self.world.clock.now(), uid, suffix, requester: &caller.identity }
    }

    fn name_suffix(&self) -> String {
        name_suffix(&mut self.world.entropy.fork())
    }

    fn admission_attempt<'a>(
        &'a self,
        caller: &'a Caller,
        operation: Operation,
        target: &ResourceRef<'a>,
        old: Option<&'a Value>,
    ) -> Attempt<'a> {
        Attempt {
            identity: &caller.identity,
            operation,
            resource: target.resource,
            subresource: target.subresource,
            namespace: target.namespace,
            old,
            store: &self.store,
            entropy: &*self.world.entropy,
        }
    }

    /// Asks admission whether an object may go; gives what is to be committed with its removal.
    async fn admit_removal(
        &self,
        caller: &Caller,
        target: &ResourceRef<'_>,
        object: &mut Value,
    ) -> Result<Vec<Op>, Status> {
        let attempt = self.admission_attempt(caller, Operation::Delete, target, None);
        self.admission.admit(&attempt, object).await?;
        self.admission.validate(&attempt, object).await
    }

    async fn commit(&self, caller: &Caller, resource: &Resource, mut ops: Vec<Op>) -> Result<Revision, store::Error> {
        // A plan made before a restore began must not commit during it, even through a replica that lags.
        if caller.pauses_for_restore && resource.storage() != id::EVENTS {
            ops.push(crate::backup::restore::pause_check(&self.store, &ops));
        }
        let txn = Txn { ops, fence: caller.fence.clone(), cause: caller.cause };
        self.store_of(resource).commit(txn).await.map(|outcome| outcome.revision)
    }
}

/// Where a write goes.
#[derive(Debug, Clone, Copy)]
pub struct ResourceRef<'a> {
    /// Of which resource.
    pub resource: &'a Resource,
    /// The subresource; `None` for the object itself.
    pub subresource: Option<&'a str>,
    /// Empty for cluster-scoped objects.
    pub namespace: &'a str,
    /// Empty where the object has no name yet.
    pub name: &'a str,
}

impl<'a> ResourceRef<'a> {
    /// An object.
    pub fn object(resource: &'a Resource, namespace: &'a str, name: &'a str) -> Self {
        Self { resource, subresource: None, namespace, name }
    }

    /// Its key.
    pub fn key(&self) -> ObjectKey {
        self.resource.key(self.namespace, self.name)
    }

    fn not_found(&self) -> Status {
        Status::not_found(self.resource.id.group, self.resource.id.plural, self.name)
    }

    fn conflict(&self, why: &str) -> Status {
        Status::conflict(self.resource.id.group, self.resource.id.plural, self.name, why)
    }
}

/// What a client reads of a record: the stored bytes, or their other face where the resource is one of two.
pub fn face(resource: &Resource, record: &Record) -> Result<Bytes, Status> {
    if !resource.is_converted_at(record.modified) {
        return Ok(record.value.clone());
    }
    let value = resource.to_shown(read_stored(resource, record)?);
    serde_json::to_vec(&value).map(Bytes::from).map_err(|error| Status::internal(error.to_string()))
}

/// Reads a record. A custom resource is pruned and defaulted by its schema as that is now.
fn read_stored(resource: &Resource, record: &Record) -> Result<Value, Status> {
    let mut object = parse(&record.value)?;
    if resource.custom().is_some_and(|custom| custom.changed > Some(record.modified)) {
        default::apply(resource.stored_row(), &mut object);
    }
    Ok(object)
}

/// Reads stored bytes.
pub fn parse(bytes: &[u8]) -> Result<Value, Status> {
    serde_json::from_slice(bytes).map_err(|error| {
        let message = format!("the stored object cannot be decoded: {error}; it can be deleted");
        Status::new(Reason::StorageReadError, message)
    })
}

/// What a client hears of a store's failure.
pub fn store_failure(error: &store::Error) -> Status {
    match error {
        store::Error::Conflict { key, .. } => {
            let (group, plural) = key.group_plural();
            Status::conflict(group, plural, &key.name, MODIFIED)
        }
        store::Error::Fenced | store::Error::NoLiveMajority { .. } => Status::new(Reason::Conflict, error.to_string()),
        store::Error::Compacted { .. } => Status::expired("The resourceVersion for the provided list is too old."),
        store::Error::Future { .. } => too_large(&error.to_string()),
        store::Error::Busy => {
            let mut status = Status::new(Reason::TooManyRequests, error.to_string());
            status.retry_after_seconds = Some(1);
            status
        }
        // The process ends, and another node answers.
        store::Error::Disk | store::Error::Newer(_) | store::Error::Unavailable | store::Error::NotLeader { .. } => {
            Status::new(Reason::ServiceUnavailable, error.to_string())
        }
        store::Error::NoQuorum { .. } => {
            let mut status = Status::new(Reason::ServiceUnavailable, error.to_string());
            status.retry_after_seconds = Some(1);
            status
        }
        store::Error::Invalid => Status::new(Reason::RequestEntityTooLarge, error.to_string()),
        // Nothing was written; deletes still pass, and make the room.
        store::Error::DiskFull => Status::new(Reason::InsufficientStorage, format!("{error}: {MAKE_ROOM}")),
        store::Error::Damaged(_)
        | store::Error::Foreign(_)
        | store::Error::Locked(_)
        | store::Error::Missing(_)
        | store::Error::Older(_) => Status::internal(error.to_string()),
    }
}

const MODIFIED: &str = "the object has been modified; please apply your changes to the latest version and try again";

const MAKE_ROOM: &str = "the leader's disk is full; nothing was written. Reads and deletes still work; free disk space on the leader to \
     resume writes";

/// This replica did not come to the revision in time.
fn too_large(what: &str) -> Status {
    let mut status = Status::new(Reason::Timeout, format!("Too large resource version: {what}"));
    status.causes.push(shoal_kube::status::Cause {
        reason: "ResourceVersionTooLarge",
        message: "Too large resource version".into(),
        field: String::new(),
    });
    status.retry_after_seconds = Some(1);
    status
}
