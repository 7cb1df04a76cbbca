//! The guestbook of Debian's Redis and Python, on one node and on three. `scripts/soak programs` makes the images and runs this.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/guestbook");

#[test]
#[ignore = "needs the images of scripts/soak.d/programs"]
fn on_one_node() {
    guestbook(1);
}

#[test]
#[ignore = "needs the images of scripts/soak.d/programs"]
fn on_three_nodes() {
    guestbook(3);
}

fn guestbook(count: usize) {
    let segment = Segment::new();
    let pool = segment.address(240).to_string();
    let nodes = Machine::cluster(&segment, count, |machine| machine.set("SHOAL_NETWORK_LOAD_BALANCER_POOLS", &pool));
    let (api, client) = (&nodes[0], Machine::new(&segment, "client", "hollow"));
    let certificate = install(&segment, &nodes);
    let port = api.field("service/front", ".spec.ports[0].nodePort");
    let mut ways = vec![(api, format!("http://{}/", api.field("service/front", ".spec.clusterIP")))];
    ways.extend([(&client, format!("http://{pool}/")), (&client, "https://guests.test/".to_owned())]);
    ways.extend(nodes.iter().map(|node| (&client, format!("http://{}:{port}/", node.ip))));
    let resolve = format!("guests.test:443:{}", api.ip);
    let ask = |from: &Machine, url: &str| from.curl(&["--cacert", &certificate, "--resolve", &resolve, url]);
    for (from, url) in &ways {
        wait_until(url, PATIENCE, || same(ask(from, &format!("{url}?sign={url}"))?.as_str(), "signed"));
        wait_until(url, PATIENCE, || same(&ask(from, url)?, url));
    }
    api.serve("stranger");
    assert!(api.fetch("stranger", "redis-leader:6379").is_err_and(|why| why.contains("timed out")));
    let (done, began) = (AtomicBool::new(false), Instant::now());
    let answers: Vec<_> = std::thread::scope(|scope| {
        let load = ways.iter().cycle().take_while(|_| !done.load(Ordering::Relaxed) && began.elapsed() < 5 * PATIENCE);
        let load = scope.spawn(|| load.map(|(from, url)| ask(from, url).map_err(|why| (url, why))).collect());
        for turn in 0..3 {
            api.kubectl(&["set", "env", "deployment/front", &format!("TURN={turn}")]);
            api.rolled_out("front");
        }
        done.store(true, Ordering::Relaxed);
        load.join().expect("the load ends")
    });
    let failed: Vec<_> = answers.iter().filter(|answer| answer.is_err()).collect();
    println!("{} requests over three rollouts, {} failed", answers.len(), failed.len());
    assert!(answers.len() > ways.len() && failed.is_empty(), "{failed:?}");
}

/// Starts the application; gives the file of its certificate.
fn install(segment: &Segment, nodes: &[Machine]) -> String {
    let (api, images) = (&nodes[0], std::env::var("GUESTBOOK_IMAGES").expect("GUESTBOOK_IMAGES names a directory"));
    for (node, image) in nodes.iter().flat_map(|node| [(node, "redis"), (node, "front")]) {
        let mut import = node.command(env!("CARGO_BIN_EXE_shoal"));
        import.args(["image", "--data"]).arg(&node.data).args(["import", &format!("{images}/{image}/image.tar")]);
        assert!(import.status().expect("shoal runs").success());
    }
    let [chain, key] = segment.certificate("guests.test");
    api.kubectl(&["create", "secret", "tls", "guests", "--cert", &chain, "--key", &key]);
    api.kubectl(&["create", "configmap", "front", &format!("--from-file={FILES}/front.py")]);
    api.kubectl(&["apply", "-f", &format!("{FILES}/all.yaml")]);
    ["redis-leader", "redis-follower", "front"].into_iter().for_each(|name| api.rolled_out(name));
    chain
}
