//! Mounts an `emptyDir` on hugetlbfs.

use std::fs;
use std::io;
use std::path::Path;

use nix::mount::{MsFlags, mount};

use crate::directory::Access;
use crate::mounts;

/// Mounts a hugetlbfs with pages of `page_bytes` and a size of `limit_bytes` at `point`, unless it is mounted.
pub(super) fn mount_at(point: &Path, access: Access, page_bytes: u64, limit_bytes: u64) -> io::Result<()> {
    fs::create_dir_all(point)?;
    if mounts::is_point(point)? {
        return Ok(());
    }
    let mut options = format!("pagesize={page_bytes},size={limit_bytes},mode={:o}", access.mode);
    options.extend(access.group.map(|group| format!(",gid={group}")));
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some("nodev"), point, Some("hugetlbfs"), flags, Some(options.as_str())).map_err(|error| {
        io::Error::other(format!("failed to mount hugetlbfs with a page size of {page_bytes} bytes: {error}"))
    })
}
