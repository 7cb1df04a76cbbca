//! Facts about a volume that need only the metadata of its files.

use std::collections::BTreeSet;
use std::hash::Hash as _;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use xxhash_rust::xxh3::Xxh3;

use super::entry::OpenEntry;
use super::manifest::TreeDigest;

/// A digest that every later write changes, or `None` if the volume is too recently written to have one.
///
/// If it is the same before and after reading the volume, the read was consistent. Compare it only within one process.
pub fn quiet_stamp(root: &Path) -> io::Result<Option<TreeDigest>> {
    let mut hasher = Xxh3::new();
    let is_quiet = all(&OpenEntry::root(root)?, 0, &mut |entry| {
        let stamp = entry.reliable_stamp()?;
        stamp.hash(&mut hasher);
        Ok(stamp.is_some())
    })?;
    Ok(is_quiet.then(|| TreeDigest::of(&hasher)))
}

/// The disk space that a volume takes.
pub fn used_bytes(root: &Path) -> io::Result<u64> {
    let (mut total, mut linked) = (0, BTreeSet::new());
    all(&OpenEntry::root(root)?, 0, &mut |entry| {
        let metadata = &entry.metadata;
        if metadata.is_dir() || metadata.nlink() < 2 || linked.insert(metadata.ino()) {
            total += metadata.blocks() * 512;
        }
        Ok(true)
    })?;
    Ok(total)
}

/// Visits the entries until `visit` returns false.
fn all(entry: &OpenEntry, depth: usize, visit: &mut dyn FnMut(&OpenEntry) -> io::Result<bool>) -> io::Result<bool> {
    if !visit(entry)? {
        return Ok(false);
    }
    for name in if entry.metadata.is_dir() { entry.names()? } else { Vec::new() } {
        if let Some(child) = entry.descend(&name, depth)?
            && !all(&child, depth + 1, visit)?
        {
            return Ok(false);
        }
    }
    Ok(true)
}
