//! The node's `run` directory: state that must not outlive a reboot or reach a disk, such as
//! container specs with Secrets in their environment.
//!
//! The setting may name any directory, so the node removes and unmounts only its own entries.

use std::fs;
use std::io;
use std::path::Path;

use nix::sys::statfs::{TMPFS_MAGIC, statfs};

use super::table::MountTable;
use super::{below, detach, detach_below, mount_tmpfs, resolve};
use crate::directory;

/// The mount source that marks a tmpfs as the node's own.
const MOUNT_SOURCE: &str = "shoal-run";
/// The subdirectories that hold the node's mounts.
const DIRECTORIES: [&str; 2] = ["pods", "ns"];

/// Creates `run` and mounts a tmpfs there, unless it is in memory already.
///
/// # Errors
/// If a tmpfs would hide `data` or other files, or the mount fails. Nothing is removed then.
pub fn prepare(run: &Path, data: &Path) -> io::Result<()> {
    fs::create_dir_all(run)?;
    let run = resolve(run)?;
    let data = resolve(data)?;
    let is_in_memory = statfs(&run)?.filesystem_type() == TMPFS_MAGIC;
    if run == data || (data.starts_with(&run) && !is_in_memory) {
        return Err(refusal(&run, "the data directory"));
    }
    if is_in_memory || has_pod_mounts(&run)? {
        return Ok(());
    }
    let is_default = run == data.join("run");
    let entries = fs::read_dir(&run)?.collect::<io::Result<Vec<_>>>()?;
    for entry in &entries {
        // Outside the data directory, a directory with one of the node's names may be a user's.
        let is_disposable = is_default || !entry.file_type()?.is_dir() || is_empty(&entry.path())?;
        if !is_own_name(&entry.file_name().to_string_lossy()) || !(is_disposable || was_run_directory(&run)) {
            return Err(refusal(&run, &entry.file_name().to_string_lossy()));
        }
    }
    if is_default {
        entries.iter().try_for_each(|entry| directory::remove(&entry.path()))?;
    }
    mount_tmpfs(MOUNT_SOURCE, &run, "mode=700")
}

/// Unmounts the pods' mounts in `run`, and `run` itself if the node mounted it.
///
/// # Errors
/// If an unmount fails.
pub fn release(run: &Path, data: &Path) -> io::Result<()> {
    let run = resolve(run)?;
    DIRECTORIES.iter().try_for_each(|name| detach_below(&run.join(name)))?;
    // `shoal down` creates it even without a tmpfs, and release 0.2.0 would then refuse the directory.
    let _ = fs::remove_dir(run.join("fence"));
    let table = MountTable::read()?;
    let Some(mount) = table.at(&run).filter(|mount| mount.file_system == "tmpfs") else { return Ok(()) };
    // Version 0.1.0 did not mark its tmpfs; it is recognized at the default location only.
    let is_own = mount.source == MOUNT_SOURCE || run == resolve(data)?.join("run");
    if is_own { detach(&run) } else { Ok(()) }
}

/// Removes the node's entries from a released `run`, and `run` itself if it is then empty.
///
/// # Errors
/// If an entry cannot be removed.
pub fn remove(run: &Path) -> io::Result<()> {
    for entry in fs::read_dir(run).into_iter().flatten().flatten() {
        if is_own_name(&entry.file_name().to_string_lossy()) {
            directory::remove(&entry.path())?;
        }
    }
    // Fails if it holds other files or is a mount point.
    let _ = fs::remove_dir(run);
    Ok(())
}

/// Whether pods of a release that mounted no tmpfs still run from the directory.
fn has_pod_mounts(run: &Path) -> io::Result<bool> {
    Ok(below(run)?.iter().any(|point| DIRECTORIES.iter().any(|name| point.starts_with(run.join(name)))))
}

/// Whether a release that mounted no tmpfs left its pod network state here.
fn was_run_directory(run: &Path) -> bool {
    run.join("ns").is_dir()
}

fn is_own_name(name: &str) -> bool {
    DIRECTORIES.contains(&name)
        || ["balancer-addresses", "control.sock", "cri", "down-requested", "fence", "ns.next"].contains(&name)
        || name.starts_with("edge.")
        || ["policies.json", "policies.new", "wg.pid", "wg.sock"].contains(&name)
}

fn is_empty(directory: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(directory)?.next().is_none())
}

fn refusal(run: &Path, content: &str) -> io::Error {
    io::Error::other(format!(
        "cannot use {} as the run directory: it contains {content}. Set `run` to a new or empty directory",
        run.display()
    ))
}
