//! Gives the files of a volume an SELinux label. It follows no symbolic link and enters no other file system.

#[cfg(feature = "fuzz")]
pub mod fuzz;

use std::ffi::CString;
use std::fs;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::errno::Errno;
use nix::libc;
use serde_json::Value;
use shoal_node::selinux::{SYSTEM_DIRECTORIES, SYSTEM_TREES, SeLinuxOptions};

use super::ContainerLabels;
use crate::container::{ContainerSpec, Mount};
use crate::directory::Directory;
use crate::error::Error;
use crate::images::digest::Digest;

const ATTRIBUTE: &std::ffi::CStr = c"security.selinux";
/// Maximum length of a label that is read.
const LABEL_BYTES: usize = 4_096;
/// Maximum depth of a volume: each level holds a descriptor, and containers choose the depth.
const MAX_DEPTH: usize = 256;

/// Labels a container's volumes and returns its labels; `None` if its pod has none.
pub fn container(spec: &ContainerSpec, pod_directory: &Path) -> Result<Option<ContainerLabels>, Error> {
    let Some(labels) = super::labels(spec)? else { return Ok(None) };
    mounts(&spec.mounts, &labels, pod_directory)?;
    Ok(Some(labels))
}

/// Labels the POSIX message queues of the created container `pid`, unless they are the host's. Their file system takes no
/// `context=` option.
pub fn message_queues(pid: i32, config: &Value, label: &str) {
    let has = |list: &str, kind: &str| {
        let mut entries = config.pointer(list).and_then(Value::as_array).into_iter().flatten();
        entries.any(|entry| entry.get("type").is_some_and(|found| found == kind))
    };
    if has("/mounts", "mqueue") && has("/linux/namespaces", "ipc") {
        // The container runs without message queues if this fails.
        let _ = set_label(Path::new(&format!("/proc/{pid}/root/dev/mqueue")), label);
    }
}

/// Labels the sources of the mounts that request it. Each volume is labelled once per pod, as with the kubelet; the
/// records of that are kept below `pod_directory`.
fn mounts(mounts: &[Mount], labels: &ContainerLabels, pod_directory: &Path) -> Result<(), Error> {
    let records = pod_directory.join("relabelled");
    for mount in mounts.iter().filter(|mount| mount.relabel) {
        source(mount, labels, &records).map_err(|error| {
            Error::Create(format!("failed to relabel the volume at {}: {error}", mount.destination.display()))
        })?;
    }
    Ok(())
}

fn set_label(path: &Path, label: &str) -> io::Result<()> {
    let (path, label) = (CString::new(path.as_os_str().as_bytes())?, CString::new(label)?);
    let value = label.as_bytes_with_nul();
    // SAFETY: both names are C strings, and the length is that of the value.
    Errno::result(unsafe {
        libc::lsetxattr(path.as_ptr(), ATTRIBUTE.as_ptr(), value.as_ptr().cast(), value.len(), 0)
    })?;
    Ok(())
}

fn source(mount: &Mount, labels: &ContainerLabels, records: &Path) -> io::Result<()> {
    let path = mount.source.canonicalize()?;
    let root = fs::metadata(&path)?;
    if is_system_directory(&root) {
        return Ok(());
    }
    let label = match (mount.relabel_shared, root.is_dir()) {
        (false, _) => &labels.file,
        (true, true) => &labels.shared_volume,
        (true, false) => &labels.shared_file,
    };
    let record = records.join(Digest::of(path.as_os_str().as_bytes()).hex());
    let current = get_label(&path);
    let kind = |label: &str| SeLinuxOptions::parse(label).map(|label| label.kind);
    // The type reveals a volume that was created again since the record, as after a reboot.
    if record.exists() && current.as_deref().and_then(kind) == kind(label) {
        return Ok(());
    }
    // Read-only file systems, those without labels and those mounted with `context=` stay as they are.
    if let Err(error) = set_label(&path, current.as_deref().unwrap_or(label))
        && matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::EROFS))
    {
        return Ok(());
    }
    if root.is_dir() {
        label_contents(&Directory::open(&path)?, root.dev(), label, MAX_DEPTH)?;
    }
    set_label(&path, label)?;
    fs::create_dir_all(records)?;
    fs::write(record, "")
}

fn label_contents(directory: &Directory, device: u64, label: &str, levels: usize) -> io::Result<()> {
    let levels =
        levels.checked_sub(1).ok_or_else(|| io::Error::other(format!("deeper than {MAX_DEPTH} directories")))?;
    let opened = format!("/proc/self/fd/{}", directory.as_fd().as_raw_fd());
    for name in directory.names()? {
        let path = Path::new(&opened).join(&name);
        let label_entry = || {
            let entry = fs::symlink_metadata(&path)?;
            if entry.is_dir() && entry.dev() != device {
                return Ok(());
            }
            if entry.is_dir() {
                label_contents(&directory.enter(&name)?, device, label, levels)?;
            }
            if get_label(&path).as_deref() == Some(label) { Ok(()) } else { set_label(&path, label) }
        };
        // Another pod may be removing files.
        label_entry().or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    }
    Ok(())
}

/// Compares inodes, so that it also recognizes a bind mount of such a directory.
fn is_system_directory(root: &fs::Metadata) -> bool {
    let paths = SYSTEM_DIRECTORIES.iter().chain(&SYSTEM_TREES).chain(&["/dev/shm", "/sys"]);
    paths.filter_map(|path| fs::metadata(path).ok()).any(|one| one.dev() == root.dev() && one.ino() == root.ino())
}

fn get_label(path: &Path) -> Option<String> {
    let path = CString::new(path.as_os_str().as_bytes()).ok()?;
    let mut value = [0u8; LABEL_BYTES];
    // SAFETY: both names are C strings, and the kernel writes no more than the buffer holds.
    let length = unsafe { libc::lgetxattr(path.as_ptr(), ATTRIBUTE.as_ptr(), value.as_mut_ptr().cast(), value.len()) };
    let value = value.get(..usize::try_from(length).ok()?)?;
    Some(String::from_utf8_lossy(value).trim_end_matches('\0').to_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use serde_json::json;

    use super::*;

    /// Without a loaded policy, the kernel stores any label that root sets.
    #[test]
    fn relabel_stays_inside_the_volume_and_runs_once_per_pod() {
        let at = tempfile::tempdir().unwrap();
        let path = |name: &str| at.path().join(name);
        fs::create_dir_all(path("volume/inner")).unwrap();
        fs::create_dir(path("outside")).unwrap();
        fs::write(path("volume/inner/file"), "").unwrap();
        fs::write(path("outside/file"), "").unwrap();
        symlink(path("outside"), path("volume/link")).unwrap();
        let relabel = |level: &str, pod: &str| {
            let file = format!("system_u:object_r:container_file_t:{level}");
            let labels =
                ContainerLabels { process: None, file, shared_volume: String::new(), shared_file: String::new() };
            let mount = json!({
                "source": path("volume"), "destination": "/v", "read_only": false, "propagation": "Private", "relabel": true,
            });
            mounts(&[serde_json::from_value(mount).unwrap()], &labels, &path(pod)).unwrap();
            let has_label = |name: &str| get_label(&path(name)).as_ref() == Some(&labels.file);
            ["volume", "volume/inner/file", "volume/link", "outside", "outside/file"].map(has_label)
        };
        assert_eq!(relabel("s0:c1,c2", "first"), [true, true, true, false, false]);
        assert_eq!(relabel("s0:c3,c4", "first"), [false; 5]);
        assert_eq!(relabel("s0:c3,c4", "second"), [true, true, true, false, false]);
        let is_system = |path: &Path| is_system_directory(&fs::metadata(path).unwrap());
        assert_eq!([Path::new("/var/lib"), at.path()].map(is_system), [true, false]);
    }
}
