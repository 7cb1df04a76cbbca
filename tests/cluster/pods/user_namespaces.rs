//! Pods with `hostUsers: false` are root inside and nobody on the machine, or do not run.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use super::super::node::{Node, text};
use super::confinement::is_refused;
use super::leftovers::marks;
use super::{becomes, field, inside, node_on, on_both_runtimes, pod, processes, ready, shell, until};

const OWN_USERS: &str = "  hostUsers: false\n";

/// Found out without the node, whose own answer is under test.
fn kernel_allows() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let version: Vec<u32> = release.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    let disk = nix::sys::statfs::statfs(&std::env::temp_dir()).unwrap().filesystem_type();
    version >= vec![6, 3]
        && disk == nix::sys::statfs::EXT4_SUPER_MAGIC
        && Command::new("unshare").args(["--user", "true"]).status().unwrap().success()
}

#[test]
fn a_pod_gets_users_of_its_own_or_is_refused() {
    on_both_runtimes(|node| {
        let status = |path: &str| node.kubectl(&["get", "node", "node-a", &format!("-o=jsonpath={{.status.{path}}}")]);
        if status("runtimeHandlers[0].features.userNamespaces") == "true" {
            return have_their_own_users(node);
        }
        assert!(!kernel_allows());
        node.apply(&pod("users", OWN_USERS, &[shell("sleep 1000", "")]));
        is_refused(node, "users", "UserNamespacesUnsupported");
    });
}

fn have_their_own_users(node: &Node) {
    let disk = node.data.path().join("volume");
    let volumes = format!("{OWN_USERS}  volumes: [{{name: v, hostPath: {{path: {}}}}}]\n", text(&disk));
    let root = "workingDir: /new/dir, volumeMounts: [{name: v, mountPath: /v}], \
                securityContext: {capabilities: {add: [NET_ADMIN]}}";
    node.apply(&pod("root", &volumes, &[shell("touch here /v/first; exec sleep 1000", root)]));
    let shared = format!(
        "{OWN_USERS}  shareProcessNamespace: true\n  securityContext: {{runAsUser: 7, fsGroup: 9, \
         sysctls: [{{name: net.ipv4.tcp_fin_timeout, value: '33'}}]}}\n"
    );
    let hardened = "securityContext: {readOnlyRootFilesystem: true, procMount: Unmasked}";
    node.apply(&pod("user", &shared, &[shell("echo up > /dev/stdout; exec sleep 1000", hardened)]));
    node.apply(&pod(
        "mighty",
        OWN_USERS,
        &[shell("exec sleep 1000", "tty: true, securityContext: {privileged: true}")],
    ));
    node.apply(&pod("beyond", OWN_USERS, &[shell("true", "securityContext: {runAsUser: 65536}")]));
    let [one, two, three] = ["root", "user", "mighty"].map(|name| first_id(node, name));
    assert!(one != two && two != three && one != three);

    until("its first process writes", &true, || disk.join("first").exists());
    let script = "touch /v/second; chown 5:6 /v/second; stat -c %u:%g / /bin/sh . here /etc/hosts /v/first";
    assert_eq!(inside(node, "root", "main", script), ["0:0"; 6].join("\n"));
    let owners =
        ["first", "second"].map(|name| fs::metadata(disk.join(name)).map(|file| (file.uid(), file.gid())).unwrap());
    assert_eq!(owners, [(0, 0), (5, 6)], "on disk, ids are the pod's own");
    assert_eq!(inside(node, "root", "main", "ip link set lo mtu 2000; cat /sys/class/net/lo/mtu"), "2000");
    assert_eq!(
        inside(node, "root", "main", "cat /proc/self/cgroup"),
        inside(node, "root", "main", "cat /proc/1/cgroup")
    );
    assert_eq!(inside(node, "mighty", "main", "mknod /tmp/disk b 7 0 2>/dev/null || echo refused"), "refused");
    node.eventually(&["logs", "user"], |log| log == "up\n");
    let script = "id -u; cat /proc/sys/net/ipv4/tcp_fin_timeout; head -c 2 /var/run/secrets/*/serviceaccount/token";
    assert_eq!(inside(node, "user", "main", script), "7\n33\ney");
    becomes(node, "beyond", ".status.containerStatuses[0].state.waiting.reason", "CreateContainerConfigError");

    let uid = field(node, "user", ".metadata.uid");
    node.kubectl(&["delete", "pod", "user", "--now", "--timeout=90s"]);
    until("residue", &None, || marks(node).into_iter().find(|mark| mark.contains(&uid)));
}

/// Where the pod's range begins, as a command in it sees; on the machine, all its processes are within that range.
fn first_id(node: &Node, name: &str) -> u32 {
    ready(node, name);
    let map = inside(node, name, "main", "cat /proc/self/uid_map");
    let map: Vec<u32> = map.split_whitespace().map(|number| number.parse().unwrap()).collect();
    assert!(map[0] == 0 && map[1] >= 65_536 && map[2] == 65_536, "{map:?}");
    let pids = processes(node, &field(node, name, ".metadata.uid"));
    until("users on the machine", &true, || {
        let users: Vec<u32> =
            pids.iter().flat_map(|pid| fs::metadata(format!("/proc/{pid}"))).map(|one| one.uid()).collect();
        !users.is_empty() && users.iter().all(|user| (map[1]..map[1] + map[2]).contains(user))
    });
    map[1]
}

#[test]
fn the_first_process_of_a_shared_namespace_is_no_way_to_the_machine() {
    let node = node_on(None);
    let tracer = shell("sleep 1000", "securityContext: {capabilities: {add: [SYS_PTRACE]}}");
    node.apply(&pod("one", "  shareProcessNamespace: true\n", &[tracer]));
    ready(&node, "one");
    let script =
        "ls /proc/1/root/ /proc/1/root/.. /proc/1/root/../../.. 2>/dev/null | grep -c etc; grep CapPrm /proc/1/status";
    assert_eq!(inside(&node, "one", "main", script), "0\nCapPrm:\t0000000000000000");
}
