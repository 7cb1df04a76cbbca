//! The overlay file system that is a container's root.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Component, Path, PathBuf};

use nix::fcntl::{OFlag, open};
use nix::mount::{MsFlags, mount as mount_at};
use nix::sys::stat::Mode;

use super::wire::Start;

/// Where open descriptors can be named as directories.
const OPEN: &str = "/proc/self/fd";

/// Mounts the container's layers and what it writes at `target`.
pub(super) fn mount(start: &Start, target: &Path) -> io::Result<()> {
    mount_from(start, &start.layers, scratch(start)?, target)
}

/// The parent of the container's writable directories.
pub(super) fn scratch(start: &Start) -> io::Result<&Path> {
    start.upper.parent().ok_or_else(|| io::ErrorKind::InvalidInput.into())
}

/// Like [`mount`], in a namespace that has `start.layers` at `layers`, and the result of [`scratch()`] at `scratch`.
///
/// The options name directories by the numbers of open descriptors. So no name from anywhere gets into them, where `:` and
/// `,` would mean something, and one page, which is all that the kernel takes, is enough for any image.
pub(super) fn mount_from(start: &Start, layers: &Path, scratch: &Path, target: &Path) -> io::Result<()> {
    let lower = start.lower.iter().map(|name| directory(&layer(layers, name)?)).collect::<io::Result<Vec<_>>>()?;
    let writable = |path: &Path| directory(&scratch.join(path.file_name().ok_or(io::ErrorKind::InvalidInput)?));
    let (upper, work) = (writable(&start.upper)?, writable(&start.work)?);
    let numbers: Vec<_> = lower.iter().map(|layer| layer.as_raw_fd().to_string()).collect();
    // `index=off`, as in containerd: the kernel's default varies, and changes how hard links are copied up.
    let options =
        format!("lowerdir={},upperdir={},workdir={},index=off", numbers.join(":"), upper.as_raw_fd(), work.as_raw_fd());
    let label = start.mount_label.iter().map(|label| format!(",context=\"{label}\""));
    let options: String = std::iter::once(options).chain(label).collect();
    let overlay = |options: &str| mount_at(Some("overlay"), target, Some("overlay"), MsFlags::empty(), Some(options));
    let back = std::env::current_dir()?;
    std::env::set_current_dir(OPEN)?;
    // Volatile: nothing of a container is kept beyond its end, so unmounting need not sync. Kernels before 5.10 lack it.
    let mounted = overlay(&format!("{options},volatile")).or_else(|first| overlay(&options).map_err(|_| first));
    std::env::set_current_dir(back)?;
    mounted.map_err(|error| {
        io::Error::other(format!(
            "overlayfs rejected {} layers: {} (see `dmesg` for the cause)",
            lower.len(),
            error.desc()
        ))
    })
}

/// The directory of a layer. Its name comes from another process, and from a file where that is older than this one.
fn layer(layers: &Path, name: &str) -> io::Result<PathBuf> {
    let mut parts = Path::new(name).components();
    match (parts.next(), parts.next()) {
        (Some(Component::Normal(part)), None) if part == name => Ok(layers.join(name)),
        _ => Err(io::Error::other(format!("{name:?} is not a valid layer name"))),
    }
}

fn directory(path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    open(path, flags, Mode::empty())
        .map_err(|error| io::Error::new(io::Error::from(error).kind(), format!("{}: {}", path.display(), error.desc())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_is_a_directory_among_the_layers() {
        let layers = Path::new("/images/sha256");
        assert_eq!(layer(layers, "ab12").unwrap(), Path::new("/images/sha256/ab12"));
        for name in ["", ".", "..", "../../../pki", "/etc", "a/b", "a/", "./a"] {
            assert!(layer(layers, name).is_err(), "{name}");
        }
    }
}
