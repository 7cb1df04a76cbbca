//! The protocol between the process that owns a repository and a node that works on its volumes.
//!
//! The owner sends one [`VolumeJob`]. The node then sends progress, requests for files and at last its result; the
//! owner replies to each request. A message is a 32-bit length and named MessagePack.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::files::{ByteRange, MAX_FILE_BYTES};
use crate::manifest::{SavedContent, holds_images};
use crate::volume::VolumeKey;
use shoal_model::Timestamp;
use shoal_model::message_pack::decode_named;
use shoal_procedure::copies::NodeCopy;
use shoal_procedure::image_catalog::ImageCatalog;

/// The protocol's version on the mesh. The API's `Upgrade` header names the same version.
pub const JOB_VERSION: u16 = 1;

/// The largest message of a node, except for a file. The longest list the copies of the node's volumes.
const MAX_REPORT_BYTES: u64 = 8 << 20;
/// The first bytes of a [`NodeMessage`] that carries a file.
const WRITE_PREFIX: &[u8] = b"\x81\xa7Request\x81\xa5Write";

/// A connection that carries one job.
pub trait JobStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> JobStream for T {}

/// The work that a node is asked to do.
#[derive(Clone, Serialize, Deserialize)]
pub enum VolumeJob {
    /// Reports the free space, and which of the volumes have data on the node. The volumes have no keys.
    Survey(Vec<JobVolume>),
    /// Saves the volumes as they were at one instant.
    Save { backup_id: String, volumes: Vec<JobVolume> },
    /// Installs a volume's data. Existing data is replaced only with `overwrite`.
    Restore {
        volume: JobVolume,
        content: SavedContent,
        overwrite: bool,
        #[serde(default)]
        options: RestoreOptions,
    },
    /// Reports whether the trash can take the data of all these volumes, which have no keys.
    CheckTrash(Vec<JobVolume>),
    /// Lists all copies of volumes on the node.
    Inventory,
    /// Makes an entry of the node's trash the volume's data.
    Recover { volume: JobVolume, claim: String, entry: i64, accept_data_loss: bool },
    /// Merges these catalogs of one namespace, in order, into its pushed images. The node must be a voter.
    RestoreImages(Vec<ImageCatalog>),
    /// Measures a directory on the node, which an import may read.
    ProbeDirectory(String),
    /// Reports whether the volume's data is an import of the same PersistentVolume that nothing has changed since.
    CheckImported(JobVolume),
    /// Stages and installs data from another cluster. The stream then carries [`shoal_transfer::ImportPacket`]s.
    Import(ImportJob),
    /// Finds out whether the volumes, which have no keys, have changed.
    Scan(Vec<JobVolume>),
    /// Reports on the repository of automatic copies with this name, and lists the copies that may yield to pods.
    Holdings { repository: String, expendable: Vec<String> },
    /// Serves the files of that repository until the stream ends. Pruning may exceed its share of the disk.
    Hold { repository: String, is_pruning: bool },
}

impl VolumeJob {
    /// Whether the job is about pushed images instead of volumes.
    pub fn is_for_images(&self) -> bool {
        match self {
            Self::Save { volumes, .. } => volumes.iter().any(|volume| holds_images(&volume.name)),
            Self::Restore { volume, .. } => holds_images(&volume.name),
            _ => matches!(self, Self::RestoreImages(_)),
        }
    }
}

/// The part of a restore job that older releases neither send nor read.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RestoreOptions {
    /// `NAMESPACE/NAME` of the volume's claim.
    pub claim: String,
    pub saved_at: Option<Timestamp>,
    /// Whether replaced data is deleted if the trash cannot take it.
    pub accepts_loss: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<RestoreMode>,
    /// The node's own repository of automatic copies, which it then reads directly.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_repository: Option<String>,
}

/// The variants of a restore for one claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreMode {
    /// Only prepares [`Self::ReplaceInUse`], while the pods still run.
    Stage,
    /// The node admits no further pod to the volume, and waits until the caller has stopped the others.
    ReplaceInUse,
    /// The volume is on another node, and has this resource version. Data that the node has kept of it is set aside.
    Rescue(String),
}

/// The import of one volume, which has no key.
#[derive(Clone, Serialize, Deserialize)]
pub struct ImportJob {
    pub volume: JobVolume,
    /// `NAMESPACE/NAME` of the volume's claim.
    pub claim: String,
    /// Whether existing data goes to the trash. Otherwise it fails the job, unless it is an unchanged import.
    pub overwrite: bool,
    pub origin: ImportOrigin,
}

/// Where the data of an import comes from.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum ImportOrigin {
    /// The client relays frames.
    Sender { used_bytes: u64 },
    /// An absolute path on the node.
    Directory(String),
}

/// A directory that an import may read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryProbe {
    pub used_bytes: u64,
    /// Whether a copy would share its blocks, and so need almost no space.
    pub can_reflink: bool,
}

/// A volume of a job.
#[derive(Clone, Serialize, Deserialize)]
pub struct JobVolume {
    pub name: String,
    /// The PersistentVolume in JSON. During a restore it may not exist in the cluster yet.
    pub object: Bytes,
    pub key: VolumeKey,
}

/// The result of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobOutcome {
    Surveyed(NodeSurvey),
    /// In the order of the job's volumes.
    Saved(Vec<SavedContent>),
    Restored,
    /// The volume has data, which was left unchanged.
    Kept,
    FitsTrash(bool),
    Inventory(Vec<NodeCopy>),
    /// The text describes what became of the previous data.
    Recovered(String),
    /// Some pushed images could not be saved, for this reason.
    SavedInPart(SavedContent, String),
    /// The new references of the images whose tags were moved back, and the images that no node has.
    ImagesRestored {
        displaced: Vec<String>,
        missing: Vec<String>,
    },
    /// `None` if the directory does not exist.
    Probed(Option<DirectoryProbe>),
    IsUnchangedImport(bool),
    Scanned(VolumeScan),
    /// `None` if the node stores no volume data.
    Holdings(Option<NodeHoldings>),
}

/// The result of [`VolumeJob::Scan`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeScan {
    /// For each volume, a text that every write changes; `None` if it was just written.
    pub stamps: Vec<Option<String>>,
    /// For how long the node process has frozen pods since its start, for any copy.
    pub frozen_for: Duration,
}

/// The result of [`VolumeJob::Holdings`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHoldings {
    /// The repository's directory, which may not exist.
    pub path: String,
    /// The names of its snapshots, which change with each backup and with pruning.
    pub backups: BTreeSet<String>,
    /// The volumes that have a repository in it.
    pub held: BTreeSet<String>,
    /// The volumes whose own data is on the node.
    pub live: BTreeSet<String>,
    pub spare_bytes: u64,
    /// The part of `spare_bytes` that is within the repository's share of the disk.
    pub room_bytes: u64,
}

/// The state of a node's disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeSurvey {
    pub spare_bytes: u64,
    /// The part of `spare_bytes` that the trash occupies.
    pub trash_bytes: u64,
    /// The job's volumes that have data on the node.
    pub present: BTreeSet<String>,
    /// The present volumes that a pod has mounted.
    pub in_use: BTreeSet<String>,
    /// The present volumes that are empty directories.
    pub empty: BTreeSet<String>,
    /// The live, staged and trashed copies of the job's volumes. Older releases report none.
    pub copies: BTreeMap<String, Vec<NodeCopy>>,
    /// The job's host paths. A node reports none before feature level 13.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub host_paths: BTreeMap<String, HostPathState>,
}

/// What a node has at a host path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostPathState {
    Missing,
    Empty,
    Present,
    /// A mount point with a part of the files of an interrupted restore.
    Unfinished,
    /// The node never saves or restores it, for this reason.
    Refused(String),
    Unreadable(String),
}

impl NodeSurvey {
    pub fn host_path(&self, name: &str) -> HostPathState {
        let too_early = || HostPathState::Refused("host paths need an upgrade that is finalized".into());
        self.host_paths.get(name).cloned().unwrap_or_else(too_early)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum NodeMessage {
    /// The bytes of volume data that were processed since the last such message. It is also the heartbeat.
    Progress(u64),
    Request(FileRequest),
    Done(Result<JobOutcome, String>),
}

#[derive(Serialize, Deserialize)]
pub(crate) enum FileRequest {
    List(String),
    Read(String, Option<ByteRange>),
    Write(String, Bytes),
}

/// The owner ends the job instead of reporting any other failure.
#[derive(Serialize, Deserialize)]
pub(crate) enum FileReply {
    Listed(Vec<(String, u64)>),
    Content(Bytes),
    Written,
    NotFound,
}

pub(crate) async fn send(stream: &mut dyn JobStream, message: &(impl Serialize + Sync)) -> io::Result<()> {
    let mut frame = vec![0; 4];
    rmp_serde::encode::write_named(&mut frame, message).map_err(io::Error::other)?;
    let length = u32::try_from(frame.len() - 4).map_err(io::Error::other)?;
    frame.splice(..4, length.to_be_bytes());
    stream.write_all(&frame).await?;
    stream.flush().await
}

/// Receives a message of the repository's owner.
pub(crate) async fn receive<T: DeserializeOwned>(stream: &mut dyn JobStream) -> io::Result<T> {
    decode_named(&read_frame(stream, MAX_FILE_BYTES).await?).map_err(io::Error::other)
}

pub(crate) async fn receive_from_node(stream: &mut dyn JobStream) -> io::Result<NodeMessage> {
    decode_named(&read_frame(stream, MAX_REPORT_BYTES).await?).map_err(io::Error::other)
}

/// `max_bytes` does not apply to a request that writes a file.
async fn read_frame(stream: &mut dyn JobStream, max_bytes: u64) -> io::Result<Vec<u8>> {
    let closed = || io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed");
    let length = u64::from(stream.read_u32().await.map_err(|_| closed())?);
    let mut body = stream.take(length);
    let mut frame = vec![0; WRITE_PREFIX.len().min(length as usize)];
    body.read_exact(&mut frame).await.map_err(|_| closed())?;
    let limit = if frame == WRITE_PREFIX { MAX_FILE_BYTES } else { max_bytes };
    if length > limit {
        return Err(io::Error::other(format!("a message is too large: the limit is {} MiB", limit >> 20)));
    }
    body.read_to_end(&mut frame).await?;
    if frame.len() as u64 == length { Ok(frame) } else { Err(closed()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn receive_error(message: NodeMessage) -> Option<String> {
        let mut stream = io::Cursor::new(Vec::<u8>::new());
        send(&mut stream, &message).await.unwrap();
        stream.set_position(0);
        receive_from_node(&mut stream).await.err().map(|error| error.to_string())
    }

    #[tokio::test]
    async fn only_files_may_exceed_the_report_limit() {
        let large = "x".repeat(8 << 20);
        let write = FileRequest::Write("file".into(), large.clone().into());
        assert_eq!(receive_error(NodeMessage::Request(write)).await, None);
        assert_eq!(receive_error(NodeMessage::Progress(1)).await, None);
        let error = receive_error(NodeMessage::Done(Err(large))).await;
        assert_eq!(error.unwrap(), "a message is too large: the limit is 8 MiB");
    }
}
