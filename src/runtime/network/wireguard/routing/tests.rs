//! The rules in a network namespace of their own. A veth link stands in for the device, because they only name it.

use std::net::UdpSocket;
use std::process::Command;

use nix::sched::{CloneFlags, unshare};

use super::*;
use crate::network::IpRanges;
use crate::network::options::TrafficOptions;
use crate::network::wireguard::key;

const CREATE_DEVICE: &str = "ip link add b.wg up type veth peer name far; ip link set far up";

fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Moves the test's thread into a new network namespace with an uplink, a bridge and the device.
fn isolated_node() -> TunnelRoutes {
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    shell(
        "ip link set lo up; ip link add uplink up type veth peer name b; ip link set dev b up
         ip addr add 192.0.2.1/24 dev uplink; ip route add default dev uplink; ip -6 route add default dev uplink
         ip addr add 10.244.1.1/24 dev b; ip addr add fd00:0:0:1::1/64 dev b nodad",
    );
    shell(CREATE_DEVICE);
    let ranges = |texts: [&str; 2]| IpRanges::new(&texts.map(|text| text.parse::<Cidr>().unwrap())).unwrap();
    let options = NetworkOptions {
        run: "/nonexistent".into(),
        bridge: "b".into(),
        nft_table: "t".into(),
        pod_cidr: ranges(["10.244.1.0/24", "fd00:0:0:1::/64"]),
        cluster_cidr: ranges(["10.244.0.0/16", "fd00::/48"]),
        mtu: 0,
        node_addresses: vec!["192.0.2.1".parse().unwrap()],
        own_ports: vec![6443],
        api: None,
        services: Some(ranges(["10.96.0.0/16", "fd01::/112"])),
        traffic: TrafficOptions::default(),
    };
    TunnelRoutes::new(&options, 51_843)
}

fn peers(is_encrypted: bool) -> Vec<TunnelRoute> {
    vec![TunnelRoute {
        node: "peer".into(),
        pod_cidrs: vec!["10.244.2.0/24".parse().unwrap(), "fd00:0:0:2::/64".parse().unwrap()],
        addresses: vec!["192.0.2.2".parse().unwrap()],
        host_ports: vec![(53, 53), (8080, 8090)].into(),
        is_encrypted,
        is_at_own_address: true,
    }]
}

/// The links of the routes to the pods of an unknown node, and from the pod range and the proxy to a node.
fn protected_links() -> [String; 4] {
    ["10.244.9.2", "fd00:0:0:9::2", "192.0.2.2 from 10.244.1.1", "192.0.2.2 mark 0x1000"].map(link_to)
}

fn link_to(query: &str) -> String {
    let route = shell(&format!("ip route get {query} || true"));
    route.split_whitespace().skip_while(|word| *word != "dev").nth(1).unwrap_or("none").to_owned()
}

#[tokio::test]
async fn wireguard_routes_fail_closed_until_a_restart_repairs_them() {
    let routes = isolated_node();
    routes.apply(TunnelStage::Require, Some(&peers(true))).await.unwrap();
    assert_eq!(protected_links(), ["b.wg"; 4]);
    assert_eq!(["192.0.2.2", "10.244.1.2"].map(link_to), ["uplink", "b"]);

    shell("ip link del b.wg; nft flush ruleset");
    assert_eq!(protected_links(), ["none"; 4]);

    shell(CREATE_DEVICE);
    TunnelRoutes::new(&routes.options, routes.port).apply(TunnelStage::Require, None).await.unwrap();
    assert_eq!(protected_links(), ["b.wg"; 4]);
    assert!(shell("ip link show b.wg").contains("mtu 1420"));
}

#[tokio::test]
async fn wireguard_guard_drops_pod_traffic_without_the_routing_rules() {
    let routes = isolated_node();
    routes.apply(TunnelStage::Require, None).await.unwrap();
    shell("ip rule del priority 83; ip rule del priority 85");
    let sent = UdpSocket::bind("192.0.2.1:0").unwrap().send_to(b"secret", "10.244.9.2:9");
    assert_eq!(sent.unwrap_err().kind(), std::io::ErrorKind::PermissionDenied);
}

#[tokio::test]
async fn wireguard_guard_drops_a_connection_to_a_removed_node() {
    let routes = isolated_node();
    routes.apply(TunnelStage::Require, Some(&peers(true))).await.unwrap();
    let socket = UdpSocket::bind("10.244.1.1:0").unwrap();
    socket.send_to(b"secret", "192.0.2.2:9").unwrap();
    routes.apply(TunnelStage::Require, Some(&[])).await.unwrap();
    assert_eq!(socket.send_to(b"secret", "192.0.2.2:9").unwrap_err().kind(), std::io::ErrorKind::PermissionDenied);
}

#[tokio::test]
async fn wireguard_switch_keeps_a_masqueraded_connection() {
    let routes = isolated_node();
    shell("nft 'table ip m { chain c { type nat hook postrouting priority srcnat; masquerade; }; }'");
    let socket = UdpSocket::bind("10.244.1.1:0").unwrap();
    socket.send_to(b"plain", "192.0.2.2:9").unwrap();
    routes.apply(TunnelStage::Accept, Some(&peers(false))).await.unwrap();
    routes.apply(TunnelStage::Prefer, Some(&peers(true))).await.unwrap();
    shell(
        "nft 'table ip m { chain seen { type filter hook postrouting priority 200;
         oifname \"b.wg\" ip saddr 192.0.2.1 udp dport 9 counter; }; }'",
    );
    socket.send_to(b"encrypted", "192.0.2.2:9").unwrap();
    assert!(shell("nft list chain ip m seen").contains("packets 1 "));
}

#[tokio::test]
async fn wireguard_off_leaves_no_rule_or_route() {
    use TunnelStage::{Accept, Off, Prefer, Require};
    let routes = isolated_node();
    let state = || shell("ip rule; ip -6 rule; ip route show table all proto 83; nft list ruleset");
    let before = state();
    for stage in [Accept, Prefer, Require, Prefer, Accept, Off] {
        routes.apply(stage, Some(&peers(stage >= Prefer))).await.unwrap();
        assert_eq!(link_to("10.244.9.2"), if stage == Require { "b.wg" } else { "uplink" }, "{stage:?}");
    }
    assert_eq!(state(), before);
}

#[tokio::test]
async fn wireguard_carries_the_first_packet_to_a_host_port_on_any_path() {
    let routes = isolated_node();
    shell(
        "nft 'table ip m { chain seen { type filter hook postrouting priority 200;
         oifname \"b.wg\" meta l4proto udp counter; oifname \"uplink\" meta l4proto udp counter; }; }'",
    );
    for (is_at_own_address, expected) in [(true, ["3", "1"]), (false, ["6", "2"])] {
        let peers = [TunnelRoute { is_at_own_address, ..peers(true).remove(0) }];
        routes.apply(TunnelStage::Require, Some(&peers)).await.unwrap();
        for port in [53, 8080, 8090, 8091] {
            UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"secret", ("192.0.2.2", port)).unwrap();
        }
        let listed = shell("nft list chain ip m seen");
        let counts: Vec<_> = listed.split("packets ").skip(1).filter_map(|rest| rest.split(' ').next()).collect();
        assert_eq!(counts, expected, "{listed}");
    }
    let state = routes.state.lock().await;
    assert!(!state.families[0].guard.as_ref().unwrap().0.repair().await.unwrap());
}

#[tokio::test]
async fn wireguard_ranges_are_unreachable_from_the_boot_until_the_node_has_routes() {
    let routes = isolated_node();
    shell("ip route add 10.96.7.0/24 dev uplink");
    let data = tempfile::tempdir().unwrap();
    let directory = data.path().join(key::DIRECTORY);
    let links = || ["10.244.2.2", "fd00:0:0:2::2", "10.96.0.10", "fd01::a", "10.96.7.1"].map(link_to);
    std::fs::create_dir(&directory).unwrap();
    key::save_ranges(&directory, &boot::ranges(&routes.options)).unwrap();
    for (stage, link) in [("prefer", "uplink"), ("require", "none")] {
        std::fs::write(directory.join("stage"), stage).unwrap();
        boot::block_ranges(data.path()).await.unwrap();
        assert_eq!(links(), [link, link, link, link, "uplink"]);
    }
    let found = crate::network::host_ranges::read("b").await.unwrap();
    assert!(!found.iter().any(|found| found.occupied.range.prefix() == 16), "{found:?}");

    routes.apply(TunnelStage::Require, None).await.unwrap();
    assert_eq!(links()[..2], ["b.wg"; 2]);
    assert!(!shell("ip route; ip -6 route").contains("unreachable"));
}
