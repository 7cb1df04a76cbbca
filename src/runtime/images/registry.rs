//! Pulls from OCI registries: resolves an image through its mirrors, then downloads and verifies its blobs.
//!
//! `settings` and `k3s` describe the endpoints; `registries` holds a node's state and `session` that of one pull.
//! `docker_config` and `provider` supply credentials. `client` sends the requests, with `auth`, `tls` and `transfer`.

mod auth;
mod client;
mod docker_config;
mod failure;
mod k3s;
mod node_credentials;
mod provider;
mod registries;
mod session;
mod settings;
mod tls;
mod transfer;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;
use tokio::io::{AsyncWrite, BufWriter};
use tokio::time::sleep;

use super::configuration::{Configuration, DEPTH, DOCUMENT_BYTES, Descriptor, Manifest, for_this_machine};
use super::digest::{Digest, LayerId};
use super::layer::LAYER_BYTES;
use super::reference::Reference;
use crate::{Error, Image, PullAuth};
use client::RegistryClient;
pub use docker_config::DockerConfig;
use failure::PullFailure;
pub use registries::Registries;
use session::PullSession;
use settings::Endpoint;
pub use settings::{ANY_REGISTRY, MirrorUrl, Password, RegistryHost, RegistrySettings, Rewrite, registry_name};
use transfer::{PROGRESS_BYTES, Transfer};

/// Layers of one image that are fetched at the same time.
const LAYERS_AT_ONCE: usize = 3;
/// Times that the transfer of one blob may break off, and the wait until it goes on.
const MAX_BREAKS: u32 = 20;
const AFTER_BREAK: Duration = Duration::from_secs(1);
/// Consecutive attempts to resume a blob that may fail without receiving anything.
const MAX_FAILED_RESUMES: u32 = 8;
/// Size of the writes to a layer's file.
const WRITE_BUFFER_BYTES: usize = 1 << 20;
/// Manifests that are understood.
const MANIFESTS: &str = "application/vnd.oci.image.manifest.v1+json, application/vnd.oci.image.index.v1+json, \
                         application/vnd.docker.distribution.manifest.v2+json, \
                         application/vnd.docker.distribution.manifest.list.v2+json";
/// Blobs are bytes.
const BLOBS: &str = "*/*";

/// The result of resolving a reference.
pub enum Resolution {
    /// The local image is current, and the registry grants access to it.
    Unchanged(Image),
    /// The image has to be pulled.
    Remote(Remote),
}

/// An image that a registry has, resolved for this machine; its layers are yet to be fetched.
pub struct Remote {
    client: RegistryClient,
    /// The endpoints after the client's. They are tried for blobs that it does not deliver.
    fallbacks: Vec<Endpoint>,
    name: Reference,
    /// The manifest as it came.
    pub manifest: Vec<u8>,
    /// The configuration as it came.
    pub config: Vec<u8>,
    /// The configuration.
    pub configuration: Configuration,
    /// Its layers, lowest first, and what the registry has for each.
    pub layers: Vec<(LayerId, Descriptor)>,
    /// Digest of what the name means: the index's, where there is one.
    digest: Digest,
}

impl Registries {
    /// Whether the registry of `reference` has a mirror or settings of its own.
    pub async fn is_configured(self: &Arc<Self>, reference: &str) -> bool {
        let Ok(name) = Reference::parse(reference) else { return false };
        let registries = Arc::clone(self);
        let read = move || registries.load().settings.configures(&name.registry);
        shoal_world::task::spawn_blocking(read).await.unwrap_or(true)
    }

    /// Resolves `reference` at its mirrors, then at its registry. `local` is the image that has this name on the node.
    ///
    /// # Errors
    /// [`Error::Pull`] with the cause for each endpoint, if none has an image that can run here.
    pub fn resolve<'a>(
        self: &'a Arc<Self>,
        reference: &'a str,
        auth: Option<&'a PullAuth>,
        local: Option<Image>,
    ) -> BoxFuture<'a, Result<Resolution, Error>> {
        async move {
            let name = Reference::parse(reference)?;
            let failed = |reason| Error::Pull { reference: reference.to_owned(), reason };
            let session = PullSession::start(self, reference, auth).await.map_err(|error| failed(error.to_string()))?;
            let endpoints = session.config.settings.endpoints(&name);
            let mut attempts = Attempts::new(&session, &endpoints);
            while let Some(client) = attempts.next().await {
                match Remote::resolve(client, attempts.remaining, &name, local.as_ref()).await {
                    Ok(resolution) => return Ok(resolution),
                    Err(failure) => attempts.failed(failure),
                }
            }
            Err(failed(attempts.reason(&name)))
        }
        .boxed()
    }
}

impl Remote {
    async fn resolve(
        client: RegistryClient,
        fallbacks: &[Endpoint],
        name: &Reference,
        local: Option<&Image>,
    ) -> Result<Resolution, PullFailure> {
        let unchanged = |digest: Digest| {
            let wanted = format!("{}@{digest}", name.name());
            local.filter(|image| image.digests.contains(&wanted)).cloned().map(Resolution::Unchanged)
        };
        let target = name.digest.map_or_else(|| name.tag.clone().unwrap_or_default(), |digest| digest.to_string());
        let announced = head(&client, &target).await?.map(|announced| name.digest.unwrap_or(announced));
        if let Some(unchanged) = announced.and_then(unchanged) {
            return Ok(unchanged);
        }
        let (mut bytes, mut found) = manifest(&client, &target, name.digest).await?;
        let digest = Digest::of(&bytes);
        if let Some(unchanged) = unchanged(digest) {
            return Ok(unchanged);
        }
        for _ in 0..DEPTH {
            match found {
                Manifest::Index(index) => {
                    let entry = for_this_machine(&index)?.digest;
                    (bytes, found) = manifest(&client, &entry.to_string(), Some(entry)).await?;
                }
                Manifest::Image { config: descriptor, layers } => {
                    let mut config = Vec::new();
                    blob(&client, &descriptor, DOCUMENT_BYTES, &mut config).await?;
                    let configuration = Configuration::read(&config)?;
                    let layers = configuration.pair(layers)?;
                    let (name, fallbacks) = (name.clone(), fallbacks.to_vec());
                    let remote =
                        Self { client, fallbacks, name, manifest: bytes, config, configuration, layers, digest };
                    return Ok(Resolution::Remote(remote));
                }
            }
        }
        Err(PullFailure::Nested)
    }

    /// The registry's name, `host:port` or `docker.io`.
    pub fn registry(&self) -> &str {
        &self.name.registry
    }

    /// `repository@sha256:...`.
    pub fn repository_digest(&self) -> String {
        format!("{}@{}", self.name.name(), self.digest)
    }

    /// The number of the first layer with the same blob and the same diff ID as layer `number`.
    pub fn first_occurrence(&self, number: usize) -> usize {
        let Some((id, blob)) = self.layers.get(number) else { return number };
        self.layers.iter().position(|(other_id, other)| other_id == id && other.digest == blob.digest).unwrap_or(number)
    }

    /// Whether the registry would give this blob out of this repository to these credentials.
    pub async fn offers(&self, blob: &Descriptor) -> bool {
        self.client.request(Method::HEAD, &format!("blobs/{}", blob.digest), BLOBS, 0).boxed().await.is_ok()
    }

    /// Fetches the layers whose numbers are in `wanted` (number, file to write), a few at the same time, and checks
    /// their digests.
    pub async fn fetch(&self, wanted: &[(usize, PathBuf)]) -> Result<(), Error> {
        let fetches: Vec<_> = wanted.iter().map(|(number, path)| self.fetch_layer(*number, path).boxed()).collect();
        stream::iter(fetches).buffer_unordered(LAYERS_AT_ONCE).try_collect().await
    }

    async fn fetch_layer(&self, number: usize, path: &Path) -> Result<(), Error> {
        let Some((_, layer)) = self.layers.get(number) else { return Ok(()) };
        self.client.session.acquire_slot().await;
        let Err(failure) = download(&self.client, layer, path).await else { return Ok(()) };
        let fallbacks = if matches!(failure, PullFailure::Disk(_)) { &[] } else { self.fallbacks.as_slice() };
        let mut attempts = Attempts::new(&self.client.session, fallbacks);
        attempts.failures.push((&self.client.endpoint, failure));
        while let Some(client) = attempts.next().await {
            match download(&client, layer, path).await {
                Ok(()) => return Ok(()),
                Err(failure) => attempts.failed(failure),
            }
        }
        let reason = attempts.reason(&format!("layer {}", layer.digest));
        Err(Error::Pull { reference: self.name.to_string(), reason })
    }
}

/// Iterates over endpoints, and over the credentials of each, and collects the failures.
struct Attempts<'a> {
    session: &'a Arc<PullSession>,
    current: Option<&'a Endpoint>,
    /// The untried credentials of the current endpoint.
    credentials: std::vec::IntoIter<Option<PullAuth>>,
    remaining: &'a [Endpoint],
    /// One failure for each endpoint.
    failures: Vec<(&'a Endpoint, PullFailure)>,
}

impl<'a> Attempts<'a> {
    fn new(session: &'a Arc<PullSession>, endpoints: &'a [Endpoint]) -> Self {
        Self { session, current: None, credentials: Vec::new().into_iter(), remaining: endpoints, failures: Vec::new() }
    }

    async fn next(&mut self) -> Option<RegistryClient> {
        if self.credentials.as_slice().is_empty() {
            let (endpoint, remaining) = self.remaining.split_first()?;
            (self.current, self.remaining) = (Some(endpoint), remaining);
            self.credentials = self.session.credentials(endpoint).await.into_iter();
        }
        Some(RegistryClient::new(self.session, self.current?, self.credentials.next()?, self.remaining.is_empty()))
    }

    fn failed(&mut self, failure: PullFailure) {
        let Some(endpoint) = self.current else { return };
        if !failure.depends_on_credentials() {
            self.credentials = Vec::new().into_iter();
        }
        if endpoint.mirror_of.is_some() && !matches!(failure, PullFailure::NotFound | PullFailure::Denied(_)) {
            tracing::warn!(mirror = endpoint.host, error = %failure, "registry mirror failed");
        }
        // "Denied" says the least: a "not found" for valid credentials is not replaced by it.
        match self.failures.last_mut().filter(|(known, _)| *known == endpoint) {
            Some((_, known @ PullFailure::Denied(_))) => *known = failure,
            Some(_) => {}
            None => self.failures.push((endpoint, failure)),
        }
    }

    /// The failure of the last endpoint first, then those of the mirrors before it.
    fn reason(&self, wanted: &dyn std::fmt::Display) -> String {
        let describe = |(endpoint, failure): &(&Endpoint, PullFailure)| match (&endpoint.mirror_of, failure) {
            (Some(_), _) => format!("mirror {}: {failure}", endpoint.host),
            (None, PullFailure::NotFound) => format!("{wanted}: not found"),
            (None, _) => failure.to_string(),
        };
        self.failures.iter().rev().map(describe).collect::<Vec<_>>().join("; ") + &self.session.problems()
    }
}

/// The digest that the registry announces for a tag or digest. Unlike a GET, this does not count against pull limits.
/// Returns `None` if a GET has to tell: the header is missing, HEAD is not supported, or the error has a body to read.
async fn head(client: &RegistryClient, target: &str) -> Result<Option<Digest>, PullFailure> {
    match client.request(Method::HEAD, &format!("manifests/{target}"), MANIFESTS, 0).await {
        Ok(response) => {
            let header = response.headers().get("docker-content-digest");
            Ok(header.and_then(|digest| digest.to_str().ok()?.parse().ok()))
        }
        Err(PullFailure::Status(..)) => Ok(None),
        Err(PullFailure::Denied(detail)) if !detail.is_empty() => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Downloads and parses a manifest or an index.
async fn manifest(
    client: &RegistryClient,
    target: &str,
    expected: Option<Digest>,
) -> Result<(Vec<u8>, Manifest), PullFailure> {
    let response = client.request(Method::GET, &format!("manifests/{target}"), MANIFESTS, 0).await?;
    let content_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let is_html = content_type.is_some_and(|content_type| content_type.starts_with("text/html"));
    let bytes = transfer::body(&client.session, response, DOCUMENT_BYTES).await?;
    match Manifest::read(&bytes) {
        Err(_) if is_html => {
            Err(PullFailure::Protocol("the server sent an HTML page instead of a manifest".to_owned()))
        }
        _ if expected.is_some_and(|expected| expected != Digest::of(&bytes)) => Err(PullFailure::Damaged),
        Err(error) => Err(PullFailure::Protocol(format!("the registry sent an invalid manifest: {error}"))),
        Ok(manifest) => Ok((bytes, manifest)),
    }
}

async fn download(client: &RegistryClient, layer: &Descriptor, path: &Path) -> Result<(), PullFailure> {
    let file = tokio::fs::File::create(path).await?;
    blob(client, layer, LAYER_BYTES, &mut BufWriter::with_capacity(WRITE_BUFFER_BYTES, file)).await
}

/// Writes a blob of at most `limit` bytes to `out` and verifies its digest. An interrupted transfer is resumed.
async fn blob(
    client: &RegistryClient,
    blob: &Descriptor,
    limit: u64,
    out: &mut (impl AsyncWrite + Unpin),
) -> Result<(), PullFailure> {
    let path = format!("blobs/{}", blob.digest);
    let mut transfer = Transfer::new(blob.size.unwrap_or(limit).min(limit));
    transfer.report_to(&client.session.progress, blob.size.unwrap_or(0));
    let (mut breaks, mut failed_resumes) = (0, 0);
    loop {
        let offset = transfer.bytes;
        let result = match client.request(Method::GET, &path, BLOBS, offset).await {
            Ok(response) => transfer.receive(&client.session, response, out).await,
            Err(failure) => Err(failure),
        };
        let Err(failure) = result else { break };
        failed_resumes = if transfer.bytes > offset { 0 } else { failed_resumes + 1 };
        let resumable = match failure {
            PullFailure::Stalled { .. } => transfer.bytes - offset >= PROGRESS_BYTES,
            PullFailure::Connect(_) => transfer.bytes > 0,
            PullFailure::Transport(_) => transfer.bytes > 0 || breaks == 0,
            _ => false,
        };
        if !resumable || breaks == MAX_BREAKS || failed_resumes > MAX_FAILED_RESUMES {
            return Err(failure);
        }
        breaks += 1;
        client.session.idle(sleep(AFTER_BREAK)).await;
    }
    if transfer.digest() == blob.digest { Ok(()) } else { Err(PullFailure::Damaged) }
}

#[cfg(test)]
mod tests;
