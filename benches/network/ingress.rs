//! A real node's Ingress proxy beside nginx and HAProxy, with keep-alive and the same forwarding headers. The proxy has one core;
//! wrk and the endpoint, an nginx, share another.

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

use crate::Peer;
use crate::mesh::harness::{Machine, PATIENCE, Segment, wait_until};

const LOAD: [&str; 4] = ["-t1", "-c32", "-d3s", "--latency"];

pub fn run() {
    let segment = Segment::new();
    let node = on_core(0, || Machine::found(&segment, "proxy", "embedded"));
    let ([chain, key], ip) = (segment.certificate("bench.test"), node.ip);
    let file = |name: &str, text: String| {
        let path = segment.dir().join(name);
        std::fs::write(&path, text).expect("it is written");
        path
    };
    let nginx = |name: &str, http: &str| {
        let main = format!("daemon off; master_process off; pid {chain}.{name}; error_log stderr; events {{}}");
        let config = file(name, format!("{main} http {{ access_log off; keepalive_requests 10000000; {http} }}"));
        Peer::start(node.command("nginx").arg("-c").arg(config))
    };
    let Some(_endpoint) = on_core(1, || nginx("endpoint", "server { listen 9000; return 200 served; }")) else {
        return;
    };
    node.kubectl(&["create", "secret", "tls", "web", "--cert", &chain, "--key", &key]);
    node.apply(&objects(&ip.to_string()));
    let proxy = format!(
        "upstream web {{ server {ip}:9000; keepalive 64; keepalive_requests 10000000; }}
        server {{ listen 8080; listen 8443 ssl; ssl_protocols TLSv1.3; ssl_certificate {chain}; ssl_certificate_key {key};
        location / {{ proxy_pass http://web; proxy_http_version 1.1; proxy_set_header Connection '';
        proxy_set_header Host $host; proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Forwarded-Host $host;
        proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Port $server_port; }} }}"
    );
    let _nginx = on_core(0, || nginx("nginx", &proxy));
    std::fs::copy(&key, format!("{chain}.key")).expect("the key is where HAProxy looks");
    let config = format!(
        "global\n nbthread 1\n maxconn 256\nlisten web\n mode http\n option forwardfor\n bind :7080\n bind :7443 ssl crt {chain}\n \
         timeout connect 2s\n timeout client 1m\n timeout server 1m\n server web {ip}:9000\n"
    );
    let haproxy = on_core(0, || Peer::start(node.command("haproxy").arg("-f").arg(file("haproxy", config))));
    for (scheme, port) in [("http", 80), ("https", 443)] {
        let mut first = None;
        let proxies = [("peer: nginx", 8000), ("ingress", 0)]
            .into_iter()
            .chain(haproxy.as_ref().map(|_| ("peer: HAProxy", 7000)));
        for (name, offset) in proxies {
            let (rate, p99) = measure(&node, &format!("{scheme}://127.0.0.1:{}/", port + offset));
            let (peer_rate, peer_p99) = *first.get_or_insert((rate, p99));
            let line = format!("{name}, {scheme} ({:.2} x nginx, p99 {:.2} x)", rate / peer_rate, p99 / peer_p99);
            println!("{line:<58} {rate:>9.0}/s, p99 {p99:.2} ms");
        }
    }
}

fn objects(endpoint: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Service\nmetadata: {{name: web}}\nspec: {{ports: [{{port: 80}}]}}\n---
apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {{name: web, labels: {{kubernetes.io/service-name: web}}}}
addressType: IPv4\nendpoints: [{{addresses: [{endpoint}]}}]\nports: [{{port: 9000}}]\n---
apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {{name: web}}
spec: {{tls: [{{secretName: web}}], defaultBackend: {{service: {{name: web, port: {{number: 80}}}}}}}}\n"
    )
}

/// Requests a second, and the 99th percentile in milliseconds.
fn measure(node: &Machine, url: &str) -> (f64, f64) {
    wait_until(url, PATIENCE, || node.curl(&["-k", url]));
    let report = on_core(1, || node.run("wrk", &[&LOAD[..], &[url]].concat())).expect("wrk runs");
    assert!(!report.contains("Non-2xx"), "{report}");
    let after = |word| report.split_whitespace().skip_while(|one| *one != word).nth(1).expect("wrk reports it");
    let millis = |(unit, factor): (&str, f64)| Some(after("99%").strip_suffix(unit)?.parse::<f64>().ok()? * factor);
    let p99 = [("us", 1e-3), ("ms", 1.0), ("s", 1e3)].into_iter().find_map(millis).expect("a time");
    (after("Requests/sec:").parse().expect("a rate"), p99)
}

/// Processes that `start` starts stay on the `nth` core that this one may use.
fn on_core<T>(nth: usize, start: impl FnOnce() -> T) -> T {
    let (this, mut one) = (Pid::from_raw(0), CpuSet::new());
    let all = sched_getaffinity(this).expect("cores");
    let core = (0..CpuSet::count()).filter(|core| all.is_set(*core) == Ok(true)).cycle().nth(nth).expect("a core");
    one.set(core).and_then(|()| sched_setaffinity(this, &one)).expect("one core");
    let started = start();
    sched_setaffinity(this, &all).expect("all cores");
    started
}
