//! Mount points of this process's mount namespace: which there are, and how they are taken away.

pub mod run_directory;
pub mod table;

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::directory::Access;

/// Mount points below `directory` (itself not counted), in the order of their mounting.
pub fn below(directory: &Path) -> io::Result<Vec<PathBuf>> {
    Ok(points(&fs::read_to_string("/proc/self/mountinfo")?, &resolve(directory)?))
}

/// Resolves the symbolic links in `path`, as the mount table does. A missing path is returned unchanged.
pub fn resolve(path: &Path) -> io::Result<PathBuf> {
    match path.canonicalize() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(path.to_owned()),
        resolved => resolved,
    }
}

/// Whether something is mounted at `path`. What is mounted is not asked: its server may hang.
pub fn is_point(path: &Path) -> io::Result<bool> {
    let (Some(above), Some(name)) = (path.parent(), path.file_name()) else { return Ok(true) };
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC);
    match openat2(AT_FDCWD, above, how)
        .and_then(|above| openat2(above, name, how.resolve(ResolveFlag::RESOLVE_NO_XDEV)))
    {
        Err(Errno::EXDEV) => Ok(true),
        Ok(_) | Err(Errno::ENOENT) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Makes `directory`, and a shared mount of it where it is not on one. Under systemd all are.
pub fn share(directory: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let (directory, all) = (directory.canonicalize()?, fs::read_to_string("/proc/self/mountinfo")?);
    let above = all.lines().filter_map(|line| Some((unescape(line.split(' ').nth(4)?), line)));
    let nearest =
        above.filter(|(point, _)| directory.starts_with(point)).max_by_key(|(point, _)| point.components().count());
    // A new mount would hide those of pods that run already.
    if nearest.is_some_and(|(_, line)| line.contains(" shared:")) || !points(&all, &directory).is_empty() {
        return Ok(());
    }
    let none: Option<&str> = None;
    if !is_point(&directory)? {
        mount(Some(&directory), &directory, none, MsFlags::MS_BIND, none)?;
    }
    Ok(mount(none, &directory, none, MsFlags::MS_SHARED, none)?)
}

/// Undoes [`share`]: unmounts everything below `directory`, and `directory` only if it is bound onto itself.
pub fn unshare(directory: &Path) -> io::Result<()> {
    detach_below(directory)?;
    unbind(directory)
}

/// Unmounts `directory` if it is bound onto itself and has no mounts below it. A disk mounted there stays.
pub fn unbind(directory: &Path) -> io::Result<()> {
    let directory = resolve(directory)?;
    let is_own = table::MountTable::read()?.is_self_bind(&directory) && below(&directory)?.is_empty();
    if is_own { detach(&directory) } else { Ok(()) }
}

/// Takes away everything that is mounted below `directory`, the innermost first.
pub fn detach_below(directory: &Path) -> io::Result<()> {
    let points = below(directory)?;
    points.iter().for_each(|point| keep_to_itself(point));
    points.iter().rev().try_for_each(|point| detach(point))
}

/// Takes away what is mounted at `point`; nothing is fine, too.
pub fn detach(point: &Path) -> io::Result<()> {
    keep_to_itself(point);
    match umount2(point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Makes `point` a directory in memory with the rights `access` and at most `limit_bytes` (half of the machine's memory
/// where `None`); does nothing where it is one.
pub fn memory(point: &Path, access: Access, limit_bytes: Option<u64>) -> io::Result<()> {
    fs::create_dir_all(point)?;
    if is_file_system(point)? {
        return Ok(());
    }
    let mut options = format!("mode={:o}", access.mode);
    options.extend(access.group.map(|group| format!(",gid={group}")));
    options.extend(limit_bytes.map(|bytes| format!(",size={bytes}")));
    mount_tmpfs("tmpfs", point, &options)
}

/// Adds `noexec` to a tmpfs from [`memory`]. Existing bind mounts of it keep their flags.
pub fn forbid_execution(point: &Path) -> io::Result<()> {
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    Ok(mount(None::<&str>, point, None::<&str>, flags, None::<&str>)?)
}

fn mount_tmpfs(source: &str, point: &Path, options: &str) -> io::Result<()> {
    /// Remembered, because the kernel logs an error for each attempt.
    static LACKS_NOSWAP: AtomicBool = AtomicBool::new(false);
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    let mount = |options: &str| mount(Some(source), point, Some("tmpfs"), flags, Some(options));
    if LACKS_NOSWAP.load(Ordering::Relaxed) {
        return Ok(mount(options)?);
    }
    // What is in memory stays off the disk. Kernels before 6.4 cannot promise it.
    match mount(&format!("{options},noswap")) {
        Err(Errno::EINVAL) => Ok(mount(options).inspect(|()| LACKS_NOSWAP.store(true, Ordering::Relaxed))?),
        other => Ok(other?),
    }
}

/// Cuts the ties of a new mount namespace to the one that it is a copy of.
pub(crate) fn make_all_private() -> io::Result<()> {
    Ok(mount(None::<&str>, "/", None::<&str>, MsFlags::MS_PRIVATE | MsFlags::MS_REC, None::<&str>)?)
}

/// Replaces all mounts of a private mount namespace by one empty directory. `point` is any directory that exists.
pub(crate) fn change_to_empty_root(point: &Path) -> io::Result<()> {
    mount(Some("tmpfs"), point, Some("tmpfs"), MsFlags::empty(), Some("mode=755"))?;
    std::env::set_current_dir(point)?;
    nix::unistd::pivot_root(".", ".")?;
    Ok(umount2(".", MntFlags::MNT_DETACH)?)
}

/// Whether something is mounted at `point`, by its device: binds of the same file system are not told apart.
fn is_file_system(point: &Path) -> io::Result<bool> {
    use std::os::unix::fs::MetadataExt as _;
    let above = point.parent().ok_or(Errno::EINVAL)?;
    Ok(fs::symlink_metadata(point)?.dev() != fs::symlink_metadata(above)?.dev())
}

/// What shows a part of a shared mount shares its mount points, too: taking them away here would take them away there.
fn keep_to_itself(point: &Path) {
    let none: Option<&str> = None;
    // Nothing may be mounted there any more.
    let _ = mount(none, point, none, MsFlags::MS_SLAVE | MsFlags::MS_REC, none);
}

fn points(mountinfo: &str, directory: &Path) -> Vec<PathBuf> {
    let points = mountinfo.lines().filter_map(|line| line.split(' ').nth(4)).map(unescape);
    points.filter(|point| point.starts_with(directory) && point != directory).collect()
}

/// Undoes the kernel's octal numbers for spaces, tabs, newlines and backslashes.
fn unescape(path: &str) -> PathBuf {
    path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mounts_below_the_directory_are_listed() {
        let text = "22 1 0:1 / / rw - ext4 a b\n\
                    30 22 0:2 / /run/a\\040b rw - tmpfs a b\n\
                    31 30 0:3 / /run/a\\040b/ns/a/net rw - nsfs nsfs rw\n\
                    32 22 0:4 / /run/a\\040bs/x rw - tmpfs a b\n\
                    33 22 0:5 / /run/a\\040b/merged rw - overlay a b\n";
        let found = points(text, Path::new("/run/a b"));
        assert_eq!(found, [Path::new("/run/a b/ns/a/net"), Path::new("/run/a b/merged")]);
    }
}
