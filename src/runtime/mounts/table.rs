//! The mount table of this process, for deciding whether a mount is the node's own.

use std::io;
use std::path::{Path, PathBuf};

use super::unescape;

/// One line of `/proc/self/mountinfo`; see proc(5).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountEntry {
    id: String,
    parent_id: String,
    device: String,
    /// The directory of the file system that is mounted.
    root: PathBuf,
    point: PathBuf,
    /// The file system type, for example `tmpfs`.
    pub file_system: String,
    /// The first argument of mount(2).
    pub source: String,
}

/// All mounts, in the order in which they were mounted.
#[derive(Debug)]
pub struct MountTable(Vec<MountEntry>);

impl MountTable {
    /// Reads the table of this process's mount namespace.
    pub fn read() -> io::Result<Self> {
        Ok(Self::parse(&std::fs::read_to_string("/proc/self/mountinfo")?))
    }

    fn parse(mountinfo: &str) -> Self {
        Self(mountinfo.lines().filter_map(parse_line).collect())
    }

    /// The topmost mount at `point`, a path without symbolic links.
    pub fn at(&self, point: &Path) -> Option<&MountEntry> {
        self.0.iter().rfind(|entry| entry.point == point)
    }

    /// Whether two paths without symbolic links are on one file system. Unlike `st_dev`, this is true of the
    /// subvolumes of a btrfs.
    pub fn is_same_device(&self, one: &Path, other: &Path) -> bool {
        let device = |path: &Path| Some(&path.ancestors().find_map(|point| self.at(point))?.device);
        device(one) == device(other)
    }

    /// Whether the topmost mount at `point` binds that directory onto itself, as
    /// [`share`](super::share) does. Unmounting it hides no data.
    pub fn is_self_bind(&self, point: &Path) -> bool {
        let Some(entry) = self.at(point) else { return false };
        let Some(parent) = self.0.iter().find(|parent| parent.id == entry.parent_id) else { return false };
        let covered = point.strip_prefix(&parent.point).map(|relative| parent.root.join(relative));
        entry.device == parent.device && covered.is_ok_and(|covered| covered == entry.root)
    }
}

fn parse_line(line: &str) -> Option<MountEntry> {
    let (mount, superblock) = line.split_once(" - ")?;
    let mut mount = mount.split(' ');
    let mut superblock = superblock.split(' ');
    Some(MountEntry {
        id: mount.next()?.to_owned(),
        parent_id: mount.next()?.to_owned(),
        device: mount.next()?.to_owned(),
        root: unescape(mount.next()?),
        point: unescape(mount.next()?),
        file_system: superblock.next()?.to_owned(),
        source: superblock.next()?.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn self_bind_is_distinguished_from_disks_and_other_binds() {
        let table = MountTable::parse(
            "22 1 8:1 /@ / rw - btrfs /dev/sda1 rw\n\
             30 22 8:1 /@/data/pods /data/pods rw shared:1 - btrfs /dev/sda1 rw\n\
             31 22 8:2 / /data/volumes rw - xfs /dev/sdb rw\n\
             32 22 8:1 /@/srv/plugins /data/plugins rw - btrfs /dev/sda1 rw\n",
        );
        let is_self_bind = |point| table.is_self_bind(Path::new(point));
        assert_eq!(
            ["/data/pods", "/data/volumes", "/data/plugins", "/data/logs", "/"].map(is_self_bind),
            [true, false, false, false, false]
        );
        let is_beside_pods = |path| table.is_same_device(Path::new("/data/pods"), Path::new(path));
        assert_eq!(["/data/logs", "/data/plugins", "/data/volumes/a"].map(is_beside_pods), [true, true, false]);
    }
}
