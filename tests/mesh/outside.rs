//! Services as clients outside of the cluster reach them: by the address of a load balancer that outlives its node, and by name through
//! the proxy for Ingresses, encrypted and not.

use std::time::{Duration, Instant};

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use crate::cluster::node::web;
use crate::margin::time_limit;

/// Until an address of a load balancer is answered for by another node: what is asked for, and as much again for busy machines.
const MOVED: Duration = Duration::from_secs(6);

/// Two nodes with addresses to give, and a machine that is none of them.
fn cluster(segment: &Segment) -> (Machine, Machine, Machine) {
    let mut a = Machine::new(segment, "a", "embedded");
    let pool = a.ip.to_string().rsplit_once('.').map(|(net, _)| format!("{net}.240-{net}.249")).expect("an address");
    a.set("SHOAL_NETWORK_LOAD_BALANCER_POOLS", &pool);
    a.up(&[]);
    a.wait_ready();
    let token = a.token(&["--ttl", "1h"]);
    let mut b = Machine::new(segment, "b", "embedded");
    b.set("SHOAL_NETWORK_LOAD_BALANCER_POOLS", &pool);
    b.join(&a, &token);
    b.wait_ready();
    let client = Machine::new(segment, "client", "hollow");
    a.apply(&web("web", 2, "served"));
    a.rolled_out("web");
    (a, b, client)
}

/// What curl says on a machine.
fn curl(from: &Machine, args: &[&str]) -> Result<String, String> {
    let output = from.command("curl").args(["-sS", "--max-time", "2"]).args(args).output().expect("curl runs");
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    if output.status.success() { Ok(text) } else { Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()) }
}

#[test]
fn an_address_of_a_load_balancer_moves_when_its_node_dies() {
    let segment = Segment::new();
    let (a, b, client) = cluster(&segment);
    a.kubectl(&["expose", "deployment", "web", "--port=80", "--target-port=8080", "--type=LoadBalancer"]);
    let ip = "jsonpath={.status.loadBalancer.ingress[0].ip}";
    let address = wait_until("the service has an address", PATIENCE, || {
        let address = a.try_kubectl(&["get", "service", "web", "-o", ip])?;
        if address.is_empty() { Err("none yet".into()) } else { Ok(address) }
    });
    let served = || match curl(&client, &[&format!("http://{address}/")]) {
        Ok(text) if text == "served" => Ok(()),
        other => Err(format!("{other:?}")),
    };
    wait_until("it leads to the service", PATIENCE, served);
    let holds = |machine: &Machine| {
        let output = machine.command("ip").args(["-4", "address", "show", "dev", "eth0"]).output().expect("ip runs");
        String::from_utf8_lossy(&output.stdout).contains(&format!("{address}/32"))
    };
    assert!(holds(&a) != holds(&b), "one node answers for it");
    let (mut holder, other) = if holds(&a) { (a, b) } else { (b, a) };
    let links = holder.command("ip").args(["link", "set", "eth0", "down"]).status().expect("ip runs");
    assert!(links.success());
    holder.kill_9();
    let died = Instant::now();
    wait_until(
        "the other node answers for it",
        PATIENCE,
        || if holds(&other) { Ok(()) } else { Err("not yet".into()) },
    );
    time_limit("from the kill to the failover of the address", died.elapsed(), MOVED);
    wait_until("it leads to the service again", PATIENCE, served);

    let mut other = other;
    other.terminate_node_process();
    assert!(holds(&other), "a stopped node process leaves the address in service");
    other.local(&["down"]).expect("the node goes down");
    assert!(!holds(&other), "`shoal down` releases the address");
}

#[test]
fn an_ingress_is_reached_by_its_host_with_its_certificate() {
    let segment = Segment::new();
    let (a, _b, client) = cluster(&segment);
    a.kubectl(&["expose", "deployment", "web", "--port=80", "--target-port=8080"]);
    let (chain, key) = (a.data.join("tls.crt"), a.data.join("tls.key"));
    let made = rcgen::generate_simple_self_signed(["shop.test".to_owned()]).expect("a certificate");
    std::fs::write(&chain, made.cert.pem()).expect("it is written");
    std::fs::write(&key, made.signing_key.serialize_pem()).expect("it is written");
    let (chain, key) = (chain.to_str().expect("a path"), key.to_str().expect("a path"));
    a.kubectl(&["create", "secret", "tls", "shop", &format!("--cert={chain}"), &format!("--key={key}")]);
    a.kubectl(&["create", "ingress", "shop", "--rule=shop.test/*=web:80,tls=shop"]);
    let address = wait_until("the Ingress says where it is", PATIENCE, || {
        let ip = "jsonpath={.status.loadBalancer.ingress[0].ip}";
        let address = a.try_kubectl(&["get", "ingress", "shop", "-o", ip])?;
        if address.is_empty() { Err("nowhere yet".into()) } else { Ok(address) }
    });
    assert_eq!(address, a.ip.to_string(), "the node that votes");
    let at = [format!("shop.test:80:{address}"), format!("shop.test:443:{address}")];
    let resolve = ["--resolve", &at[0], "--resolve", &at[1]];
    let ask = |more: &[&str]| curl(&client, &[&resolve[..], more].concat());
    wait_until("it is served", PATIENCE, || ask(&["http://shop.test/"]).map(drop));
    assert_eq!(ask(&["-w", "%{http_code} %{redirect_url}", "http://shop.test/"]), Ok("308 https://shop.test/".into()));
    let version = ["-w", " %{http_version}", "--cacert", chain];
    assert_eq!(ask(&[&version[..], &["https://shop.test/"]].concat()), Ok("served\n 2".into()));
    assert_eq!(ask(&[&version[..], &["--http1.1", "https://shop.test/"]].concat()), Ok("served\n 1.1".into()));
    let other = curl(&client, &["-o", "/dev/null", "-w", "%{http_code}", &format!("http://{address}/")]);
    assert_eq!(other, Ok("404".into()), "another host");
    a.kubectl(&["create", "ingress", "bare", "--rule=bare.test/*=web:80,tls=nothing"]);
    wait_until("an Ingress without its certificate says so", PATIENCE, || {
        let events = a.try_kubectl(&["get", "events", "-o", "jsonpath={.items[*].reason}"])?;
        if events.contains("InvalidCertificate") { Ok(()) } else { Err(events) }
    });
    let auth = "--annotation=nginx.ingress.kubernetes.io/auth-type=basic";
    a.kubectl(&["create", "ingress", "admin", "--rule=shop.test/admin*=web:80", auth]);
    a.kubectl(&["create", "ingress", "api", "--rule=shop.test/api*=missing:80"]);
    wait_until("guarded routes and routes without a backend answer 503 and have events", PATIENCE, || {
        let status = |path: &str| ask(&["-ko", "/dev/null", "-w", "%{http_code}", &format!("https://shop.test{path}")]);
        same([status("/")?, status("/%61dmin")?, status("/api/x")?], ["200", "503", "503"].map(String::from))?;
        let events = a.try_kubectl(&["get", "events", "-o", "jsonpath={.items[*].reason}"])?;
        same(["UnsupportedAccessControl", "BackendUnavailable"].map(|reason| events.contains(reason)), [true; 2])
    });
    a.kubectl(&["delete", "ingress", "--all"]);
    wait_until("nobody listens any more", PATIENCE, || match ask(&["http://shop.test/"]) {
        Err(error) if error.contains("connect") => Ok(()),
        other => Err(format!("{other:?}")),
    });
}
