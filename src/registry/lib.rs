//! The part of the API below HTTP: verbs on resources, for handlers, controllers and agents alike.
//!
//! - `create`, `update`, `apply`, `delete`, `subresource` and `eviction` are the write verbs. All run the pipeline in `write`.
//! - `unstored` admits the requests that store nothing: reviews, token requests and connections.
//! - `execute` runs the commands of controllers with the same verbs.
//! - `audit` produces the events of the audit log; `change_log` remembers who changed which fields.
//! - `undo` serves the durable history of objects, and reverts its entries.
//! - `barrier` makes responses that no commit produced linearizable.
//! - `read` and `watch` are the read verbs; `convert` converts objects between versions.

pub mod admission;
mod annotations;
mod apply;
pub mod audit;
pub mod authz;
pub mod backup;
mod barrier;
pub mod body_type;
mod caller;
pub mod change_log;
mod continue_token;
mod conversion_failures;
mod conversion_webhook;
pub mod convert;
mod create;
mod definition;
mod delete;
mod detached;
pub mod encode;
mod errors;
mod event;
mod eviction;
mod execute;
mod hub;
pub mod identity;
mod ingress_warnings;
pub mod options;
mod outcome;
pub mod query;
mod read;
mod renewal;
mod restore_pause;
mod select;
mod selector_index;
pub mod slow_calls;
mod subresource;
mod target;
pub mod token_keys;
pub mod trace;
pub mod undo;
pub mod unreadable;
mod unstored;
mod unused_schemas;
mod update;
mod watch;
mod webhook_calls;
pub mod webhook_client;
pub mod webhook_wait;
mod write;

use std::sync::Arc;

use parking_lot::Mutex;

pub use annotations::AuditAnnotations;
pub use caller::Caller;
pub use continue_token::decode_token;
pub use errors::{parse, store_failure};
pub use outcome::{Deleted, Written};
pub use read::{Listing, Stale};
pub use target::{ResourceRef, row};
pub use watch::{EventKind, Events, WatchEvent};
pub use webhook_calls::WebhookCalls;
pub use write::retry::MAX_ATTEMPTS;

use crate::admission::AdmissionChain;
use crate::admission::metrics::AdmissionMetrics;
use crate::audit::AuditLog;
use crate::change_log::ChangeLog;
use crate::conversion_webhook::WebhookConverter;
use crate::convert::Conversions;
use crate::webhook_client::WebhookClient;
use crate::write::history::HistoryRecorder;
use crate::write::pipeline::Pipeline;
use crate::write::queue::WriteQueues;
use shoal_kube::catalog::{Catalog, SharedCatalog};
use shoal_kube::resource::Resource;
use shoal_kube::status::Status;
use shoal_plan::cluster::status::admission::AdmissionStatus;
use shoal_store::{Record, ResourceStore, Store};
use shoal_world::World;

/// Verbs on resources. Share it behind an [`Arc`].
#[derive(shoal_model::ThreadSafe)]
pub struct Registry {
    store: Store,
    world: World,
    admission: AdmissionChain,
    conversions: Conversions,
    webhook_converter: Arc<WebhookConverter>,
    admission_metrics: AdmissionMetrics,
    webhook_client: WebhookClient,
    queues: WriteQueues,
    /// When this node last committed a transaction only to advance the revision, in Unix seconds.
    last_advance: Mutex<Option<i64>>,
    told: event::EventCorrelator,
    leases: Arc<renewal::NodeLeases>,
    catalog: Arc<SharedCatalog>,
    hub: Arc<hub::WatchHub>,
    selector_index: Arc<selector_index::SelectorIndex>,
    audit: AuditLog,
    change_log: ChangeLog,
    history: HistoryRecorder,
}

impl Registry {
    /// Serves what is in `store` and `catalog`; every write passes `admission`.
    pub fn new(store: Store, world: World, admission: AdmissionChain, catalog: Arc<SharedCatalog>) -> Arc<Self> {
        let leases = renewal::NodeLeases::new(store.clone(), world.clone());
        let hub = Arc::new(hub::WatchHub::new(world.tasks.clone()));
        let webhook_client = WebhookClient::default();
        let webhook_converter = Arc::new(WebhookConverter::new(webhook_client.clone(), world.clone()));
        let change_log = ChangeLog::new(world.clock.now());
        unused_schemas::sweep_from_now();
        Arc::new(Self {
            store,
            world,
            admission,
            conversions: Conversions::new(webhook_converter.clone()),
            webhook_converter,
            admission_metrics: AdmissionMetrics::default(),
            webhook_client,
            queues: WriteQueues::default(),
            last_advance: Mutex::default(),
            told: event::EventCorrelator::default(),
            leases,
            catalog,
            hub,
            selector_index: shoal_world::memory::swept(selector_index::SelectorIndex::default()),
            audit: AuditLog::default(),
            change_log,
            history: HistoryRecorder::default(),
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
        place.stored(&self.store)
    }

    /// The node's audit log.
    pub fn audit(&self) -> &AuditLog {
        &self.audit
    }

    /// The changes to workloads, pods and nodes that this node has committed.
    pub fn change_log(&self) -> &ChangeLog {
        &self.change_log
    }

    /// What is served now.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalog.current()
    }

    /// The admission bypass, and the webhooks that fail on this node.
    pub fn admission_status(&self) -> AdmissionStatus {
        let now = self.world.clock.now();
        let webhooks = self.admission.webhooks();
        let status = webhooks.map(|webhooks| webhooks.status(&self.store, &self.webhook_client, now));
        let failing_conversions = self.webhook_converter.failures.report(&self.catalog(), now);
        AdmissionStatus { failing_conversions, ..status.unwrap_or_default() }
    }

    /// The metrics of webhooks and policies.
    pub fn admission_metrics(&self) -> &AdmissionMetrics {
        &self.admission_metrics
    }

    /// Calls admission and conversion webhooks.
    pub fn webhook_client(&self) -> &WebhookClient {
        &self.webhook_client
    }

    /// The authorization webhook that admission plugins consult.
    pub fn authorization_webhook(&self) -> &admission::AuthorizationWebhook {
        self.admission.authorization_webhook()
    }

    /// Clock and randomness.
    pub fn world(&self) -> &World {
        &self.world
    }

    /// Adds the metrics of conversion webhooks and of the built-in admission plugins to `registry`.
    pub fn register_metrics(&self, registry: &mut prometheus_client::registry::Registry) {
        self.webhook_converter.register_metrics(registry);
        self.admission.register_metrics(registry);
    }

    /// Converts objects between the versions of their resource.
    pub fn conversions(&self) -> &Conversions {
        &self.conversions
    }

    /// Waits until the local replica has every acknowledged write. Unlike a read, it fails without a quorum.
    pub async fn barrier(&self, resource: &Resource) -> Result<(), Status> {
        barrier::wait(&self.store, resource).await
    }

    /// The pipeline for a request of `caller`.
    fn pipeline<'a>(&'a self, caller: &'a Caller, target: ResourceRef<'a>) -> Pipeline<'a> {
        Pipeline {
            store: &self.store,
            world: &self.world,
            admission: &self.admission,
            conversions: &self.conversions,
            catalog: &self.catalog,
            metrics: &self.admission_metrics,
            webhook_client: &self.webhook_client,
            leases: &self.leases,
            change_log: &self.change_log,
            history: &self.history,
            undoing: None,
            queues: Some(&self.queues),
            caller,
            target,
            is_inner: false,
        }
    }
}
