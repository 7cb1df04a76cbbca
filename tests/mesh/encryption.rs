//! Encrypted pod traffic with real packets. The nodes use the kernel's WireGuard if it has one, or else `wireguard-go`.

pub(super) mod capture;
mod faults;
mod member;
mod nat;
pub(super) mod traffic;

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use self::capture::Capture;
use self::member::{Member, WIREGUARD_PORT, block, flows_between, phase};
use self::traffic::{Connections, Flow, PORT, in_namespace, keep_sending, wait_all_open};
use super::harness::process::{ip, nft, pin};
use super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use crate::margin::scaled;

/// Drops the pod addresses of the third machine, as a cloud does, so that its plain traffic needs VXLAN.
const CLOUD: &str = "table bridge cloud {
  chain check {
    type filter hook forward priority 0;
    iifname port3 ip saddr 10.244.0.0/16 drop
    oifname port3 ip saddr 10.244.0.0/16 drop
  }
}
";

#[test]
fn capture_finds_markers_only_with_encryption_off() {
    let segment = Segment::new();
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(|name| Member::new(&segment, name));
    let outside = Machine::new(&segment, "outside", "hollow");
    [&a.machine, &b.machine, &c.machine, &outside].into_iter().for_each(Machine::add_ipv6);
    // Without a gateway, packets on the default route would never reach the link.
    ip(&format!("-n {} address add fd77::1/64 dev bridge nodad", segment.namespace()));
    a.machine.set("SHOAL_NETWORK_CLUSTER_CIDR", "10.244.0.0/16,fd00:244::/56");
    a.machine.set("SHOAL_NETWORK_SERVICE_CIDR", "10.96.0.0/16,fd00:96::/112");

    phase("joins, with traffic to the pods of nodes that are not known yet");
    let capture = Capture::start(&segment, &outside);
    a.found("wireguard");
    let sender = keep_sending(flows_to_future_pods(&a));
    b.join(&a);
    c.join(&a);
    let flows = flows_between(&[&a, &b, &c], &outside);
    wait_all_open(&flows);
    sender.finish();
    capture.assert_encrypted();

    phase("restarts");
    let capture = Capture::start(&segment, &outside);
    let sender = keep_sending(flows.clone());
    let connections = Connections::open(&flows);
    b.machine.kill_node_process();
    b.start_again();
    a.machine.terminate_node_process();
    a.start_again();
    wait_all_open(&flows);
    capture.assert_encrypted();

    phase("key rotation");
    let capture = Capture::start(&segment, &outside);
    rotate_keys([&a, &b, &c]);
    wait_all_open(&flows);
    connections.assert_unbroken();
    sender.finish();
    capture.assert_encrypted();

    phase("plain packets from another host");
    let plain = plain_senders(&outside, &a);
    for (socket, inbox) in &plain {
        assert!(!is_delivered(socket, inbox), "a pod received a plain packet from {socket:?}");
    }

    phase("the same traffic with encryption off");
    a.set_encryption("off").unwrap();
    let capture = Capture::start(&segment, &outside);
    wait_all_open(&flows);
    capture.assert_plain(&flows);
    a.machine.shoal(&["config", "set", "network.routed_from", &format!("{},{}", outside.ip, outside.ipv6())]);
    for (socket, inbox) in &plain {
        wait_until(&format!("a plain packet from {socket:?}"), PATIENCE, || same(is_delivered(socket, inbox), true));
    }
}

#[test]
fn switch_keeps_connections_and_refuses_nodes_that_cannot_encrypt() {
    let segment = Segment::new();
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(|name| Member::new(&segment, name));
    let mut outside = Machine::new(&segment, "outside", "embedded");
    nft(segment.namespace(), CLOUD);
    c.machine.set("SHOAL_CONTROL_ELIGIBLE", "false");

    phase("a plain cluster with direct routes and VXLAN");
    a.found("off");
    b.join(&a);
    c.join(&a);
    let flows = flows_between(&[&a, &b, &c], &outside);
    wait_all_open(&flows);
    let opened_plain = Connections::open(&flows);

    phase("the change is refused");
    let occupant = occupy_port(&c.machine);
    let refusal = a.set_encryption("wireguard").unwrap_err();
    assert!(refusal.contains("node c cannot encrypt") && refusal.contains("network.wireguard_port"), "{refusal}");
    assert_eq!(a.machine.shoal(&["config", "get", "network.encryption"]).trim(), "off");
    drop(occupant);

    phase("on");
    let printed = a.set_encryption("wireguard").unwrap();
    assert!(printed.contains("pod traffic is encrypted on all nodes"), "{printed}");
    wait_direct(&[&a, &b, &c]);
    let capture = Capture::start(&segment, &outside);
    wait_all_open(&flows);
    let opened_encrypted = Connections::open(&flows);

    phase("a join is refused");
    let (cure, _occupant) = if a.is_userspace() {
        outside.set("PATH", &path_without_wireguard(segment.dir()));
        ("wireguard-go", None)
    } else {
        ("network.wireguard_port", Some(occupy_port(&outside)))
    };
    let refusal = outside.refused(&["--join", &a.machine.at(), "--token", &a.machine.token(&[])], scaled(PATIENCE));
    assert!(refusal.contains("the cluster encrypts pod traffic") && refusal.contains(cure), "{refusal}");
    assert_eq!(a.machine.nodes().unwrap(), ["a", "b", "c"]);
    let opened_plain = opened_plain.check_all();
    capture.assert_encrypted();

    phase("off");
    let printed = a.set_encryption("off").unwrap();
    assert!(printed.contains("encryption is off on all nodes"), "{printed}");
    for member in [&a, &b, &c] {
        wait_until("the device and the routing rules are removed", PATIENCE, || {
            same(member.machine.run("ip", &["link"])?.contains(&member.device()), false)?;
            same(member.machine.run("ip", &["rule"])?, outside.run("ip", &["rule"])?)
        });
    }
    wait_all_open(&flows);
    opened_plain.assert_unbroken();
    opened_encrypted.assert_unbroken();
}

/// A pair with a late handshake starts on a relay, where a host's earlier connection to a node port stays plain.
fn wait_direct(members: &[&Member]) {
    for member in members {
        for peer in members.iter().filter(|peer| peer.machine.name != member.machine.name) {
            wait_until("the device shows the handshake", PATIENCE, || {
                same(member.wait_path(peer, "direct").get("lastHandshake").is_some_and(serde_json::Value::is_u64), true)
            });
        }
    }
}

#[test]
fn ipv6_only_pods_use_direct_and_relayed_paths() {
    let segment = Segment::new();
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(|name| Member::new(&segment, name));
    let outside = Machine::new(&segment, "outside", "hollow");
    outside.add_ipv6();
    ip(&format!("-n {} address add fd77::1/64 dev bridge nodad", segment.namespace()));
    for member in [&mut a, &mut b, &mut c] {
        member.machine.add_ipv6();
        member.machine.set("SHOAL_LISTEN", "[::]:6443");
    }
    a.machine.set("SHOAL_NETWORK_CLUSTER_CIDR", "fd00:244::/56");
    a.machine.set("SHOAL_NETWORK_SERVICE_CIDR", "fd00:96::/112");
    block(&b.machine.namespace(), &format!("ether saddr {} udp dport {WIREGUARD_PORT}", c.machine.mac()));
    a.found("wireguard");
    b.join(&a);
    c.join(&a);
    b.wait_path(&a, "direct");
    b.wait_path(&c, "relayed");
    let capture = Capture::start(&segment, &outside);
    wait_all_open(&flows_between(&[&a, &b, &c], &outside));
    capture.assert_encrypted();
}

/// Flows to the first pods of the next two nodes, and to a range that no node will have.
fn flows_to_future_pods(from: &Member) -> Vec<Flow> {
    let mut flows = Vec::new();
    for node in [1, 2, 99] {
        for address in [format!("10.244.{node}.2"), format!("fd00:244:0:{node}::2")] {
            let to = SocketAddr::new(address.parse().unwrap(), PORT);
            flows.push(Flow::tcp(&format!("pod-to-range-{node}"), &from.pod.namespace, to).over_udp());
            flows.push(Flow::tcp(&format!("host-to-range-{node}"), &from.host.namespace, to).over_udp());
        }
    }
    flows
}

fn rotate_keys(members: [&Member; 3]) {
    let old_keys = members.map(Member::public_key);
    let set_period = |period: &str| {
        let command = ["config", "set", "network.key_rotation", period];
        wait_until("the period is set", PATIENCE, || members[0].machine.try_shoal(&command));
    };
    set_period(&format!("{}s", scaled(Duration::from_secs(10)).as_secs()));
    for (member, old) in members.iter().zip(&old_keys) {
        wait_until("a new key", PATIENCE, || same(member.public_key() == *old, false));
    }
    set_period("720h");
    for member in members {
        old_keys.iter().for_each(|key| member.wait_key_removed(key));
    }
}

/// Sockets of `outside`, with its own addresses and with some of the second node's pod range, each with one in the pod.
fn plain_senders(outside: &Machine, to: &Member) -> Vec<(UdpSocket, UdpSocket)> {
    let namespace = outside.namespace();
    let sources = [("10.244.1.99", outside.ip.to_string()), ("fd00:244:0:1::99", outside.ipv6())];
    let mut pairs = Vec::new();
    for (family, (pod_source, own)) in sources.into_iter().enumerate() {
        let pod = to.pod.addresses[family];
        ip(&format!("-n {namespace} address add {pod_source} dev lo {}", if pod.is_ipv6() { "nodad" } else { "" }));
        ip(&format!("-n {namespace} route add {pod} via {}", to.host.addresses[family]));
        for source in [pod_source, own.as_str()] {
            let socket = in_namespace(&pin(&namespace), || UdpSocket::bind((source, 0))).unwrap();
            pairs.push((socket, in_namespace(&to.pod.namespace, || UdpSocket::bind((pod, 0))).unwrap()));
        }
    }
    pairs
}

fn is_delivered(socket: &UdpSocket, inbox: &UdpSocket) -> bool {
    inbox.set_read_timeout(Some(scaled(Duration::from_millis(300)))).unwrap();
    socket.send_to(b"plain", inbox.local_addr().unwrap()).unwrap();
    inbox.recv(&mut [0; 8]).is_ok()
}

fn occupy_port(machine: &Machine) -> UdpSocket {
    machine.inside(|| UdpSocket::bind(("0.0.0.0", WIREGUARD_PORT))).unwrap()
}

/// Creates a directory with links to all other programs in `PATH`.
pub(super) fn path_without_wireguard(parent: &Path) -> String {
    let directory = parent.join("bin");
    std::fs::create_dir(&directory).unwrap();
    let path = std::env::var("PATH").unwrap();
    for program in path.split(':').flat_map(std::fs::read_dir).flatten().flatten() {
        if !program.file_name().to_string_lossy().starts_with("wireguard") {
            // The first program of a name wins, as in a search.
            let _ = std::os::unix::fs::symlink(program.path(), directory.join(program.file_name()));
        }
    }
    directory.display().to_string()
}
