//! Segments that are allocated ahead of their need, so that a disk which others have filled does not stop the log at once.
//!
//! They lie beside the log's directory, in which older releases refuse what they do not know. None is synced: one that a crash
//! takes is made again.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::LogSize;
use shoal_world::disk::Disk;

/// They take at most one part in this many of the disk.
const DISK_PART: u64 = 50;

/// The segments that are held back. What an earlier life of the process left counts.
pub struct Reserve {
    disk: Arc<dyn Disk>,
    /// The log's directory.
    log: PathBuf,
    segment_bytes: u64,
    most: usize,
    /// The number of segments for the size of the store; `None` until that is known.
    wanted: Option<usize>,
}

impl Reserve {
    /// The reserve of the log in `log`.
    pub fn new(disk: Arc<dyn Disk>, log: &Path, size: LogSize) -> Self {
        let LogSize { segment_bytes, reserve_segments } = size;
        let fit = disk.size(log).map_or(u64::MAX, |bytes| bytes / DISK_PART / segment_bytes.max(1));
        let most = reserve_segments.min(usize::try_from(fit).unwrap_or(usize::MAX));
        Self { disk, log: log.to_owned(), segment_bytes, most, wanted: None }
    }

    /// Allocates what is missing, as far as there is room.
    pub fn fill(&self) {
        let wanted = self.wanted.unwrap_or(self.most.min(1));
        let _ = (0..wanted).all(|number| allocate(&*self.disk, &self.path(number), self.segment_bytes));
    }

    /// Reserves as much as the store uses, and at least one segment. A nearly full disk gets nothing back, because the
    /// reserve is about to be needed.
    pub fn resize(&mut self, used_bytes: u64) {
        let segments = usize::try_from(used_bytes / self.segment_bytes.max(1)).unwrap_or(usize::MAX);
        let wanted = self.most.min(segments.max(1));
        let surplus = wanted..self.wanted.unwrap_or(self.most);
        if self.wanted == Some(wanted) || (!surplus.is_empty() && self.is_disk_nearly_full()) {
            return;
        }
        self.wanted = Some(wanted);
        for number in surplus {
            let _ = self.disk.remove(&self.path(number));
        }
        self.fill();
    }

    /// Makes one of them the file `to`, which needs no room. Gives whether there was one.
    pub fn take(&self, to: &Path) -> bool {
        let taken = (0..self.most).rev().find(|number| self.disk.rename(&self.path(*number), to).is_ok());
        if let Some(left) = taken {
            tracing::warn!(left, "the disk is full; the Raft log is using a reserved segment");
        }
        taken.is_some()
    }

    fn is_disk_nearly_full(&self) -> bool {
        self.disk.free(&self.log).is_some_and(|free| free < self.most as u64 * self.segment_bytes)
    }

    fn path(&self, number: usize) -> PathBuf {
        self.log.with_extension(format!("reserve-{number}"))
    }
}

/// Makes `path` a file of `bytes` whose room is its own. Gives whether there is that much.
pub fn allocate(disk: &dyn Disk, path: &Path, bytes: u64) -> bool {
    let made = disk.open(path, true).and_then(|mut file| file.set_len(bytes)).is_ok();
    if !made {
        // A part of it must not hold the room that others need.
        let _ = disk.remove(path);
    }
    made
}
