//! An image in a file: a worker's copy, which is small and written whole, and the state as older releases kept it.

use std::path::{Path, PathBuf};

use super::StateHome;
use crate::image::{Decoder, Encoder};
use crate::mvcc::{Mvcc, Restoring, Selected, StateHead};
use crate::{Change, Error, checked_file, damaged, disk_error};

const IMAGE: &str = "image";
/// Extension of an older release's image that waits for its log.
const STAGED: &str = "staged";
/// Bytes that are read at a time.
const PART_BYTES: usize = 256 << 10;

/// The image that an older release would have started from.
pub fn of_replica(home: &StateHome, purged: Option<u64>) -> Result<Option<PathBuf>, Error> {
    Ok(home.staged_at(STAGED, purged)?.or(home.files(IMAGE)?.pop()))
}

/// Removes every image.
pub fn remove_all(home: &StateHome) -> Result<(), Error> {
    home.remove([home.files(IMAGE)?, home.files(STAGED)?].concat())
}

/// The newest image in memory, and its consensus part; an empty state where there is none.
pub fn load(home: &StateHome) -> Result<(Mvcc, Vec<u8>), Error> {
    let Some(path) = home.files(IMAGE)?.pop() else { return Ok(Default::default()) };
    let mut state = Restoring::default();
    let head = read(home, &path, &mut |versions| {
        versions.into_iter().for_each(|change| state.add(Selected::Memory(change.record.into())));
        Ok(())
    })?;
    Ok((state.finish(&head, Vec::new(), None), head.consensus))
}

/// Gives all versions to `sink`, some at a time.
pub fn read(
    home: &StateHome,
    path: &Path,
    sink: &mut dyn FnMut(Vec<Change>) -> Result<(), Error>,
) -> Result<StateHead, Error> {
    let file = home.disk.open(path, false).map_err(|error| disk_error(&error))?;
    let (mut decoder, mut part, mut at) = (Decoder::new(home.keys.clone()), vec![0; PART_BYTES], 0);
    loop {
        let read = file.read_at(at, &mut part).map_err(|error| disk_error(&error))?;
        if read == 0 {
            return decoder.finish().map_err(|what| damaged(path, what));
        }
        sink(decoder.push(part.get(..read).unwrap_or_default()).map_err(|what| damaged(path, what))?)?;
        at += read as u64;
    }
}

/// Writes an image in place of all others; gives its bytes.
pub fn write(home: &StateHome, head: &StateHead, versions: impl Iterator<Item = Change>) -> Result<u64, Error> {
    let path = home.dir.join(format!("{:020}.{IMAGE}", head.applied.0));
    let (mut encoder, mut at) = (Encoder::new(head, versions.map(Ok), home.keys.clone()), 0);
    let written = checked_file::replace(&*home.disk, &path, |file| {
        while let Some(frame) = encoder.next_frame()? {
            file.write_at(at, &frame)?;
            at += frame.len() as u64;
        }
        Ok(())
    });
    written.map_err(|error| disk_error(&error))?;
    for old in home.files(IMAGE)?.into_iter().filter(|old| *old != path) {
        home.disk.remove(&old).map_err(|error| disk_error(&error))?;
    }
    Ok(at)
}
