//! Pods with `hostUsers: false` on containerd.
//!
//! The node creates the pod's user namespace, and runc joins it. containerd 1.6 and runc 1.1 cannot create ID-mapped mounts,
//! so the node mounts the layers and volumes that way in a staging directory while it creates the task.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, chown};
use std::path::{Path, PathBuf};

use containerd_client::types::Mount as RootMount;
use libcontainer::syscall::Syscall as _;
use libcontainer::syscall::linux::{AT_RECURSIVE, LinuxSyscall, MOVE_MOUNT_F_EMPTY_PATH, MOVE_MOUNT_T_EMPTY_PATH};
use nix::libc::{AT_FDCWD, OPEN_TREE_CLOEXEC, OPEN_TREE_CLONE};
use nix::mount::{MsFlags, mount};
use nix::sys::statvfs::{FsFlags, statvfs};
use serde_json::{Value, json};

use crate::container::{ContainerSpec, Mount};
use crate::userns::{self, UserNamespace};
use crate::{directory, mounts};

/// The staging directory, below the container's own.
const STAGING: &str = "mapped";
/// Mount flags that a user namespace cannot clear. runc 1.1 fails to make a mount read-only unless its options repeat them.
const LOCKED_FLAGS: [(FsFlags, &str); 6] = [
    (FsFlags::ST_NOSUID, "nosuid"),
    (FsFlags::ST_NODEV, "nodev"),
    (FsFlags::ST_NOEXEC, "noexec"),
    (FsFlags::ST_NOATIME, "noatime"),
    (FsFlags::ST_NODIRATIME, "nodiratime"),
    (FsFlags::ST_RDONLY, "ro"),
];

/// Adds the ID mappings to the OCI spec `config`, and points its volumes to the staging directory below `directory`.
pub(super) fn adapt(config: &mut Value, spec: &ContainerSpec, users: &UserNamespace, directory: &Path) {
    if let Some(Value::Object(linux)) = config.get_mut("linux") {
        let mappings = json!([{ "containerID": 0, "hostID": users.first_id, "size": userns::IDS }]);
        linux.insert("uidMappings".to_owned(), mappings.clone());
        linux.insert("gidMappings".to_owned(), mappings);
    }
    for entry in config.get_mut("mounts").and_then(Value::as_array_mut).into_iter().flatten() {
        let is_at = |field: &str, path: &Path| entry.get(field).and_then(Value::as_str).map(Path::new) == Some(path);
        let mut volumes = spec.mounts.iter().enumerate();
        let found = volumes.find(|(_, one)| is_at("source", &one.source) && is_at("destination", &one.destination));
        let (Some((index, volume)), Some(entry)) = (found, entry.as_object_mut()) else { continue };
        if is_mapped(volume) {
            entry.insert("source".to_owned(), staged_volume(directory, index).to_string_lossy().into());
        }
        let flags = statvfs(&volume.source).map_or(FsFlags::empty(), |found| found.flags());
        if let Some(Value::Array(options)) = entry.get_mut("options") {
            options.extend(LOCKED_FLAGS.iter().filter(|(flag, _)| flags.contains(*flag)).map(|(_, name)| json!(name)));
        }
    }
}

/// Mounts the volumes and the layers of `rootfs` with mapped IDs, and points `rootfs` to those layers.
pub(super) fn stage(
    rootfs: &mut [RootMount],
    spec: &ContainerSpec,
    users: &UserNamespace,
    directory: &Path,
) -> io::Result<()> {
    unstage(directory)?;
    for (index, volume) in spec.mounts.iter().enumerate().filter(|(_, volume)| is_mapped(volume)) {
        mount_mapped(&volume.source, &staged_volume(directory, index), users)?;
    }
    for option in rootfs.iter_mut().flat_map(|mount| &mut mount.options) {
        if let Some(upper) = option.strip_prefix("upperdir=") {
            // This is the container's root directory.
            chown(upper, Some(users.first_id), Some(users.first_id))?;
        } else if let Some(layers) = option.strip_prefix("lowerdir=") {
            let mut staged = Vec::new();
            for (index, layer) in layers.split(':').enumerate() {
                let target = directory.join(STAGING).join(format!("layers/{index}"));
                mount_mapped(Path::new(layer), &target, users)?;
                staged.push(target.to_string_lossy().into_owned());
            }
            *option = format!("lowerdir={}", staged.join(":"));
        }
    }
    Ok(())
}

/// Removes the staging directory. A created task has its own copies of the mounts.
pub(super) fn unstage(directory: &Path) -> io::Result<()> {
    let staging = directory.join(STAGING);
    if !staging.exists() {
        return Ok(());
    }
    mounts::detach_below(&staging)?;
    directory::remove(&staging)
}

/// Gives the output pipes of the created process `pid` to its user. Programs that log to `/dev/stdout` open them again, and
/// runc cannot change their owner from inside the user namespace.
pub(super) fn give_pipes_to_user(pid: u32, config: &Value, users: &UserNamespace) -> io::Result<()> {
    let uid = config.pointer("/process/user/uid").and_then(Value::as_u64).and_then(|uid| u32::try_from(uid).ok());
    let uid = users.first_id.saturating_add(uid.unwrap_or(0));
    for stream in (0..3).map(|fd| format!("/proc/{pid}/fd/{fd}")) {
        let file = fs::metadata(&stream)?;
        if file.file_type().is_fifo() && file.uid() != uid {
            chown(&stream, Some(uid), None)?;
        }
    }
    Ok(())
}

/// overlayfs, of which an image volume is made, does not support ID-mapped mounts.
fn is_mapped(volume: &Mount) -> bool {
    volume.image.is_none()
}

fn staged_volume(directory: &Path, index: usize) -> PathBuf {
    directory.join(STAGING).join(index.to_string())
}

fn mount_mapped(source: &Path, target: &Path, users: &UserNamespace) -> io::Result<()> {
    let attach = || -> io::Result<()> {
        let flags = OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC | AT_RECURSIVE;
        let tree = LinuxSyscall.open_tree(AT_FDCWD, source.to_str(), flags).map_err(io::Error::other)?;
        userns::map_ids(&tree, &users.path)?;
        if source.is_dir() {
            fs::create_dir_all(target)?;
        } else {
            target.parent().map_or(Ok(()), fs::create_dir_all)?;
            File::create(target)?;
        }
        let both = MOVE_MOUNT_F_EMPTY_PATH | MOVE_MOUNT_T_EMPTY_PATH;
        let point = File::open(target)?;
        LinuxSyscall.move_mount(tree.as_fd(), None, point.as_fd(), None, both).map_err(io::Error::other)?;
        // As a peer of the source, it would pass the unmounting of its submounts on to the host.
        let none: Option<&str> = None;
        Ok(mount(none, target, none, MsFlags::MS_SLAVE | MsFlags::MS_REC, none)?)
    };
    attach().map_err(|error| io::Error::other(format!("{}: {error}", source.display())))
}
