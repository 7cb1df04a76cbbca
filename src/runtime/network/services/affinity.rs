//! `sessionAffinity: ClientIP`: maps that packets fill, from a client to the address and to the port of its endpoint.
//!
//! A rule of nft 1.0.6 can write keys and values of 16 bytes at most. So there are two maps, and where the client's address fills the
//! key, as in IPv6, each front has its own.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::IpAddr;

use shoal_model::CollectTree as _;
use shoal_node::net::Protocol;
use shoal_node::net::frontends::{Backends, Frontend};

use super::conntrack::RemovedBackend;
use crate::Error;
use crate::nft::kept::Definition;
use crate::nft::{self, NftFamily};

/// Clients that one map remembers.
const MAX_CLIENTS: u32 = 65_536;

/// The affinity of a front.
pub struct Affinity {
    front: Frontend,
    maps: String,
    seconds: u32,
}

impl Affinity {
    /// `None` where it has none, or no endpoints.
    pub fn of(front: &Frontend, lead: &Backends) -> Option<Self> {
        let seconds = lead.sticky.filter(|_| !lead.targets.is_empty())?;
        Some(Self { front: *front, maps: maps(front.protocol, (front.address, front.port)), seconds })
    }

    /// The chain that leads known clients to their endpoints, and others to the chain `choose`.
    pub fn keep(&self, choose: &str) -> String {
        format!("keep_{}_{choose}", self.maps)
    }

    /// The chain that notes where a client was led.
    pub fn remember(&self) -> String {
        format!("remember_{}_{}", self.maps, self.seconds)
    }

    /// Both chains and both maps; `dnat` is the beginning of a translation, up to its target.
    pub fn definitions(&self, dnat: &str, choose: &str) -> BTreeMap<Definition, String> {
        let Self { front, maps, seconds } = self;
        let NftFamily { ip, address, .. } = NftFamily::at(front.address);
        let (types, before, after) = if front.address.is_ipv4() {
            (
                "ipv4_addr . ipv4_addr . inet_service",
                "ip saddr . ip daddr . th dport",
                "ip saddr . ct original ip daddr . ct original proto-dst",
            )
        } else {
            ("ipv6_addr", "ip6 saddr", "ip6 saddr")
        };
        let map = |value| format!("type {types} : {value}; flags dynamic,timeout; size {MAX_CLIENTS}; timeout 3h;");
        let note = |map, value: &str| {
            format!(
                "meta l4proto {} update @{maps}_{map} {{ {after} timeout {seconds}s : {value} }}\n",
                front.protocol.name()
            )
        };
        let keep = format!("{dnat} {before} map @{maps}_address : {before} map @{maps}_port\ngoto {choose}");
        BTreeMap::from([
            (Definition::Set(format!("{maps}_address")), map(*address)),
            (Definition::Set(format!("{maps}_port")), map("inet_service")),
            (
                Definition::Chain(0, self.remember()),
                note("address", &format!("{ip} daddr")) + &note("port", "th dport"),
            ),
            (Definition::Chain(1, self.keep(choose)), keep),
        ])
    }
}

/// Clients that stay with endpoints which are gone choose anew.
///
/// # Errors
/// Where `nft` is missing.
pub async fn forget_clients(table: &str, gone: &BTreeSet<RemovedBackend>) -> Result<(), Error> {
    let mut targets: BTreeMap<String, BTreeSet<(IpAddr, u16)>> = BTreeMap::new();
    for lost in gone.iter().filter(|lost| lost.is_sticky) {
        targets.entry(maps(lost.protocol, lost.front)).or_default().extend(lost.target);
    }
    let mut text = String::new();
    for (maps, targets) in targets {
        let (by_address, by_port) = (format!("{maps}_address"), format!("{maps}_port"));
        let addresses = nft::list(&["-n", "list", "map", "inet", table, &by_address]).await?.unwrap_or_default();
        let ports = nft::list(&["-n", "list", "map", "inet", table, &by_port]).await?.unwrap_or_default();
        let ports: BTreeMap<&str, &str> = entries(&ports).collect_tree();
        for (client, address) in entries(&addresses) {
            let target = address.parse().ok().zip(ports.get(client).and_then(|port| port.parse().ok()));
            let Some((address, port)) = target.filter(|target| targets.contains(target)) else { continue };
            // Adding first keeps an entry that has timed out meanwhile from spoiling the transaction.
            for (map, value) in [(&by_address, address.to_string()), (&by_port, port.to_string())] {
                let _ = writeln!(text, "add element inet {table} {map} {{ {client} : {value} }}");
                let _ = writeln!(text, "delete element inet {table} {map} {{ {client} }}");
            }
        }
    }
    if let Err(error) = nft::apply(&text).await {
        tracing::warn!(%error, "failed to delete session affinity entries; clients use removed endpoints until the entries expire");
    }
    Ok(())
}

/// What the names of a front's maps begin with.
fn maps(protocol: Protocol, (address, port): (IpAddr, u16)) -> String {
    match address {
        IpAddr::V4(_) => format!("clients4_{}", protocol.name()),
        IpAddr::V6(address) => format!("clients6_{}_{:x}_{port}", protocol.name(), address.to_bits()),
    }
}

/// Keys and values in the listing of a map.
fn entries(listing: &str) -> impl Iterator<Item = (&str, &str)> {
    let elements = listing.split_once("elements = {").map_or("", |(_, rest)| rest);
    elements.split('}').next().unwrap_or_default().split(',').filter_map(|element| {
        let (client, value) = element.split_once(" : ")?;
        Some((client.split(" timeout ").next()?.split(" expires ").next()?.trim(), value.trim()))
    })
}
