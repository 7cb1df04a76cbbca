//! One public node and two nodes behind separate NATs. Each has a host firewall that drops by default.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt};
use tokio::time::Instant;

use super::capture::Capture;
use super::member::{Member, WIREGUARD_PORT, block, flows_between, phase, unblock};
use super::traffic::{Connections, Flow, LARGE, PORT, wait_all_open};
use crate::cluster::node::web;
use crate::margin::time_limit;
use crate::mesh::harness::process::{ip, nft, pin};
use crate::mesh::harness::{Machine, PATIENCE, Segment, same, wait_until};

/// The MTU of the link of node c.
const SMALL_MTU: u32 = 1340;
/// Opens the ports that the manual names, and that of the `hostNetwork` pods.
const HOST_FIREWALL: &str = "table inet site {
  chain input {
    type filter hook input priority 0; policy drop;
    ct state established,related accept
    iifname lo accept
    tcp dport { 6443, 8080 } accept
    udp dport { 6443, 8080, 51843 } accept
  }
  chain forwarded { type filter hook forward priority 0; policy drop; }
}
";
/// Without it, an unsolicited packet takes the port in the router's conntrack table, and hole punching fails.
const ROUTER_FIREWALL: &str =
    "add table ip router; add chain ip router input { type filter hook input priority 0; policy drop; }\n";
const PROXY: &str = "{namespaceSelector: {}, podSelector: {matchLabels: {app.kubernetes.io/name: shoal-ingress}}}";

/// The machines come first, because they must be dropped before their segments.
struct Sites {
    c: Member,
    b: Member,
    a: Member,
    outside: Machine,
    flows: Vec<Flow>,
    captures: Vec<Capture>,
    public: Segment,
    /// The segments of b and c.
    private: [Segment; 2],
}

#[test]
fn nat_kept_ports_switch_between_direct_and_relayed_paths() {
    let mut sites = Sites::start("masquerade");
    let router = sites.private[0].namespace().to_owned();
    sites.wait_path("direct");
    let connections = Connections::open(&sites.flows);

    phase("the direct path fails in one direction");
    block(&router, &format!("ip saddr {} udp dport {WIREGUARD_PORT}", sites.public.address(202)));
    sites.wait_path("relayed");

    phase("the direct path returns");
    unblock(&router);
    sites.wait_path("direct");

    phase("a public address changes");
    let address = sites.public.address(211);
    ip(&format!("-n {router} address flush dev wan"));
    ip(&format!("-n {router} address add {address}/24 dev wan"));
    wait_until("c uses the new address", 2 * PATIENCE, || {
        same(sites.c.wg("endpoints")?.contains(&address.to_string()), true)
    });
    sites.wait_path("direct");
    connections.assert_unbroken();
    sites.captures.drain(..).for_each(Capture::assert_encrypted);
}

#[test]
fn nat_random_ports_use_a_relay_and_replace_a_dead_one() {
    let mut sites = Sites::start("masquerade fully-random");
    sites.wait_path("relayed");
    assert_eq!(sites.b.wait_path(&sites.c, "relayed")["relay"], "a");
    assert!(sites.b.machine.shoal(&["members", "--paths", "--node", "b"]).contains("relayed"));
    sites.check_mtu();
    sites.check_policies();
    sites.check_sleep();
    sites.check_client_address();
    sites.check_dead_relay();
    sites.captures.drain(..).for_each(Capture::assert_encrypted);
}

#[test]
fn nat_workers_with_the_same_private_address_reach_all_pods() {
    let [public, home, office] = [(); 3].map(|()| Segment::new());
    let [mut a, mut b, mut c] =
        [(&public, "a"), (&home, "b"), (&office, "c")].map(|(segment, name)| Member::new(segment, name));
    let outside = Machine::new(&public, "outside", "hollow");
    let namespace = c.machine.namespace();
    c.machine.ip = b.machine.ip;
    ip(&format!("-n {} address add {}/24 dev bridge", office.namespace(), home.address(1)));
    ip(&format!("-n {namespace} address flush dev eth0"));
    ip(&format!("-n {namespace} address add {}/24 dev eth0", c.machine.ip));
    ip(&format!("-n {namespace} route add default via {}", home.address(1)));
    let captures = [&public, &home, &office].map(|segment| Capture::start(segment, &outside));
    a.found("wireguard");
    for (worker, site, host) in [(&mut b, &home, 201), (&mut c, &office, 202)] {
        site.add_nat(&public, host, "masquerade");
        nft(site.namespace(), ROUTER_FIREWALL);
        worker.machine.set("SHOAL_CONTROL_ELIGIBLE", "false");
        worker.join(&a);
    }
    // Hole punching needs messages between the workers, which the voter relays.
    c.wait_path(&b, "direct");
    // The first node with the address keeps it.
    let mut flows = flows_between(&[&a, &b], &outside);
    for (from, to) in [(&a, &c), (&b, &c), (&c, &a), (&c, &b)] {
        flows.extend(from.flows_to_pod(to));
        flows.push(from.proxy_to(&to.pod));
    }
    flows.push(c.proxy_to(&a.host));
    wait_all_open(&flows);
    let entry = a.wait_path(&c, "direct");
    assert!(entry["problem"].to_string().contains(&c.machine.ip.to_string()), "{entry}");
    captures.into_iter().for_each(Capture::assert_encrypted);
}

impl Sites {
    fn start(nat_statement: &str) -> Self {
        phase("joins from behind NAT");
        let [public, home, office] = [(); 3].map(|()| Segment::new());
        let [mut a, mut b, mut c] =
            [(&public, "a"), (&home, "b"), (&office, "c")].map(|(segment, name)| Member::new(segment, name));
        let outside = Machine::new(&public, "outside", "hollow");
        for (site, host) in [(&home, 201), (&office, 202)] {
            site.add_nat(&public, host, nat_statement);
            nft(site.namespace(), ROUTER_FIREWALL);
        }
        ip(&format!("-n {} link set port1 mtu {SMALL_MTU}", office.namespace()));
        ip(&format!("-n {} link set eth0 mtu {SMALL_MTU}", c.machine.namespace()));
        for member in [&a, &b, &c] {
            nft(&member.machine.namespace(), HOST_FIREWALL);
        }
        let captures = [&public, &home, &office].map(|segment| Capture::start(segment, &outside)).into();
        a.found("wireguard");
        b.join(&a);
        c.join(&a);
        let flows = flows_between(&[&a, &b, &c], &outside);
        Self { c, b, a, outside, flows, captures, public, private: [home, office] }
    }

    /// Waits until b and c agree on this path, and all traffic passes.
    fn wait_path(&self, path: &str) {
        self.b.wait_path(&self.c, path);
        let entry = self.c.wait_path(&self.b, path);
        phase(&format!("all traffic, with {entry}"));
        wait_all_open(&self.flows);
    }

    fn check_mtu(&self) {
        phase("a small MTU");
        for flow in [self.b.pod_to_pod(&self.c), self.c.pod_to_pod(&self.b)] {
            let segment_size = getsockopt(&flow.connect(PATIENCE).unwrap(), sockopt::TcpMaxSeg).unwrap();
            // WireGuard over IPv4 takes 60 bytes, and the inner headers 40.
            assert!(segment_size <= SMALL_MTU - 100, "{} has the MSS {segment_size}", flow.name);
            Flow { padding: LARGE, ..flow.over_udp() }.wait_open();
        }
    }

    fn check_policies(&self) {
        phase("NetworkPolicy and the proxy's identity through the relay");
        let Self { a, b, c, .. } = self;
        let admit_only = |peer: &str| {
            a.machine.apply(&format!(
                "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {{name: c}}\n\
                 spec: {{podSelector: {{matchLabels: {{app: c}}}}, ingress: [{{from: [{peer}]}}]}}\n"
            ));
        };
        admit_only(PROXY);
        for from in [a, b] {
            from.pod_to_pod(c).wait_closed();
            from.proxy_to(&c.pod).wait_open();
            Flow::tcp("host-to-c", &from.host.namespace, SocketAddr::new(c.pod.addresses[0], PORT)).wait_closed();
        }
        admit_only("{podSelector: {matchLabels: {app: b}}}");
        b.pod_to_pod(c).wait_open();
        a.pod_to_pod(c).wait_closed();
        b.proxy_to(&c.pod).wait_closed();
        a.machine.kubectl(&["delete", "networkpolicy", "c"]);
    }

    fn check_sleep(&self) {
        phase("a sleeping workload wakes through the relay");
        let api = &self.a.machine;
        api.apply(&format!("{}      nodeSelector: {{kubernetes.io/hostname: c}}\n", web("web", 1, "awake")));
        api.kubectl(&["expose", "deployment", "web"]);
        api.kubectl(&["annotate", "deployment", "web", "shoal.dev/sleep-after=1s"]);
        let service = SocketAddr::new(api.field("service/web", ".spec.clusterIP").parse().unwrap(), PORT);
        wait_until("the workload sleeps", PATIENCE, || {
            same(api.field("deployment/web", ".spec.replicas").as_str(), "0")
        });
        let mut stream = Flow::tcp("wake", &self.b.pod.namespace, service).connect(PATIENCE).unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n").unwrap();
        assert!(BufReader::new(stream).lines().any(|line| line.unwrap() == "awake"));
    }

    fn check_client_address(&self) {
        phase("the address of an outside client");
        self.a.machine.kubectl(&["patch", "service", "a", "-p", r#"{"spec":{"externalTrafficPolicy":"Local"}}"#]);
        let node_port = SocketAddr::from((self.a.machine.ip, self.a.pod.node_port));
        let flow = Flow::tcp("local-node-port", &pin(&self.outside.namespace()), node_port);
        Flow { source: Some(self.outside.ip.into()), ..flow }.wait_open();
    }

    fn check_dead_relay(&self) {
        phase("a second public voter");
        let Self { a, b, c, .. } = self;
        let mut d = Member::new(&self.public, "d");
        d.machine.join(&a.machine, &a.machine.token(&[]));
        d.machine.wait_ready();
        wait_until("d votes", 2 * PATIENCE, || same(a.machine.voters()?.contains("d"), true));
        d.wait_path(b, "direct");
        d.wait_path(c, "direct");
        let flows = flows_between(&[b, c], &self.outside);
        wait_all_open(&flows);
        let connections = Connections::open(&flows);

        phase("the relay dies");
        let (relay, successor) = if b.wait_path(c, "relayed")["relay"] == "a" { (a, "d") } else { (&d, "a") };
        ip(&format!("-n {} link set eth0 down", relay.machine.namespace()));
        let start = Instant::now();
        b.pod_to_pod(c).wait_open();
        time_limit("change of the relay", start.elapsed(), Duration::from_secs(15));
        wait_all_open(&flows);
        connections.assert_unbroken();
        wait_until("the new relay is reported", PATIENCE, || {
            same(b.wait_path(c, "relayed")["relay"].as_str(), Some(successor))
        });
    }
}
