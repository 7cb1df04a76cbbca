//! What a source knows about the data that it has sent.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::attributes::Attributes;
use super::entry::Stamp;
use super::walk::push_name;

/// The unit in which changes are sent: one page of PostgreSQL. Its hash costs 1 MiB of memory for each GiB of data.
pub const BLOCK_BYTES: usize = 8 << 10;
/// The unit in which files are read.
pub const CHUNK_BYTES: usize = 256 << 10;
/// The hashes of a chunk's blocks. A block of zeros has the hash 0.
pub type ChunkHashes = [u64; CHUNK_BYTES / BLOCK_BYTES];

/// A checksum of a directory tree or an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeDigest(u64, u64);

pub struct Sent {
    pub content: SentContent,
    /// `None` for a hard link, which shares them.
    pub attributes: Option<Attributes>,
    /// While the file has this stamp, it need not be read again.
    pub stamp: Option<Stamp>,
}

pub enum SentContent {
    Directory(BTreeMap<OsString, Sent>),
    /// The chunks are indexed by offset. Those with only zeros are absent.
    File {
        size: u64,
        inode: u64,
        chunks: BTreeMap<u64, ChunkHashes>,
    },
    /// A file that the target shares with the source. It was not read.
    Reflinked,
    Symlink(Bytes),
    Special {
        kind: u32,
        device: u64,
    },
    HardLink(Bytes),
}

impl TreeDigest {
    pub(crate) fn of(hasher: &Xxh3) -> Self {
        let digest = hasher.digest128();
        Self((digest >> 64) as u64, digest as u64)
    }
}

impl fmt::Display for TreeDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.0, self.1)
    }
}

impl Sent {
    /// Visits each entry with its path: a directory before its entries, and those by name.
    pub fn visit(&self, visit: &mut dyn FnMut(&[u8], &Self)) {
        let mut path: Vec<u8> = Vec::new();
        let mut levels = Vec::new();
        let mut next = Some(self);
        loop {
            if let Some(sent) = next.take() {
                visit(&path, sent);
                if let SentContent::Directory(children) = &sent.content {
                    levels.push((children.iter(), path.len()));
                }
            }
            let Some((children, length)) = levels.last_mut() else { return };
            if let Some((name, child)) = children.next() {
                path.truncate(*length);
                push_name(&mut path, name);
                next = Some(child);
            } else {
                levels.pop();
            }
        }
    }

    pub fn checksum(&self, path: &[u8]) -> u64 {
        let mut hasher = Xxh3::new();
        self.hash_into(path, &mut hasher);
        hasher.digest()
    }

    /// Hashes this entry without its children. Nodes compare the results, so the input does not depend on the release,
    /// the compiler or the architecture.
    pub fn hash_into(&self, path: &[u8], hasher: &mut Xxh3) {
        if let Some(name) = path.rsplit(|byte| *byte == b'/').next().filter(|name| !name.is_empty()) {
            hash_bytes(hasher, b'n', name);
        }
        hash_bytes(hasher, b'a', &rmp_serde::to_vec(&self.attributes).unwrap_or_default());
        match &self.content {
            SentContent::Directory(children) => hash_numbers(hasher, b'd', &[children.len() as u64]),
            SentContent::File { size, chunks, .. } => {
                hash_numbers(hasher, b'f', &[*size, chunks.len() as u64]);
                for (offset, blocks) in chunks {
                    hash_numbers(hasher, b'o', &[*offset]);
                    hash_numbers(hasher, b'b', blocks);
                }
            }
            SentContent::Reflinked => hash_numbers(hasher, b'r', &[]),
            SentContent::Symlink(target) => hash_bytes(hasher, b'l', target),
            SentContent::Special { kind, device } => hash_numbers(hasher, b's', &[u64::from(*kind), *device]),
            SentContent::HardLink(first) => hash_bytes(hasher, b'h', first),
        }
    }
}

pub fn hash_block(block: &[u8]) -> u64 {
    static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
    if block == ZEROS { 0 } else { xxh3_64(block).max(1) }
}

fn hash_numbers(hasher: &mut Xxh3, tag: u8, numbers: &[u64]) {
    hasher.update(&[tag]);
    numbers.iter().for_each(|number| hasher.update(&number.to_le_bytes()));
}

fn hash_bytes(hasher: &mut Xxh3, tag: u8, bytes: &[u8]) {
    hash_numbers(hasher, tag, &[bytes.len() as u64]);
    hasher.update(bytes);
}
