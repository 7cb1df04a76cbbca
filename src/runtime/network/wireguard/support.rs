//! Checks whether this host can encrypt. Each error names the cause and the remedy.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::path::PathBuf;

use futures::TryStreamExt as _;
use rtnetlink::packet_route::link::{InfoKind, LinkMessage};
use rtnetlink::{Handle, IpVersion};
use shoal_model::IpFamily;
use socket2::{Domain, Socket, Type};

use super::control::Implementation;
use super::{kernel, userspace};
use crate::network::{link, routes};

/// Returns the implementation that the node with this bridge uses or would use. It may load the kernel's module.
pub async fn check_support(bridge: &str, port: u16) -> Result<Implementation, String> {
    let host = link::connect().map_err(|error| error.to_string())?;
    let name = routes::wireguard_name(bridge);
    // Before the search for the device, which another node's join may create at any time, and which takes the port.
    let is_taken = is_port_taken(port);
    if let Some(device) = link::find(&host, &name).await.map_err(|error| error.to_string())? {
        return implementation_of(&name, &device);
    }
    let program = choose_program().await?;
    if is_taken {
        return Err(port_conflict(port));
    }
    check_policy_routing(&host, IpVersion::V4, "CONFIG_IP_MULTIPLE_TABLES").await?;
    if has_ipv6_pods(bridge) {
        check_policy_routing(&host, IpVersion::V6, "CONFIG_IPV6_MULTIPLE_TABLES").await?;
    }
    Ok(if program.is_some() { Implementation::Userspace } else { Implementation::Kernel })
}

/// The path of `wireguard-go`, or `None` if the kernel has WireGuard.
pub(super) async fn choose_program() -> Result<Option<PathBuf>, String> {
    if kernel::is_available().await.map_err(|error| format!("failed to query the kernel for WireGuard: {error}"))? {
        return Ok(None);
    }
    let program = userspace::find_program().ok_or(
        "the kernel has no WireGuard and wireguard-go is not in PATH; \
         install the kernel module (`modprobe wireguard`) or the package wireguard-go",
    )?;
    File::options().read(true).write(true).open("/dev/net/tun").map_err(|error| {
        format!(
            "the kernel has no WireGuard, and wireguard-go cannot open /dev/net/tun: {error}; \
             run `modprobe tun`, or pass that device to the node's container"
        )
    })?;
    Ok(Some(program))
}

pub(super) fn implementation_of(name: &str, device: &LinkMessage) -> Result<Implementation, String> {
    match link::kind(device) {
        Some(InfoKind::Wireguard) => Ok(Implementation::Kernel),
        Some(InfoKind::Tun) => Ok(Implementation::Userspace),
        _ => Err(format!("{name} is not a WireGuard device; rename it, or choose another name with network.bridge")),
    }
}

/// WireGuard binds the port in both families.
pub(super) fn is_port_taken(port: u16) -> bool {
    let bind = |family: IpFamily| -> io::Result<()> {
        let address = SocketAddr::new(family.unspecified(), port);
        let socket = Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
        // Concurrent checks must not conflict with each other. This shares the port only with the same user's sockets.
        socket.set_reuse_port(true)?;
        socket.bind(&address.into())
    };
    IpFamily::ALL.into_iter().any(|family| bind(family).is_err_and(|error| error.kind() == ErrorKind::AddrInUse))
}

pub(super) fn port_conflict(port: u16) -> String {
    format!("UDP port {port} is in use; stop the program that has it, or set network.wireguard_port on this node")
}

/// A kernel with policy routing has default rules.
async fn check_policy_routing(host: &Handle, version: IpVersion, option: &str) -> Result<(), String> {
    let rules: Result<Vec<_>, _> = host.rule().get(version).execute().try_collect().await;
    if rules.is_ok_and(|rules| !rules.is_empty()) {
        return Ok(());
    }
    Err(format!("the kernel has no policy routing (`ip rule`); use a kernel with {option}"))
}

fn has_ipv6_pods(bridge: &str) -> bool {
    let addresses = fs::read_to_string("/proc/thread-self/net/if_inet6").unwrap_or_default();
    addresses.lines().any(|line| !line.starts_with("fe80") && line.rsplit(' ').next() == Some(bridge))
}
