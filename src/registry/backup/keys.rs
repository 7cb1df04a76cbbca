//! Token signing keys in a restore.
//!
//! A restore never replaces or deletes the cluster's keys, so its tokens stay valid. If the backup is of the same cluster,
//! the keys that the store has lost are added, whether the backup has them as a Secret or as a record. The keys of another
//! cluster are never added: a new cluster must not accept tokens that were forged with a leaked key.

use std::io::Read;

use bytes::Bytes;

use crate::token_keys::{KeyEntries, StoredKeys, is_secret, record_key};
use shoal_kube::status::Status;
use shoal_model::Timestamp;
use shoal_store::backup::{BackupReader, Error};
use shoal_store::{Op, Store, level};
use shoal_world::World;

/// The object of `backup` whose keys the cluster needs, if there is one. `current` is a backup of the cluster.
pub(super) fn find_missing(
    backup: BackupReader<impl Read>,
    current: BackupReader<impl Read>,
) -> Result<Option<Bytes>, Error> {
    let is_same_cluster = backup.head().cluster == current.head().cluster;
    let Some(now) = Timestamp::parse(&current.head().time).filter(|_| is_same_cluster) else { return Ok(None) };
    // A cluster that still has the Secret may run an older release, which rejects the import.
    let KeyObjects { secret: None, record: Some(present) } = KeyObjects::read(current)? else { return Ok(None) };
    let saved = KeyObjects::read(backup)?;
    Ok(saved.secret.or(saved.record).filter(|saved| match (KeyEntries::decode(&present), KeyEntries::decode(saved)) {
        (Ok(mut present), Ok(saved)) => present.import(saved, now) > 0,
        _ => false,
    }))
}

/// The operations that add the keys of `saved` to those of the cluster.
pub(super) fn import(store: &Store, world: &World, saved: &[u8]) -> Result<Vec<Op>, Status> {
    if store.level() < level::TOKEN_KEYS {
        return Ok(Vec::new());
    }
    let stored = StoredKeys::read(store);
    let mut entries = stored.entries()?;
    if entries.import(KeyEntries::decode(saved)?, world.clock.now()) == 0 {
        return Ok(Vec::new());
    }
    stored.replace(&entries, world)
}

#[derive(Default)]
struct KeyObjects {
    secret: Option<Bytes>,
    record: Option<Bytes>,
}

impl KeyObjects {
    fn read(mut backup: BackupReader<impl Read>) -> Result<Self, Error> {
        let mut found = Self::default();
        let record_key = record_key();
        while let Some(object) = backup.next_object()? {
            if is_secret(&object.key) {
                found.secret = Some(object.value);
            } else if object.key == record_key {
                found.record = Some(object.value);
            }
        }
        Ok(found)
    }
}
