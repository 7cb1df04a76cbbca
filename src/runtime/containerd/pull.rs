//! Pulls an image into containerd. Only missing layers are downloaded, and each is unpacked while later ones arrive.

use std::collections::HashMap;
use std::path::Path;

use containerd_client::services::v1::{Info, InfoRequest, UpdateRequest};
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::sync::mpsc;

use super::api::{Api, Lease, found, leased, system};
use super::content::{self, ImageContent, Layer};
use crate::images::blob::Blob;
use crate::images::digest::{Digest, LayerId};
use crate::images::reference::normalize;
use crate::images::registry::Remote;
use crate::{Error, Image};

/// Layers of one image that are downloaded at the same time.
const LAYERS_AT_ONCE: usize = 3;

/// Pulls `remote` under the name `reference`. Downloads pass through `scratch`.
pub(super) async fn take(api: &Api, reference: &str, remote: Remote, scratch: &Path) -> Result<Image, Error> {
    let lease = api.lease().await?;
    let taken = take_leased(api, reference, remote, scratch, &lease).await;
    api.release(lease).await;
    taken
}

async fn take_leased(
    api: &Api,
    reference: &str,
    remote: Remote,
    scratch: &Path,
    lease: &Lease,
) -> Result<Image, Error> {
    let (sender, receiver) = mpsc::channel(remote.layers.len().max(1));
    let download = async {
        let sender = sender;
        // A repeated layer is obtained once.
        let first_use = |number: &usize| remote.first_occurrence(*number) == *number;
        let numbers = (0..remote.layers.len()).filter(first_use);
        let downloads: Vec<_> = numbers.map(|number| obtain(api, &remote, number, scratch, lease).boxed()).collect();
        let mut downloads = stream::iter(downloads).buffered(LAYERS_AT_ONCE);
        while let Some(layer) = downloads.next().await {
            // The receiver is dropped only after an error, which ends this future too.
            let _ = sender.send(layer?).await;
        }
        Ok(())
    };
    let ((), layers) = tokio::try_join!(download, unpack_all(api, &remote, receiver, lease))?;
    let image = ImageContent {
        names: vec![normalize(reference)?],
        repository_digest: Some(remote.repository_digest()),
        manifest: remote.manifest,
        config: remote.config,
        configuration: remote.configuration,
        layers,
    };
    content::register(api, &image, lease).await
}

/// Unpacks the layers in order as they arrive, and labels each with the registry that delivered it.
async fn unpack_all(
    api: &Api,
    remote: &Remote,
    mut arriving: mpsc::Receiver<Layer>,
    lease: &Lease,
) -> Result<Vec<Layer>, Error> {
    let mut layers: Vec<Layer> = Vec::new();
    let mut parent = String::new();
    for (number, snapshot) in content::snapshots(&remote.configuration.layers).into_iter().enumerate() {
        let layer = match layers.get(remote.first_occurrence(number)) {
            Some(repeated) => repeated.clone(),
            None => arriving.recv().await.ok_or_else(|| Error::System(format!("layer {number} was not downloaded")))?,
        };
        content::unpack(api, &layer, &snapshot, &parent, lease).await?;
        if let Some(Blob::File(path)) = &layer.blob {
            label_delivered(api, remote, &layer, lease).await?;
            let _ = tokio::fs::remove_file(path).await;
        }
        layers.push(Layer { blob: None, ..layer });
        parent = snapshot;
    }
    Ok(layers)
}

/// Makes sure that the content store has the blob of layer `number`.
async fn obtain(api: &Api, remote: &Remote, number: usize, scratch: &Path, lease: &Lease) -> Result<Layer, Error> {
    let (id, blob) = remote.layers.get(number).ok_or_else(|| Error::System(format!("layer {number} not found")))?;
    // Naming a digest must not give access to another tenant's layer. A blob is reused only if this registry has
    // delivered it before, and offers it to the current credentials.
    if let Some(layer) = delivered(api, remote, *id, blob.digest, lease).await?
        && remote.offers(blob).await
    {
        return Ok(layer);
    }
    let path = scratch.join(number.to_string());
    remote.fetch(&[(number, path.clone())]).await?;
    let layer = Layer::new(*id, blob.digest, Blob::File(path));
    let layer = layer.map_err(|error| super::pods::system("read a layer", &error))?;
    content::write_file(api, &layer, lease).await?;
    Ok(layer)
}

/// The stored blob, if the registry has delivered it as layer `id`. The lease protects it from garbage collection.
async fn delivered(
    api: &Api,
    remote: &Remote,
    id: LayerId,
    blob: Digest,
    lease: &Lease,
) -> Result<Option<Layer>, Error> {
    api.hold_content(lease, &blob.to_string()).await?;
    let request = leased(InfoRequest { digest: blob.to_string() }, lease);
    let info = found(api.content().info(request).await, "look up content")?.and_then(|found| found.into_inner().info);
    Ok(info.and_then(|info| {
        let (verified_id, media_type) = info.labels.get(&delivery_label(remote))?.split_once(' ')?;
        let descriptor = content::descriptor(media_type, &blob, u64::try_from(info.size).ok()?);
        (verified_id == id.to_string()).then_some(Layer { id, descriptor, blob: None })
    }))
}

async fn label_delivered(api: &Api, remote: &Remote, layer: &Layer, lease: &Lease) -> Result<(), Error> {
    let key = delivery_label(remote);
    let update_mask = Some(prost_types::FieldMask { paths: vec![format!("labels.{key}")] });
    let labels = HashMap::from([(key, format!("{} {}", layer.id, layer.descriptor.media_type))]);
    let info = Some(Info { digest: layer.descriptor.digest.clone(), labels, ..Info::default() });
    let updated = api.content().update(leased(UpdateRequest { info, update_mask }, lease)).await;
    updated.map(drop).map_err(|status| system("label a layer", &status))
}

/// The content label whose value is the verified diff ID and the media type of a blob from this registry.
fn delivery_label(remote: &Remote) -> String {
    format!("shoal.local/delivered.{}", remote.registry())
}
