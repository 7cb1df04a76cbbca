//! The HTTP routes of pushed images. The API has authorized each request for its namespace.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, Response};
use http_body_util::BodyExt as _;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio_util::io::{ReaderStream, StreamReader};

use super::node::PushedImages;
use super::push::{PushBody, PushReceiver, check_catalog_size, total_bytes};
use super::record::StoredCatalog;
use super::server::pod_references;
use shoal_api::handlers::pushed_images::{ImageRoutes, blob_response, json_response};
use shoal_api::request::body::{self, Body};
use shoal_api::request::incoming::Incoming;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::json_text;
use shoal_procedure::image_catalog::{ALL_NAMESPACES, BlobRef, ImageCatalog, PREFIX, PushedReference};

/// The audit annotation that names the image of a push or of a change of sharing.
const AUDIT_IMAGE: &str = "audit.shoal.dev/pushed-image";
const AUDIT_SHARED_WITH: &str = "audit.shoal.dev/shared-with";
const MAX_SHARED_WITH: usize = 256;
const DOWNLOAD_CHUNK_BYTES: usize = 256 << 10;
/// How long a rejected upload is still read. A client that is cut off while it sends does not see the response.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(1);

struct Routes(PushReceiver);

#[derive(Deserialize)]
struct Sharing {
    name: String,
    namespaces: Vec<String>,
}

/// Creates the routes. `limit` returns the current limit of a namespace, in bytes.
pub fn routes(images: Arc<PushedImages>, limit: Box<dyn Fn() -> u64 + Send + Sync>) -> Arc<dyn ImageRoutes> {
    Arc::new(Routes(PushReceiver { images, limit, uploads: Default::default() }))
}

#[async_trait]
impl ImageRoutes for Routes {
    async fn serve(&self, namespace: &str, rest: &str, incoming: Incoming) -> Result<Response<Body>, Status> {
        let Incoming { method, query, headers, body, audit, .. } = incoming;
        if query.has("dryRun") {
            return Err(Status::bad_request("pushed images do not support dryRun"));
        }
        let document = match (method.as_str(), rest, rest.strip_prefix("/blobs/")) {
            ("GET", "", _) => self.list(namespace).await?,
            ("GET", _, Some(digest)) => return self.download(namespace, digest).await,
            ("PUT", _, Some(digest)) => self.upload(namespace, digest, &headers, body).await?,
            ("POST", "/check", _) => {
                let push: PushBody = read_json(body).await?;
                let missing = self.0.check(namespace, &push).await?;
                json!({ "missing": missing })
            }
            ("POST", "", _) => {
                let push: PushBody = read_json(body).await?;
                let image = self.0.commit(namespace, &push).await?;
                let reference = image.reference(namespace, push.tag.as_deref());
                let digest = &image.manifest.digest;
                let pinned = if push.tag.is_some() { format!("{reference}@{digest}") } else { reference.clone() };
                audit.annotations().add(AUDIT_IMAGE, pinned);
                json!({ "reference": reference, "digest": digest, "nodes": image.nodes })
            }
            ("DELETE", "", _) => {
                let name = query.get("name").ok_or_else(|| Status::bad_request("the parameter `name` is required"))?;
                self.untag(namespace, name, query.get("tag").unwrap_or("latest")).await?
            }
            ("PUT", "/sharing", _) => {
                let sharing: Sharing = read_json(body).await?;
                self.0.update(namespace, &|catalog: &mut ImageCatalog| sharing.apply(catalog)).await?;
                audit.annotations().add(AUDIT_IMAGE, format!("{PREFIX}{namespace}/{}", sharing.name));
                audit.annotations().add(AUDIT_SHARED_WITH, sharing.namespaces.join(","));
                json!({})
            }
            (_, "" | "/check" | "/sharing", _) | (_, _, Some(_)) => {
                return Err(Status::new(
                    Reason::MethodNotAllowed,
                    "the server does not allow this method on this path",
                ));
            }
            _ => return Err(Status::no_such_path()),
        };
        Ok(json_response(&document))
    }
}

impl Routes {
    /// Lists all namespaces if `namespace` is empty.
    async fn list(&self, namespace: &str) -> Result<Value, Status> {
        let store = &self.0.images.store;
        store.refresh().await.map_err(|error| shoal_registry::store_failure(&error))?;
        let mut catalogs = if namespace.is_empty() {
            StoredCatalog::all(store)?
        } else {
            vec![StoredCatalog::read(store, namespace)?]
        };
        catalogs.retain(|stored| stored.is_current(store));
        let items: Vec<Value> = catalogs.iter().flat_map(|stored| list_items(&stored.catalog)).collect();
        let used: u64 = catalogs.iter().map(|stored| stored.catalog.used_bytes()).sum();
        let limit = (self.0.limit)();
        Ok(json!({ "items": items, "used": used, "limit": limit }))
    }

    async fn upload(&self, namespace: &str, digest: &str, headers: &HeaderMap, body: Body) -> Result<Value, Status> {
        let size = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
        let size = size.ok_or_else(|| Status::bad_request("the upload of a blob needs a Content-Length header"))?;
        let blob = BlobRef { digest: digest.to_owned(), size };
        let mut source = StreamReader::new(body.into_data_stream());
        let result = self.0.upload(namespace, &blob, &mut source).await;
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, tokio::io::copy_buf(&mut source, &mut tokio::io::sink())).await;
        result.map(|()| json!(blob))
    }

    async fn download(&self, namespace: &str, digest: &str) -> Result<Response<Body>, Status> {
        let images = &self.0.images;
        images.catch_up().await;
        let catalog = StoredCatalog::read(&images.store, namespace)?.catalog;
        let size = catalog.blob_sizes().remove(digest).ok_or_else(|| Status::not_found("", "blobs", digest))?;
        let blob = BlobRef { digest: digest.to_owned(), size };
        let mut holders = Vec::new();
        for image in catalog.images.iter().filter(|image| image.blobs().contains(&blob)) {
            holders.retain(|node| !image.nodes.contains(node));
            holders.extend_from_slice(&image.nodes);
        }
        images.fetch(&catalog.owner, slice::from_ref(&blob), &holders).await?;
        let file = images.blobs.read(&catalog.owner, digest).await.map_err(|error| images.disk_failure(&error))?;
        Ok(blob_response(size, body::stream(ReaderStream::with_capacity(file, DOWNLOAD_CHUNK_BYTES))))
    }

    async fn untag(&self, namespace: &str, name: &str, tag: &str) -> Result<Value, Status> {
        let now = self.0.images.world.clock.now();
        let untag = |catalog: &mut ImageCatalog| {
            if catalog.untag(name, tag, now) { Ok(()) } else { Err(not_found(namespace, &format!("{name}:{tag}"))) }
        };
        let catalog = self.0.update(namespace, &untag).await?;
        let removed = Some(PushedReference { namespace, name, tag, digest: None });
        let snapshot = self.0.images.cache.snapshot();
        let pods = snapshot.list(id::PODS, Some(namespace)).filter(|pod| !pod.is_ended_pod());
        let users =
            pods.filter(|pod| pod_references(pod).iter().any(|text| PushedReference::parse(text) == removed)).count();
        let mut warnings = Vec::new();
        if users > 0 {
            warnings
                .push(format!("{name}:{tag} is used by {users} pod(s); they keep running, but new pods cannot start"));
        }
        if catalog.sharing.contains_key(name) {
            warnings.push(format!("{name} is shared; pods of other namespaces may still use this tag"));
        }
        Ok(json!({ "warnings": warnings }))
    }
}

impl Sharing {
    fn apply(&self, catalog: &mut ImageCatalog) -> Result<(), Status> {
        if !catalog.images.iter().any(|image| image.name == self.name) {
            return Err(not_found(&catalog.owner.namespace, &self.name));
        }
        if let Some(invalid) = self.namespaces.iter().find(|name| *name != ALL_NAMESPACES && !is_namespace_name(name)) {
            return Err(Status::bad_request(format!("invalid namespace name \"{invalid:.80}\"")));
        }
        if self.namespaces.len() > MAX_SHARED_WITH {
            let message = format!("an image can be shared with at most {MAX_SHARED_WITH} namespaces, or with all");
            return Err(Status::bad_request(message));
        }
        if self.namespaces.is_empty() {
            catalog.sharing.remove(&self.name);
            return Ok(());
        }
        catalog.sharing.insert(self.name.clone(), self.namespaces.clone());
        check_catalog_size(catalog)
    }
}

/// One item for each tag, and for each image without a tag.
fn list_items(catalog: &ImageCatalog) -> Vec<Value> {
    let namespace = &catalog.owner.namespace;
    let mut items = Vec::new();
    for image in &catalog.images {
        let size = total_bytes(&image.blobs());
        for tag in image.tags.iter().map(|tag| Some(tag.as_str())).chain(image.tags.is_empty().then_some(None)) {
            items.push(json!({
                "namespace": namespace,
                "name": image.name,
                "tag": tag,
                "reference": image.reference(namespace, tag),
                "digest": image.manifest.digest,
                "size": size,
                "architecture": image.architecture,
                "pushed": image.pushed.rfc3339(),
                "nodes": image.nodes,
                "sharedWith": catalog.sharing.get(&image.name).cloned().unwrap_or_default(),
            }));
        }
    }
    items
}

async fn read_json<T: DeserializeOwned>(body: Body) -> Result<T, Status> {
    let bytes = body::read(body).await?;
    json_text::read(&bytes).map_err(|error| Status::bad_request(format!("failed to decode the request: {error}")))
}

fn is_namespace_name(name: &str) -> bool {
    (1..=63).contains(&name.len()) && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

fn not_found(namespace: &str, name: &str) -> Status {
    Status::new(Reason::NotFound, format!("the pushed image {PREFIX}{namespace}/{name:.400} was not found"))
}
