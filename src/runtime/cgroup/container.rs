//! Moves a container's first process into its cgroup, and applies the limits of its OCI spec.
//!
//! `libcgroups` does that on cgroup v2. On v1 it reads the mount table 14 times to find the hierarchies, which takes
//! longer than all the rest, so the limits that Shoal uses are written here.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use libcgroups::common::{CgroupConfig, CgroupManager as _, ControllerOpt, create_cgroup_manager};
use libcontainer::container::Container;
use libcontainer::oci_spec::runtime::{LinuxCpu, LinuxMemory, LinuxResources};
use libcontainer::syscall::syscall::create_syscall;

use super::{MOUNT, directories, has_controller, is_v2, prepare_cpuset};

/// The hierarchies of cgroup v1 in which a container stays in the cgroup of its shim.
pub(crate) const UNMANAGED: [&str; 2] = ["systemd", "unified"];

const NO_MEMORY_CONTROLLER: &str = "it has a memory limit, and the kernel's memory controller is disabled; boot the \
    node with cgroup_enable=memory (on a Raspberry Pi, add that to /boot/firmware/cmdline.txt)";

/// The rules that `libcgroups` appends on cgroup v1: null, zero, full, tty, urandom and random; `mknod` of any device;
/// console, terminals, ptmx and tun.
const DEFAULT_DEVICES: [&str; 12] = [
    "c 1:3 rwm",
    "c 1:5 rwm",
    "c 1:7 rwm",
    "c 5:0 rwm",
    "c 1:9 rwm",
    "c 1:8 rwm",
    "c *:* m",
    "b *:* m",
    "c 5:1 rwm",
    "c 136:* rwm",
    "c 5:2 rwm",
    "c 10:200 rwm",
];

/// Names the cgroup `group` of the container `id` for `libcgroups`.
pub(crate) fn config(group: &Path, id: &str) -> CgroupConfig {
    CgroupConfig { cgroup_path: group.to_owned(), systemd_cgroup: false, container_name: id.to_owned() }
}

/// Creates the cgroup, moves the calling process into it and applies `resources`. The process must have one thread.
pub(crate) fn join(config: &CgroupConfig, resources: Option<&LinuxResources>) -> Result<(), String> {
    let joined = match resources.filter(|_| !is_v2()).and_then(v1_values) {
        Some(values) => join_v1(&config.cgroup_path, &values).map_err(|error| error.to_string()),
        None => join_with_library(config, resources).map_err(|error| error.to_string()),
    };
    joined.map_err(|error| {
        // A Raspberry Pi boots without the controller by default.
        let lacks_memory = resources.is_some_and(|limits| limits.memory().is_some()) && !has_controller("memory");
        let cause = if lacks_memory { NO_MEMORY_CONTROLLER } else { error.as_str() };
        format!("failed to set up the container's cgroup: {cause}")
    })
}

fn join_with_library(
    config: &CgroupConfig,
    resources: Option<&LinuxResources>,
) -> Result<(), Box<dyn std::error::Error>> {
    let is_rootless = libcontainer::utils::rootless_required(&*create_syscall()).unwrap_or(false);
    let manager = create_cgroup_manager(config.clone())?.with_rootless(is_rootless);
    // `libcgroups` has another version of `nix`, whose `Pid` only `Container` can construct for this crate.
    let own = Container::default().set_pid(std::process::id().cast_signed()).pid();
    manager.add_task(own.ok_or("the process has no PID")?)?;
    if let Some(resources) = resources {
        let options = ControllerOpt { resources, freezer_state: None, oom_score_adj: None, disable_oom_killer: false };
        manager.apply(&options)?;
    }
    Ok(())
}

fn join_v1(group: &Path, values: &[(String, String)]) -> io::Result<()> {
    let hierarchy = |name: &str| Path::new(MOUNT).join(name);
    for directory in directories(group) {
        if UNMANAGED.iter().any(|name| directory.starts_with(hierarchy(name))) {
            continue;
        }
        fs::create_dir_all(&directory)?;
        if directory.starts_with(hierarchy("cpuset")) {
            prepare_cpuset(&directory);
        }
        // Since Linux 6.0, a thread that moves itself does not take the lock that stalls every fork of the host.
        write(&directory.join("tasks"), "0")?;
    }
    for (name, value) in values {
        let controller = name.split('.').next().unwrap_or_default();
        let file: PathBuf = hierarchy(controller).join(group.strip_prefix("/").unwrap_or(group)).join(name);
        // Linux limits reservations of huge pages since 5.7.
        if !name.contains(".rsvd.") || file.exists() {
            write(&file, value)?;
        }
    }
    Ok(())
}

/// The files of cgroup v1 and their values, in the order of writing. `None` if `resources` has any other limit.
fn v1_values(resources: &LinuxResources) -> Option<Vec<(String, String)>> {
    let mut values = Vec::new();
    let mut set = |file: &str, value: &dyn ToString| values.push((file.to_owned(), value.to_string()));
    for rule in resources.devices().iter().flatten() {
        set(if rule.allow() { "devices.allow" } else { "devices.deny" }, rule);
    }
    for rule in DEFAULT_DEVICES {
        set("devices.allow", &rule);
    }
    let mut cpu = resources.cpu().clone().unwrap_or_default();
    cpu.shares().iter().for_each(|shares| set("cpu.shares", shares));
    cpu.period().iter().for_each(|period| set("cpu.cfs_period_us", period));
    cpu.quota().iter().for_each(|quota| set("cpu.cfs_quota_us", quota));
    let mut memory = resources.memory().unwrap_or_default();
    if let Some(limit) = memory.limit() {
        set("memory.limit_in_bytes", &limit);
        set("memory.oom_control", &0);
    }
    if let Some(pids) = resources.pids() {
        set("pids.max", &if pids.limit() > 0 { pids.limit().to_string() } else { "max".to_owned() });
    }
    for pages in resources.hugepage_limits().iter().flatten() {
        set(&format!("hugetlb.{}.limit_in_bytes", pages.page_size()), &pages.limit());
        set(&format!("hugetlb.{}.rsvd.limit_in_bytes", pages.page_size()), &pages.limit());
    }
    cpu.set_shares(None).set_period(None).set_quota(None);
    memory.set_limit(None);
    let mut other = resources.clone();
    other.set_devices(None).set_cpu(None).set_memory(None).set_pids(None).set_hugepage_limits(None);
    let is_complete = (cpu, memory, other) == (LinuxCpu::default(), LinuxMemory::default(), LinuxResources::default());
    is_complete.then_some(values)
}

/// Fails if the file is missing, as it is without its controller: a container must not run without a limit.
fn write(file: &Path, value: &str) -> io::Result<()> {
    let written = File::options().write(true).open(file).and_then(|mut file| file.write_all(value.as_bytes()));
    written.map_err(|error| io::Error::new(error.kind(), format!("writing {value:?} to {}: {error}", file.display())))
}

#[cfg(test)]
mod tests {
    use nix::sys::wait::{WaitStatus, waitpid};
    use nix::unistd::{ForkResult, fork};
    use serde_json::json;

    use super::*;

    fn limits() -> serde_json::Value {
        let volume = json!({ "allow": true, "type": "b", "major": 7, "minor": 3, "access": "r" });
        json!({
            "devices": [{ "allow": false, "access": "rwm" }, volume],
            "cpu": { "shares": 256, "quota": 50_000, "period": 100_000 },
            "memory": { "limit": 1 << 30 },
            "pids": { "limit": 100 },
        })
    }

    /// Runs `join` in a child, and returns the child's cgroups and their limits.
    fn observe(name: &str, join: impl FnOnce(&CgroupConfig) -> bool) -> String {
        let group = PathBuf::from(format!("/shoal-test-{}-{name}", std::process::id()));
        let report = tempfile::NamedTempFile::new().unwrap();
        // SAFETY: the C library's allocator works in a child, which takes no other lock and does not return.
        let ForkResult::Parent { child } = unsafe { fork() }.unwrap() else {
            let has_joined = join(&config(&group, "c"));
            let _ = fs::write(report.path(), fs::read("/proc/self/cgroup").unwrap_or_default());
            // SAFETY: ends the child.
            unsafe { nix::libc::_exit(i32::from(!has_joined)) }
        };
        let status = waitpid(child, None).unwrap();
        let mut found = fs::read_to_string(report.path()).unwrap().replace(name, "");
        let files = "devices.list cpu.shares cpu.cfs_quota_us cpu.cfs_period_us cpuset.cpus cpuset.mems pids.max \
                     memory.limit_in_bytes memory.oom_control";
        for file in files.split(' ') {
            found.extend(directories(&group).iter().flat_map(|directory| fs::read_to_string(directory.join(file))));
        }
        crate::cgroup::remove(&group).unwrap();
        assert_eq!(status, WaitStatus::Exited(child, 0), "{name}");
        found
    }

    #[test]
    fn container_cgroup_equals_that_of_libcgroups() {
        let resources: LinuxResources = serde_json::from_value(limits()).unwrap();
        assert!(v1_values(&resources).is_some());
        let direct = observe("direct", |config| join(config, Some(&resources)).is_ok());
        let library = observe("library", |config| join_with_library(config, Some(&resources)).is_ok());
        assert_eq!(direct, library);
        assert!(direct.contains("\n100\n"), "{direct}");
    }

    #[test]
    fn other_limits_are_left_to_libcgroups() {
        for (section, field) in [("memory", "swap"), ("cpu", "burst"), ("blockIO", "weight")] {
            let mut resources = limits();
            resources[section][field] = json!(500);
            assert_eq!(v1_values(&serde_json::from_value(resources).unwrap()), None, "{field}");
        }
    }
}
