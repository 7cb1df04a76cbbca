//! `shoal doctor`: what a node needs of its machine, one line each, and what to do where that is not there. A start looks at the same.

mod encryption;
mod finding;
mod network;
pub mod support;

use std::fs;
use std::io::Write as _;
use std::process::ExitCode;

use nix::libc;
use serde_json::json;

pub use self::finding::Finding;
use super::arguments::DoctorFlags;
use super::failure::{FAILED, Failure};
use super::lock::NodeLock;
use super::settings::Settings;
use super::{preflight, started};
pub use crate::version::QUICK_BUILD;
use shoal_actors::settings::{NodeSettings, RuntimeKind};
use shoal_model::version::is_quick_build;
use shoal_plan::pod::etc;
use shoal_runtime::machine::MachineNames;
use shoal_runtime::{apparmor, cgroup, machine};

/// Files that a process can hold open on a machine for many containers.
const OPEN_FILES: u64 = 65_536;
/// Programs that can watch files at the same time: each container may have several.
const WATCHERS: u64 = 512;
/// Whether the kernel forwards packets; a node turns it on.
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";

/// A thing that is looked at.
type Look = (&'static str, fn(&NodeSettings) -> Finding);

/// What does not keep a node from starting.
const LIMITS: [Look; 9] = [
    ("nft version", |_| network::nft_version()),
    ("cgroup limits", |_| cgroup_limits()),
    ("open files", |_| open_files(machine::open_files().1)),
    ("file watches", |_| watches(number("/proc/sys/fs/inotify/max_user_instances"))),
    ("names", |_| names(&MachineNames::of_machine().resolv_conf())),
    ("shared mounts", |_| shared_mounts(&fs::read_to_string("/proc/self/mountinfo").unwrap_or_default())),
    ("forwarding", |_| forwarding(number(FORWARDING) == 1 || fs::File::options().write(true).open(FORWARDING).is_ok())),
    ("AppArmor", |_| confinement(apparmor::is_enabled().then(apparmor::has_parser))),
    ("time", |_| time(is_synchronized())),
];

/// Looks at everything.
pub fn run(flags: &DoctorFlags) -> Result<ExitCode, Failure> {
    let sources = started::sources(flags.node.config.as_deref(), flags.node.data.as_deref())?;
    let settings = Settings::load(&sources)?.node;
    // A running node holds the port that it needs.
    let runs = settings.data.exists() && NodeLock::acquire(&settings.data).is_err();
    let needs = preflight::NEEDS.iter().filter(|(name, _)| !(runs && *name == preflight::PORT));
    let needs = needs.map(|(name, check)| (*name, found(check(&settings)))).chain(support::findings(&settings));
    let limits = LIMITS.iter().map(|(name, look)| (*name, look(&settings)));
    let ranges = ("address ranges", network::address_ranges(&settings, &sources));
    let runtime = (settings.runtime == RuntimeKind::Cri).then(|| ("CRI runtime", cri_runtime(&settings)));
    let build = is_quick_build().then(|| ("build", Finding::Limited(QUICK_BUILD.to_owned())));
    // Last and lazily: it takes seconds if packets are lost.
    let pod_network = std::iter::once_with(|| network::pod_network(&settings, runs)).flatten();
    let (mut out, mut can_run) = (std::io::stdout().lock(), true);
    let mut items = Vec::new();
    for (name, finding) in needs.chain(limits).chain([ranges]).chain(runtime).chain(build).chain(pod_network) {
        can_run &= !matches!(finding, Finding::Missing(_) | Finding::Failed(_));
        let (state, text) = match finding {
            Finding::Good(text) => ("ok", text),
            Finding::Limited(text) => ("limited", text),
            Finding::Missing(text) => ("missing", text),
            Finding::Failed(text) => ("failed", text),
            Finding::Skipped(text) => ("skipped", text),
        };
        if flags.output.is_json() {
            items.push(json!({ "name": name, "state": state, "message": text }));
        } else {
            writeln!(out, "{state:8} {name:16} {}", crate::terminal::escape(&text))?;
        }
    }
    if flags.output.is_json() {
        writeln!(out, "{:#}", json!({ "ok": can_run, "items": items }))?;
    }
    Ok(if can_run { ExitCode::SUCCESS } else { ExitCode::from(FAILED) })
}

/// Tells in the log what a node that starts here will lack.
pub fn warn(settings: &NodeSettings) {
    if settings.runtime == RuntimeKind::Hollow {
        return;
    }
    for (name, look) in LIMITS {
        if let Finding::Limited(text) = look(settings) {
            tracing::warn!("{name}: {text}");
        }
    }
}

/// Whether the kernel has the cgroup controllers that resource limits need.
pub fn cgroup_limits() -> Finding {
    controllers(&|name| cgroup::has_controller(name))
}

fn cri_runtime(settings: &NodeSettings) -> Finding {
    // Building the options needs the async runtime.
    let diagnose = async { Ok(shoal_actors::node::boot::platform::cri_options(settings).diagnose().await?) };
    match super::client::run(diagnose) {
        Ok(diagnosis) => diagnosis.warning.map_or(Finding::Good(diagnosis.version), Finding::Limited),
        Err(failure) => Finding::Missing(failure.message().to_owned()),
    }
}

fn found(checked: Result<(), Failure>) -> Finding {
    match checked {
        Ok(()) => Finding::Good(String::new()),
        Err(failure) => Finding::Missing(failure.message().to_owned()),
    }
}

fn controllers(has: &dyn Fn(&str) -> bool) -> Finding {
    let missing: Vec<&str> = ["cpu", "memory", "pids"].into_iter().filter(|name| !has(name)).collect();
    if missing.is_empty() {
        return Finding::Good(format!("version {}", if cgroup::is_v2() { 2 } else { 1 }));
    }
    Finding::Limited(format!(
        "the kernel has no cgroup controller for {}, so containers with such a limit fail to start: boot it with \
         cgroup_enable={} (on a Raspberry Pi, add that to the line in /boot/firmware/cmdline.txt)",
        missing.join(", "),
        missing.join(",")
    ))
}

fn open_files(most: u64) -> Finding {
    if most >= OPEN_FILES {
        return Finding::Good(format!("{most} per process"));
    }
    Finding::Limited(format!(
        "the limit of {most} per process is too low for databases and proxies: run `ulimit -Hn 1048576` before \
         starting the node, or set LimitNOFILE= in its systemd unit"
    ))
}

fn watches(instances: u64) -> Finding {
    if instances >= WATCHERS {
        return Finding::Good(format!("{instances} inotify instances per user"));
    }
    Finding::Limited(format!(
        "with {instances} inotify instances per user, pods may fail with \"too many open files\": run `sysctl \
         fs.inotify.max_user_instances=8192`"
    ))
}

fn names(resolv_conf: &str) -> Finding {
    if !etc::asks_loopback_only(resolv_conf) {
        return Finding::Good(String::new());
    }
    Finding::Limited(
        "/etc/resolv.conf lists only loopback nameservers, which pods with `dnsPolicy: Default` cannot reach: add another"
            .to_owned(),
    )
}

fn shared_mounts(mountinfo: &str) -> Finding {
    if mountinfo.lines().any(|line| line.split(' ').nth(4) == Some("/") && line.contains(" shared:")) {
        return Finding::Good(String::new());
    }
    Finding::Limited(
        "/ is not a shared mount, so `mountPropagation` has no effect: run `mount --make-rshared /`".to_owned(),
    )
}

fn forwarding(possible: bool) -> Finding {
    if possible {
        return Finding::Good(String::new());
    }
    Finding::Limited(
        "IP forwarding is off and this process cannot enable it: run `sysctl net.ipv4.ip_forward=1`".to_owned(),
    )
}

/// `has_parser` is `None` where the kernel has no AppArmor.
fn confinement(has_parser: Option<bool>) -> Finding {
    match has_parser {
        None => Finding::Good("not enabled in the kernel; pods that require a profile are rejected".to_owned()),
        Some(true) => Finding::Good("containers are confined".to_owned()),
        Some(false) => {
            Finding::Limited("no profile can be loaded without apparmor_parser: install apparmor".to_owned())
        }
    }
}

fn time(is_synchronized: bool) -> Finding {
    if is_synchronized {
        return Finding::Good("synchronized".to_owned());
    }
    Finding::Limited(
        "the clock is not synchronized, and certificate validation depends on it: install chrony or \
         systemd-timesyncd"
            .to_owned(),
    )
}

fn is_synchronized() -> bool {
    // SAFETY: all zero is a request that only asks, and the kernel writes the structure.
    let state = unsafe {
        let mut time: libc::timex = std::mem::zeroed();
        libc::adjtimex(&raw mut time)
    };
    state >= 0 && state != libc::TIME_ERROR
}

fn number(path: &str) -> u64 {
    fs::read_to_string(path).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_lack_says_what_to_do() {
        let limited = |finding: Finding, advice: &str| match finding {
            Finding::Limited(text) => assert!(text.contains(advice), "{text}"),
            other => panic!("{other:?}"),
        };
        limited(controllers(&|name| name != "memory"), "cgroup_enable=memory");
        limited(open_files(1_024), "LimitNOFILE");
        limited(watches(128), "fs.inotify.max_user_instances=8192");
        limited(names("nameserver 127.0.0.53\n"), "/etc/resolv.conf");
        limited(time(false), "chrony");
        limited(shared_mounts("1 0 8:1 / / rw - ext4 a b\n2 1 0:2 / /run rw shared:2 - tmpfs a b"), "--make-rshared");
        assert_eq!(shared_mounts("1 0 8:1 / / rw shared:1 - ext4 a b"), Finding::Good(String::new()));
        limited(forwarding(false), "ip_forward=1");
        limited(confinement(Some(false)), "install apparmor");
        let good =
            [controllers(&|_| true), open_files(1 << 20), watches(8_192), names("nameserver 192.0.2.1"), time(true)];
        assert!(good.iter().all(|finding| matches!(finding, Finding::Good(_))), "{good:?}");
    }
}
