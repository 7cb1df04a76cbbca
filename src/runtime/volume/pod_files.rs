//! Reads and writes the files that the node keeps for a pod, such as `/etc/hosts` and termination messages.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};

use nix::fcntl::OFlag;

use super::PayloadFile;
use crate::directory::Directory;

/// Keeps the file's inode: it may be mounted in containers, which may have written anything to it.
pub(super) fn write_in_place(files: &Directory, name: &str, wanted: &PayloadFile) -> io::Result<()> {
    let file = files.regular_file(name, OFlag::O_RDWR | OFlag::O_CREAT)?;
    if !holds(&file, &wanted.bytes)? {
        file.write_all_at(&wanted.bytes, 0)?;
        file.set_len(wanted.bytes.len() as u64)?;
    }
    file.set_permissions(fs::Permissions::from_mode(wanted.mode))
}

fn holds(file: &File, bytes: &[u8]) -> io::Result<bool> {
    if file.metadata()?.len() != bytes.len() as u64 {
        return Ok(false);
    }
    let mut found = vec![0; bytes.len()];
    Ok(file.read_exact_at(&mut found, 0).is_ok() && found == bytes)
}

/// The last `limit` bytes of a file; empty if it does not exist.
pub(super) fn tail(files: &Directory, name: &str, limit: usize) -> io::Result<Vec<u8>> {
    let mut file = match files.regular_file(name, OFlag::O_RDONLY) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let limit = limit as u64;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(limit)))?;
    let mut out = Vec::new();
    file.take(limit).read_to_end(&mut out)?;
    Ok(out)
}
