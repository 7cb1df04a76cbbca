//! Mounts the layers of an image as a read-only overlay.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::{OFlag, open};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::Mode;

use crate::mounts;

/// Mounts `layers`, topmost first, at `point`, unless it is mounted. `empty` is created and becomes the lowest layer,
/// because an overlay without an upper directory needs two.
pub(super) fn mount_at(point: &Path, layers: &[PathBuf], empty: &Path) -> io::Result<()> {
    fs::create_dir_all(point)?;
    if mounts::is_point(point)? {
        return Ok(());
    }
    fs::create_dir_all(empty)?;
    let lower: Vec<OwnedFd> = layers.iter().map(PathBuf::as_path).chain([empty]).map(pin).collect::<io::Result<_>>()?;
    // The options must fit into one page, so they name the layers by descriptor, relative to `/proc/self/fd`.
    let numbers: Vec<String> = lower.iter().map(|layer| layer.as_raw_fd().to_string()).collect();
    let options = format!("lowerdir={}", numbers.join(":"));
    let point = std::path::absolute(point)?;
    let mount_overlay = || -> io::Result<()> {
        // Gives this thread a working directory of its own.
        unshare(CloneFlags::CLONE_FS)?;
        std::env::set_current_dir("/proc/self/fd")?;
        let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(Some("overlay"), &point, Some("overlay"), flags, Some(options.as_str())).map_err(|error| {
            io::Error::other(format!("overlayfs rejected the image's layers: {error} (see `dmesg` for the cause)"))
        })
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, mount_overlay)?;
        thread.join().map_err(|_| io::Error::other("the thread that mounts the image panicked"))?
    })
}

fn pin(layer: &Path) -> io::Result<OwnedFd> {
    open(layer, OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())
        .map_err(|error| io::Error::other(format!("failed to open the layer {}: {error}", layer.display())))
}
