//! Incremental copies of volume data, for snapshots, backups and moves.
//!
//! A volume is a directory or one image file. A [`CopySource`] remembers a hash of each block that it has sent, so each
//! pass after the first sends only the changes. A pass over data that is being written is safe but not consistent. The
//! copy is exact after a pass during which nothing writes.
//!
//! All functions block. None follows a symbolic link inside a volume, because its pods can write there.

mod attributes;
mod entry;
mod frame;
mod import;
mod manifest;
mod pass;
mod reserved;
mod scan;
mod source;
mod survey;
mod target;
#[cfg(test)]
mod tests;
mod walk;

use std::io;
use std::path::Path;

use frame::Discard;

pub use attributes::is_portable_attribute;
pub use entry::{MAX_DEPTH, OpenEntry, Stamp};
pub use frame::{CopyFrame, FrameCodec, FrameSink, MAX_FRAME_BYTES};
pub use import::packet::{HEARTBEAT_INTERVAL, IMPORT_VERSION, MAX_OPEN_IMPORTS, SILENCE_TIMEOUT};
pub use import::packet::{ImportMessage, ImportPacket, ImportPass, ImportProgress, PassSummary, SentPass};
pub use import::sender::{SENDER_COMMAND, run_sender};
pub use import::staged::{SpaceCheck, StagedImport};
pub use manifest::TreeDigest;
pub use pass::PassReport;
pub use reserved::{reserve, reserved_ranges};
pub use source::{CopySource, OmittedFiles};
pub use survey::{content_stamp, quiet_stamp, used_bytes, used_bytes_without};
pub use target::{CopyTarget, LimitedTarget, has_reflinks};
pub use walk::{WalkedEntry, walk};

/// Copies data that nothing writes to, and makes the copy durable.
pub fn copy(from: &Path, to: &Path, is_cancelled: &dyn Fn() -> bool) -> io::Result<PassReport> {
    let mut source = CopySource::open(from)?;
    let mut target = CopyTarget::create(to)?;
    let report = source.pass(&mut target, is_cancelled)?;
    target.sync()?;
    Ok(report)
}

/// Reads all data under `path`. The result equals [`CopySource::digest`] if `path` is an exact copy of that source.
pub fn digest(path: &Path, is_cancelled: &dyn Fn() -> bool) -> io::Result<TreeDigest> {
    let mut source = CopySource::open(path)?;
    source.pass(&mut Discard, is_cancelled)?;
    Ok(source.digest())
}
