//! What the machine is: cores, memory, disk, names. Read once, at start.

use std::fs;
use std::net::IpAddr;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::libc;
use nix::sys::socket::SockaddrStorage;
use nix::sys::statvfs::statvfs;
use nix::sys::utsname::uname;
use shoal_node::machine::MachineRoom;
use shoal_node::resolv_conf;

/// `oom_score_adj` of a node (kubelet's own).
const NODE_OOM_SCORE: &str = "-999";

/// What was read. What cannot be read is zero or empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MachineFacts {
    /// Cores that this process may use.
    pub cpus: u64,
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// Bytes of the file system that `data` is on.
    pub disk_bytes: u64,
    /// `/etc/machine-id`.
    pub machine_id: String,
    /// The mainboard's id.
    pub system_uuid: String,
    /// Changes with every start of the machine.
    pub boot_id: String,
    /// E.g. `6.1.0-13-amd64`.
    pub kernel_version: String,
    /// E.g. `Debian GNU/Linux 12 (bookworm)`.
    pub os_image: String,
    /// As Kubernetes spells it: `amd64`, `arm64`.
    pub architecture: String,
}

/// Reads all of it; `data` is a directory on the disk that counts.
pub fn facts(data: &Path) -> MachineFacts {
    let kernel = uname().map(|name| name.release().to_string_lossy().into_owned()).unwrap_or_default();
    MachineFacts {
        cpus: std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64),
        memory_bytes: memory_bytes(),
        disk_bytes: statvfs(data).map_or(0, |fs| fs.blocks() * fs.fragment_size()),
        machine_id: text_of("/etc/machine-id"),
        system_uuid: text_of("/sys/class/dmi/id/product_uuid"),
        boot_id: text_of("/proc/sys/kernel/random/boot_id"),
        kernel_version: kernel,
        os_image: line_of("/etc/os-release", "PRETTY_NAME=").trim_matches('"').to_owned(),
        architecture: architecture(std::env::consts::ARCH).to_owned(),
    }
}

fn architecture(rust: &str) -> &str {
    match rust {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// `16384 kB` in bytes.
fn memory(text: &str) -> u64 {
    text.trim().trim_end_matches(" kB").parse::<u64>().unwrap_or(0) * 1024
}

fn line_of(path: &str, prefix: &str) -> String {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix(prefix)).unwrap_or_default().to_owned()
}

fn text_of(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// Load of the last minute in thousandths of a core, as Linux counts it; `None` where it does not tell.
pub fn load_millicores() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/loadavg").ok()?;
    let (whole, part) = text.split_whitespace().next()?.split_once('.')?;
    let hundredths: u64 = part.get(..2)?.parse().ok()?;
    Some(whole.parse::<u64>().ok()? * 1000 + hundredths * 10)
}

/// Bytes of memory.
pub fn memory_bytes() -> u64 {
    memory(&line_of("/proc/meminfo", "MemTotal:"))
}

/// The memory that this process may use: the host's, or the lowest limit of its cgroup and of those above it.
pub fn process_memory_bytes() -> u64 {
    let files = memory_limit_files(&text_of("/proc/self/cgroup"));
    let limits = files.iter().filter_map(|file| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok());
    limits.fold(memory_bytes(), u64::min)
}

/// Lowers a default size in proportion if `memory_bytes` is below 1 GiB. Zero means that the memory is unknown.
pub fn scale_to_memory(default_bytes: u64, memory_bytes: u64) -> u64 {
    match memory_bytes >> 20 {
        mebibytes @ 1..1024 => default_bytes / 1024 * mebibytes,
        _ => default_bytes,
    }
}

/// `membership` has the format of `/proc/self/cgroup`.
fn memory_limit_files(membership: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in membership.lines() {
        let (mount, group, name) = match line.split_once(':').and_then(|(_, rest)| rest.split_once(":/")) {
            Some(("", group)) => ("/sys/fs/cgroup", group, "memory.max"),
            Some(("memory", group)) => ("/sys/fs/cgroup/memory", group, "memory.limit_in_bytes"),
            _ => continue,
        };
        files.extend(Path::new(group).ancestors().map(|level| Path::new(mount).join(level).join(name)));
    }
    files
}

/// The swap that pods can share under `LimitedSwap`. Logs a warning if there is none.
pub fn swap_for_pods() -> u64 {
    let bytes = if crate::cgroup::limits_swap() { memory(&line_of("/proc/meminfo", "SwapTotal:")) } else { 0 };
    if bytes == 0 {
        tracing::warn!("agent.swap_behavior has no effect: it needs active swap, and cgroup v2 with swap accounting");
    }
    bytes
}

/// What the machine has left now.
pub fn room() -> MachineRoom {
    let number = |path: &str| text_of(path).parse::<u64>().unwrap_or(u64::MAX);
    let all = number("/proc/sys/kernel/pid_max").min(number("/proc/sys/kernel/threads-max"));
    // `0.10 0.20 0.30 2/345 6789`: the fourth are those that run, and all.
    let load = text_of("/proc/loadavg");
    let there = load.split(' ').nth(3).and_then(|text| text.split_once('/')?.1.parse::<u64>().ok()).unwrap_or(0);
    MachineRoom {
        free_memory: memory(&line_of("/proc/meminfo", "MemAvailable:")),
        free_processes: (all.saturating_sub(there), all),
    }
}

/// Bytes of a packet on the link whose network has `address`; `None` where this machine has no such link.
pub fn mtu_at(address: IpAddr) -> Option<u32> {
    let ip_of = |at: SockaddrStorage| {
        at.as_sockaddr_in().map(|at| IpAddr::from(at.ip())).or_else(|| at.as_sockaddr_in6().map(|at| at.ip().into()))
    };
    let has = |link: &InterfaceAddress| match (link.address.and_then(ip_of), link.netmask.and_then(ip_of), address) {
        (Some(IpAddr::V4(own)), Some(IpAddr::V4(mask)), IpAddr::V4(wanted)) => own & mask == wanted & mask,
        (Some(IpAddr::V6(own)), Some(IpAddr::V6(mask)), IpAddr::V6(wanted)) => own & mask == wanted & mask,
        _ => false,
    };
    let link = getifaddrs().ok()?.find(has)?;
    // Not from sysfs, which shows the links of the namespace that has mounted it.
    let socket = std::os::unix::net::UnixDatagram::unbound().ok()?;
    // SAFETY: the structure is plain data, and the kernel reads and writes only it.
    unsafe {
        let mut request: libc::ifreq = std::mem::zeroed();
        request.ifr_name.iter_mut().zip(link.interface_name.bytes()).for_each(|(to, byte)| *to = byte as libc::c_char);
        let answered = libc::ioctl(socket.as_raw_fd(), libc::SIOCGIFMTU as _, &raw mut request) == 0;
        u32::try_from(request.ifr_ifru.ifru_mtu).ok().filter(|_| answered)
    }
}

/// Has the kernel end others before this process, and what it starts for itself, where memory runs out. False where it may not say so.
pub fn outlive_others() -> bool {
    fs::write("/proc/self/oom_score_adj", NODE_OOM_SCORE).is_ok()
}

/// Files that this process may hold open: now, and the most that it can ask for.
pub fn open_files() -> (u64, u64) {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the kernel writes the structure, and keeps nothing.
    unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) };
    (limit.rlim_cur, limit.rlim_max)
}

/// Lets this process hold as many files open as it may: each container that runs keeps one.
pub fn raise_open_files() {
    let most = open_files().1;
    let limit = libc::rlimit { rlim_cur: most, rlim_max: most };
    // SAFETY: the kernel reads the structure, and keeps nothing.
    unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) };
}

/// Where a machine has what it resolves names with: read each time that it is asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MachineNames {
    /// Its host name.
    pub hostname: String,
    hosts: PathBuf,
    resolv_conf: PathBuf,
    /// The same with the servers that a stub resolver of the machine asks.
    resolved: PathBuf,
}

impl MachineNames {
    /// The usual places.
    pub fn of_machine() -> Self {
        let hostname = uname().map(|name| name.nodename().to_string_lossy().into_owned()).unwrap_or_default();
        Self { hostname, ..Self::new(Path::new("/etc"), Path::new("/run/systemd/resolve")) }
    }

    /// Files in `etc`, and those that systemd keeps.
    pub fn new(etc: &Path, resolved: &Path) -> Self {
        Self {
            hostname: String::new(),
            hosts: etc.join("hosts"),
            resolv_conf: etc.join("resolv.conf"),
            resolved: resolved.join("resolv.conf"),
        }
    }

    /// `/etc/hosts`.
    pub fn hosts(&self) -> String {
        fs::read_to_string(&self.hosts).unwrap_or_default()
    }

    /// A `resolv.conf` that serves pods: not one that leads to the machine's own loopback, where there is another.
    pub fn resolv_conf(&self) -> String {
        let own = fs::read_to_string(&self.resolv_conf).unwrap_or_default();
        if !resolv_conf::asks_loopback_only(&own) {
            return own;
        }
        fs::read_to_string(&self.resolved).unwrap_or(own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_limits_are_read_up_to_the_root_cgroup() {
        let expected = ["memory/memory.limit_in_bytes", "a/b/memory.max", "a/memory.max", "memory.max"];
        let expected = expected.map(|file| Path::new("/sys/fs/cgroup").join(file));
        assert_eq!(memory_limit_files("5:pids:/c\n4:memory:/\n0::/a/b"), expected);
    }

    #[test]
    fn pods_get_the_servers_that_a_stub_resolver_asks() {
        let (etc, resolved) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let names = MachineNames::new(etc.path(), resolved.path());
        assert_eq!((names.hosts(), names.resolv_conf()), (String::new(), String::new()));
        fs::write(etc.path().join("resolv.conf"), "nameserver 127.0.0.53\n").unwrap();
        assert_eq!(names.resolv_conf(), "nameserver 127.0.0.53\n", "there is nothing better");
        fs::write(resolved.path().join("resolv.conf"), "nameserver 192.0.2.1\n").unwrap();
        assert_eq!(names.resolv_conf(), "nameserver 192.0.2.1\n");
        fs::write(etc.path().join("resolv.conf"), "nameserver 192.0.2.9\n").unwrap();
        assert_eq!(names.resolv_conf(), "nameserver 192.0.2.9\n");
    }

    #[test]
    fn links_are_found_by_their_addresses() {
        assert!(mtu_at([127, 0, 0, 9].into()).is_some_and(|mtu| mtu >= 1280));
        assert_eq!(mtu_at([240, 0, 0, 77].into()), None);
    }

    #[test]
    fn this_machine_has_cores_memory_and_a_kernel() {
        let facts = facts(Path::new("/"));
        assert!(facts.cpus > 0 && facts.memory_bytes > 1 << 20 && facts.disk_bytes > 1 << 20);
        assert!(facts.kernel_version.contains('.'), "{}", facts.kernel_version);
        let room = room();
        assert!(room.free_memory > 1 << 20 && room.free_memory < facts.memory_bytes, "{room:?}");
        assert!(room.free_processes.0 > 0 && room.free_processes.0 < room.free_processes.1, "{room:?}");
        assert_eq!(memory("   16384 kB"), 16 << 20);
    }
}
