//! Container logs: the CRI line format, written with rotation and read with all the options of `kubectl logs`.
//!
//! `cri.rs` is the format, `writer.rs` writes it (in a pod's shim, or in the pump that containerd starts, `pump.rs`),
//! `reader.rs` reads it; `machine.rs` is about the logs of the machine itself. A writer holds a lock on the newest file for as long as output may come; that is how a follower
//! in another process learns that nothing more will.

pub mod archive;
pub mod cri;
pub mod external;
mod links;
pub mod machine;
pub mod pump;
pub mod reader;
pub mod var_log;
pub mod writer;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::stream::BoxStream;
use nix::fcntl::OFlag;

use super::directory::{Access, Directory};
pub use reader::LogFiles;
use shoal_model::Timestamp;

/// What a reader of a log asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// Keep the stream open and send what comes, until the container ends.
    pub follow: bool,
    /// Prefix every line with its time.
    pub timestamps: bool,
    /// Only the last lines.
    pub tail_lines: Option<u64>,
    /// Only lines at or after this time.
    pub since: Option<Timestamp>,
    /// Only this many bytes.
    pub limit_bytes: Option<u64>,
}

/// Where logs are read from: files, or the memory of a pretended machine.
pub trait LogSource: Send + Sync + 'static {
    /// Opens the log at `path` (see [`ContainerSpec::log_path`](super::ContainerSpec)). [`io::ErrorKind::NotFound`]
    /// where nothing was ever logged there.
    fn read(&self, path: &Path, options: &ReadOptions) -> io::Result<BoxStream<'static, io::Result<Bytes>>>;

    /// Bytes on disk of the logs in a pod's directory, by container.
    fn disk_usage(&self, directory: &Path) -> io::Result<BTreeMap<String, u64>>;

    /// The directories of pods below `root`; none where `root` is not there.
    fn pods(&self, root: &Path) -> io::Result<Vec<PathBuf>>;

    /// Removes the log at `path` with its rotated files. One that is not there is fine.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Removes a pod's directory of logs. One that is not there is fine.
    fn remove_pod(&self, directory: &Path) -> io::Result<()>;

    /// Adds the log at `path` to `/var/log/containers`. The link is removed with the log.
    fn link(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Reconciles `/var/log/containers` with the logs below `root`.
    fn sync_links(&self, _root: &Path) -> io::Result<()> {
        Ok(())
    }

    /// The archive for the logs of deleted pods; `None` if containers are simulated.
    fn archive(&self) -> Option<std::sync::Arc<archive::LogArchive>> {
        None
    }
}

/// The directory of a pod's logs below `root`, as other tools know it: `<namespace>_<pod>_<uid>`.
pub fn pod_directory(root: &Path, namespace: &str, pod: &str, uid: &str) -> PathBuf {
    root.join(format!("{namespace}_{pod}_{uid}"))
}

/// Uid of the pod that a directory of [`pod_directory`] is of. `None` for other entries, such as a log shipper's files.
pub fn uid_of(directory: &Path) -> Option<&str> {
    let (namespace_and_pod, uid) = directory.file_name()?.to_str()?.rsplit_once('_')?;
    crate::container::name_of_pod(uid).ok().filter(|_| namespace_and_pod.contains('_'))
}

/// Opens a file of a container's log. Pods that collect logs may be able to write there: from the directory of logs on no
/// link is followed, and only a regular file is taken.
fn open(path: &Path, flags: OFlag) -> io::Result<File> {
    let (root, below) = split(path)?;
    Directory::open(root)?.regular_file(below, flags)
}

/// Makes the directory that the log at `path` is in.
fn make_directory(path: &Path) -> io::Result<()> {
    let (root, below) = split(path)?;
    fs::create_dir_all(root)?;
    let above = below.parent().unwrap_or(Path::new(""));
    Directory::open(root)?.make_all(above, Access { mode: 0o750, group: None })
}

/// The directory of all logs, and the path of one in there.
fn split(path: &Path) -> io::Result<(&Path, &Path)> {
    let root = path.ancestors().nth(3).unwrap_or(Path::new("/"));
    let below = path.strip_prefix(root).map_err(|_| io::ErrorKind::InvalidInput)?;
    Ok((root, below))
}

/// The log of one incarnation of a container: `<pod directory>/<container>/<attempt>.log`.
pub fn container_path(pod_directory: &Path, container: &str, attempt: u32) -> PathBuf {
    pod_directory.join(container).join(format!("{attempt}.log"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_a_log_shipper_are_not_pod_directories() {
        assert_eq!(uid_of(&pod_directory(Path::new("/logs"), "shop", "web", "u-1")), Some("u-1"));
        for name in ["fluent_buffer", "flb_kube.db", "flb_kube_tail.db", "positions"] {
            assert_eq!(uid_of(Path::new(name)), None, "{name}");
        }
    }
}
