//! Encrypts an input as a restic repository, so that mutations reach the decoders behind the MAC.

use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aes256ctr_poly1305aes::aead::Aead as _;
use aes256ctr_poly1305aes::{Aes256CtrPoly1305Aes, Key, Nonce};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::json;
use shoal_archive::{BackupManifest, BackupRepository, ByteMeter, Error, FileStore, RepositoryLocation};
use shoal_archive::{RepositorySecrets, SavedContent, SavedVolume, VolumeCapture, VolumeKey, VolumeRepository};
use shoal_fuzz::sandbox::in_empty_directory;
use shoal_model::Timestamp;

use crate::confined::{SEPARATOR, next_part};

/// scrypt of the passphrase `a` with the salt `a`, N = 2, r = 1 and p = 1. It is also the master key.
const KEY: &[u8] = b"\xcb\x02\xa4\xad\xb3\x59\xfd\xe7\x68\xa8\x07\xc2\xa5\xc6\x18\xc8\xcc\x77\x15\x97\
    \xef\x03\x20\xae\xd6\x0f\x2c\x1d\xa4\xce\xef\x5c\x4c\xb0\xb4\x97\x1e\x3c\xa4\x11\x08\x4e\
    \x89\xee\x8b\xd5\x96\xe2\xf3\x31\xa2\x19\xd9\x6f\xb1\x81\x0e\x7e\x51\x5f\xf4\x53\xad\x58";
/// The product limits neither decompressed nor restored data, so the harness does.
const MAX_BYTES: u64 = 2 << 20;
const MAX_BLOBS: usize = 16;

/// The input is the end of a key file, a lock file, and the parts for [`write`].
pub fn list(bytes: &[u8]) {
    in_empty_directory(|directory| {
        let mut remaining = bytes;
        let key_file = [key_file_start().as_bytes(), next_part(&mut remaining)].concat();
        put(directory, &format!("cluster/keys/{}", id(1)), key_file);
        put(directory, "locks/exclusive-a", next_part(&mut remaining).to_vec());
        if write(&directory.join("cluster"), remaining).is_none() {
            return;
        }
        let secrets = RepositorySecrets { passphrase: "a".into(), ..Default::default() };
        let opened = BackupRepository::open(&RepositoryLocation::Directory(directory.into()), &secrets, false);
        let result = opened.and_then(|repository| {
            let _lease = repository.lease_for_reading();
            let listing = repository.list()?;
            let backup = shoal_archive::choose(&listing.backups, None).map_err(Error::Invalid)?;
            repository.objects(&listing, &backup.id)
        });
        assert!(result.is_ok() || bytes != cluster_seed(), "the seed was rejected: {result:?}");
    });
}

/// Restores the first blob of the input, as a directory and as an image.
pub fn restore(bytes: &[u8]) {
    in_empty_directory(|directory| {
        let Some(size) = write(&directory.join("volumes/a"), bytes) else { return };
        let spent = AtomicU64::new(0);
        // Each entry may decode the whole input again.
        let meter: ByteMeter = Arc::new(move |_| {
            if spent.fetch_add(size, Ordering::Relaxed) < MAX_BYTES {
                Ok(())
            } else {
                Err(io::Error::other("too large"))
            }
        });
        let content = SavedContent { tree: id(1), ..Default::default() };
        let (volume, destination) = (open_volume(directory), directory.join("restored"));
        std::fs::create_dir(&destination).expect("the tmpfs is writable");
        let result = volume.restore(&content, &destination, &meter);
        assert!(result.is_ok() || bytes != volume_seed(), "the seed was rejected: {result:?}");
        drop(volume.restore(&content, &directory.join("image"), &meter));
        let entries = std::fs::read_dir(directory).expect("the tmpfs is readable").flatten();
        assert_eq!(entries.filter(|entry| entry.file_name() != "image").count(), 2, "a file was created outside");
    });
}

/// Saves a volume to a repository whose previous backup is the input.
pub fn save_again(bytes: &[u8]) {
    in_empty_directory(|directory| {
        // Only compressed trees are read, and a mutation of compressed data rarely reaches the JSON.
        let mut remaining = bytes;
        let mut parts = [(); 5].map(|()| next_part(&mut remaining).to_vec());
        for tree in parts.iter_mut().skip(3).filter(|tree| tree.starts_with(b"{")) {
            *tree = zstd::bulk::compress(tree, 1).expect("zstd is available");
        }
        let input = [parts.join(SEPARATOR), remaining.to_vec()].join(SEPARATOR);
        if write(&directory.join("volumes/a"), &input).is_none() {
            return;
        }
        let root = directory.join("volume");
        std::fs::create_dir_all(root.join("d/d")).expect("the tmpfs is writable");
        std::fs::write(root.join("a"), "aa").expect("the tmpfs is writable");
        let result = save(directory, &root);
        assert!(result.is_ok() || bytes != volume_seed(), "the seed was rejected: {result:?}");
    });
}

/// Saves the volume at `path` to the repository in `directory`.
pub fn save(directory: &Path, path: &Path) -> Result<(), Error> {
    put(directory, "volumes/a/config", encrypt(config().as_bytes()));
    let meter: ByteMeter = Arc::new(|_| Ok(()));
    let capture =
        VolumeCapture { path: path.into(), is_copy: false, began: Timestamp(0), max_excess_bytes: MAX_BYTES, meter };
    open_volume(directory).save("a", capture)?.commit().map(drop)
}

/// The files in `directory`.
pub fn store(directory: &Path) -> Arc<dyn FileStore> {
    RepositoryLocation::Directory(directory.into()).connect(&Default::default()).expect("a directory needs no secret")
}

fn open_volume(directory: &Path) -> VolumeRepository {
    let key: VolumeKey = serde_json::from_value(json!(KEY)).expect("a key is a list of bytes");
    VolumeRepository::new(store(directory), "a", &key).expect("the key has 64 bytes")
}

/// The parts are a configuration, a snapshot, an index, and blobs with IDs from 1. A generated index lists each blob as
/// a tree and as data. Returns the size with the decompressed data, or `None` if that is too large.
fn write(directory: &Path, mut bytes: &[u8]) -> Option<u64> {
    let mut size = bytes.len() as u64;
    for path in ["config".to_owned(), format!("snapshots/{}", id(1)), format!("index/{}", id(1))] {
        let file = next_part(&mut bytes);
        // A compressed file starts with a version byte.
        size += decompressed_size(file.get(1..).unwrap_or_default()).unwrap_or(0);
        put(directory, &path, encrypt(file));
    }
    let mut packs = Vec::new();
    for name in (1..=MAX_BLOBS).map(id) {
        if bytes.is_empty() {
            break;
        }
        let blob = next_part(&mut bytes);
        let (pack, plain) = (encrypt(blob), decompressed_size(blob));
        size += plain.unwrap_or(0);
        for kind in ["tree", "data"] {
            let entry =
                json!({ "id": name, "type": kind, "offset": 0, "length": pack.len(), "uncompressed_length": plain });
            packs.push(json!({ "id": name, "blobs": [entry] }));
        }
        put(directory, &format!("data/00/{name}"), pack);
    }
    put(directory, &format!("index/{}", id(2)), encrypt(json!({ "packs": packs }).to_string().as_bytes()));
    (size < MAX_BYTES).then_some(size)
}

fn decompressed_size(bytes: &[u8]) -> Option<u64> {
    io::copy(&mut zstd::Decoder::new(bytes).ok()?.take(MAX_BYTES), &mut io::sink()).ok().filter(|size| *size > 0)
}

fn put(directory: &Path, path: &str, content: Vec<u8>) {
    store(directory).write(path, content.into()).expect("the tmpfs is writable");
}

fn encrypt(plain: &[u8]) -> Vec<u8> {
    let nonce = Nonce::default();
    let encrypted = Aes256CtrPoly1305Aes::new(Key::from_slice(KEY)).encrypt(&nonce, plain);
    [nonce.to_vec(), encrypted.expect("the input is short")].concat()
}

/// Fixes the parameters of scrypt, which determine its time and memory.
fn key_file_start() -> String {
    let [aes, k, r] = [&KEY[..32], &KEY[32..48], &KEY[48..]].map(|part| BASE64_STANDARD.encode(part));
    let master = json!({ "encrypt": aes, "mac": { "k": k, "r": r } }).to_string();
    format!(r#"{{"N":2,"r":1,"p":1,"data":"{}","#, BASE64_STANDARD.encode(encrypt(master.as_bytes())))
}

fn id(number: usize) -> String {
    format!("{number:064x}")
}

fn config() -> String {
    json!({ "version": 2, "id": id(1), "chunker": "FixedSize", "chunker_polynomial": "25b468838dcb75" }).to_string()
}

/// A repository with two blobs in JSON, and a third that holds one compressed byte.
fn seed(first: serde_json::Value, second: serde_json::Value) -> Vec<u8> {
    let snapshot = json!({ "time": "2026-01-01T00:00:00Z", "tree": id(1), "paths": ["/"], "hostname": "shoal" });
    let data = zstd::bulk::compress(b"a", 1).expect("zstd is available");
    let length = encrypt(&data).len();
    let alias = json!({ "id": id(99), "type": "data", "offset": 0, "length": length, "uncompressed_length": 1 });
    let index = json!({ "packs": [{ "id": id(3), "blobs": [alias] }] });
    let documents = [snapshot, index, first, second].map(|document| encode(&document).into_bytes());
    [config().into_bytes(), documents.join(SEPARATOR), data].join(SEPARATOR)
}

/// A tree has each entry on its own line, as in a volume's backup.
fn encode(document: &serde_json::Value) -> String {
    let Some(nodes) = document.get("nodes").and_then(serde_json::Value::as_array) else { return document.to_string() };
    let lines: Vec<_> = nodes.iter().map(ToString::to_string).collect();
    format!("{{\"nodes\":[\n{}\n]}}\n", lines.join("\n,"))
}

/// A valid input for [`list`].
pub fn cluster_seed() -> Vec<u8> {
    let root = json!({ "nodes": [
        { "name": "manifest.json", "type": "file", "content": [id(2)] },
        { "name": "objects.backup", "type": "file", "content": [id(3)] },
    ] });
    let manifest = BackupManifest { format: 1, volumes: vec![SavedVolume::default()], ..Default::default() };
    let key_and_lock = br#""kdf":"scrypt","salt":"YQ=="}~~~~2020-01-01T00:00:00Z"#;
    [key_and_lock.to_vec(), seed(root, json!(manifest))].join(SEPARATOR)
}

/// A valid input for [`restore`] and [`save_again`].
pub fn volume_seed() -> Vec<u8> {
    let entries = json!({ "nodes": [
        { "name": "a", "type": "file", "content": [id(3), id(99)], "size": 2, "links": 2, "inode": 1, "mode": 420 },
        { "name": "b\\xff", "type": "file", "links": 2, "inode": 1, "uid": 0, "mtime": "2026-01-01T00:00:00Z" },
        { "name": "c", "type": "symlink", "linktarget": "../a" },
        { "name": "d", "type": "fifo", "extended_attributes": [{ "name": "security.selinux", "value": "YQ==" }] },
        { "name": "e", "type": "file", "group": "reserved:0-1,4096-8192" },
    ] });
    seed(json!({ "nodes": [{ "name": "volume", "type": "dir", "subtree": id(2) }] }), entries)
}
