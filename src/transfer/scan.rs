//! Reads the chunks of one file, on several threads if it is large, and finds the blocks that have changed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::os::unix::fs::FileExt as _;
use std::sync::mpsc::sync_channel;
use std::thread;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::frame::Edit;
use super::manifest::{BLOCK_BYTES, CHUNK_BYTES, ChunkHashes, hash_block};

/// The chunks that one thread reads in a row. Each thread holds at most two such stripes, of 4 MiB each.
const STRIPE_CHUNKS: usize = 16;
/// More threads would be limited by the disk or by memory bandwidth, and take the CPUs from the pods.
const MAX_THREADS: usize = 4;

/// A file, and the hashes of its copy.
pub struct FileScan<'a> {
    pub file: &'a File,
    pub size: u64,
    pub known: &'a BTreeMap<u64, ChunkHashes>,
}

pub struct ScannedChunk {
    pub offset: u64,
    pub length: usize,
    pub hashes: ChunkHashes,
    /// One [`Edit::Data`] for each run of changed blocks.
    pub edits: Vec<Edit>,
}

impl FileScan<'_> {
    /// Passes the chunks at `offsets` to `accept`, in order and on the calling thread, until it fails.
    pub fn run(&self, offsets: &[u64], mut accept: impl FnMut(ScannedChunk) -> io::Result<()>) -> io::Result<()> {
        if offsets.len() <= STRIPE_CHUNKS {
            return self.read_stripe(offsets)?.into_iter().try_for_each(accept);
        }
        let stripes = offsets.chunks(STRIPE_CHUNKS);
        let threads = thread::available_parallelism().map_or(1, NonZeroUsize::get).min(MAX_THREADS);
        thread::scope(|scope| {
            let mut receivers = Vec::new();
            for first in 0..threads {
                let (sender, receiver) = sync_channel(1);
                let mut own = stripes.clone().skip(first).step_by(threads);
                let read = move || own.all(|stripe| sender.send(self.read_stripe(stripe)).is_ok());
                thread::Builder::new().name("volume-scan".to_owned()).spawn_scoped(scope, read)?;
                receivers.push(receiver);
            }
            for receiver in receivers.iter().cycle().take(stripes.len()) {
                receiver.recv().map_err(io::Error::other)??.into_iter().try_for_each(&mut accept)?;
            }
            Ok(())
        })
    }

    fn read_stripe(&self, offsets: &[u64]) -> io::Result<Vec<ScannedChunk>> {
        let mut buffer = Vec::new();
        offsets.iter().map(|offset| self.read_chunk(*offset, &mut buffer)).collect()
    }

    fn read_chunk(&self, offset: u64, buffer: &mut Vec<u8>) -> io::Result<ScannedChunk> {
        let length = (self.size - offset).min(CHUNK_BYTES as u64) as usize;
        buffer.resize(length.next_multiple_of(BLOCK_BYTES), 0);
        read_padded(self.file, offset, length, buffer)?;
        let mut hashes = ChunkHashes::default();
        hashes.iter_mut().zip(buffer.chunks(BLOCK_BYTES)).for_each(|(hash, block)| *hash = hash_block(block));
        let known = self.known.get(&offset).copied().unwrap_or_default();
        let changed: Vec<bool> = hashes.iter().zip(&known).map(|(now, before)| now != before).collect();
        let mut edits = Vec::new();
        let mut rest = buffer.split_at(length).0;
        let mut at = offset;
        for run in changed.chunk_by(|one, next| one == next) {
            let (bytes, later) = rest.split_at((run.len() * BLOCK_BYTES).min(rest.len()));
            if run.contains(&true) && !bytes.is_empty() {
                edits.push(Edit::Data { offset: at, bytes: Bytes::copy_from_slice(bytes), checksum: xxh3_64(bytes) });
            }
            rest = later;
            at += bytes.len() as u64;
        }
        Ok(ScannedChunk { offset, length, hashes, edits })
    }
}

/// Fills the rest of `buffer` with zeros, also if the file has shrunk.
fn read_padded(file: &File, offset: u64, length: usize, buffer: &mut [u8]) -> io::Result<()> {
    let mut filled = 0;
    while let Some(rest) = buffer.get_mut(filled..length).filter(|rest| !rest.is_empty()) {
        match file.read_at(rest, offset + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    buffer.split_at_mut(filled).1.fill(0);
    Ok(())
}
