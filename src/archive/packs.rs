//! Adds blobs to a volume's repository, as packs and indexes in version 2 of restic's format.
//!
//! rustic restores, checks and prunes the result. `docs/internals/backups.md` explains why it does not write it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::sync::Arc;

use aes256ctr_poly1305aes::aead::Aead as _;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key, Nonce};
use parking_lot::Mutex;
use ring::digest::{Digest, SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use rustic_core::repofile::BlobType;
use rustic_core::{FileType, Id, ReadBackend as _, RusticResult, WriteBackend as _};
use serde::{Deserialize, Serialize};

use crate::backend::ResticBackend;
use crate::error::{Error, failed};
use shoal_model::json_text;

const PACK_BYTES: usize = 16 << 20;
const MAX_PACK_BLOBS: usize = 10_000;
/// An index is written after this many blobs, so that the backup after an interrupted one does not send them again.
const INDEX_BLOBS: usize = 20_000;
const MAX_INDEX_BYTES: usize = 256 << 20;
const NONCE_BYTES: usize = 16;
/// The first byte of a compressed index or snapshot.
const COMPRESSED_FILE: u8 = 2;

/// Several threads can add blobs at once.
pub(crate) struct PackWriter {
    pub backend: Arc<ResticBackend>,
    key: Key,
    /// The trees that the repository had at the start, with their packs.
    old_trees: BTreeMap<Id, (Id, PackedBlob)>,
    state: Mutex<PackState>,
}

#[derive(Default)]
struct PackState {
    data: BlobQueue,
    trees: BlobQueue,
    unindexed: Vec<PackListing>,
    added_bytes: u64,
    /// After a failed write, some known blobs are not stored.
    has_failed: bool,
}

/// The blobs of one type.
#[derive(Default)]
struct BlobQueue {
    known: BTreeSet<Id>,
    open: OpenPack,
}

#[derive(Default)]
struct OpenPack {
    content: Vec<u8>,
    header: Vec<u8>,
    blobs: Vec<PackedBlob>,
}

#[derive(Serialize, Deserialize)]
struct PackIndex {
    packs: Option<Vec<PackListing>>,
}

#[derive(Serialize, Deserialize)]
struct PackListing {
    id: Id,
    blobs: Vec<PackedBlob>,
}

#[derive(Serialize, Deserialize)]
struct PackedBlob {
    id: Id,
    #[serde(rename = "type")]
    kind: BlobType,
    offset: u32,
    length: u32,
    uncompressed_length: Option<u32>,
}

impl PackState {
    fn queue(&mut self, kind: BlobType) -> &mut BlobQueue {
        if kind == BlobType::Data { &mut self.data } else { &mut self.trees }
    }
}

impl PackWriter {
    /// Reads the repository's indexes.
    pub(crate) fn open(backend: Arc<ResticBackend>, key: &[u8; 64]) -> io::Result<Self> {
        let mut writer =
            Self { backend, key: *Key::from_slice(key), old_trees: BTreeMap::new(), state: Mutex::default() };
        for id in stored(writer.backend.list(FileType::Index))? {
            let index = writer.read_index(&id);
            let index = index.map_err(|error| failed(format_args!("read index/{}", id.to_hex().as_str()), &error))?;
            for pack in index.packs.unwrap_or_default() {
                for blob in pack.blobs {
                    writer.state.get_mut().queue(blob.kind).known.insert(blob.id);
                    if blob.kind == BlobType::Tree {
                        writer.old_trees.insert(blob.id, (pack.id, blob));
                    }
                }
            }
        }
        Ok(writer)
    }

    pub(crate) fn has(&self, kind: BlobType, id: &Id) -> bool {
        self.state.lock().queue(kind).known.contains(id)
    }

    /// A tree of an earlier backup, still compressed, and its full length.
    pub(crate) fn read_tree(&self, id: &Id) -> Option<(Vec<u8>, u32)> {
        let (pack, blob) = self.old_trees.get(id)?;
        let encrypted = self.backend.read_partial(FileType::Pack, pack, false, blob.offset, blob.length).ok()?;
        Some((decrypt(&self.key, &encrypted).ok()?, blob.uncompressed_length?))
    }

    pub(crate) fn add_chunk(&self, chunk: &[u8]) -> io::Result<Id> {
        let hash = digest(&SHA256, chunk);
        let id = id_of(&hash);
        if !self.has(BlobType::Data, &id) {
            self.add(BlobType::Data, &hash, compress(chunk)?, chunk.len())?;
        }
        Ok(id)
    }

    /// Adds a blob unless it is known. The hash and the length are those before compression.
    pub(crate) fn add(&self, kind: BlobType, hash: &Digest, compressed: Vec<u8>, plain_bytes: usize) -> io::Result<()> {
        let encrypted = encrypt(&self.key, &compressed)?;
        drop(compressed);
        let narrow = |bytes: usize| u32::try_from(bytes).map_err(|_| io::Error::other("the directory is too large"));
        let (id, length, plain_bytes) = (id_of(hash), narrow(encrypted.len())?, narrow(plain_bytes)?);
        let mut state = self.state.lock();
        let BlobQueue { known, open } = state.queue(kind);
        if !known.insert(id) {
            return Ok(());
        }
        let offset = open.content.len() as u32;
        open.blobs.push(PackedBlob { id, kind, offset, length, uncompressed_length: Some(plain_bytes) });
        open.content.extend(encrypted);
        // The header's types for compressed blobs.
        open.header.push(if kind == BlobType::Data { 2 } else { 3 });
        open.header.extend(length.to_le_bytes());
        open.header.extend(plain_bytes.to_le_bytes());
        open.header.extend_from_slice(hash.as_ref());
        if open.content.len() < PACK_BYTES && open.blobs.len() < MAX_PACK_BLOBS {
            return Ok(());
        }
        let full = std::mem::take(open);
        drop(state);
        self.write_pack(full).inspect_err(|_| self.state.lock().has_failed = true)
    }

    /// Fails if any earlier write has failed.
    pub(crate) fn check(&self) -> io::Result<()> {
        if self.state.lock().has_failed { Err(io::Error::other("a write to the repository failed")) } else { Ok(()) }
    }

    /// Writes the remaining packs and the index, and passes the snapshot to the backend. Returns the added bytes.
    pub(crate) fn finish(self, snapshot: &[u8]) -> io::Result<u64> {
        self.check()?;
        for kind in [BlobType::Data, BlobType::Tree] {
            let pack = std::mem::take(&mut self.state.lock().queue(kind).open);
            if !pack.blobs.is_empty() {
                self.write_pack(pack)?;
            }
        }
        self.write_index(1)?;
        self.write_json(FileType::Snapshot, snapshot)?;
        Ok(self.state.into_inner().added_bytes)
    }

    fn write_pack(&self, pack: OpenPack) -> io::Result<()> {
        let OpenPack { mut content, header, blobs } = pack;
        self.state.lock().added_bytes += content.len() as u64;
        let header = encrypt(&self.key, &header)?;
        content.extend_from_slice(&header);
        content.extend((header.len() as u32).to_le_bytes());
        let id = self.write(FileType::Pack, content)?;
        self.state.lock().unindexed.push(PackListing { id, blobs });
        self.write_index(INDEX_BLOBS)
    }

    fn write_index(&self, min_blobs: usize) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.unindexed.iter().map(|pack| pack.blobs.len()).sum::<usize>() < min_blobs {
            return Ok(());
        }
        let index = PackIndex { packs: Some(std::mem::take(&mut state.unindexed)) };
        drop(state);
        self.write_json(FileType::Index, &serde_json::to_vec(&index)?)
    }

    fn read_index(&self, id: &Id) -> io::Result<PackIndex> {
        let mut json = decrypt(&self.key, &stored(self.backend.read_full(FileType::Index, id))?)?;
        if let [COMPRESSED_FILE, compressed @ ..] = json.as_slice() {
            let mut plain = Vec::new();
            zstd::Decoder::with_buffer(compressed)?.take(MAX_INDEX_BYTES as u64).read_to_end(&mut plain)?;
            json = plain;
        }
        Ok(json_text::read_with_limit(&json, MAX_INDEX_BYTES)?)
    }

    fn write_json(&self, kind: FileType, json: &[u8]) -> io::Result<()> {
        self.write(kind, encrypt(&self.key, &[vec![COMPRESSED_FILE], compress(json)?].concat())?).map(drop)
    }

    fn write(&self, kind: FileType, content: Vec<u8>) -> io::Result<Id> {
        let id = id_of(&digest(&SHA256, &content));
        stored(self.backend.write_bytes(kind, &id, false, content.into()))?;
        Ok(id)
    }
}

/// Returns the nonce, the ciphertext and the MAC. Like [`compress`], it checks its result.
pub(crate) fn encrypt(key: &Key, plain: &[u8]) -> io::Result<Vec<u8>> {
    let error = || io::Error::other("failed to encrypt the data");
    let mut nonce = [0_u8; NONCE_BYTES];
    SystemRandom::new().fill(&mut nonce).map_err(|_| error())?;
    let cipher = Aes256CtrPoly1305Aes::new(key);
    let mut encrypted = cipher.encrypt(Nonce::from_slice(&nonce), plain).map_err(|_| error())?;
    encrypted = [nonce.as_slice(), encrypted.as_slice()].concat();
    if decrypt(key, &encrypted)? == plain { Ok(encrypted) } else { Err(error()) }
}

fn decrypt(key: &Key, encrypted: &[u8]) -> io::Result<Vec<u8>> {
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the data cannot be decrypted");
    let (nonce, rest) = encrypted.split_at_checked(NONCE_BYTES).ok_or_else(damaged)?;
    Aes256CtrPoly1305Aes::new(key).decrypt(Nonce::from_slice(nonce), rest).map_err(|_| damaged())
}

/// Returns one Zstandard frame. It is checked, because all later backups would share a blob that faulty memory damaged.
pub(crate) fn compress(plain: &[u8]) -> io::Result<Vec<u8>> {
    let compressed = zstd::bulk::compress(plain, 1)?;
    if zstd::bulk::decompress(&compressed, plain.len())? != plain {
        return Err(io::Error::other("failed to compress the data"));
    }
    Ok(compressed)
}

pub(crate) fn id_of(hash: &Digest) -> Id {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(hash.as_ref());
    Id::new(bytes)
}

fn stored<T>(result: RusticResult<T>) -> io::Result<T> {
    result.map_err(|error| match Error::from(error) {
        Error::Io(error) => error,
        other => io::Error::other(other),
    })
}
