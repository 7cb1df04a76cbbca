//! What the OCI spec must know of this machine.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::{Device, HostFacts};
use crate::machine;
use shoal_model::CollectTree as _;

/// Names of capabilities by their numbers (`linux/capability.h`).
const CAPABILITIES: [&str; 41] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "SETGID",
    "SETUID",
    "SETPCAP",
    "LINUX_IMMUTABLE",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_ADMIN",
    "NET_RAW",
    "IPC_LOCK",
    "IPC_OWNER",
    "SYS_MODULE",
    "SYS_RAWIO",
    "SYS_CHROOT",
    "SYS_PTRACE",
    "SYS_PACCT",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_NICE",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "MKNOD",
    "LEASE",
    "AUDIT_WRITE",
    "AUDIT_CONTROL",
    "SETFCAP",
    "MAC_OVERRIDE",
    "MAC_ADMIN",
    "SYSLOG",
    "WAKE_ALARM",
    "BLOCK_SUSPEND",
    "AUDIT_READ",
    "PERFMON",
    "BPF",
    "CHECKPOINT_RESTORE",
];

/// Most processes and threads that one container may have, whatever the machine has room for.
const MAX_PROCESSES: u64 = 16_384;
/// The part of the machine's processes and threads that one container may have: one of so many.
const PART: u64 = 4;

/// Files that a container's process may hold open as it starts: databases and proxies want many, and old programs close each that
/// they may have.
const OPEN_FILES: u64 = 65_536;
/// Where privileged containers have their own, or none: terminals, shared memory, queues, and what is no device.
const NOT_DEVICES: [&str; 6] = ["pts", "shm", "mqueue", "fd", ".udev", "hugepages"];
/// Most device nodes that a container gets, and directories below `/dev` that are looked into.
const MAX_DEVICES: usize = 4_096;
const MAX_DEVICE_DIRECTORIES: usize = 256;

/// Reads it from `/proc`.
pub fn read(cgroup_v2: bool) -> HostFacts {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let bounding = status.lines().find_map(|line| line.strip_prefix("CapBnd:"));
    let bits = bounding.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok()).unwrap_or(0);
    let has = |(number, _): &(usize, &&str)| (bits >> number) & 1 == 1;
    let capabilities: BTreeSet<_> =
        CAPABILITIES.iter().enumerate().filter(has).map(|(_, name)| format!("CAP_{name}")).collect_tree();
    let score = fs::read_to_string("/proc/self/oom_score_adj").unwrap_or_default();
    let oom_score_adj = score.trim().parse().unwrap_or(0);
    let (_, most_files) = machine::open_files();
    let pools = crate::cgroup::has_controller("hugetlb").then(crate::cgroup::hugetlb::pools);
    HostFacts {
        huge_page_sizes: pools.unwrap_or_default().into_keys().collect_tree(),
        capabilities,
        oom_score_adj,
        cgroup_v2,
        oom_group: cgroup_v2 && has_v2_controller("memory"),
        open_files: Some((most_files.min(OPEN_FILES), most_files)),
        processes: processes(cgroup_v2),
        devices: Vec::new(),
    }
}

/// So many that a container that forks without end leaves the machine's others what they need.
fn processes(cgroup_v2: bool) -> Option<u64> {
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let counted = if cgroup_v2 {
        has_v2_controller("pids")
    } else {
        text("/proc/self/cgroup").lines().filter_map(|line| line.split(':').nth(1)).any(|names| names == "pids")
    };
    let bounds = ["/proc/sys/kernel/threads-max", "/proc/sys/kernel/pid_max"];
    let room = bounds.iter().filter_map(|path| text(path).trim().parse::<u64>().ok()).min();
    counted.then(|| room.map_or(MAX_PROCESSES, |room| (room / PART).min(MAX_PROCESSES)))
}

fn has_v2_controller(name: &str) -> bool {
    let controllers = fs::read_to_string("/sys/fs/cgroup/cgroup.controllers").unwrap_or_default();
    controllers.split_whitespace().any(|controller| controller == name)
}

/// The machine's device nodes, for privileged containers; terminals and what containers have of their own left out.
pub fn devices() -> Vec<Device> {
    devices_below(Path::new("/dev"))
}

fn devices_below(root: &Path) -> Vec<Device> {
    let own = ["null", "zero", "full", "random", "urandom", "tty", "console", "ptmx"].map(|name| root.join(name));
    let mut directories = vec![root.to_owned()];
    let (mut looked_at, mut found) = (0, Vec::new());
    while let Some(directory) = directories.get(looked_at).filter(|_| looked_at < MAX_DEVICE_DIRECTORIES) {
        let entries: Vec<PathBuf> =
            fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
        let is_directory = |path: &PathBuf| fs::symlink_metadata(path).is_ok_and(|found| found.is_dir());
        let is_other = |path: &PathBuf| NOT_DEVICES.iter().any(|name| *path == root.join(name));
        directories.extend(entries.iter().filter(|path| is_directory(path) && !is_other(path)).cloned());
        found.extend(entries.iter().filter(|path| !own.contains(path)).filter_map(|path| device(path)));
        looked_at += 1;
    }
    found.truncate(MAX_DEVICES);
    found
}

fn device(path: &Path) -> Option<Device> {
    let found = fs::symlink_metadata(path).ok()?;
    let kind = match found.file_type() {
        kind if kind.is_char_device() => 'c',
        kind if kind.is_block_device() => 'b',
        _ => return None,
    };
    let number = found.rdev();
    Some(Device {
        path: path.to_str()?.to_owned(),
        kind,
        major: nix::sys::stat::major(number),
        minor: nix::sys::stat::minor(number),
        mode: found.mode() & 0o7777,
        uid: found.uid(),
        gid: found.gid(),
    })
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::{Mode, SFlag, makedev, mknod};

    use super::*;

    #[test]
    fn every_host_capability_keeps_its_name_in_the_spec() {
        for name in CAPABILITIES.map(|name| format!("CAP_{name}")) {
            let sets = crate::oci::capability_sets(&[name.clone()].into());
            assert_eq!(serde_json::json!(sets.bounding()), serde_json::json!([name]));
        }
    }

    #[test]
    fn devices_in_directories_are_found_and_those_of_containers_own_are_not() {
        let dir = tempfile::tempdir().unwrap();
        for (path, number) in [("net/tun", (10, 200)), ("kvm", (10, 232)), ("pts/0", (136, 0)), ("null", (1, 3))] {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            mknod(&path, SFlag::S_IFCHR, Mode::from_bits_truncate(0o660), makedev(number.0, number.1)).unwrap();
        }
        std::os::unix::fs::symlink("/dev", dir.path().join("loop")).unwrap();
        let mut found: Vec<_> =
            devices_below(dir.path()).into_iter().map(|one| (one.minor, one.major, one.kind)).collect();
        found.sort_unstable();
        assert_eq!(found, [(200, 10, 'c'), (232, 10, 'c')]);
    }
}
