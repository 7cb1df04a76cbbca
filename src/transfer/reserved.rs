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
    if allocated <= data_bytes.next_multiple_of(4096) {
        return Ok(Vec::new());
    }
    // XFS allocates beyond the end of a growing file by itself, and releases that space later.
    let limit = if fstatfs(file)?.filesystem_type() == XFS_SUPER_MAGIC { metadata.len() } else { u64::MAX };
    // Without a map, only a file without holes is recognized.
    let whole = (1..=allocated).contains(&metadata.len()).then_some(0..metadata.len());
    Ok(allocated_ranges(file, 0..limit, MAX_RANGES).unwrap_or_else(|| whole.into_iter().collect()))
}

/// Allocates `range` without changing the file's size or data, if the file system can.
pub fn reserve(file: &File, range: Range<u64>) -> io::Result<()> {
    reserve_within(file, range, u64::MAX)
}

/// The same, but fails with [`io::ErrorKind::StorageFull`] if that takes more than `spare_bytes`.
pub fn reserve_within(file: &File, range: Range<u64>, spare_bytes: u64) -> io::Result<()> {
    // XFS requires free space and quota for all of a request, even for the parts that are allocated.
    let allocated = allocated_ranges(file, range.clone(), usize::MAX);
    let unmapped_bytes = if allocated.is_some() { 0 } else { file.metadata()?.blocks() * 512 };
    let mut holes = Vec::new();
    let mut start = range.start;
    for next in allocated.unwrap_or_default() {
        holes.push(start..next.start);
        start = next.end;
    }
    holes.push(start..range.end);
    holes.retain(|hole| hole.start < hole.end);
    let needed_bytes = holes.iter().map(|hole| hole.end - hole.start).sum::<u64>().saturating_sub(unmapped_bytes);
    if needed_bytes > spare_bytes {
        let message = format!("the node's data disk has no space to reserve {} MiB", needed_bytes.div_ceil(1 << 20));
        return Err(io::Error::new(io::ErrorKind::StorageFull, message));
    }
    for hole in holes {
        match fallocate(file, FallocateFlags::FALLOC_FL_KEEP_SIZE, hole.start as i64, (hole.end - hole.start) as i64) {
            Err(Errno::EOPNOTSUPP) => break,
            result => result?,
        }
    }
    Ok(())
}

/// The allocated ranges that overlap `within`, up to about `max_ranges`. `None` without a map of extents, as on tmpfs.
fn allocated_ranges(file: &File, within: Range<u64>, max_ranges: usize) -> Option<Vec<Range<u64>>> {
    let mut ranges: Vec<Range<u64>> = Vec::new();
    let mut start = within.start;
    while start < within.end && ranges.len() < max_ranges {
        let mut map =
            ExtentMap { start, length: within.end - start, capacity: EXTENTS_PER_CALL as u32, ..ExtentMap::default() };
        // SAFETY: the kernel writes at most `capacity` extents.
        unsafe { map_extents(file.as_raw_fd(), &raw mut map) }.ok()?;
        for [offset, _, length, ..] in map.extents.into_iter().take(map.mapped as usize) {
            start = offset.saturating_add(length).min(within.end);
            match ranges.last_mut() {
                Some(last) if last.end >= offset => last.end = start,
                _ => ranges.push(offset..start),
            }
        }
        if map.mapped < map.capacity {
            break;
        }
    }
    Some(ranges)
}
