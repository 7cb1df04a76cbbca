//! A machine's own ext4 file system on a loop device. Unlike a tmpfs, it can be frozen.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::mount::{MntFlags, umount2};

use super::program::outcome;
use shoal_cli::failure::Failure;

/// Creates a sparse image and mounts it. The unmount frees the loop device.
pub fn create(image: &Path, bytes: u64, target: &Path) -> Result<(), Failure> {
    File::create(image)?.set_len(bytes)?;
    run(Command::new("mkfs.ext4").args(["-q", "-E", "lazy_itable_init,lazy_journal_init"]).arg(image))?;
    // No fault discards unsynced data, so syncs need not reach the host's disk.
    run(Command::new("mount").args(["-o", "loop,nobarrier,noinit_itable"]).arg(image).arg(target))
}

/// Removes the mounts below a directory, as a reboot does.
pub fn unmount_below(directory: &Path) -> Result<(), Failure> {
    let prefix = format!("{}/", directory.canonicalize()?.display());
    for line in std::fs::read_to_string("/proc/self/mounts")?.lines().rev() {
        let target = line.split(' ').nth(1).unwrap_or_default().replace("\\040", " ");
        if target.starts_with(&prefix) {
            // It may have gone with its parent.
            let _ = umount2(target.as_str(), MntFlags::MNT_DETACH);
        }
    }
    Ok(())
}

/// Blocks all writes to a file system of [`create`] until it is dropped.
pub struct FrozenDisk(PathBuf);

impl FrozenDisk {
    pub fn freeze(target: &Path) -> Result<Self, Failure> {
        // On a plain directory, `fsfreeze` would freeze the host's file system.
        run(Command::new("mountpoint").arg(target))?;
        run(Command::new("fsfreeze").arg("--freeze").arg(target))?;
        Ok(Self(target.to_owned()))
    }
}

impl Drop for FrozenDisk {
    fn drop(&mut self) {
        if let Err(failure) = run(Command::new("fsfreeze").arg("--unfreeze").arg(&self.0)) {
            eprintln!("{}", failure.message());
        }
    }
}

fn run(command: &mut Command) -> Result<(), Failure> {
    let result = command.output().map_err(Failure::from).and_then(|output| outcome(&output));
    result.map(drop).map_err(|failure| failure.context(&format!("failed to run {command:?}")))
}
