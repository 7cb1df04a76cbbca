//! Three commands on three machines make a cluster: its nodes, its pods on real containers, its APIs, and a death.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};
use crate::cluster::node::web;
use crate::margin::time_limit;

/// Until a node that joins is an object. One second is meant; the rest is for busy machines.
const JOINS: Duration = Duration::from_secs(5);
/// Until a killed node is shown as not Ready: `control.declare_after`.
const DIES: Duration = Duration::from_secs(3);

/// A pod of the deployment.
#[derive(Debug, Clone)]
struct Pod {
    name: String,
    node: String,
    ip: String,
}

#[test]
fn three_commands_make_a_cluster_that_outlives_the_death_of_a_node() {
    let segment = Segment::new();
    let a = Machine::found(&segment, "a", "embedded");
    let token = a.token(&["--ttl", "1h"]);
    let b = joins(&segment, "b", &a, &token);
    let mut c = joins(&segment, "c", &a, &token);
    for api in [&a, &b, &c] {
        shows_three_ready_nodes(api);
        tells_its_members(api);
        reads_other_nodes(api);
    }
    let pods = a_deployment_spreads(&a);
    a_pod_reaches_all_others_under_its_own_address(&a, &pods);
    std::thread::scope(|scope| {
        for api in [&a, &b, &c] {
            scope.spawn(|| logs_and_exec_work(api, &pods));
        }
    });
    let containers = containers_of(&a, "c");
    dies_and_comes_back(&a, &b, &mut c);
    wait_until("the containers were left alone", PATIENCE, || same(containers_of(&b, "c"), containers.clone()));
}

/// Joins, and tells how long it took from the start of the process to the Node object.
fn joins(segment: &Segment, name: &str, seed: &Machine, token: &str) -> Machine {
    let mut machine = Machine::new(segment, name, "embedded");
    let started = Instant::now();
    machine.join(seed, token);
    wait_until("the node is an object", PATIENCE, || seed.try_kubectl(&["get", "node", name]).map(drop));
    time_limit("from the start of the process to the Node object", started.elapsed(), JOINS);
    machine.wait_ready();
    machine
}

fn shows_three_ready_nodes(api: &Machine) {
    wait_until("three nodes are Ready", PATIENCE, || {
        let nodes = api.nodes()?;
        same(nodes.iter().map(String::as_str).collect::<Vec<_>>(), vec!["a", "b", "c"])?;
        nodes.iter().try_for_each(|node| api.sees_ready(node, true))
    });
}

fn reads_other_nodes(api: &Machine) {
    for node in ["a", "b", "c"] {
        let read = |page: &str| api.kubectl(&["get", "--raw", &format!("/api/v1/nodes/{node}/proxy/{page}")]);
        assert_eq!(read("healthz"), "ok");
        assert!(read("metrics").contains("kubelet_running_pods "));
        assert!(read("pods").contains("PodList"));
        assert!(!read("logs/").is_empty());
    }
}

fn tells_its_members(api: &Machine) {
    wait_until("three members are alive", PATIENCE, || api.sees(&[("a", "alive"), ("b", "alive"), ("c", "alive")]));
    let table = api.shoal(&["members"]);
    let header: Vec<&str> = table.lines().next().unwrap_or_default().split("   ").map(str::trim).collect();
    for column in ["NAME", "STATE", "INCARNATION", "ROUND TRIP", "VERSION", "ROLE", "ADDRESS", "AGE"] {
        assert!(header.contains(&column), "{column} in {table}");
    }
    let wide = api.shoal(&["members", "-o", "wide"]);
    assert!(wide.contains("ZONE") && wide.contains("POD CIDR"), "{wide}");
    let status = api.shoal(&["status"]);
    assert!(status.contains("Members") && status.contains("3 alive"), "{status}");
    let members: Value = serde_json::from_str(&api.shoal(&["members", "-o", "json"])).expect("JSON");
    let items = members["items"].as_array().expect("a list");
    let ranges: BTreeSet<&str> = items.iter().filter_map(|member| member["podCIDR"].as_str()).collect();
    assert_eq!(ranges.len(), 3, "every node has pod addresses of its own: {members}");
    assert!(items.iter().any(|member| member["role"] == "voter"), "{members}");
}

fn a_deployment_spreads(api: &Machine) -> Vec<Pod> {
    api.apply(&web("web", 6, "served"));
    api.rolled_out("web");
    let pods = pods_of(api);
    assert_eq!(pods.len(), 6, "{pods:?}");
    let mut one_of_each = BTreeMap::new();
    for pod in pods {
        one_of_each.entry(pod.node.clone()).or_insert(pod);
    }
    assert_eq!(one_of_each.keys().collect::<Vec<_>>(), ["a", "b", "c"], "pods spread");
    one_of_each.into_values().collect()
}

fn pods_of(api: &Machine) -> Vec<Pod> {
    let list: Value =
        serde_json::from_str(&api.kubectl(&["get", "pods", "-l", "app=web", "-o", "json"])).expect("JSON");
    let text = |pod: &Value, pointer: &str| pod.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
    let pod = |pod| Pod {
        name: text(pod, "/metadata/name"),
        node: text(pod, "/spec/nodeName"),
        ip: text(pod, "/status/podIP"),
    };
    list["items"].as_array().expect("a list").iter().map(pod).collect()
}

/// What pods tell in their logs is who asked them.
fn a_pod_reaches_all_others_under_its_own_address(api: &Machine, pods: &[Pod]) {
    for from in pods {
        for to in pods.iter().filter(|to| to.node != from.node) {
            let path = format!("from-{}-to-{}", from.node, to.node);
            let url = format!("http://{}:8080/{path}", to.ip);
            let said = api.kubectl(&["exec", &from.name, "--", "wget", "-q", "-T", "5", "-O", "-", &url]);
            assert_eq!(said.trim(), "served", "{from:?} to {to:?}");
            let line = format!("{} GET /{path} 200", from.ip);
            wait_until("the pod saw who asked", PATIENCE, || {
                let log = api.try_kubectl(&["logs", &to.name])?;
                if log.contains(&line) { Ok(()) } else { Err(format!("{line:?} is not in {log}")) }
            });
        }
    }
}

fn logs_and_exec_work(api: &Machine, pods: &[Pod]) {
    for pod in pods {
        let name = &pod.name;
        let log = api.kubectl(&["logs", name]);
        assert!(log.contains("listening on 8080"), "logs of {pod:?} through {}: {log}", api.name);
        let host = api.kubectl(&["exec", name, "--", "hostname"]);
        assert_eq!(host.trim(), name, "exec in {pod:?} through {}", api.name);
        let code = api.try_kubectl(&["exec", name, "--", "sh", "-c", "echo out; exit 7"]).expect_err("it exits with 7");
        assert!(code.contains("out") && code.contains("exit code 7"), "{code}");
    }
}

/// Kills `c`, and tells how long it took until `b` showed it; the rest works meanwhile. Then it comes back, without
/// seed and token.
fn dies_and_comes_back(a: &Machine, b: &Machine, c: &mut Machine) {
    let watch = b.watch_ready("c");
    watch.wait("the watch begins", |ready| ready == "True");
    let killed = Instant::now();
    c.kill_9();
    let took = watch.wait("the node is not Ready", |ready| ready != "True") - killed;
    time_limit("from the kill to NotReady", took, DIES);
    a_pod_runs_on(a, b, "meanwhile");
    c.up(&[]);
    c.wait_ready();
    wait_until("the others see it again", PATIENCE, || b.sees_ready("c", true));
}

fn a_pod_runs_on(a: &Machine, b: &Machine, name: &str) {
    a.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  nodeName: {}\n  terminationGracePeriodSeconds: 1\n  \
         containers:\n  - {{name: main, image: \"shoal.local/toolbox:latest\", imagePullPolicy: IfNotPresent, args: [http-echo]}}\n",
        b.name
    ));
    wait_until("the pod's log is served", PATIENCE, || {
        let log = a.try_kubectl(&["logs", name])?;
        if log.contains("listening") { Ok(()) } else { Err(log) }
    });
    b.kubectl(&["delete", "pod", name]);
}

/// Name, container and restarts of each pod on a node that runs.
fn containers_of(api: &Machine, node: &str) -> String {
    let what = "-o=jsonpath={range .items[*]}{.metadata.name} {.status.phase} {.status.containerStatuses[0].containerID} \
                {.status.containerStatuses[0].restartCount}{\"\\n\"}{end}";
    api.kubectl(&["get", "pods", "--field-selector", &format!("spec.nodeName={node}"), what])
}
