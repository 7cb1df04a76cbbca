//! The protocol of an import, between the sender and the client and between the client and the node.
//!
//! A packet is a kind byte, a big-endian `u32` length and a body. The body is one message, or encoded frames that each
//! follow their length. The client forwards frames without reading them.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::frame::MAX_FRAME_BYTES;
use crate::manifest::TreeDigest;
use shoal_model::message_pack;

/// Changes with the packets, the frames or the digest.
pub const IMPORT_VERSION: u32 = 1;
/// For one node. Each takes one of the 250 streams of a mesh connection.
pub const MAX_OPEN_IMPORTS: usize = 200;
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A peer that sends nothing for this long is lost.
pub const SILENCE_TIMEOUT: Duration = Duration::from_mins(2);
/// Frames are gathered until their packet has this size.
pub(crate) const BATCH_BYTES: usize = 512 << 10;
/// An error can hold a long path.
const MAX_MESSAGE_BYTES: usize = 1 << 20;
const FRAMES: u8 = 0;
const MESSAGE: u8 = 1;

/// A packet with its header.
#[derive(Debug)]
pub struct ImportPacket(Vec<u8>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportMessage {
    Heartbeat {
        steps: u64,
        bytes: u64,
    },
    /// The last message of a sender or a node that has failed.
    Failed(String),
    /// The sender's first message.
    Hello {
        version: u32,
        used_bytes: u64,
    },
    /// The node's first message.
    Ready,
    /// Requests a pass from the sender, or from a node that reads the directory itself.
    Start(ImportPass),
    /// Follows the frames of a pass.
    Sent(SentPass),
    /// The node has completed a pass.
    Applied(PassSummary),
    Install,
    Installed {
        trash_entry: Option<i64>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImportPass {
    Copy,
    /// The node also flushes its copy, reads the changed files back and compares the digest.
    Verify,
    /// The same, and the source must not change meanwhile.
    Last,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentPass {
    pub pass: ImportPass,
    pub digest: TreeDigest,
    pub summary: PassSummary,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PassSummary {
    pub entries: u64,
    /// The sum of the file sizes.
    pub total_bytes: u64,
    /// The file data of this pass, before compression and without reflinks.
    pub sent_bytes: u64,
}

/// Shared between the work of one end and its connection.
#[derive(Debug, Default)]
pub struct ImportProgress {
    steps: AtomicU64,
    bytes: AtomicU64,
    is_cancelled: AtomicBool,
}

impl ImportPacket {
    pub const HEADER_BYTES: usize = 5;

    pub fn of(message: &ImportMessage) -> io::Result<Self> {
        let mut packet = Self(vec![MESSAGE, 0, 0, 0, 0]);
        packet.append(&rmp_serde::to_vec(message).map_err(io::Error::other)?);
        Ok(packet)
    }

    /// A packet whose body the caller reads into [`Self::body_mut`].
    pub fn with_header(header: [u8; Self::HEADER_BYTES]) -> io::Result<Self> {
        let [kind, length @ ..] = header;
        let length = u32::from_be_bytes(length) as usize;
        let limit = if kind == FRAMES { BATCH_BYTES + MAX_FRAME_BYTES } else { MAX_MESSAGE_BYTES };
        if kind > MESSAGE || length > limit {
            return Err(malformed());
        }
        let mut bytes = vec![0; Self::HEADER_BYTES + length];
        bytes.split_at_mut(Self::HEADER_BYTES).0.copy_from_slice(&header);
        Ok(Self(bytes))
    }

    pub fn body_mut(&mut self) -> &mut [u8] {
        self.0.split_at_mut(Self::HEADER_BYTES).1
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// `None` for a packet of frames.
    pub fn message(&self) -> io::Result<Option<ImportMessage>> {
        if self.0.first() == Some(&FRAMES) {
            return Ok(None);
        }
        message_pack::decode::<ImportMessage>(self.body()).map(Some).map_err(|_| malformed())
    }

    pub fn read(input: &mut dyn io::Read) -> io::Result<Self> {
        let mut header = [0; Self::HEADER_BYTES];
        input.read_exact(&mut header)?;
        let mut packet = Self::with_header(header)?;
        input.read_exact(packet.body_mut())?;
        Ok(packet)
    }

    pub(crate) fn for_frames() -> Self {
        let mut bytes = Vec::with_capacity(2 * BATCH_BYTES);
        bytes.extend_from_slice(&[FRAMES, 0, 0, 0, 0]);
        Self(bytes)
    }

    pub(crate) fn push_frame(&mut self, encoded: &[u8]) {
        self.append(&(encoded.len() as u32).to_be_bytes());
        self.append(encoded);
    }

    pub(crate) fn visit_frames(&self, visit: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let mut rest = self.body();
        while !rest.is_empty() {
            let (length, after) = rest.split_first_chunk::<4>().ok_or_else(malformed)?;
            let (frame, after) = after.split_at_checked(u32::from_be_bytes(*length) as usize).ok_or_else(malformed)?;
            visit(frame)?;
            rest = after;
        }
        Ok(())
    }

    fn body(&self) -> &[u8] {
        self.0.split_at(Self::HEADER_BYTES).1
    }

    fn append(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
        let length = self.body().len() as u32;
        if let Some(field) = self.0.get_mut(1..Self::HEADER_BYTES) {
            field.copy_from_slice(&length.to_be_bytes());
        }
    }
}

impl ImportProgress {
    /// Counts a file or a chunk, and returns whether the work is cancelled.
    pub fn step(&self) -> bool {
        self.steps.fetch_add(1, Ordering::Relaxed);
        self.is_cancelled.load(Ordering::Relaxed)
    }

    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    /// The file data that the node has written.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn heartbeat(&self) -> ImportMessage {
        ImportMessage::Heartbeat { steps: self.steps.load(Ordering::Relaxed), bytes: self.bytes() }
    }

    /// Records the heartbeat of a peer.
    pub fn set(&self, steps: u64, bytes: u64) {
        self.steps.store(steps, Ordering::Relaxed);
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn add_bytes(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

pub(crate) fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the copy received a malformed or unexpected packet")
}
