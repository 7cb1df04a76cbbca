//! Access to the walk that labels a volume, for the fuzz target `volumes`.

use std::io;

use nix::sys::stat::fstat;

use super::{MAX_DEPTH, label_contents};
use crate::directory::Directory;

/// Labels every entry of `volume`.
pub fn relabel(volume: &Directory) -> io::Result<()> {
    label_contents(volume, fstat(volume)?.st_dev, "system_u:object_r:container_file_t:s0", MAX_DEPTH)
}
