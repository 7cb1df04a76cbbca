//! Faults of an encrypted cluster: each heals or is reported, and none leads to plain text.

use std::fs;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::Instant;

use super::capture::Capture;
use super::member::{Member, WIREGUARD_PORT, block, flows_between, phase, unblock};
use super::traffic::{Flow, keep_sending, wait_all_open};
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
    // These come first: without the guard, the test's own sockets between node addresses would send plain text.
    let capture = Capture::start(&segment, &outside);
    reboot(&mut b, &a);
    flush_ruleset(&c, &a);
    capture.assert_encrypted();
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

/// Without a node process, `shoal down` removes the pods, links and rules as a power cut does.
fn reboot(member: &mut Member, voter: &Member) {
    phase("a reboot without a quorum");
    voter.pod_to_pod(member).wait_open();
    let sender = keep_sending(voter.flows_to_pod(member));
    let from_host = Flow::tcp("rebooted-host", &member.host.namespace, member.pod_to_pod(voter).to).over_udp();
    let machine = &mut member.machine;
    machine.kill_9();
    machine.local(&["down", "--config", machine.data.with_file_name("test.toml").to_str().unwrap()]).unwrap();
    list_guard(machine).unwrap_err();
    machine.cut_from(&voter.machine);
    machine.up(&[]);
    wait_until("the bridge exists", PATIENCE, || machine.run("ip", &["link", "show", machine.bridge()]));
    list_guard(machine).unwrap();
    from_host.wait_closed();
    machine.heal();
    voter.machine.heal();
    machine.wait_ready();
    from_host.wait_open();
    sender.finish();
    member.pod = member.start_backend("rebooted".into(), false);
}

fn flush_ruleset(member: &Member, peer: &Member) {
    phase("a flushed nftables ruleset");
    let flows = [member.flows_to_pod(peer), peer.flows_to_pod(member)].concat();
    wait_all_open(&flows);
    member.machine.stop_node_process();
    member.machine.run("nft", &["flush", "ruleset"]).unwrap();
    wait_all_open(&flows);
    member.machine.go_on();
    wait_until("the guard is restored", PATIENCE, || list_guard(&member.machine));
}

fn list_guard(machine: &Machine) -> Result<String, String> {
    machine.run("sh", &["-c", "nft list tables | grep wireguard"])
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
