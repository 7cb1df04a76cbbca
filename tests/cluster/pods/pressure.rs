//! Real scarcity, within a control group and a loop device of the test's own: who causes it is evicted, and no other pod.

use std::path::Path;
use std::process::Command;

use shoal::runtime::cgroup::{self, GroupValues};

use super::super::node::{Node, run};
use super::{becomes, field, node_becomes, node_on, pod, ready, shell};

fn evicts(node: &Node, script: &str, resource: &str, condition: &str) {
    node.apply(&pod("modest", "", &[shell("sleep 1000", "")]));
    ready(node, "modest");
    let volumes = "  volumes: [{name: disk, emptyDir: {}}, {name: memory, emptyDir: {medium: Memory}}]\n";
    let mounts = "volumeMounts: [{name: disk, mountPath: /disk}, {name: memory, mountPath: /memory}]";
    node.apply(&pod("greedy", volumes, &[shell(&format!("{script}; exec sleep 1000"), mounts)]));
    // The condition is itself a write to the store, made while the resource is scarce.
    node_becomes(node, condition, "True");
    becomes(node, "greedy", ".status.phase", "Failed");
    let message = field(node, "greedy", ".status.message");
    assert!(message.starts_with(&format!("The node was low on resource: {resource}.")), "{message}");
    node.eventually(&["get", "node", "node-a", "-o=jsonpath={.spec.taints[*].key}"], |keys| keys.contains("-pressure"));
    assert_eq!(field(node, "modest", ".status.phase"), "Running");
}

fn limited(values: GroupValues) -> Node {
    let node = node_on(None);
    cgroup::set(Path::new(&node.cgroup()), &GroupValues { shares: 1024, ..values }).unwrap();
    node
}

/// Runs `test` with a node whose data directory, the store's log included, is a file system of 1 GiB and 4,000 inodes.
fn on_small_disk(test: impl Fn(&Node)) {
    let mut node = Node::unconfigured("embedded");
    let (file, point) = (node.data.path().join("disk"), node.data.path().join("node"));
    run(Command::new("mkfs.ext4").args(["-q", "-m", "0", "-N", "4000"]).arg(&file).arg("1G"));
    run(Command::new("mount").args(["--mkdir", "-o", "loop"]).arg(&file).arg(&point));
    run(Command::new("rmdir").arg(point.join("lost+found")));
    run(Command::new("chmod").arg("700").arg(&point));
    node.launch();
    node.busybox();
    test(&node);
    node.kill_9();
    node.down();
    run(Command::new("umount").arg("--lazy").arg(&point));
    std::fs::remove_dir(point).unwrap();
}

#[test]
#[ignore = "waits for evictions: scripts/soak node"]
fn memory_runs_out() {
    let node = limited(GroupValues { memory_bytes: 300 << 20, ..GroupValues::default() });
    evicts(&node, "dd if=/dev/zero of=/memory/file bs=1M count=220", "memory", "MemoryPressure");
}

#[test]
#[ignore = "waits for evictions: scripts/soak node"]
fn processes_run_out() {
    let node = limited(GroupValues { processes: Some(200), ..GroupValues::default() });
    evicts(&node, "(for n in $(seq 300); do sleep 1000 & done)", "pids", "PIDPressure");
}

#[test]
#[ignore = "waits for evictions: scripts/soak node"]
fn the_disk_of_the_store_runs_out() {
    on_small_disk(|node| evicts(node, "dd if=/dev/zero of=/disk/file bs=1M", "ephemeral-storage", "DiskPressure"));
}

#[test]
#[ignore = "waits for evictions: scripts/soak node"]
fn inodes_run_out() {
    on_small_disk(|node| evicts(node, "cd /disk; seq 5000 | xargs touch 2>/dev/null", "inodes", "DiskPressure"));
}
