//! Faults of an encrypted cluster: each heals or is reported, and none leads to plain text.

use std::fs;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::Instant;

use super::capture::Capture;
use super::member::{Member, WIREGUARD_PORT, block, flows_between, phase, unblock};
use super::traffic::{keep_sending, wait_all_open};
use crate::margin::time_limit;
use crate::mesh::harness::{Machine, PATIENCE, Segment, wait_until};

#[test]
fn faults_heal_without_plain_text() {
    let segment = Segment::new();
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(|name| Member::new(&segment, name));
    let outside = Machine::new(&segment, "outside", "hollow");
    phase("a voter and two workers");
    a.found("wireguard");
    for worker in [&mut b, &mut c] {
        worker.machine.set("SHOAL_CONTROL_ELIGIBLE", "false");
        worker.join(&a);
    }
    let flows = flows_between(&[&a, &b, &c], &outside);
    wait_all_open(&flows);
    let sender = keep_sending(flows.clone());
    let survive = |name: &str, fault: &mut dyn FnMut()| {
        phase(name);
        let capture = Capture::start(&segment, &outside);
        fault();
        wait_all_open(&flows);
        capture.assert_encrypted();
    };

    survive("a deleted device", &mut || delete_device(&b));
    if b.is_userspace() {
        let pid = fs::read_to_string(b.machine.data.join("run/wg.pid")).unwrap();
        let pid = Pid::from_raw(pid.trim().parse().unwrap());
        survive("a killed wireguard-go", &mut || kill(pid, Signal::SIGKILL).unwrap());
    }
    survive("a lost key", &mut || lose_key(&mut c, &a));
    survive("rejected handshakes after a restart", &mut || restart_with_rejected_handshakes(&mut b, &a));
    survive("a blocked port", &mut || block_port(&c, &a));
    survive("no node process", &mut || {
        for member in [&mut a, &mut b, &mut c] {
            member.machine.kill_node_process();
        }
    });
    survive("a worker that starts without a quorum", &mut || {
        b.machine.up(&[]);
        // Long enough for several rounds, none of which may remove a peer.
        std::thread::sleep(crate::margin::scaled(Duration::from_secs(3)));
    });
    sender.finish();

    phase("a removed node");
    b.machine.kill_node_process();
    a.start_again();
    remove_node(&c, &a, &mut b);
}

fn delete_device(member: &Member) {
    member.machine.run("ip", &["link", "delete", &member.device()]).unwrap();
}

fn lose_key(member: &mut Member, peer: &Member) {
    let old = member.public_key();
    member.machine.kill_node_process();
    delete_device(member);
    fs::remove_file(member.machine.data.join("wireguard/key")).unwrap();
    // Only the kernel's rules prevent plain text now.
    member.pod_to_pod(peer).wait_closed();
    member.start_again();
    peer.wait_key_removed(&old);
}

/// After a node's clock went back, a peer rejects its handshakes until the peer's entry is created again. Namespaces
/// share the clock, so a preshared key on one side produces that state here.
fn restart_with_rejected_handshakes(member: &mut Member, peer: &Member) {
    let key = member.public_key();
    member.machine.kill_node_process();
    delete_device(member);
    let script = "wg genpsk | wg set $0 peer $1 preshared-key /dev/stdin";
    peer.machine.run("sh", &["-c", script, &peer.device(), &key]).unwrap();
    member.start_again();
    member.pod_to_pod(peer).wait_open();
    assert_eq!(member.public_key(), key);
}

fn block_port(member: &Member, voter: &Member) {
    block(&member.machine.namespace(), &format!("udp dport {WIREGUARD_PORT}"));
    voter.wait_path(member, "down");
    wait_until("the status names the port", PATIENCE, || {
        let status = voter.machine.try_shoal(&["status"]).unwrap_or_else(|printed| printed);
        let is_named = status.contains("has no WireGuard path to") && status.contains(&WIREGUARD_PORT.to_string());
        if is_named { Ok(()) } else { Err(status) }
    });
    voter.pod_to_pod(member).wait_closed();
    unblock(&member.machine.namespace());
    voter.wait_path(member, "direct");
}

/// The process of `removed` does not run, so its device keeps the key and the peers.
fn remove_node(removed: &Member, voter: &Member, stopped: &mut Member) {
    let key = removed.public_key();
    removed.pod_to_pod(voter).wait_open();
    let leave = ["leave", removed.machine.name.as_str(), "--force"];
    wait_until("the node is removed", PATIENCE, || voter.machine.try_shoal(&leave));
    let start = Instant::now();
    voter.wait_key_removed(&key);
    time_limit("removal of the key", start.elapsed(), Duration::from_secs(5));
    removed.pod_to_pod(voter).wait_closed();

    assert!(stopped.wg("peers").unwrap().contains(&key));
    stopped.start_again();
    stopped.wait_key_removed(&key);
    removed.pod_to_pod(stopped).wait_closed();
    stopped.pod_to_pod(voter).wait_open();
}
