//! Separate file systems at each path that the manual allows: the data directory, `store`, `runtime` and `volumes`.
//!
//! The harnesses mount them if `SHOAL_TEST_MOUNTS` is set, or after a test has called [`use_separate`].

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::cluster::node::run;

/// The path of each disk below the data directory, and its size.
const DISKS: [(&str, &str); 4] = [("", "8G"), ("store", "2G"), ("runtime", "8G"), ("volumes", "32G")];

/// Each test is its own process.
static IS_REQUESTED: AtomicBool = AtomicBool::new(false);

/// Gives separate disks to the nodes that this test creates from now on.
pub fn use_separate() {
    IS_REQUESTED.store(true, Ordering::Relaxed);
}

fn is_requested() -> bool {
    IS_REQUESTED.load(Ordering::Relaxed) || std::env::var_os("SHOAL_TEST_MOUNTS").is_some()
}

/// The mount points of the separate disks of this data directory. Empty unless they are requested.
pub fn mount_points(data: &Path) -> Vec<PathBuf> {
    DISKS.iter().filter(|_| is_requested()).map(|(name, _)| data.join(name)).collect()
}

/// The number of entries of a directory, without the `lost+found` of a separate disk.
pub fn count_entries(directory: &Path) -> usize {
    let names = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").file_name());
    names.filter(|name| name != "lost+found").count()
}

/// Whether no node has created this data directory, or has written to its separate disks.
pub fn is_unused(data: &Path) -> bool {
    if !is_requested() {
        return !data.exists();
    }
    DISKS.map(|(name, _)| count_entries(&data.join(name))) == [3, 0, 0, 0]
}

/// The disks of one node. Dropping them unmounts them.
pub struct SeparateDisks(PathBuf);

impl SeparateDisks {
    /// Mounts new ext4 file systems, each with its `lost+found`.
    pub fn if_requested(data: &Path) -> Option<Self> {
        if !is_requested() {
            return None;
        }
        let disks = Self(data.to_owned());
        let image = data.with_extension("ext4");
        for (name, size) in DISKS {
            run(Command::new("mkfs.ext4")
                .args(["-q", "-E", "lazy_itable_init,lazy_journal_init"])
                .arg(&image)
                .arg(size));
            run(Command::new("mount").args(["--mkdir", "-o", "loop,noinit_itable"]).arg(&image).arg(data.join(name)));
            fs::remove_file(&image).expect("the loop device keeps the sparse image open");
        }
        run(Command::new("chmod").arg("700").arg(data));
        Some(disks)
    }
}

impl Drop for SeparateDisks {
    fn drop(&mut self) {
        let _ = nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH);
    }
}

/// Removes `path` with its content. Mount points are emptied and stay.
pub fn wipe(path: &Path) {
    if path.is_symlink() || !path.is_dir() {
        return fs::remove_file(path).expect("the file exists");
    }
    for entry in fs::read_dir(path).expect("a directory") {
        wipe(&entry.expect("an entry").path());
    }
    if let Err(error) = fs::remove_dir(path) {
        assert_eq!(error.kind(), ErrorKind::ResourceBusy, "{}", path.display());
    }
}
