//! Snapshot transfers while the leader compacts its log.

use std::sync::atomic::Ordering;

use super::net::{Net, level, options};
use super::*;

#[tokio::test(start_paused = true)]
async fn the_log_is_retained_during_a_snapshot_transfer_up_to_a_limit() {
    // An entry has about 130 bytes, a segment 4 KiB, and the limit is 16 segments.
    for (writes, expected_snapshots) in [(150, 1), (1_500, 2)] {
        let net = Net::new(1);
        let leader = net.open(1, &SimDisk::new(1)).await;
        let write = async |count: u32| {
            for n in 0..count {
                leader.commit(put(&(n % 10).to_string(), Expect::Any)).await.unwrap();
            }
            leader.snapshot().await.unwrap();
        };
        write(100).await;
        let learner = net.try_open(options(2), simulated(&SimDisk::new(2), 2)).await.unwrap();
        *net.delay.lock() = Duration::from_secs(1);
        leader.add_learner(2, "n2").await.unwrap();
        super::net::eventually("the snapshot has arrived", || net.chunks.load(Ordering::Relaxed) > 0).await;
        // The leader waits a second for the response to the snapshot, and writes take no virtual time.
        write(writes).await;
        level(&leader, &learner).await;
        assert_eq!(net.chunks.load(Ordering::Relaxed), expected_snapshots, "{writes} writes");
    }
}
