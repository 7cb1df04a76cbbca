//! Serves pushed images to other nodes. A replica may read every blob, and a worker those of its own pods.

use std::io;
use std::slice;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Semaphore;

use super::node::PushedImages;
use super::record::StoredCatalog;
use super::wire::{self, BlobHeader, ClaimBlobs, ResolveImage};
use shoal_kube::object::Object;
use shoal_mesh::address::Rejection;
use shoal_mesh::fabric::Duplex;
use shoal_mesh::router::{Handler, Protocol as _, Stream, Streams};
use shoal_mesh::sender::Senders;
use shoal_model::{NodeId, json_text};
use shoal_plan::pod::static_pod::MIRROR;
use shoal_plan::select;
use shoal_plan::storage::{moves, volumes};
use shoal_procedure::image_catalog::{BlobRef, ImageOwner, PREFIX, PushedReference, ResolvedImage};
use shoal_procedure::volume_move::record::MoveRecord;

/// The number of blobs that a node sends to workers at once. Further requests wait.
const MAX_SENT_TO_WORKERS: usize = 16;

#[derive(Clone)]
struct BlobStreams {
    images: Arc<PushedImages>,
    /// Whether callers write blobs. Otherwise they read them.
    is_write: bool,
    slots: Arc<Semaphore>,
}

struct BlobStream {
    server: BlobStreams,
    from: NodeId,
    header: BlobHeader,
}

/// Exports the calls and streams on the mesh.
pub fn export(images: &Arc<PushedImages>) {
    let exports = images.mesh.exports();
    exports.serve::<ClaimBlobs>(ClaimBlobs::ACTOR, images.clone());
    exports.serve::<ResolveImage>(ResolveImage::ACTOR, images.clone());
    let slots = Arc::new(Semaphore::new(MAX_SENT_TO_WORKERS));
    for (actor, senders) in [(wire::READ, Senders::Members), (wire::WRITE, Senders::Voters)] {
        let streams = BlobStreams { images: images.clone(), is_write: actor == wire::WRITE, slots: slots.clone() };
        exports.serve_streams(actor, wire::STREAM_VERSION..=wire::STREAM_VERSION, senders, Arc::new(streams));
    }
}

/// The images in a pod's spec, if any can be a pushed image.
pub(super) fn pod_references(pod: &Object) -> Vec<String> {
    let Some(Ok(pod)) = pod.mentions(PREFIX).then(|| pod.value()) else { return Vec::new() };
    let mut references = Vec::new();
    for (list, field) in [
        ("/spec/containers", "/image"),
        ("/spec/initContainers", "/image"),
        ("/spec/ephemeralContainers", "/image"),
        ("/spec/volumes", "/image/reference"),
    ] {
        let items = pod.pointer(list).and_then(Value::as_array).into_iter().flatten();
        references.extend(items.filter_map(|item| item.pointer(field)?.as_str()).map(str::to_owned));
    }
    references
}

#[async_trait]
impl Handler<ClaimBlobs> for PushedImages {
    async fn handle(&self, _: &NodeId, request: (ImageOwner, Vec<BlobRef>)) -> Result<Vec<BlobRef>, Rejection> {
        let (owner, blobs) = request;
        self.blobs.claim(&owner, &blobs).await.map_err(|error| Rejection::Failed(error.to_string()))
    }
}

#[async_trait]
impl Handler<ResolveImage> for PushedImages {
    async fn handle(&self, _: &NodeId, request: (String, String)) -> Result<Option<ResolvedImage>, Rejection> {
        let (pod_namespace, reference) = request;
        if !self.has_catalogs() {
            return Err(Rejection::Failed("the node has no replica".to_owned()));
        }
        self.resolve(&pod_namespace, &reference).await.map_err(|status| Rejection::Failed(status.message))
    }
}

#[async_trait]
impl Streams for BlobStreams {
    async fn open(&self, from: &NodeId, _: u16, header: Bytes) -> Result<Box<dyn Stream>, Rejection> {
        let header: BlobHeader =
            json_text::read(&header).map_err(|error| Rejection::UnknownMessage(error.to_string()))?;
        Ok(Box::new(BlobStream { server: self.clone(), from: from.clone(), header }))
    }
}

#[async_trait]
impl Stream for BlobStream {
    async fn serve(self: Box<Self>, duplex: Duplex) {
        let result = if self.server.is_write { self.receive(duplex).await } else { self.send(duplex).await };
        if let Err(error) = result {
            tracing::debug!(%error, node = %self.from, "the transfer of a blob failed");
        }
    }
}

impl BlobStream {
    async fn receive(&self, mut duplex: Duplex) -> io::Result<()> {
        let BlobHeader { owner, blob, .. } = &self.header;
        wire::send_outcome(&mut duplex.send, self.server.images.blobs.write(owner, blob, &mut duplex.receive)).await?;
        duplex.send.shutdown().await
    }

    async fn send(&self, mut duplex: Duplex) -> io::Result<()> {
        let BlobHeader { owner, blob, verify } = &self.header;
        let images = &*self.server.images;
        let prepare = async {
            let holders = if images.is_replica(&self.from.0) {
                None
            } else {
                images.catch_up().await;
                Some(authorize_worker(images, &self.from, owner, blob).map_err(io::Error::other)?)
            };
            let slot = if holders.is_some() { self.server.slots.acquire().await.ok() } else { None };
            if *verify {
                images.blobs.discard_if_damaged(owner, &blob.digest).await?;
            }
            // A replica tries the holders itself. Fetching for it could make two replicas wait for each other.
            if let Some(holders) = &holders {
                images.fetch(owner, slice::from_ref(blob), holders).await.map_err(io::Error::other)?;
            }
            let file = images.blobs.read(owner, &blob.digest).await?;
            Ok::<_, io::Error>((file, slot))
        };
        let (file, _slot) = wire::send_outcome(&mut duplex.send, prepare).await?;
        wire::send_file(duplex.send, file).await
    }
}

/// Checks that a pod on `node`, or moving to it, may run an image that contains `blob`. Returns its holders.
fn authorize_worker(
    images: &PushedImages,
    node: &NodeId,
    owner: &ImageOwner,
    blob: &BlobRef,
) -> Result<Vec<String>, Rejection> {
    let stored = StoredCatalog::read(&images.store, &owner.namespace);
    let catalog = stored.map_err(|status| Rejection::Failed(status.message))?.catalog;
    let snapshot = images.cache.snapshot();
    let holders = |namespace: &str, reference: &str| {
        let image = catalog.resolve(namespace, &PushedReference::parse(reference)?)?;
        (catalog.owner == *owner && image.blobs().contains(blob)).then(|| image.nodes.clone())
    };
    // A node writes its mirror pods and the status of its pods itself, so neither grants access.
    for pod in snapshot.pods_on(&node.0).filter(|pod| select::annotation(pod, MIRROR).is_none()) {
        if let Some(nodes) = pod_references(pod).iter().find_map(|reference| holders(&pod.key.namespace, reference)) {
            return Ok(nodes);
        }
    }
    // The target of a volume move gets the images before the pods stop. Only the volume controller writes the record.
    for volume in volumes(&snapshot) {
        if let Some(record) = select::annotation(volume.object, moves::RECORD).and_then(MoveRecord::decode)
            && record.phase.is_active()
            && record.target == *node.0
            && let Some((claim, _)) = &volume.claim
            && let Some(nodes) = record.images.iter().find_map(|image| holders(&claim.namespace, &image.name))
        {
            return Ok(nodes);
        }
    }
    Err(Rejection::Forbidden(format!("no pod that is scheduled to node {node} uses this image")))
}
