//! The passes of a copy within one node. They stop before the disk is full.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use crate::clock::uptime;
use shoal_transfer::{CopySource, CopyTarget, LimitedTarget, OmittedFiles, PassReport, Stamp};
use shoal_transfer::{has_reflinks, used_bytes_without};

/// The most passes before the freeze.
const MAX_PASSES_AHEAD: u32 = 5;
/// After a pass this short, another one would not shorten the freeze noticeably.
const SHORT_PASS: Duration = Duration::from_millis(250);
/// The interval between checks of the free space during a pass.
const SPACE_INTERVAL: Duration = Duration::from_millis(20);

/// Copies in progress.
pub(super) struct CopyPasses<'a> {
    copies: Vec<OneCopy<'a>>,
    /// Fails unless the given number of bytes can be written.
    check_space: &'a dyn Fn(u64) -> io::Result<()>,
    spare_bytes: &'a dyn Fn() -> io::Result<u64>,
    is_cancelled: &'a dyn Fn() -> bool,
    /// The duration of the last pass that followed another, without its sync. It predicts that of the next.
    repeat_time: Duration,
}

struct OneCopy<'a> {
    path: &'a Path,
    inode: u64,
    source: CopySource,
    target: CopyTarget,
    last_pass: PassReport,
}

impl<'a> CopyPasses<'a> {
    /// Opens each pair of a source and a target, if the disk has space for all. See [`CopySource::omitting`].
    pub fn open(
        pairs: &'a [(PathBuf, PathBuf)],
        omitted: &Arc<BTreeSet<Stamp>>,
        check_space: &'a dyn Fn(u64) -> io::Result<()>,
        spare_bytes: &'a dyn Fn() -> io::Result<u64>,
        is_cancelled: &'a dyn Fn() -> bool,
    ) -> io::Result<Self> {
        let mut needed_bytes = 0_u64;
        for (path, target) in pairs {
            let found = fs::metadata(path)
                .map_err(|error| io::Error::other(format!("failed to read {}: {error}", path.display())))?;
            if target.parent().is_some_and(has_reflinks) {
                continue;
            }
            let bytes = if found.is_file() { found.len() } else { used_bytes_without(path, omitted)? };
            needed_bytes = needed_bytes.saturating_add(bytes);
        }
        check_space(needed_bytes)?;
        let open = |(path, target): &'a (PathBuf, PathBuf)| {
            let inode = fs::metadata(path)?.ino();
            let source = CopySource::open(path)?.omitting(Arc::clone(omitted));
            Ok(OneCopy { path, inode, source, target: CopyTarget::create(target)?, last_pass: PassReport::default() })
        };
        let copies = pairs.iter().map(open).collect::<io::Result<_>>()?;
        Ok(Self { copies, check_space, spare_bytes, is_cancelled, repeat_time: Duration::ZERO })
    }

    /// Copies while the sources change, until the passes stop getting shorter. Calls `flush` before each.
    ///
    /// If a pass finds no change, returns the uptime at its start: the copies have the data of that instant.
    pub fn copy_ahead(&mut self, flush: &dyn Fn() -> io::Result<()>) -> io::Result<Option<Duration>> {
        let mut previous = Duration::MAX;
        for _ in 0..MAX_PASSES_AHEAD {
            let began = uptime();
            flush()?;
            let flushed = uptime();
            self.pass(&|| false)?;
            if previous != Duration::MAX {
                self.repeat_time = uptime().saturating_sub(flushed);
            }
            if !self.copies.iter().any(|copy| copy.last_pass.has_changes) {
                return Ok(Some(began));
            }
            // Otherwise the writeback of this pass would throttle the last one.
            self.sync()?;
            let took = uptime().saturating_sub(began);
            let is_busy = self.copies.iter().any(|copy| copy.last_pass.has_recent_writes);
            if is_busy && (took < SHORT_PASS || took > previous / 4 * 3) {
                break;
            }
            previous = took;
        }
        Ok(None)
    }

    /// Copies the changes since the last pass, unless `is_expired` ends it. Returns the size of all files.
    pub fn pass(&mut self, is_expired: &dyn Fn() -> bool) -> io::Result<u64> {
        let checked_at = Cell::new(uptime());
        let space_error = Cell::new(None);
        let is_full = Cell::new(false);
        let must_stop = || {
            if !is_full.get() && uptime().saturating_sub(checked_at.get()) >= SPACE_INTERVAL {
                checked_at.set(uptime());
                let error = (self.check_space)(0).err();
                is_full.set(error.is_some());
                space_error.set(error);
            }
            is_full.get() || is_expired() || (self.is_cancelled)()
        };
        for copy in &mut self.copies {
            let mut target = LimitedTarget { target: &mut copy.target, spare_bytes: self.spare_bytes };
            let report = copy.source.pass(&mut target, &must_stop);
            copy.last_pass = report.map_err(|error| space_error.take().unwrap_or(error))?;
        }
        Ok(self.total_bytes())
    }

    /// Whether the passes ahead show that one more would not end within `limit`.
    pub fn would_exceed(&self, limit: Duration) -> bool {
        self.repeat_time > limit && self.copies.iter().any(|copy| copy.last_pass.has_recent_writes)
    }

    pub fn total_bytes(&self) -> u64 {
        self.copies.iter().map(|copy| copy.last_pass.total_bytes).sum()
    }

    pub fn expect_frozen_writers(&mut self) {
        self.copies.iter_mut().for_each(|copy| copy.source.expect_frozen_writers());
    }

    pub fn omitted_files(&self) -> Vec<OmittedFiles> {
        self.copies.iter().map(|copy| copy.source.omitted_files()).collect()
    }

    /// Whether no source was replaced since the first pass, as an offline expansion replaces an image.
    pub fn has_same_sources(&self) -> io::Result<bool> {
        self.copies.iter().try_fold(true, |same, copy| Ok(same && fs::metadata(copy.path)?.ino() == copy.inode))
    }

    pub fn sync(&mut self) -> io::Result<()> {
        self.copies.iter_mut().try_for_each(|copy| copy.target.sync())
    }
}
