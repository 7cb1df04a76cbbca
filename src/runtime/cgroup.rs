//! Control groups of pods: where they are (both hierarchies), their values, why they were killed, and taking them away. `pods` has
//! the groups above those of containers, `devices` the device filter of version 2.

pub(crate) mod container;
pub(crate) mod devices;
pub(crate) mod freezer;
pub mod hugetlb;
pub mod pods;
pub mod resize;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::MachineRoom;

/// Where hierarchies are mounted.
const MOUNT: &str = "/sys/fs/cgroup";
/// Controllers of the old hierarchy that are looked at; those that are not mounted are passed over.
const V1_CONTROLLERS: [&str; 14] = [
    "memory",
    "cpu",
    "cpuacct",
    "cpu,cpuacct",
    "cpuset",
    "pids",
    "devices",
    "freezer",
    "blkio",
    "hugetlb",
    "perf_event",
    "net_cls",
    "net_prio",
    "systemd",
];
/// Attempts at removing a group whose last processes are just going, at freezing one, and between two signals to what still is there.
const REMOVALS: u32 = 1_000;
const ATTEMPTS: u32 = 50;
/// Between them.
const PAUSE: Duration = Duration::from_millis(2);
/// The scheduler's period in microseconds.
const PERIOD_US: u64 = 100_000;
/// Smallest share that the kernel takes, and the largest.
const SHARES: (u64, u64) = (2, 262_144);
/// The same of weights, which the unified hierarchy has in place of shares.
const WEIGHTS: (u64, u64) = (1, 10_000);

/// Values of a group; 0 and `None`: no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GroupValues {
    /// What it gets of the processors beside its siblings; 1,024 are one core.
    pub shares: u64,
    /// Microseconds that it may run in each 100 ms.
    pub quota: u64,
    /// Memory.
    pub memory_bytes: u64,
    /// Processes and threads.
    pub processes: Option<u64>,
    /// The swap limit on cgroup v2. Zero forbids swap.
    pub swap_bytes: Option<u64>,
}

/// Whether the unified hierarchy is the one in use.
pub fn is_v2() -> bool {
    Path::new(MOUNT).join("cgroup.controllers").exists()
}

/// Whether groups are held to values of `controller`, e.g. `memory`.
pub fn has_controller(controller: &str) -> bool {
    if !is_v2() {
        return Path::new(MOUNT).join(controller).join("cgroup.procs").exists();
    }
    let names = fs::read_to_string(Path::new(MOUNT).join("cgroup.controllers")).unwrap_or_default();
    names.split_whitespace().any(|name| name == controller)
}

/// Whether the kernel limits the swap of a cgroup separately from its memory.
pub fn limits_swap() -> bool {
    let mut groups = fs::read_dir(MOUNT).into_iter().flatten().flatten();
    groups.any(|group| group.path().join("memory.swap.max").exists())
}

/// The swap limit of the group on cgroup v2, if it has one.
pub(crate) fn swap_limit(path: &Path) -> Option<u64> {
    fs::read_to_string(directories(path).first()?.join("memory.swap.max")).ok()?.trim().parse().ok()
}

/// The directories of the group `path` (below the hierarchies' roots), one a hierarchy.
pub fn directories(path: &Path) -> Vec<PathBuf> {
    let path = path.strip_prefix("/").unwrap_or(path);
    let mount = Path::new(MOUNT);
    if is_v2() {
        return vec![mount.join(path)];
    }
    let controllers = V1_CONTROLLERS.iter().map(|name| mount.join(name)).chain([mount.join("unified")]);
    controllers.filter(|root| root.join("cgroup.procs").exists()).map(|root| root.join(path)).collect()
}

/// How often the kernel killed a process of the group for its memory limit.
pub fn oom_kills(path: &Path) -> u64 {
    let path = path.strip_prefix("/").unwrap_or(path);
    let file = if is_v2() {
        Path::new(MOUNT).join(path).join("memory.events")
    } else {
        Path::new(MOUNT).join("memory").join(path).join("memory.oom_control")
    };
    let text = fs::read_to_string(file).unwrap_or_default();
    let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
    count.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
}

/// What a group uses; zero where the machine does not count it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Processor time so far, in nanoseconds.
    pub cpu_nanos: u64,
    /// Bytes of memory that it needs: files that are cached and not in use are not among them.
    pub memory_bytes: u64,
    /// Processes and threads.
    pub processes: u64,
}

/// What the group uses, with those below it.
pub fn usage(path: &Path) -> Usage {
    let path = path.strip_prefix("/").unwrap_or(path);
    let v2 = is_v2();
    let read = |controller: &str, file: &str| {
        let root = Path::new(MOUNT).join(if v2 { "" } else { controller });
        fs::read_to_string(root.join(path).join(file)).unwrap_or_default()
    };
    let number = |text: String| text.trim().parse::<u64>().unwrap_or(0);
    let line = |text: String, name: &str| {
        text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok()).unwrap_or(0)
    };
    let (cpu_nanos, used, idle) = if v2 {
        let cpu = line(read("", "cpu.stat"), "usage_usec ").saturating_mul(1_000);
        (cpu, read("", "memory.current"), line(read("", "memory.stat"), "inactive_file "))
    } else {
        let idle = line(read("memory", "memory.stat"), "total_inactive_file ");
        (number(read("cpuacct", "cpuacct.usage")), read("memory", "memory.usage_in_bytes"), idle)
    };
    let processes = number(read("pids", "pids.current"));
    Usage { cpu_nanos, memory_bytes: number(used).saturating_sub(idle), processes }
}

/// What is left for the group: `machine`, or less where the group has limits.
pub fn room(path: &Path, machine: MachineRoom) -> MachineRoom {
    let groups = directories(path);
    let limit = |file: &str| {
        groups.iter().find_map(|group| fs::read_to_string(group.join(file)).ok()?.trim().parse::<u64>().ok())
    };
    let used = usage(path);
    let memory = limit(if is_v2() { "memory.max" } else { "memory.limit_in_bytes" }).unwrap_or(u64::MAX);
    let processes = limit("pids.max").map(|most| (most.saturating_sub(used.processes), most));
    MachineRoom {
        free_memory: machine.free_memory.min(memory.saturating_sub(used.memory_bytes)),
        free_processes: processes.filter(|_| !machine.lacks_processes()).unwrap_or(machine.free_processes),
    }
}

/// Makes the group where it is not there, and gives it values.
///
/// # Errors
/// Where the kernel refuses.
pub fn set(path: &Path, values: &GroupValues) -> io::Result<()> {
    let path = path.strip_prefix("/").unwrap_or(path);
    let mount = Path::new(MOUNT);
    let limit = |value: u64, none: &str| if value == 0 { none.to_owned() } else { value.to_string() };
    let processes = limit(values.processes.unwrap_or(0), "max");
    let shares = values.shares.clamp(SHARES.0, SHARES.1);
    if is_v2() {
        delegate(mount, path)?;
        let group = mount.join(path);
        fs::create_dir_all(&group)?;
        return write_all(
            &group,
            &[
                ("cpu.weight", weight(shares).to_string()),
                ("cpu.max", format!("{} {PERIOD_US}", limit(values.quota, "max"))),
                ("memory.max", limit(values.memory_bytes, "max")),
                ("memory.swap.max", values.swap_bytes.map_or_else(|| "max".to_owned(), |bytes| bytes.to_string())),
                ("pids.max", processes),
            ],
        );
    }
    for (controller, files) in [
        (
            "cpu",
            vec![
                ("cpu.shares", shares.to_string()),
                ("cpu.cfs_period_us", PERIOD_US.to_string()),
                ("cpu.cfs_quota_us", limit(values.quota, "-1")),
            ],
        ),
        ("memory", vec![("memory.limit_in_bytes", limit(values.memory_bytes, "-1"))]),
        ("pids", vec![("pids.max", processes)]),
    ] {
        let root = mount.join(controller);
        if root.join("cgroup.procs").exists() {
            fs::create_dir_all(root.join(path))?;
            write_all(&root.join(path), &files)?;
        }
    }
    Ok(())
}

/// Changes only the CPU shares of a group. Does nothing if the group does not exist.
fn set_shares(path: &Path, shares: u64) -> io::Result<()> {
    let path = path.strip_prefix("/").unwrap_or(path);
    let shares = shares.clamp(SHARES.0, SHARES.1);
    let (hierarchy, file, value) =
        if is_v2() { ("", "cpu.weight", weight(shares)) } else { ("cpu", "cpu.shares", shares) };
    write_all(&Path::new(MOUNT).join(hierarchy).join(path), &[(file, value.to_string())])
}

/// Files of controllers that the machine does not have are passed over.
fn write_all(group: &Path, files: &[(&str, String)]) -> io::Result<()> {
    let there = files.iter().map(|(name, value)| (group.join(name), value)).filter(|(file, _)| file.exists());
    for (file, value) in there {
        fs::write(&file, value)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", file.display())))?;
    }
    Ok(())
}

/// Lets the groups on the way to `path` give values to those below them.
fn delegate(mount: &Path, path: &Path) -> io::Result<()> {
    let mut above = mount.to_owned();
    for part in path.components() {
        fs::create_dir_all(&above)?;
        for controller in ["+cpu", "+memory", "+pids", "+cpuset", "+io"] {
            // One that is not there, or is held by the old hierarchy, has no values here.
            let _ = fs::write(above.join("cgroup.subtree_control"), controller);
        }
        above.push(part);
    }
    Ok(())
}

/// The weight that stands for `shares`, as runtimes for containers count it.
fn weight(shares: u64) -> u64 {
    1 + (shares.saturating_sub(SHARES.0) * (WEIGHTS.1 - WEIGHTS.0)) / (SHARES.1 - SHARES.0)
}

/// Moves this process, or the one with `pid`, into the group; makes it where it is not there.
pub fn enter(path: &Path, pid: u32) -> io::Result<()> {
    for directory in directories(path) {
        fs::create_dir_all(&directory)?;
        prepare_cpuset(&directory);
        fs::write(directory.join("cgroup.procs"), pid.to_string())?;
    }
    Ok(())
}

/// A new group of the old cpuset hierarchy holds nobody before it is given processors and memory.
fn prepare_cpuset(directory: &Path) {
    for file in ["cpuset.cpus", "cpuset.mems"] {
        let mut missing = Vec::new();
        for level in directory.ancestors() {
            match fs::read_to_string(level.join(file)) {
                Ok(text) if text.trim().is_empty() => missing.push(level),
                Ok(text) => {
                    missing.iter().rev().for_each(|level| drop(fs::write(level.join(file), text.trim())));
                    break;
                }
                Err(_) => break,
            }
        }
    }
}

/// Kills what is in the group and the groups below it, and removes them all. A group that is not there is fine.
///
/// # Errors
/// Where processes do not go.
pub fn remove(path: &Path) -> io::Result<()> {
    let mut result = Ok(());
    for directory in directories(path) {
        let groups = below(&directory);
        result = groups.iter().rev().try_for_each(|group| remove_one(group, path)).and(result);
    }
    result
}

/// Removes a group without others in it; what is in `all` is killed until it goes.
fn remove_one(group: &Path, all: &Path) -> io::Result<()> {
    for attempt in 0.. {
        match fs::remove_dir(group) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) if attempt == REMOVALS => return Err(error),
            Err(_) if attempt % ATTEMPTS == 0 => kill_everything(all),
            Err(_) => {}
        }
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

/// The group and all below it, each before those in it.
pub(crate) fn below(directory: &Path) -> Vec<PathBuf> {
    let mut found = vec![directory.to_owned()];
    let mut looked_at = 0;
    while let Some(group) = found.get(looked_at) {
        let entries = fs::read_dir(group).into_iter().flatten().flatten();
        let groups = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        let groups: Vec<_> = groups.map(|entry| entry.path()).collect();
        found.extend(groups);
        looked_at += 1;
    }
    found
}

/// Kills what is in the group and the groups below it, which stay; however fast it makes new processes.
pub fn kill_everything(path: &Path) {
    let path = path.strip_prefix("/").unwrap_or(path);
    // Since Linux 5.14.
    if is_v2() && fs::write(Path::new(MOUNT).join(path).join("cgroup.kill"), "1").is_ok() {
        return;
    }
    let groups = || directories(path).into_iter().flat_map(|directory| below(&directory));
    // runc takes a frozen group for a paused container, even an empty one, and refuses to delete that.
    if groups().any(|group| fs::read(group.join("cgroup.procs")).is_ok_and(|pids| !pids.is_empty())) {
        freeze(&freezer(path), true);
        groups().for_each(|group| kill_all(&group));
    }
    thaw(path);
}

/// Thaws the group and those below it. A caller of [`kill_everything`] that dies leaves them frozen, and on cgroup v1 a frozen
/// process outlives even SIGKILL.
pub fn thaw(path: &Path) {
    below(&freezer(path)).iter().for_each(|group| freeze(group, false));
}

fn freezer(path: &Path) -> PathBuf {
    Path::new(MOUNT).join(if is_v2() { "" } else { "freezer" }).join(path.strip_prefix("/").unwrap_or(path))
}

/// What is frozen makes no processes; signals reach it when it goes on.
fn freeze(group: &Path, frozen: bool) {
    let (file, value) = match (is_v2(), frozen) {
        (true, frozen) => ("cgroup.freeze", if frozen { "1" } else { "0" }),
        (false, true) => ("freezer.state", "FROZEN"),
        (false, false) => ("freezer.state", "THAWED"),
    };
    let file = group.join(file);
    if fs::write(&file, value).is_err() || !frozen {
        return;
    }
    let events = group.join("cgroup.events");
    for _ in 0..ATTEMPTS {
        let state = fs::read_to_string(if is_v2() { &events } else { &file }).unwrap_or_default();
        if state.contains("FROZEN") || state.contains("frozen 1") {
            return;
        }
        std::thread::sleep(PAUSE);
    }
}

/// Processes that are in the group itself.
pub fn processes(path: &Path) -> Vec<i32> {
    let texts = directories(path).into_iter().map(|group| fs::read_to_string(group.join("cgroup.procs")));
    let text = texts.flatten().find(|text| !text.is_empty()).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

fn kill_all(directory: &Path) {
    let text = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    for pid in text.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 1) {
        // It may have ended since.
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command, Stdio};

    use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};

    use super::*;

    /// A group of this test's own, removed at its end.
    struct Group(PathBuf);

    impl Drop for Group {
        fn drop(&mut self) {
            let _ = remove(&self.0);
        }
    }

    fn busy(group: &Path, script: &str) -> Child {
        let script = format!("read go; {script}");
        let mut child = Command::new("sh").args(["-c", &script]).stdin(Stdio::piped()).spawn().unwrap();
        enter(group, child.id()).unwrap();
        std::io::Write::write_all(&mut child.stdin.take().unwrap(), b"go\n").unwrap();
        child
    }

    #[test]
    fn weights_stand_for_shares() {
        assert_eq!([2, 1_024, 262_144].map(weight), [1, 39, 10_000]);
    }

    #[test]
    fn a_group_that_forks_without_end_is_removed() {
        let group = Group(PathBuf::from(format!("/shoal-test-{}-fork", std::process::id())));
        // A killed process needs CPU time to exit. With the lowest weight, that takes too long on a busy machine.
        set(&group.0, &GroupValues { shares: 1_024, processes: Some(300), ..GroupValues::default() }).unwrap();
        let mut child = busy(&group.0, "f() { f & f; }; f 2>/dev/null");
        std::thread::sleep(Duration::from_millis(300));
        remove(&group.0).unwrap();
        child.wait().unwrap();
        assert!(directories(&group.0).iter().all(|directory| !directory.exists()));
    }

    /// Restricts `child` to the first CPU that it may use.
    fn pin(child: &Child) {
        let pid = Pid::from_raw(child.id().try_into().unwrap());
        let allowed = sched_getaffinity(pid).unwrap();
        let mut first = CpuSet::new();
        first.set((0..CpuSet::count()).find(|cpu| allowed.is_set(*cpu).unwrap()).unwrap()).unwrap();
        sched_setaffinity(pid, &first).unwrap();
    }

    #[test]
    fn groups_share_processors_by_what_they_asked_for() {
        let root = Group(PathBuf::from(format!("/shoal-test-{}-share", std::process::id())));
        let groups = [("asked", 922), ("idle", 2)].map(|(name, shares)| (root.0.join(name), shares));
        let mut busy_ones = Vec::new();
        for (group, shares) in &groups {
            set(group, &GroupValues { shares: *shares, ..GroupValues::default() }).unwrap();
            busy_ones.push(busy(group, "while :; do :; done"));
        }
        // Shares only decide between processes that compete for the same CPU.
        busy_ones.iter().for_each(pin);
        let before = groups.each_ref().map(|(group, _)| usage(group).cpu_nanos);
        let measure = |_| {
            std::thread::sleep(Duration::from_millis(20));
            [0, 1].map(|nth: usize| usage(&groups[nth].0).cpu_nanos - before[nth])
        };
        let measured = (0..6_000).map(measure).find(|[asked, idle]| asked + idle >= 1_000_000_000);
        let [asked, idle] = measured.expect("the groups use one second of CPU time");
        remove(&root.0).unwrap();
        busy_ones.iter_mut().for_each(|child| drop(child.wait()));
        assert!(asked > 5 * idle, "{asked} beside {idle}");
    }
}
