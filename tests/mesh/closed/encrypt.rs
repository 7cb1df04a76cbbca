//! Encryption as the default: a single node, an upgraded cluster, and a restore.

use serde_json::Value;

use crate::mesh::encryption::path_without_wireguard;
use crate::mesh::harness::process::nft;
use crate::mesh::harness::{Machine, PATIENCE, Segment, same, wait_until};
use shoal::store::level;

const SETTING: &str = "network.encryption";
const VARIABLE: &str = "SHOAL_NETWORK_ENCRYPTION";
const PORT: &str = "SHOAL_NETWORK_WIREGUARD_PORT";
const STORED: &str = r"-o=jsonpath={.data.network\.encryption}";

fn stored(api: &Machine) -> Result<String, String> {
    api.try_kubectl(&["-n=kube-system", "get", "cm/shoal-settings", STORED]).map(|value| value.trim().to_owned())
}

fn stage(api: &Machine, node: &str) -> Result<Value, String> {
    let report = api.try_kubectl(&["get", "--raw", &format!("/shoal/v1/members/{node}/tunnels")])?;
    Ok(serde_json::from_str::<Value>(&report).map_err(|error| error.to_string())?["stage"].clone())
}

fn wait_degraded(api: &Machine, reason: &str) {
    wait_until(reason, 2 * PATIENCE, || {
        let verdict = api.quorum()?["verdict"].clone();
        same((verdict["health"].as_str(), verdict["reasons"].to_string().contains(reason)), (Some("degraded"), true))
            .map_err(|_| verdict.to_string())
    });
}

fn wait_healthy(api: &Machine) {
    wait_until("a healthy cluster", 2 * PATIENCE, || api.try_shoal(&["status", "--check"]));
}

fn restart(machine: &mut Machine) {
    machine.terminate_node_process();
    machine.up(&[]);
    machine.wait_ready();
}

#[test]
fn single_node_needs_no_wireguard() {
    let segment = Segment::new();
    let mut a = Machine::new(&segment, "a", "embedded");
    a.set("PATH", &path_without_wireguard(segment.dir()));
    a.up(&[]);
    a.wait_usable();
    restart(&mut a);
    a.serve("web");
    wait_healthy(&a);
    assert_eq!(stored(&a).unwrap(), "wireguard");
    let links = a.run("ip", &["link"]).unwrap();
    assert!(links.contains(a.bridge()) && !links.contains(".wg"), "{links}");

    let has_route = || a.run("ip", &["route", "get", "10.244.1.2"]).is_ok();
    assert!(!has_route(), "packets to the pods of the next node would leave in plain text");
    a.shoal(&["config", "set", SETTING, "off"]);
    wait_until("the default route applies", PATIENCE, || same(has_route(), true));
    wait_until("a boot blocks nothing", PATIENCE, || same(a.data.join("wireguard").exists(), false));
    a.shoal(&["config", "set", SETTING, "wireguard"]);
    wait_until("the range is blocked again", PATIENCE, || same(has_route(), false));
    wait_until("the ranges are stored", PATIENCE, || same(a.data.join("wireguard/ranges").exists(), true));
    a.local(&["down"]).unwrap();
    assert!(has_route());

    a.local(&["block-ranges"]).unwrap();
    assert!(!has_route() && a.run("ip", &["route", "get", "10.96.0.10"]).is_err());
    a.wait_end(PATIENCE);
    a.up(&[]);
    wait_until("Services are routed again", PATIENCE, || a.run("ip", &["route", "get", "10.96.0.10"]));
}

#[test]
fn upgraded_cluster_encrypts_after_finalization_and_names_obstacles() {
    let segment = Segment::new();
    let mut nodes = Machine::cluster(&segment, 2, |machine| {
        machine.can(level::CLOSED_DEFAULTS - 1);
        if machine.name == "n1" {
            // Only the file of the first node counts.
            machine.set(VARIABLE, "off");
            machine.set(PORT, "6443");
        }
    });
    nodes[0].serve("client");
    nodes[1].serve("web");
    let web = format!("{}:8080", nodes[0].field("pod/web", ".status.podIP"));
    for node in &mut nodes {
        node.can(level::CLOSED_DEFAULTS);
        restart(node);
    }
    wait_healthy(&nodes[0]);
    assert_eq!(nodes[0].shoal(&["config", "get", SETTING]).trim(), "off");
    assert_eq!(stage(&nodes[0], "n0").unwrap(), "off");

    wait_until("the finalization", PATIENCE, || nodes[0].try_shoal(&["upgrade", "--finalize"]));
    wait_degraded(&nodes[0], "node n1 cannot encrypt");
    assert_eq!(stored(&nodes[0]).unwrap(), "");

    let wall = "table inet wall {\n chain input { type filter hook input priority 0; udp dport 51843 drop; }\n}\n";
    nft(&nodes[1].namespace(), wall);
    nodes[1].set(PORT, "51843");
    restart(&mut nodes[1]);
    wait_degraded(&nodes[0], "node n0 has no WireGuard path to n1");
    assert_eq!(nodes[0].fetch("client", &web).unwrap(), "web");

    nft(&nodes[1].namespace(), "delete table inet wall\n");
    for name in ["n0", "n1"] {
        wait_until("encryption is required", 3 * PATIENCE, || same(stage(&nodes[0], name)?, "require".into()));
    }
    wait_healthy(&nodes[0]);
    assert_eq!(nodes[0].fetch("client", &web).unwrap(), "web");
}

#[test]
fn restore_of_an_encrypted_cluster_turns_encryption_on_or_refuses() {
    let segment = Segment::new();
    let backup = segment.dir().join("backup").display().to_string();
    let source = Machine::found(&segment, "source", "hollow");
    source.kubectl(&["create", "configmap", "saved"]);
    wait_until("the default is stored", PATIENCE, || same(stored(&source)?.as_str(), "wireguard"));
    source.shoal(&["backup", "--plain", &backup]);

    let mut a = Machine::new(&segment, "a", "hollow");
    a.set(VARIABLE, "off");
    a.up(&[]);
    a.wait_usable();
    let mut b = Machine::tuned(&segment, "b", "hollow", "eligible = false");
    b.set(PORT, "6443");
    b.join(&a, &a.token(&[]));
    b.wait_ready();
    wait_until("the first node's value is stored", PATIENCE, || same(stored(&a)?.as_str(), "off"));
    for (scope, cause) in [(&[][..], "node b cannot encrypt"), (&["--namespace=default"], "it is off here")] {
        let refusal = a.try_shoal(&[&["restore", &backup, "--yes"], scope].concat()).unwrap_err();
        assert!(refusal.contains(cause) && refusal.contains("--accept-plain-text"), "{refusal}");
        assert!(a.try_kubectl(&["get", "configmap", "saved"]).is_err());
    }
    a.shoal(&["restore", &backup, "--yes", "--accept-plain-text"]);
    a.kubectl(&["get", "configmap", "saved"]);
    assert_eq!(stored(&a).unwrap(), "off");

    b.set(PORT, "51843");
    restart(&mut b);
    wait_until("the restore", PATIENCE, || a.try_shoal(&["restore", &backup, "--yes"]));
    assert_eq!([stage(&a, "a").unwrap(), stage(&a, "b").unwrap()], ["require", "require"]);
}
