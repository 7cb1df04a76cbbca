//! Space that a file has reserved, with `fallocate` or by writing zeros. Copying only its data would release it.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statfs::{XFS_SUPER_MAGIC, fstatfs};

/// A file with more ranges between its holes keeps the space of the first ones.
const MAX_RANGES: usize = 1024;
const EXTENTS_PER_CALL: usize = 32;

/// `struct fiemap` of `linux/fiemap.h`, with room for the result.
#[repr(C)]
#[derive(Default)]
pub struct ExtentMap {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    capacity: u32,
    padding: u32,
    /// Each begins with its offset in the file, its offset on the disk and its length.
    extents: [[u64; 7]; EXTENTS_PER_CALL],
}

// FS_IOC_FIEMAP. Its number has the size of the structure without the extents.
nix::ioctl_readwrite_bad!(map_extents, nix::request_code_readwrite!(b'f', 11, 32), ExtentMap);

/// The allocated ranges of `file`, or none if `data_bytes`, the size of its blocks that are not zero, explains its space.
pub fn reserved_ranges(file: &File, data_bytes: u64) -> io::Result<Vec<Range<u64>>> {
    let metadata = file.metadata()?;
    let allocated = metadata.blocks() * 512;
    let mut ranges: Vec<Range<u64>> = Vec::new();
    if allocated <= data_bytes.next_multiple_of(4096) {
        return Ok(ranges);
    }
    // XFS allocates beyond the end of a growing file by itself, and releases that space later.
    let limit = if fstatfs(file)?.filesystem_type() == XFS_SUPER_MAGIC { metadata.len() } else { u64::MAX };
    let mut start = 0;
    while start < limit && ranges.len() < MAX_RANGES {
        let mut map =
            ExtentMap { start, length: limit - start, capacity: EXTENTS_PER_CALL as u32, ..ExtentMap::default() };
        // SAFETY: the kernel writes at most `capacity` extents.
        if unsafe { map_extents(file.as_raw_fd(), &raw mut map) }.is_err() {
            // Without a map, as on tmpfs, only a file without holes is recognized.
            if ranges.is_empty() && (1..=allocated).contains(&metadata.len()) {
                ranges.push(0..metadata.len());
            }
            break;
        }
        for [offset, _, length, ..] in map.extents.into_iter().take(map.mapped as usize) {
            start = offset.saturating_add(length).min(limit);
            match ranges.last_mut() {
                Some(last) if last.end >= offset => last.end = start,
                _ => ranges.push(offset..start),
            }
        }
        if map.mapped < map.capacity {
            break;
        }
    }
    Ok(ranges)
}

/// Allocates `range` without changing the file's size or data, if the file system can.
pub fn reserve(file: &File, range: Range<u64>) -> io::Result<()> {
    if range.is_empty() {
        return Ok(());
    }
    match fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, range.start as i64, (range.end - range.start) as i64) {
        Ok(()) | Err(Errno::EOPNOTSUPP) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}
