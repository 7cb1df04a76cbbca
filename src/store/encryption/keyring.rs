//! The keys of a store: one, or two during a rotation. Their file is MessagePack behind its CRC-32, replaced whole.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::RwLock;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

use crate::{Error, checked_file, disk_error};
use shoal_model::message_pack;
use shoal_model::{ObjectKey, Timestamp};
use shoal_world::World;

const KEY_LEN: usize = 32;
const WRAPPED_LEN: usize = KEY_LEN + 16;
/// A data key encrypts one value, once.
const ONLY_NONCE: [u8; NONCE_LEN] = [0; NONCE_LEN];
/// Bound on the file.
const FILE_BYTES: usize = 4096;

#[derive(Clone, Serialize, Deserialize)]
struct Key {
    id: [u8; 8],
    made: i64,
    secret: [u8; KEY_LEN],
}

/// The keys, of which the last encrypts.
pub struct Keyring {
    keys: RwLock<Vec<Key>>,
    path: PathBuf,
    world: World,
}

impl Keyring {
    /// Reads the keys at `path`, or makes the first. `used`: the store has data already, so that a first key is due for
    /// rotation, which encrypts that data.
    ///
    /// # Errors
    /// [`Error::Foreign`] where the file has something else, and those of the disk.
    pub fn open(path: &Path, used: bool, world: &World) -> Result<Self, Error> {
        let this = Self { keys: RwLock::default(), path: path.to_owned(), world: world.clone() };
        let mut bytes = vec![0; FILE_BYTES];
        match world.disk.open(path, false).and_then(|file| file.read_at(0, &mut bytes)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => bytes.clear(),
            read => bytes.truncate(read.map_err(|error| disk_error(&error))?),
        }
        let sound = bytes.split_first_chunk().filter(|(sum, body)| u32::from_le_bytes(**sum) == crc32fast::hash(body));
        match sound.and_then(|(_, body)| message_pack::decode(body).ok()) {
            // The last process may have ended between the rename and its sync.
            Some(keys) => {
                world.disk.sync_dir(this.directory()).map_err(|error| disk_error(&error))?;
                *this.keys.write() = keys;
            }
            None if !bytes.is_empty() => {
                return Err(Error::Foreign(format!(
                    "{}: not a valid store key file (store.key_file). Nothing was changed. Restore the key file. If \
                     the keys are lost, so are the Secrets in this store: rename the file, run `shoal down --reset`, which \
                     keeps the local volumes, and then join again or restore a backup",
                    path.display()
                )));
            }
            None if used => this.keep(vec![Key { made: 0, ..this.new_key() }])?,
            None => this.keep(vec![this.new_key()])?,
        }
        Ok(this)
    }

    /// See [`crate::Store::key_made`].
    pub fn made(&self) -> Timestamp {
        Timestamp(if let [only] = &self.keys.read()[..] { only.made } else { 0 })
    }

    /// Copies the current keys in memory. Later rotations do not change the copy; use it only to decrypt.
    pub(crate) fn snapshot(&self) -> Self {
        self.snapshot_with(|| ()).0
    }

    /// Like [`Self::snapshot`], and runs `capture` while the keys cannot change. `capture` must not use this keyring.
    pub(crate) fn snapshot_with<T>(&self, capture: impl FnOnce() -> T) -> (Self, T) {
        let keys = self.keys.read();
        (Self { keys: RwLock::new(keys.clone()), path: self.path.clone(), world: self.world.clone() }, capture())
    }

    /// Adds a key, unless an unfinished rotation has.
    pub(crate) fn begin_rotation(&self) -> Result<(), Error> {
        let keys = self.keys.read().clone();
        if keys.len() > 1 { Ok(()) } else { self.keep([keys, vec![self.new_key()]].concat()) }
    }

    /// Destroys all keys but the last.
    pub(crate) fn end_rotation(&self) -> Result<(), Error> {
        let last = self.keys.read().last().cloned();
        self.keep(last.into_iter().collect())
    }

    /// The value of `object` as it goes to the disk.
    ///
    /// # Errors
    /// Where it is too long for the cipher.
    pub fn encrypt(&self, object: &ObjectKey, value: &[u8]) -> io::Result<Vec<u8>> {
        let (data_key, nonce, bound) = (self.random::<KEY_LEN>(), self.random(), object.encode());
        let encrypted = self.keys.read().last().and_then(|key| {
            let wrapped = seal(&key.secret, nonce, &bound, &data_key)?;
            Some([&key.id[..], &nonce, &wrapped, &seal(&data_key, ONLY_NONCE, &bound, value)?].concat())
        });
        encrypted.ok_or_else(|| io::Error::other(format!("failed to encrypt {object}")))
    }

    /// The value of `object`; `None` where its key is not here, or it is another object's, or was changed.
    pub fn decrypt(&self, object: &ObjectKey, stored: &[u8]) -> Option<Vec<u8>> {
        let (id, rest) = stored.split_first_chunk()?;
        let (nonce, rest) = rest.split_first_chunk()?;
        let (wrapped, value) = rest.split_at_checked(WRAPPED_LEN)?;
        let (secret, bound) = (self.keys.read().iter().find(|key| key.id == *id)?.secret, object.encode());
        open(&open(&secret, *nonce, &bound, wrapped)?, ONLY_NONCE, &bound, value)
    }

    fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("."))
    }

    fn random<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.world.entropy.fill(&mut bytes);
        bytes
    }

    fn new_key(&self) -> Key {
        Key { id: self.random(), made: self.world.clock.now().0, secret: self.random() }
    }

    /// Uses `keys` once they are durable.
    fn keep(&self, keys: Vec<Key>) -> Result<(), Error> {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", self.path.display()));
        checked_file::write(&*self.world.disk, &self.path, &keys).map_err(|error| disk_error(&named(error)))?;
        *self.keys.write() = keys;
        Ok(())
    }
}

fn cipher(key: &[u8]) -> Option<LessSafeKey> {
    UnboundKey::new(&AES_256_GCM, key).ok().map(LessSafeKey::new)
}

fn seal(key: &[u8], nonce: [u8; NONCE_LEN], bound: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = plain.to_vec();
    cipher(key)?.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(bound), &mut bytes).ok()?;
    Some(bytes)
}

fn open(key: &[u8], nonce: [u8; NONCE_LEN], bound: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = sealed.to_vec();
    let plain =
        cipher(key)?.open_in_place(Nonce::assume_unique_for_key(nonce), Aad::from(bound), &mut bytes).ok()?.len();
    bytes.truncate(plain);
    Some(bytes)
}
