//! The owner, mode, modification time and extended attributes of a file.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::Path;

use bytes::Bytes;
use nix::fcntl::AT_FDCWD;
use nix::sys::stat::{UtimensatFlags, utimensat};
use nix::sys::time::TimeSpec;
use serde::{Deserialize, Serialize};

use super::entry::OpenEntry;

/// Belongs to the host, and is set again when the volume is mounted.
const SELINUX_LABEL: &str = "security.selinux";
/// XFS lists each ACL a second time under these names.
const ACL_ALIASES: [&str; 2] = ["trusted.SGI_ACL_FILE", "trusted.SGI_ACL_DEFAULT"];
/// The total for one file. It keeps a frame within its limit.
const MAX_EXTENDED_BYTES: usize = 512 << 10;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    mode: u32,
    user: u32,
    group: u32,
    modified: (i64, i64),
    /// These include ACLs and file capabilities.
    extended: BTreeMap<Bytes, Bytes>,
}

impl Attributes {
    pub fn read(entry: &OpenEntry, has_aliases: bool) -> io::Result<Self> {
        let (metadata, path) = (&entry.metadata, entry.path());
        let (mut extended, mut total) = (BTreeMap::new(), 0);
        for name in extended_names(entry)?.into_iter().filter(|name| has_aliases || is_portable_attribute(name)) {
            let Some(value) = xattr::get_deref(&path, &name)? else { continue };
            total += name.len() + value.len();
            if total > MAX_EXTENDED_BYTES {
                return Err(io::Error::other("its extended attributes exceed 512 KiB"));
            }
            extended.insert(Bytes::copy_from_slice(name.as_bytes()), value.into());
        }
        let (mode, modified) = (metadata.mode() & 0o7777, (metadata.mtime(), metadata.mtime_nsec()));
        Ok(Self { mode, user: metadata.uid(), group: metadata.gid(), modified, extended })
    }

    /// Sets them on `entry`, which is at `path`. The owner comes first: changing it clears set-ID bits and capabilities.
    pub fn apply(&self, entry: &OpenEntry, path: &Path) -> io::Result<()> {
        lchown(path, Some(self.user), Some(self.group))?;
        // A new file inherits its directory's default ACL, which the original may not have.
        for name in extended_names(entry)?.iter().filter(|name| !self.extended.contains_key(name.as_bytes())) {
            match xattr::remove(path, name) {
                // An alias is removed together with its ACL.
                Err(error) if error.raw_os_error() == Some(nix::libc::ENODATA) => {}
                removed => removed?,
            }
        }
        for (name, value) in &self.extended {
            xattr::set(path, OsStr::from_bytes(name), value)?;
        }
        if !entry.metadata.is_symlink() {
            fs::set_permissions(entry.path(), Permissions::from_mode(self.mode))?;
        }
        let modified = TimeSpec::new(self.modified.0, self.modified.1);
        Ok(utimensat(AT_FDCWD, path, &TimeSpec::UTIME_OMIT, &modified, UtimensatFlags::NoFollowSymlink)?)
    }
}

/// Whether an extended attribute belongs to the file, and not to its host or file system.
pub fn is_portable_attribute(name: &OsStr) -> bool {
    name != SELINUX_LABEL && !name.to_str().is_some_and(|name| ACL_ALIASES.contains(&name))
}

fn extended_names(entry: &OpenEntry) -> io::Result<Vec<OsString>> {
    if entry.metadata.is_symlink() {
        return Ok(Vec::new());
    }
    match xattr::list_deref(entry.path()) {
        Ok(names) => Ok(names.filter(|name| name != SELINUX_LABEL).collect()),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}
