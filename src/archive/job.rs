//! The protocol between the process that owns a repository and a node that works on its volumes.
//!
//! The owner sends one [`VolumeJob`]. The node then sends progress, requests for files and at last its result; the
//! owner replies to each request. A message is a 32-bit length and named MessagePack.

use std::collections::BTreeSet;
use std::io;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::files::{ByteRange, MAX_FILE_BYTES};
use crate::manifest::SavedContent;
use crate::volume::VolumeKey;
use shoal_model::message_pack::decode_named;

/// The protocol's version on the mesh. The API's `Upgrade` header names the same version.
pub const JOB_VERSION: u16 = 1;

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
    Restore { volume: JobVolume, content: SavedContent, overwrite: bool },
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
}

/// The state of a node's disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSurvey {
    pub spare_bytes: u64,
    /// The job's volumes that have data on the node.
    pub present: BTreeSet<String>,
    /// The present volumes that a pod has mounted.
    pub in_use: BTreeSet<String>,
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

pub(crate) async fn receive<T: DeserializeOwned>(stream: &mut dyn JobStream) -> io::Result<T> {
    let closed = || io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed");
    let length = u64::from(stream.read_u32().await.map_err(|_| closed())?);
    if length > MAX_FILE_BYTES {
        return Err(io::Error::other("a message is too large"));
    }
    let mut frame = Vec::new();
    if stream.take(length).read_to_end(&mut frame).await? as u64 != length {
        return Err(closed());
    }
    decode_named(&frame).map_err(io::Error::other)
}
