//! The table of services as text. Names end with the family, and with whose packets they are about.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr};

use shoal_model::{CollectTree as _, Timestamp};
use shoal_node::net::Protocol;
use shoal_node::net::frontends::{Backends, Clients, Frontend, ProxyRole};
use shoal_node::net::policies::PROXY_MARK;

use super::ServiceOptions;
use super::affinity::Affinity;
use crate::network::link::BRIDGE_GROUP;
use crate::nft::kept::{Definition, Element};
use crate::nft::{FAMILIES, NftFamily};

/// Endpoints that a service has usually, at most.
const USUAL_COUNT: usize = 32;

const PROTOCOLS: [&str; 3] = ["tcp", "udp", "sctp"];

/// What is always in the table.
pub fn frame(options: &ServiceOptions) -> String {
    let mut text = String::new();
    for family in &FAMILIES {
        sets(&mut text, family);
        node_port_guard(&mut text, family, options);
    }
    text.push_str("  chain refuse {\n    meta l4proto tcp reject with tcp reset\n    reject\n  }\n");
    hook(&mut text, "guard", "filter hook prerouting priority dstnat - 10", |text, NftFamily { suffix, ip, .. }| {
        let place = format!("{ip} daddr . meta l4proto . th dport");
        text.push_str("    ct state established accept\n");
        for protocol in PROTOCOLS {
            let client = format!("{ip} daddr . {protocol} dport . {ip} saddr");
            let _ = writeln!(
                text,
                "    meta l4proto {protocol} {place} @guarded{suffix} {client} != @allowed{suffix}_{protocol} drop"
            );
        }
        let node_port = "meta l4proto . th dport @port_guarded";
        let _ = writeln!(text, "    meta nfproto ipv{suffix} {node_port}{suffix} jump node_port_guard{suffix}");
        // The mark opens the host's firewall, so no listener but the proxy's may cause it.
        let _ = writeln!(text, "    {place} @proxied{suffix} socket mark {PROXY_MARK} meta mark set {PROXY_MARK}");
    });
    text.push_str("  chain ahead_of_proxy {\n");
    FAMILIES.iter().for_each(|family| leads(&mut text, family, inside(family, options).as_deref(), ""));
    text.push_str("  }\n");
    hook(&mut text, "prerouting", "nat hook prerouting priority dstnat + 2", |text, family| {
        skip_other_clusters(text, family, options);
        keep_own(text, family, options);
        let _ = writeln!(text, "    {} goto ahead_of_proxy", is_ahead_of_proxy(family));
        // Nor does a service take a port from whoever else listens on the machine.
        let _ = writeln!(text, "    {} fib daddr type local socket wildcard 0-1 return", of_machine(family, options));
        cluster_addresses(text, family, options);
        skip_proxied(text, family);
        leads(text, family, inside(family, options).as_deref(), "");
    });
    hook(&mut text, "output", "nat hook output priority -99", |text, family| {
        keep_own(text, family, options);
        cluster_addresses(text, family, options);
        skip_proxied(text, family);
        let loopback = if family.suffix == '4' { "ip daddr != 127.0.0.0/8 " } else { "ip6 daddr != ::1 " };
        leads(text, family, Some(""), loopback);
    });
    postrouting(&mut text, options);
    for (name, own) in [("forward", false), ("outgoing", false), ("incoming", true)] {
        let kind = match name {
            "outgoing" => "output",
            "incoming" => "input",
            name => name,
        };
        hook(&mut text, name, &format!("filter hook {kind} priority filter"), |text, family| {
            ends(text, family, options, own);
        });
    }
    text
}

/// A chain of a hook with the rules of both families.
fn hook(text: &mut String, name: &str, at: &str, rules: impl Fn(&mut String, &NftFamily)) {
    let _ = writeln!(text, "  chain {name} {{\n    type {at}; policy accept;");
    FAMILIES.iter().for_each(|family| rules(text, family));
    text.push_str("  }\n");
}

/// Some sets are split by protocol for nft 1.0.6: it cannot add a rule for an existing map whose values are of `th dport`, and for
/// `meta l4proto` in a key of intervals it writes a conversion that newer kernels refuse.
fn sets(text: &mut String, NftFamily { suffix, ip, address, .. }: &NftFamily) {
    let mut declare = |name: String, types: &str| text.push_str(&format!("  {name} {{ {types}; }}\n"));
    let front = format!("type {address} . inet_proto . inet_service");
    let (by_front, by_port) = (format!("{front} : verdict"), "type inet_proto . inet_service : verdict");
    for clients in ["inside", "any"] {
        declare(format!("map to{suffix}_{clients}"), &by_front);
        declare(format!("map ports{suffix}_{clients}"), by_port);
        for protocol in PROTOCOLS {
            let types = format!("meta l4proto . th dport . numgen random mod 65536 : {ip} daddr . {protocol} dport");
            declare(format!("map targets{suffix}_{clients}_{protocol}"), &format!("typeof {ip} daddr . {types}"));
            declare(format!("map port_targets{suffix}_{clients}_{protocol}"), &format!("typeof {types}"));
        }
    }
    declare(format!("map none{suffix}"), &by_front);
    declare(format!("map port_none{suffix}"), by_port);
    declare(format!("map sticky{suffix}"), &by_front);
    declare(format!("set guarded{suffix}"), &front);
    declare(format!("set port_guarded{suffix}"), "type inet_proto . inet_service");
    declare(format!("set proxied{suffix}"), &front);
    declare(format!("set ahead{suffix}"), &front);
    declare(format!("set closed{suffix}"), &format!("{front}; flags dynamic,timeout"));
    declare(format!("set port_closed{suffix}"), "type inet_proto . inet_service; flags dynamic,timeout");
    for protocol in PROTOCOLS {
        declare(
            format!("set allowed{suffix}_{protocol}"),
            &format!("type {address} . inet_service . {address}; flags interval"),
        );
        declare(
            format!("set port_allowed{suffix}_{protocol}"),
            &format!("type inet_service . {address}; flags interval"),
        );
        declare(format!("map port_sticky{suffix}_{protocol}"), "type inet_service : verdict");
    }
}

/// Drops the packets to a node port from outside its source ranges. A program of the host that has the port keeps it.
fn node_port_guard(text: &mut String, family: &NftFamily, options: &ServiceOptions) {
    let NftFamily { suffix, ip, .. } = family;
    let _ = writeln!(text, "  chain node_port_guard{suffix} {{\n    iifname \"lo\" return");
    text.push_str("    fib daddr type != local return\n");
    let _ = writeln!(text, "    {} socket wildcard 0-1 return", of_machine(family, options));
    for protocol in PROTOCOLS {
        let _ = writeln!(text, "    {protocol} dport . {ip} saddr != @port_allowed{suffix}_{protocol} drop");
    }
    text.push_str("  }\n");
}

/// Matches what is not for a load balancer's address: that belongs to its service, whoever listens at every address of the machine.
fn of_machine(family: &NftFamily, options: &ServiceOptions) -> String {
    let pools = options.pools.iter().filter(|pool| pool.family() == family.family);
    let others: String = pools.map(|pool| format!(" {} daddr != {pool}", family.ip)).collect();
    format!("meta nfproto ipv{}{others}", family.suffix)
}

/// Matches the packets of pods.
fn inside(family: &NftFamily, options: &ServiceOptions) -> Option<String> {
    options.cluster.of(family.family).map(|cluster| format!("{} saddr {cluster} ", family.ip))
}

/// Matches a packet that the built-in proxy would receive, but whose port belongs to a load balancer.
fn is_ahead_of_proxy(NftFamily { suffix, ip, .. }: &NftFamily) -> String {
    format!("{ip} daddr . meta l4proto . th dport @ahead{suffix} socket mark {PROXY_MARK}")
}

/// Another cluster on this host may have the same Service range. Its own table translates the packets of its pods.
fn skip_other_clusters(text: &mut String, family: &NftFamily, options: &ServiceOptions) {
    if let Some(services) = options.services.of(family.family) {
        let from_other = format!("iifgroup {BRIDGE_GROUP} iifname != \"{}\"", options.bridge);
        let _ = writeln!(text, "    {from_other} {} daddr {services} fib daddr type != local return", family.ip);
    }
}

/// Keeps node ports from translating packets for the proxy's pool addresses.
fn skip_proxied(text: &mut String, NftFamily { suffix, ip, .. }: &NftFamily) {
    let _ = writeln!(text, "    {ip} daddr . meta l4proto . th dport @proxied{suffix} return");
}

/// Most packets are for services' own addresses: they need none of the lookups that follow. This comes after the guards of
/// the host's ports, because the host's own address may lie in the Service range.
fn cluster_addresses(text: &mut String, family: &NftFamily, options: &ServiceOptions) {
    let NftFamily { suffix, ip, .. } = family;
    if let Some(services) = options.services.of(family.family) {
        let place = format!("{ip} daddr . meta l4proto . th dport");
        let _ = writeln!(text, "    {ip} daddr {services} {place} vmap @to{suffix}_any");
    }
}

/// What is for the node itself, its API above all, goes to no service, whatever that says its address is.
fn keep_own(text: &mut String, NftFamily { suffix, .. }: &NftFamily, options: &ServiceOptions) {
    let ports: Vec<String> = options.own_ports.iter().map(ToString::to_string).collect();
    if !ports.is_empty() {
        let ports = ports.join(", ");
        let _ = writeln!(text, "    meta nfproto ipv{suffix} fib daddr type local th dport {{ {ports} }} return");
    }
}

/// Looks packets up: those of the cluster's clients first. Ports are those of the machine's own addresses.
fn leads(text: &mut String, NftFamily { suffix, ip, .. }: &NftFamily, inside: Option<&str>, own: &str) {
    let port = format!("{own}fib daddr type local meta l4proto . th dport");
    for (of, clients) in [(inside, "inside"), (Some(""), "any")] {
        let Some(of) = of else { continue };
        let _ = writeln!(text, "    {of}{ip} daddr . meta l4proto . th dport vmap @to{suffix}_{clients}");
        let _ = writeln!(text, "    meta nfproto ipv{suffix} {of}{port} vmap @ports{suffix}_{clients}");
    }
}

/// Whoever is not a pod must not be answered past the node that has led him.
fn postrouting(text: &mut String, options: &ServiceOptions) {
    let ServiceOptions { bridge, cluster, .. } = options;
    hook(text, "postrouting", "nat hook postrouting priority srcnat", |text, family| {
        let NftFamily { suffix, ip, .. } = family;
        let from = cluster.of(family.family).map_or(String::new(), |cluster| format!("{ip} saddr != {cluster} "));
        let label = connection_label(&options.table);
        let _ =
            writeln!(text, "    meta nfproto ipv{suffix} ct label {label} oifname != \"{bridge}\" {from}masquerade");
    });
}

/// After the lookups: remembers who was led where, and refuses what was led nowhere.
fn ends(text: &mut String, family: &NftFamily, options: &ServiceOptions, own: bool) {
    let NftFamily { suffix, ip, .. } = family;
    let _ = writeln!(text, "    ct state established,related accept");
    if own {
        let _ =
            writeln!(text, "    {} {ip} daddr . meta l4proto . th dport vmap @none{suffix}", is_ahead_of_proxy(family));
    }
    // Whoever may make a service could else have a port of the machine refused, by one without endpoints at the machine's address.
    let listens = if own { "socket wildcard 0-1" } else { "fib daddr type local" };
    let _ = writeln!(text, "    {} {listens} accept", of_machine(family, options));
    for protocol in PROTOCOLS {
        let was = format!("ct state new ct status dnat meta l4proto {protocol} ct original");
        let _ = writeln!(text, "    {was} {ip} daddr . meta l4proto . ct original proto-dst vmap @sticky{suffix}");
        let _ = writeln!(text, "    meta nfproto ipv{suffix} {was} proto-dst vmap @port_sticky{suffix}_{protocol}");
    }
    if let Some(services) = options.services.of(family.family).filter(|_| !own) {
        // The Service range is routed to the bridge. A packet that leaves by another link has a more specific route.
        let _ = writeln!(text, "    {ip} daddr {services} oifname != \"{}\" accept", options.bridge);
    }
    let _ = writeln!(text, "    {ip} daddr . meta l4proto . th dport vmap @none{suffix}");
    if own {
        let _ = writeln!(
            text,
            "    meta nfproto ipv{suffix} ct status ! dnat meta l4proto . th dport vmap @port_none{suffix}"
        );
    } else if let Some(services) = options.services.of(family.family) {
        let _ = writeln!(text, "    {ip} daddr {services} goto refuse");
    }
}

/// What connections bear that this table has led: there may be others on the machine. A number that follows from the table's name
/// (FNV-1a), of the 128 that there are.
pub fn connection_label(table: &str) -> u32 {
    table.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)) % 128
}

/// A front as part of a key, and what its sets are called.
struct FrontendKey {
    /// `10.96.0.5 . 6 . 80`, or `6 . 30080` for a port of every address.
    key: String,
    /// What the names of its sets begin with where it is a port.
    port: &'static str,
    suffix: char,
    clients: &'static str,
    protocol: &'static str,
}

impl FrontendKey {
    fn of(front: &Frontend) -> Self {
        let Frontend { clients, address, protocol, port } = front;
        let number = protocol.number();
        let every = address.is_unspecified();
        Self {
            key: if every { format!("{number} . {port}") } else { format!("{address} . {number} . {port}") },
            port: if every { "port_" } else { "" },
            suffix: NftFamily::at(*address).suffix,
            clients: if *clients == Clients::Cluster { "inside" } else { "any" },
            protocol: protocol.name(),
        }
    }

    /// The chain that chooses one of `count` targets.
    fn chain(&self, count: usize) -> String {
        let Self { port, suffix, clients, protocol, .. } = self;
        format!("{port}choose{suffix}_{clients}_{protocol}_{count}")
    }

    /// The map of its targets.
    fn targets(&self) -> String {
        let Self { port, suffix, clients, protocol, .. } = self;
        format!("{port}targets{suffix}_{clients}_{protocol}")
    }
}

/// What of a front is in the table.
pub fn elements(front: &Frontend, lead: &Backends) -> BTreeSet<Element> {
    let place = FrontendKey::of(front);
    let FrontendKey { key, port, suffix, clients, protocol } = &place;
    let affinity = Affinity::of(front, lead);
    let mut elements = BTreeSet::new();
    let mut add = |set: String, key: String, value: String| {
        elements.insert(Element::new(set, key, value));
    };
    let count = lead.targets.len();
    if count > 0 || lead.is_held() {
        let choose = if count > 0 { place.chain(count) } else { "hold".to_owned() };
        let open = affinity.as_ref().map(|affinity| affinity.keep(&choose)).unwrap_or(choose);
        let verdict = format!("goto {}{open}", if count > 0 && closure(lead).is_some() { "closed_" } else { "" });
        add(
            if port.is_empty() { format!("to{suffix}_{clients}") } else { format!("ports{suffix}_{clients}") },
            key.clone(),
            verdict,
        );
    }
    for (nth, (address, number)) in lead.targets.iter().enumerate() {
        add(place.targets(), format!("{key} . {nth}"), format!("{address} . {number}"));
    }
    // Clients inside are looked up first; what is below is about all.
    if front.clients == Clients::Cluster {
        return elements;
    }
    match lead.proxy {
        ProxyRole::Serves => add(format!("proxied{suffix}"), key.clone(), String::new()),
        ProxyRole::Yields => add(format!("ahead{suffix}"), key.clone(), String::new()),
        ProxyRole::None => {}
    }
    if count == 0 {
        let verdict = match lead {
            Backends { is_delegated: true, .. } | Backends { proxy: ProxyRole::Serves, .. } => "accept",
            Backends { silent: true, .. } => "drop",
            _ => "goto refuse",
        };
        add(format!("{port}none{suffix}"), key.clone(), verdict.to_owned());
    }
    if let Some(affinity) = affinity {
        let verdict = format!("goto {}", affinity.remember());
        if port.is_empty() {
            add(format!("sticky{suffix}"), key.clone(), verdict);
        } else {
            add(format!("port_sticky{suffix}_{protocol}"), front.port.to_string(), verdict);
        }
    }
    if !lead.sources.is_empty() {
        add(format!("{port}guarded{suffix}"), key.clone(), String::new());
        let address = if port.is_empty() { format!("{} . ", front.address) } else { String::new() };
        for range in lead.sources.iter().filter(|range| range.network().is_ipv4() == front.address.is_ipv4()) {
            let whole = range.prefix() == if range.network().is_ipv4() { 32 } else { 128 };
            let range = if whole { range.network().to_string() } else { range.to_string() };
            let set = format!("{port}allowed{suffix}_{protocol}");
            add(set, format!("{address}{} . {range}", front.port), String::new());
        }
    }
    elements
}

/// The chains that the elements of a front lead to.
pub fn definitions(options: &ServiceOptions, front: &Frontend, lead: &Backends) -> BTreeMap<Definition, String> {
    let (place, ip, count) = (FrontendKey::of(front), NftFamily::at(front.address).ip, lead.targets.len());
    if count == 0 {
        return BTreeMap::new();
    }
    let dnat =
        format!("ct label set {}\nmeta l4proto {} dnat {ip} to", connection_label(&options.table), place.protocol);
    let key = if place.port.is_empty() { format!("{ip} daddr . ") } else { String::new() };
    let rules = format!("{dnat} {key}meta l4proto . th dport . numgen random mod {count} map @{}", place.targets());
    let choose = place.chain(count);
    let mut all = Affinity::of(front, lead).map(|affinity| affinity.definitions(&dnat, &choose)).unwrap_or_default();
    if closure(lead).is_some() {
        let open = Affinity::of(front, lead).map_or_else(|| choose.clone(), |affinity| affinity.keep(&choose));
        let rules = format!("{key}meta l4proto . th dport @{} goto hold\ngoto {open}", closed_element(front).set);
        all.insert(Definition::Chain(2, format!("closed_{open}")), rules);
    }
    all.insert(Definition::Chain(0, choose), rules);
    all
}

/// Identifies the closure of a frontend whose workload is falling asleep.
pub fn closure(backends: &Backends) -> Option<Timestamp> {
    backends.hold.as_ref()?.closure
}

/// A frontend with a [`closure`] holds connections while this element exists, and then uses its endpoints again.
pub fn closed_element(front: &Frontend) -> Element {
    let FrontendKey { key, port, suffix, .. } = FrontendKey::of(front);
    Element::new(format!("{port}closed{suffix}"), key, String::new())
}

/// Chains for the counts of endpoints that most services have. A rule takes `nft` over a second to add where there are 100,000 elements,
/// so that these are there from the beginning.
pub fn usual(options: &ServiceOptions) -> BTreeMap<Definition, String> {
    let own = (Ipv4Addr::LOCALHOST.into(), 1);
    let chains = (1..=USUAL_COUNT).flat_map(|count| {
        let backends = Backends { targets: vec![own; count], ..Backends::default() };
        let of = |address: IpAddr| {
            let front = Frontend { clients: Clients::Any, address, protocol: Protocol::Tcp, port: 1 };
            definitions(options, &front, &backends)
        };
        let addresses = options.services.iter().flat_map(|range| [range.network(), range.family().unspecified()]);
        addresses.flat_map(of).collect::<Vec<_>>()
    });
    chains.collect_tree()
}
