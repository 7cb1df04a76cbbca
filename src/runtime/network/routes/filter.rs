//! The nftables table that admits traffic from other nodes: VXLAN only from cluster members, and pod source addresses only on
//! links that lead to pods.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::RouteOptions;
use crate::Error;
use crate::network::IpFamily;
use crate::network::routes::{tunnel_name, wireguard_name};
use crate::nft::kept::{Contents, Element, KeptTable};
use crate::nft::{NftFamily, vxlan_network};

/// The senders that are admitted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Senders {
    /// Addresses of the other nodes.
    pub members: BTreeSet<IpAddr>,
    /// Names of the links on which pod source addresses may arrive; `None` if they are not all known.
    pub links: Option<BTreeSet<String>>,
}

/// The table of one address family.
pub struct PeerFilter {
    table: KeptTable,
    port: u16,
    cluster: String,
}

impl PeerFilter {
    /// Changes nothing yet: the table of an earlier process stays in force until the members are known.
    pub fn new(options: &RouteOptions) -> Self {
        let family = NftFamily::of(options.ground.own.family()).ip;
        Self {
            table: KeptTable::in_family(family, table_name(&options.table), frame(options)),
            port: options.ground.port,
            cluster: options.ground.cluster.network().to_string(),
        }
    }

    /// Admits exactly `senders`. VXLAN is filtered only if this node has the device: otherwise the port may belong to another
    /// cluster on this host.
    pub async fn set(&self, senders: &Senders, has_tunnel: bool) -> Result<(), Error> {
        let element = |set: &str, key: String| Element::new(set, key, String::new());
        let mut contents = Contents::default();
        contents.elements.extend(senders.members.iter().map(|address| element("members", address.to_string())));
        contents.elements.extend(has_tunnel.then(|| element("ports", self.port.to_string())));
        if let Some(links) = &senders.links {
            contents.elements.extend(links.iter().map(|name| element("links", format!("\"{name}\""))));
            contents.elements.insert(element("checked", self.cluster.clone()));
        }
        self.table.set(contents).await
    }

    /// Restores the table if another program has changed it; returns whether it did.
    pub async fn repair(&self) -> Result<bool, Error> {
        self.table.repair().await
    }

    /// Removes the table of `family`, if there is one.
    pub async fn destroy(table: &str, family: IpFamily) -> Result<(), Error> {
        KeptTable::destroy_in_family(NftFamily::of(family).ip, &table_name(table)).await
    }
}

fn table_name(table: &str) -> String {
    format!("{table}-peers")
}

/// Other hosts are refused only this cluster's VXLAN network, so other networks on the same port keep working. Pods are refused
/// the whole port of a member: with segmentation offload, the rules see only the first of the datagrams that a pod sends at once.
/// `checked` holds the cluster's network address while `links` is complete.
/// No chain is named `vxlan`, which is a keyword in later versions of nft than Debian 12's.
fn frame(options: &RouteOptions) -> String {
    let (bridge, cluster, port) = (&options.bridge, options.ground.cluster, options.ground.port);
    let NftFamily { family, ip, address, .. } = NftFamily::of(cluster.family());
    let tunnel = tunnel_name(bridge, *family);
    let wireguard = wireguard_name(bridge);
    let extra = options.vxlan_sources.iter().filter(|range| range.family() == *family);
    let extra: String = extra.map(|range| format!("    {ip} saddr {range} accept\n")).collect();
    let (network, mask) = (vxlan_network(options.ground.vni), netmask(*family, cluster.prefix()));
    format!(
        "  set members {{ type {address}; }}
  set ports {{ type inet_service; }}
  set links {{ type ifname; }}
  set checked {{ type {address}; }}
  chain from_peer {{
    iifname \"{bridge}\" drop
    {ip} saddr {cluster} drop
    {ip} saddr @members accept
{extra}    {network} drop
  }}
  chain input {{
    type filter hook input priority filter - 10; policy accept;
    udp dport @ports goto from_peer
  }}
  chain to_member {{
    iifname \"{bridge}\" drop
    ct status dnat drop
  }}
  chain foreign {{
    {ip} saddr & {mask} @checked iifname != @links iifname != \"{wireguard}\" drop
  }}
  chain forward {{
    type filter hook forward priority filter - 10; policy accept;
    udp dport {port} {ip} daddr @members jump to_member
    iifname \"{bridge}\" accept
    iifname \"{tunnel}\" accept
    oifname \"{bridge}\" goto foreign
    oifname \"{tunnel}\" goto foreign
  }}
"
    )
}

fn netmask(family: IpFamily, prefix: u8) -> IpAddr {
    let bits = !u128::MAX.checked_shr(u32::from(prefix)).unwrap_or(0);
    if family == IpFamily::V4 { ((bits >> 96) as u32).to_be_bytes().into() } else { bits.to_be_bytes().into() }
}
