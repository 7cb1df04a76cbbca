//! The mesh stream of a transfer, for use on a blocking thread.
//!
//! Each message is a kind byte, a big-endian `u32` length and a body. The source sends frames and checkpoints. The target
//! answers the start and each checkpoint with `Ack`, and sends `Busy` while it verifies. Failures travel through the store.
//!
//! If both nodes have the extensions, the target answers a wrong digest with `Mismatch`. The source then sends a `Checksum`
//! for each entry and an `Ack`, so that the target can name the first path that differs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader, BufWriter};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use shoal_mesh::fabric::{Duplex, ReceiveStream, SendStream};
use shoal_procedure::copies::DataIdentity;
use shoal_transfer::{CopyFrame, CopySource, FrameCodec, FrameSink, MAX_FRAME_BYTES, TreeDigest};

pub(super) const ACTOR: &str = "volume-moves";
pub(super) const VERSION: u16 = 1;
/// The grant of a target that has the extensions. That of an older release is empty.
pub(super) const EXTENDED: &[u8] = b"extended";
/// Small frames are gathered up to this size.
const BUFFER_BYTES: usize = 128 << 10;

/// The header of the stream.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TransferOffer {
    pub volume: String,
    /// The ID of the move.
    pub id: String,
    /// The space that the copy needs.
    pub needed_bytes: u64,
    /// Whether the source has the extensions: `Mismatch`, reserved space, and digests without XFS's aliases of ACLs.
    #[serde(default)]
    pub is_extended: bool,
    /// `None` from an older release.
    pub data: Option<DataIdentity>,
}

/// Ends a pass: the target makes it durable.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// The digest of all that was sent.
    pub digest: TreeDigest,
    /// Whether the target reads its copy back and compares the digest.
    pub verifies: bool,
    pub is_last: bool,
}

pub(super) enum LinkMessage {
    Frame(CopyFrame),
    Checkpoint(Checkpoint),
    Ack,
    Busy,
    Mismatch,
    Checksum(u64),
}

/// Shared between a transfer's thread and the future that supervises it.
#[derive(Default)]
pub(super) struct TransferControl {
    /// Makes each blocked or later call on the link fail.
    pub cancel: CancellationToken,
    /// Grows while the transfer makes progress.
    pub activity: AtomicU64,
    /// The file data that was sent, before compression.
    pub sent_bytes: AtomicU64,
}

pub(super) struct TransferLink {
    send: BufWriter<Box<dyn SendStream>>,
    receive: BufReader<Box<dyn ReceiveStream>>,
    body: Vec<u8>,
    codec: FrameCodec,
    runtime: Handle,
    control: Arc<TransferControl>,
}

impl TransferControl {
    /// For the callback of a pass, which runs for each file and chunk.
    pub fn is_cancelled(&self) -> bool {
        self.activity.fetch_add(1, Ordering::Relaxed);
        self.cancel.is_cancelled()
    }
}

impl TransferLink {
    pub fn new(duplex: Duplex, control: Arc<TransferControl>) -> io::Result<Self> {
        Ok(Self {
            send: BufWriter::with_capacity(BUFFER_BYTES, duplex.send),
            receive: BufReader::with_capacity(BUFFER_BYTES, duplex.receive),
            body: Vec::new(),
            codec: FrameCodec::new()?,
            runtime: Handle::current(),
            control,
        })
    }

    /// Frames and checksums may stay in the buffer until another message follows.
    pub fn write(&mut self, message: &LinkMessage) -> io::Result<()> {
        let (kind, body) = match message {
            LinkMessage::Frame(frame) => (0, self.codec.encode(frame)?),
            LinkMessage::Checkpoint(checkpoint) => (1, serde_json::to_vec(checkpoint)?),
            LinkMessage::Ack => (2, Vec::new()),
            LinkMessage::Busy => (3, Vec::new()),
            LinkMessage::Mismatch => (4, Vec::new()),
            LinkMessage::Checksum(checksum) => (5, checksum.to_be_bytes().to_vec()),
        };
        let Self { send, runtime, control, .. } = self;
        block_on(runtime, control, async {
            send.write_u8(kind).await?;
            send.write_u32(body.len().try_into().map_err(io::Error::other)?).await?;
            send.write_all(&body).await?;
            if matches!(kind, 0 | 5) { Ok(()) } else { send.flush().await }
        })
    }

    pub fn read(&mut self) -> io::Result<LinkMessage> {
        let Self { receive, body, codec, runtime, control, .. } = self;
        let kind = block_on(runtime, control, async {
            let kind = receive.read_u8().await?;
            let length = receive.read_u32().await? as usize;
            if length > MAX_FRAME_BYTES {
                return Err(io::Error::other("a message is too large"));
            }
            body.resize(length, 0);
            receive.read_exact(body).await.map(|_| kind)
        })?;
        Ok(match kind {
            0 => LinkMessage::Frame(codec.decode(body)?),
            1 => LinkMessage::Checkpoint(serde_json::from_slice(body)?),
            2 => LinkMessage::Ack,
            3 => LinkMessage::Busy,
            4 => LinkMessage::Mismatch,
            5 => LinkMessage::Checksum(u64::from_be_bytes(body.as_slice().try_into().map_err(|_| unexpected())?)),
            _ => return Err(unexpected()),
        })
    }

    pub fn read_ack(&mut self, source: &CopySource) -> io::Result<()> {
        loop {
            match self.read()? {
                LinkMessage::Ack => return Ok(()),
                LinkMessage::Busy => {}
                // The target reports the failure, which ends this wait.
                LinkMessage::Mismatch => {
                    source.checksums().into_iter().try_for_each(|sum| self.write(&LinkMessage::Checksum(sum)))?;
                    self.write(&LinkMessage::Ack)?;
                }
                _ => return Err(unexpected()),
            }
        }
    }
}

impl FrameSink for TransferLink {
    fn send(&mut self, frame: CopyFrame) -> io::Result<()> {
        self.control.sent_bytes.fetch_add(frame.data_bytes() as u64, Ordering::Relaxed);
        self.write(&LinkMessage::Frame(frame))
    }
}

pub(super) fn unexpected() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the other node sent an unexpected message")
}

fn block_on<T>(runtime: &Handle, control: &TransferControl, io: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let done = runtime.block_on(control.cancel.run_until_cancelled(io));
    control.activity.fetch_add(1, Ordering::Relaxed);
    let done = done.ok_or_else(|| io::Error::new(io::ErrorKind::TimedOut, "the copy was cancelled"))?;
    done.map_err(|error| io::Error::new(error.kind(), format!("the connection to the other node failed: {error}")))
}
