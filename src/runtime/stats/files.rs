//! Reads and parses the counters in cgroup v1, cgroup v2 and procfs. A missing file leaves its counters at zero.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::{DeviceStats, DirectionStats, GroupLimits, GroupStats, InterfaceStats, MemoryStats};
use shoal_model::CollectTree as _;

/// Holds `memory.stat`, so that reading it takes one allocation.
const BUFFER_BYTES: usize = 4_096;
/// cgroup v1 shows "no limit" as a number near 2^63.
const UNLIMITED: u64 = 1 << 62;
/// The unit of `/proc/stat` and `cpuacct.stat`: USER_HZ is 100 on every supported architecture.
const TICK_NANOS: u64 = 10_000_000;
/// The prefixes of interfaces whose traffic is local, or also passes another interface.
const VIRTUAL_INTERFACES: [&str; 5] = ["veth", "shoal", "docker", "br-", "cni"];

/// The places of the kernel's files. Tests point them at a directory.
#[derive(Debug, Clone)]
pub(crate) struct KernelFiles {
    pub(crate) cgroups: PathBuf,
    pub(crate) proc: PathBuf,
    pub(crate) is_v2: bool,
}

impl KernelFiles {
    pub(crate) fn of_host(is_v2: bool) -> Self {
        Self { cgroups: "/sys/fs/cgroup".into(), proc: "/proc".into(), is_v2 }
    }

    /// The directory of `group` in the hierarchy of a cgroup v1 controller, or in the unified hierarchy.
    pub(super) fn directory(&self, controller: &str, group: &Path) -> PathBuf {
        let group = group.strip_prefix("/").unwrap_or(group);
        if self.is_v2 { self.cgroups.join(group) } else { self.cgroups.join(controller).join(group) }
    }

    pub(super) fn open_cpu(&self, group: &Path) -> Option<File> {
        File::open(self.directory("cpuacct", group).join(self.pick("cpuacct.usage", "cpu.stat"))).ok()
    }

    /// Reads a file from [`Self::open_cpu`] again. It fails once the cgroup has been removed.
    pub(super) fn cpu_nanos(&self, file: &File) -> Option<u64> {
        let mut buffer = [0; 512];
        let length = file.read_at(&mut buffer, 0).ok()?;
        let text = std::str::from_utf8(buffer.get(..length)?).ok()?;
        if self.is_v2 { field(text, "usage_usec")?.checked_mul(1_000) } else { text.trim().parse().ok() }
    }

    /// Reads the counters of `StatsDetail::Summary`, except the CPU time. Also returns one of the group's processes.
    pub(super) fn summary(&self, group: &Path) -> (GroupStats, Option<u32>) {
        let processes = self.text("cpuacct", group, "cgroup.procs");
        let stats = GroupStats {
            memory: self.memory(group),
            threads: self.number("pids", group, "pids.current").unwrap_or(0),
            processes: processes.lines().count() as u64,
            devices: self.devices(group, false),
            ..GroupStats::default()
        };
        // A process in another PID namespace appears as 0.
        (stats, processes.lines().filter_map(|line| line.parse().ok()).find(|pid| *pid != 0))
    }

    /// Adds the counters of `StatsDetail::Full` to a summary.
    pub(super) fn complete(&self, group: &Path, stats: &mut GroupStats, device_names: &BTreeMap<String, String>) {
        stats.path = Path::new("/").join(group).to_string_lossy().into_owned();
        let cpu = self.text("cpu", group, "cpu.stat");
        let events = self.text("memory", group, self.pick("memory.oom_control", "memory.events"));
        stats.cpu_periods = scaled(&cpu, "nr_periods", 1);
        stats.cpu_throttled_periods = scaled(&cpu, "nr_throttled", 1);
        stats.oom_kills = scaled(&events, "oom_kill", 1);
        if self.is_v2 {
            stats.cpu_user_nanos = scaled(&cpu, "user_usec", 1_000);
            stats.cpu_system_nanos = scaled(&cpu, "system_usec", 1_000);
            stats.cpu_throttled_nanos = scaled(&cpu, "throttled_usec", 1_000);
        } else {
            let ticks = self.text("cpuacct", group, "cpuacct.stat");
            stats.cpu_user_nanos = scaled(&ticks, "user", TICK_NANOS);
            stats.cpu_system_nanos = scaled(&ticks, "system", TICK_NANOS);
            stats.cpu_throttled_nanos = scaled(&cpu, "throttled_time", 1);
            stats.devices = self.devices(group, true);
        }
        if let Some(memory) = &mut stats.memory {
            let number = |file| self.number("memory", group, file).unwrap_or(0);
            memory.max_usage_bytes = number(self.pick("memory.max_usage_in_bytes", "memory.peak"));
            if self.is_v2 {
                memory.failures = scaled(&events, "max", 1);
                memory.swap_bytes = number("memory.swap.current");
            } else {
                memory.failures = number("memory.failcnt");
            }
        }
        for device in &mut stats.devices {
            if let Some(name) = device_names.get(&device.device) {
                device.device.clone_from(name);
            }
        }
        stats.limits = self.limits(group);
    }

    /// The machine's counters, except the CPU time. The working set is the memory that eviction counts as used.
    pub(super) fn machine(&self) -> GroupStats {
        let info = read(&self.proc.join("meminfo"));
        let bytes = |name| scaled(&info, name, 1_024);
        let memory = field(&info, "MemAvailable:").map(|_| MemoryStats {
            usage_bytes: bytes("MemTotal:").saturating_sub(bytes("MemFree:")),
            working_set_bytes: bytes("MemTotal:").saturating_sub(bytes("MemAvailable:")),
            rss_bytes: bytes("AnonPages:"),
            cache_bytes: bytes("Cached:"),
            mapped_file_bytes: bytes("Mapped:"),
            swap_bytes: bytes("SwapTotal:").saturating_sub(bytes("SwapFree:")),
            ..MemoryStats::default()
        });
        GroupStats { memory, devices: self.devices(Path::new(""), false), ..GroupStats::default() }
    }

    /// The number of online CPUs, and their busy time for kernels whose root cgroup has no `cpu.stat`.
    pub(super) fn processors(&self) -> (u64, Option<u64>) {
        let stat = read(&self.proc.join("stat"));
        let mut lines = stat.lines().take_while(|line| line.starts_with("cpu"));
        // The columns are user, nice, system, idle, iowait, irq and softirq.
        let busy = lines.next().and_then(|total| match numbers(total.trim_start_matches("cpu")).as_slice() {
            [user, nice, system, _, _, irq, softirq, ..] => {
                (user + nice + system + irq + softirq).checked_mul(TICK_NANOS)
            }
            _ => None,
        });
        (lines.count().max(1) as u64, busy)
    }

    /// The paths of the block devices by `MAJOR:MINOR`.
    pub(super) fn device_names(&self) -> BTreeMap<String, String> {
        let name = |line: &str| {
            let mut words = line.split_whitespace();
            Some((format!("{}:{}", words.next()?, words.next()?), format!("/dev/{}", words.next()?)))
        };
        read(&self.proc.join("diskstats")).lines().filter_map(name).collect_tree()
    }

    /// The interfaces in the network namespace of a process, without loopback.
    pub(super) fn interfaces(&self, process: &str) -> Vec<InterfaceStats> {
        let interface = |line: &str| {
            let (name, counters) = line.split_once(':')?;
            let counters = numbers(counters);
            let direction = |first: usize| match *counters.get(first..)? {
                [bytes, packets, errors, dropped, ..] => Some(DirectionStats { bytes, packets, errors, dropped }),
                _ => None,
            };
            Some(InterfaceStats { name: name.trim().to_owned(), received: direction(0)?, sent: direction(8)? })
        };
        let table = read(&self.proc.join(process).join("net/dev"));
        table.lines().filter_map(interface).filter(|interface| interface.name != "lo").collect()
    }

    pub(super) fn machine_interfaces(&self) -> Vec<InterfaceStats> {
        let mut interfaces = self.interfaces("self");
        interfaces.retain(|interface| !VIRTUAL_INTERFACES.iter().any(|prefix| interface.name.starts_with(prefix)));
        interfaces
    }

    /// The subdirectories of a cgroup; `None` if it does not exist.
    pub(super) fn children(&self, group: &Path) -> Option<Vec<String>> {
        let entries = fs::read_dir(self.directory("cpuacct", group)).ok()?.flatten();
        let groups = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        Some(groups.filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    fn memory(&self, group: &Path) -> Option<MemoryStats> {
        let usage_bytes = self.number("memory", group, self.pick("memory.usage_in_bytes", "memory.current"))?;
        let stat = self.text("memory", group, "memory.stat");
        let value = |v1, v2| scaled(&stat, self.pick(v1, v2), 1);
        Some(MemoryStats {
            usage_bytes,
            working_set_bytes: usage_bytes.saturating_sub(value("total_inactive_file", "inactive_file")),
            rss_bytes: value("total_rss", "anon"),
            cache_bytes: value("total_cache", "file"),
            mapped_file_bytes: value("total_mapped_file", "file_mapped"),
            swap_bytes: scaled(&stat, "total_swap", 1),
            page_faults: value("total_pgfault", "pgfault"),
            major_page_faults: value("total_pgmajfault", "pgmajfault"),
            ..MemoryStats::default()
        })
    }

    /// On cgroup v1 the numbers of operations are in a second file, which only `with_operations` reads.
    fn devices(&self, group: &Path, with_operations: bool) -> Vec<DeviceStats> {
        if self.is_v2 {
            return self.text("", group, "io.stat").lines().filter_map(io_stat_line).collect();
        }
        let bytes = self.text("blkio", group, "blkio.throttle.io_service_bytes_recursive");
        let operations = with_operations.then(|| self.text("blkio", group, "blkio.throttle.io_serviced_recursive"));
        let operations = operations.unwrap_or_default();
        // The lines are `MAJOR:MINOR Read 4096`.
        let devices = bytes.lines().filter_map(|line| Some(line.split_once(" Read ")?.0));
        let stats = devices.map(|device| {
            let value = |text, operation| scaled(text, &format!("{device} {operation}"), 1);
            DeviceStats {
                device: device.to_owned(),
                read_bytes: value(&bytes, "Read"),
                written_bytes: value(&bytes, "Write"),
                reads: value(&operations, "Read"),
                writes: value(&operations, "Write"),
            }
        });
        stats.filter(|device| device.read_bytes != 0 || device.written_bytes != 0).collect()
    }

    fn limits(&self, group: &Path) -> GroupLimits {
        // `max` and `-1` do not parse, which gives the zero that means no limit.
        let number = |controller, file| self.number(controller, group, file).filter(|n| *n < UNLIMITED).unwrap_or(0);
        let mut limits = GroupLimits {
            memory_bytes: number("memory", self.pick("memory.limit_in_bytes", "memory.max")),
            threads: number("pids", "pids.max"),
            ..GroupLimits::default()
        };
        if self.is_v2 {
            let max = self.text("", group, "cpu.max");
            let (quota, period) = max.trim().split_once(' ').unwrap_or_default();
            limits.cpu_quota_us = quota.parse().unwrap_or(0);
            limits.cpu_period_us = period.parse().unwrap_or(0);
            // The inverse of the mapping from shares (2 to 262,144) to weights (1 to 10,000).
            limits.cpu_shares = number("", "cpu.weight").checked_sub(1).map_or(0, |steps| 2 + steps * 262_142 / 9_999);
        } else {
            limits.cpu_quota_us = number("cpu", "cpu.cfs_quota_us");
            limits.cpu_period_us = number("cpu", "cpu.cfs_period_us");
            limits.cpu_shares = number("cpu", "cpu.shares");
        }
        limits
    }

    fn pick<'a>(&self, v1: &'a str, v2: &'a str) -> &'a str {
        if self.is_v2 { v2 } else { v1 }
    }

    fn text(&self, controller: &str, group: &Path, file: &str) -> String {
        read(&self.directory(controller, group).join(file))
    }

    fn number(&self, controller: &str, group: &Path, file: &str) -> Option<u64> {
        self.text(controller, group, file).trim().parse().ok()
    }
}

/// Parses `MAJOR:MINOR rbytes=1 wbytes=2 rios=3 wios=4 ...`.
fn io_stat_line(line: &str) -> Option<DeviceStats> {
    let (device, counters) = line.split_once(' ')?;
    let value = |key: &str| counters.split(' ').find_map(|pair| pair.strip_prefix(key)?.parse().ok());
    Some(DeviceStats {
        device: device.to_owned(),
        read_bytes: value("rbytes=")?,
        written_bytes: value("wbytes=")?,
        reads: value("rios=")?,
        writes: value("wios=")?,
    })
}

/// Returns an empty string if the file cannot be read. `take` keeps the standard library from asking for the file's
/// size, which the kernel's files do not report.
fn read(path: &Path) -> String {
    let mut text = String::with_capacity(BUFFER_BYTES);
    if File::open(path).and_then(|file| file.take(u64::MAX).read_to_string(&mut text)).is_err() {
        text.clear();
    }
    text
}

/// The number in the line `name NUMBER [UNIT]`.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.split_whitespace().next()?.parse().ok())
}

fn scaled(text: &str, name: &str, unit: u64) -> u64 {
    field(text, name).unwrap_or(0).saturating_mul(unit)
}

fn numbers(text: &str) -> Vec<u64> {
    text.split_whitespace().map_while(|word| word.parse().ok()).collect()
}
