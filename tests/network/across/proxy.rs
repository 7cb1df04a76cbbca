//! The kernel rules for the built-in proxy: its identity in NetworkPolicies, and the addresses that
//! it serves or yields. Sockets with the proxy's mark stand for the proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::sync::Arc;

use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrStorage, setsockopt, sockopt};
use nix::sys::time::TimeVal;
use shoal::plan::net::Protocol;
use shoal::plan::net::policies::{Allowed, Isolation, PROXY_MARK, PolicyPeer, PolicyTable, Ports};
use shoal::plan::net::services::table::{Backends, Clients, Frontend, ProxyRole};
use shoal::runtime::PodNetwork as _;
use shoal::runtime::network::policies::{KernelPolicies, PolicyRules as _};
use shoal::runtime::network::routes::Routing;
use shoal::runtime::network::services::{KernelServices, ServiceRules as _};

use super::{Node, Segment, Space, address, at};
use crate::network::{PATIENCE, echo_peer, inside, netns, output};

/// Connects with a mark and the highest TTL, and returns the server's response. Packets between namespaces are
/// delivered within the system call, so a short timeout suffices for a connection that must fail.
fn request(from: &Path, mark: u32, target: SocketAddr, is_expected: bool) -> Option<String> {
    let connect = move || {
        let family = if target.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let fd = socket::socket(family, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).unwrap();
        let timeout = if is_expected { TimeVal::new(3, 0) } else { TimeVal::new(0, 100_000) };
        setsockopt(&fd, sockopt::SendTimeout, &timeout).unwrap();
        setsockopt(&fd, sockopt::Mark, &mark).unwrap();
        if mark == 0 && target.is_ipv4() {
            setsockopt(&fd, sockopt::Ipv4Ttl, &255).unwrap();
        } else if mark == 0 {
            setsockopt(&fd, sockopt::Ipv6Ttl, &255).unwrap();
        }
        socket::connect(fd.as_raw_fd(), &SockaddrStorage::from(target)).ok()?;
        let (mut stream, mut text) = (TcpStream::from(fd), String::new());
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        stream.read_to_string(&mut text).ok().map(|_| text)
    };
    inside(from, connect).join().unwrap()
}

/// Two nodes on one link. The first has a second address, which the kernel prefers and the cluster does not know.
fn two_nodes(segment: &Segment, is_ipv6: bool, routing: Option<Routing>) -> [Node; 2] {
    let own = |nth: u8| if is_ipv6 { format!("2001:db8::{nth}") } else { format!("192.0.2.{nth}") };
    let nodes = [1, 2].map(|nth| {
        let pods = if is_ipv6 { format!("fd00:213:0:{nth}::/64") } else { format!("10.213.{nth}.0/24") };
        let cluster = if is_ipv6 { "fd00:213::/48" } else { "10.213.0.0/16" };
        let mut node = Node::with_ranges("pxi", nth, [&pods, cluster], |machine| {
            machine.set("../ipv6/conf/default/accept_dad", "0");
            let is_direct = routing != Some(Routing::Tunnel);
            segment.connect(machine, &format!("192.0.2.{}/24", if nth == 1 && is_direct { 11 } else { nth }));
            machine.ip(&format!("address replace 192.0.2.{nth}/24 dev eth0"));
            machine.ip(&format!("address add 2001:db8::{nth}/64 dev eth0 nodad"));
        });
        node.options.node_addresses = vec![own(nth).parse().unwrap()];
        node.options.traffic.routing = routing.or(Some(Routing::Direct));
        node.start();
        node.options.traffic.routing = routing;
        node
    });
    if routing.is_none() {
        // The cloud's network has five routers.
        let chain = "add table inet cloud; add chain inet cloud in { type filter hook prerouting priority raw; }";
        let rule = "add rule inet cloud in iifname eth0 meta l4proto tcp";
        let text = format!("{chain}; {rule} ip ttl 255 ip ttl set 250; {rule} ip6 hoplimit 255 ip6 hoplimit set 250");
        nodes[1].within(shoal::runtime::nft::apply(&text)).unwrap();
    }
    nodes[0].sync(&[nodes[1].peer(&own(2))]);
    nodes[1].sync(&[nodes[0].peer(&own(1))]);
    nodes
}

#[test]
fn proxy_identity_is_the_same_on_every_node_and_only_the_proxy_has_it() {
    // `None` stands for routes of the cloud.
    let routings = [Some(Routing::Direct), Some(Routing::Tunnel), None];
    for (is_ipv6, routing) in [false, true].into_iter().flat_map(|is_ipv6| routings.map(|one| (is_ipv6, one))) {
        let segment = Segment::new("podnet-pxis");
        let nodes = two_nodes(&segment, is_ipv6, routing);
        let server = nodes[1].attach("server", &[("0.0.0.0:38080", 80)]);
        let clients = nodes.each_ref().map(|node| netns(&node.attach("client", &[])));
        let hosts = nodes.each_ref().map(|node| node.space.path());
        echo_peer(&netns(&server), 80);
        echo_peer(&netns(&server), 81);
        let proxy = BTreeSet::from([Allowed { peer: PolicyPeer::Anybody, ports: Ports::Range(Protocol::Tcp, 80, 80) }]);
        let isolation = Isolation { ingress: Some(BTreeSet::new()), proxy, ..Isolation::default() };
        let sources = nodes.iter().flat_map(|node| {
            let pods = node.options.pod_cidr.primary();
            [node.options.node_addresses[0], pods.network(), pods.nth(1).unwrap()]
        });
        let mut table =
            PolicyTable { proxy_sources: sources.collect(), is_proxy_selected: true, ..PolicyTable::default() };
        for node in &nodes {
            let rules = KernelPolicies::new(&node.options, None);
            node.within(rules.set(&table)).unwrap();
            node.within(shoal::runtime::nft::apply("add table inet other")).unwrap();
            assert!(!node.within(rules.repair()).unwrap(), "the table is read back as it was written");
            table.pods = BTreeMap::from([(server.ips[0], isolation.clone())]);
        }
        let host_port = SocketAddr::new(nodes[1].options.node_addresses[0], 38080);
        for (name, from, mark, target, expect) in [
            ("remote proxy", &hosts[0], PROXY_MARK, at(&server, 80), true),
            ("local proxy", &hosts[1], PROXY_MARK, at(&server, 80), true),
            ("local probe", &hosts[1], 0, at(&server, 81), true),
            ("remote proxy, other port", &hosts[0], PROXY_MARK, at(&server, 81), false),
            ("local proxy, other port", &hosts[1], PROXY_MARK, at(&server, 81), false),
            ("remote node", &hosts[0], 0, at(&server, 80), false),
            ("remote node by a host port", &hosts[0], 0, host_port, false),
            ("remote pod", &clients[0], 0, at(&server, 80), false),
            ("remote pod, masqueraded", &clients[0], 0, host_port, false),
            ("local pod", &clients[1], 0, at(&server, 80), false),
            ("local pod with the mark", &clients[1], PROXY_MARK, at(&server, 80), false),
        ] {
            assert_eq!(request(from, mark, target, expect).is_some(), expect, "{name}; {routing:?}, IPv6: {is_ipv6}");
        }
    }
}

/// Responds with `name` on a TCP and a UDP port of all addresses.
fn listen(node: &Node, port: u16, mark: u32, name: &'static str) {
    let bind = move || (TcpListener::bind(("::", port)).unwrap(), UdpSocket::bind(("::", port)).unwrap());
    let (listener, datagrams) = inside(&node.space.path(), bind).join().unwrap();
    setsockopt(&listener, sockopt::Mark, &mark).unwrap();
    setsockopt(&datagrams, sockopt::Mark, &mark).unwrap();
    std::thread::spawn(move || listener.incoming().for_each(|stream| drop(stream.unwrap().write(name.as_bytes()))));
    std::thread::spawn(move || {
        while let Ok((_, client)) = datagrams.recv_from(&mut [0; 8]) {
            datagrams.send_to(name.as_bytes(), client).unwrap();
        }
    });
}

fn set_frontend(node: &Node, rules: &KernelServices, (protocol, at): (Protocol, &str), backends: Backends) {
    let at = address(at);
    let frontend = Frontend { clients: Clients::Any, address: at.ip(), protocol, port: at.port() };
    node.within(rules.change(&[(frontend, Some(Arc::new(backends)))].into())).unwrap();
}

/// A node at 192.0.2.1 that also holds the pool address 192.0.2.240, and a client.
fn node_with_pool(lab: &str, segment: &Segment) -> (Node, KernelServices, Space) {
    let node = Node::new(lab, 1, |machine| segment.connect(machine, "192.0.2.1/24"));
    node.space.ip("address add 192.0.2.240/32 dev eth0");
    let rules = KernelServices::new(node.options.services("10.212.0.0/24".parse().unwrap()));
    node.within(rules.set_pools(&["192.0.2.240/32".parse().unwrap()])).unwrap();
    let client = Space::new(&format!("podnet-{lab}c"));
    segment.connect(&client, "192.0.2.99/24");
    (node, rules, client)
}

#[test]
fn proxy_address_passes_the_host_firewall_only_for_the_proxys_listeners() {
    let iptables = "-P INPUT DROP; $0 -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT";
    let native = "nft 'add table inet site; add chain inet site in { type filter hook input priority 0; policy drop; }; \
                  add rule inet site in ct state established accept'";
    let scripts = [format!("$0 {iptables}"), format!("$0 {iptables}"), native.to_owned()];
    for (script, program) in scripts.into_iter().zip(["iptables-nft", "iptables-legacy", "nft"]) {
        let segment = Segment::new("podnet-pxfs");
        let (mut node, rules, client) = node_with_pool("pxf", &segment);
        inside(&node.space.path(), move || output("sh", &["-ec", &script, program])).join().unwrap();
        node.start();
        let pod = node.attach("pod", &[("0.0.0.0:80", 80)]);
        node.within(node.network.as_ref().unwrap().repair_rules()).unwrap();
        listen(&node, 80, PROXY_MARK, "proxy");
        listen(&node, 81, PROXY_MARK, "proxy");
        listen(&node, 22, 0, "host");
        let served = Backends { proxy: ProxyRole::Serves, ..Backends::default() };
        for port in
            [(Protocol::Tcp, "192.0.2.240:80"), (Protocol::Udp, "192.0.2.240:80"), (Protocol::Tcp, "192.0.2.240:22")]
        {
            set_frontend(&node, &rules, port, served.clone());
        }
        for from in [client.path(), netns(&pod)] {
            assert_eq!(request(&from, 0, address("192.0.2.240:80"), true).as_deref(), Some("proxy"), "{program}");
        }
        for closed in ["192.0.2.240:22", "192.0.2.240:81", "192.0.2.1:81"] {
            assert_eq!(request(&client.path(), 0, address(closed), false), None, "{program}: {closed}");
        }
        let exchange = || {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.set_read_timeout(Some(PATIENCE)).unwrap();
            socket.send_to(b"?", "192.0.2.240:80").unwrap();
            socket.recv(&mut [0; 8]).unwrap()
        };
        assert_eq!(inside(&client.path(), exchange).join().unwrap(), "proxy".len());
    }
}

#[test]
fn load_balancer_takes_a_port_from_the_proxy_but_not_from_another_program() {
    let segment = Segment::new("podnet-pxls");
    let (node, rules, client) = node_with_pool("pxl", &segment);
    let pod = node.attach("pod", &[]);
    echo_peer(&netns(&pod), 8080);
    listen(&node, 80, PROXY_MARK, "proxy");
    listen(&node, 22, 0, "host");
    let targets: &[(IpAddr, u16)] = &[(pod.ips[0], 8080)];
    for (at, proxy, targets, expect) in [
        ("192.0.2.1:80", ProxyRole::None, targets, Some("proxy")),
        ("192.0.2.1:80", ProxyRole::Yields, targets, Some("192.0.2.99")),
        ("192.0.2.1:80", ProxyRole::Yields, &[], None),
        ("192.0.2.1:22", ProxyRole::Yields, targets, Some("host")),
        ("192.0.2.1:22", ProxyRole::Yields, &[], Some("host")),
    ] {
        set_frontend(
            &node,
            &rules,
            (Protocol::Tcp, at),
            Backends { targets: targets.to_vec(), proxy, ..Backends::default() },
        );
        assert_eq!(request(&client.path(), 0, address(at), true).as_deref(), expect, "{at} {proxy:?} {targets:?}");
    }
}
