//! Services on three nodes: reached from every pod and every node by all their names and ports, and led away from a node that dies.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use k8s_openapi::api::discovery::v1::EndpointSlice;

use super::harness::api::ApiAccess;
use super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use crate::cluster::node::web;
use crate::margin::time_limit;

/// Until a killed node's endpoints are in no table: what is asked for, and twice that where others use the processor.
const FORGOTTEN: Duration = Duration::from_secs(3);

#[test]
fn a_service_is_reached_from_everywhere_and_led_away_from_a_dead_node() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "embedded");
    let token = a.token(&["--ttl", "1h"]);
    let b = Machine::joined(&segment, "b", "embedded", &a, &token);
    let mut c = Machine::joined(&segment, "c", "embedded", &a, &token);
    a.apply(&web("web", 6, "served"));
    a.kubectl(&["expose", "deployment", "web", "--port=80", "--target-port=8080", "--type=NodePort"]);
    a.rolled_out("web");
    let field = |path: &str| a.kubectl(&["get", "service", "web", "-o", &format!("jsonpath={path}")]);
    let (address, port) = (field("{.spec.clusterIP}"), field("{.spec.ports[0].nodePort}"));
    for machine in [&a, &b, &c] {
        wait_until("six endpoints are in every table", PATIENCE, || same(targets(machine, &address), 6));
    }
    for (pod, node) in pods_of_nodes(&a) {
        let names = ["web".to_owned(), "web.default.svc.cluster.local".to_owned(), address.clone()];
        for name in names.iter().chain([&format!("{}:{port}", a.ip)]) {
            let said = a.kubectl(&["exec", &pod, "--", "wget", "-q", "-T", "5", "-O", "-", &format!("http://{name}/")]);
            assert_eq!(said.trim(), "served", "{name} from a pod on {node}");
        }
    }
    for from in [&a, &b, &c] {
        for to in [&a, &b, &c] {
            assert_eq!(get(from, format!("{}:{port}", to.ip)), Ok("served".into()), "{} to {}", from.name, to.name);
        }
        assert_eq!(get(from, format!("{address}:80")), Ok("served".into()), "{} itself", from.name);
    }
    let of_c = pods_of_nodes(&a).into_iter().filter(|(_, node)| node == "c").count();
    assert!(of_c > 0);
    c.kill_9();
    let killed = Instant::now();
    for machine in [&a, &b] {
        wait_until("no table leads to the dead node", PATIENCE, || match targets(machine, &address) {
            4 => Ok(()),
            other => Err(format!("{other} endpoints")),
        });
    }
    time_limit("from the kill to the withdrawal of its endpoints", killed.elapsed(), FORGOTTEN);
    // Withdrawal does not wait for an eviction: the pods tolerate the dead node for longer than the wait above.
    assert_eq!(pods_of_nodes(&a).iter().filter(|(_, node)| node == "c").count(), of_c);
    let without_its_process = get(&c, format!("{address}:80"));
    assert_eq!(without_its_process, Ok("served".into()), "a machine's rules lead on without its node's process");
}

/// One pod of each node, or more.
fn pods_of_nodes(api: &Machine) -> Vec<(String, String)> {
    let path = "jsonpath={range .items[*]}{.metadata.name} {.spec.nodeName}{\"\\n\"}{end}";
    let text = api.kubectl(&["get", "pods", "-l", "app=web", "-o", path]);
    text.lines().filter_map(|line| line.split_once(' ')).map(|(pod, node)| (pod.into(), node.into())).collect()
}

/// To how many endpoints a machine's table leads what is sent to an address.
fn targets(machine: &Machine, address: &str) -> usize {
    let output = machine.command("nft").args(["-n", "list", "ruleset", "inet"]).output().expect("nft runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let elements = text.split(['{', ',', '}', '\n']).map(str::trim);
    elements.filter(|element| element.starts_with(&format!("{address} . 6 . 80 . "))).count()
}

/// What a server says to a machine that asks it itself.
fn get(from: &Machine, target: String) -> Result<String, String> {
    from.inside(move || {
        let target: SocketAddr = target.parse().expect("an address");
        let ask = || -> std::io::Result<String> {
            let mut stream = TcpStream::connect_timeout(&target, Duration::from_secs(5))?;
            stream.set_read_timeout(Some(Duration::from_secs(5)))?;
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
            let mut text = String::new();
            stream.read_to_string(&mut text)?;
            Ok(text)
        };
        let text = ask().map_err(|error| error.to_string())?;
        Ok(text.split_once("\r\n\r\n").map_or(text.clone(), |(_, body)| body.trim().to_owned()))
    })
}

/// Restarts of the deployment while it is asked.
const ROLLOUTS: usize = 4;
/// Minimum number of requests of each client.
const MIN_REQUESTS: usize = 150;

#[test]
fn a_rolling_update_under_load_loses_no_request() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "embedded");
    let token = a.token(&["--ttl", "1h"]);
    let b = Machine::joined(&segment, "b", "embedded", &a, &token);
    a.apply(&web("web", 3, "served"));
    a.kubectl(&["expose", "deployment", "web", "--port=80", "--target-port=8080"]);
    a.rolled_out("web");
    let address = a.kubectl(&["get", "service", "web", "-o", "jsonpath={.spec.clusterIP}"]);
    for machine in [&a, &b] {
        wait_until("the endpoints are in every table", PATIENCE, || same(targets(machine, &address), 3));
    }
    let done = std::sync::atomic::AtomicBool::new(false);
    let ask = |from: &Machine| {
        let (mut asked, mut failed) = (0, Vec::new());
        let began = Instant::now();
        // A slow machine sends the same minimum of requests as a fast one.
        while (asked < MIN_REQUESTS || !done.load(std::sync::atomic::Ordering::Relaxed))
            && began.elapsed() < 3 * PATIENCE
        {
            asked += 1;
            failed.extend(get(from, format!("{address}:80")).err());
        }
        (asked, failed)
    };
    let (asked, failed) = std::thread::scope(|scope| {
        let clients = [&a, &a, &b, &b].map(|from| scope.spawn(|| ask(from)));
        for _ in 0..ROLLOUTS {
            // Twice within a second is one restart, which kubectl refuses to ask for.
            wait_until("a restart", PATIENCE, || a.try_kubectl(&["rollout", "restart", "deployment/web"]));
            a.rolled_out("web");
        }
        done.store(true, std::sync::atomic::Ordering::Relaxed);
        let all = clients.map(|client| client.join().expect("a client"));
        all.into_iter().fold((0, Vec::new()), |(asked, failed), (more, other)| (asked + more, [failed, other].concat()))
    });
    println!("{asked} requests over {ROLLOUTS} rollouts, {} failed", failed.len());
    assert!(asked > 500, "{asked}");
    assert_eq!(failed, Vec::<String>::new(), "of {asked}");
}

/// Changes of endpoints whose way to the tables is measured.
const CHANGES: u16 = 40;

#[test]
fn a_change_of_endpoints_is_in_every_table_at_once() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "embedded");
    let token = a.token(&["--ttl", "1h"]);
    let b = Machine::joined(&segment, "b", "embedded", &a, &token);
    let c = Machine::joined(&segment, "c", "embedded", &a, &token);
    a.apply("apiVersion: v1\nkind: Service\nmetadata: {name: far}\nspec: {ports: [{port: 80}]}\n");
    a.apply(
        "apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: far, labels: {kubernetes.io/service-name: far}}
addressType: IPv4\nendpoints: [{addresses: [192.0.2.1]}]\nports: [{port: 80}]\n",
    );
    let access = ApiAccess::of(&a);
    // One thread a machine looks at its table all the time.
    let seen: Vec<_> = [&a, &b, &c].map(|machine| Seen::of(machine)).into();
    let mut times = a.inside(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let slices: kube::Api<EndpointSlice> = kube::Api::default_namespaced(access.client().await);
            let mut times = Vec::new();
            for nth in 0..CHANGES {
                let port = 1000 + nth;
                let change = serde_json::json!({ "ports": [{ "port": port, "protocol": "TCP" }] });
                let how = kube::api::PatchParams::default();
                slices.patch("far", &how, &kube::api::Patch::Merge(change)).await.expect("a change");
                let changed = Instant::now();
                while !seen.iter().all(|seen| seen.port() == port) {
                    assert!(changed.elapsed() < PATIENCE, "port {port} does not come");
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                times.push(changed.elapsed());
            }
            times
        })
    });
    times.sort_unstable();
    let (median, worst) = (times[times.len() / 2], times[times.len() - 1]);
    println!("a change of endpoints was in three tables after {median:?} (median) and {worst:?} (worst of {CHANGES})");
}

/// The port that a machine's table leads to, looked at again and again.
struct Seen(std::sync::Arc<std::sync::atomic::AtomicU16>);

impl Seen {
    fn of(machine: &Machine) -> Self {
        let port = std::sync::Arc::new(std::sync::atomic::AtomicU16::new(0));
        let (kept, mut nft) = (std::sync::Arc::downgrade(&port), machine.command("nft"));
        nft.args(["-n", "list", "ruleset", "inet"]);
        std::thread::spawn(move || {
            while let Some(port) = kept.upgrade() {
                let output = nft.output().expect("nft runs");
                let text = String::from_utf8_lossy(&output.stdout).into_owned();
                let found = text
                    .split("192.0.2.1 . ")
                    .nth(1)
                    .and_then(|rest| rest.split([' ', ',', '\n']).next()?.parse().ok());
                port.store(found.unwrap_or(0), std::sync::atomic::Ordering::SeqCst);
            }
        });
        Self(port)
    }

    fn port(&self) -> u16 {
        self.0.load(std::sync::atomic::Ordering::SeqCst)
    }
}
