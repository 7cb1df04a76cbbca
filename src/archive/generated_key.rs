//! The key of the repositories that the cluster keeps by itself, on its own nodes.

use std::io;

use ring::digest::{SHA256, digest};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use rustic_core::repofile::{KeyFile, MasterKey};
use rustic_core::{FileType, WriteBackend as _};

use crate::backend::ResticBackend;
use crate::error::Error;
use crate::packs::{encrypt, id_of};
use crate::volume::VolumeKey;

/// A passphrase of 256 random bits cannot be guessed, so its key files need not cost the usual 128 MiB and one second.
const SCRYPT_LOG_N: u8 = 10;
const SCRYPT_R: u32 = 8;
/// restic accepts no other length.
const SALT_BYTES: usize = 64;
const NAME_CHARACTERS: usize = 8;

/// It has no `Debug`, so that it cannot be logged.
#[derive(Clone)]
pub struct GeneratedKey {
    passphrase: String,
}

impl GeneratedKey {
    /// Derives the key from a random secret, which the passphrase does not reveal.
    pub fn derive(secret: &str) -> Self {
        Self { passphrase: hex_digest(secret.trim(), "shoal copies passphrase 1") }
    }

    /// The passphrase with which `shoal restore` and restic open the repositories.
    pub fn passphrase(&self) -> &str {
        &self.passphrase
    }

    /// The name of the repository's directory. The copies of a former cluster thus stay apart.
    pub fn repository_name(&self) -> String {
        hex_digest(&self.passphrase, "shoal copies name 1").chars().take(NAME_CHARACTERS).collect()
    }

    /// The owner derives it, so that it never runs scrypt with parameters that a holder has supplied.
    pub(crate) fn master_key(&self) -> Result<MasterKey, Error> {
        VolumeKey::sign(self.passphrase.as_bytes(), "shoal copies key 1").master_key()
    }
}

/// Adds a key file that opens `master` with a generated passphrase.
pub(crate) fn add_key_file(backend: &ResticBackend, master: &MasterKey, passphrase: &str) -> Result<(), Error> {
    let failed = || io::Error::other("failed to create a key file");
    let mut salt = vec![0; SALT_BYTES];
    SystemRandom::new().fill(&mut salt).map_err(|_| failed())?;
    let mut key = [0; 64];
    let cost = scrypt::Params::new(SCRYPT_LOG_N, SCRYPT_R, 1).map_err(|_| failed())?;
    scrypt::scrypt(passphrase.as_bytes(), &salt, &cost, &mut key).map_err(|_| failed())?;
    let file = KeyFile {
        hostname: None,
        username: None,
        created: None,
        kdf: "scrypt".into(),
        n: 1 << SCRYPT_LOG_N,
        r: SCRYPT_R,
        p: 1,
        data: encrypt(&key.into(), &serde_json::to_vec(master).map_err(io::Error::from)?)?,
        salt,
    };
    let content = serde_json::to_vec(&file).map_err(io::Error::from)?;
    let id = id_of(&digest(&SHA256, &content));
    Ok(backend.write_bytes(FileType::Key, &id, false, content.into())?)
}

fn hex_digest(key: &str, purpose: &str) -> String {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()), purpose.as_bytes());
    tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}
