//! `kubectl top` shows what real containers use, on both runtimes.

use super::{on_both_runtimes, pod, shell};

/// The millicores and the MiB in the last two columns of the first row.
fn usage(table: &str) -> Option<(u64, u64)> {
    let mut cells = table.lines().next()?.split_whitespace().rev();
    let memory = cells.next()?.strip_suffix("Mi")?.parse().ok()?;
    Some((cells.next()?.strip_suffix('m')?.parse().ok()?, memory))
}

#[test]
fn top_shows_the_usage_of_pods_and_nodes() {
    on_both_runtimes(|node| {
        let script = "dd if=/dev/zero of=/dev/shm/held bs=1M count=20; while :; do :; done";
        node.apply(&pod("busy", "", &[shell(script, "resources: {limits: {cpu: 100m}}")]));
        node.apply(&pod("idle", "", &[shell("exec sleep 1000", "")]));
        let is_busy = |table: &str| matches!(usage(table), Some((20..=150, 20..=40)));
        node.eventually(&["top", "pod", "busy", "--containers", "--no-headers"], is_busy);
        let is_idle = |table: &str| table.lines().count() == 1 && matches!(usage(table), Some((0..=1, 0..=10)));
        node.eventually(&["top", "pods", "--selector=app=idle", "--no-headers"], is_idle);
        node.eventually(&["top", "nodes", "--no-headers"], |table| table.starts_with("node-a") && table.contains("Mi"));
    });
}
