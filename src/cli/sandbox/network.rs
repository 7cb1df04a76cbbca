//! The host's side of a sandbox with containers: a bridge between the nodes, and NAT for their outgoing traffic.

use std::net::Ipv4Addr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::program::{ip, outcome, warn};
use crate::failure::Failure;
use shoal_model::Cidr;
use shoal_runtime::machine::MachineNames;
use shoal_runtime::network::bridge::NetworkOptions;
use shoal_runtime::network::firewall::HostFirewall;
use shoal_runtime::nft;

/// The /16 networks that subnets are taken from. The first is reserved for tests (RFC 2544), so it hides no real host.
const POOLS: [[u8; 2]; 3] = [[198, 19], [172, 30], [10, 231]];
/// A route with a shorter prefix is part of a VPN's default route.
const MIN_ROUTE_PREFIX: u8 = 8;
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";

/// The first three bytes of a /24 network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SandboxSubnet([u8; 3]);

impl SandboxSubnet {
    pub fn address(self, last: u8) -> Ipv4Addr {
        let [a, b, c] = self.0;
        Ipv4Addr::new(a, b, c, last)
    }

    /// The host's address.
    pub fn gateway(self) -> Ipv4Addr {
        self.address(254)
    }

    /// Keeps concurrent sandboxes from choosing this subnet before it has a route.
    fn reserve(self) -> Option<UnixDatagram> {
        let name = SocketAddr::from_abstract_name(format!("shoal-sandbox-{}", self.gateway())).ok()?;
        UnixDatagram::bind_addr(&name).ok()
    }
}

/// Creates the bridge and the rules. After a failure, [`remove`] must still be called.
pub async fn create(bridge: &str) -> Result<SandboxSubnet, Failure> {
    let routes = read_routes(&["table", "all"])?;
    // The second look finds a sandbox that has added its route and released its reservation since the first.
    let reserved = free_subnets(&routes).find_map(|(subnet, range)| {
        let reservation = subnet.reserve()?;
        read_routes(&["exact", &range.to_string()]).ok()?.is_empty().then_some((subnet, range, reservation))
    });
    let (subnet, range, _reservation) =
        reserved.ok_or_else(|| Failure::new("the host's routes leave no subnet free"))?;
    // Without an address of its own, a bridge changes its MAC address when a node is added.
    let [a, b, c] = subnet.0;
    ip(&format!("link add {bridge} address 02:53:{a:02x}:{b:02x}:{c:02x}:fe up type bridge"))?;
    ip(&format!("address add {}/24 dev {bridge}", subnet.gateway()))?;
    nft::apply(&format!(
        "table ip shoal_{bridge} {{
            chain outgoing {{
                type nat hook postrouting priority 100;
                ip saddr {range} ip daddr != {range} masquerade
            }}
            chain incoming {{
                type filter hook forward priority 0;
                oifname {bridge} iifname != {bridge} ct state new drop
            }}
        }}\n"
    ))
    .await?;
    // It is not disabled afterwards, because another program may rely on it by then.
    if std::fs::read_to_string(FORWARDING)?.trim() == "0" {
        std::fs::write(FORWARDING, "1")?;
        warn("enabled net.ipv4.ip_forward, so that the nodes can pull images; it stays enabled");
    }
    firewall(bridge, range).reconcile().await;
    Ok(subnet)
}

/// Removes the rules and then the bridge, if it exists.
pub async fn remove(bridge: &str) -> Result<(), Failure> {
    let Ok(routes) = read_routes(&["dev", bridge]) else { return Ok(()) };
    // Without a working `nft`, the table and the firewall rules were never created.
    if nft::apply(&format!("add table ip shoal_{bridge}\ndelete table ip shoal_{bridge}\n")).await.is_ok() {
        for range in routes {
            firewall(bridge, range).close().await?;
        }
    }
    ip(&format!("link delete {bridge}"))
}

/// Writes the nodes' `resolv.conf`, which bypasses systemd-resolved on the host's loopback address.
pub fn write_resolv_conf(path: &Path) -> std::io::Result<()> {
    let text = MachineNames::of_machine().resolv_conf();
    if shoal_plan::pod::etc::asks_loopback_only(&text) {
        warn(
            "the nodes cannot reach the name server on the host's loopback address; use `shoal image push` for images",
        );
    }
    std::fs::write(path, text)
}

/// For the host's firewall, the nodes are like pods behind a pod bridge.
fn firewall(bridge: &str, range: Cidr) -> HostFirewall {
    HostFirewall::new(&NetworkOptions {
        run: PathBuf::new(),
        bridge: bridge.to_owned(),
        nft_table: format!("shoal_{bridge}"),
        pod_cidr: range.into(),
        cluster_cidr: range.into(),
        mtu: 0,
        node_addresses: Vec::new(),
        own_ports: Vec::new(),
        api: None,
        services: None,
        traffic: Default::default(),
    })
}

fn read_routes(selector: &[&str]) -> Result<Vec<Cidr>, Failure> {
    let output = Command::new("ip").args(["-4", "route", "show"]).args(selector).output();
    let output = output.map_err(|error| Failure::new(format!("failed to run `ip`: {error}; install iproute2")))?;
    Ok(parse_routes(&outcome(&output)?))
}

/// The first address or range of each line: the destination, or the gateway of a default route.
fn parse_routes(listing: &str) -> Vec<Cidr> {
    let range = |word: &str| word.parse::<Cidr>().ok().or_else(|| word.parse().ok().map(Cidr::single));
    let ranges = listing.lines().filter_map(|line| line.split(' ').find_map(range));
    ranges.filter(|range| range.prefix() >= MIN_ROUTE_PREFIX).collect()
}

fn free_subnets(routes: &[Cidr]) -> impl Iterator<Item = (SandboxSubnet, Cidr)> {
    let subnets = POOLS.into_iter().flat_map(|[a, b]| (0..=u8::MAX).map(move |c| SandboxSubnet([a, b, c])));
    let ranges = subnets.filter_map(|subnet| Some((subnet, Cidr::new(subnet.address(0).into(), 24)?)));
    ranges.filter(move |(_, range)| !routes.iter().any(|route| route.overlaps(*range)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sandbox_subnet_avoids_the_routes_of_the_host() {
        for (listing, expected) in [
            ("default via 192.0.2.1 dev eth0\n128.0.0.0/1 dev tun0", [198, 19, 0]),
            ("198.19.0.0/24 dev sb1 src 198.19.0.254\nlocal 198.19.1.7 dev lo table local", [198, 19, 2]),
            ("198.18.0.0/15 dev tun0\nblackhole 172.16.0.0/12", [10, 231, 0]),
        ] {
            let routes = parse_routes(listing);
            assert_eq!(free_subnets(&routes).next().unwrap().0, SandboxSubnet(expected), "{listing}");
        }
    }
}
