//! The changes that a source sends to a target.

use std::fs::File;
use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::attributes::Attributes;

/// The maximum size of an encoded frame.
pub const MAX_FRAME_BYTES: usize = 2 << 20;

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
    /// The last frame of each changed file or directory.
    Attributes(Attributes),
}

/// Receives the frames of a pass.
pub trait FrameSink {
    fn send(&mut self, frame: CopyFrame) -> io::Result<()>;

    /// Makes the file at `path` share the blocks of `source`. Returns false, and leaves no file there, if it cannot.
    fn reflink(&mut self, _path: &[u8], _source: &File) -> io::Result<bool> {
        Ok(false)
    }
}

impl CopyFrame {
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        let data_bytes = if let Edit::Data { bytes, .. } = &self.edit { bytes.len() } else { 0 };
        let mut encoded = Vec::with_capacity(self.path.len() + data_bytes + 64);
        rmp_serde::encode::write(&mut encoded, self).map_err(io::Error::other)?;
        Ok(encoded)
    }

    pub fn decode(encoded: &[u8]) -> io::Result<Self> {
        rmp_serde::from_slice(encoded).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}
