//! Disk space that a node holds back for its small files, so that it starts on a full disk.
//!
//! The reserve is one allocated file in the data directory, and is shortened when a write finds the
//! disk full. Once it is used up, one of the log's reserve segments is deleted to refill it.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use shoal_world::disk::Disk as _;
use shoal_world::disk::real::RealDisk;

/// The name of the reserve in the data directory.
const FILE: &str = "files.reserve";
/// The prefix of the log's reserve segments in the store's directory.
const LOG_RESERVE: &str = "log.reserve-";
/// The size of a full reserve.
const RESERVE_BYTES: u64 = 2 << 20;
/// The space released for one write.
const WRITE_BYTES: u64 = 16 << 10;
/// The space released at a start, for the files that the store and the runtime create when they open.
const START_BYTES: u64 = 256 << 10;

/// Fills the reserve of the data directory, or releases space for a start if the disk is full.
pub fn prepare_reserve(data: &Path) {
    match RealDisk.free(data) {
        Some(free) if free < START_BYTES => drop(release(data, START_BYTES)),
        Some(free) if free >= 2 * RESERVE_BYTES => fill(data),
        _ => {}
    }
}

/// Releases space for a write of `path`. Returns false if its data directory has no reserve left.
pub(super) fn release_for(path: &Path) -> bool {
    // Small files lie in the data directory or in `pki` below it.
    path.ancestors().skip(1).take(2).any(|data| release(data, WRITE_BYTES))
}

fn release(data: &Path, bytes: u64) -> bool {
    let path = data.join(FILE);
    let size = fs::metadata(&path).map_or(0, |metadata| metadata.len());
    if size == 0 {
        let Some(segment) = log_segment(data).filter(|segment| fs::remove_file(segment).is_ok()) else { return false };
        tracing::warn!(segment = %segment.display(), "the disk is full; released a reserve segment of the log");
        fill(data);
        return true;
    }
    let left = size.saturating_sub(bytes);
    tracing::warn!(left, "the disk is full; releasing space reserved for the node's own files");
    RealDisk.open(&path, false).and_then(|mut file| file.set_len(left)).is_ok()
}

fn fill(data: &Path) {
    let path = data.join(FILE);
    if fs::metadata(&path).is_ok_and(|metadata| metadata.len() == RESERVE_BYTES) {
        return;
    }
    if let Err(error) = RealDisk.open(&path, true).and_then(|mut file| file.set_len(RESERVE_BYTES)) {
        tracing::warn!(path = %path.display(), %error, "failed to reserve disk space");
    }
}

fn log_segment(data: &Path) -> Option<PathBuf> {
    // A segment on another disk would free no space here.
    if fs::metadata(data).ok()?.dev() != fs::metadata(data.join("store")).ok()?.dev() {
        return None;
    }
    let is_reserve =
        |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(LOG_RESERVE));
    RealDisk.list(&data.join("store")).ok()?.into_iter().rfind(is_reserve)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_is_released_in_pieces_and_then_refilled_from_the_log() {
        let data = tempfile::tempdir().unwrap();
        let (key, segment) = (data.path().join("pki/node.pem"), data.path().join("store/log.reserve-0"));
        let size = || fs::metadata(data.path().join(FILE)).unwrap().len();
        assert!(!release_for(&key));
        prepare_reserve(data.path());
        assert!(release_for(&key));
        assert_eq!(size(), RESERVE_BYTES - WRITE_BYTES);
        assert!(release(data.path(), RESERVE_BYTES) && !release_for(&key));
        fs::create_dir(data.path().join("store")).unwrap();
        fs::write(&segment, "").unwrap();
        assert!(release_for(&key));
        assert_eq!((size(), segment.exists()), (RESERVE_BYTES, false));
    }
}
