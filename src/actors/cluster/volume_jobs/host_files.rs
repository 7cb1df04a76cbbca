//! The files at a host path: whether a job may touch them, and how restored data takes their place.
//!
//! A restore deletes nothing. It writes to a staging directory, and existing data is renamed.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

use crate::cluster::backups::host_paths::is_system_path;
use shoal_archive::HostPathState;
use shoal_model::Timestamp;
use shoal_runtime::mounts;

const STAGING: &str = ".shoal-restore";
/// The entries of a mount point that are not data.
const IGNORED: [&str; 2] = [STAGING, "lost+found"];

/// A host path without symbolic links. All methods block.
#[derive(Clone)]
pub(super) struct HostFiles(pub PathBuf);

impl HostFiles {
    /// Rejects system directories, sockets and devices, and a path that overlaps the node's `own` directories.
    pub fn resolve(path: &Path, own: &[&Path]) -> io::Result<Self> {
        let resolved = resolve_existing(path)?;
        if is_system_path(path) || is_system_path(&resolved) {
            return Err(refusal("it is a system directory or a device"));
        }
        for own in own {
            let own = resolve_existing(&std::path::absolute(own)?)?;
            if own.starts_with(&resolved) || resolved.starts_with(&own) {
                return Err(refusal("it overlaps the node's data directory"));
            }
        }
        match fs::symlink_metadata(&resolved) {
            Ok(found) if found.is_symlink() => Err(io::Error::other("the target of its symbolic link does not exist")),
            Ok(found) if !found.is_dir() && !found.is_file() => Err(refusal("it is a socket, a pipe or a device")),
            _ => Ok(Self(resolved)),
        }
    }

    /// The path, or else its nearest ancestor that exists.
    pub fn disk(&self) -> &Path {
        existing_part(&self.0)
    }

    pub fn state(&self) -> io::Result<HostPathState> {
        if !self.0.is_dir() {
            return Ok(if self.0.try_exists()? { HostPathState::Present } else { HostPathState::Missing });
        }
        for entry in fs::read_dir(&self.0)? {
            let name = entry?.file_name();
            if !IGNORED.iter().any(|ignored| name == *ignored) {
                let is_unfinished = self.0.join(STAGING).try_exists()?;
                return Ok(if is_unfinished { HostPathState::Unfinished } else { HostPathState::Present });
            }
        }
        Ok(HostPathState::Empty)
    }

    /// Calls `extract` with a path that does not exist, and installs its result. Existing data needs `replaced_at`,
    /// and gets that time in its new name.
    pub fn restore(
        &self,
        replaced_at: Option<Timestamp>,
        extract: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        // A mount point cannot be renamed, and its parent is on another disk.
        let is_mount_point = mounts::is_point(&self.0)?;
        if is_mount_point && self.state()? != HostPathState::Empty {
            return Err(io::Error::other("it is a mount point that has data; move its files away first"));
        }
        let name = self.0.file_name().unwrap_or_default().to_string_lossy();
        let parent = self.0.parent().unwrap_or(&self.0);
        let staging = if is_mount_point { self.0.join(STAGING) } else { parent.join(format!(".{name}{STAGING}")) };
        fs::create_dir_all(parent)?;
        if staging.try_exists()? {
            fs::remove_dir_all(&staging)?;
        }
        DirBuilder::new().mode(0o700).create(&staging)?;
        let disk = File::open(&staging)?;
        let data = staging.join("data");
        let extracted = extract(&data).and_then(|()| Ok(nix::unistd::syncfs(&disk)?));
        let installed = match extracted {
            Ok(()) if is_mount_point && self.state()? == HostPathState::Empty => {
                // After a failure, the staging directory marks the data as unfinished.
                self.fill_from(&data)?;
                Ok(())
            }
            Ok(()) => self.replace_with(&data, replaced_at),
            Err(error) => Err(error),
        };
        let removed = fs::remove_dir_all(&staging);
        installed.and(removed).and_then(|()| Ok(nix::unistd::syncfs(&disk)?))
    }

    fn replace_with(&self, data: &Path, replaced_at: Option<Timestamp>) -> io::Result<()> {
        if self.0.try_exists()? && fs::remove_dir(&self.0).is_err() {
            let time = replaced_at.ok_or_else(|| io::Error::other("it has data, which was kept"))?;
            let mut kept = self.0.clone().into_os_string();
            kept.push(format!(".before-restore-{}", time.rfc3339().replace(':', "-")));
            rename_new(&self.0, kept.as_ref())?;
        }
        rename_new(data, &self.0)
    }

    fn fill_from(&self, data: &Path) -> io::Result<()> {
        let root = fs::metadata(data)?;
        for entry in fs::read_dir(data)?.collect::<io::Result<Vec<_>>>()? {
            let target = self.0.join(entry.file_name());
            if !IGNORED.iter().any(|ignored| target.ends_with(ignored) && target.exists()) {
                rename_new(&entry.path(), &target)?;
            }
        }
        chown(&self.0, Some(root.uid()), Some(root.gid()))?;
        fs::set_permissions(&self.0, root.permissions())
    }
}

fn refusal(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, reason)
}

fn existing_part(path: &Path) -> &Path {
    path.ancestors().find(|above| above.exists()).unwrap_or(path)
}

/// Resolves the symbolic links in the part of `path` that exists.
fn resolve_existing(path: &Path) -> io::Result<PathBuf> {
    let existing = existing_part(path);
    let missing = path.strip_prefix(existing).map_err(io::Error::other)?;
    Ok(existing.canonicalize()?.components().chain(missing.components()).collect())
}

/// A rename that replaces nothing.
fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    match renameat2(AT_FDCWD, from, AT_FDCWD, to, RenameFlags::RENAME_NOREPLACE) {
        // NFS does not support the flag.
        Err(nix::errno::Errno::EINVAL) if fs::symlink_metadata(to).is_err() => fs::rename(from, to),
        renamed => Ok(renamed?),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use shoal_runtime::directory::Access;

    fn restore(files: &HostFiles, rows: &str, replaced_at: Option<Timestamp>) -> io::Result<()> {
        files.restore(replaced_at, |data| fs::create_dir(data).and_then(|()| fs::write(data.join("rows"), rows)))
    }

    #[test]
    fn host_path_is_never_a_system_directory_a_socket_or_the_data_directory() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name);
        fs::create_dir_all(path("node/data")).unwrap();
        symlink("/etc", path("system")).unwrap();
        symlink(path("node/data"), path("link")).unwrap();
        std::os::unix::net::UnixListener::bind(path("socket")).unwrap();
        let resolve = |name: &str| HostFiles::resolve(&path(name), &[&path("node/data")]).map_err(|error| error.kind());
        for name in ["/", "/usr/new", "system/new", "node", "node/data/new", "link/new", "socket", "node/../x"] {
            assert_eq!(resolve(name).err(), Some(io::ErrorKind::Unsupported), "{name}");
        }
        assert_eq!(resolve("node/new/photos").unwrap().state().unwrap(), HostPathState::Missing);
    }

    #[test]
    fn host_path_restore_keeps_existing_data_and_leaves_no_part() {
        let top = tempfile::tempdir().unwrap();
        let files = HostFiles(top.path().join("new/photos"));
        let rows = |name: &str| fs::read_to_string(top.path().join("new").join(name).join("rows")).unwrap();
        files.restore(None, |data| fs::create_dir(data).and(Err(io::ErrorKind::TimedOut.into()))).unwrap_err();
        assert_eq!(fs::read_dir(top.path().join("new")).unwrap().count(), 0);
        fs::create_dir(&files.0).unwrap();
        restore(&files, "first", None).unwrap();
        restore(&files, "second", None).unwrap_err();
        assert_eq!(rows("photos"), "first");
        restore(&files, "third", Some(Timestamp(0))).unwrap();
        assert_eq!([rows("photos"), rows("photos.before-restore-1970-01-01T00-00-00Z")], ["third", "first"]);
        assert_eq!(fs::read_dir(top.path().join("new")).unwrap().count(), 2);
    }

    #[test]
    fn host_path_restore_fills_only_an_empty_mount_point() {
        let top = tempfile::tempdir().unwrap();
        let files = HostFiles(top.path().join("disk"));
        mounts::memory(&files.0, Access { mode: 0o700, group: None }, Some(1 << 20)).unwrap();
        fs::create_dir(files.0.join("lost+found")).unwrap();
        let results = ["first", "second"].map(|rows| restore(&files, rows, Some(Timestamp(0))).is_ok());
        let found = (fs::read_to_string(files.0.join("rows")).ok(), files.state().ok());
        mounts::detach(&files.0).unwrap();
        assert_eq!((results, found), ([true, false], (Some("first".to_owned()), Some(HostPathState::Present))));
    }
}
