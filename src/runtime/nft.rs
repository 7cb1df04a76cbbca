//! Text for `nft -f -`: the pod network's table of an address family, and the changes to it. Pure but for [`apply`]
//! and [`list`].
//!
//! Rooms: `kept` tables of many elements that are kept as they should be, `generation` who else changes nftables,
//! `netfilter` messages to the kernel, `elements` changes of set elements without `nft`.

mod elements;
pub mod generation;
pub mod kept;
pub mod netfilter;

use std::fmt::Write;
use std::fs::File;
use std::io::{ErrorKind, Read as _, Seek as _};
use std::net::IpAddr;
use std::process::Stdio;

use nix::sys::memfd::{MFdFlags, memfd_create};
use shoal_node::net::policies::PROXY_MARK;
use tokio::io::AsyncWriteExt;

use super::Error;
use super::network::bridge::ApiAddress;
use super::network::routes::VXLAN_ID;
use super::network::{Cidr, HostPort, IpFamily, Protocol};

/// Most pods of a node that see who asks when a port of the node leads from one to another; in a larger range they see the node.
const MAX_PAIRS: u32 = 4096;

/// ICMPv6 that a link needs to work: neighbour discovery, and membership in its multicast groups.
pub const NEIGHBOUR_DISCOVERY: &str =
    "icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert, mld-listener-report, mld2-listener-report }";

/// What nftables calls things of an address family.
pub struct NftFamily {
    /// The family.
    pub family: IpFamily,
    /// What names of our sets end with.
    pub suffix: char,
    /// The header, and the family of tables.
    pub ip: &'static str,
    /// The type of addresses.
    pub address: &'static str,
}

/// Both families.
pub static FAMILIES: [NftFamily; 2] = [
    NftFamily { family: IpFamily::V4, suffix: '4', ip: "ip", address: "ipv4_addr" },
    NftFamily { family: IpFamily::V6, suffix: '6', ip: "ip6", address: "ipv6_addr" },
];

impl NftFamily {
    /// The names of a family.
    pub fn of(family: IpFamily) -> &'static Self {
        let [v4, v6] = &FAMILIES;
        if family == IpFamily::V4 { v4 } else { v6 }
    }

    /// Those of an address' family.
    pub fn at(address: IpAddr) -> &'static Self {
        Self::of(IpFamily::of(address))
    }
}

/// What the table is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NftTable {
    /// Its name, in family `ip` or `ip6`, as `pods` is.
    pub name: String,
    /// The bridge that pods are attached to.
    pub bridge: String,
    /// The device that leads to pods of other nodes, whether or not it is there.
    pub tunnel: String,
    /// UDP port of VXLAN.
    pub tunnel_port: u16,
    /// Whether some pods may send from addresses outside of `pods`.
    pub allows_foreign_sources: bool,
    /// Addresses of the node's pods.
    pub pods: Cidr,
    /// Addresses of all nodes' pods.
    pub cluster: Cidr,
    /// Where pods reach the API.
    pub api: Option<ApiAddress>,
}

/// A host port and the pod behind it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Forward {
    /// The port.
    pub port: HostPort,
    /// Address of the pod.
    pub pod: IpAddr,
}

impl NftTable {
    /// Replaces the whole table, whatever it was, in one transaction.
    pub fn replace(&self, forwards: &[Forward]) -> String {
        let Self { name, pods, .. } = self;
        let (ip, dropped) = (NftFamily::of(pods.family()).ip, drop_table(pods.family(), name));
        format!("{dropped}table {ip} {name} {{\n{}{}}}\n{}", self.translation(), self.filters(), self.add(forwards))
    }

    /// Whether the kernel has the table, and nobody has flushed it.
    ///
    /// # Errors
    /// Where `nft` is missing.
    pub async fn has_rules(&self) -> Result<bool, Error> {
        let listing = list(&["-t", "list", "table", NftFamily::of(self.pods.family()).ip, &self.name]).await?;
        Ok(listing.is_some_and(|listing| listing.contains("masquerade")))
    }

    /// Host ports, the API's address and masquerading. Packets for the proxy's pool addresses are marked, and skip host ports.
    fn translation(&self) -> String {
        let Self { bridge, pods, cluster, api, .. } = self;
        let NftFamily { family, ip, address, .. } = NftFamily::of(pods.family());
        let api = api.map_or(String::new(), |ApiAddress { service, node }| {
            format!("{ip} daddr {service} tcp dport 443 dnat {ip} to {node}")
        });
        // Another cluster on this machine may have the same address for its own API.
        let of_pods = if api.is_empty() { String::new() } else { format!("iifname \"{bridge}\" {api}") };
        // Only IPv4 can route from the loopback address.
        let (routable, from_loopback) = match family {
            IpFamily::V4 => ("", format!("ip saddr 127.0.0.0/8 oifname \"{bridge}\" masquerade")),
            IpFamily::V6 => ("ip6 daddr != ::1 ", String::new()),
        };
        let mut text = String::new();
        let hairpin = hairpin(&mut text, *pods, bridge);
        format!(
            "{text}  map hostports {{ type inet_proto . inet_service : {address} . inet_service; }}
  map hostports_at {{ type {address} . inet_proto . inet_service : {address} . inet_service; }}
  chain hostports {{
    dnat {ip} to {ip} daddr . meta l4proto . th dport map @hostports_at
    dnat {ip} to meta l4proto . th dport map @hostports
  }}
  chain prerouting {{
    type nat hook prerouting priority dstnat; policy accept;
    {of_pods}
    meta mark != {PROXY_MARK} fib daddr type local jump hostports
  }}
  chain output {{
    type nat hook output priority -100; policy accept;
    {api}
    {routable}fib daddr type local jump hostports
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat; policy accept;
    {ip} saddr {pods} {ip} daddr != {cluster} oifname != \"{bridge}\" masquerade
    {from_loopback}
    {hairpin} masquerade
  }}
"
        )
    }

    /// Host ports on loopback need `route_localnet` on the bridge; the first chain closes what that would open: pods must not
    /// reach what listens on the node's loopback. Answers pass, their address is not yet translated back. What other nodes send
    /// through the tunnel is from pods, or from their own end of it, which is in the range too. The MSS of every routed
    /// connection of a pod is clamped to the route's MTU, so that TCP does not depend on ICMP. The cluster's VXLAN is never
    /// forwarded from a pod or through a Service: masquerading would give it a member's address.
    fn filters(&self) -> String {
        let Self { bridge, tunnel, tunnel_port, pods, cluster, .. } = self;
        let ip = NftFamily::of(pods.family()).ip;
        let (first, redirect) = match pods.family() {
            IpFamily::V4 => ("ip daddr 127.0.0.0/8 drop".to_owned(), "icmp type redirect"),
            IpFamily::V6 => (format!("{NEIGHBOUR_DISCOVERY} accept"), "icmpv6 type nd-redirect"),
        };
        let own_range = if self.allows_foreign_sources {
            String::new()
        } else {
            format!("iifname \"{bridge}\" {ip} saddr != {pods} drop")
        };
        let (network, clamp) = (vxlan_network(VXLAN_ID), "tcp option maxseg size set rt mtu");
        format!(
            "  chain shield {{
    type filter hook prerouting priority raw; policy accept;
    iifname \"{bridge}\" {first}
    {own_range}
    iifname \"{tunnel}\" {ip} saddr != {cluster} drop
  }}
  chain clamp_syn {{
    iifname \"{bridge}\" oifname \"{bridge}\" accept
    iifname {{ \"{bridge}\", \"{tunnel}\" }} {clamp} accept
    oifname {{ \"{bridge}\", \"{tunnel}\" }} {clamp}
  }}
  chain forwarded_vxlan {{
    {ip} daddr {cluster} accept
    iifname \"{bridge}\" drop
    ct status dnat drop
  }}
  chain clamp {{
    type filter hook forward priority mangle; policy accept;
    tcp flags & (syn | rst) == syn goto clamp_syn
    udp dport {tunnel_port} {network} goto forwarded_vxlan
  }}
  chain output_filter {{
    type filter hook output priority filter; policy accept;
    oifname \"{bridge}\" {redirect} drop
  }}
"
        )
    }

    /// Adds forwards; those that are there already stay.
    pub fn add(&self, forwards: &[Forward]) -> String {
        self.change("add", forwards, true)
    }

    /// Takes forwards away.
    pub fn remove(&self, forwards: &[Forward]) -> String {
        self.change("delete", forwards, false)
    }

    fn change(&self, verb: &str, forwards: &[Forward], with_value: bool) -> String {
        let mut text = String::new();
        let NftFamily { family, ip, .. } = NftFamily::of(self.pods.family());
        for Forward { port, pod } in forwards.iter().filter(|forward| family.has(forward.pod)) {
            let (map, key) = element(port);
            let _ = write!(text, "{verb} element {ip} {} {map} {{ {key}", self.name);
            if with_value {
                let _ = write!(text, " : {pod} . {}", port.container_port);
            }
            text.push_str(" }\n");
        }
        text
    }
}

/// Matches a UDP datagram whose VXLAN header has this network identifier.
pub fn vxlan_network(vni: u32) -> String {
    format!("@th,96,24 {vni:#x}")
}

/// Removes a table, whether or not it is there.
pub fn drop_table(family: IpFamily, name: &str) -> String {
    let ip = NftFamily::of(family).ip;
    format!("add table {ip} {name}\ndelete table {ip} {name}\n")
}

/// The offsets in a range that pods get. Of an IPv6 range only so many that each pod keeps its address through services.
pub fn pod_offsets(pods: Cidr) -> std::ops::Range<u32> {
    let all = pods.host_offsets();
    if pods.family() == IpFamily::V4 { all } else { all.start..all.end.min(MAX_PAIRS) }
}

/// Which packets must seem to come from the node: those of a pod that is led to itself. All others of the node's pods answer each other
/// through its tables.
fn hairpin(text: &mut String, pods: Cidr, bridge: &str) -> String {
    let NftFamily { ip, address, .. } = NftFamily::of(pods.family());
    match own_pairs(pods) {
        Some(pairs) => {
            let _ = writeln!(text, "  set itself {{ type {address} . {address}; elements = {{ {pairs} }}; }}");
            format!("{ip} saddr . {ip} daddr @itself")
        }
        None => format!("{ip} saddr {pods} oifname \"{bridge}\" ct status dnat"),
    }
}

/// Every pod's address with itself; `None` where there may be more than [`MAX_PAIRS`].
fn own_pairs(pods: Cidr) -> Option<String> {
    let offsets = pod_offsets(pods);
    let pairs = || offsets.clone().filter_map(|offset| pods.nth(offset)).map(|pod| format!("{pod} . {pod}"));
    (offsets.end <= MAX_PAIRS).then(|| pairs().collect::<Vec<_>>().join(", "))
}

fn element(port: &HostPort) -> (&'static str, String) {
    let protocol = match port.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    };
    match port.host.ip() {
        address if !address.is_unspecified() => {
            ("hostports_at", format!("{address} . {protocol} . {}", port.host.port()))
        }
        _ => ("hostports", format!("{protocol} . {}", port.host.port())),
    }
}

/// Feeds `text` to `nft`, as one transaction.
///
/// # Errors
/// Where the program is missing or refuses; nothing is changed then.
pub async fn apply(text: &str) -> Result<(), Error> {
    if text.is_empty() {
        return Ok(());
    }
    let spawned = tokio::process::Command::new("nft")
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn();
    let mut child = spawned.map_err(|error| not_run(&error))?;
    let failed = |error: std::io::Error| Error::System(format!("cannot communicate with `nft`: {error}"));
    if let Some(mut input) = child.stdin.take() {
        input.write_all(text.as_bytes()).await.map_err(failed)?;
    }
    let output = child.wait_with_output().await.map_err(failed)?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    let first = said.lines().next().unwrap_or("no reason given");
    Err(Error::System(format!(
        "nftables rejected a change ({first}); check that `nft --version` is 1.0.6 or later, and that the kernel is \
         Linux 5.10 or later with the modules of nftables, such as nft_nat, nft_fib_inet, nft_numgen and nft_socket"
    )))
}

/// What `nft` prints for these arguments; `None` where it refuses, as for what is not there.
///
/// # Errors
/// Where the program is missing.
pub async fn list(arguments: &[&str]) -> Result<Option<String>, Error> {
    capture(arguments).await.map_err(|error| not_run(&error))
}

/// `nft` writes each word separately. A pipe would wake this process thousands of times, so the output goes to a file.
async fn capture(arguments: &[&str]) -> std::io::Result<Option<String>> {
    let mut command = tokio::process::Command::new("nft");
    command.args(arguments).stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    // SELinux denies that file to a confined `nft` and substitutes `/dev/null`, so every table would look empty.
    if crate::selinux::is_enabled() {
        let output = command.output().await?;
        return Ok(output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned()));
    }
    let mut output = File::from(memfd_create(c"nft", MFdFlags::MFD_CLOEXEC)?);
    if !command.stdout(output.try_clone()?).status().await?.success() {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    output.rewind()?;
    output.read_to_end(&mut bytes)?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

fn not_run(error: &std::io::Error) -> Error {
    match error.kind() {
        ErrorKind::NotFound => Error::System("the program `nft` is missing: `apt install nftables`".into()),
        _ => Error::System(format!("cannot run `nft`: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forward(host: &str, container_port: u16, protocol: Protocol) -> Forward {
        let port = HostPort { host: host.parse().unwrap(), container_port, protocol };
        Forward { port, pod: [10, 244, 0, 9].into() }
    }

    fn table() -> NftTable {
        NftTable {
            name: "shoal".into(),
            bridge: "shoal0".into(),
            tunnel: "shoal0.vx".into(),
            tunnel_port: 4789,
            allows_foreign_sources: false,
            pods: "10.244.0.0/24".parse().unwrap(),
            cluster: "10.244.0.0/16".parse().unwrap(),
            api: None,
        }
    }

    #[test]
    fn a_change_names_exactly_its_elements() {
        let forwards = [forward("0.0.0.0:8080", 80, Protocol::Tcp), forward("10.0.0.7:53", 5353, Protocol::Udp)];
        assert_eq!(
            table().add(&forwards),
            "add element ip shoal hostports { tcp . 8080 : 10.244.0.9 . 80 }\n\
             add element ip shoal hostports_at { 10.0.0.7 . udp . 53 : 10.244.0.9 . 5353 }\n"
        );
        assert_eq!(
            table().remove(&forwards),
            "delete element ip shoal hostports { tcp . 8080 }\n\
             delete element ip shoal hostports_at { 10.0.0.7 . udp . 53 }\n"
        );
        assert_eq!(table().add(&[]), "");
    }

    #[test]
    fn the_whole_table_is_one_transaction_that_starts_from_nothing() {
        let text = table().replace(&[forward("0.0.0.0:8080", 80, Protocol::Tcp)]);
        assert!(text.starts_with("add table ip shoal\ndelete table ip shoal\ntable ip shoal {\n"), "{text}");
        assert!(text.ends_with("}\nadd element ip shoal hostports { tcp . 8080 : 10.244.0.9 . 80 }\n"), "{text}");
        assert_eq!(text.matches('{').count(), text.matches('}').count());
        let masquerade = "ip saddr 10.244.0.0/24 ip daddr != 10.244.0.0/16 oifname != \"shoal0\" masquerade";
        assert!(text.contains(masquerade), "{text}");
        let api = ApiAddress { service: [10, 96, 0, 1].into(), node: "10.0.0.7:6443".parse().unwrap() };
        let text = NftTable { api: Some(api), ..table() }.replace(&[]);
        assert_eq!(text.matches("ip daddr 10.96.0.1 tcp dport 443 dnat ip to 10.0.0.7:6443").count(), 2, "{text}");
    }
}
