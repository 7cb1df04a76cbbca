//! Creates the ordinary mounts of a container before `libcontainer` sets it up.
//!
//! `libcontainer` needs about 100 system calls for each mount, because it resolves every path with the checks that
//! symbolic links require. This module follows no link. It stops at the first mount that it cannot create, and leaves
//! that mount and all later ones in the spec, so `libcontainer` handles every unusual case and reports every error.

use std::error::Error;
use std::fs::{self, File};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Component, Path};

use libcontainer::namespaces::Namespaces;
use libcontainer::oci_spec::runtime::{Linux, LinuxNamespaceType, Mount, Spec};
use libcontainer::rootfs::utils::{is_bind, parse_mount};
use libcontainer::syscall::Syscall as _;
use libcontainer::syscall::linux::{self as kernel, LinuxSyscall, MountAttr};
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat, openat2};
use nix::libc;
use nix::mount::MsFlags;
use nix::sys::stat::{Mode, mkdirat};
use nix::unistd::symlinkat;

use crate::cgroup;
use crate::oci::defaults;

type Failure = Box<dyn Error>;

const CGROUPS: &str = "/sys/fs/cgroup";
/// The flags of `mount` and their counterparts in `mount_setattr`.
const ATTRIBUTES: [(libc::c_ulong, u64); 7] = [
    (libc::MS_RDONLY, kernel::MOUNT_ATTR_RDONLY),
    (libc::MS_NOSUID, kernel::MOUNT_ATTR_NOSUID),
    (libc::MS_NODEV, kernel::MOUNT_ATTR_NODEV),
    (libc::MS_NOEXEC, kernel::MOUNT_ATTR_NOEXEC),
    (libc::MS_NOATIME, kernel::MOUNT_ATTR_NOATIME),
    (libc::MS_NODIRATIME, kernel::MOUNT_ATTR_NODIRATIME),
    (libc::MS_STRICTATIME, kernel::MOUNT_ATTR_STRICTATIME),
];
/// The attributes of an entry of `readonlyPaths`.
const READ_ONLY: u64 =
    kernel::MOUNT_ATTR_RDONLY | kernel::MOUNT_ATTR_NOSUID | kernel::MOUNT_ATTR_NODEV | kernel::MOUNT_ATTR_NOEXEC;

/// Creates the first mounts of `spec` below `rootfs`, and removes them from `spec`.
///
/// The caller is in the container's cgroup and PID namespace, and in the launcher's mount namespace.
pub(super) fn create(spec: &mut Spec, rootfs: &Path) -> Result<(), Failure> {
    let Some(linux) = spec.linux().as_ref().filter(|linux| spec.hooks().is_none() && is_ordinary(linux)) else {
        return Ok(());
    };
    // sysfs, mqueue and cgroup2 show the namespaces of the process that mounts them.
    let namespaces = Namespaces::try_from(linux.namespaces().as_ref())?;
    for kind in [LinuxNamespaceType::Network, LinuxNamespaceType::Ipc, LinuxNamespaceType::Cgroup] {
        if let Some(namespace) = namespaces.get(kind)? {
            namespaces.unshare_or_setns(namespace)?;
        }
    }
    // A mount inside a volume must not propagate to the host.
    nix::mount::mount(None::<&str>, "/", None::<&str>, MsFlags::MS_SLAVE | MsFlags::MS_REC, None::<&str>)?;
    let root = File::open(rootfs)?;
    let mut mounts = spec.mounts_mut().take().unwrap_or_default();
    let failed = mounts.iter().position(|mount| add(&root, mount).is_err());
    let last_in_sys = mounts.iter().rfind(|mount| mount.destination().starts_with("/sys"));
    if failed.is_none() && last_in_sys.is_some_and(|mount| mount.typ().as_deref() == Some("cgroup")) {
        protect_cgroups(&root, spec)?;
    }
    *spec.mounts_mut() = failed.map(|index| mounts.split_off(index));
    Ok(())
}

fn is_ordinary(linux: &Linux) -> bool {
    let can_enter_early = linux.namespaces().iter().flatten().all(|namespace| match namespace.typ() {
        LinuxNamespaceType::User => false,
        LinuxNamespaceType::Network | LinuxNamespaceType::Ipc => namespace.path().is_some(),
        LinuxNamespaceType::Cgroup => cgroup::is_v2(),
        _ => true,
    });
    can_enter_early && linux.rootfs_propagation().is_none() && linux.mount_label().is_none()
}

fn add(root: &File, mount: &Mount) -> Result<(), Failure> {
    let options = parse_mount(mount)?;
    let source = mount.source().as_deref().and_then(Path::to_str).ok_or(Errno::EINVAL)?;
    let destination = mount.destination().to_str().ok_or(Errno::EINVAL)?;
    let tree = match (mount.typ().as_deref().unwrap_or_default(), destination, is_bind(mount)) {
        // `libcontainer` keeps it writable, to create the devices.
        (_, "/dev", _) if options.flags.bits() & libc::MS_RDONLY != 0 => return Err(Errno::ENOTSUP.into()),
        ("bind", ..) if mount.options().iter().flatten().any(|option| option == "rbind") => {
            let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC | kernel::AT_RECURSIVE;
            LinuxSyscall.open_tree(libc::AT_FDCWD, Some(source), flags)?
        }
        ("cgroup", CGROUPS, false) if cgroup::is_v2() => new_file_system("cgroup2", source, &options.data)?,
        ("cgroup", CGROUPS, false) => return add_v1_hierarchies(root),
        ("proc", "/proc", false) => new_file_system("proc", source, &options.data)?,
        ("sysfs", "/sys", false) => new_file_system("sysfs", source, &options.data)?,
        (kind @ ("tmpfs" | "devpts" | "mqueue"), _, false) => new_file_system(kind, source, &options.data)?,
        _ => return Err(Errno::ENOTSUP.into()),
    };
    let wanted = ATTRIBUTES.into_iter().filter(|(flag, _)| options.flags.bits() & *flag != 0);
    set_attributes(&tree, &attributes(wanted.fold(0, |all, (_, attribute)| all | attribute)), 0)?;
    if let Some(recursive) = &options.rec_attr {
        set_attributes(&tree, recursive, kernel::AT_RECURSIVE)?;
    }
    let tree = File::from(tree);
    let point = mount_point(root, Path::new(destination), tree.metadata()?.is_dir())?;
    let flags = kernel::MOVE_MOUNT_F_EMPTY_PATH | kernel::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(LinuxSyscall.move_mount(tree.as_fd(), None, point.as_fd(), None, flags)?)
}

/// Binds the caller's cgroup of each hierarchy into a tmpfs.
fn add_v1_hierarchies(root: &File) -> Result<(), Failure> {
    let own = fs::read_to_string("/proc/self/cgroup")?;
    // If the node runs in a container, its hierarchies are mounted from that container's cgroup. Like `libcontainer`,
    // read it from the parent, or from the node's PID 1 if the parent is outside the PID namespace.
    let outer = fs::read_to_string(format!("/proc/{}/cgroup", std::os::unix::process::parent_id().max(1)))?;
    add(root, &defaults::mount(CGROUPS, "tmpfs", "tmpfs", &["noexec", "nosuid", "nodev", "mode=755"]))?;
    for (name, group) in hierarchies(&own) {
        let hierarchy = Path::new(CGROUPS).join(name);
        if !hierarchy.join("tasks").exists() {
            continue;
        }
        let prefix = hierarchies(&outer).find(|(other, _)| *other == name).map_or("", |(_, prefix)| prefix);
        let source = hierarchy.join(group.strip_prefix(prefix).unwrap_or(group).trim_start_matches('/'));
        add(root, &defaults::mount(hierarchy, "bind", source, &["rw", "rbind"]))?;
        for controller in name.split(',').filter(|controller| *controller != name) {
            symlinkat(name, mount_point(root, Path::new(CGROUPS), true)?, controller)?;
        }
    }
    Ok(())
}

/// The directory name and the cgroup of each hierarchy in the text of `/proc/PID/cgroup`.
fn hierarchies(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let entries = text.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    entries.map(|(name, group)| (if name == "name=systemd" { "systemd" } else { name }, group))
}

/// Applies the `readonlyPaths` of the cgroup mounts in place. `libcontainer` would add three mounts for each hierarchy.
fn protect_cgroups(root: &File, spec: &mut Spec) -> Result<(), Failure> {
    let paths = spec.linux_mut().as_mut().and_then(|linux| linux.readonly_paths_mut().as_mut());
    if let Some(paths) = paths.filter(|paths| paths.iter().any(|path| path == CGROUPS)) {
        set_attributes(&mount_point(root, Path::new(CGROUPS), true)?, &attributes(READ_ONLY), kernel::AT_RECURSIVE)?;
        paths.retain(|path| !Path::new(path).starts_with(CGROUPS));
    }
    Ok(())
}

/// Opens the absolute `path` below `root`, and creates its missing parts. Fails at a symbolic link.
fn mount_point(root: &File, path: &Path, is_directory: bool) -> nix::Result<OwnedFd> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { return Err(Errno::EINVAL) };
    if !path.is_absolute() || path.components().any(|part| part == Component::ParentDir) {
        return Err(Errno::EINVAL);
    }
    let resolve = ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_SYMLINKS;
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(resolve);
    match openat2(root, path, how) {
        Err(Errno::ENOENT) => {}
        found => return found,
    }
    let parent = if parent == Path::new("/") { openat2(root, parent, how)? } else { mount_point(root, parent, true)? };
    if is_directory {
        mkdirat(&parent, name, Mode::from_bits_truncate(0o755))?;
    } else {
        drop(openat(
            &parent,
            name,
            OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC,
            Mode::from_bits_truncate(0o644),
        )?);
    }
    openat2(root, path, how)
}

fn new_file_system(kind: &str, source: &str, options: &[String]) -> Result<OwnedFd, Failure> {
    let context = LinuxSyscall.fsopen(Some(kind), 0)?;
    let configure = |command: u64, key: Option<&str>, value: Option<&str>| {
        LinuxSyscall.fsconfig(context.as_fd(), command as u32, key, value, 0)
    };
    configure(kernel::FSCONFIG_SET_STRING, Some("source"), Some(source))?;
    for option in options {
        match option.split_once('=') {
            Some((key, value)) => configure(kernel::FSCONFIG_SET_STRING, Some(key), Some(value))?,
            None => configure(kernel::FSCONFIG_SET_FLAG, Some(option.as_str()), None)?,
        }
    }
    configure(kernel::FSCONFIG_CMD_CREATE, None, None)?;
    Ok(LinuxSyscall.fsmount(context.as_fd(), 0, None)?)
}

fn attributes(set: u64) -> MountAttr {
    // The access time modes are values of one field, which must be cleared to set another.
    let attr_clr = if set & kernel::MOUNT_ATTR__ATIME == 0 { 0 } else { kernel::MOUNT_ATTR__ATIME };
    MountAttr { attr_set: set, attr_clr, propagation: 0, userns_fd: 0 }
}

fn set_attributes(tree: &OwnedFd, attributes: &MountAttr, flags: u32) -> Result<(), Failure> {
    let flags = flags | kernel::AT_EMPTY_PATH;
    Ok(LinuxSyscall.mount_setattr(tree.as_fd(), Path::new(""), flags, attributes, size_of::<MountAttr>())?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use libcontainer::rootfs::RootFS;
    use nix::sched::{CloneFlags, unshare};
    use serde_json::json;

    use super::*;

    /// Sets up a root in a new mount namespace, with `prepare` before `libcontainer`. Returns the mounts, without their IDs.
    /// `volume` is the destination of the second to last mount, and `/link` points to the directory `/target`.
    fn observe(volume: &str, prepare: impl FnOnce(&mut Spec, &Path) + Send) -> BTreeSet<String> {
        let directory = tempfile::tempdir().unwrap();
        let base = directory.path();
        let in_namespace = move || {
            unshare(CloneFlags::CLONE_NEWNS).unwrap();
            crate::mounts::make_all_private().unwrap();
            nix::mount::mount(Some("tmpfs"), base, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
            let root = base.join("root");
            fs::create_dir_all(root.join("target")).unwrap();
            std::os::unix::fs::symlink("/target", root.join("link")).unwrap();
            fs::create_dir(base.join("volume")).unwrap();
            fs::write(base.join("file"), "").unwrap();
            let mut mounts = defaults::mounts(false);
            mounts.push(defaults::mount(volume, "bind", base.join("volume"), &["rbind", "rprivate", "rro"]));
            mounts.push(defaults::mount("/etc/hosts", "bind", base.join("file"), &["rbind", "ro"]));
            let spec = json!({ "ociVersion": "1.0.2", "linux": {}, "mounts": mounts });
            let mut spec: Spec = serde_json::from_value(spec).unwrap();
            prepare(&mut spec, &root);
            RootFS::new().mount_to_rootfs(spec.linux().as_ref().unwrap(), &spec, &root, false).unwrap();
            let table =
                fs::read_to_string("/proc/thread-self/mountinfo").unwrap().replace(root.to_str().unwrap(), "ROOT");
            let lines = table.lines().filter(|line| line.contains(" ROOT/"));
            lines.map(|line| line.splitn(4, ' ').last().unwrap().to_owned()).collect::<BTreeSet<_>>()
        };
        std::thread::scope(|scope| scope.spawn(in_namespace).join().unwrap())
    }

    #[test]
    fn container_mounts_equal_those_of_libcontainer() {
        for (volume, left) in [("/target", 0), ("/new/deep/path", 0), ("/link", 2), ("/link/new", 2), ("/../target", 2)]
        {
            let direct = observe(volume, |spec, root| {
                create(spec, root).unwrap();
                assert_eq!(spec.mounts().iter().flatten().count(), left, "{volume}");
            });
            assert!(direct.len() >= 9, "{direct:?}");
            assert_eq!(direct, observe(volume, |_, _| {}), "{volume}");
        }
    }

    #[test]
    fn cgroup_mounts_are_read_only_before_their_paths_leave_the_spec() {
        let mounts = observe("/target", |spec, root| {
            let paths = ["/proc/sys", "/sys/fs/cgroup/cpu", CGROUPS].map(String::from);
            spec.linux_mut().as_mut().unwrap().set_readonly_paths(Some(paths.to_vec()));
            create(spec, root).unwrap();
            assert_eq!(spec.linux().as_ref().unwrap().readonly_paths().as_deref(), Some(&paths[..1]));
        });
        let cgroups: Vec<_> = mounts.iter().filter(|line| line.contains(" ROOT/sys/fs/cgroup")).collect();
        assert!(!cgroups.is_empty());
        assert!(cgroups.iter().all(|line| line.contains(" ro,nosuid,nodev,noexec")), "{cgroups:?}");
    }
}
