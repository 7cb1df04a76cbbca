//! Secrets of the node about one pod, such as the keys of its certificates.
//!
//! They are on the tmpfs of the pod's Secret volumes, so they outlive the node process but never reach the disk.

use std::io;
use std::path::Path;

use crate::directory::{Access, Directory};
use crate::mounts;

const PRIVATE: Access = Access { mode: 0o700, group: None };
const FILE: Access = Access { mode: 0o600, group: None };
/// No volume can have this name, so no container mounts the directory.
const DIRECTORY: &str = ".node";
const TEMPORARY: &str = ".new";
const MAX_BYTES: u64 = 1 << 20;

/// Replaces the file `name` atomically. `pod` is the pod's directory.
pub(super) fn write(pod: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let objects = pod.join("objects");
    mounts::memory(&objects, PRIVATE, None)?;
    let directory = Directory::open(&objects)?.make(DIRECTORY, PRIVATE)?;
    directory.unlink(TEMPORARY)?;
    directory.create(TEMPORARY, bytes, FILE)?;
    directory.rename(TEMPORARY, &directory, name)
}

pub(super) fn read(pod: &Path, name: &str) -> io::Result<Option<Vec<u8>>> {
    match Directory::open(&pod.join("objects").join(DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        directory => directory?.read(name, MAX_BYTES),
    }
}
