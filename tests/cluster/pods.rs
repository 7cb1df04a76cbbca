//! Pods on the embedded runtime as kubectl and the machine see them, one area a test and one node a test.
//!
//! Rooms: `network` addresses, ports, what containers share; `streams` logs and exec; `values` environment, volumes,
//! cgroups; `life` restarts, probes, hooks, ends; `security` users and capabilities; `objects` volumes made from API
//! objects; `disk` what containers may keep there; `hardened` charts that trust nobody, and faults of the machine; `leftovers` what must not stay.
//! `churn` many pods with kills; `confinement` AppArmor and user namespaces; `hostile` pods that attack the node; `outages` of the
//! node, its runtime and its machine; `pressure` real scarcity.

mod account;
#[cfg(test)]
mod certificates;
mod churn;
mod claims;
mod confinement;
mod connections;
#[cfg(test)]
mod cri;
#[cfg(test)]
mod debugging;
mod devices;
mod disk;
mod dra;
mod drivers;
mod hardened;
mod hostile;
#[cfg(test)]
mod image_volumes;
mod leftovers;
mod life;
#[cfg(test)]
mod limits;
mod metrics_reference;
mod network;
mod objects;
mod outages;
mod pressure;
#[cfg(test)]
mod pushed_images;
#[cfg(test)]
mod runtime_classes;
mod security;
#[cfg(test)]
mod snapshots;
mod static_pods;
mod streams;
#[cfg(test)]
mod swap;
mod top;
#[cfg(test)]
mod undo;
mod user_namespaces;
mod values;

use super::node::{Node, PATIENCE};
use crate::runtime_contract::daemon::Containerd;
use crate::runtime_contract::image;

/// A node with the busybox image, on the daemon where there is one.
fn node_on(daemon: Option<&Containerd>) -> Node {
    let node = match daemon {
        Some(daemon) => Node::start_with("containerd", &format!("containerd_socket = {:?}\n", daemon.socket())),
        None => Node::start("embedded"),
    };
    node.busybox();
    node
}

/// Runs `test` with a node of each runtime.
fn on_both_runtimes(test: impl Fn(&Node)) {
    test(&node_on(None));
    println!("passed on the embedded runtime; now containerd");
    let daemon = Containerd::start();
    test(&node_on(Some(&daemon)));
}

/// The container `main`, which runs `script` in busybox; `rest` is what else stands in it.
fn shell(script: &str, rest: &str) -> String {
    format!("{{name: main, image: {:?}, command: [sh, -c, {script:?}], {rest}}}", image::NAME)
}

/// The processes in the node's control groups whose path has `part` in it.
fn processes(node: &Node, part: &str) -> Vec<i32> {
    let all =
        std::fs::read_dir("/proc").unwrap().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let fits = |groups: String| groups.lines().any(|line| line.contains(&node.cgroup()) && line.contains(part));
    all.filter(|pid| std::fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(fits)).collect()
}

/// Waits until a condition of the node has the status `wanted`.
fn node_becomes(node: &Node, condition: &str, wanted: &str) {
    let path = format!("-o=jsonpath={{.status.conditions[?(@.type=='{condition}')].status}}");
    node.eventually(&["get", "node", "node-a", &path], |found| found == wanted);
}

/// One container of the built-in image: its name and what else stands in it (flow YAML, may be empty).
fn container(name: &str, rest: &str) -> String {
    let comma = if rest.is_empty() { "" } else { ", " };
    format!("{{name: {name}, image: \"shoal.local/toolbox:latest\", imagePullPolicy: IfNotPresent{comma}{rest}}}")
}

/// A pod that ends fast; `spec` is what else stands in its spec (block YAML, indented by two).
fn pod(name: &str, spec: &str, containers: &[String]) -> String {
    let grace =
        if spec.contains("terminationGracePeriodSeconds") { "" } else { "  terminationGracePeriodSeconds: 1\n" };
    let containers: String = containers.iter().map(|container| format!("  - {container}\n")).collect();
    format!(
        "---\napiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, labels: {{app: {name}, tier: gold}}}}\n\
         spec:\n{grace}{spec}  containers:\n{containers}"
    )
}

/// A field of a pod, by jsonpath.
fn field(node: &Node, pod: &str, path: &str) -> String {
    node.kubectl(&["get", "pod", pod, &format!("-o=jsonpath={{{path}}}")])
}

/// Waits until a field of a pod is `wanted`.
fn becomes(node: &Node, pod: &str, path: &str, wanted: &str) {
    node.eventually(&["get", "pod", pod, &format!("-o=jsonpath={{{path}}}")], |found| found == wanted);
}

/// Waits until a pod is Ready.
fn ready(node: &Node, pod: &str) {
    becomes(node, pod, ".status.conditions[?(@.type=='Ready')].status", "True");
}

/// Runs a script in a pod's container; its output without the last line's end.
fn inside(node: &Node, pod: &str, container: &str, script: &str) -> String {
    let said = node.kubectl(&["exec", pod, "-c", container, "--", "sh", "-c", script]);
    said.trim_end().to_owned()
}

/// Waits until `found` gives `wanted`.
fn until<T: PartialEq + std::fmt::Debug>(what: &str, wanted: &T, found: impl Fn() -> T) {
    let reached = crate::wait::until(&what, PATIENCE, || match found() {
        now if now == *wanted => Ok(()),
        now => Err(now),
    });
    reached.unwrap_or_else(|now| panic!("{what}: {now:?} is not {wanted:?}"));
}
