//! Discovery and OpenAPI documents, and their cache.
//!
//! A document is built when it is first requested, once, on the CPU pool. A document of one group and version is kept
//! until a CustomResourceDefinition of that group and version changes; any other is kept until the catalog changes.
//! A document that includes aggregated APIs is also rebuilt when their part changes. No request waits for their servers.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::header::{ACCEPT, CACHE_CONTROL, ETAG, HOST, HeaderValue, IF_NONE_MATCH, LOCATION, VARY};
use http::{HeaderMap, Response, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use super::aggregation::RemoteDocuments;
use crate::codec::{answer, negotiate};
use crate::request::body::{self, Body};
use crate::request::headers::header;
use shoal_kube::catalog::Catalog;
use shoal_kube::compressed::CompressedBytes;
use shoal_kube::status::Status;
use shoal_kube::{discovery, openapi};
use shoal_registry::query::Query;
use shoal_world::pool;

const JSON: &str = "application/json";
const PROTOBUF_V2: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// The cache. It has entries only for groups and versions that are served, so the catalog bounds its size.
#[derive(Default)]
pub struct Documents(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    /// Of the newest catalog that was seen.
    generation: u64,
    by_name: BTreeMap<Name, Entry>,
}

struct Entry {
    /// [`Catalog::fingerprint`], for a document of one group and version.
    fingerprint: Option<Vec<u8>>,
    /// Identifies the parts of aggregated APIs in the document.
    remote: String,
    document: Arc<OnceCell<Document>>,
}

/// What documents are built from.
#[derive(Clone, Copy)]
pub struct DocumentSources<'a> {
    /// The built-in and custom resources.
    pub catalog: &'a Catalog,
    /// The aggregated APIs.
    pub remote: &'a RemoteDocuments,
}

#[derive(Clone)]
struct Document {
    content: Content,
    etag: Arc<str>,
}

#[derive(Clone)]
enum Content {
    Plain(Bytes),
    Compressed(Arc<CompressedBytes>),
}

/// Which document. The strings are a group and a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    Aggregated { core: bool },
    Groups,
    Resources(&'static str, &'static str),
    OpenApiV2,
    OpenApiV2Protobuf,
    OpenApiV3Index,
    OpenApiV3(&'static str, &'static str),
}

impl Name {
    /// `None` if the path names no document.
    fn of(catalog: &Catalog, parts: &[&str], headers: &HeaderMap) -> Option<Self> {
        let served = |parts: &[&str]| {
            let (group, version) = match parts {
                ["api", version] => ("", *version),
                ["apis", group, version] => (*group, *version),
                _ => return None,
            };
            catalog.served(group, version).next().map(|row| (row.id.group, row.version))
        };
        Some(match parts {
            ["api"] => Self::Aggregated { core: true },
            ["apis"] if aggregated(headers) => Self::Aggregated { core: false },
            ["apis"] => Self::Groups,
            ["openapi", "v2"] if wants_protobuf(headers) => Self::OpenApiV2Protobuf,
            ["openapi", "v2"] => Self::OpenApiV2,
            ["openapi", "v3"] => Self::OpenApiV3Index,
            ["openapi", "v3", rest @ ..] => served(rest).map(|(group, version)| Self::OpenApiV3(group, version))?,
            _ => served(parts).map(|(group, version)| Self::Resources(group, version))?,
        })
    }

    fn fingerprint(self, catalog: &Catalog) -> Option<Vec<u8>> {
        let (Self::Resources(group, version) | Self::OpenApiV3(group, version)) = self else { return None };
        Some(catalog.fingerprint(group, version))
    }

    fn remote_fingerprint(self, remote: &RemoteDocuments) -> String {
        match self {
            Self::Aggregated { core: true } | Self::Resources(..) | Self::OpenApiV3(..) => String::new(),
            Self::Aggregated { core: false } => remote.fingerprint(|api| api.resources.as_ref()),
            Self::Groups => remote.fingerprint(|_| None),
            Self::OpenApiV2 | Self::OpenApiV2Protobuf => remote.fingerprint(|api| api.openapi_v2.as_ref()),
            Self::OpenApiV3Index => remote.fingerprint(|api| api.openapi_v3.as_ref()),
        }
    }

    fn media_type(self) -> &'static str {
        match self {
            Self::Aggregated { .. } => AGGREGATED,
            Self::OpenApiV2Protobuf => PROTOBUF_V2,
            _ => JSON,
        }
    }

    fn build(self, DocumentSources { catalog, remote }: DocumentSources<'_>) -> Option<Document> {
        let value = match self {
            Self::Aggregated { core: true } => discovery::aggregated(catalog, true),
            Self::Aggregated { core: false } => remote.aggregated(catalog),
            Self::Groups => remote.groups(catalog),
            Self::Resources(group, version) => discovery::resources(catalog, group, version)?,
            Self::OpenApiV2 => remote.openapi_v2(catalog),
            Self::OpenApiV2Protobuf => {
                return Some(Document::compressed(openapi::encode_v2(&remote.openapi_v2(catalog)).into()));
            }
            Self::OpenApiV3Index => remote.openapi_v3_index(catalog),
            Self::OpenApiV3(group, version) => openapi::v3(catalog, &version_path(group, version))?,
        };
        let bytes = Bytes::from(value.to_string());
        let has_schemas = matches!(self, Self::OpenApiV2 | Self::OpenApiV3(..));
        Some(if has_schemas { Document::compressed(bytes) } else { Document::new(bytes) })
    }
}

fn version_path(group: &str, version: &str) -> String {
    if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") }
}

impl Document {
    fn new(bytes: Bytes) -> Self {
        let tag = URL_SAFE_NO_PAD.encode(ring::digest::digest(&ring::digest::SHA256, &bytes));
        Self { content: Content::Plain(bytes), etag: format!("\"{tag}\"").into() }
    }

    /// For OpenAPI documents: they take megabytes, and clients rarely download them again.
    fn compressed(bytes: Bytes) -> Self {
        match CompressedBytes::new(&bytes) {
            Ok(compressed) => Self { content: Content::Compressed(Arc::new(compressed)), ..Self::new(bytes) },
            Err(_) => Self::new(bytes),
        }
    }

    async fn bytes(&self) -> Result<Bytes, Status> {
        match &self.content {
            Content::Plain(bytes) => Ok(bytes.clone()),
            Content::Compressed(compressed) => pool::offload(async { compressed.read() })
                .await
                .map_err(|error| Status::internal(format!("failed to decompress the document: {error}"))),
        }
    }
}

impl Entries {
    /// The cell for a document of `catalog`. It is not shared if that document is already outdated.
    fn cell(&mut self, catalog: &Catalog, name: Name, remote: String) -> Arc<OnceCell<Document>> {
        if catalog.generation() > self.generation {
            self.generation = catalog.generation();
            self.by_name
                .retain(|name, entry| entry.fingerprint.is_some() && entry.fingerprint == name.fingerprint(catalog));
        }
        if catalog.generation() == self.generation {
            if self.by_name.get(&name).is_some_and(|entry| entry.remote != remote) {
                self.by_name.remove(&name);
            }
            let new = || Entry { fingerprint: name.fingerprint(catalog), remote, document: Arc::default() };
            return Arc::clone(&self.by_name.entry(name).or_insert_with(new).document);
        }
        let fingerprint = name.fingerprint(catalog);
        let same = self.by_name.get(&name).filter(|entry| fingerprint.is_some() && entry.fingerprint == fingerprint);
        same.map_or_default(|entry| Arc::clone(&entry.document))
    }
}

impl Documents {
    /// Serves the discovery or OpenAPI document at the path with the segments `parts`.
    ///
    /// # Errors
    /// 404 if there is none, 406 if the client accepts none of its media types.
    pub async fn serve(
        &self,
        sources: DocumentSources<'_>,
        parts: &[&str],
        headers: &HeaderMap,
        query: &Query,
    ) -> Result<Response<Body>, Status> {
        let DocumentSources { catalog, remote } = sources;
        match parts {
            [] => return Ok(answer::response(JSON, paths(sources).to_string())),
            ["openapi", "v3", "apis", group, version] if remote.find(group, version).is_some() => {
                negotiate::accepted(header(headers, &ACCEPT), false)?;
                let download = remote.find(group, version).and_then(|api| api.openapi_v3.as_ref());
                let download = download.ok_or_else(Status::no_such_path)?;
                let etag = format!("\"{}\"", download.digest).into();
                let document = Document { content: Content::Plain(download.bytes.clone()), etag };
                let response = cached(&document, JSON, headers).await?;
                return self.check_hash(sources, &version_path(group, version), query, response).await;
            }
            ["api"] if !aggregated(headers) => {
                return Ok(answer::response(JSON, discovery::core_versions(header(headers, &HOST)).to_string()));
            }
            // It lists only versions, and is too small to be worth caching.
            ["apis", group] => {
                let group = remote.group(catalog, group).ok_or_else(Status::no_such_path)?;
                return cached(&Document::new(group.to_string().into()), JSON, headers).await;
            }
            _ => {}
        }
        let name = Name::of(catalog, parts, headers).ok_or_else(Status::no_such_path)?;
        if matches!(name, Name::OpenApiV2 | Name::OpenApiV3(..)) {
            negotiate::accepted(header(headers, &ACCEPT), false)?;
        }
        let response = cached(&self.get(sources, name).await?, name.media_type(), headers).await?;
        let Name::OpenApiV3(group, version) = name else { return Ok(response) };
        self.check_hash(sources, &version_path(group, version), query, response).await
    }

    /// The content at a URL with the current hash never changes. Any other hash is redirected to the current one.
    async fn check_hash(
        &self,
        sources: DocumentSources<'_>,
        path: &str,
        query: &Query,
        mut response: Response<Body>,
    ) -> Result<Response<Body>, Status> {
        let Some(hash) = query.get("hash") else { return Ok(response) };
        let index = self.get(sources, Name::OpenApiV3Index).await?;
        let index: Value = serde_json::from_slice(&index.bytes().await?).unwrap_or_default();
        let entry = index.get("paths").and_then(|paths| paths.get(path));
        let url = entry.and_then(|entry| entry.get("serverRelativeURL")?.as_str()).ok_or_else(Status::no_such_path)?;
        if url.ends_with(&format!("?hash={hash}")) {
            let forever = HeaderValue::from_static("public, immutable, max-age=31536000");
            response.headers_mut().insert(CACHE_CONTROL, forever);
            return Ok(response);
        }
        let mut moved = answer::typed(JSON, body::empty());
        *moved.status_mut() = StatusCode::MOVED_PERMANENTLY;
        moved
            .headers_mut()
            .insert(LOCATION, HeaderValue::from_bytes(url.as_bytes()).map_err(|_| Status::no_such_path())?);
        Ok(moved)
    }

    async fn get(&self, sources: DocumentSources<'_>, name: Name) -> Result<Document, Status> {
        let remote = name.remote_fingerprint(sources.remote);
        let cell = self.0.lock().cell(sources.catalog, name, remote);
        let build = || pool::offload(async { name.build(sources).ok_or_else(Status::no_such_path) });
        cell.get_or_try_init(build).await.cloned()
    }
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
async fn cached(document: &Document, kind: &'static str, headers: &HeaderMap) -> Result<Response<Body>, Status> {
    let known = header(headers, &IF_NONE_MATCH).split(',').any(|etag| etag.trim() == &*document.etag);
    let bytes = if known { Bytes::new() } else { document.bytes().await? };
    let mut response = answer::response(kind, bytes);
    if known {
        *response.body_mut() = body::empty();
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    }
    if let Ok(etag) = HeaderValue::from_bytes(document.etag.as_bytes()) {
        response.headers_mut().insert(ETAG, etag);
    }
    response.headers_mut().insert(VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}

fn paths(DocumentSources { catalog, remote }: DocumentSources<'_>) -> Value {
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
    paths.extend(remote.paths());
    paths.sort();
    paths.dedup();
    json!({ "paths": paths })
}
