//! Local volumes that are one file: raw for a block volume, else with ext4 in it.
//!
//! An image gets its name only once it is whole, so a crash leaves a draft that the next try replaces, and nothing that has a
//! name is ever formatted. All its room is taken at once: a full disk refuses a new volume, and fails no write in an old one.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};

use super::loop_device;
use crate::directory::{Access, Directory};
use crate::mounts;
use crate::volume::persistent::{self, rename_durably, unless_missing};
use crate::volume::{Growth, NodeVolume, file_system, program};

/// The directory of the file system that pods get. It has no `lost+found`, and does not exist where nothing is mounted.
pub(super) const CONTENT: &str = "data";
const BLOCK_BYTES: u64 = 4096;
/// A smaller ext4 has no journal.
const SMALLEST_BYTES: u64 = 16 << 20;
/// What images leave free of the disk, which the node's store is on too.
const SPARED_PERCENT: u64 = 10;

/// Two images must not count on the same free room.
static ALLOCATING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

nix::ioctl_write_ptr!(ext4_resize, b'f', 16, u64);

pub(super) fn provision(volume: &NodeVolume, image: &Path) -> io::Result<()> {
    if image.try_exists()? {
        return Ok(());
    }
    replace(image, |draft| {
        File::create(draft)?;
        allocate(draft, size(volume))?;
        if !volume.block {
            let eagerly = "nodiscard,lazy_itable_init=0";
            program::run(
                "mkfs.ext4",
                &[&"-qF", &"-m0", &"-Tdefault", &"-b", &BLOCK_BYTES.to_string(), &"-E", &eagerly, &draft],
            )?;
        }
        // `mkfs` zeroes by punching holes.
        allocate(draft, size(volume))
    })
}

/// Brings an image that is not in use, such as the copy of a smaller volume, to the volume's size.
pub(super) fn fit(volume: &NodeVolume, image: &Path) -> io::Result<()> {
    if fs::metadata(image)?.len() >= size(volume) {
        return Ok(());
    }
    if volume.block { allocate(image, size(volume)) } else { grow_offline(image, size(volume)) }
}

pub(super) fn delete(image: &Path) -> io::Result<()> {
    if let Some(device) = loop_device::find(image)? {
        return Err(io::Error::other(format!("it is in use as {}; nothing was deleted", device.display())));
    }
    [&draft(image), image].into_iter().try_for_each(|file| unless_missing(fs::remove_file(file)).map(drop))
}

pub(super) fn stage(volume: &NodeVolume, image: &Path, staging: &Path) -> io::Result<()> {
    if volume.block {
        return loop_device::attach(image).map(drop);
    }
    let mount = || file_system::mount(&loop_device::attach(image)?, staging, "ext4", &volume.mount_options);
    if !mounts::is_point(staging)? {
        mount()?;
        if fs::metadata(image)?.len() < size(volume) && !grows_online(image, staging)? {
            file_system::unmount(staging)?;
            // Its pod is better off with the old size than with none; the claim stays pending.
            if let Err(error) = loop_device::detach(image).and_then(|()| grow_offline(image, size(volume))) {
                tracing::warn!(volume = volume.handle, %error, "failed to expand the volume");
            }
            mount()?;
        }
    }
    persistent::empty(&Directory::open(staging)?, CONTENT, Access { mode: 0o777, group: None })
}

pub(super) fn grow(volume: &NodeVolume, image: &Path, staging: &Path) -> io::Result<Growth> {
    if !volume.block && !grows_online(image, staging)? {
        if fs::metadata(image)?.len() >= size(volume) {
            return Ok(Growth::Done);
        }
        has_room(image, size(volume))?;
        return Ok(Growth::Offline("the kernel does not permit resizing a mounted file system".to_owned()));
    }
    allocate(image, size(volume))?;
    loop_device::follow_size(image)?;
    if !volume.block {
        fill(image, staging)?;
    }
    Ok(Growth::Done)
}

/// Asks for the size that the image has. The kernel wants `CAP_SYS_RESOURCE`, and a file system without errors.
fn grows_online(image: &Path, staging: &Path) -> io::Result<bool> {
    loop_device::follow_size(image)?;
    match fill(image, staging) {
        Err(error)
            if matches!(
                error.raw_os_error().map(Errno::from_raw),
                Some(Errno::EPERM | Errno::EROFS | Errno::EOPNOTSUPP)
            ) =>
        {
            Ok(false)
        }
        other => other.map(|()| true),
    }
}

/// Makes the mounted file system as large as its image.
fn fill(image: &Path, staging: &Path) -> io::Result<()> {
    if !mounts::is_point(staging)? {
        return Err(io::Error::other("the volume is not mounted"));
    }
    let (root, blocks) = (File::open(staging)?, fs::metadata(image)?.len() / BLOCK_BYTES);
    // SAFETY: the kernel reads one number.
    unsafe { ext4_resize(root.as_raw_fd(), &raw const blocks) }?;
    Ok(())
}

/// On a copy: `resize2fs` has no journal, and a crash in it would cost the data.
fn grow_offline(image: &Path, bytes: u64) -> io::Result<()> {
    replace(image, |draft| {
        has_room(image, bytes)?;
        fs::copy(image, draft)?;
        allocate(draft, bytes)?;
        let checked = program::output("e2fsck", &[&"-fp", &draft])?;
        // 1: it has corrected something.
        if checked.status.code() != Some(1) {
            program::printed("e2fsck", &checked)?;
        }
        program::run("resize2fs", &[&"-f", &draft])?;
        allocate(draft, bytes)
    })
}

/// Has `make` write a draft, which then becomes the image.
fn replace(image: &Path, make: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let draft = draft(image);
    unless_missing(fs::remove_file(&draft))?;
    make(&draft).and_then(|()| rename_durably(&draft, image)).inspect_err(|_| drop(fs::remove_file(&draft)))
}

/// Gives a file at least `bytes`, without holes.
fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let alone = ALLOCATING.lock();
    has_room(path, bytes.saturating_sub(file.metadata()?.blocks() * 512))?;
    fallocate(&file, FallocateFlags::empty(), 0, bytes.try_into().map_err(io::Error::other)?)?;
    drop(alone);
    file.sync_all()
}

fn has_room(beside: &Path, bytes: u64) -> io::Result<()> {
    let disk = file_system::usage(beside)?;
    let spared = (disk.used_bytes + disk.available_bytes) / 100 * SPARED_PERCENT;
    if bytes <= disk.available_bytes.saturating_sub(spared) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the node's data disk has no space for {} MiB more; {SPARED_PERCENT}% of the disk is reserved",
        bytes >> 20
    )))
}

fn size(volume: &NodeVolume) -> u64 {
    volume.size_bytes.max(if volume.block { BLOCK_BYTES } else { SMALLEST_BYTES }).next_multiple_of(BLOCK_BYTES)
}

fn draft(image: &Path) -> PathBuf {
    image.with_extension("draft")
}
