//! Paths that name no object: version, discovery, OpenAPI, health, metrics.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::header::{ACCEPT, CACHE_CONTROL, ETAG, HOST, HeaderValue, IF_NONE_MATCH, LOCATION, VARY};
use http::{HeaderMap, Response, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::health;
use crate::codec::{answer, negotiate};
use crate::credentials::tokens;
use crate::request::body::{self, Body};
use crate::server::service::{Incoming, Service, header};
use shoal_kube::catalog::Catalog;
use shoal_kube::status::{Reason, Status};
use shoal_kube::{VERSION, discovery, openapi};
use shoal_model::Scope;
use shoal_store::side::SideStats;

const JSON: &str = "application/json";
const PROTOBUF_V2: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// Documents of one catalog, made when first asked for and kept. Their number is bounded by what the catalog has: what
/// names nothing is not kept.
#[derive(Default)]
pub struct Documents(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    generation: u64,
    documents: BTreeMap<String, Document>,
}

#[derive(Clone)]
struct Document {
    bytes: Bytes,
    etag: Arc<str>,
}

impl Documents {
    fn get(&self, catalog: &Catalog, name: &str, make: impl FnOnce() -> Option<Value>) -> Result<Document, Status> {
        self.keep(catalog, name, || make().map(|value| value.to_string().into()))
    }

    fn keep(&self, catalog: &Catalog, name: &str, make: impl FnOnce() -> Option<Bytes>) -> Result<Document, Status> {
        let kept = self.0.lock();
        let known = kept.documents.get(name).filter(|_| kept.generation == catalog.generation());
        if let Some(document) = known {
            return Ok(document.clone());
        }
        drop(kept);
        let bytes = make().ok_or_else(Status::no_such_path)?;
        let digest = ring::digest::digest(&ring::digest::SHA256, &bytes);
        let tag = URL_SAFE_NO_PAD.encode(digest);
        let document = Document { bytes, etag: format!("\"{tag}\"").into() };
        let mut kept = self.0.lock();
        if kept.generation < catalog.generation() {
            *kept = Kept { generation: catalog.generation(), documents: BTreeMap::new() };
        }
        if kept.generation == catalog.generation() {
            kept.documents.insert(name.to_owned(), document.clone());
        }
        Ok(document)
    }
}

/// Serves a path that names no object.
pub fn serve(service: &Service, catalog: &Catalog, path: &str, incoming: &Incoming) -> Result<Response<Body>, Status> {
    if !matches!(incoming.method.as_str(), "GET" | "HEAD") {
        let why = "the server does not allow this method on the requested resource";
        return Err(Status::new(Reason::MethodNotAllowed, why));
    }
    crate::request::deadline::of(&incoming.query)?;
    let headers = &incoming.headers;
    match path.split('/').filter(|part| !part.is_empty()).collect::<Vec<_>>().as_slice() {
        ["version"] => Ok(answer::response(JSON, version().to_string())),
        ["healthz" | "livez" | "readyz", ..] => {
            health::serve(path, &incoming.query, &service.registry, &service.readiness)
        }
        [".well-known", "openid-configuration"] => {
            Ok(answer::response(JSON, openid(header(headers, &HOST)).to_string()))
        }
        ["openid", "v1", "jwks"] => {
            Ok(answer::response("application/jwk-set+json", service.tokens.published_keys().to_string()))
        }
        ["metrics"] => Ok(answer::response("text/plain; version=0.0.4; charset=utf-8", metrics(service))),
        ["api"] if !aggregated(headers) => {
            Ok(answer::response(JSON, discovery::core_versions(header(headers, &HOST)).to_string()))
        }
        ["openapi", "v3", place @ ..] if !place.is_empty() => openapi_v3(service, catalog, &place.join("/"), incoming),
        [] => Ok(answer::response(JSON, paths(catalog).to_string())),
        parts => document(service, catalog, parts, headers),
    }
}

/// Documents that a client may have already.
fn document(
    service: &Service,
    catalog: &Catalog,
    parts: &[&str],
    headers: &HeaderMap,
) -> Result<Response<Body>, Status> {
    let kept = |name: &str, make: &dyn Fn() -> Option<Value>| service.documents.get(catalog, name, make);
    let (kind, document) = match parts {
        ["api"] => (AGGREGATED, kept("aggregated/api", &|| Some(discovery::aggregated(catalog, true)))?),
        ["apis"] if aggregated(headers) => {
            (AGGREGATED, kept("aggregated/apis", &|| Some(discovery::aggregated(catalog, false)))?)
        }
        ["apis"] => (JSON, kept("apis", &|| Some(discovery::groups(catalog)))?),
        ["apis", group] => (JSON, kept(&format!("apis/{group}"), &|| discovery::group(catalog, group))?),
        ["api", version] => (JSON, kept(&format!("api/{version}"), &|| discovery::resources(catalog, "", version))?),
        ["apis", group, version] => {
            (JSON, kept(&format!("apis/{group}/{version}"), &|| discovery::resources(catalog, group, version))?)
        }
        ["openapi", "v2"] if wants_protobuf(headers) => (
            PROTOBUF_V2,
            service.documents.keep(catalog, "openapi/v2.pb", || Some(openapi::v2_protobuf(catalog).into()))?,
        ),
        ["openapi", "v2"] => {
            negotiate::accepted(header(headers, &ACCEPT), false)?;
            (JSON, kept("openapi/v2", &|| Some(openapi::v2(catalog)))?)
        }
        ["openapi", "v3"] => (JSON, kept("openapi/v3", &|| Some(openapi::v3_index(catalog)))?),
        _ => return Err(Status::no_such_path()),
    };
    Ok(cached(&document, kind, headers))
}

fn aggregated(headers: &HeaderMap) -> bool {
    let first = negotiate::alternatives(header(headers, &ACCEPT)).into_iter().find(|one| one.media == JSON);
    first.is_some_and(|one| {
        one.parameter("as") == Some("APIGroupDiscoveryList")
            && one.parameter("g") == Some("apidiscovery.k8s.io")
            && one.parameter("v") == Some("v2")
    })
}

/// Whether a client would rather have the version 2 document in protobuf; both spellings of the type are in use.
fn wants_protobuf(headers: &HeaderMap) -> bool {
    let old = "application/com.github.proto-openapi.spec.v2@v1.0+protobuf";
    let best = negotiate::alternatives(header(headers, &ACCEPT)).into_iter().next();
    best.is_some_and(|one| [PROTOBUF_V2, old].contains(&one.media))
}

/// The document, or 304 where the client has it.
fn cached(document: &Document, kind: &'static str, headers: &HeaderMap) -> Response<Body> {
    let known = header(headers, &IF_NONE_MATCH).split(',').any(|etag| etag.trim() == &*document.etag);
    let mut response = answer::response(kind, document.bytes.clone());
    if known {
        *response.body_mut() = body::empty();
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    }
    if let Ok(etag) = HeaderValue::from_str(&document.etag) {
        response.headers_mut().insert(ETAG, etag);
    }
    response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
    response
}

/// A document of one group and version. A URL with the right hash never changes; one with another leads to that.
fn openapi_v3(
    service: &Service,
    catalog: &Catalog,
    place: &str,
    incoming: &Incoming,
) -> Result<Response<Body>, Status> {
    negotiate::accepted(header(&incoming.headers, &ACCEPT), false)?;
    let document = service.documents.get(catalog, &format!("openapi/v3/{place}"), || openapi::v3(catalog, place))?;
    let mut response = cached(&document, JSON, &incoming.headers);
    let Some(asked) = incoming.query.get("hash") else { return Ok(response) };
    let index = service.documents.get(catalog, "openapi/v3", || Some(openapi::v3_index(catalog)))?;
    let index: Value = serde_json::from_slice(&index.bytes).unwrap_or_default();
    let url = index.get("paths").and_then(|paths| paths.get(place)?.get("serverRelativeURL")?.as_str());
    if url.is_some_and(|url| url.ends_with(&format!("?hash={asked}"))) {
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("public, immutable, max-age=31536000"));
        return Ok(response);
    }
    let mut moved = answer::typed(JSON, body::empty());
    *moved.status_mut() = StatusCode::MOVED_PERMANENTLY;
    let location = url.and_then(|url| HeaderValue::from_str(url).ok()).ok_or_else(Status::no_such_path)?;
    moved.headers_mut().insert(LOCATION, location);
    Ok(moved)
}

/// Where others find the keys of the cluster's tokens (OpenID Connect Discovery 1.0).
fn openid(host: &str) -> Value {
    json!({
        "issuer": tokens::ISSUER, "jwks_uri": format!("https://{host}/openid/v1/jwks"),
        "response_types_supported": ["id_token"], "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
    })
}

fn version() -> Value {
    json!({
        "major": "1", "minor": "36", "gitVersion": VERSION, "gitCommit": "", "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z", "goVersion": "", "compiler": "rustc", "platform": "linux/amd64",
    })
}

fn paths(catalog: &Catalog) -> Value {
    let versions = |group: &&str| {
        let (group, all) = (*group, catalog.versions_of(group));
        let base = if group.is_empty() { "/api".to_owned() } else { format!("/apis/{group}") };
        let below: Vec<String> = all.iter().map(|version| format!("{base}/{version}")).collect();
        [vec![base], below].concat()
    };
    let mut paths: Vec<String> = std::iter::once(&"").chain(&catalog.groups()).flat_map(versions).collect();
    let others = [
        "/.well-known/openid-configuration",
        "/openid/v1/jwks",
        "/apis",
        "/healthz",
        "/livez",
        "/logs",
        "/metrics",
        "/openapi/v2",
        "/openapi/v3",
        "/readyz",
        "/version",
        "/shoal/v1/members",
        "/shoal/v1/tokens",
    ];
    paths.extend(others.map(str::to_owned));
    paths.sort();
    json!({ "paths": paths })
}

fn metrics(service: &Service) -> String {
    let stats = service.registry.store().stats();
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
    let tasks = health::tasks::metrics(health::tasks::summaries(&service.registry.world().tasks));
    service.metrics.text(&gauges) + &service.flow_metrics() + &without_effect(service) + &side_stores(service) + &tasks
}

/// What this replica has of each resource that is kept off the log, and who orders it.
fn side_stores(service: &Service) -> String {
    let (all, mut text) = (service.registry.store().side_stats(), String::new());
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
fn without_effect(service: &Service) -> String {
    const NAME: &str = "shoal_objects_without_effect";
    let mut text =
        format!("# HELP {NAME} Number of objects of kinds that are stored but have no effect.\n# TYPE {NAME} gauge\n");
    for (resource, count) in objects_without_effect(service.registry.store()) {
        let _ = writeln!(text, "{NAME}{{resource=\"{resource}\"}} {count}");
    }
    text
}

/// Counts the stored objects of resources that have no effect yet, by resource.
pub fn objects_without_effect(store: &shoal_store::Store) -> BTreeMap<String, usize> {
    let catalog = Catalog::built_in();
    let rows = catalog.resources().iter().filter(|row| row.no_effect.is_some() && row.stored_as.is_none());
    let counts = rows.map(|row| {
        let page = store.list(&Scope::resource(row.id, None), None, None, 1);
        (row.id.to_string(), page.map_or(0, |page| page.records.len() + page.remaining))
    });
    counts.filter(|(_, count)| *count > 0).collect()
}
