//! A container that is root with the default capabilities misuses every path that it can write. Nothing outside of its pod changes.

use std::fs;

use super::super::node::{Node, text};
use super::{becomes, field, inside, on_both_runtimes, pod, ready, shell};

const VOLUMES: &str = "  volumes: [{name: disk, emptyDir: {}}, {name: memory, emptyDir: {medium: Memory}}]\n";
const MOUNTS: &str = "volumeMounts: [{name: disk, mountPath: /disk}, {name: memory, mountPath: /memory}, \
                      {name: disk, mountPath: /part, subPath: part}]";

#[test]
fn a_hostile_pod_reaches_nothing_of_the_node() {
    on_both_runtimes(|node| {
        node.apply(&pod("evil", VOLUMES, &[shell("until [ -e /tmp/end ]; do sleep 0.1; done; exit 1", MOUNTS)]));
        let fills = "dd if=/dev/zero of=/etc/hosts bs=1M count=4; sleep 1000";
        node.apply(&pod("fills", "", &[shell(fills, "resources: {limits: {ephemeral-storage: 2Mi}}")]));
        ready(node, "evil");
        devices_and_kernel_are_closed(node);
        planted_links_lead_nowhere(node);
        becomes(node, "fills", ".status.reason", "Evicted");
    });
}

/// Each file is only opened: an attempt that succeeds changes nothing.
fn devices_and_kernel_are_closed(node: &Node) {
    let main = |script: &str| inside(node, "evil", "main", script);
    for (device, opens) in [("c 1 5", true), ("c 1 11", false), ("b 7 0", false), ("b 1 5", false)] {
        let said = main(&format!("mknod /dev/made {device} && (: >> /dev/made) 2>&1; rm /dev/made"));
        assert!(if opens { said.is_empty() } else { said.contains("not permitted") }, "{device}: {said}");
    }
    let files =
        "/proc/sys/kernel/core_pattern /proc/sysrq-trigger /sys/fs/cgroup/pids.max /sys/fs/cgroup/pids/pids.max";
    assert_eq!(main(&format!("for file in {files}; do (: >> $file) && echo $file; done; true")), "");
    assert_eq!(main("mount -t tmpfs none /tmp || unshare -U true || echo refused"), "refused");
    let most = main("cat /sys/fs/cgroup/pids.max || cat /sys/fs/cgroup/pids/pids.max");
    assert!(most.parse::<u32>().is_ok(), "its processes are bounded: {most}");
}

/// The node then reads the termination message, mounts the subPath again and removes the pod.
fn planted_links_lead_nowhere(node: &Node) {
    let outside = node.data.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "kept").unwrap();
    let plant = format!(
        "set -e; for d in / /disk /memory /dev/shm; do ln -s {0} $d/link; mkfifo $d/fifo; mkdir -m 0 $d/closed; done
         mv /disk/part /disk/moved; ln -s {0} /disk/part
         yes | head -c 1000000 > /dev/termination-log; chmod 0 /etc/hosts /dev/termination-log",
        text(&outside)
    );
    inside(node, "evil", "main", &plant);
    // The command may end with its container.
    let _ = node.try_kubectl(&["exec", "evil", "--", "touch", "/tmp/end"]);
    node.eventually(&["get", "events"], |events| events.contains("failed to prepare subPath"));
    let message = field(node, "evil", ".status.containerStatuses[0]..terminated.message");
    assert_eq!(message.len(), 4096);
    node.kubectl(&["delete", "pod", "evil", "--timeout=90s"]);
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 1);
    assert_eq!(fs::read_to_string(outside.join("file")).unwrap(), "kept");
}
