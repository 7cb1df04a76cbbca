//! Who can put a node out of its cluster, and who cannot.
#![cfg(test)]

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use shoal::actors::node::member_check::verdict::StandingResponse;
use shoal::mesh::identity::{Identity, Lifetimes, LiveIdentity, Revocations};
use shoal::mesh::join::{self, JoinDoor};
use shoal::mesh::quic::{Endpoint, PortLimits};
use shoal::model::NodeId;
use shoal::world::clock::{Clock as _, SystemClock};

use crate::mesh::harness::{Machine, PATIENCE, Segment, holds, same, wait_until};

/// Longer than a round of the standing exchange with its pause.
const ROUND: Duration = Duration::from_secs(5);

/// Waits until the node has stopped as a member, and checks what it says.
pub fn wait_out(machine: &Machine, cause: &str) {
    wait_until(&format!("{} is out", machine.name), PATIENCE, || {
        same(machine.whole_log().contains("waits for `shoal down --reset`"), true)
    });
    let status = machine.local(&["status", "--check"]).expect_err("it is not healthy");
    assert!(status.contains(cause) && status.contains("shoal down --reset"), "{status}");
    machine.nodes().expect_err("it serves no API");
}

pub fn stays_member(machines: &[&Machine]) {
    holds("no node is out", ROUND, || {
        same(machines.iter().find(|machine| machine.data.join("out.json").exists()).map(|machine| &machine.name), None)
    });
}

/// Founds a new cluster under the node's old CA.
pub fn found_again(machine: &mut Machine) {
    machine.kill_9();
    crate::disks::wipe(&machine.data.join("store"));
    fs::remove_file(machine.data.join("member.json")).unwrap();
    machine.up(&[]);
    machine.wait_ready();
}

fn three_voters(segment: &Segment, runtime: &str) -> [Machine; 3] {
    let a = Machine::found(segment, "a", "hollow");
    let token = a.token(&[]);
    let [b, c] = ["b", "c"].map(|name| Machine::joined(segment, name, runtime, &a, &token));
    wait_until("three vote", PATIENCE, || same(a.voters()?.len(), 3));
    [a, b, c]
}

fn succeeds(machine: &Machine, command: &[&str]) {
    wait_until(&command.join(" "), PATIENCE, || machine.try_shoal(command));
}

fn recover_cut_off(a: &Machine, others: [&Machine; 2]) {
    for other in others {
        a.cut_from(other);
    }
    wait_until("a recovery", PATIENCE, || a.local(&["recover", "--given-up", "b,c"]));
}

#[test]
fn removed_voters_that_were_cut_off_stop_on_contact() {
    let segment = Segment::new();
    let [a, mut b, mut c] = three_voters(&segment, "embedded");
    b.serve("web");
    let url = format!("http://{}:8080/", b.field("pod/web", ".status.podIP"));
    let pool = format!("{}-{}", segment.address(240), segment.address(249));
    succeeds(&a, &["config", "set", "network.load_balancer_pools", &pool]);
    a.kubectl(&["expose", "pod", "web", "--port=8080", "--type=LoadBalancer"]);
    let balancer = wait_until("the Service has an address of the pool", PATIENCE, || {
        let ip = b.try_kubectl(&["get", "service/web", "-o=jsonpath={.status.loadBalancer.ingress[0].ip}"])?;
        same((240..=249).any(|host| segment.address(host).to_string() == ip), true).map(|()| ip)
    });
    recover_cut_off(&a, [&b, &c]);
    for machine in [&mut b, &mut c] {
        succeeds(&a, &["leave", &machine.name, "--force"]);
        machine.kill_node_process();
    }
    // A holder of the CA key issues itself a certificate that is newer than its revocation.
    fs::remove_file(c.data.join("pki/node.pem")).unwrap();
    b.up(&[]);
    c.up(&[]);
    let address = segment.address(200).to_string();
    succeeds(&b, &["config", "set", "api.address", &address]);
    let is_held = |ip: &str| [&b, &c].iter().any(|machine| machine.run("ip", &["address"]).unwrap().contains(ip));
    let held = || [is_held(&address), is_held(&balancer)];
    wait_until("the old side holds both addresses", PATIENCE, || same(held(), [true; 2]));
    b.curl(&[&url]).unwrap();

    [&a, &b, &c].into_iter().for_each(Machine::heal);
    wait_out(&b, "was removed");
    wait_out(&c, "was removed");
    assert_eq!(held(), [false; 2]);
    assert!(b.edge_pid().is_none());
    assert!(b.whole_log().contains("stopping 1 pod"));
    assert_eq!(a.nodes().unwrap(), ["a"]);
}

#[test]
fn given_up_voters_cannot_remove_the_nodes_of_the_recovered_cluster() {
    let segment = Segment::new();
    let [mut a, b, c] = three_voters(&segment, "hollow");
    let mut worker = Machine::worker(&segment, "w", "hollow", &a);
    worker.cut_from(&b);
    worker.cut_from(&c);
    recover_cut_off(&a, [&b, &c]);
    worker.wait_caught_up(&a);
    succeeds(&b, &["leave", "a", "--force"]);
    succeeds(&b, &["leave", "w", "--force"]);
    stays_member(&[&a, &worker]);

    // The worker hears only the old side.
    a.kill_9();
    worker.kill_9();
    [&a, &b, &c, &worker].into_iter().for_each(Machine::heal);
    worker.up(&[]);
    stays_member(&[&worker]);
    a.up(&[]);
    a.wait_ready();
    stays_member(&[&a, &worker]);
    succeeds(&a, &["leave", "w", "--force"]);
    wait_out(&worker, "reported by a");
}

#[test]
fn one_of_three_voters_that_founds_a_new_cluster_is_left_alone() {
    let segment = Segment::new();
    let [mut a, b, mut c] = three_voters(&segment, "hollow");
    found_again(&mut a);
    // Not even while the old cluster has no quorum.
    c.kill_9();
    stays_member(&[&a, &b]);
    c.up(&[]);
    succeeds(&b, &["leave", "a", "--force"]);
    stays_member(&[&a, &b, &c]);
    a.sees(&[("a", "alive")]).unwrap();
}

/// Tells every node that it was removed, and counts the requests.
#[derive(Default)]
struct ReportsRemoval(AtomicUsize);

#[async_trait::async_trait]
impl JoinDoor for ReportsRemoval {
    async fn join(&self, _: SocketAddr, _: Bytes) -> Bytes {
        self.0.fetch_add(1, Ordering::Relaxed);
        let response =
            StandingResponse { revision: u64::MAX, has_quorum: true, is_removed: true, ..Default::default() };
        join::encode(&response).unwrap().into()
    }
}

#[test]
fn neither_a_worker_nor_a_stranger_can_report_a_removal() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    let mut worker = Machine::worker(&segment, "w", "hollow", &a);
    wait_until("the worker is a contact", PATIENCE, || {
        same(fs::read_to_string(a.data.join("contacts.json")).unwrap_or_default().contains(&worker.at()), true)
    });
    worker.kill_9();
    let name = NodeId("w".into());
    let now = SystemClock.now();
    let member = Identity::load(&worker.data.join("pki"), &name, &Lifetimes::default(), now).unwrap().unwrap();
    let stranger = Identity::found(&segment.dir().join("stranger"), &name, &Lifetimes::default(), now).unwrap();
    for (identity, is_member) in [(member, true), (stranger, false)] {
        // Mesh handshakes get the TLS alert `certificate_revoked`.
        let mut revoked = Revocations::default();
        revoked.revoke(&NodeId("a".into()), now).unwrap();
        let live = LiveIdentity::new(&identity, revoked, Arc::new(SystemClock)).unwrap();
        let at = SocketAddr::from((worker.ip, 6443));
        let requests = worker.inside(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(report_removals(at, live, if is_member { PATIENCE } else { ROUND }))
        });
        assert_eq!(requests >= 2, is_member, "{requests} requests");
        assert!(!a.data.join("out.json").exists());
    }
    a.kubectl(&["create", "configmap", "after"]);
}

/// Responds until the second request, which shows that the first was judged. Returns the number of requests.
async fn report_removals(at: SocketAddr, live: LiveIdentity, limit: Duration) -> usize {
    let endpoint = Endpoint::bind(at, Arc::new(live), PortLimits::default()).unwrap();
    let counter = Arc::new(ReportsRemoval::default());
    let door: Arc<dyn JoinDoor> = counter.clone();
    endpoint.fabric().serve_standing(&door);
    let asked_twice = async {
        while counter.0.load(Ordering::Relaxed) < 2 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        () = endpoint.run(door) => {}
        _ = tokio::time::timeout(limit, asked_twice) => {}
    }
    counter.0.load(Ordering::Relaxed)
}
