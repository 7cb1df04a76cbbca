//! Reads a stack of unpacked layers the way overlayfs merges them, without mounting it.
//!
//! Symbolic links are resolved here, inside the image's root. The kernel never follows one, so none reaches a host file.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::sys::stat::{Mode, SFlag, mknod};

use crate::images::entry::{Attributes, is_opaque, is_whiteout};

/// Maximum number of symbolic links in one path (containerd's limit).
const MAX_SYMLINKS: usize = 255;

/// Layer directories, topmost first.
#[derive(Debug, Clone, Copy)]
pub struct LayerStack<'a>(pub &'a [PathBuf]);

/// A file or directory of the merged tree.
#[derive(Debug, Clone)]
pub struct MergedFile {
    /// Its host path in the topmost layer that has it.
    pub source: PathBuf,
    /// The metadata of `source`.
    pub metadata: Metadata,
    /// For a directory, the layers' directories that contribute entries, topmost first.
    pub(super) merged: Vec<PathBuf>,
}

impl LayerStack<'_> {
    /// Finds `path` without following any symbolic link.
    pub fn find(self, path: &Path) -> io::Result<Option<MergedFile>> {
        let mut found: Option<MergedFile> = None;
        for name in path.iter().filter(|name| *name != "/") {
            found = child(found.as_ref().map_or(self.0, |parent| &parent.merged), name)?;
            if found.is_none() {
                break;
            }
        }
        Ok(found)
    }

    /// Resolves all symbolic links and `..` in `path`. The result is relative to the root and need not exist.
    pub fn resolve(self, path: &Path) -> io::Result<PathBuf> {
        let mut pending: Vec<OsString> = path.iter().rev().map(OsStr::to_owned).collect();
        let mut resolved: Vec<(OsString, Vec<PathBuf>)> = Vec::new();
        let mut symlinks = 0;
        while let Some(name) = pending.pop() {
            match Path::new(&name).components().next() {
                Some(Component::RootDir) => resolved.clear(),
                Some(Component::ParentDir) => drop(resolved.pop()),
                Some(Component::Normal(_)) => match child(resolved.last().map_or(self.0, |last| &last.1), &name)? {
                    Some(link) if link.metadata.is_symlink() => {
                        symlinks += 1;
                        if symlinks > MAX_SYMLINKS {
                            return Err(Errno::ELOOP.into());
                        }
                        pending.extend(fs::read_link(&link.source)?.iter().rev().map(OsStr::to_owned));
                    }
                    found => resolved.push((name, found.map_or_default(|found| found.merged))),
                },
                _ => {}
            }
        }
        Ok(resolved.into_iter().map(|(name, _)| name).collect())
    }

    /// Finds `path`, following symbolic links inside the root.
    pub fn follow(self, path: &Path) -> io::Result<Option<MergedFile>> {
        self.find(&self.resolve(path)?)
    }
}

impl MergedFile {
    /// Copies this file or tree to the new path `target`, with attributes and hard links.
    pub fn copy_to(self, target: &Path) -> io::Result<()> {
        let mut copied_inodes: BTreeMap<(u64, u64), PathBuf> = BTreeMap::new();
        let mut directories = Vec::new();
        let mut pending = vec![(self, target.to_owned())];
        while let Some((file, target)) = pending.pop() {
            let inode = (file.metadata.dev(), file.metadata.ino());
            if file.metadata.is_dir() {
                fs::create_dir(&target)?;
                for name in file.names()? {
                    pending.extend(child(&file.merged, &name)?.map(|found| (found, target.join(name))));
                }
                directories.push((file.source, target));
            } else if let Some(first) = copied_inodes.get(&inode) {
                fs::hard_link(first, &target)?;
            } else {
                file.copy_file(&target)?;
                copied_inodes.extend((file.metadata.nlink() > 1).then_some((inode, target)));
            }
        }
        // Last, so that new entries neither change a directory's time nor inherit its default ACL.
        directories.iter().try_for_each(|(source, target)| Attributes::read(source)?.apply(target, false))
    }

    /// Copies anything but a directory.
    pub(super) fn copy_file(&self, target: &Path) -> io::Result<()> {
        if self.metadata.is_file() {
            fs::copy(&self.source, target)?;
        } else if self.metadata.is_symlink() {
            std::os::unix::fs::symlink(fs::read_link(&self.source)?, target)?;
        } else {
            let kind = SFlag::from_bits_truncate(self.metadata.mode()) & SFlag::S_IFMT;
            mknod(target, kind, Mode::empty(), self.metadata.rdev())?;
        }
        Attributes::read(&self.source)?.apply(target, self.metadata.is_symlink())
    }

    fn names(&self) -> io::Result<BTreeSet<OsString>> {
        let mut names = BTreeSet::new();
        for directory in &self.merged {
            for entry in fs::read_dir(directory)? {
                names.insert(entry?.file_name());
            }
        }
        Ok(names)
    }
}

/// Looks `name` up in the directories that make up one merged directory.
fn child(directories: &[PathBuf], name: &OsStr) -> io::Result<Option<MergedFile>> {
    let mut top: Option<MergedFile> = None;
    for source in directories.iter().map(|directory| directory.join(name)) {
        let metadata = match fs::symlink_metadata(&source) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            other => other?,
        };
        if !metadata.is_dir() {
            let is_visible = !is_whiteout(&metadata);
            return Ok(top.or(is_visible.then_some(MergedFile { source, metadata, merged: Vec::new() })));
        }
        let top = top.get_or_insert_with(|| MergedFile { source: source.clone(), metadata, merged: Vec::new() });
        top.merged.push(source.clone());
        if is_opaque(&source) {
            break;
        }
    }
    Ok(top)
}
