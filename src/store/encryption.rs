//! Secrets on the disk: envelope encryption with AES-256-GCM, in the log and in the persisted state.
//!
//! Each value has a data key of its own, which lies beside it, wrapped by the store's key; both are bound to the object's key.
//! Every store has its own keys, in a file outside of its directory, and they never travel: replicas send each other values over
//! the mesh's TLS. So no node is ever the only one with a key that others need.
//!
//! An encrypted value: id of the store's key (8 bytes), nonce (12), wrapped data key (48), ciphertext, tag (16).
//! `entries` the log's part, `keyring` the keys and their file, `key_file` the check that they are not missing.

pub mod entries;
pub(super) mod key_file;
mod keyring;

use std::time::Duration;

pub use self::keyring::Keyring;
use super::{Error, Store};
use shoal_model::{Revision, Timestamp};

/// Bound on each wait of a rotation for the log.
const STEP_WITHIN: Duration = Duration::from_secs(30);
/// How often it looks whether the log is dropped.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The resources that are encrypted on the disk.
pub(crate) const ENCRYPTED: [&str; 3] = ["secrets", super::record::TOKEN_KEYS, super::record::UNDO_SECRETS];

/// Whether objects of a resource are encrypted on the disk.
pub fn covers(resource: &str) -> bool {
    ENCRYPTED.contains(&resource)
}

impl Store {
    /// Since when all Secrets here are encrypted by one key; the beginning of time while a rotation is not finished, or older data
    /// may be plain. `None` for a store without keys.
    pub fn key_made(&self) -> Option<Timestamp> {
        self.inner.shared.keys.as_ref().map(|keys| keys.made())
    }

    /// Encrypts everything by a new key and destroys the old ones, while the store is in use. One call at a time.
    ///
    /// # Errors
    /// Those of the disk; [`Error::Unavailable`] where the log's end is not committed, or still needed. The old keys stay then, and
    /// the next call goes on.
    pub async fn rotate_key(&self) -> Result<(), Error> {
        let Some(keys) = &self.inner.shared.keys else { return Ok(()) };
        keys.begin_rotation()?;
        if self.is_worker() {
            self.persist_copy().await.map(drop)?;
        } else {
            self.rewrite().await?;
        }
        keys.end_rotation()
    }

    /// Drops every entry that the log has now, and writes the table's Secrets again.
    async fn rewrite(&self) -> Result<(), Error> {
        let end = self.log_end();
        tokio::time::timeout(STEP_WITHIN, self.applied(Revision(end))).await.map_err(|_| Error::Unavailable)??;
        self.inner.consensus.snapshot(0).await?;
        let dropped = async {
            while !self.inner.log.has_purged(end) {
                tokio::time::sleep(LOOK_EVERY).await;
            }
        };
        tokio::time::timeout(STEP_WITHIN, dropped).await.map_err(|_| Error::Unavailable)?;
        self.inner.receiver.expire(tokio::time::Instant::now());
        self.inner.consensus.machine().encrypt_again().await
    }
}
