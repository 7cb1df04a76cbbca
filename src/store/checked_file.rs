//! A file that is replaced whole: MessagePack behind its CRC-32.

use std::io;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Error, damaged, disk_error};
use shoal_model::message_pack;
use shoal_world::disk::{Disk, DiskFile};

/// What was written to `path`; `None` where there is no such file.
///
/// # Errors
/// [`Error::Damaged`], and those of the disk.
pub fn read<T: DeserializeOwned>(disk: &dyn Disk, path: &Path) -> Result<Option<T>, Error> {
    let all = || {
        let file = disk.open(path, false)?;
        let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        file.read_at(0, &mut bytes).map(|_| bytes)
    };
    let bytes = match all() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes.map_err(|error| disk_error(&error))?,
    };
    let sound = bytes.split_first_chunk().filter(|(sum, body)| u32::from_le_bytes(**sum) == crc32fast::hash(body));
    let value = sound.and_then(|(_, body)| message_pack::decode(body).ok());
    value.map(Some).ok_or_else(|| damaged(path, "checksum mismatch"))
}

/// Makes `value` what `path` holds, durably.
///
/// # Errors
/// As [`replace`].
pub fn write(disk: &dyn Disk, path: &Path, value: &impl Serialize) -> io::Result<()> {
    let body = rmp_serde::to_vec(value).map_err(io::Error::other)?;
    replace(disk, path, |file| file.write_at(0, &[&crc32fast::hash(&body).to_le_bytes(), &body[..]].concat()))
}

/// Makes what `fill` writes into an empty file what `path` holds, durably.
///
/// # Errors
/// As the disk says; `path` holds the old or the new then.
pub fn replace(disk: &dyn Disk, path: &Path, fill: impl FnOnce(&mut dyn DiskFile) -> io::Result<()>) -> io::Result<()> {
    let draft = path.with_extension("draft");
    let write = || {
        let mut file = disk.open(&draft, true)?;
        file.set_len(0)?;
        fill(&mut *file)?;
        file.sync()?;
        disk.rename(&draft, path)
    };
    // Half a file must not hold the room that a full disk needs.
    write().inspect_err(|_| drop(disk.remove(&draft)))?;
    disk.sync_dir(path.parent().unwrap_or(Path::new(".")))
}
