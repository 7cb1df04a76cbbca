//! Facts about a volume that need only the metadata of its files.

use std::collections::BTreeSet;
use std::hash::Hash as _;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use xxhash_rust::xxh3::Xxh3;

use super::entry::Stamp;
use super::manifest::TreeDigest;
use super::walk::walk;

/// A digest that every later write changes, or `None` if the volume is too recently written to have one.
///
/// If it is the same before and after reading the volume, the read was consistent. Compare it only within one process.
pub fn quiet_stamp(root: &Path) -> io::Result<Option<TreeDigest>> {
    let mut hasher = Xxh3::new();
    let is_quiet = walk(root, &mut |found| {
        let stamp = found.entry.reliable_stamp()?;
        stamp.hash(&mut hasher);
        Ok(stamp.is_some())
    })?;
    Ok(is_quiet.then(|| TreeDigest::of(&hasher)))
}

/// A hash of the names and stamps below `root`. It survives a rename of `root`, but no change to its content.
pub fn content_stamp(root: &Path) -> io::Result<u128> {
    let mut hasher = Xxh3::new();
    walk(root, &mut |found| {
        if found.depth > 0 {
            (found.path, found.entry.stamp()).hash(&mut hasher);
        }
        Ok(true)
    })?;
    Ok(hasher.digest128())
}

/// The disk space that a volume takes.
pub fn used_bytes(root: &Path) -> io::Result<u64> {
    used_bytes_without(root, &BTreeSet::new())
}

/// The same without the files that have one of these stamps.
pub fn used_bytes_without(root: &Path, omitted: &BTreeSet<Stamp>) -> io::Result<u64> {
    let (mut total, mut linked) = (0, BTreeSet::new());
    walk(root, &mut |found| {
        if omitted.contains(&found.entry.stamp()) {
            return Ok(true);
        }
        let metadata = &found.entry.metadata;
        if metadata.is_dir() || metadata.nlink() < 2 || linked.insert(metadata.ino()) {
            total += metadata.blocks() * 512;
        }
        Ok(true)
    })?;
    Ok(total)
}
