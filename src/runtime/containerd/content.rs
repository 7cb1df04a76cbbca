//! Gives the daemon an image: content, name, and unpacked layers. A lease holds it all together until it is named.

use std::collections::HashMap;
use std::io::{self, Read};

use containerd_client::services::v1::snapshots::{CommitSnapshotRequest, PrepareSnapshotRequest, StatSnapshotRequest};
use containerd_client::services::v1::{
    ApplyRequest, CreateImageRequest, Image as Named, InfoRequest, UpdateImageRequest, WriteAction, WriteContentRequest,
};
use containerd_client::tonic::Code;
use containerd_client::types::{Descriptor, Mount};
use futures::stream;
use serde_json::json;

use super::api::{Api, Lease, SNAPSHOTTER, found, leased, made, system};
use super::images::{self, LABEL_DIGEST, LABEL_ID, LABEL_SIZE, LABEL_SNAPSHOT, LABEL_USER};
use crate::images::blob::Blob;
use crate::images::configuration::Configuration;
use crate::images::digest::{Digest, LayerId};
use crate::images::{archive, layer};
use crate::{Error, Image};
use shoal_world::task::spawn_blocking;

const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";
/// Bytes of one message of content.
const WRITE_BYTES: usize = 1 << 20;

/// An image whose parts are all on this machine.
pub(super) struct ImageContent {
    pub names: Vec<String>,
    pub repository_digest: Option<String>,
    pub manifest: Vec<u8>,
    pub config: Vec<u8>,
    pub configuration: Configuration,
    pub layers: Vec<Layer>,
}

#[derive(Clone)]
pub(super) struct Layer {
    /// What the configuration says that it is.
    pub id: LayerId,
    pub descriptor: Descriptor,
    /// `None` if the blob is in the content store and was verified earlier.
    pub blob: Option<Blob>,
}

impl ImageContent {
    /// An image of an archive. Those of Docker have no manifest that a registry would have: one is written.
    pub(super) fn of_parts(parts: archive::ImageParts) -> io::Result<Self> {
        let archive::ImageParts { references: names, config, configuration, layers } = parts;
        let layer = |(id, blob): (LayerId, Blob)| Layer::new(id, blob.digest()?, blob);
        let layers: Vec<Layer> = layers.into_iter().map(layer).collect::<io::Result<_>>()?;
        let described = |d: &Descriptor| json!({ "mediaType": d.media_type, "digest": d.digest, "size": d.size });
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_TYPE,
            "config": { "mediaType": CONFIG_TYPE, "digest": Digest::of(&config), "size": config.len() },
            "layers": layers.iter().map(|layer| described(&layer.descriptor)).collect::<Vec<_>>(),
        });
        let manifest = manifest.to_string().into_bytes();
        Ok(Self { names, repository_digest: None, manifest, config, configuration, layers })
    }
}

impl Layer {
    /// The kind is told by the file's first bytes: what a manifest says chooses programs that the daemon would run.
    pub(super) fn new(id: LayerId, digest: Digest, blob: Blob) -> io::Result<Self> {
        Ok(Self { id, descriptor: descriptor(blob.media_type()?, &digest, blob.size()?), blob: Some(blob) })
    }

    /// Reads the layer through: whether it is what the configuration says.
    async fn check(&self) -> Result<(), Error> {
        let (id, Some(blob)) = (self.id, self.blob.clone()) else { return Ok(()) };
        let checked = spawn_blocking(move || id.must_be(layer::identify(blob.open()?)?)).await;
        checked.map_err(|error| Error::System(error.to_string()))?.map_err(|error| Error::System(error.to_string()))
    }
}

pub(super) fn descriptor(media_type: &str, digest: &Digest, size: u64) -> Descriptor {
    Descriptor {
        media_type: media_type.to_owned(),
        digest: digest.to_string(),
        size: i64::try_from(size).unwrap_or(i64::MAX),
        ..Descriptor::default()
    }
}

/// Hands an image over: content, layers, then its names.
pub(super) async fn take(api: &Api, parts: &ImageContent) -> Result<Image, Error> {
    let lease = api.lease().await?;
    let taken = take_leased(api, parts, &lease).await;
    api.release(lease).await;
    taken
}

async fn take_leased(api: &Api, parts: &ImageContent, lease: &Lease) -> Result<Image, Error> {
    let mut parent = String::new();
    for (layer, snapshot) in parts.layers.iter().zip(snapshots(&parts.configuration.layers)) {
        write_file(api, layer, lease).await?;
        unpack(api, layer, &snapshot, &parent, lease).await?;
        parent = snapshot;
    }
    register(api, parts, lease).await
}

/// Stores the configuration and the manifest of an image whose layers are unpacked, and names it.
pub(super) async fn register(api: &Api, parts: &ImageContent, lease: &Lease) -> Result<Image, Error> {
    let id = Digest::of(&parts.config);
    let snapshots = snapshots(&parts.configuration.layers);
    let top = snapshots.last().cloned().unwrap_or_default();
    let label = (format!("containerd.io/gc.ref.snapshot.{SNAPSHOTTER}"), top.clone());
    let labels = Some(label).filter(|(_, top)| !top.is_empty()).into_iter().collect();
    write_bytes(api, &parts.config, &id, labels, lease).await?;
    let manifest = Digest::of(&parts.manifest);
    write_bytes(api, &parts.manifest, &manifest, references(parts, &id), lease).await?;
    let labels = image_labels(parts, &id, &top);
    let target = descriptor(MANIFEST_TYPE, &manifest, parts.manifest.len() as u64);
    for name in &parts.names {
        put_name(api, name, &target, &labels).await?;
    }
    let id = id.to_string();
    if parts.names.is_empty() {
        put_name(api, &id, &target, &labels).await?;
    }
    images::find(api, &id)
        .await?
        .ok_or_else(|| Error::System(format!("image {id} was deleted immediately after it was created")))
}

fn image_labels(parts: &ImageContent, id: &Digest, snapshot: &str) -> HashMap<String, String> {
    let size: i64 = parts.layers.iter().map(|layer| layer.descriptor.size).sum();
    let labels = [
        (LABEL_ID, id.to_string()),
        (LABEL_SNAPSHOT, snapshot.to_owned()),
        (LABEL_SIZE, size.to_string()),
        (LABEL_USER, parts.configuration.run.user.clone().unwrap_or_default()),
    ];
    let digest = parts.repository_digest.iter().map(|digest| (LABEL_DIGEST, digest.clone()));
    labels.into_iter().chain(digest).map(|(key, value)| (key.to_owned(), value)).collect()
}

/// What the manifest keeps from being collected.
fn references(parts: &ImageContent, config: &Digest) -> HashMap<String, String> {
    let layers = parts.layers.iter().enumerate();
    layers
        .map(|(n, layer)| (format!("containerd.io/gc.ref.content.l.{n}"), layer.descriptor.digest.clone()))
        .chain([("containerd.io/gc.ref.content.config".to_owned(), config.to_string())])
        .collect()
}

/// Names of the unpacked states, lowest first, by their chain ids: each is the digest of the one below and of its own
/// layer (OCI image specification). The prefix says that the layers were compared with the ids; earlier releases did not.
pub(super) fn snapshots(layers: &[LayerId]) -> Vec<String> {
    let mut below: Option<Digest> = None;
    let mut chain = |layer: &LayerId| {
        let id = below.map_or(layer.0, |below| Digest::of(format!("{below} {layer}").as_bytes()));
        below = Some(id);
        format!("checked-{}", id.hex())
    };
    layers.iter().map(&mut chain).collect()
}

/// Unpacks a layer on top of `parent` as the snapshot `name`, unless that exists.
pub(super) async fn unpack(api: &Api, layer: &Layer, name: &str, parent: &str, lease: &Lease) -> Result<(), Error> {
    api.hold_snapshot(lease, name).await?;
    let stat = StatSnapshotRequest { snapshotter: SNAPSHOTTER.to_owned(), key: name.to_owned() };
    if found(api.snapshots().stat(leased(stat, lease)).await, "look up a layer")?.is_some() {
        // It is there for who has it, not for who names it.
        layer.check().await
    } else {
        unpack_layer(api, layer, name, parent, lease).await
    }
}

async fn unpack_layer(api: &Api, layer: &Layer, name: &str, parent: &str, lease: &Lease) -> Result<(), Error> {
    let key = api.unique("extract");
    let prepare = PrepareSnapshotRequest {
        snapshotter: SNAPSHOTTER.to_owned(),
        key: key.clone(),
        parent: parent.to_owned(),
        labels: HashMap::new(),
    };
    let prepared = api.snapshots().prepare(leased(prepare, lease)).await;
    let mounts = prepared.map_err(|status| system("prepare a layer", &status))?.into_inner().mounts;
    let applied = apply(api, layer, mounts, lease).await;
    if applied.is_err() {
        super::snapshots::remove(api, &key).await?;
        return applied;
    }
    let commit = CommitSnapshotRequest {
        snapshotter: SNAPSHOTTER.to_owned(),
        name: name.to_owned(),
        key,
        labels: HashMap::new(),
    };
    made(api.snapshots().commit(leased(commit, lease)).await, "commit a layer")
}

/// Unpacks a layer, and compares what the daemon found in it with what the configuration says.
async fn apply(api: &Api, layer: &Layer, mounts: Vec<Mount>, lease: &Lease) -> Result<(), Error> {
    let apply = ApplyRequest { diff: Some(layer.descriptor.clone()), mounts, ..ApplyRequest::default() };
    let applied = api.diffs().apply(leased(apply, lease)).await;
    let applied = applied.map_err(|status| system("unpack a layer", &status))?.into_inner().applied;
    let found =
        applied.unwrap_or_default().digest.parse().map_err(|error| Error::System(format!("containerd: {error}")))?;
    layer.id.must_be(LayerId(found)).map_err(|error| Error::System(error.to_string()))
}

async fn put_name(api: &Api, name: &str, target: &Descriptor, labels: &HashMap<String, String>) -> Result<(), Error> {
    let image =
        Some(Named { name: name.to_owned(), labels: labels.clone(), target: Some(target.clone()), ..Named::default() });
    let create = CreateImageRequest { image: image.clone(), ..CreateImageRequest::default() };
    match api.images().create(super::api::request(create)).await {
        Ok(_) => Ok(()),
        Err(status) if status.code() == Code::AlreadyExists => {
            let update = UpdateImageRequest { image, ..UpdateImageRequest::default() };
            let updated = api.images().update(super::api::request(update)).await;
            updated.map(drop).map_err(|status| system("tag an image", &status))
        }
        Err(status) => Err(system("tag an image", &status)),
    }
}

async fn is_here(api: &Api, digest: &str, lease: &Lease) -> Result<bool, Error> {
    let info = InfoRequest { digest: digest.to_owned() };
    Ok(found(api.content().info(leased(info, lease)).await, "look up content")?.is_some())
}

async fn write_bytes(
    api: &Api,
    bytes: &[u8],
    digest: &Digest,
    labels: HashMap<String, String>,
    lease: &Lease,
) -> Result<(), Error> {
    let total = i64::try_from(bytes.len()).unwrap_or(i64::MAX);
    let message = WriteContentRequest {
        action: WriteAction::Commit.into(),
        r#ref: api.unique("write"),
        total,
        expected: digest.to_string(),
        offset: 0,
        data: bytes.to_vec(),
        labels,
    };
    let written = api.content().write(leased(stream::iter([message]), lease)).await;
    finish(written).await
}

pub(super) async fn write_file(api: &Api, layer: &Layer, lease: &Lease) -> Result<(), Error> {
    let digest = layer.descriptor.digest.clone();
    api.hold_content(lease, &digest).await?;
    let (false, Some(blob)) = (is_here(api, &digest, lease).await?, &layer.blob) else { return Ok(()) };
    let file = blob.open().map_err(|error| super::pods::system("read a layer", &error))?;
    let state =
        Upload { file, name: api.unique("write"), digest, total: layer.descriptor.size, offset: 0, ended: false };
    let messages = stream::unfold(state, |mut upload| async move { Some((upload.next()?, upload)) });
    finish(api.content().write(leased(messages, lease)).await).await
}

/// A layer on its way.
struct Upload {
    file: Box<dyn Read + Send>,
    name: String,
    digest: String,
    total: i64,
    offset: i64,
    ended: bool,
}

impl Upload {
    fn next(&mut self) -> Option<WriteContentRequest> {
        if self.ended {
            return None;
        }
        let mut data = Vec::with_capacity(WRITE_BYTES);
        // A file that cannot be read on is short, and its digest is then refused.
        let _ = self.file.by_ref().take(WRITE_BYTES as u64).read_to_end(&mut data);
        let offset = self.offset;
        self.offset += i64::try_from(data.len()).unwrap_or(0);
        self.ended = data.is_empty() || self.offset >= self.total;
        let action = if self.ended { WriteAction::Commit } else { WriteAction::Write };
        Some(WriteContentRequest {
            action: action.into(),
            r#ref: self.name.clone(),
            total: self.total,
            expected: self.digest.clone(),
            offset,
            data,
            labels: HashMap::new(),
        })
    }
}

type Written = Result<
    containerd_client::tonic::Response<
        containerd_client::tonic::Streaming<containerd_client::services::v1::WriteContentResponse>,
    >,
    containerd_client::tonic::Status,
>;

async fn finish(written: Written) -> Result<(), Error> {
    let result = async {
        let mut answers = written?.into_inner();
        while answers.message().await?.is_some() {}
        Ok(())
    };
    made(result.await, "write content")
}
