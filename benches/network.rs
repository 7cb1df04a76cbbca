//! Services and names beside what others use: rules of iptables as kube-proxy writes them, dnsmasq, CoreDNS.
//!
//! `cargo bench --bench network`, as root: all of it in a network namespace of its own. `BENCH_PARTS=services,dns,cluster` chooses.

#[path = "network/cluster.rs"]
mod cluster;
#[path = "network/dns.rs"]
mod dns;
#[path = "../tests/edge_process.rs"]
#[allow(dead_code, reason = "the tests use the rest")]
mod edge_process;
#[path = "network/iptables.rs"]
mod iptables;
#[path = "../tests/margin.rs"]
#[allow(dead_code, reason = "the tests use the rest")]
mod margin;
#[path = "../tests/mesh"]
#[allow(dead_code, unused_imports, reason = "the tests use the rest")]
mod mesh {
    pub mod harness;
}

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, unshare};
use shoal::plan::net::services::table::{Backends, Changed, Clients, Frontend};
use shoal::runtime::network::Protocol;
use shoal::runtime::network::services::{KernelServices, ServiceOptions, ServiceRules};

/// Services, of two endpoints each.
const FEW: u32 = 10;
const MANY: u32 = 30_000;
/// Services of the peer, whose rules take too long to load for more.
const PEER: u32 = 10_000;
/// Connections whose median is told.
const CONNECTIONS: usize = 2_000;
/// Changes of one endpoint.
const CHANGES: u32 = 20;

fn main() {
    unshare(CloneFlags::CLONE_NEWNET).expect("a network namespace: run it as root");
    for command in ["link set lo up", "address add 10.9.0.1/32 dev lo", "route add 10.96.0.0/12 dev lo"] {
        run("ip", &command.split(' ').collect::<Vec<_>>());
    }
    let parts = std::env::var("BENCH_PARTS").unwrap_or_else(|_| "services,dns,cluster".into());
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    println!("load of the machine before: {load}");
    if parts.contains("services") {
        services();
    }
    if parts.contains("dns") {
        dns::run();
    }
    if parts.contains("cluster") {
        cluster::run();
    }
}

fn run(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output().expect("the program is there");
    assert!(output.status.success(), "{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// The `nth` service's address.
fn address(nth: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(Ipv4Addr::new(10, 96, 1, 0).to_bits() + nth)
}

fn front(nth: u32) -> Frontend {
    Frontend { clients: Clients::Any, address: address(nth).into(), protocol: Protocol::Tcp, port: 80 }
}

fn backends(targets: &[(Ipv4Addr, u16)]) -> Option<Arc<Backends>> {
    let targets = targets.iter().map(|(ip, port)| (IpAddr::V4(*ip), *port)).collect();
    Some(Arc::new(Backends { targets, ..Backends::default() }))
}

/// All of them lead to the same two ports of this machine.
fn everything(count: u32) -> Changed {
    let server = Ipv4Addr::new(10, 9, 0, 1);
    (0..count).map(|nth| (front(nth), backends(&[(server, 8001), (server, 8002)]))).collect()
}

fn services() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    for port in [8001, 8002] {
        let listener = TcpListener::bind((Ipv4Addr::new(10, 9, 0, 1), port)).expect("a port");
        std::thread::spawn(move || listener.incoming().for_each(drop));
    }
    let direct = connects(SocketAddr::from(([10, 9, 0, 1], 8001)));
    println!("{:<58} {:>9.1} us", "peer: a connection straight to a port", micros(direct));
    for count in [FEW, MANY] {
        let options = ServiceOptions {
            table: "bench".into(),
            bridge: "none".into(),
            cluster: "10.9.0.0/16".parse().expect("a range"),
            services: "10.96.0.0/12".parse().expect("a range"),
            own_ports: vec![6443],
            pools: Vec::new(),
        };
        let rules = KernelServices::new(options);
        let before = heap_bytes();
        let all = everything(count);
        let started = Instant::now();
        runtime.block_on(rules.change(&all)).expect("the kernel takes it");
        println!("{:<58} {:>9.2} s", format!("{count} services loaded at once"), started.elapsed().as_secs_f64());
        drop(all);
        if count == MANY {
            println!(
                "{:<58} {:>9} B",
                "heap of the rules for an endpoint",
                heap_bytes().saturating_sub(before) / (2 * MANY as usize)
            );
        }
        let change = |nth| {
            let one = BTreeMap::from([(front(nth % count), backends(&[(Ipv4Addr::new(10, 9, 0, 1), 8001)]))]);
            let started = Instant::now();
            runtime.block_on(rules.change(&one)).expect("the kernel takes it");
            started.elapsed()
        };
        let mut times: Vec<Duration> = (0..CHANGES).map(change).collect();
        times.sort_unstable();
        let (median, worst) = (times[times.len() / 2].as_secs_f64(), times[times.len() - 1].as_secs_f64());
        let line = format!("a change of one of {count}, and the slowest of {CHANGES}");
        println!("{line:<58} {:>9.1} ms, {:.0} ms", median * 1e3, worst * 1e3);
        // Pod to pod is tracked and passes the table too, unlike the first figure.
        let [plain, through] = alternating([([10, 9, 0, 1], 8001).into(), (address(count - 1), 80).into()]);
        let [ratio, bare] = [plain, direct].map(|peer| through.div_duration_f64(peer));
        let line = format!("through one of {count} ({ratio:.2} x direct, {bare:.2} x no table)");
        println!("{line:<58} {:>9.1} us", micros(through));
        run("nft", &["delete", "table", "inet", "bench"]);
    }
    iptables::run(direct);
}

fn heap_bytes() -> usize {
    // SAFETY: it only reads the allocator's counters.
    let heap = unsafe { nix::libc::mallinfo2() };
    heap.uordblks + heap.hblkhd
}

/// A peer's process, which ends with this value.
struct Peer(std::process::Child);

impl Peer {
    fn start(command: &mut Command) -> Option<Self> {
        let started = command.stdout(std::process::Stdio::null()).spawn();
        started.inspect_err(|_| println!("{} is not here: no peer", command.get_program().display())).ok().map(Self)
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn micros(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}

/// The median time until a connection is there.
fn connects(target: SocketAddr) -> Duration {
    alternating([target])[0]
}

/// The same for several targets in turn, so that all see the same load of the machine.
fn alternating<const N: usize>(targets: [SocketAddr; N]) -> [Duration; N] {
    let connect = |target| {
        let started = Instant::now();
        drop(TcpStream::connect(target).expect("somebody listens"));
        started.elapsed()
    };
    let mut times: Vec<[Duration; N]> = (0..CONNECTIONS).map(|_| targets.map(connect)).collect();
    std::array::from_fn(|nth| {
        times.sort_unstable_by_key(|round| round[nth]);
        times[CONNECTIONS / 2][nth]
    })
}
