//! Kernel settings of the calling thread's network namespace.

use std::path::Path;

use super::IpFamily;
use crate::Error;

/// Gives a setting (`net/ipv4/ip_forward`) a value, where it does not have it.
///
/// # Errors
/// Where there is no such setting or the kernel refuses.
pub fn set(name: &str, value: &str) -> Result<(), Error> {
    let path = Path::new("/proc/sys").join(name);
    if has(&path, value) {
        return Ok(());
    }
    std::fs::write(&path, value)
        .map_err(|error| Error::System(format!("cannot set {}={value}: {error}", name.replace('/', "."))))
}

/// Turns forwarding on. With IPv6 that stops links from taking router advertisements, and so from keeping their default route,
/// unless they are told to go on.
///
/// # Errors
/// Where the kernel lacks the family or refuses.
pub fn forward(family: IpFamily) -> Result<(), Error> {
    if family == IpFamily::V4 {
        return set("net/ipv4/ip_forward", "1");
    }
    for link in std::fs::read_dir("/proc/sys/net/ipv6/conf").into_iter().flatten().flatten() {
        let is = |name: &str, value: &str| has(&link.path().join(name), value);
        if link.file_name() != "default" && is("forwarding", "0") && is("accept_ra", "1") {
            set(&format!("net/ipv6/conf/{}/accept_ra", link.file_name().display()), "2")?;
        }
    }
    set("net/ipv6/conf/all/forwarding", "1")
}

/// Raises the settings of connection tracking that NAT depends on. Call it once a NAT rule has loaded the module.
pub fn tune_connection_tracking() {
    for (name, minimum) in [
        // kube-proxy's value. With the kernel's 60 s, a client that has closed its side loses a slow response.
        ("net/netfilter/nf_conntrack_tcp_timeout_close_wait", 3600_u32),
        // A segment outside the window would otherwise bypass NAT, and its receiver would reset the connection.
        ("net/netfilter/nf_conntrack_tcp_be_liberal", 1),
    ] {
        let current = std::fs::read_to_string(Path::new("/proc/sys").join(name)).unwrap_or_default();
        let value = current.trim().parse().map_or(minimum, |value| minimum.max(value));
        if let Err(error) = set(name, &value.to_string()) {
            tracing::info!(%error, "failed to tune connection tracking; long connections through Services may break");
        }
    }
}

/// Makes strict reverse path filters route with a packet's mark. They would otherwise expect all packets from another
/// node's address to a pod on the WireGuard device.
pub fn use_marks_in_strict_rp_filter() {
    let links = Path::new("/proc/sys/net/ipv4/conf");
    let mode = |link: &Path| std::fs::read_to_string(link.join("rp_filter")).unwrap_or_default();
    let all = mode(&links.join("all"));
    for link in std::fs::read_dir(links).into_iter().flatten().flatten() {
        // The kernel uses the higher of the two values.
        let is_strict = mode(&link.path()).trim().max(all.trim()) == "1";
        if is_strict && link.file_name() != "all" && link.file_name() != "default" {
            // The link may have been deleted since it was listed.
            let _ = set(&format!("net/ipv4/conf/{}/src_valid_mark", link.file_name().display()), "1");
        }
    }
}

/// Enables IPv6 on a link of ours, with static addresses that are usable at once.
///
/// # Errors
/// Where the kernel has no IPv6.
pub fn static_ipv6(link: &str) -> Result<(), Error> {
    ["accept_ra", "accept_dad", "disable_ipv6"]
        .iter()
        .try_for_each(|name| set(&format!("net/ipv6/conf/{link}/{name}"), "0"))
}

fn has(path: &Path, value: &str) -> bool {
    std::fs::read_to_string(path).is_ok_and(|text| text.trim() == value)
}
