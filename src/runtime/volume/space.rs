//! Measures the free space of a file system.

use std::io;
use std::path::Path;

use nix::sys::statvfs::statvfs;

use crate::Error;
use crate::mounts::{resolve, table::MountTable};
use shoal_node::machine::DiskSpace;

/// Whether two directories take their space from one file system.
pub fn is_same_disk(one: &Path, other: &Path) -> io::Result<bool> {
    Ok(MountTable::read()?.is_same_device(&resolve(one)?, &resolve(other)?))
}

/// The file system of `directory`, which need not exist yet.
pub fn measure(directory: &Path) -> Result<DiskSpace, Error> {
    let at = directory.ancestors().find(|path| path.exists()).unwrap_or(Path::new("/"));
    let found = statvfs(at).map_err(|error| Error::System(format!("cannot measure the disk usage: {error}")))?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
    Ok(DiskSpace {
        bytes: bytes(found.blocks()),
        free_bytes: bytes(found.blocks_available()),
        files: found.files(),
        free_files: found.files_available(),
    })
}
