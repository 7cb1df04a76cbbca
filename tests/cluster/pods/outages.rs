//! Pods while the node's process, its runtime or its machine goes away.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::super::node::text;
use super::hardened::shim_of;
use super::{becomes, field, inside, node_becomes, node_on, pod, processes, ready, shell};
use crate::runtime_contract::daemon::Containerd;

/// Keeps a pod from being deleted while its node is not ready.
const TOLERANT: &str = "  tolerations: [{key: node.kubernetes.io/not-ready, operator: Exists}]\n";
const RESTARTS: &str = ".status.containerStatuses[0].restartCount";

#[test]
fn a_shutdown_of_the_machine_ends_pods_by_priority() {
    let mut node = node_on(None);
    let ends = node.data.path().join("ends");
    for (name, priority, lingers) in [("high", 100, 0), ("low", 1, 1)] {
        node.kubectl(&["create", "priorityclass", name, &format!("--value={priority}")]);
        let volumes = format!("  volumes: [{{name: ends, hostPath: {{path: {}}}}}]\n", text(&ends));
        let spec = format!("  priorityClassName: {name}\n  terminationGracePeriodSeconds: 60\n{volumes}{TOLERANT}");
        let script = format!("trap 'sleep {lingers}; echo {name} >> /ends/order; exit' 37; echo up; sleep 1000 & wait");
        node.apply(&pod(name, &spec, &[shell(&script, "volumeMounts: [{name: ends, mountPath: /ends}]")]));
        node.eventually(&["logs", name], |log| log == "up\n");
    }
    node.end_by("-PWR");
    assert_eq!(std::fs::read_to_string(ends.join("order")).unwrap(), "low\nhigh\n");
    node.launch();
    for name in ["low", "high"] {
        assert_eq!(field(&node, name, ".status['phase','reason']"), "Failed Terminated");
    }
}

#[test]
fn a_restarted_node_keeps_results_and_probes_what_lacks_a_volume() {
    let mut node = node_on(None);
    node.kubectl(&["create", "configmap", "map"]);
    let rest = "volumeMounts: [{name: v, mountPath: /v}], \
                readinessProbe: {exec: {command: [ls, /tmp/ok]}, periodSeconds: 1, timeoutSeconds: 60, failureThreshold: 1}";
    node.apply(&pod(
        "lacks",
        "  volumes: [{name: v, configMap: {name: map}}]\n",
        &[shell("touch /tmp/ok; sleep 1000", rest)],
    ));
    node.apply(&pod("done", "  restartPolicy: Never\n", &[shell("echo result | tee /dev/termination-log", "")]));
    ready(&node, "lacks");
    becomes(&node, "done", ".status.phase", "Succeeded");
    node.kubectl(&["delete", "configmap", "map"]);
    node.kill_node_process();
    node.launch();
    inside(&node, "lacks", "main", "rm /tmp/ok");
    becomes(&node, "lacks", ".status.containerStatuses[0].ready", "false");
    assert_eq!(field(&node, "done", ".status.containerStatuses[0].state.terminated.message"), "result\n");
    assert_eq!(node.kubectl(&["logs", "done"]), "result\n");
}

#[test]
fn a_silent_shim_neither_keeps_the_node_from_starting_nor_loses_its_pod() {
    let mut node = node_on(None);
    node.apply(&pod("silent", "", &[shell("exec sleep 1000", "")]));
    ready(&node, "silent");
    let uid = field(&node, "silent", ".metadata.uid");
    let (shim, before) = (Pid::from_raw(shim_of(&node, &uid)), processes(&node, &uid));
    kill(shim, Signal::SIGSTOP).unwrap();
    node.kill_node_process();
    node.launch();
    node.apply(&pod("other", "", &[shell("sleep 1000", "")]));
    ready(&node, "other");
    kill(shim, Signal::SIGCONT).unwrap();
    assert_eq!((processes(&node, &uid), field(&node, "silent", RESTARTS).as_str()), (before, "0"));
}

#[test]
fn nodes_on_one_containerd_leave_each_others_containers_alone() {
    let daemon = Containerd::start();
    let start = || {
        let node = node_on(Some(&daemon));
        node.apply(&pod("kept", "", &[shell("exec sleep 1000", "")]));
        ready(&node, "kept");
        node
    };
    let first = start();
    let before = processes(&first, "/pod");
    drop(start());
    assert_eq!((before.len(), processes(&first, "/pod")), (1, before));
}

#[test]
#[ignore = "takes a minute: scripts/soak node"]
fn without_containerd_the_node_is_not_ready_and_probes_kill_nothing() {
    let mut daemon = Containerd::start();
    let node = node_on(Some(&daemon));
    let probe = "livenessProbe: {exec: {command: ['true']}, periodSeconds: 1, timeoutSeconds: 30}";
    node.apply(&pod("well", TOLERANT, &[shell("sleep 1000", probe)]));
    ready(&node, "well");
    daemon.stop();
    node_becomes(&node, "Ready", "False");
    daemon.start_again();
    node_becomes(&node, "Ready", "True");
    ready(&node, "well");
    assert_eq!(field(&node, "well", RESTARTS), "0");
    assert!(!node.kubectl(&["get", "events"]).contains("Killing"));
}
