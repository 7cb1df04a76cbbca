//! Installs pushed images in the container runtime.
//!
//! The runtime knows such an image only as `shoal.local/NAMESPACE/NAME:pushed-HEX`, with the digest of its manifest. The
//! name proves that the runtime has verified the layers of that manifest; the image ID does not, because any user can
//! push a copy of another image's configuration. Tags never reach the runtime, so a push replaces no imported image.

use std::io;
use std::path::PathBuf;

use async_trait::async_trait;

use crate::pushed_images::PushedImages;
use shoal_procedure::image_catalog::{BlobRef, PREFIX, PushedReference, ResolvedImage};
use shoal_runtime::images::Digest;
use shoal_runtime::images::archive::ImageParts;
use shoal_runtime::images::blob::Blob;
use shoal_runtime::images::configuration::Configuration;
use shoal_runtime::{ContainerRuntime, Error, Image};
use shoal_world::task::spawn_blocking;

const TAG_PREFIX: &str = "pushed-";

/// The cluster's pushed images, as the agent needs them.
#[async_trait]
pub trait PushedSource: Send + Sync {
    /// Returns `None` if `reference` names no image that pods of `namespace` may run.
    async fn look_up(&self, namespace: &str, reference: &str) -> Result<Option<ResolvedImage>, Error>;

    /// Fetches the blobs that this node lacks.
    async fn download(&self, resolved: &ResolvedImage) -> Result<ImageParts, Error>;

    /// Removes this node's damaged blobs of an image. Returns whether there were any.
    async fn discard_damaged(&self, resolved: &ResolvedImage) -> bool;
}

#[async_trait]
impl PushedSource for PushedImages {
    async fn look_up(&self, namespace: &str, reference: &str) -> Result<Option<ResolvedImage>, Error> {
        self.resolve(namespace, reference).await.map_err(|status| Error::System(status.message.clone()))
    }

    async fn download(&self, resolved: &ResolvedImage) -> Result<ImageParts, Error> {
        let ResolvedImage { owner, image } = resolved;
        self.fetch(owner, &image.blobs(), &image.nodes)
            .await
            .map_err(|status| Error::System(status.message.clone()))?;
        let parts = read_parts(resolved, |blob| self.blobs.path(owner, &blob.digest)).await;
        parts.map_err(|error| Error::System(format!("failed to read the image: {error}")))
    }

    async fn discard_damaged(&self, resolved: &ResolvedImage) -> bool {
        let store = self.blobs.clone();
        let ResolvedImage { owner, image } = resolved.clone();
        let is_damaged = move |blob: &BlobRef| {
            store.path(&owner, &blob.digest).is_ok_and(|path| path.exists())
                && matches!(store.verify(&owner, &blob.digest), Ok(false))
        };
        spawn_blocking(move || image.blobs().into_iter().filter(is_damaged).count()).await.is_ok_and(|count| count > 0)
    }
}

/// Downloads and imports an image. Every runtime checks each layer against its diff ID, even if it has that layer.
pub async fn install(
    source: &dyn PushedSource,
    runtime: &dyn ContainerRuntime,
    resolved: &ResolvedImage,
) -> Result<Image, Error> {
    let attempt = || async move { runtime.import_parts(source.download(resolved).await?).await };
    let result = attempt().await;
    if result.is_err() && source.discard_damaged(resolved).await { attempt().await } else { result }
}

/// The name of an image in the runtime.
pub fn runtime_name(ResolvedImage { owner, image }: &ResolvedImage) -> String {
    let hex = image.manifest.digest.trim_start_matches("sha256:");
    image.reference(&owner.namespace, Some(&format!("{TAG_PREFIX}{hex}")))
}

/// The reference by digest that a [`runtime_name`] stands for; `None` for any other name.
pub fn digest_reference(runtime_name: &str) -> Option<String> {
    let PushedReference { namespace, name, tag, .. } = PushedReference::parse(runtime_name)?;
    let digest: Digest = format!("sha256:{}", tag.strip_prefix(TAG_PREFIX)?).parse().ok()?;
    Some(format!("{PREFIX}{namespace}/{name}@{digest}"))
}

/// Whether all names of the image come from pushes.
pub fn is_only_pushed(image: &Image) -> bool {
    !image.references.is_empty() && image.references.iter().all(|name| digest_reference(name).is_some())
}

async fn read_parts(
    resolved: &ResolvedImage,
    path: impl Fn(&BlobRef) -> io::Result<PathBuf>,
) -> io::Result<ImageParts> {
    let config = tokio::fs::read(path(&resolved.image.config)?).await?;
    if Digest::of(&config).to_string() != resolved.image.config.digest {
        return Err(io::Error::other("its configuration does not match its digest"));
    }
    let configuration = Configuration::read(&config).map_err(io::Error::other)?;
    let blobs =
        resolved.image.layers.iter().map(|layer| path(layer).map(Blob::File)).collect::<io::Result<Vec<_>>>()?;
    let layers = configuration.pair(blobs).map_err(io::Error::other)?;
    Ok(ImageParts { references: vec![runtime_name(resolved)], config, configuration, layers })
}
