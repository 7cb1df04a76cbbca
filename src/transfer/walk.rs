//! Visits the entries of a volume without recursion.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::entry::OpenEntry;

/// An entry and its position in the volume.
pub struct WalkedEntry<'a> {
    pub entry: &'a OpenEntry,
    /// Relative to the root, and empty for the root itself.
    pub path: &'a [u8],
    /// A path through the open parent directory, which a pod cannot redirect.
    pub location: PathBuf,
    /// 0 for the root.
    pub depth: usize,
}

/// Visits each directory before its entries, and those by name, until `visit` returns false. Returns whether all were
/// visited.
pub fn walk(root: &Path, visit: &mut dyn FnMut(&WalkedEntry<'_>) -> io::Result<bool>) -> io::Result<bool> {
    let mut path = Vec::new();
    walk_from(root, &mut path, visit)
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", display_path(&path))))
}

fn walk_from(
    root: &Path,
    path: &mut Vec<u8>,
    visit: &mut dyn FnMut(&WalkedEntry<'_>) -> io::Result<bool>,
) -> io::Result<bool> {
    let mut levels = Vec::new();
    let mut next = Some((OpenEntry::root(root)?, root.to_owned()));
    loop {
        if let Some((entry, location)) = next.take() {
            if !visit(&WalkedEntry { entry: &entry, path: path.as_slice(), location, depth: levels.len() })? {
                return Ok(false);
            }
            if entry.metadata.is_dir() {
                levels.push((entry.names()?.into_iter(), entry, path.len()));
            }
        }
        let depth = levels.len();
        let Some((names, directory, length)) = levels.last_mut() else { return Ok(true) };
        if let Some(name) = names.next() {
            path.truncate(*length);
            push_name(path, &name);
            next = directory.descend(&name, depth - 1)?.map(|child| (child, directory.path().join(&name)));
        } else {
            levels.pop();
        }
    }
}

pub fn push_name(path: &mut Vec<u8>, name: &OsString) {
    if !path.is_empty() {
        path.push(b'/');
    }
    path.extend_from_slice(name.as_bytes());
}

/// A path for a message. The middle of a long one is left out.
pub fn display_path(path: &[u8]) -> String {
    match (path.first_chunk::<100>(), path.last_chunk::<100>()) {
        (Some(start), Some(end)) if path.len() > 200 => format!("{}...{}", start.escape_ascii(), end.escape_ascii()),
        _ if path.is_empty() => "the volume".into(),
        _ => path.escape_ascii().to_string(),
    }
}
