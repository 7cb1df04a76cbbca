//! The deadlines of fenced pods: `RUN/fence/<pod UID>` is a symbolic link to the milliseconds of uptime, in decimal.
//!
//! tmpfs keeps a short link in kernel memory, so it is never swapped out and needs no free block. Processes of other
//! releases read the links, so the format must not change.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::kill::kill_pod;
use crate::clock::uptime;
use crate::container::name_of_pod;

/// The name of the directory in the run directory.
const DIRECTORY: &str = "fence";
/// The longest time until a changed deadline, or a new process of an expired pod, is noticed.
pub const SCAN_INTERVAL: Duration = Duration::from_millis(100);
/// How long an expired deadline is kept if its pod has no cgroup.
const ORPHAN_RETENTION: Duration = Duration::from_mins(10);

/// The deadlines of one node.
#[derive(Clone)]
pub struct DeadlineDirectory {
    pub path: PathBuf,
    /// The parent cgroup of all pods.
    pub cgroup_root: PathBuf,
}

impl DeadlineDirectory {
    pub fn create(run: &Path, cgroup_root: &Path) -> io::Result<Self> {
        let path = run.join(DIRECTORY);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        // The kernel keeps the path to a mount point in memory, but not the symbolic links that lead to it.
        Ok(Self { path: path.canonicalize()?, cgroup_root: cgroup_root.to_owned() })
    }

    /// Kills the expired pods. Returns the time until the next scan; `None` if no pod has a deadline.
    pub fn enforce(&self) -> Option<Duration> {
        match self.pod_uids() {
            Ok(uids) => uids.iter().filter_map(|uid| self.enforce_pod(uid)).min(),
            Err(error) => (error.kind() != io::ErrorKind::NotFound).then_some(SCAN_INTERVAL),
        }
    }

    /// Removes all deadlines.
    pub fn clear(&self) -> io::Result<()> {
        self.pod_uids()?.iter().try_for_each(|uid| remove(&self.path.join(uid)))
    }

    fn enforce_pod(&self, uid: &str) -> Option<Duration> {
        let path = self.path.join(uid);
        // The clock comes first, so that a stall between the two reads cannot expire a renewed deadline.
        let now = uptime();
        let until = read(&path)?;
        if now < until {
            return Some(until.saturating_sub(now).min(SCAN_INTERVAL));
        }
        if !kill_pod(&self.cgroup_root, uid) && now.saturating_sub(until) > ORPHAN_RETENTION {
            // The next scan tries again.
            let _ = remove(&path);
        }
        Some(SCAN_INTERVAL)
    }

    fn pod_uids(&self) -> io::Result<Vec<String>> {
        let names = fs::read_dir(&self.path)?.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        Ok(names.filter(|name| name_of_pod(name).is_ok()).collect())
    }
}

pub fn read(path: &Path) -> Option<Duration> {
    fs::read_link(path).ok()?.to_str()?.parse().ok().map(Duration::from_millis)
}

/// The deadline of the pod whose directory, `RUN/pods/<pod UID>`, is the working directory.
pub fn read_from_shim() -> Option<Duration> {
    read(&Path::new("../..").join(DIRECTORY).join(std::env::current_dir().ok()?.file_name()?))
}

pub fn write(path: &Path, until: Option<Duration>) -> io::Result<()> {
    match until {
        Some(until) => replace_link(path, &until.as_millis().to_string()),
        None => remove(path),
    }
}

/// Creates or replaces a symbolic link atomically.
pub fn replace_link(path: &Path, target: &str) -> io::Result<()> {
    let draft = path.with_extension("new");
    remove(&draft)?;
    symlink(target, &draft)?;
    fs::rename(draft, path)
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
