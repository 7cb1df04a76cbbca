//! Files that appear all at once: a directory for each version, and a symbolic link to the newest that is swapped.
//!
//! ```text
//! <volume>/written      what was written last; containers never see it
//! <volume>/retired      the version before, for whoever is still reading it
//! <volume>/content      what containers mount, read-only:
//!   ..data -> ..7       the newest version
//!   name -> ..data/name
//! ```
//!
//! The layout of `content` is the one that programs watching such volumes know.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Component, Path};

use nix::fcntl::AtFlags;
use nix::unistd::{Uid, fchownat};
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};

use super::Payload;
use crate::directory::{Access, Directory};
use shoal_model::CollectTree as _;

/// The directory that containers mount.
pub const CONTENT: &str = "content";
/// The link that is swapped.
const DATA: &str = "..data";
/// Its successor before the swap.
const DATA_NEXT: &str = "..data_next";
/// See the module.
const RETIRED: &str = "retired";
/// See the module.
const WRITTEN: &str = "written";
/// Most bytes of [`WRITTEN`].
const WRITTEN_BYTES: u64 = 4096;
/// Rights of files' group with `fsGroup`, as Kubernetes gives them in volumes that are read-only.
const GROUP_FILE: u32 = 0o440;
/// The same of directories: what is made in them belongs to the group.
const GROUP_DIRECTORY: u32 = 0o2550;

/// What a volume is to hold.
#[derive(Debug, Clone, Copy)]
pub struct VolumeContent<'a> {
    /// Its files.
    pub files: &'a Payload,
    /// Directories in it that other volumes are mounted on.
    pub mount_points: &'a BTreeSet<String>,
    /// `fsGroup`.
    pub group: Option<u32>,
}

/// What was written: kept beside the content, so that it need not be read back from there.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Written {
    /// The newest version that was begun. No number is used twice: programs compare where the link leads.
    version: u64,
    /// Digest of what is there; `None` while it is being changed.
    digest: Option<String>,
}

/// Makes `wanted` the content of `volume`; does nothing where it already is. One caller at a time.
///
/// # Errors
/// As the operating system says; readers then still see the content from before.
pub fn write(volume: &Directory, wanted: &VolumeContent<'_>) -> io::Result<()> {
    let digest = wanted.digest();
    let before = Written::load(volume)?;
    if before.digest.as_ref() == Some(&digest) {
        return Ok(());
    }
    let mut written = Written { version: before.version + 1, digest: None };
    written.save(volume)?;
    let content = volume.make(CONTENT, wanted.directory())?;
    for point in wanted.mount_points {
        content.make_all(Path::new(point), wanted.directory())?;
    }
    let version = format!("..{}", written.version);
    if let Err(error) = wanted.fill(&content.make(&version, wanted.directory())?) {
        // What is there may be what fills the memory.
        let _ = content.remove(&version);
        return Err(error);
    }
    content.remove(DATA_NEXT)?;
    content.link(DATA_NEXT, &version)?;
    if content.target(DATA).is_none() {
        // Not there, or no link: only that could be in the way.
        content.remove(DATA)?;
    }
    content.rename(DATA_NEXT, &content, DATA)?;
    link_names(&content, wanted)?;
    retire(volume, &content, OsStr::new(&version))?;
    written.digest = Some(digest);
    written.save(volume)
}

impl Written {
    fn load(volume: &Directory) -> io::Result<Self> {
        let Some(bytes) = volume.read(WRITTEN, WRITTEN_BYTES)? else { return Ok(Self::default()) };
        Ok(serde_json::from_slice(&bytes)?)
    }

    fn save(&self, volume: &Directory) -> io::Result<()> {
        let draft = "written.new";
        volume.unlink(draft)?;
        volume.create(draft, &serde_json::to_vec(self)?, Access { mode: 0o600, group: None })?;
        volume.rename(draft, volume, WRITTEN)
    }
}

impl VolumeContent<'_> {
    fn directory(&self) -> Access {
        let more = self.group.map_or(0, |_| GROUP_DIRECTORY);
        Access { mode: 0o755 | more, group: self.group }
    }

    fn file(&self, mode: u32) -> Access {
        let more = self.group.map_or(0, |_| GROUP_FILE);
        Access { mode: mode | more, group: self.group }
    }

    fn fill(&self, version: &Directory) -> io::Result<()> {
        for (name, file) in self.files {
            let path = Path::new(name);
            if is_internal(path.as_os_str()) || path.components().any(|part| !matches!(part, Component::Normal(_))) {
                return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{name:?} is not a valid file name")));
            }
            version.make_all(path.parent().unwrap_or(Path::new("")), self.directory())?;
            version.create(path, &file.bytes, self.file(file.mode))?;
            if let Some(owner) = file.owner {
                fchownat(version, path, Some(Uid::from_raw(owner)), None, AtFlags::AT_SYMLINK_NOFOLLOW)?;
            }
        }
        Ok(())
    }

    /// Tells two contents apart, each part with its length before it.
    fn digest(&self) -> String {
        let mut context = Context::new(&SHA256);
        let mut part = |bytes: &[u8]| {
            context.update(&(bytes.len() as u64).to_le_bytes());
            context.update(bytes);
        };
        part(format!("{:?}", self.group).as_bytes());
        for (name, file) in self.files {
            part(name.as_bytes());
            part(&file.mode.to_le_bytes());
            part(&file.bytes);
        }
        part(&[]);
        self.mount_points.iter().for_each(|point| part(point.as_bytes()));
        context.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

/// Makes the names at the top lead into the newest version, and takes away whatever else is there.
fn link_names(content: &Directory, wanted: &VolumeContent<'_>) -> io::Result<()> {
    let top = |path: &String| path.split('/').next().map(OsString::from);
    // What is mounted on a directory hides a file of its name.
    let mount_points: BTreeSet<OsString> = wanted.mount_points.iter().filter_map(top).collect_tree();
    let mut missing: BTreeSet<OsString> = wanted.files.keys().filter_map(top).collect_tree();
    missing.retain(|name| !mount_points.contains(name));
    for name in content.names()? {
        let right = || content.target(&name).is_some_and(|target| target == Path::new(DATA).join(&name));
        if is_internal(&name) || mount_points.contains(&name) || (missing.contains(&name) && right()) {
            missing.remove(&name);
        } else {
            content.remove(&name)?;
        }
    }
    missing.iter().try_for_each(|name| content.link(name, Path::new(DATA).join(name)))
}

/// Moves every version but the newest out of what containers see. Who is reading one of them goes on doing so.
fn retire(volume: &Directory, content: &Directory, newest: &OsStr) -> io::Result<()> {
    volume.remove(RETIRED)?;
    let retired = volume.make(RETIRED, Access { mode: 0o700, group: None })?;
    for name in content.names()? {
        if is_internal(&name) && name != newest && name != DATA {
            content.rename(&name, &retired, &name)?;
        }
    }
    Ok(())
}

fn is_internal(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b"..")
}

#[cfg(test)]
mod tests;
