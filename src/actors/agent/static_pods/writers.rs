//! Finds a process that is still writing a manifest, such as a stalled download. These functions block.
//!
//! A read lease would be cheaper, but the kernel breaks one with a signal that terminates its holder.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The mode bit of a link in `/proc/PID/fd` whose file is open for writing.
const OPEN_FOR_WRITING: u32 = 0o200;

/// The PID of a process that has `path` open for writing. Writers on other hosts are not visible.
pub fn find(path: &Path) -> Option<u32> {
    let path = fs::canonicalize(path).ok()?;
    let file = fs::metadata(&path).ok()?;
    let processes = fs::read_dir("/proc").ok()?.flatten();
    processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).find(|pid: &u32| {
        let mut descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        descriptors.any(|descriptor| is_writing(&descriptor.path(), &path, &file))
    })
}

/// A writer in a container sees another directory, so only the file's name is compared. That comes before the `stat`,
/// which would hang on a file of an unreachable network file system.
fn is_writing(descriptor: &Path, path: &Path, file: &Metadata) -> bool {
    fs::read_link(descriptor).is_ok_and(|target| target.file_name() == path.file_name())
        && fs::symlink_metadata(descriptor).is_ok_and(|link| link.mode() & OPEN_FOR_WRITING != 0)
        && fs::metadata(descriptor).is_ok_and(|open| open.dev() == file.dev() && open.ino() == file.ino())
}
