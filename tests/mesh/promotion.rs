//! A promoted worker keeps running pods while its replica is filled.

use super::harness::process::ip;
use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

const FILLING: &str = "filling its replica while it keeps running";
const RESTARTED: &str = "starting again";

#[test]
fn a_promoted_worker_starts_pods_during_the_transfer_and_restarts_only_after_it() {
    crate::disks::use_separate();
    let segment = Segment::new();
    let voter = Machine::found(&segment, "a", "hollow");
    let worker = Machine::worker(&segment, "w", "hollow", &voter);
    let padding = format!("--from-literal=k={}", "x".repeat(120_000));
    for nth in 0..70 {
        voter.kubectl(&["create", "configmap", &format!("large{nth}"), &padding]);
    }
    let tc = |words: &str| ip(&format!("netns exec {} tc qdisc {words}", voter.namespace()));
    // The transfer takes over 20 s, and each Raft message of 1 MiB still arrives within its timeout.
    tc("add dev eth0 root tbf rate 3mbit burst 64kb latency 200ms");
    voter.kubectl(&["label", "node", "w", "shoal.dev/control-"]);
    wait_until("the transfer begins", PATIENCE, || same(worker.whole_log().contains(FILLING), true));

    let spec = r#"--overrides={"spec":{"nodeName":"w"}}"#;
    voter.kubectl(&["run", "during", "--image=shoal.local/toolbox:v1", spec]);
    wait_until("the worker runs a new pod", PATIENCE, || {
        same(voter.try_kubectl(&["get", "pod", "during", "-o=jsonpath={.status.phase}"])?.as_str(), "Running")
    });
    assert!(!worker.whole_log().contains(RESTARTED), "the transfer ended before the pod ran");

    tc("del dev eth0 root");
    wait_until("it switches to its replica", PATIENCE, || same(worker.whole_log().contains(RESTARTED), true));
    wait_until("it is a standby", PATIENCE, || worker.try_kubectl(&["get", "configmap", "large29"]));
    worker.wait_caught_up(&voter);
    assert!(worker.has_on_disk("large29"));
    assert_eq!(worker.whole_log().matches(RESTARTED).count(), 1);
}
