//! Cluster settings and the floating API address.

use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{Machine, PATIENCE, Segment, holds, same, wait_until};

const TOLERATION: &str = "control.default_toleration";
const ENCRYPTION: &str = "network.encryption";
const WIREGUARD_PORT: &str = "SHOAL_NETWORK_WIREGUARD_PORT";
const RECORD: &str = r".metadata.annotations.shoal\.dev/wireguard";

fn value(machine: &Machine, key: &str) -> Result<String, String> {
    machine.local(&["config", "get", key]).map(|text| text.trim().to_owned())
}

/// The notices of `shoal status`, as `NODE SETTING PROBLEM`.
fn notices(machine: &Machine) -> Result<Vec<String>, String> {
    let status = machine.quorum()?;
    let line = |one: &Value| ["node", "setting", "problem"].map(|key| one[key].as_str().unwrap_or_default()).join(" ");
    Ok(status["settings"].as_array().into_iter().flatten().map(line).collect())
}

fn has_address(machine: &Machine, address: &str) -> bool {
    machine.run("ip", &["-o", "address"]).is_ok_and(|listed| listed.contains(&format!(" {address}/32 ")))
}

#[test]
fn cluster_settings_reach_every_node_and_differences_are_named() {
    let segment = Segment::new();
    let mut a = Machine::new(&segment, "a", "hollow");
    a.set("SHOAL_NETWORK_VXLAN_PORT", "8472");
    a.up(&[]);
    a.wait_usable();
    let mut b = Machine::tuned(&segment, "b", "hollow", "default_toleration = \"20s\"\neligible = false");
    wait_until("the founder's values are stored", PATIENCE, || {
        same(a.try_shoal(&["config", "get", "network.vxlan_port"])?.trim(), "8472")
    });
    b.join(&a, &a.token(&[]));
    b.wait_ready();
    wait_until("b is named", PATIENCE, || same(notices(&a)?, vec![format!("b {TOLERATION} differs")]));
    assert_eq!(value(&b, "network.vxlan_port").unwrap(), "8472");
    let remote = a.try_shoal(&["config", "get", "control.eligible"]).unwrap_err();
    assert!(remote.contains("on the node, without KUBECONFIG or --kubeconfig"), "{remote}");
    let difference = format!("node b has {TOLERATION} = \"20s\"");
    assert!(a.shoal(&["status"]).contains(&difference) && b.whole_log().contains(&difference));

    let printed =
        a.shoal(&["config", "set", "network.load_balancer_pools=192.0.2.64/30", &format!("{TOLERATION}=77s")]);
    assert!(printed.contains("in effect on all nodes"), "{printed}");
    a.kubectl(&["run", "p", "--image=none"]);
    assert_eq!(a.field("pod/p", ".spec.tolerations[0].tolerationSeconds"), "77");
    a.kubectl(&["create", "service", "loadbalancer", "web", "--tcp=80"]);
    assert_eq!(a.field("service/web", ".status.loadBalancer.ingress[0].ip"), "192.0.2.64");
    let printed = a.shoal(&["config", "set", "mesh.peers", "20"]);
    assert!(printed.contains("restart these nodes") && printed.contains("a, b"), "{printed}");

    let patch = r#"{"data":{"network.load_balancer_pools":"nonsense"}}"#;
    let edit = ["-n", "kube-system", "patch", "configmap", "shoal-settings", "-p", patch];
    a.kubectl(&["-n", "kube-system", "create", "rolebinding", "jane", "--clusterrole=cluster-admin", "--user=jane"]);
    wait_until("a namespace administrator is refused", PATIENCE, || {
        let refusal = a.try_kubectl(&[&edit[..], &["--as=jane"]].concat()).unwrap_err();
        if refusal.contains("only cluster administrators") { Ok(()) } else { Err(refusal) }
    });
    a.kubectl(&edit);
    let ignored = "b network.load_balancer_pools invalid".to_owned();
    wait_until("the invalid value is reported", PATIENCE, || same(notices(&a)?.contains(&ignored), true));
    assert_eq!(a.field("service/web", ".status.loadBalancer.ingress[0].ip"), "192.0.2.64");

    a.kill_9();
    b.kill_9();
    b.up(&[]);
    assert_eq!(value(&b, "network.load_balancer_pools").unwrap(), "192.0.2.64/30");

    // The founder's edited value takes effect with one restart.
    a.set("SHOAL_NETWORK_VXLAN_PORT", "8473");
    a.up(&[]);
    a.wait_ready();
    wait_until("the edit is stored", PATIENCE, || same(value(&b, "network.vxlan_port")?, "8473".to_owned()));
    let pending = notices(&a).unwrap();
    assert!(!pending.iter().any(|one| one.starts_with("a ") && one.ends_with("restartNeeded")), "{pending:?}");
}

/// The WireGuard record of a node; empty if it has none.
fn record(api: &Machine, node: &str) -> String {
    api.kubectl(&["get", node, &format!("-o=jsonpath={{{RECORD}}}")]).trim().to_owned()
}

/// Replaces an object with a manifest that lacks `key` in the map at `pointer`, and returns the stored object.
fn replace_without(api: &Machine, object: &str, pointer: &str, key: &str) -> Result<String, String> {
    let mut manifest: Value =
        serde_json::from_str(&api.kubectl(&["-n=kube-system", "get", object, "-o=json"])).unwrap();
    manifest["metadata"]["resourceVersion"] = json!("");
    manifest.pointer_mut(pointer).unwrap().as_object_mut().unwrap().remove(key).unwrap();
    let file = api.data.with_extension("json");
    std::fs::write(&file, manifest.to_string()).unwrap();
    api.try_kubectl(&["replace", "--validate=false", "-o=json", "-f", file.to_str().unwrap()])
}

#[test]
fn encryption_setting_needs_the_support_of_every_node() {
    let segment = Segment::new();
    let mut a = Machine::new(&segment, "a", "hollow");
    a.set("SHOAL_NETWORK_ENCRYPTION", "off");
    a.up(&[]);
    a.wait_usable();
    let mut b = Machine::tuned(&segment, "b", "hollow", "eligible = false");
    b.set(WIREGUARD_PORT, "6443");
    b.set("SHOAL_NETWORK_ENCRYPTION", "wireguard");
    b.join(&a, &a.token(&[]));
    b.wait_ready();
    wait_until("b's own value is named", PATIENCE, || same(notices(&a)?, vec![format!("b {ENCRYPTION} differs")]));
    assert_eq!(record(&a, "node/b"), "");
    let set = ["config", "set", ENCRYPTION, "wireguard"];
    let patch =
        ["-n=kube-system", "patch", "cm/shoal-settings", "-p", r#"{"data":{"network.encryption":"wireguard"}}"#];
    for refusal in [a.try_shoal(&set).unwrap_err(), a.try_kubectl(&patch).unwrap_err()] {
        assert!(refusal.contains("node b cannot encrypt") && refusal.contains("network.wireguard_port"), "{refusal}");
    }

    b.kill_9();
    b.set(WIREGUARD_PORT, "51843");
    b.up(&[]);
    wait_until("the change is accepted", PATIENCE, || a.try_shoal(&set));
    wait_until("the worker encrypts", PATIENCE, || same(a.field("node/b", RECORD).contains("require"), true));

    let token = a.token(&["--uses", "1"]);
    let mut c = Machine::new(&segment, "c", "hollow");
    c.set(WIREGUARD_PORT, "6443");
    let refusal = c.refused(&["--join", &a.at(), "--token", &token], PATIENCE);
    assert!(refusal.contains("but this node cannot") && refusal.contains("network.wireguard_port"), "{refusal}");
    c.set(WIREGUARD_PORT, "51843");
    c.join(&a, &token);
    c.wait_ready();
    let printed = a.shoal(&["config", "set", ENCRYPTION, "off"]);
    assert!(printed.contains("encryption is off on all nodes"), "{printed}");
    assert_eq!(record(&a, "node/b"), "");

    b.kill_9();
    b.set(WIREGUARD_PORT, "6443");
    b.up(&[]);
    // A slow restart gets b declared dead, and a dead node is not checked.
    wait_until("b is checked again", PATIENCE, || match a.try_kubectl(&[&patch[..], &["--dry-run=server"]].concat()) {
        Err(refusal) if refusal.contains("node b cannot encrypt") => Ok(()),
        Ok(output) | Err(output) => Err(output),
    });
    let undo = ["undo", "-n", "kube-system", "configmap/shoal-settings"];
    wait_until("an undo is checked too", PATIENCE, || {
        let refusal = a.try_shoal(&undo).unwrap_err();
        refusal.contains("node b cannot encrypt").then_some(()).ok_or(refusal)
    });
}

#[test]
fn encryption_record_of_a_removed_node_does_not_return() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "hollow");
    let mut b = Machine::worker(&segment, "b", "hollow", &a);
    a.field("node/b", RECORD);
    b.kill_9();
    a.shoal(&["leave", "b", "--force"]);
    // Its disk still has the Node, and the hollow runtime starts with a new key, which it tries to publish.
    b.up(&[]);
    let is_forgotten = || {
        let paths = a.try_shoal(&["members", "--paths", "--no-headers"])?;
        same((a.nodes()?.len(), paths.trim()), (1, ""))
    };
    wait_until("the peer is removed", PATIENCE, is_forgotten);
    holds("it stays removed", Duration::from_secs(3), is_forgotten);
    b.kill_9_if_it_runs();
}

#[test]
fn encryption_setting_and_records_survive_other_writes() {
    let segment = Segment::new();
    let mut a = Machine::found(&segment, "a", "hollow");
    let _b = Machine::worker(&segment, "b", "hollow", &a);
    let is_on = |a: &Machine| {
        let stored =
            a.try_kubectl(&["-n=kube-system", "get", "cm/shoal-settings", r"-o=jsonpath={.data.network\.encryption}"])?;
        let record = a.try_kubectl(&["get", "node/a", &format!("-o=jsonpath={{{RECORD}}}")])?;
        same((stored.trim(), record.contains("require")), ("wireguard", true))
    };
    wait_until("the default is stored", PATIENCE, || is_on(&a));
    for change in ["shoal.dev/wireguard=other", "shoal.dev/wireguard-"] {
        let written = a.kubectl(&["annotate", "node/a", "--overwrite", change, &format!("-o=jsonpath={{{RECORD}}}")]);
        assert!(written.contains("require"), "{change}: {written}");
    }
    let replaced = wait_until("the Node is replaced", PATIENCE, || {
        replace_without(&a, "node/a", "/metadata/annotations", "shoal.dev/wireguard")
    });
    assert!(replaced.contains("encryptsAll"), "{replaced}");
    let unset = a.try_shoal(&["config", "unset", ENCRYPTION]);
    for outcome in [unset, replace_without(&a, "cm/shoal-settings", "/data", ENCRYPTION)] {
        assert!(outcome.as_ref().is_err_and(|refusal| refusal.contains("set it to off")), "{outcome:?}");
    }

    let backup = segment.dir().join("plain.backup");
    let backup = backup.to_str().unwrap();
    a.shoal(&["config", "set", ENCRYPTION, "off"]);
    a.shoal(&["backup", "--plain", backup]);
    a.shoal(&["config", "unset", ENCRYPTION]);
    wait_until("the default applies again", PATIENCE, || is_on(&a));

    a.kill_9();
    a.set("SHOAL_NETWORK_ENCRYPTION", "off");
    a.up(&[]);
    a.wait_ready();
    a.shoal(&["config", "set", TOLERATION, "77s"]);
    a.shoal(&["restore", backup]);
    is_on(&a).unwrap();
    a.kubectl(&["-n=kube-system", "delete", "cm/shoal-settings", "--wait=false"]);
    a.kubectl(&["delete", "node/a", "--wait=false"]);
    wait_until("both are created again", PATIENCE, || is_on(&a));
}

#[test]
fn floating_api_address_fails_over() {
    let segment = Segment::new();
    let mut all = Machine::cluster(&segment, 3, |machine| {
        // The first holder listens on all addresses; its successor has to forward.
        if machine.name != "n0" {
            machine.set("SHOAL_LISTEN", &machine.at());
        }
    });
    wait_until("three voters", PATIENCE, || same(all[0].voters()?.len(), 3));
    let address = segment.address(200).to_string();
    all[0].shoal(&["config", "set", "api.address", &address]);
    let holder = |all: &[Machine]| {
        wait_until("one node holds the address", PATIENCE, || {
            let holders: Vec<usize> = (0..all.len()).filter(|nth| has_address(&all[*nth], &address)).collect();
            if let [one] = holders[..] { Ok(one) } else { Err(format!("held by {holders:?}")) }
        })
    };
    let kubeconfig = segment.dir().join("floating.kubeconfig");
    std::fs::write(&kubeconfig, all[0].local(&["kubeconfig"]).unwrap()).unwrap();
    assert!(std::fs::read_to_string(&kubeconfig).unwrap().contains(&format!("https://{address}:6443")));
    let client = Machine::new(&segment, "client", "hollow");
    let write = |name: &str| {
        let file = kubeconfig.to_str().unwrap();
        let words =
            ["kubectl", "--kubeconfig", file, "--request-timeout=2s", "create", "configmap", name, "--dry-run=server"];
        wait_until("the API answers at the floating address", PATIENCE, || client.run("env", &words));
    };
    write("before");

    let mut first = all.remove(holder(&all));
    first.kill_node_process();
    // A connection that is opened during the failover waits for the next holder.
    client.run("timeout", &["60", "bash", "-c", &format!("exec 3<>/dev/tcp/{address}/6443")]).unwrap();
    write("after");
    first.local(&["down"]).unwrap();
    assert!(!has_address(&first, &address));

    let second = holder(&all);
    all[second].terminate_node_process();
    assert!(!has_address(&all[second], &address), "a stopped node keeps the address");
}

#[test]
fn node_tunes_connection_tracking() {
    let segment = Segment::new();
    let all = Machine::cluster(&segment, 1, |_| {});
    let read = |name| all[0].run("cat", &[&format!("/proc/sys/net/netfilter/nf_conntrack_tcp_{name}")]).unwrap();
    assert_eq!([read("timeout_close_wait").trim(), read("be_liberal").trim()], ["3600", "1"]);
}
