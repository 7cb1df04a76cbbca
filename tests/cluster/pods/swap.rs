//! `LimitedSwap` on a machine with cgroup v2 and swap.

use std::fs;

use super::super::node::Node;
use super::{Containerd, becomes, field, inside, pod, ready, shell};

const SLEEP: &str = "trap exit TERM; sleep 3600 & wait";
const LIMITED: &str = "agent.swap_behavior = \"LimitedSwap\"\n";
const BURSTABLE: &str = "resources: {requests: {memory: 56Mi}, limits: {memory: 64Mi}}";
/// Holds more than the memory limit at once.
const ALLOCATE: &str = "dd if=/dev/zero of=/dev/null bs=72M count=1 2>/dev/null && echo fits";

#[test]
#[ignore = "needs cgroup v2 and swap: scripts/soak vm-swap-nfs"]
fn pods_swap_only_after_the_node_opts_in() {
    let mut node = Node::start("embedded");
    node.busybox();
    node.apply(&pod("early", "", &[shell(SLEEP, BURSTABLE)]));
    ready(&node, "early");
    node.terminate();
    fs::write(node.config(), format!("{LIMITED}{}", fs::read_to_string(node.config()).unwrap())).unwrap();
    node.launch();
    check_limited_swap(&node);
    assert_eq!(field(&node, "early", ".status.containerStatuses[0].restartCount"), "0");
    assert!(node.try_kubectl(&["exec", "early", "--", "sh", "-c", ALLOCATE]).is_err());
    becomes(&node, "early", ".status.containerStatuses[0].lastState.terminated.reason", "OOMKilled");
}

#[test]
#[ignore = "needs cgroup v2 and swap: scripts/soak vm-swap-nfs"]
fn containerd_applies_the_same_limits() {
    let daemon = Containerd::start();
    let node = Node::start_with("containerd", &format!("{LIMITED}containerd_socket = {:?}\n", daemon.socket()));
    node.busybox();
    check_limited_swap(&node);
}

fn check_limited_swap(node: &Node) {
    let named = |name: &str, rest: &str| shell(SLEEP, rest).replace("name: main", &format!("name: {name}"));
    let containers =
        [named("main", BURSTABLE), named("open", "resources: {requests: {memory: 56Mi}}"), named("none", "")];
    node.apply(&[pod("mixed", "", &containers), pod("best-effort", "", &[shell(SLEEP, "")])].concat());
    let limit = |class: &str, pod: &str, child: &str| -> u64 {
        let uid = field(node, pod, ".metadata.uid");
        let file = format!("/sys/fs/cgroup/{}/{class}/pod{uid}/{child}/memory.swap.max", node.cgroup());
        fs::read_to_string(file).unwrap().trim().parse().unwrap()
    };
    ready(node, "best-effort");
    assert_eq!(limit("besteffort", "best-effort", ""), 0);

    ready(node, "mixed");
    let share = (56 << 20) * meminfo("SwapTotal:") / meminfo("MemTotal:") / 4096 * 4096;
    let limits = || ["main.0", "open.0", "none.0"].map(|child| limit("burstable", "mixed", child));
    assert_eq!(limits(), [share, share, 0]);
    assert_eq!(inside(node, "mixed", "main", ALLOCATE), "fits");
    let capacity = node.kubectl(&["get", "node", "node-a", "-o=jsonpath={.status.nodeInfo.swap.capacity}"]);
    assert_eq!(capacity, meminfo("SwapTotal:").to_string());

    let patch = r#"{"spec":{"containers":[{"name":"main","resources":{"limits":{"memory":"96Mi"}}}]}}"#;
    node.kubectl(&["patch", "pod", "mixed", "--subresource=resize", "-p", patch]);
    becomes(node, "mixed", ".status.containerStatuses[?(@.name=='main')].resources.limits.memory", "96Mi");
    assert_eq!(limits(), [share, share, 0]);
}

fn meminfo(name: &str) -> u64 {
    let all = fs::read_to_string("/proc/meminfo").unwrap();
    let kibibytes = all.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim_end_matches("kB").trim();
    kibibytes.parse::<u64>().unwrap() << 10
}
