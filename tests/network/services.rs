//! Services in the real kernel: who is led where, who is refused, and what happens when somebody else changes the rules. Needs root.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shoal::plan::net::services::table::{Backends, Changed, Clients, Frontend};
use shoal::runtime::PodAddresses;
use shoal::runtime::network::Protocol;
use shoal::runtime::network::services::{KernelServices, ServiceRules};

use super::{Fixture, Outside, at, echo_peer, inside, netns, output, seen_from};

/// Pods of a network, and the rules of its services.
struct Lab {
    fixture: Fixture,
    rules: KernelServices,
}

impl Lab {
    fn new(name: &str, subnet: u8) -> Self {
        let mut fixture = Fixture::new(name, subnet);
        let services = format!("10.212.{subnet}.0/24").parse().unwrap();
        fixture.options.services = Some(services);
        let rules = KernelServices::new(fixture.options.services(services));
        Self { fixture, rules }
    }

    /// Makes an address lead to these.
    fn lead(&self, front: Frontend, targets: &[SocketAddr], more: impl FnOnce(&mut Backends)) {
        let targets: BTreeSet<(IpAddr, u16)> = targets.iter().map(|one| (one.ip(), one.port())).collect();
        let targets = targets.into_iter().collect();
        let mut backends = Backends { targets, ..Backends::default() };
        more(&mut backends);
        self.change([(front, Some(Arc::new(backends)))].into());
    }

    fn change(&self, changed: Changed) {
        self.fixture.runtime.block_on(self.rules.change(&changed)).unwrap();
    }

    fn repair(&self) -> bool {
        self.fixture.runtime.block_on(self.rules.repair()).unwrap()
    }
}

fn front(address: &str, protocol: Protocol, port: u16) -> Frontend {
    Frontend { clients: Clients::Any, address: address.parse().unwrap(), protocol, port }
}

/// Asks from a pod; the address that the other side saw, or the error.
fn ask(from: &PodAddresses, target: SocketAddr) -> Result<IpAddr, String> {
    inside(&netns(from), move || seen_from(target).map_err(|error| error.kind().to_string())).join().unwrap()
}

#[test]
fn a_service_leads_pods_and_the_node_to_its_endpoints_and_nobody_where_there_is_none() {
    let lab = Lab::new("s1", 51);
    let network = lab.fixture.start();
    let address = format!("10.212.51.{}", 5);
    let [client, one, two] = ["client", "one", "two"].map(|uid| lab.fixture.attach(&network, uid, &[]));
    for server in [&one, &two] {
        echo_peer(&netns(server), 8080);
    }
    let web = front(&address, Protocol::Tcp, 80);
    let service = at(web.address, 80);
    lab.change(Changed::new());
    assert_eq!(ask(&client, service), Err("connection refused".into()), "nobody is there");
    lab.lead(web, &[at(one.ips[0], 8080), at(two.ips[0], 8080)], |_| ());
    for _ in 0..8 {
        assert_eq!(ask(&client, service), Ok(client.ips[0]), "the endpoint sees who asks");
    }
    assert_eq!(seen_from(service).unwrap(), network.gateway(), "the node is led, too");
    lab.lead(web, &[at(one.ips[0], 8080)], |_| ());
    assert_eq!(ask(&one, service), Ok(network.gateway()), "a pod reaches itself");
    lab.lead(web, &[], |_| ());
    assert_eq!(ask(&client, service), Err("connection refused".into()));
    // The address of a Service with another proxy is exempt from the rule that rejects the Service range.
    lab.lead(web, &[], |backends| backends.is_delegated = true);
    let none = output("nft", &["list", "map", "inet", &lab.fixture.options.nft_table, "none4"]);
    assert!(none.contains("80 : accept") && !lab.repair(), "{none}");
    lab.lead(web, &[at(two.ips[0], 8080)], |_| ());
    assert_eq!(ask(&client, service), Ok(client.ips[0]));
    assert!(!lab.repair(), "nobody has changed anything");
    output("nft", &["flush", "map", "inet", &lab.fixture.options.nft_table, "to4_any"]);
    assert_eq!(ask(&client, service), Err("connection refused".into()));
    assert!(lab.repair());
    assert_eq!(ask(&client, service), Ok(client.ips[0]));
    output("nft", &["delete", "table", "inet", &lab.fixture.options.nft_table]);
    assert!(lab.repair() && !lab.repair());
    assert_eq!(ask(&client, service), Ok(client.ips[0]));
}

#[test]
fn ports_of_the_node_lead_from_outside_to_those_who_may_come() {
    let lab = Lab::new("s2", 52);
    let network = lab.fixture.start();
    let outside = Outside::new("shtestsvc", "198.51.100.5/30", "198.51.100.6/30");
    let server = lab.fixture.attach(&network, "server", &[]);
    echo_peer(&netns(&server), 8080);
    let target = [at(server.ips[0], 8080)];
    lab.lead(front("0.0.0.0", Protocol::Tcp, 30080), &target, |_| ());
    let node = at("198.51.100.5".parse().unwrap(), 30080);
    let from_outside = |target| inside(&outside.namespace, move || seen_from(target)).join().unwrap();
    assert_eq!(from_outside(node).unwrap().to_string(), "198.51.100.6", "the pod sees the client");
    // What the machine listens at itself stays its own, whether the service has endpoints or not.
    let machine = std::net::TcpListener::bind("198.51.100.5:31500").unwrap();
    std::thread::spawn(move || {
        for stream in machine.incoming() {
            let _ = std::io::Write::write_all(&mut stream.unwrap(), b"192.0.2.77");
        }
    });
    let own = front("198.51.100.5", Protocol::Tcp, 31500);
    for targets in [&target[..], &[]] {
        lab.lead(own, targets, |_| ());
        assert_eq!(from_outside(at(own.address, own.port)).unwrap().to_string(), "192.0.2.77", "{targets:?}");
    }
    let balancer = front("198.51.100.5", Protocol::Tcp, 80);
    lab.lead(balancer, &target, |backends| backends.sources = vec!["198.51.100.6/32".parse().unwrap()]);
    assert!(from_outside(at(balancer.address, 80)).is_ok());
    lab.lead(balancer, &target, |backends| backends.sources = vec!["192.0.2.0/24".parse().unwrap()]);
    assert!(from_outside(at(balancer.address, 80)).is_err(), "others may not come");
    lab.lead(balancer, &[], |backends| backends.silent = true);
    assert_eq!(from_outside(at(balancer.address, 80)).unwrap_err().kind(), std::io::ErrorKind::TimedOut);
}

#[test]
fn a_client_stays_with_its_endpoint_until_that_is_gone() {
    affinity(&Lab::new("s3", 53), "10.212.53.5");
}

#[test]
fn an_ipv6_client_stays_with_its_endpoint_too() {
    // In a namespace of its own, so that the machine does not forward IPv6 afterwards.
    let test = || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
        let mut fixture = Fixture::new("s6", 56);
        let [pods, services] = ["fd00:213::/64", "fd00:212::/112"].map(|range| range.parse().unwrap());
        (fixture.options.pod_cidr, fixture.options.cluster_cidr) = (pods, pods);
        let rules = KernelServices::new(fixture.options.services(services));
        affinity(&Lab { fixture, rules }, "fd00:212::5");
    };
    std::thread::spawn(test).join().unwrap();
}

fn affinity(lab: &Lab, address: &str) {
    let network = lab.fixture.start();
    let client = lab.fixture.attach(&network, "client", &[]);
    let servers: Vec<PodAddresses> = (0..4)
        .map(|nth| {
            let server = lab.fixture.attach(&network, &format!("server{nth}"), &[]);
            names_itself(&netns(&server), server.ips[0]);
            server
        })
        .collect();
    let mut targets: Vec<SocketAddr> = servers.iter().map(|server| at(server.ips[0], 8080)).collect();
    let web = front(address, Protocol::Tcp, 80);
    let ask = || ask(&client, at(web.address, 80)).unwrap();
    lab.lead(web, &targets, |backends| backends.sticky = Some(60));
    let first = ask();
    assert!((0..12).all(|_| ask() == first));
    targets.retain(|target| target.ip() != first);
    lab.lead(web, &targets, |backends| backends.sticky = Some(60));
    let second = ask();
    assert!(second != first && (0..12).all(|_| ask() == second));
    lab.lead(web, &targets, |_| ());
    let seen: BTreeSet<IpAddr> = (0..40).map(|_| ask()).collect();
    assert_eq!(seen.len(), 3, "without affinity a client is led to all");
}

/// Listens at port 8080, and tells each who connects the address that it has itself.
fn names_itself(namespace: &Path, own: IpAddr) {
    let (ready, wait) = std::sync::mpsc::channel();
    inside(namespace, move || {
        let listener = std::net::TcpListener::bind(("::", 8080)).unwrap();
        ready.send(()).unwrap();
        for stream in listener.incoming() {
            let _ = std::io::Write::write_all(&mut stream.unwrap(), own.to_string().as_bytes());
        }
    });
    wait.recv().unwrap();
}

#[test]
fn datagrams_of_one_client_follow_the_service_to_another_endpoint() {
    let lab = Lab::new("s4", 54);
    let network = lab.fixture.start();
    let [client, one, two] = ["client", "one", "two"].map(|uid| lab.fixture.attach(&network, uid, &[]));
    let sockets = [&one, &two].map(|server| {
        let socket = inside(&netns(server), || UdpSocket::bind("0.0.0.0:5353").unwrap()).join().unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        socket
    });
    let dns = front("10.212.54.5", Protocol::Udp, 53);
    let sender = inside(&netns(&client), || UdpSocket::bind("0.0.0.0:4000").unwrap()).join().unwrap();
    let arrives = |nth: usize| {
        let _ = sender.send_to(b"x", (dns.address, 53));
        sockets[nth].recv(&mut [0; 8]).is_ok()
    };
    lab.change(Changed::new());
    let _ = sender.send_to(b"x", (dns.address, 53));
    lab.lead(dns, &[at(one.ips[0], 5353)], |_| ());
    assert!(arrives(0), "although the client had sent before somebody was there");
    lab.lead(dns, &[at(two.ips[0], 5353)], |_| ());
    assert!(arrives(1), "and again when the endpoint is another one");
}

#[test]
fn unanswered_connection_moves_to_another_endpoint_and_an_established_one_stays() {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    let lab = Lab::new("s9", 59);
    let network = lab.fixture.start();
    let [client, one, two] = ["client", "one", "two"].map(|uid| lab.fixture.attach(&network, uid, &[]));
    let listen = |server| inside(&netns(server), || TcpListener::bind("0.0.0.0:8080").unwrap()).join().unwrap();
    let [first, _second] = [&one, &two].map(listen);
    let web = front("10.212.59.5", Protocol::Tcp, 80);
    let service = at(web.address, 80);
    let connect = || inside(&netns(&client), move || TcpStream::connect_timeout(&service, Duration::from_secs(20)));
    lab.lead(web, &[at(one.ips[0], 8080)], |_| ());
    let mut established = connect().join().unwrap().unwrap();
    let mut accepted = first.accept().unwrap().0;

    let drop_syn = "table inet t { chain c { type filter hook input priority 0; tcp flags == syn counter drop; }; }";
    let nft = |command: &'static str| inside(&netns(&one), move || output("nft", &[command])).join().unwrap();
    nft(drop_syn);
    let waiting = connect();
    assert!((0..500).any(|_| !nft("list ruleset").contains("packets 0")), "the SYN did not reach the first endpoint");
    lab.lead(web, &[at(two.ips[0], 8080)], |_| ());
    waiting.join().unwrap().expect("the retransmitted SYN goes to the second endpoint");

    established.write_all(b"x").unwrap();
    accepted.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    accepted.read_exact(&mut [0]).expect("the established connection still reaches the first endpoint");
}

#[test]
fn small_changes_leave_the_table_in_place_and_read_back_as_written() {
    let lab = Lab::new("s5", 55);
    let table = &lab.fixture.options.nft_table;
    let handle = || output("nft", &["-a", "list", "table", "inet", table]).lines().next().unwrap().to_owned();
    lab.change(Changed::new());
    let first = handle();
    for (address, target) in [("10.212.55.5", "10.213.55.2"), ("0.0.0.0", "10.213.55.2"), ("fd00::5", "fd01::2")] {
        for (count, sticky) in [(0, Some(7)), (2, Some(9)), (3, None), (40, None), (0, None), (3, None), (2, Some(9))] {
            let targets: Vec<_> = (1..=count).map(|port| at(target.parse().unwrap(), port)).collect();
            lab.lead(front(address, Protocol::Tcp, 30555), &targets, |backends| backends.sticky = sticky);
        }
    }
    // Any change by somebody else has all elements compared.
    output("nft", &[&format!("add table inet {table}-x; delete table inet {table}-x")]);
    assert!(!lab.repair());
    assert_eq!(handle(), first, "the table was written anew");
}
