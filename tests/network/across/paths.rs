//! The choice between direct routes and the tunnel on a shared link, and the filters for traffic between nodes.

use std::net::{IpAddr, TcpStream, UdpSocket};
use std::path::Path;
use std::time::Duration;

use shoal::plan::net::routes::mac;
use shoal::runtime::PodAddresses;
use shoal::runtime::network::routes::{
    NodeAddressList, PeerRoute, PodRoutes as _, Reason, Routing, UnreachablePeers, VXLAN_ID,
};
use tokio::sync::watch;

use super::{Node, Segment, Space, address, at, cache, on_one_link, reflect, seen_by};
use crate::network::spoofing::{Inbox, send_from};
use crate::network::{PATIENCE, echo_peer, inside, netns, output};

const DIRECT: [&str; 2] = ["10.213.2.0/24 via 192.0.2.2 dev eth0", "10.213.1.0/24 via 192.0.2.1 dev eth0"];
const TUNNEL: [&str; 2] =
    ["10.213.2.0/24 via 10.213.2.0 dev podnet0.vx", "10.213.1.0/24 via 10.213.1.0 dev podnet0.vx"];
/// What a cloud does on the link.
const DROP_FOREIGN: &str = "add table bridge cloud; add chain bridge cloud check { type filter hook forward priority 0; }; \
                            add rule bridge cloud check ip saddr != 192.0.2.0/24 drop";

/// Two nodes on one link, with strict `rp_filter`, a default route over a second interface, and a pod each.
struct Pair {
    nodes: Vec<Node>,
    pods: Vec<PodAddresses>,
    segment: Segment,
}

impl Pair {
    fn new(lab: &str, routing: [Routing; 2]) -> Self {
        let segment = Segment::new(&format!("podnet-{lab}s"));
        let nodes = on_one_link(&segment, lab, 2);
        for (nth, node) in (1..).zip(&nodes) {
            node.space.set("conf/all/rp_filter", "1");
            node.space.cable("eth1", &segment.0, &format!("uplink{nth}"));
            node.space.ip(&format!("address add 198.51.{nth}.2/24 dev eth1"));
            node.space.ip(&format!("route add default via 198.51.{nth}.1"));
        }
        let pods: Vec<_> = nodes.iter().map(|node| node.attach("pod", &[])).collect();
        pods.iter().for_each(|pod| echo_peer(&netns(pod), 80));
        let mut pair = Self { nodes, pods, segment };
        pair.restart(routing);
        pair
    }

    fn with_ipv6(lab: &str) -> Self {
        let segment = Segment::new(&format!("podnet-{lab}s"));
        let nodes = [1, 2].map(|nth| {
            Node::with_ranges(lab, nth, [&format!("fd00:213:0:{nth}::/64"), "fd00:213::/48"], |machine| {
                machine.set("../ipv6/conf/default/accept_dad", "0");
                segment.connect(machine, &format!("192.0.2.{nth}/24"));
                machine.ip(&format!("address add 2001:db8::{nth}/64 dev eth0 nodad"));
            })
        });
        let pods: Vec<_> = nodes.iter().map(|node| node.attach("pod", &[])).collect();
        echo_peer(&netns(&pods[1]), 80);
        Self { nodes: nodes.into(), pods, segment }
    }

    fn restart_ipv6(&mut self, routing: Routing) {
        for (nth, other) in [(0, 1), (1, 0)] {
            self.nodes[nth].options.traffic.routing = Some(routing);
            self.nodes[nth].start();
            self.nodes[nth].sync(&[self.nodes[other].peer(&format!("2001:db8::{}", other + 1))]);
        }
    }

    fn restart(&mut self, routing: [Routing; 2]) {
        let peers = [self.nodes[1].peer("192.0.2.2"), self.nodes[0].peer("192.0.2.1")];
        for ((node, routing), peer) in self.nodes.iter_mut().zip(routing).zip(peers) {
            node.options.traffic.routing = Some(routing);
            node.start();
            node.sync(&[peer]);
        }
    }

    /// Runs `test` while the first `count` nodes probe. The others are like stopped processes: only their kernels answer.
    fn probing(&self, count: usize, test: impl FnOnce()) {
        let unreachable = watch::Sender::new(UnreachablePeers::new());
        std::thread::scope(|scope| {
            let (_running, stopped) = watch::channel(());
            for node in self.nodes.iter().take(count) {
                let (mut stopped, unreachable) = (stopped.clone(), &unreachable);
                scope.spawn(move || {
                    node.within(async {
                        tokio::select! {
                            () = node.routes.as_ref().unwrap().monitor(unreachable) => {}
                            _ = stopped.changed() => {}
                        }
                    });
                });
            }
            test();
        });
    }

    fn has_routes(&self, expected: [&str; 2]) -> Result<(), String> {
        same(self.nodes.iter().flat_map(Node::our_routes).collect::<Vec<_>>(), expected.map(str::to_owned).to_vec())
    }

    fn converges_on(&self, expected: [&str; 2]) {
        wait_until("the routes", || self.has_routes(expected));
        for (from, to) in [(0, 1), (1, 0)] {
            assert_eq!(seen_by(&self.pods[from], at(&self.pods[to], 80)).unwrap(), self.pods[from].ips[0]);
            self.nodes[from].seen_from_itself(at(&self.pods[to], 80)).unwrap();
        }
    }
}

fn same<T: PartialEq + std::fmt::Debug>(found: T, expected: T) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("found {found:?}, expected {expected:?}")) }
}

fn wait_until(what: &str, check: impl Fn() -> Result<(), String>) {
    let mut attempts = 0..300;
    while let Err(error) = check() {
        assert!(attempts.next().is_some(), "{what}: {error}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn nft(space: &Space, commands: &str) {
    let commands = commands.to_owned();
    inside(&space.path(), move || drop(output("nft", &[&commands]))).join().unwrap();
}

#[test]
fn auto_follows_the_link_in_both_directions_under_strict_rp_filter() {
    let mut pair = Pair::new("pa", [Routing::Auto; 2]);
    assert!(pair.nodes[0].our_routes().is_empty(), "no direct route before a probe");
    pair.probing(2, || pair.converges_on(DIRECT));
    // The link starts to drop pod addresses, from one node only.
    nft(&pair.segment.0, &DROP_FOREIGN.replace("ip saddr", "iifname p1 ip saddr"));
    pair.restart([Routing::Auto; 2]);
    pair.has_routes(DIRECT).unwrap();
    pair.probing(2, || pair.converges_on(TUNNEL));
    nft(&pair.segment.0, "delete table bridge cloud");
    pair.restart([Routing::Auto; 2]);
    pair.has_routes(TUNNEL).unwrap();
    pair.probing(2, || {
        pair.converges_on(DIRECT);
        wait_until("the device is removed", || same(pair.nodes.iter().any(Node::has_tunnel), false));
    });
}

#[test]
fn auto_matches_the_route_of_a_peer_whose_process_does_not_answer() {
    for (lab, other, expected) in [("pb", Routing::Direct, DIRECT), ("pc", Routing::Tunnel, TUNNEL)] {
        let pair = Pair::new(lab, [Routing::Auto, other]);
        pair.probing(1, || {
            pair.converges_on(expected);
            std::thread::sleep(Duration::from_secs(1));
            pair.has_routes(expected).unwrap();
        });
    }
}

#[test]
fn probes_respect_the_ingress_filters_of_the_host() {
    let pair = Pair::new("pk", [Routing::Auto; 2]);
    let filter = "add table ip early; add chain ip early in { type filter hook prerouting priority 0; }; \
                  add rule ip early in iifname eth0 ip saddr != 192.0.2.0/24 drop";
    nft(&pair.nodes[1].space, filter);
    pair.probing(2, || pair.converges_on(TUNNEL));
}

#[test]
fn direct_routes_need_neither_the_tunnel_port_nor_icmp_on_the_host() {
    let pair = Pair::new("pd", [Routing::Auto; 2]);
    let closed = "add table ip closed; add chain ip closed in { type filter hook input priority 0; }; \
                  add rule ip closed in meta l4proto { udp, icmp } drop";
    pair.nodes.iter().for_each(|node| nft(&node.space, closed));
    pair.probing(2, || pair.converges_on(DIRECT));
}

#[test]
fn host_without_a_vxlan_device_routes_directly_and_leaves_the_port_alone() {
    let pair = Pair::new("pe", [Routing::Auto; 2]);
    let node = &pair.nodes[0];
    // Another cluster on the host has the network identifier and the port.
    node.space.ip(&format!("link add other.vx type vxlan id {VXLAN_ID} dstport 4789"));
    let far = PeerRoute { pod_cidr: "10.213.9.0/24".parse().unwrap(), ..node.peer("203.0.113.9") };
    let report = node.sync(&[pair.nodes[1].peer("192.0.2.2"), far]);
    assert!(matches!(&report.refused[..], [one] if matches!(one.reason, Reason::NoTunnel(_))), "{report:?}");
    pair.probing(2, || pair.converges_on(DIRECT));
    let ports = inside(&node.space.path(), || output("nft", &["list set ip podnet-peers ports"])).join().unwrap();
    assert!(!ports.contains("4789"), "{ports}");
}

/// A VXLAN payload with a UDP datagram from `source` to port 90 of `pod`, whose node has the tunnel address `end`.
fn encapsulated(source: [u8; 4], pod: IpAddr, end: [u8; 4]) -> Vec<u8> {
    let IpAddr::V4(pod) = pod else { panic!("{pod} is not IPv4") };
    let mut ip = [&[0x45, 0, 0, 29, 0, 0, 0, 0, 64, 17, 0, 0][..], &source, &pod.octets()].concat();
    let sum: u32 = ip.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]]))).sum();
    ip[10..12].copy_from_slice(&(!(((sum & 0xffff) + (sum >> 16)) as u16)).to_be_bytes());
    let vxlan = [[8, 0, 0, 0], (VXLAN_ID << 8).to_be_bytes()].concat();
    [&vxlan[..], &mac(end.into()), &[2, 0, 0, 0, 0, 1, 8, 0], &ip, &[0, 90, 0, 90, 0, 9, 0, 0, b'x']].concat()
}

#[test]
fn vxlan_is_accepted_from_members_only() {
    let pair = Pair::new("pf", [Routing::Tunnel; 2]);
    let (node, outsider) = (&pair.nodes[0], Space::new("podnet-pfo"));
    pair.segment.connect(&outsider, "192.0.2.99/24");
    let inbox = Inbox::open(&netns(&pair.pods[0]), 90);
    let arrives = |from: &Path| {
        let packet = encapsulated([10, 213, 2, 77], pair.pods[0].ips[0], [10, 213, 1, 0]);
        inside(from, move || UdpSocket::bind("0.0.0.0:0").unwrap().send_to(&packet, "192.0.2.1:4789"))
            .join()
            .unwrap()
            .unwrap();
        inbox.sender().is_some()
    };
    assert!(arrives(&pair.nodes[1].space.path()), "from a member");
    assert!(!arrives(&outsider.path()), "from another host");
    assert!(!arrives(&netns(&pair.pods[1])), "from a member's pod, which is masqueraded");
    assert!(!arrives(&netns(&pair.pods[0])), "from a local pod");
    nft(&node.space, "flush ruleset");
    pair.probing(1, || wait_until("the filter is restored", || same(arrives(&outsider.path()), false)));
    let others = vec!["192.0.2.99".parse().unwrap()];
    node.within(node.routes.as_ref().unwrap().set_addresses(&NodeAddressList { own: Vec::new(), others }));
    node.sync(&[pair.nodes[1].peer("192.0.2.2")]);
    assert!(arrives(&outsider.path()), "from a member's second address");
}

#[test]
fn tunnel_sends_from_the_published_address_of_a_host_with_several() {
    let pair = Pair::new("pg", [Routing::Tunnel; 2]);
    let node = &pair.nodes[0];
    node.space.ip("address add 192.0.2.11/24 dev eth0");
    let own = vec!["192.0.2.11".parse().unwrap()];
    node.within(node.routes.as_ref().unwrap().set_addresses(&NodeAddressList { own, others: Vec::new() }));
    let peers = [pair.nodes[1].peer("192.0.2.2")];
    node.sync(&peers);
    assert_eq!(node.sync(&peers).changes, []);
    pair.nodes[1].sync(&[node.peer("192.0.2.11")]);
    pair.converges_on(TUNNEL);
}

#[test]
fn pod_sources_are_dropped_on_a_link_that_leads_to_no_pods() {
    let pair = Pair::new("ph", [Routing::Direct; 2]);
    let (node, outside) = (&pair.nodes[0], &pair.segment.0);
    node.space.set("conf/all/rp_filter", "0");
    node.space.set("conf/eth1/rp_filter", "0");
    outside.ip("address add 198.51.1.1/24 dev uplink1");
    outside.ip("address add 10.213.9.9/32 dev lo");
    outside.ip("route add 10.213.1.0/24 via 198.51.1.2");
    let inbox = Inbox::open(&netns(&pair.pods[0]), 90);
    let arrives = |source: &str| {
        send_from(&outside.path(), source.parse().unwrap(), at(&pair.pods[0], 90));
        inbox.sender().is_some()
    };
    assert_eq!((arrives("198.51.1.1"), arrives("10.213.9.9")), (true, false));
    for (verb, is_accepted) in [("add", true), ("del", false)] {
        node.space.ip(&format!("address {verb} 192.0.2.21/24 dev eth1 metric 600"));
        node.sync(&[pair.nodes[1].peer("192.0.2.2")]);
        assert_eq!(arrives("10.213.9.9"), is_accepted, "{verb} a second link in the peer's subnet");
    }
    node.space.ip("route add 10.213.9.0/24 via 198.51.1.1");
    node.sync(&[pair.nodes[1].peer("192.0.2.2")]);
    assert!(arrives("10.213.9.9"), "the administrator routes pods over this link");
}

#[test]
fn pods_take_the_mtu_of_the_link_and_tcp_does_not_need_icmp() {
    let segment = Segment::new("podnet-pis");
    let mut node = on_one_link(&segment, "pi", 1).remove(0);
    let mtu = |pod: &PodAddresses| {
        let link = inside(&netns(pod), || output("ip", &["link", "show", "eth0"])).join().unwrap();
        link.split(' ').skip_while(|word| *word != "mtu").nth(1).unwrap().parse::<u32>().unwrap()
    };
    let old = node.attach("old", &[]);
    node.options.node_addresses = vec!["192.0.2.1".parse().unwrap()];
    node.options.traffic.routing = Some(Routing::Auto);
    node.start();
    assert_eq!((mtu(&old), mtu(&node.attach("same", &[]))), (1500, 1500), "running pods keep an MTU that fits");

    // The link shrinks under a running pod, and the other side never hears of it.
    let outside = Space::new("podnet-pio");
    segment.connect(&outside, "192.0.2.99/24");
    node.space.ip("link set eth0 mtu 1400");
    nft(&segment.0, &DROP_FOREIGN.replace("ip saddr != 192.0.2.0/24", "meta l4proto icmp"));
    cache(&outside.path(), 81);
    let client = inside(&netns(&old), || {
        let stream = TcpStream::connect_timeout(&address("192.0.2.99:81"), PATIENCE).unwrap();
        nix::sys::socket::getsockopt(&stream, nix::sys::socket::sockopt::TcpMaxSeg).unwrap()
    });
    assert!(client.join().unwrap() <= 1360);
    reflect(&old, address("192.0.2.99:81"));
    node.start();
    assert_eq!((mtu(&old), mtu(&node.attach("new", &[]))), (1350, 1350));
}

#[test]
fn ipv6_probes_choose_the_path() {
    let mut pair = Pair::with_ipv6("pj");
    for device in ["eth0", "podnet0.v6"] {
        pair.restart_ipv6(Routing::Auto);
        pair.probing(2, || {
            let uses = |node: &Node| node.space.ip("-6 route show proto 83").contains(device);
            wait_until(device, || same(pair.nodes.iter().all(uses), true));
        });
        assert_eq!(seen_by(&pair.pods[0], at(&pair.pods[1], 80)).unwrap(), pair.pods[0].ips[0]);
        nft(&pair.segment.0, &DROP_FOREIGN.replace("ip saddr != 192.0.2.0/24", "ip6 saddr fd00:213::/48"));
    }
}

#[test]
fn ipv6_tunnel_works_on_a_host_whose_own_route_covers_the_pod_ranges() {
    let mut pair = Pair::with_ipv6("pl");
    pair.nodes.iter().for_each(|node| drop(node.space.ip("route add fd00::/8 via 2001:db8::99")));
    pair.restart_ipv6(Routing::Tunnel);
    for node in &pair.nodes {
        let routes = node.space.ip("-6 route show proto 83");
        assert!(routes.lines().count() == 1 && routes.contains("podnet0.v6"), "{routes}");
    }
    assert_eq!(seen_by(&pair.pods[0], at(&pair.pods[1], 80)).unwrap(), pair.pods[0].ips[0]);
}
