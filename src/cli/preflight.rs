//! What a node needs of its machine, checked before anything is started, with a message for each lack.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};

use super::failure::Failure;
use shoal_actors::settings::{NodeSettings, RuntimeKind};
use shoal_runtime::directory::Directory;

/// One need: its name, and whether it is met.
pub type Need = (&'static str, fn(&NodeSettings) -> Result<(), Failure>);

/// The need that a running node has met for itself.
pub const PORT: &str = "port";
/// The need that installing the .deb or .rpm meets.
pub const NFTABLES: &str = "nftables";

/// Everything without which no node runs; but for the first, only one that really runs containers needs it.
pub const NEEDS: [Need; 7] = [
    (PORT, |settings| port_is_free(settings.listen)),
    ("root", |_| is_root()),
    ("namespaces", |_| namespaces_are_there()),
    ("openat2", |_| directories_can_be_held()),
    ("overlay", |_| overlay_is_there()),
    ("cgroups", |_| cgroups_are_there(&std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default())),
    (NFTABLES, |_| nft_is_there()),
];

/// Checks that the node can start here.
pub fn check(settings: &NodeSettings) -> Result<(), Failure> {
    let pretends = settings.runtime == RuntimeKind::Hollow;
    let mut needs = NEEDS.iter().filter(|(name, _)| !pretends || *name == PORT);
    needs.try_for_each(|(_, is_met)| is_met(settings))
}

fn is_root() -> Result<(), Failure> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    Err(Failure::new(
        "running containers needs root: run `sudo shoal up`, or `shoal up --runtime hollow` to try the API without containers",
    ))
}

/// Makes the data directory, private to this user.
pub fn data_directory(dir: &Path) -> Result<(), Failure> {
    use std::os::unix::fs::DirBuilderExt;
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(|error| {
        let advice = match error.kind() {
            ErrorKind::PermissionDenied => "; run as root, or choose a writable directory with --data",
            ErrorKind::StorageFull => "; the disk is full: free some space",
            ErrorKind::AlreadyExists => "; it is a file: choose a directory with --data",
            _ => "",
        };
        Failure::new(format!("failed to create the data directory {}: {error}{advice}", dir.display()))
    })
}

fn port_is_free(listen: SocketAddr) -> Result<(), Failure> {
    let tcp = TcpListener::bind(listen).map(drop);
    tcp.and_then(|()| UdpSocket::bind(listen).map(drop)).map_err(|error| {
        let advice = match error.kind() {
            ErrorKind::AddrInUse => "; another process uses this port: stop it, or choose another port with --listen",
            ErrorKind::AddrNotAvailable => "; this host has no such address: choose another with --listen",
            ErrorKind::PermissionDenied => "; ports below 1024 need root",
            _ => "",
        };
        Failure::new(format!("cannot listen on {listen}: {error}{advice}"))
    })
}

fn namespaces_are_there() -> Result<(), Failure> {
    for name in ["net", "ipc", "uts", "mnt", "pid"] {
        if !Path::new("/proc/self/ns").join(name).exists() {
            return Err(Failure::new(format!(
                "this kernel has no {name} namespaces; containers need a kernel with CONFIG_NAMESPACES and CONFIG_{}_NS",
                name.to_uppercase()
            )));
        }
    }
    Ok(())
}

fn directories_can_be_held() -> Result<(), Failure> {
    Directory::open(Path::new("/")).map(drop).map_err(|error| {
        let advice = "mounting volumes requires openat2; use Linux 5.10 or newer";
        Failure::new(format!("failed to open a directory ({error}): {advice}"))
    })
}

fn overlay_is_there() -> Result<(), Failure> {
    if has_overlay() {
        return Ok(());
    }
    let _ = Command::new("modprobe").arg("overlay").stderr(Stdio::null()).status();
    if has_overlay() {
        return Ok(());
    }
    Err(Failure::new(
        "this kernel has no overlay file system, which container images require; load the module `overlay`, or use \
         a kernel with CONFIG_OVERLAY_FS",
    ))
}

fn has_overlay() -> bool {
    std::fs::read_to_string("/proc/filesystems").is_ok_and(|text| text.lines().any(|line| line.ends_with("\toverlay")))
}

/// `mounts` as in `/proc/self/mountinfo`.
fn cgroups_are_there(mounts: &str) -> Result<(), Failure> {
    let kind = |line: &str| line.split_once(" - ").and_then(|(_, rest)| rest.split(' ').next().map(str::to_owned));
    if mounts.lines().filter_map(kind).any(|kind| kind == "cgroup" || kind == "cgroup2") {
        return Ok(());
    }
    Err(Failure::new(
        "no cgroup file system is mounted, which resource limits require: run `mount -t cgroup2 none \
         /sys/fs/cgroup`, or have the init system mount it",
    ))
}

/// Checks that `nft` is installed and can query the kernel.
pub fn nft_is_there() -> Result<(), Failure> {
    match Command::new("nft").args(["list", "tables"]).stdout(Stdio::null()).stderr(Stdio::piped()).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(Failure::new(format!(
            "nftables does not work on this host ({}); use a kernel with CONFIG_NF_TABLES",
            String::from_utf8_lossy(&output.stderr).trim()
        ))),
        Err(error) if error.kind() == ErrorKind::NotFound => Err(Failure::new(
            "the program `nft` is missing, which Services, host ports and pod egress require: run `apt install \
             nftables`",
        )),
        Err(error) => Err(Failure::new(format!("cannot run `nft`: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::cgroups_are_there;

    #[test]
    fn a_machine_without_control_groups_is_refused_with_what_to_do() {
        let root = "22 1 0:20 / / rw,relatime - ext4 /dev/cgroup rw\n";
        let refused = format!("{:?}", cgroups_are_there(root).unwrap_err());
        assert!(refused.contains("mount -t cgroup2"), "{refused}");
        for kind in ["cgroup", "cgroup2"] {
            let mounted = format!("{root}23 22 0:21 / /sys/fs/cgroup rw shared:3 - {kind} none rw\n");
            assert!(cgroups_are_there(&mounted).is_ok(), "{kind}");
        }
    }
}
