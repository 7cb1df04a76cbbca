//! Opens the key file of a store, and rejects a missing one if the store had keys before.
//!
//! The file is often on another device. If that device is not mounted, new keys would land on the wrong disk and the store
//! would look damaged.

use std::io;
use std::path::Path;

use super::Keyring;
use crate::{Error, disk_error};
use shoal_world::World;
use shoal_world::disk::Disk;

/// An empty file in the store's directory that records that the store has keys.
const MARKER: &str = "encrypted";
/// Every release that writes this file also creates keys. It identifies stores that have no marker yet.
const TABLE_POINTER: &str = "state/current";

/// Opens the keys at `path` for the store in `dir`. `used` is as for [`Keyring::open`].
///
/// # Errors
/// [`Error::Foreign`] if the store had keys and the file is missing or empty, and the errors of [`Keyring::open`].
pub fn open(path: &Path, dir: &Path, used: bool, world: &World) -> Result<Keyring, Error> {
    let disk = &*world.disk;
    let is_marked = file_len(disk, &dir.join(MARKER))?.is_some();
    let had_keys = is_marked || file_len(disk, &dir.join(TABLE_POINTER))?.is_some();
    if had_keys && file_len(disk, path)?.unwrap_or(0) == 0 {
        return Err(Error::Foreign(format!(
            "{path}: the key file (store.key_file) is missing or empty, but the store in {dir} is encrypted. Nothing was \
             changed. Mount the device that holds the file, or restore the file. If the keys are lost, so are the Secrets \
             in this store: run `shoal down --reset`, which keeps the local volumes, and then join again or restore a backup",
            path = path.display(),
            dir = dir.display()
        )));
    }
    let keys = Keyring::open(path, used, world)?;
    // A full disk must not prevent the start. The next start tries again.
    if !is_marked && let Err(error) = disk.open(&dir.join(MARKER), true).and_then(|_| disk.sync_dir(dir)) {
        tracing::warn!(%error, dir = %dir.display(), "failed to record that the store is encrypted");
    }
    Ok(keys)
}

/// The length of a file, or `None` if it does not exist.
fn file_len(disk: &dyn Disk, path: &Path) -> Result<Option<u64>, Error> {
    match disk.open(path, false).and_then(|file| file.len()) {
        Ok(len) => Ok(Some(len)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(disk_error(&error)),
    }
}
