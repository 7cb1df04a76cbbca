//! Access to the readers of files that containers write, for the fuzz targets `node_input` and `volumes`.

use std::io;

use super::{persistent, pod_files};
use crate::directory::Directory;

/// Reads the last `limit` bytes of a termination message.
pub fn tail(files: &Directory, name: &str, limit: usize) -> io::Result<Vec<u8>> {
    pod_files::tail(files, name, limit)
}

/// Applies `fsGroup: 0`. Other groups may not be mapped in a user namespace.
pub fn share(volume: &Directory) -> io::Result<()> {
    persistent::share(volume, 0, true)
}
