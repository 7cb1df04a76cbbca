//! Device plugins, CDI resources and the pod resources API on a real node, through faults of the plugin and the node.
#![cfg(test)]

mod plugin;

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::super::node::Node;
use super::{becomes, field, inside, pod, ready, shell, until};
use crate::mesh::csi::wire::{Wire, bytes};
use crate::runtime_contract::image;
use plugin::{RESOURCE, TestPlugin, call};

const DEVICES: [&str; 4] = ["a", "b", "c", "d"];
const HEALTH: &str = ".status.containerStatuses[0].allocatedResourcesStatus[?(@.name=='plugin.test/widget')].resources";

#[test]
fn devices_are_assigned_once_through_plugin_and_node_failures() {
    let host = tempfile::tempdir().unwrap();
    let directories = write_cdi_files(host.path());
    let library = host.path().join("library");
    fs::write(&library, "library\n").unwrap();
    let mut node = Node::start_with("embedded", &format!("devices.cdi_directories = {directories:?}\n"));
    node.busybox();
    let declared = r#"{"status": {"capacity": {"admin.test/dongle": "2"}}}"#;
    node.kubectl(&["patch", "node", "node-a", "--subresource=status", "--type=merge", "-p", declared]);

    let first = TestPlugin::start(&path(&node, "device-plugins/widget.sock"), &library, &DEVICES);
    register(&node);
    a_pod_gets_all_kinds_of_resources(&node, &first);
    pod_resources_are_listed(&node);

    first.hang();
    node.apply(&user("second", 1));
    until("calls of Allocate", &3, || first.calls("Allocate").len());
    node.apply(&pod("plain", "", &[shell("sleep 1000", "")]));
    ready(&node, "plain");
    drop(first);
    has_event(&node, "Failed", "failed to allocate plugin.test/widget: Allocate");
    has_event(&node, "DevicePluginDisconnected", RESOURCE);
    has_amounts(&node, RESOURCE, "4 0");

    let watched = TestPlugin::start(&path(&node, "plugins_registry/widget.sock"), &library, &DEVICES);
    assert_eq!(widgets(&node, "second"), "c", "the failed allocation has leaked nothing");
    watched.list(&["a", "b", "c", "d!"]);
    has_amounts(&node, RESOURCE, "4 3");
    becomes(&node, "first", HEALTH, r#"[{"health":"Unhealthy","resourceID":"d"}]"#);
    watched.list(&DEVICES);
    has_amounts(&node, RESOURCE, "4 4");

    restarts_lose_no_assignment(&mut node);
    assert!(!path(&node, "device-plugins/widget.sock").exists(), "its removal makes a plugin register again");
    assert_eq!(watched.calls("Allocate"), ["c", "b", "ac"]);
    assert_eq!(field(&node, "first", ".status.containerStatuses[0].restartCount"), "0");
    has_amounts(&node, "admin.test/dongle", "2 2");
    has_amounts(&node, "cdi.test/card", "2 2");
}

/// Two cards under five names, a file of the plugin's own, and a malformed file.
fn write_cdi_files(root: &Path) -> [PathBuf; 2] {
    let directories = ["static", "dynamic"].map(|name| root.join(name));
    directories.iter().for_each(|directory| fs::create_dir(directory).unwrap());
    let device = |name: &str, minors: &[u32]| {
        let node =
            |minor: &u32| json!({ "path": format!("/dev/card{minor}"), "type": "c", "major": 60, "minor": minor });
        json!({ "name": name, "containerEdits": { "deviceNodes": minors.iter().map(node).collect::<Vec<_>>() } })
    };
    let cards =
        [device("0", &[0]), device("1", &[1]), device("id-x", &[0]), device("id-y", &[1]), device("all", &[0, 1])];
    let cards = json!({ "cdiVersion": "0.5.0", "kind": "cdi.test/card", "devices": cards });
    fs::write(directories[0].join("cards.json"), cards.to_string()).unwrap();
    fs::write(directories[0].join("broken.yaml"), "cdiVersion: 0.5.0\nkind: [\n").unwrap();
    let own = "cdiVersion: 0.3.0\nkind: k8s.plugin.test/claim\ndevices: [{name: extra, containerEdits: {env: [X=y]}}]";
    fs::write(directories[1].join("claim.yaml"), own).unwrap();
    directories
}

fn register(node: &Node) {
    let socket = path(node, "device-plugins/kubelet.sock");
    let request = |version: &str, endpoint: &str, resource: &str| {
        let message = [bytes(1, version), bytes(2, endpoint), bytes(3, resource)].concat();
        call(&socket, "/v1beta1.Registration/Register", &message).is_some()
    };
    assert!(request("v1beta1", "widget.sock", RESOURCE));
    assert!(!request("v1alpha", "widget.sock", RESOURCE));
    assert!(!request("v1beta1", "widget.sock", "kubernetes.io/widget"));
    assert!(!request("v1beta1", "../device-plugins/widget.sock", RESOURCE));
    has_event(node, "FailedRegisterPlugin", "v1alpha");
    has_amounts(node, RESOURCE, "4 4");
}

fn a_pod_gets_all_kinds_of_resources(node: &Node, plugin: &TestPlugin) {
    let limits = |more: &str| format!("resources: {{limits: {{{RESOURCE}: 1{more}}}}}");
    let init = format!("{{name: init, image: {:?}, command: [echo, $(WIDGETS)], {}}}", image::NAME, limits(""));
    let main = shell("sleep 1000", &limits(", cdi.test/card: 1, admin.test/dongle: 1"));
    node.apply(&pod("first", &format!("  initContainers:\n  - {init}\n"), &[main]));
    assert_eq!(widgets(node, "first"), "d", "the plugin's preference");
    assert_eq!(node.kubectl(&["logs", "first", "-c", "init"]), "d\n");
    assert_eq!(plugin.calls("PreStartContainer"), ["d", "d"]);
    let seen = inside(node, "first", "main", "echo $X /dev/card* $(cat /lib/widget); test -c /dev/widget -a -d /state");
    assert_eq!(seen, "y /dev/card0 library");
    becomes(node, "first", HEALTH, r#"[{"health":"Healthy","resourceID":"d"}]"#);
    has_event(node, "InvalidCDISpec", "broken.yaml");
    assert!(!node.kubectl(&["get", "node", "node-a", "-o=jsonpath={.status.capacity}"]).contains("claim"));

    let greedy = shell("true", &format!("resources: {{limits: {{{RESOURCE}: 4}}}}"));
    node.apply(&pod("greedy", "  nodeName: node-a\n", &[greedy]));
    becomes(node, "greedy", ".status.reason", &format!("OutOf{RESOURCE}"));
}

fn pod_resources_are_listed(node: &Node) {
    let socket = path(node, "pod-resources/kubelet.sock");
    let request = |method: &str, message: &[u8]| call(&socket, &format!("/v1.PodResourcesLister/{method}"), message);
    // Resource, device ID and NUMA node.
    let device = |entry: Wire| format!("{} {} {}", entry.text(1), entry.text(2), entry.field(3).field(1).text(1));
    let list = || request("List", &[]).unwrap().all(1);
    // The agent may see the final phase of the rejected pod later than kubectl does.
    until("listed pods", &vec!["first".to_owned()], || list().iter().map(|pod| pod.text(1)).collect());
    let pods = list();
    let containers = pods[0].all(3);
    assert_eq!(containers.iter().map(|container| container.text(1)).collect::<Vec<_>>(), ["main"]);
    let devices: Vec<_> = containers[0].all(2).into_iter().map(device).collect();
    assert_eq!(devices, ["cdi.test/card id-x ", "plugin.test/widget d 1"]);
    let get = |name: &str| request("Get", &[bytes(1, name), bytes(2, "default")].concat()).map(|pod| pod.field(1).0);
    assert_eq!((get("first"), get("missing")), (Some(pods[0].0.clone()), None));
    assert_eq!(request("GetAllocatableResources", &[]).unwrap().all(1).len(), 6);
}

fn restarts_lose_no_assignment(node: &mut Node) {
    node.kill_9();
    node.launch();
    node.apply(&user("third", 1));
    assert_eq!(widgets(node, "third"), "b");
    becomes(node, "third", HEALTH, r#"[{"health":"Healthy","resourceID":"b"}]"#);

    node.kill_9();
    fs::write(path(node, "devices.json"), "{\"pods\":").unwrap();
    node.launch();
    node.kubectl(&["delete", "pod", "second"]);
    node.apply(&user("fourth", 2));
    assert_eq!(widgets(node, "fourth"), "ac", "the free device and the released one");
}

fn user(name: &str, amount: u32) -> String {
    pod(name, "", &[shell("sleep 1000", &format!("resources: {{limits: {{{RESOURCE}: {amount}}}}}"))])
}

/// Waits for a pod, and returns the IDs that the plugin gave it.
fn widgets(node: &Node, pod: &str) -> String {
    ready(node, pod);
    inside(node, pod, "main", "echo $WIDGETS")
}

/// Waits for the capacity and the allocatable amount of a resource.
fn has_amounts(node: &Node, resource: &str, expected: &str) {
    let name = resource.replace('.', "\\.");
    let query = format!("-o=jsonpath={{.status.capacity.{name}}} {{.status.allocatable.{name}}}");
    node.eventually(&["get", "node", "node-a", &query], |found| found == expected);
}

fn has_event(node: &Node, reason: &str, text: &str) {
    let selector = format!("--field-selector=reason={reason}");
    node.eventually(&["get", "events", "-A", &selector, "-o=jsonpath={..message}"], |found| found.contains(text));
}

fn path(node: &Node, name: &str) -> PathBuf {
    node.data.path().join("node").join(name)
}
