//! Anti-spoofing: a pod sends only from its own IP and MAC addresses. Each test has a network namespace of its own.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use shoal::runtime::network::PodAttachment;
use shoal::runtime::network::bridge::BridgeNetwork;
use shoal::runtime::{PodAddresses, PodNetwork as _};

use super::machine::on_a_new_machine;
use super::{Fixture, at, inside, netns, output, pod};

/// A UDP socket in a namespace.
pub struct Inbox(UdpSocket);

impl Inbox {
    pub fn open(namespace: &Path, port: u16) -> Self {
        let socket = inside(namespace, move || UdpSocket::bind(("::", port))).join().unwrap().unwrap();
        // All namespaces are on this host, so a packet that is not dropped arrives at once.
        socket.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
        Self(socket)
    }

    fn port(&self) -> u16 {
        self.0.local_addr().unwrap().port()
    }

    /// The source of the next datagram.
    pub fn sender(&self) -> Option<IpAddr> {
        self.0.recv_from(&mut [0; 8]).ok().map(|(_, from)| from.ip().to_canonical())
    }
}

pub fn send_from(namespace: &Path, source: IpAddr, target: SocketAddr) {
    inside(namespace, move || UdpSocket::bind((source, 0))?.send_to(b"x", target)).join().unwrap().unwrap();
}

fn ip(pod: &PodAddresses, command: &str) -> String {
    let command = command.to_owned();
    inside(&netns(pod), move || output("ip", &command.split(' ').collect::<Vec<_>>())).join().unwrap()
}

/// Whether a datagram that `from` sends with the address `source` reaches `to`.
fn arrives(from: &PodAddresses, source: IpAddr, to: &PodAddresses) -> bool {
    let target = *to.ips.iter().find(|ip| ip.is_ipv4() == source.is_ipv4()).unwrap();
    // The previous port may still be bound: a child process of another test has a copy of each socket until it calls exec.
    let (inbox, is_own) = (Inbox::open(&netns(to), 0), from.ips.contains(&source));
    if !is_own {
        // Without `nodad`, an IPv6 address cannot be bound until a kernel worker has checked it, even on loopback.
        ip(from, &format!("address add {source} dev lo{}", if source.is_ipv6() { " nodad" } else { "" }));
    }
    send_from(&netns(from), source, at(target, inbox.port()));
    let sender = inbox.sender();
    if !is_own {
        ip(from, &format!("address del {source}/{} dev lo", if source.is_ipv4() { 32 } else { 128 }));
    }
    sender == Some(source)
}

fn dual_stack(name: &str) -> Fixture {
    let mut fixture = Fixture::new(name, 40);
    fixture.options.pod_cidr = "10.213.40.0/24,fd00:213:0:40::/64".parse().unwrap();
    fixture.options.cluster_cidr = "10.213.0.0/16,fd00:213::/48".parse().unwrap();
    fixture
}

fn attach_in(fixture: &Fixture, network: &BridgeNetwork, namespace: &str, uid: &str) -> PodAddresses {
    let pod = PodAttachment { namespace: namespace.into(), ..pod(uid, &[]) };
    fixture.runtime.block_on(network.attach(&pod)).unwrap()
}

#[test]
fn pod_cannot_send_from_another_address_even_after_a_flush() {
    on_a_new_machine(|| {
        let fixture = dual_stack("sa");
        let network = fixture.start();
        let [sender, friend, target] = ["sender", "friend", "target"].map(|uid| fixture.attach(&network, uid, &[]));
        let check = |is_filtered: bool| {
            for (own, foreign) in sender.ips.iter().zip(&friend.ips) {
                assert!(arrives(&sender, *own, &target), "{own}");
                assert_eq!(arrives(&sender, *foreign, &target), !is_filtered, "{foreign}");
            }
        };
        check(true);
        output("nft", &["flush ruleset"]);
        check(false);
        fixture.runtime.block_on(network.repair_rules()).unwrap();
        check(true);
        let rules = || output("nft", &["-a", "list table bridge shoal-test-sa"]);
        let before = rules();
        output("nft", &["add table ip other"]);
        fixture.runtime.block_on(network.repair_rules()).unwrap();
        assert_eq!(rules(), before, "an intact table is not rewritten");
        ip(&sender, "link set eth0 address 02:00:00:00:00:77");
        assert!(sender.ips.iter().all(|own| !arrives(&sender, *own, &target)), "from another MAC");
        fixture.runtime.block_on(network.detach("sender")).unwrap();
        assert!(!rules().contains(&sender.ips[0].to_string()));
        fixture.runtime.block_on(BridgeNetwork::destroy(&fixture.options)).unwrap();
        assert_eq!(output("nft", &["list tables"]), "table ip other\n");
    });
}

#[test]
fn pod_cannot_answer_arp_or_ndp_for_another_address() {
    on_a_new_machine(|| {
        let fixture = dual_stack("sb");
        let network = fixture.start();
        let claimant = fixture.attach(&network, "claimant", &[]);
        let unused: [IpAddr; 2] = ["10.213.40.99", "fd00:213:0:40::99"].map(|address| address.parse().unwrap());
        ip(&claimant, "address add 10.213.40.99/32 dev eth0");
        // A proxy advertises the address from the pod's own link-local address, so only the target is foreign.
        inside(&netns(&claimant), || {
            for (name, value) in
                [("conf/all/forwarding", "1"), ("conf/eth0/proxy_ndp", "1"), ("neigh/eth0/proxy_delay", "0")]
            {
                std::fs::write(Path::new("/proc/sys/net/ipv6").join(name), value).unwrap();
            }
        })
        .join()
        .unwrap();
        ip(&claimant, "-6 neighbour add proxy fd00:213:0:40::99 dev eth0");
        let resolves = |address: IpAddr| {
            output("ip", &["neighbour", "flush", "dev", "shtestsb"]);
            UdpSocket::bind("[::]:0").unwrap().send_to(b"x", at(address, 9)).unwrap();
            std::thread::sleep(Duration::from_millis(200));
            output("ip", &["neighbour", "show", &address.to_string()]).contains("lladdr")
        };
        let eventually = |address: IpAddr| (0..25).any(|_| resolves(address));
        assert!(claimant.ips.iter().all(|own| eventually(*own)));
        assert_eq!(unused.map(resolves), [false; 2]);
        output("nft", &["delete table bridge shoal-test-sb"]);
        assert_eq!(unused.map(eventually), [true; 2], "the test itself works");
    });
}

#[test]
fn adopted_pod_keeps_its_mac_and_exempt_namespaces_are_not_filtered() {
    on_a_new_machine(|| {
        let mut fixture = Fixture::new("sc", 41);
        let network = fixture.start();
        let (router, plain) = (attach_in(&fixture, &network, "vpn", "router"), fixture.attach(&network, "plain", &[]));
        let target = fixture.attach(&network, "target", &[]);
        // As an older release leaves them: any MAC, and a record with neither MAC nor namespace.
        ip(&plain, "link set eth0 address 02:00:00:00:00:55");
        for uid in ["router", "plain"] {
            let path = fixture.options.run.join("ns").join(uid).join("pod.json");
            let mut record: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
            record.as_object_mut().unwrap().retain(|key, _| key != "mac" && key != "namespace");
            std::fs::write(&path, record.to_string()).unwrap();
        }
        let (neighbour, foreign) = ("10.213.41.99".parse().unwrap(), "192.0.2.9".parse().unwrap());
        drop(fixture.start());
        assert!(arrives(&plain, plain.ips[0], &target) && !arrives(&plain, neighbour, &target));

        fixture.options.traffic.source_check_exempt = vec!["vpn".into()];
        let network = fixture.start();
        assert!(arrives(&router, neighbour, &target), "before its namespace is known");
        attach_in(&fixture, &network, "vpn", "router");
        fixture.attach(&network, "plain", &[]);
        output("ip", &["route", "add", "192.0.2.0/24", "via", &router.ips[0].to_string()]);
        assert!(arrives(&router, foreign, &target));
        assert!(arrives(&plain, plain.ips[0], &target) && !arrives(&plain, foreign, &target));
    });
}
