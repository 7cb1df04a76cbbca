//! The edge process: DNS and Ingress without the node process, across a handover, and as seen by the leader's probe.
#![cfg(test)]

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

/// An A query for `web.default.svc.cluster.local`.
const QUERY: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x03web\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";
/// Rounds of the client that must succeed in each phase.
const ROUNDS: usize = 50;

/// One DNS lookup at the cluster's DNS address and one Ingress request, neither of them retried.
fn round(dns: IpAddr) -> Result<(), String> {
    let exchange = || -> std::io::Result<([u8; 512], String)> {
        let (socket, mut answer, mut page) = (UdpSocket::bind("0.0.0.0:0")?, [0; 512], String::new());
        socket.set_read_timeout(Some(PATIENCE / 4))?;
        socket.send_to(QUERY, (dns, 53))?;
        socket.recv(&mut answer)?;
        let mut stream = TcpStream::connect("127.0.0.1:80")?;
        stream.set_read_timeout(Some(PATIENCE / 4))?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n")?;
        stream.read_to_string(&mut page)?;
        Ok((answer, page))
    };
    let (answer, page) = exchange().map_err(|error| error.to_string())?;
    // Byte 7 is the number of records.
    same((answer[7], page.lines().next()), (1, Some("HTTP/1.1 200 OK")))
}

#[test]
fn dns_and_ingress_are_served_without_the_node_process_and_across_a_handover() {
    let segment = Segment::new();
    let mut node = Machine::found(&segment, "a", "embedded");
    node.serve("web");
    node.kubectl(&["expose", "pod", "web", "--port=8080"]);
    node.kubectl(&["create", "ingress", "web", "--rule=shop.test/*=web:8080"]);
    let dns = node.kubectl(&["get", "service", "kube-dns", "-n", "kube-system", "-o", "jsonpath={.spec.clusterIP}"]);
    let dns: IpAddr = dns.trim().parse().unwrap();
    wait_until("the name and the Ingress are served", PATIENCE, || node.inside(move || round(dns)));
    let (rounds, is_done) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let (count, stop) = (Arc::clone(&rounds), Arc::clone(&is_done));
    let load = move || {
        while !stop.load(Ordering::Relaxed) {
            round(dns).unwrap();
            count.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    let client = node.inside(|| std::thread::spawn(load));
    let keeps_serving = |phase: &str| {
        let goal = rounds.load(Ordering::Relaxed) + ROUNDS;
        wait_until(phase, PATIENCE, || {
            assert!(!client.is_finished(), "a request failed: {phase}");
            same(rounds.load(Ordering::Relaxed) >= goal, true)
        });
    };
    let first = node.edge_pid().unwrap();
    node.stop_node_process();
    keeps_serving("after SIGSTOP");
    node.kill_node_process();
    keeps_serving("after SIGKILL");
    node.up(&[]);
    wait_until("the adoption", PATIENCE, || same(node.whole_log().contains("adopted the running edge process"), true));
    node.wait_ready();
    node.terminate_node_process();
    keeps_serving("after SIGTERM");
    assert_eq!(node.edge_pid(), Some(first));
    node.up(&["--log=info,shoal::ingress=debug"]);
    let second =
        wait_until("a successor", PATIENCE, || node.edge_pid().filter(|pid| *pid != first).ok_or("none".into()));
    wait_until("the predecessor exits", PATIENCE, || {
        same(std::fs::read_link(format!("/proc/{first}/exe")).is_err(), true)
    });
    keeps_serving("after the handover");
    is_done.store(true, Ordering::Relaxed);
    client.join().unwrap();
    wait_until("the access log", PATIENCE, || same(node.whole_log().contains(r#"GET "shop.test" /"#), true));
    kill(second, Signal::SIGKILL).unwrap();
    wait_until("a restart", PATIENCE, || node.edge_pid().filter(|pid| *pid != second).ok_or("none".into()));
    wait_until("it serves again", PATIENCE, || node.inside(move || round(dns)));
    node.kill_node_process();
    shoal::actors::edge_process::stop(&node.data.join("run")).unwrap();
    assert!(node.inside(|| TcpStream::connect("127.0.0.1:80").is_err()) && node.edge_pid().is_none());
}

#[test]
fn the_probe_reaches_an_edge_process_by_direct_routes_and_through_the_tunnel() {
    // With a cloud provider, routes use VXLAN even on a shared link.
    for (provider, encryption) in [("none", "off"), ("external", "off"), ("none", "wireguard")] {
        let segment = Segment::new();
        let mut nodes = Machine::cluster(&segment, 2, |node| {
            node.set("SHOAL_NETWORK_CLOUD_PROVIDER", provider);
            node.set("SHOAL_NETWORK_ENCRYPTION", encryption);
        });
        let (mut away, mut leader) = (nodes.pop().unwrap(), nodes.pop().unwrap());
        let range: shoal::model::Cidr = leader.field("node/n1", ".spec.podCIDR").parse().unwrap();
        let probe = |from: &Machine, name: &'static str| {
            from.inside(move || {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                runtime.block_on(shoal::edge::dns::probe::is_serving(range.nth(1).unwrap(), name, 7))
            })
        };
        let has_route = || same(leader.run("ip", &["route", "show", &range.to_string()])?.trim().is_empty(), false);
        if encryption == "off" {
            wait_until("the route", PATIENCE, has_route);
        }
        wait_until("the probe is answered", PATIENCE, || same(probe(&leader, "n1"), true));
        away.kill_node_process();
        // After a restart, gossip knows nothing about the other node; its route must stay.
        leader.kill_node_process();
        leader.up(&[]);
        leader.wait_ready();
        wait_until("it is answered without the node process", PATIENCE, || same(probe(&leader, "n1"), true));
        assert!(!probe(&leader, "n0"), "the answer is that of another node");
        away.kill_9_if_it_runs();
        assert!(!probe(&leader, "n1"));
    }
}
