//! Network policies in nftables: a lookup by the pod's address leads to what is let through; whatever else comes or goes is dropped.
//! Pods that no policy is about cost that one lookup. What the node itself sends to its pods passes, its probes among it.
//!
//! The exception is the built-in proxy, whose sockets have a mark. On its own node, the output
//! hook evaluates its packets. Towards other nodes they get the TTL 255, which a forwarded packet
//! cannot have (RFC 5082) and which the node removes from its other traffic. The source address does
//! not change, so `ipBlock` peers, backends and older nodes see no difference.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::{fs, io};

use async_trait::async_trait;
use parking_lot::Mutex;
use shoal_node::net::policies::{Allowed, EnforcedPolicies, PROXY_MARK, PolicyPeer, PolicyTable, Ports};

use super::options::NetworkOptions;
use super::routes::wireguard_name;
use super::{Cidr, Protocol};
use crate::Error;
use crate::nft::kept::{Contents, Definition, Element, KeptTable};
use crate::nft::{FAMILIES, NEIGHBOUR_DISCOVERY, NftFamily};

/// The TTL or hop limit with which the proxy's packets leave their node.
const PROXY_TTL: u8 = 255;
/// Routers that may lie between two nodes if the cloud routes the pod ranges. Shoal's own routes have none.
const MAX_CLOUD_HOPS: u8 = 8;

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

    /// Records the policies for the next node process. The record does not outlive a reboot, and neither do pods.
    ///
    /// # Errors
    /// If the run directory cannot be written.
    async fn save(&self, policies: &EnforcedPolicies) -> Result<(), Error>;

    /// Reads the last record; empty if there is none.
    ///
    /// # Errors
    /// If the record cannot be read or decoded.
    async fn load(&self) -> Result<EnforcedPolicies, Error>;
}

/// The kernel's nftables.
pub struct KernelPolicies {
    table: KeptTable,
    names: Mutex<Names>,
    /// The file of [`PolicyRules::save`].
    record: PathBuf,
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
    pub fn new(options: &NetworkOptions, dns: Option<SocketAddr>) -> Self {
        let table = KeptTable::new(options.policies(), frame(options, dns));
        Self { table, names: Mutex::default(), record: options.run.join("policies.json") }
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

    async fn save(&self, policies: &EnforcedPolicies) -> Result<(), Error> {
        // The run directory is in memory, so this does not block.
        let temporary = self.record.with_extension("new");
        let written = serde_json::to_vec(policies).map_err(io::Error::other).and_then(|bytes| {
            fs::write(&temporary, bytes)?;
            fs::rename(&temporary, &self.record)
        });
        written.map_err(|error| Error::System(format!("failed to write {}: {error}", self.record.display())))
    }

    async fn load(&self) -> Result<EnforcedPolicies, Error> {
        match fs::read(&self.record).and_then(|bytes| shoal_model::json_text::read(&bytes).map_err(io::Error::other)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(EnforcedPolicies::default()),
            read => read.map_err(|error| Error::System(format!("failed to read {}: {error}", self.record.display()))),
        }
    }
}

/// Who has begun a connection decides whose rules it is about; answers pass for as long as its own packets do. Policies know no
/// link-local IPv6 addresses, which every pod has: these are for neighbour discovery only.
fn frame(options: &NetworkOptions, dns: Option<SocketAddr>) -> String {
    let bridge = &options.bridge;
    let ProxyRules { chains, forwarded, received } = ProxyRules::new(options);
    let mut sets = String::new();
    for NftFamily { suffix, address, .. } in &FAMILIES {
        let _ = writeln!(sets, "  map in{suffix} {{ type {address} : verdict; }}");
        let _ = writeln!(sets, "  map out{suffix} {{ type {address} : verdict; }}");
        let _ = writeln!(sets, "  set dns{suffix} {{ type {address} . inet_proto; }}");
        let _ = writeln!(sets, "  map proxy{suffix} {{ type {address} : verdict; }}");
        let _ = writeln!(sets, "  set nodes{suffix} {{ type {address}; }}");
    }
    sets.push_str("  set selected { type inet_proto; }\n");
    let dns = dns.map_or(String::new(), |dns| {
        let NftFamily { suffix, ip, .. } = NftFamily::at(dns.ip());
        format!("{ip} daddr {} th dport {} {ip} saddr . meta l4proto @dns{suffix} accept", dns.ip(), dns.port())
    });
    format!(
        "{sets}{chains}  chain forward {{
    type filter hook forward priority filter - 5; policy accept;
{forwarded}    ct direction reply ct state established,related accept
    ct state related accept
{received}    ip saddr vmap @out4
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

/// The rules that give the proxy its identity.
#[derive(Default)]
struct ProxyRules {
    /// The chains for the node's own packets.
    chains: String,
    /// Rules that keep forwarded packets from gaining the identity.
    forwarded: String,
    /// Rules that accept the packets of other nodes' proxies.
    received: String,
}

impl ProxyRules {
    fn new(options: &NetworkOptions) -> Self {
        let hops = if options.traffic.routing.is_some() { 0 } else { MAX_CLOUD_HOPS };
        // The receiver has decremented the TTL when its forward hook runs.
        let lowest = PROXY_TTL - hops - 1;
        let mut rules = Self::default();
        if hops > 0 {
            // The sender of a relayed packet has lowered its TTL, unless it is the proxy's.
            let device = wireguard_name(&options.bridge);
            rules.forwarded = format!("    ct state untracked iifname \"{device}\" oifname \"{device}\" accept\n");
        }
        let [mut marked, mut unmarked, mut sources] = <[String; 3]>::default();
        for pods in options.pod_cidr.iter() {
            let NftFamily { family, suffix, ip, .. } = NftFamily::of(pods.family());
            let ttl = if *suffix == '4' { "ip ttl" } else { "ip6 hoplimit" };
            // Neighbour discovery needs the hop limit 255, so ICMP is left alone.
            let transport = "meta l4proto { tcp, udp }";
            let remote = format!("{ip} daddr {} {ip} daddr != {pods} {transport}", options.cluster_of(pods));
            let lower = format!("    {ttl} > {lowest} {remote} {ttl} set {lowest}\n");
            let _ = writeln!(marked, "    {remote} {ttl} set {PROXY_TTL} accept");
            let _ = writeln!(marked, "    {ip} daddr vmap @proxy{suffix}\n    {ip} daddr vmap @in{suffix}");
            unmarked.push_str(&lower);
            if hops > 0 {
                rules.forwarded.push_str(&lower);
            }
            let from_node = format!("iifname != \"{}\" {ip} saddr @nodes{suffix} ct status ! dnat", options.bridge);
            let _ = writeln!(
                rules.received,
                "    {ttl} >= {lowest} {from_node} {transport} {ip} daddr vmap @proxy{suffix}"
            );
            // On a link with several addresses, the kernel may choose a source that other nodes do not know.
            if let Some(own) = options.node_addresses.iter().find(|own| family.has(**own) && !own.is_loopback()) {
                let unknown = format!("meta l4proto @selected {ip} saddr != @nodes{suffix}");
                let _ = writeln!(sources, "    meta mark {PROXY_MARK} {remote} {unknown} snat {ip} to {own}");
            }
        }
        rules.chains = format!(
            "  chain from_proxy {{
    ct direction reply accept
{marked}  }}
  chain output {{
    type filter hook output priority filter - 5; policy accept;
    meta mark {PROXY_MARK} goto from_proxy
{unmarked}  }}
  chain proxy_source {{
    type nat hook postrouting priority srcnat - 1; policy accept;
{sources}  }}
"
        );
        rules
    }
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
        let element = |set: String, key: String| Element::new(set, key, String::new());
        for address in &table.proxy_sources {
            contents.elements.insert(element(format!("nodes{}", NftFamily::at(*address).suffix), address.to_string()));
        }
        if table.is_proxy_selected {
            let protocols = [Protocol::Tcp, Protocol::Udp].map(|protocol| protocol.number().to_string());
            contents.elements.extend(protocols.map(|number| element("selected".to_owned(), number)));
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
            self.admit_proxy(contents, *pod, &isolation.proxy);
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

    /// Accepts what only the proxy may send to a pod. Its other packets go on to the pod's ordinary rules.
    fn admit_proxy(&mut self, contents: &mut Contents, pod: IpAddr, allowed: &BTreeSet<Allowed>) {
        let family = NftFamily::at(pod);
        let rules = allowed.iter().filter_map(|allowed| self.rule(allowed, family, "saddr"));
        let body = rules.map(|rule| format!("{rule}accept")).collect::<Vec<_>>().join("\n");
        if body.is_empty() {
            return;
        }
        let chain = self.of("proxied", family, &body);
        let map = format!("proxy{}", family.suffix);
        contents.elements.insert(Element::new(map, pod.to_string(), format!("jump {chain}")));
        contents.definitions.insert(Definition::Chain(0, chain), body);
    }

    fn rule(&mut self, allowed: &Allowed, family: &NftFamily, other: &str) -> Option<String> {
        let ip = family.ip;
        let peer = match &allowed.peer {
            PolicyPeer::Anybody => String::new(),
            PolicyPeer::Block(range, _) if range.family() != family.family => return None,
            PolicyPeer::Block(range, except) => {
                // A rule has at most 128 expressions, so the exceptions are one set.
                let parts: Vec<String> = Cidr::apart(except.iter().copied()).iter().map(Cidr::to_string).collect();
                let parts = (!parts.is_empty()).then(|| format!("{ip} {other} != {{ {} }} ", parts.join(", ")));
                let range = if range.prefix() == 0 { String::new() } else { format!("{ip} {other} {range} ") };
                range + &parts.unwrap_or_default()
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
