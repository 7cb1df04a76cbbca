//! Address ranges that overlap the hosts' networks, and the network checks of `shoal doctor`.

use std::net::{IpAddr, TcpListener, TcpStream};
use std::process::Stdio;

use super::harness::process::{ip, nft};
use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

/// Runs `ip` on a machine.
fn configure(machine: &Machine, command: &str) {
    ip(&format!("-n {} {command}", machine.namespace()));
}

#[test]
fn founder_avoids_the_hosts_networks_and_joiners_that_overlap_are_refused() {
    let segment = Segment::new();
    let mut founder = Machine::new(&segment, "n0", "embedded");
    configure(&founder, "address add 10.99.0.11/24 dev eth0");
    for destination in ["10.244.7.0/24", "10.0.0.0/8", "0.0.0.0/1"] {
        configure(&founder, &format!("route add {destination} via {}", segment.address(1)));
    }
    let refusal = founder.refused(&["--set=network.service_cidr=10.96.0.0/12"], PATIENCE);
    assert!(
        refusal.contains("network.service_cidr 10.96.0.0/12 overlaps the address 10.99.0.11/24 on eth0"),
        "{refusal}"
    );
    assert!(crate::disks::is_unused(&founder.data));
    founder.up(&[]);
    founder.wait_usable();
    assert_eq!(founder.field("service/kubernetes", ".spec.clusterIP"), "10.112.0.1");

    let (mut joiner, token) = (Machine::new(&segment, "n1", "embedded"), founder.token(&["--uses", "1"]));
    let route = format!("10.245.200.0/24 via {}", segment.address(1));
    configure(&joiner, &format!("route add {route}"));
    let refusal = joiner.refused(&["--join", &founder.at(), "--token", &token], PATIENCE);
    assert!(refusal.contains("network.cluster_cidr 10.245.0.0/16 overlaps the route to 10.245.200.0/24"), "{refusal}");
    assert_eq!(founder.nodes().unwrap(), ["n0"]);
    configure(&joiner, &format!("route del {route}"));
    joiner.join(&founder, &token);
    joiner.wait_ready();
    assert_eq!(founder.field("node/n1", ".spec.podCIDR"), "10.245.1.0/24");

    // The bridge, the routes and the rules of the first start are still there.
    joiner.terminate_node_process();
    joiner.up(&[]);
    joiner.wait_ready();
    assert!(!joiner.whole_log().contains("An existing cluster"), "{}", joiner.log());
    let report = wait_until("doctor passes", PATIENCE, || joiner.local(&["doctor"]));
    assert!(report.contains("pods 10.245.0.0/16, Services 10.112.0.0/16"), "{report}");
}

#[test]
fn existing_cluster_that_overlaps_the_lan_warns_and_leaves_it_reachable() {
    let segment = Segment::new();
    let mut node = Machine::found(&segment, "n0", "embedded");
    let neighbour = Machine::new(&segment, "neighbour", "hollow");
    configure(&node, "address add 10.99.0.11/24 dev eth0");
    configure(&neighbour, "address add 10.99.0.12/24 dev eth0");
    node.terminate_node_process();
    node.up(&[]);
    node.wait_usable();
    let overlap = "network.service_cidr 10.96.0.0/12 overlaps the address 10.99.0.11/24";
    assert!(node.whole_log().contains(overlap), "{}", node.log());
    let report = node.local(&["doctor"]).unwrap_or_else(|report| report);
    assert!(report.lines().any(|line| line.starts_with("limited") && line.contains(overlap)), "{report}");

    node.serve("web");
    node.kubectl(&["expose", "pod", "web", "--port=8080", "--external-ip=10.99.0.11"]);
    wait_until("the Service works", PATIENCE, || neighbour.curl(&["http://10.99.0.11:8080/"]));
    let own = node.inside(|| TcpListener::bind("0.0.0.0:8080")).unwrap();
    let _client = neighbour.inside(|| TcpStream::connect("10.99.0.11:8080")).unwrap();
    own.set_nonblocking(true).unwrap();
    let (_, from) = wait_until("the host keeps its port", PATIENCE, || own.accept().map_err(|error| error.to_string()));
    assert_eq!(from.ip(), IpAddr::from([10, 99, 0, 12]));

    let _server = neighbour.inside(|| TcpListener::bind("10.99.0.12:81")).unwrap();
    node.inside(|| TcpStream::connect("10.99.0.12:81")).unwrap();
    let unused = node.inside(|| TcpStream::connect("10.100.0.12:81")).unwrap_err();
    assert_eq!(unused.kind(), std::io::ErrorKind::ConnectionRefused);
}

#[test]
fn doctor_names_the_rule_that_blocks_pods_and_leaves_nothing_behind() {
    let segment = Segment::new();
    let nodes = Machine::cluster(&segment, 2, |_| {});
    let node = &nodes[0];
    nodes[1].serve("web");
    wait_until("doctor passes", PATIENCE, || {
        let report = node.local(&["doctor"])?;
        let passed = |check: &&str| report.lines().any(|line| line.starts_with("ok") && line.contains(check));
        same(["pod to DNS", "pod to API", "pods of node n1", "pod MTU"].iter().all(passed), true).map_err(|_| report)
    });

    nft(
        &node.namespace(),
        "table inet wall {\n chain inbound { type filter hook input priority 5; udp dport 53 reject; }\n \
         chain through { type filter hook forward priority 5; tcp dport 1-1023 drop; }\n}\n",
    );
    let report = node.local(&["doctor"]).unwrap_err();
    for (check, blocker) in [
        ("pod to DNS", "the rule `udp dport 53 reject` in chain inbound of nftables table inet wall"),
        ("pod to node", "the rule `tcp dport 1-1023 drop` in chain through of nftables table inet wall"),
    ] {
        assert!(report.lines().any(|line| line.contains(check) && line.contains(blocker)), "{check}: {report}");
    }

    let has_test_namespace = || node.run("ip", &["-br", "link", "show", "type", "veth"]).unwrap().contains("veth");
    assert!(!has_test_namespace());
    let mut command = node.command(env!("CARGO_BIN_EXE_shoal"));
    let mut doctor = command.args(["doctor", "--data"]).arg(&node.data).stdout(Stdio::null()).spawn().unwrap();
    wait_until("the test starts", PATIENCE, || same(has_test_namespace(), true));
    doctor.kill().unwrap();
    doctor.wait().unwrap();
    nft(&node.namespace(), "delete table inet wall\n");
    wait_until("the namespace is removed", PATIENCE, || same(has_test_namespace(), false));
    assert!(!node.run("nft", &["list", "chains"]).unwrap().contains("doctor"));
}
