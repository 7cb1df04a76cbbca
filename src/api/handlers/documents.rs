//! The read-only paths that name no object: version, health, metrics and issuer discovery. The rest is in `discovery`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use http::Response;
use http::header::HOST;
use serde_json::{Value, json};

use super::aggregation::Aggregator;
use super::discovery::{DocumentSources, Documents};
use super::health::{self, Readiness};
use super::offered::not_allowed;
use crate::codec::answer;
use crate::credentials::tokens::{self, ServiceAccountTokens};
use crate::filters::seats::ConcurrencyLimit;
use crate::metrics::Metrics;
use crate::request::body::Body;
use crate::request::deadline;
use crate::request::headers::header;
use crate::request::incoming::Incoming;
use shoal_kube::VERSION;
use shoal_kube::catalog::Catalog;
use shoal_kube::status::Status;
use shoal_model::{CollectTree as _, Scope};
use shoal_plan::flow::Flows;
use shoal_registry::Registry;
use shoal_store::Store;
use shoal_store::side::SideStats;
use shoal_view::ObjectCache;

const JSON: &str = "application/json";

/// The sources of the documents.
pub struct DocumentHandler<'a> {
    /// Provides the catalog and the store's statistics.
    pub registry: &'a Registry,
    /// Discovery and OpenAPI.
    pub discovery: &'a Documents,
    /// Provides the documents and the metrics of aggregated APIs.
    pub aggregator: &'a Aggregator,
    /// The checks of `/readyz`.
    pub readiness: &'a Readiness,
    /// Provides the public keys of ServiceAccount tokens.
    pub tokens: &'a ServiceAccountTokens,
    /// The node's metrics.
    pub metrics: &'a Metrics,
    /// Provides the gauges of the priority levels.
    pub seats: &'a ConcurrencyLimit,
    /// Holds the priority levels.
    pub objects: &'a ObjectCache,
}

impl DocumentHandler<'_> {
    /// Serves a path that names no object.
    pub async fn serve(&self, incoming: Incoming) -> Result<Response<Body>, Status> {
        if !incoming.is_read() {
            return Err(not_allowed());
        }
        let Incoming { path, query, headers, .. } = incoming;
        deadline::of(&query)?;
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        match parts.as_slice() {
            ["version"] => Ok(answer::response(JSON, version().to_string())),
            ["healthz" | "livez" | "readyz", ..] => health::serve(&path, &query, self.registry, self.readiness),
            [".well-known", "openid-configuration"] => {
                Ok(answer::response(JSON, openid(header(&headers, &HOST)).to_string()))
            }
            ["openid", "v1", "jwks"] => {
                Ok(answer::response("application/jwk-set+json", self.tokens.published_keys().to_string()))
            }
            ["metrics"] => Ok(answer::response(METRICS_TEXT, metrics(self))),
            ["metrics", "slis"] => Ok(answer::response(METRICS_TEXT, health::slis(self.registry, self.readiness))),
            parts => {
                let sources =
                    DocumentSources { catalog: &self.registry.catalog(), remote: &self.aggregator.documents()? };
                self.discovery.serve(sources, parts, &headers, &query).await
            }
        }
    }
}

const METRICS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Where others find the keys of the cluster's tokens (OpenID Connect Discovery 1.0).
fn openid(host: &str) -> Value {
    json!({
        "issuer": tokens::ISSUER, "jwks_uri": format!("https://{host}/openid/v1/jwks"),
        "response_types_supported": ["id_token"], "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
    })
}

fn version() -> Value {
    let platform = format!("linux/{}", std::env::consts::ARCH.replace("x86_64", "amd64").replace("aarch64", "arm64"));
    json!({
        "major": "1", "minor": "37", "gitVersion": VERSION, "gitCommit": "", "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z", "goVersion": "", "compiler": "rustc", "platform": platform,
    })
}

fn metrics(sources: &DocumentHandler<'_>) -> String {
    let store = sources.registry.store();
    let stats = store.stats();
    #[allow(clippy::cast_precision_loss)] // gauges are floats by definition
    let gauges = [
        ("shoal_store_revision", "Newest revision applied on this replica", stats.revision as f64),
        ("shoal_store_compacted_revision", "Oldest revision that has not been compacted", stats.compacted as f64),
        ("shoal_store_objects", "Number of stored objects", stats.objects as f64),
        ("shoal_store_history_changes", "Number of changes retained for watches", stats.history_changes as f64),
        ("shoal_store_history_bytes", "Size of the retained watch history in bytes", stats.history_bytes as f64),
        ("shoal_store_log_bytes", "Size of the Raft log on disk in bytes", stats.log_bytes as f64),
        ("shoal_store_syncs", "Number of fsync calls on the Raft log", stats.sync.count as f64),
        (
            "shoal_store_sync_p99_seconds",
            "99th percentile of the fsync latency of the Raft log in seconds",
            stats.sync.quantile(0.99).as_secs_f64(),
        ),
        (
            "shoal_store_disk_full",
            "1 if the disk is full and only reads and deletes are accepted",
            f64::from(u8::from(stats.disk_full)),
        ),
        ("shoal_store_alarms", "Number of active alarms about lost or diverged data", stats.alarms as f64),
        ("shoal_store_feature_level", "Feature level of the cluster", f64::from(stats.level)),
        (
            "shoal_store_changing_voters",
            "1 while a change of the Raft voters is in progress",
            f64::from(u8::from(stats.changing_voters)),
        ),
    ];
    let tasks = health::tasks::metrics(health::tasks::summaries(&sources.registry.world().tasks));
    let tasks = tasks + &sources.aggregator.metrics();
    let flows = sources.seats.metrics(&sources.objects.snapshot().projection::<Flows>());
    sources.metrics.text(&gauges) + &flows + &without_effect(store) + &side_stores(store) + &tasks
}

/// What this replica has of each resource that is kept off the log, and who orders it.
fn side_stores(store: &Store) -> String {
    let (all, mut text) = (store.side_stats(), String::new());
    let mut gauge = |name: &str, help: &str, sample: fn(&SideStats) -> Option<(String, u64)>| {
        let _ = writeln!(text, "# HELP shoal_side_store_{name} {help}.\n# TYPE shoal_side_store_{name} gauge");
        for (stats, (labels, value)) in all.iter().filter_map(|stats| Some((stats, sample(stats)?))) {
            let _ = writeln!(text, "shoal_side_store_{name}{{resource=\"{}\"{labels}}} {value}", stats.resource);
        }
    };
    gauge("objects", "Number of objects stored outside the Raft log", |stats| {
        Some((String::new(), stats.objects as u64))
    });
    gauge("bytes", "Size of the objects stored outside the Raft log in bytes", |stats| {
        Some((String::new(), stats.bytes))
    });
    gauge("orderer", "1 for the node that orders the writes to the side store", |stats| {
        Some((format!(",node=\"{}\"", stats.orderer.as_ref()?), 1))
    });
    text
}

/// How many objects there are of each kind that is stored and not obeyed yet.
fn without_effect(store: &Store) -> String {
    const NAME: &str = "shoal_objects_without_effect";
    let mut text =
        format!("# HELP {NAME} Number of objects of kinds that are stored but have no effect.\n# TYPE {NAME} gauge\n");
    for (resource, count) in objects_without_effect(store) {
        let _ = writeln!(text, "{NAME}{{resource=\"{resource}\"}} {count}");
    }
    text
}

/// Counts the stored objects of resources that have no effect yet, by resource.
pub fn objects_without_effect(store: &Store) -> BTreeMap<String, usize> {
    let catalog = Catalog::built_in();
    let rows = catalog.resources().iter().filter(|row| row.no_effect.is_some() && row.stored_as.is_none());
    let counts = rows.map(|row| {
        let page = store.list(&Scope::resource(row.id, None), None, None, 1);
        (row.id.to_string(), page.map_or(0, |page| page.records.len() + page.remaining))
    });
    counts.filter(|(_, count)| *count > 0).collect_tree()
}
