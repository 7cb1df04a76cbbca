//! How much of a disk a tree of files takes, counted by walking through it.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;

use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::libc::dev_t;
use nix::sys::stat::{FileStat, SFlag, fstat, fstatat};
use tokio::sync::Semaphore;

use super::Directory;
use crate::task::spawn_blocking;

/// Directories below each other that are looked into; each is held open. Real trees have some dozens.
const MAX_DEPTH: usize = 256;
/// Unit of `st_blocks`, whatever the file system's own is.
const BLOCK_BYTES: u64 = 512;

/// One walk at a time: more would only keep the disk busier, and hold more directories open.
static TURN: Semaphore = Semaphore::const_new(1);

/// Bytes that the tree at `path` takes on its file system, as [`Directory::disk_usage`] counts them; 0 where there is none.
///
/// # Errors
/// As the system says.
pub async fn disk_usage(path: PathBuf) -> io::Result<u64> {
    let _turn = TURN.acquire().await.map_err(io::Error::other)?;
    let walk = move || match Directory::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        directory => directory?.disk_usage(),
    };
    spawn_blocking(walk).await.map_err(io::Error::other)?
}

impl Directory {
    /// Bytes that everything in here takes on this file system; what is mounted below is on another one. A file with several
    /// names in here counts once. [`u64::MAX`] where directories are nested deeper than 256: whoever does that could hide
    /// there what it keeps.
    ///
    /// # Errors
    /// As the system says. What goes away meanwhile is no error.
    pub fn disk_usage(&self) -> io::Result<u64> {
        let device = fstat(self)?.st_dev;
        let (mut total, inner) = self.files(device)?;
        let mut path = vec![(Self { fd: self.fd.try_clone()? }, inner)];
        while let Some((above, waiting)) = path.last_mut() {
            let Some(name) = waiting.pop() else {
                path.pop();
                continue;
            };
            let Some(directory) = unless_gone(above.enter(&name))? else { continue };
            if path.len() >= MAX_DEPTH {
                return Ok(u64::MAX);
            }
            let (bytes, inner) = directory.files(device)?;
            total = total.saturating_add(bytes);
            path.push((directory, inner));
        }
        Ok(total)
    }

    /// Bytes of what has a name in here, and the names of directories.
    fn files(&self, device: dev_t) -> io::Result<(u64, Vec<OsString>)> {
        let (mut bytes, mut directories) = (0_u64, Vec::new());
        self.each(|name| {
            let stat = fstatat(self, name.as_os_str(), AtFlags::AT_SYMLINK_NOFOLLOW).map_err(io::Error::from);
            let Some(stat) = unless_gone(stat)?.filter(|stat| stat.st_dev == device) else { return Ok(()) };
            bytes = bytes.saturating_add(share(&stat));
            if is_directory(&stat) {
                directories.push(name);
            }
            Ok(())
        })?;
        Ok((bytes, directories))
    }
}

fn is_directory(stat: &FileStat) -> bool {
    stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFDIR.bits()
}

/// What one name of a file stands for. The links of a directory are those of the ones in it.
fn share(stat: &FileStat) -> u64 {
    let bytes = u64::try_from(stat.st_blocks).unwrap_or(0) * BLOCK_BYTES;
    #[allow(clippy::useless_conversion, reason = "`nlink_t` has 32 bits on arm64")]
    let links = u64::from(stat.st_nlink);
    if is_directory(stat) { bytes } else { bytes.div_ceil(links.max(1)) }
}

/// Containers remove and replace things while they are counted.
fn unless_gone<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Ok(found) => Ok(Some(found)),
        Err(error) => match error.raw_os_error().map(Errno::from_raw) {
            Some(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => Ok(None),
            _ => Err(error),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn files_count_once_and_links_lead_nowhere() {
        let at = tempfile::tempdir().unwrap();
        let (root, outside) = (at.path().join("root"), at.path().join("outside"));
        fs::create_dir_all(root.join("a/b")).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("large"), vec![1; 1 << 20]).unwrap();
        let empty = Directory::open(&root).unwrap().disk_usage().unwrap();
        fs::write(root.join("a/b/file"), vec![1; 100_000]).unwrap();
        fs::hard_link(root.join("a/b/file"), root.join("again")).unwrap();
        symlink(&outside, root.join("link")).unwrap();
        let usage = Directory::open(&root).unwrap().disk_usage().unwrap() - empty;
        assert!((100_000..120_000).contains(&usage), "{usage}");
    }

    #[test]
    fn what_is_nested_too_deep_counts_as_all_there_could_be() {
        let at = tempfile::tempdir().unwrap();
        let nested = |depth: usize| {
            let path: PathBuf = std::iter::repeat_n("d", depth).collect();
            fs::create_dir_all(at.path().join(path)).unwrap();
            Directory::open(at.path()).unwrap().disk_usage().unwrap()
        };
        assert!(nested(MAX_DEPTH - 1) < 10 << 20);
        assert_eq!(nested(MAX_DEPTH + 1), u64::MAX);
    }

    #[tokio::test]
    async fn what_is_not_there_takes_nothing() {
        assert_eq!(disk_usage("/nonexistent".into()).await.unwrap(), 0);
    }
}
