//! The nftables table of the tunnel, one for each address family. It marks the packets that take the tunnel, translates
//! their source, and at the stage `Require` drops pod addresses on all other links.

use std::collections::BTreeMap;
use std::net::IpAddr;

use shoal_node::net::policies::{ENDPOINT_MARK, PROXY_MARK};
use shoal_node::net::wireguard::TunnelRoute;

use crate::network::options::NetworkOptions;
use crate::network::routes::{PROBE_MAGIC, wireguard_name};
use crate::network::services::connection_label;
use crate::network::{Cidr, IpFamily, Protocol};
use crate::nft::NftFamily;
use crate::nft::kept::{Contents, Element};

/// On a packet, selects the tunnel's routing table. On a connection, records that its client uses the tunnel.
pub const TUNNEL_MARK: u32 = 0x100;
/// Marks the packets of a client that has a node's address, but connected outside the tunnel.
pub const PLAIN_MARK: u32 = 0x400;
/// Marks a connection whose server this node reaches through the tunnel. Its replies must return the same way.
const OPENED_MARK: u32 = 0x400;

/// The rules of one address family.
pub struct GuardRules<'a> {
    pub options: &'a NetworkOptions,
    /// This node's pod range.
    pub pods: Cidr,
    /// The bridge's address.
    pub gateway: IpAddr,
    /// The UDP port of the device.
    pub port: u16,
    /// The MTU of the device.
    pub mtu: u32,
    /// The outside networks that may connect to pods in plain text. They do not overlap.
    pub routed_from: &'a [Cidr],
    /// Whether the stage is `Require`. Otherwise encryption is being switched on or off.
    pub is_required: bool,
}

impl GuardRules<'_> {
    /// The sets and chains. They do not depend on the peers.
    pub fn frame(&self) -> String {
        let text = [self.selection(), self.arrival(), self.output(), self.departure()].concat();
        let rules = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        rules.map(|line| format!("{line}\n")).collect()
    }

    /// The elements for `peers`. `sources` maps a node address to the source address of plain packets to it.
    pub fn contents(&self, peers: &[TunnelRoute], sources: &BTreeMap<IpAddr, Option<IpAddr>>) -> Contents {
        let family = self.pods.family();
        let mut contents = Contents::default();
        let mut add = |set: &str, key: String, value: String| contents.elements.insert(Element::new(set, key, value));
        for address in self.options.node_addresses.iter().filter(|address| family.has(**address)) {
            add("own", address.to_string(), String::new());
        }
        for range in self.routed_from.iter().filter(|range| range.family() == family) {
            // As `nft` lists it.
            let is_single = range.network() == range.last();
            add("routed", if is_single { range.network().to_string() } else { range.to_string() }, String::new());
        }
        for peer in peers {
            let is_listed = peer.is_encrypted && !self.is_required;
            for range in peer.pod_cidrs.iter().filter(|range| is_listed && range.family() == family) {
                add("encrypted", range.to_string(), String::new());
            }
            for address in peer.addresses.iter().filter(|address| family.has(**address)) {
                let sets = [("nodes", true), ("verified", peer.is_at_own_address), ("encrypted", is_listed)];
                for (set, _) in sets.into_iter().filter(|(_, is_member)| *is_member) {
                    add(set, address.to_string(), String::new());
                }
                for (first, last) in peer.host_ports.ranges() {
                    let ports = if first == last { first.to_string() } else { format!("{first}-{last}") };
                    add("host_ports", format!("{address} . {ports}"), String::new());
                }
                if let Some(Some(source)) = sources.get(address) {
                    add("sources", address.to_string(), source.to_string());
                }
            }
        }
        contents
    }

    /// The sets, and the choice of a packet's path.
    fn selection(&self) -> String {
        let NftFamily { ip, address, .. } = NftFamily::of(self.pods.family());
        let cluster = self.options.cluster_of(self.pods);
        let bridge = &self.options.bridge;
        let label = connection_label(&self.options.nft_table);
        let (required, switching) = self.stage_prefixes();
        format!(
            r#"  set own {{ type {address}; }}
  set nodes {{ type {address}; }}
  set verified {{ type {address}; }}
  set encrypted {{ type {address}; flags interval; }}
  set host_ports {{ type {address} . inet_service; flags interval; }}
  set routed {{ type {address}; flags interval; }}
  set paused {{ type inet_proto; flags dynamic,timeout; }}
  map sources {{ type {address} : {address}; }}
  chain encrypt {{
    meta mark set meta mark | {TUNNEL_MARK} accept
  }}
  # A machine of this site may have the same private address as a node of another site.
  chain to_plain_client {{
    {ip} daddr @verified ct original {ip} daddr @own return
    meta mark set meta mark | {PLAIN_MARK} accept
  }}
  chain record_path {{
    ct direction original ct mark set ct mark | {TUNNEL_MARK} return
    ct status ! dnat ct mark set ct mark | {TUNNEL_MARK}
    {required}ct mark set ct mark | {OPENED_MARK}
  }}
  chain to_node {{
    ct direction reply ct mark & {TUNNEL_MARK} == 0 ct original {ip} daddr != {cluster} jump to_plain_client
    {switching}{ip} daddr @encrypted goto encrypt
    {required}goto encrypt
  }}
  # Runs after firewalld's reverse path filter, which must not see the tunnel's mark on a plain packet.
  chain select_path {{
    type filter hook prerouting priority filter + 20; policy accept;
    {switching}{ip} daddr {cluster} {ip} daddr @encrypted goto encrypt
    {ip} daddr != @nodes accept
    iifname "{bridge}" goto to_node
    ct label {label} goto to_node
    ct mark & {TUNNEL_MARK} != 0 goto to_node
  }}
"#
        )
    }

    /// The chains for received packets.
    fn arrival(&self) -> String {
        let Self { options, pods, .. } = self;
        let ip = NftFamily::of(pods.family()).ip;
        let cluster = options.cluster_of(*pods);
        let bridge = &options.bridge;
        let device = wireguard_name(bridge);
        let icmp = self.icmp();
        let mss = self.mtu.saturating_sub(if pods.family() == IpFamily::V4 { 40 } else { 60 });
        let other_marks = !(TUNNEL_MARK | PLAIN_MARK);
        let (required, switching) = self.stage_prefixes();
        format!(
            r#"  # A relay tracks no connections: it may see only a part of one, and must not translate it.
  chain from_tunnel {{
    {ip} daddr {pods} accept
    {ip} daddr {cluster} notrack accept
    {ip} daddr @nodes notrack
  }}
  chain arrival {{
    type filter hook prerouting priority raw - 10; policy accept;
    # A host socket takes its segment size from the route before translation, which may not be the tunnel's.
    iifname "{device}" tcp flags & (syn | rst) == syn tcp option maxseg size set {mss}
    iifname "{device}" goto from_tunnel
    {required}iifname "{bridge}" accept
    {required}{ip} saddr {cluster} iifname != "lo" drop
    {required}{ip} saddr @routed {ip} saddr != @nodes accept
    {required}{ip} daddr {cluster} iifname != "lo" drop
  }}
  chain decrypted {{
    ct state untracked goto encrypt
    # An ICMP error may refer to a connection outside the tunnel.
    ct state new,established jump record_path
    {ip} daddr @nodes goto to_node
    {switching}{ip} daddr {cluster} {ip} daddr != {pods} {ip} daddr != @encrypted accept
    # For other destinations the mark changes only the result of reverse path filters.
    goto encrypt
  }}
  chain classify {{
    type filter hook prerouting priority dstnat + 10; policy accept;
    {required}{ip} saddr {cluster} {ip} daddr {cluster} accept
    {switching}ct state new,invalid tcp flags & (syn | ack) != syn meta l4proto @paused drop
    iifname "{device}" goto decrypted
    {switching}{icmp} type echo-request ct mark set ct mark & {other_marks}
    {required}{ip} saddr @nodes ct direction reply ct mark & {OPENED_MARK} != 0 drop
    {switching}{ip} saddr {cluster} iifname != "{bridge}" meta mark set meta mark | {PLAIN_MARK}
    {ip} saddr @nodes meta mark set meta mark | {PLAIN_MARK}
  }}
  # The rules in the host's firewall compare the whole mark.
  chain input {{
    type filter hook input priority mangle; policy accept;
    meta mark set meta mark & {other_marks}
  }}
"#
        )
    }

    /// The chains for the host's own packets. They run after the policies and the host's firewall.
    fn output(&self) -> String {
        let Self { options, pods, port, .. } = self;
        let ip = NftFamily::of(pods.family()).ip;
        let cluster = options.cluster_of(*pods);
        let label = connection_label(&options.nft_table);
        let icmp = self.icmp();
        let device = wireguard_name(&options.bridge);
        let magic = u32::from_be_bytes(PROBE_MAGIC);
        let socket_marks = PROXY_MARK | ENDPOINT_MARK;
        let own_ports: String = options.own_ports.iter().map(|port| format!(", {port}")).collect();
        let (required, switching) = self.stage_prefixes();
        format!(
            r#"  chain to_node_port {{
    udp dport {port} return
    # A set cannot be empty.
    th sport {{ 0{own_ports} }} return
    th dport {{ 0{own_ports} }} return
    {ip} saddr @own {ip} daddr @verified ct mark set ct mark | {TUNNEL_MARK} return
    # Another peer may not accept the source address, and only a new connection can get a different one.
    tcp flags & (syn | ack) != syn return
    ct state new ct mark set ct mark | {TUNNEL_MARK}
  }}
  chain output {{
    type route hook output priority filter + 20; policy accept;
    udp sport {port} {ip} daddr != {cluster} accept
    {switching}ct state new,invalid tcp flags & (syn | ack) != syn meta l4proto @paused drop
    # The probes of plain routes and of the tunnel each stay on their path.
    {switching}{icmp} type {{ echo-request, echo-reply }} @th,64,32 {magic} accept
    {switching}{icmp} type echo-reply {ip} daddr {cluster} ct mark & {TUNNEL_MARK} != 0 goto encrypt
    {switching}{ip} daddr {cluster} {ip} daddr @encrypted goto encrypt
    # On older kernels, an IPv6 socket keeps its cached route when a policy rule is added.
    {required}{ip} daddr {cluster} {ip} daddr != {pods} oifname != "{device}" goto encrypt
    {ip} daddr != @nodes accept
    {required}ct direction original meta l4proto {{ tcp, udp, sctp }} th dport 30000-32767 jump to_node_port
    {required}ct direction original meta l4proto {{ tcp, udp, sctp }} {ip} daddr . th dport @host_ports jump to_node_port
    {ip} saddr {cluster} goto to_node
    meta mark & {socket_marks} != 0 goto to_node
    ct label {label} goto to_node
    ct mark & {TUNNEL_MARK} != 0 goto to_node
    # An error about a relayed packet quotes its payload.
    ct state invalid {icmp} type != echo-reply goto to_node
  }}
"#
        )
    }

    /// The chains for packets whose route is final.
    fn departure(&self) -> String {
        let Self { options, pods, gateway, port, .. } = self;
        let ip = NftFamily::of(pods.family()).ip;
        let cluster = options.cluster_of(*pods);
        let bridge = &options.bridge;
        let device = wireguard_name(bridge);
        let label = connection_label(&options.nft_table);
        let own = options.node_addresses.iter().find(|own| pods.family().has(**own) && !own.is_loopback());
        let own = own.unwrap_or(gateway);
        let (ttl, redirect) = match pods.family() {
            IpFamily::V4 => ("ip ttl", "icmp type redirect"),
            IpFamily::V6 => ("ip6 hoplimit", "icmpv6 type nd-redirect"),
        };
        let other_marks = !(TUNNEL_MARK | PLAIN_MARK);
        let (required, switching) = self.stage_prefixes();
        format!(
            r#"  # Every peer accepts the bridge's address. Between nodes, only the node's address also works after the switch to off.
  chain tunnel_source {{
    {ip} saddr {pods} {ip} daddr {cluster} accept
    {required}ct mark set ct mark | {OPENED_MARK}
    # No inner flow may share the conntrack entry of the outer packets.
    udp sport {port} snat to {gateway}
    {ip} daddr @verified snat to {own}
    snat to {gateway}
  }}
  chain translate {{
    type nat hook postrouting priority srcnat - 2; policy accept;
    oifname "{bridge}" accept
    oifname "{device}" goto tunnel_source
    # The kernel deletes a masqueraded connection when its output link changes.
    {switching}ct label {label} {ip} saddr != {pods} {ip} daddr {cluster} snat to {gateway}
    {switching}ct label {label} snat to {ip} daddr map @sources
    {switching}{ip} saddr {pods} snat to {ip} daddr map @sources
    iifname "{device}" ct status dnat masquerade
  }}
  chain into_tunnel {{
    tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu
    # Only a proxy's packet reaches a relay with the TTL 255. Allowed IPs prevent a loop.
    {ttl} 254 iifname "{device}" ct state untracked {ttl} set 255
    {redirect} drop
  }}
  chain departure {{
    type filter hook postrouting priority srcnat + 10; policy accept;
    oifname "{device}" goto into_tunnel
    oifname "{bridge}" accept
    meta mark & {TUNNEL_MARK} != 0 {ip} daddr @nodes oifname != "lo" drop
    {required}{ip} daddr {cluster} oifname != "lo" drop
    # A connection stays off other links also after its peer's address was removed.
    {required}ct direction original ct mark & {OPENED_MARK} != 0 oifname != "lo" drop
    {required}ct mark & {TUNNEL_MARK} != 0 iifname != "{device}" oifname != "lo" drop
    {required}{ip} daddr @routed {ip} daddr != @nodes ct direction reply accept
    {required}{ip} saddr {cluster} oifname != "lo" drop
    # VXLAN routes its outer packet by the mark of the inner one.
    {switching}meta mark set meta mark & {other_marks}
  }}
"#
        )
    }

    /// Prefixes for the rules of `Require` and for those of the other stages. One of them turns its line into a comment.
    fn stage_prefixes(&self) -> (&'static str, &'static str) {
        if self.is_required { ("", "#") } else { ("#", "") }
    }

    fn icmp(&self) -> &'static str {
        if self.pods.family() == IpFamily::V4 { "icmp" } else { "icmpv6" }
    }
}

/// While this element exists, a TCP segment without a conntrack entry is dropped, and so causes no reset. Rules must
/// look it up last: nft 1.1.3 rejects a TCP match after a lookup of the protocol in a set.
pub fn pause_element() -> Element {
    Element::new("paused", Protocol::Tcp.number().to_string(), String::new())
}

pub fn table_name(options: &NetworkOptions) -> String {
    format!("{}-wireguard", options.nft_table)
}
