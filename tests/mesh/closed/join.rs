//! What a join checks, and what a token admits.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::mesh::harness::process::nft;
use crate::mesh::harness::{Machine, PATIENCE, Segment, same, wait_until};

const BLOCK_WIREGUARD: &str = "add table inet block; add chain inet block input { type filter hook input priority 0; }
add rule inet block input udp dport 51843 drop\n";
/// Accepts only replies at the WireGuard port.
const STATEFUL_FIREWALL: &str =
    "add table inet block; add chain inet block input { type filter hook input priority 0; }
add rule inet block input udp dport 51843 ct state new drop\n";
const UNBLOCK: &str = "delete table inet block\n";

#[test]
fn join_checks_wireguard_at_both_ends_before_it_uses_the_token() {
    let [public, home] = [(); 2].map(|()| Segment::new());
    let [mut a, mut b] = ["a", "b"].map(|name| Machine::new(&public, name, "embedded"));
    let mut c = Machine::new(&home, "c", "embedded");
    home.add_nat(&public, 201, "masquerade fully-random");
    let programs = ["a", "b"].map(|name| public.dir().join(format!("bin-{name}")));
    for (machine, directory) in [&mut a, &mut b].into_iter().zip(&programs) {
        fs::create_dir(directory).unwrap();
        machine.set("PATH", &format!("{}:{}", directory.display(), std::env::var("PATH").unwrap()));
    }
    a.set("SHOAL_NETWORK_ENCRYPTION", "wireguard");
    a.up(&[]);
    a.wait_usable();
    let token = a.token(&["--uses", "1"]);
    let refuses = |node: &mut Machine, reason: &str| {
        let output = node.refused(&["--join", &a.at(), "--token", &token], PATIENCE);
        assert!(output.contains(reason) && output.contains("shoal config set network.encryption off"), "{output}");
        assert_eq!(a.nodes().unwrap(), ["a"]);
        assert!(!node.data.join("pki").exists() && !node.run("ip", &["link"]).unwrap().contains(".wg"));
    };

    // A kernel with WireGuard runs no program that could fail.
    if !Path::new("/sys/module/wireguard").exists() {
        for (directory, end) in programs.iter().zip(["its node a", "this node"]) {
            let program = directory.join("wireguard-go");
            fs::write(&program, "#!/bin/sh\nexit 1\n").unwrap();
            fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
            refuses(&mut b, &format!("{end} cannot: failed to start wireguard-go"));
            fs::remove_file(program).unwrap();
        }
    }
    for namespace in [a.namespace(), b.namespace()] {
        nft(&namespace, BLOCK_WIREGUARD);
        refuses(&mut b, &format!("gets no response from node a at {}:51843", a.ip));
        nft(&namespace, UNBLOCK);
    }
    nft(&a.namespace(), STATEFUL_FIREWALL);
    b.join(&a, &token);
    b.wait_ready();
    nft(&a.namespace(), UNBLOCK);

    // Now a has a device. From behind NAT, it is the only way to the seed's pods.
    nft(&b.namespace(), &BLOCK_WIREGUARD.replace("udp", &format!("ip saddr {} udp", public.address(201))));
    c.join(&b, &a.token(&[]));
    c.wait_ready();
}

#[test]
fn long_lived_token_admits_only_workers_that_are_never_promoted() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    let token = a.token(&["--ttl", "25h"]);
    assert!(a.shoal(&["token", "list"]).contains("workers"));
    // The node itself asks for a replica, and the cluster has room for one.
    let mut w = Machine::joined(&segment, "w", "hollow", &a, &token);
    let wait_barred = || {
        wait_until("w is barred from replicas", PATIENCE, || {
            let label = a.try_kubectl(&["get", "node/w", r"-o=jsonpath={.metadata.labels.shoal\.dev/control}"])?;
            same(label.as_str(), "false")
        });
    };
    let prefer = || a.kubectl(&["label", "--overwrite", "node/w", "shoal.dev/control=true"]);
    wait_barred();
    prefer();
    wait_barred();
    a.kubectl(&["delete", "node/w"]);
    wait_barred();
    prefer();
    w.kill_9();
    w.up(&[]);
    w.wait_ready();
    wait_barred();

    let control = a.token(&["--ttl", "25h", "--control"]);
    let replicas = ["b", "c"].map(|name| Machine::joined(&segment, name, "hollow", &a, &control));
    let has_ca_key = |machine: &Machine| machine.data.join("pki/ca.key").exists();
    wait_until("b and c have the CA key", 2 * PATIENCE, || same(replicas.iter().all(has_ca_key), true));
    assert!(!has_ca_key(&w) && !a.quorum().unwrap()["replicas"].to_string().contains("\"w\""), "{:?}", a.quorum());

    let record = ["get", "configmap/shoal-worker-only-w", "-n", "kube-system"];
    a.kubectl(&record);
    a.shoal(&["leave", "w", "--yes"]);
    wait_until("the name is free again", PATIENCE, || same(a.try_kubectl(&record).is_err(), true));
}
