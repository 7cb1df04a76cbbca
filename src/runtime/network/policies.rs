//! Network policies in nftables: a lookup by the pod's address leads to what is let through; whatever else comes or goes is dropped.
//! Pods that no policy is about cost that one lookup. What the node itself sends to its pods passes, its probes among it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};

use async_trait::async_trait;
use parking_lot::Mutex;
use shoal_plan::net::policies::{Allowed, PolicyPeer, PolicyTable, Ports};

use crate::Error;
use crate::nft::kept::{Contents, Definition, Element, KeptTable};
use crate::nft::{FAMILIES, NEIGHBOUR_DISCOVERY, NftFamily};

/// Keeps packets from pods that may not have them.
#[async_trait]
pub trait PolicyRules: Send + Sync + 'static {
    /// Obeys a table from now on; what differs from the last one is changed at once. Connections that it no longer allows end.
    ///
    /// # Errors
    /// Where the kernel refuses: it does what it did before.
    async fn set(&self, table: &PolicyTable) -> Result<(), Error>;

    /// Looks whether somebody else has changed the rules, and puts them right; gives whether it had to.
    ///
    /// # Errors
    /// Where the kernel refuses.
    async fn repair(&self) -> Result<bool, Error>;
}

/// The kernel's nftables.
pub struct KernelPolicies {
    table: KeptTable,
    names: Mutex<Names>,
}

/// Short names for long texts: that of a text stays for as long as it is used.
#[derive(Default)]
struct Names {
    known: BTreeMap<String, u64>,
    next: u64,
    used: BTreeSet<String>,
}

impl KernelPolicies {
    /// Changes nothing yet: what an earlier process left is obeyed on. The cluster's DNS is answered for at `dns`.
    pub fn new(table: String, bridge: &str, dns: Option<SocketAddr>) -> Self {
        Self { table: KeptTable::new(table, frame(bridge, dns)), names: Mutex::default() }
    }
}

#[async_trait]
impl PolicyRules for KernelPolicies {
    async fn set(&self, table: &PolicyTable) -> Result<(), Error> {
        let contents = self.names.lock().contents(table);
        self.table.set(contents).await
    }

    async fn repair(&self) -> Result<bool, Error> {
        self.table.repair().await
    }
}

/// Who has begun a connection decides whose rules it is about; answers pass for as long as its own packets do. Policies know no
/// link-local IPv6 addresses, which every pod has: these are for neighbour discovery only.
fn frame(bridge: &str, dns: Option<SocketAddr>) -> String {
    let mut sets = String::new();
    for NftFamily { suffix, address, .. } in &FAMILIES {
        let _ = writeln!(sets, "  map in{suffix} {{ type {address} : verdict; }}");
        let _ = writeln!(sets, "  map out{suffix} {{ type {address} : verdict; }}");
        let _ = writeln!(sets, "  set dns{suffix} {{ type {address} . inet_proto; }}");
    }
    let dns = dns.map_or(String::new(), |dns| {
        let NftFamily { suffix, ip, .. } = NftFamily::at(dns.ip());
        format!("{ip} daddr {} th dport {} {ip} saddr . meta l4proto @dns{suffix} accept", dns.ip(), dns.port())
    });
    format!(
        "{sets}  chain forward {{
    type filter hook forward priority filter - 5; policy accept;
    ct direction reply ct state established,related accept
    ct state related accept
    ip saddr vmap @out4
    ip daddr vmap @in4
    iifname \"{bridge}\" ip6 daddr {{ fe80::/10, ff00::/8 }} drop
    ip6 saddr vmap @out6
    ip6 daddr vmap @in6
  }}
  chain input {{
    type filter hook input priority filter - 5; policy accept;
    iifname != \"{bridge}\" accept
    ct direction reply ct state established,related accept
    {dns}
    ip saddr vmap @out4
    {NEIGHBOUR_DISCOVERY} accept
    ip6 saddr fe80::/10 drop
    ip6 saddr vmap @out6
  }}
"
    )
}

impl Names {
    fn of(&mut self, kind: &str, family: &NftFamily, text: &str) -> String {
        let text = format!("{kind}{}{text}", family.suffix);
        let next = &mut self.next;
        let number = *self.known.entry(text.clone()).or_insert_with(|| {
            *next += 1;
            *next
        });
        self.used.insert(text);
        format!("{kind}_{number}")
    }

    fn contents(&mut self, table: &PolicyTable) -> Contents {
        let mut contents = Contents::default();
        for family in FAMILIES.iter().filter(|one| table.pods.keys().any(|pod| one.family.has(*pod))) {
            self.add_family(&mut contents, table, family);
        }
        let used = std::mem::take(&mut self.used);
        self.known.retain(|text, _| used.contains(text));
        contents
    }

    fn add_family(&mut self, contents: &mut Contents, table: &PolicyTable, family: &NftFamily) {
        let fits = |address: &IpAddr| family.family.has(*address);
        for (name, addresses) in &table.peers {
            let set = self.of("pods", family, name);
            contents.definitions.insert(Definition::Set(set.clone()), format!("type {};", family.address));
            let addresses = addresses.iter().filter(|address| fits(address));
            contents.elements.extend(addresses.map(|address| Element::new(&*set, address.to_string(), String::new())));
        }
        for (name, ports) in &table.named {
            let set = self.of("ports", family, name);
            let kind = format!("type {} . inet_proto . inet_service;", family.address);
            contents.definitions.insert(Definition::Set(set.clone()), kind);
            for (address, protocol, port) in ports.iter().filter(|(address, ..)| fits(address)) {
                let key = format!("{address} . {} . {port}", protocol.number());
                contents.elements.insert(Element::new(&*set, key, String::new()));
            }
        }
        for (pod, isolation) in table.pods.iter().filter(|(pod, _)| fits(pod)) {
            self.direct(contents, *pod, "in", "saddr", isolation.ingress.as_ref());
            self.direct(contents, *pod, "out", "daddr", isolation.egress.as_ref());
            for protocol in &isolation.dns {
                let key = format!("{pod} . {}", protocol.number());
                contents.elements.insert(Element::new(format!("dns{}", family.suffix), key, String::new()));
            }
        }
    }

    /// One direction of a pod's traffic. Pods with the same rules share a chain.
    fn direct(
        &mut self,
        contents: &mut Contents,
        pod: IpAddr,
        map: &str,
        other: &str,
        allowed: Option<&BTreeSet<Allowed>>,
    ) {
        let Some(allowed) = allowed else { return };
        let family = NftFamily::at(pod);
        let map = format!("{map}{}", family.suffix);
        let rules = allowed.iter().filter_map(|allowed| self.rule(allowed, family, other));
        let mut body: String = rules.map(|rule| format!("{rule}return\n")).collect();
        body.push_str("drop");
        let chain = self.of("allow", family, &body);
        contents.elements.insert(Element::new(map, pod.to_string(), format!("jump {chain}")));
        contents.definitions.insert(Definition::Chain(0, chain), body);
    }

    fn rule(&mut self, allowed: &Allowed, family: &NftFamily, other: &str) -> Option<String> {
        let ip = family.ip;
        let peer = match &allowed.peer {
            PolicyPeer::Anybody => String::new(),
            PolicyPeer::Block(range, _) if range.family() != family.family => return None,
            PolicyPeer::Block(range, except) => {
                let parts: Vec<String> = except.iter().map(|part| format!("{ip} {other} != {part} ")).collect();
                let range = if range.prefix() == 0 { String::new() } else { format!("{ip} {other} {range} ") };
                range + &parts.concat()
            }
            PolicyPeer::Pods(name) => format!("{ip} {other} @{} ", self.of("pods", family, name)),
        };
        let ports = match &allowed.ports {
            Ports::All => String::new(),
            Ports::Of(protocol) => format!("meta l4proto {} ", protocol.name()),
            Ports::Range(protocol, first, last) if first == last => format!("{} dport {first} ", protocol.name()),
            Ports::Range(protocol, first, last) => format!("{} dport {first}-{last} ", protocol.name()),
            Ports::Named(name) => format!("{ip} daddr . meta l4proto . th dport @{} ", self.of("ports", family, name)),
        };
        Some(peer + &ports)
    }
}
