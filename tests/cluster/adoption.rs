//! Ending the process, gently or with -9, touches no container; the next start adopts them and has every object.

use std::time::Duration;

use super::node::{Node, run, web};
use crate::runtime_contract::daemon::Containerd;

#[test]
fn a_killed_node_keeps_its_containers_and_every_acknowledged_object() {
    let mut node = Node::start("embedded");
    node.apply(&web("kept", 2, "kept"));
    node.kubectl(&["rollout", "status", "deployment/kept", "--timeout=90s"]);
    for i in 0..20 {
        node.kubectl(&["create", "configmap", &format!("acknowledged-{i}"), "--from-literal=k=v"]);
    }
    let before = running(&node);
    let processes = container_processes(&node);
    assert!(!processes.is_empty(), "the pods have processes");

    node.kill_node_process();
    assert_eq!(container_processes(&node), processes, "containers run on without the node");
    node.launch();

    assert_eq!(running(&node), before, "same pods, same containers, no restart");
    assert_eq!(container_processes(&node), processes, "nothing was started again");
    let maps = node.kubectl(&["get", "configmaps", "-o", "name"]);
    assert_eq!(maps.matches("acknowledged-").count(), 20, "{maps}");

    node.terminate();
    node.launch();
    assert_eq!(running(&node), before, "a gentle stop leaves containers, too");
    node.kill_9();
    node.launch();
    assert_eq!(running(&node), before, "the loss of the edge process restarts no container either");
    node.kubectl(&["delete", "deployment", "kept"]);
    node.eventually(&["get", "pods", "-o", "name"], str::is_empty);
    assert!(container_processes(&node).is_empty(), "no container without a pod");
}

#[test]
fn a_container_that_ended_while_the_node_was_down_is_seen_and_restarted() {
    let mut node = Node::start("embedded");
    node.apply(&web("lost", 1, "lost"));
    node.kubectl(&["rollout", "status", "deployment/lost", "--timeout=90s"]);
    let processes = container_processes(&node);
    node.kill_node_process();
    for pid in &processes {
        run(std::process::Command::new("kill").args(["-9", pid]));
    }
    node.launch();
    let restarts = "-o=jsonpath={.items[0].status.containerStatuses[0].restartCount}";
    node.eventually(&["get", "pods", "-l", "app=lost", restarts], |count| count == "1");
    let last = "-o=jsonpath={.items[0].status.containerStatuses[0].lastState.terminated.exitCode}";
    assert_eq!(node.kubectl(&["get", "pods", "-l", "app=lost", last]), "137");
}

#[test]
fn a_node_keeps_the_runtime_that_has_its_pods_whatever_answers_at_its_next_start() {
    for begins_with_containerd in [true, false] {
        let mut daemon = Containerd::start();
        if !begins_with_containerd {
            daemon.stop();
        }
        let mut node = Node::start_with("auto", &format!("containerd_socket = {:?}\n", daemon.socket()));
        node.apply(&web("kept", 1, "kept"));
        node.kubectl(&["rollout", "status", "deployment/kept", "--timeout=90s"]);
        let before = running(&node);
        assert_eq!(before.contains("containerd://"), begins_with_containerd, "{before}");
        node.terminate();
        if begins_with_containerd {
            let said = node.refused("embedded");
            assert!(said.contains("1 pods of this node run in the containerd runtime"), "{said}");
            // It comes later than the node, as at a start of the machine.
            daemon.stop();
            let late = std::thread::spawn(move || {
                std::thread::sleep(Duration::from_secs(2));
                daemon.start_again();
                daemon
            });
            node.launch();
            daemon = late.join().expect("the daemon starts");
        } else {
            daemon.start_again();
            node.launch();
        }
        assert_eq!((running(&node), container_processes(&node).len()), (before, 1), "nothing was started again");
        drop(node);
        drop(daemon);
    }
}

#[test]
fn a_pod_whose_shim_was_killed_runs_again() {
    let node = Node::start("embedded");
    node.apply(&web("shot", 1, "shot"));
    node.kubectl(&["rollout", "status", "deployment/shot", "--timeout=90s"]);
    let pod = node.kubectl(&["get", "pods", "-o", "name"]);
    let [process] = &container_processes(&node)[..] else { panic!("one container") };
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).expect("it runs");
    let shim = status.lines().find_map(|line| line.strip_prefix("PPid:")).expect("it has a parent").trim();
    run(std::process::Command::new("kill").args(["-9", shim]));
    let restarts = "-o=jsonpath={.items[0].status.containerStatuses[0].restartCount}";
    node.eventually(&["get", "pods", "-l", "app=shot", restarts], |count| count == "1");
    node.kubectl(&["wait", "--for=condition=Ready", pod.trim(), "--timeout=30s"]);
    assert_eq!(container_processes(&node).len(), 1, "the former one has ended");
    node.eventually(&["get", "events"], |events| events.contains("SandboxChanged"));
}

/// Name, container id and restart count of each pod.
fn running(node: &Node) -> String {
    let what = "-o=jsonpath={range .items[*]}{.metadata.name} {.status.containerStatuses[0].containerID} \
                {.status.containerStatuses[0].restartCount}{\"\\n\"}{end}";
    node.kubectl(&["get", "pods", what])
}

/// Process ids of the echo servers in this node's pods, found by the text that only they have.
fn container_processes(node: &Node) -> Vec<String> {
    let text = node.cgroup();
    let mut found: Vec<String> = std::fs::read_dir("/proc")
        .expect("/proc")
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| name.bytes().all(|byte| byte.is_ascii_digit()))
        .filter(|pid| {
            std::fs::read(format!("/proc/{pid}/cgroup")).is_ok_and(|text_of| contains(&text_of, text.as_bytes()))
        })
        .filter(|pid| std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| contains(&line, b"http-echo")))
        .collect();
    found.sort();
    found
}

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    haystack.windows(needle.len()).any(|window| window == needle)
}
