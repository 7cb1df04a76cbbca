//! The changes that a source sends to a target.

use std::fs::File;
use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use zstd::bulk::{Compressor, Decompressor};

use super::attributes::Attributes;
use shoal_model::message_pack;

/// The maximum size of a frame, before and after compression.
pub const MAX_FRAME_BYTES: usize = 2 << 20;
/// A negative level skips entropy coding, and passes quickly over data that does not compress.
const COMPRESSION_LEVEL: i32 = -1;

/// One change to one file. A target must apply frames in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyFrame {
    /// Relative to the root, and empty for the root itself.
    pub(crate) path: Bytes,
    pub(crate) edit: Edit,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Edit {
    Remove,
    Directory,
    /// Creates the file if it is missing, and sets its size.
    File {
        size: u64,
    },
    Data {
        offset: u64,
        bytes: Bytes,
        checksum: u64,
    },
    Symlink(Bytes),
    /// A device, a FIFO or a socket.
    Special {
        kind: u32,
        device: u64,
    },
    /// Makes the path another name of a file that was sent earlier.
    HardLink(Bytes),
    /// Moves a file that was sent earlier to the path, which is free.
    Rename(Bytes),
    /// The last frame of each changed file or directory.
    Attributes(Attributes),
    /// Allocates a range of a file. It is not sent to a node of an older release.
    Reserve {
        start: u64,
        end: u64,
    },
}

/// Receives the frames of a pass.
pub trait FrameSink {
    fn send(&mut self, frame: CopyFrame) -> io::Result<()>;

    /// Makes the file at `path` share the blocks of `source`. Returns false, and leaves no file there, if it cannot.
    fn reflink(&mut self, _path: &[u8], _source: &File) -> io::Result<bool> {
        Ok(false)
    }
}

/// Converts frames to and from their form between nodes: MessagePack in a Zstandard frame.
pub struct FrameCodec {
    compressor: Compressor<'static>,
    decompressor: Decompressor<'static>,
    plain: Vec<u8>,
}

impl CopyFrame {
    /// The amount of file data in the frame.
    pub fn data_bytes(&self) -> usize {
        if let Edit::Data { bytes, .. } = &self.edit { bytes.len() } else { 0 }
    }
}

impl FrameCodec {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            compressor: Compressor::new(COMPRESSION_LEVEL)?,
            decompressor: Decompressor::new()?,
            plain: Vec::with_capacity(MAX_FRAME_BYTES),
        })
    }

    pub fn encode(&mut self, frame: &CopyFrame) -> io::Result<Vec<u8>> {
        self.plain.clear();
        rmp_serde::encode::write(&mut self.plain, frame).map_err(io::Error::other)?;
        self.compressor.compress(&self.plain)
    }

    /// Fails if the frame expands beyond the capacity of the buffer.
    pub fn decode(&mut self, encoded: &[u8]) -> io::Result<CopyFrame> {
        self.plain.clear();
        self.decompressor.decompress_to_buffer(encoded, &mut self.plain)?;
        message_pack::decode(&self.plain).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

/// For a pass that only hashes.
pub(crate) struct Discard;

impl FrameSink for Discard {
    fn send(&mut self, _: CopyFrame) -> io::Result<()> {
        Ok(())
    }
}
