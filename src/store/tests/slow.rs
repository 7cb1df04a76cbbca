//! Voters with slow disks or long round trips, in virtual time.

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::net::{Net, eventually};
use super::voters::{disks, leader_of, three};
use super::*;

/// The default of `control.slow_disk`.
const SLOW_DISK: Duration = Duration::from_millis(500);

/// The one-way delay and the fsync time of each voter, in milliseconds.
#[derive(Debug, Clone, Copy)]
struct Conditions {
    one_way_ms: u64,
    sync_ms: [u64; 3],
}

const CONDITIONS: [Conditions; 6] = [
    Conditions { one_way_ms: 1, sync_ms: [350; 3] },
    Conditions { one_way_ms: 1, sync_ms: [1_000; 3] },
    Conditions { one_way_ms: 1, sync_ms: [2, 2, 1_000] },
    Conditions { one_way_ms: 150, sync_ms: [2; 3] },
    Conditions { one_way_ms: 300, sync_ms: [2; 3] },
    Conditions { one_way_ms: 300, sync_ms: [1_000; 3] },
];

/// Starts three voters with segments of the default size, and applies `conditions`.
async fn cluster(seed: u64, conditions: Conditions) -> (Arc<Net>, Vec<SimDisk>, Vec<Store>) {
    let (net, disks) = (Net::new(seed), disks(seed));
    let mut stores = Vec::new();
    for (disk, node) in disks.iter().zip(1..) {
        let options = StoreOptions { segment_bytes: 1 << 20, ..super::net::options(node) };
        stores.push(net.try_open(options, simulated(disk, seed * 10 + node)).await.unwrap());
        if node > 1 {
            stores[0].add_learner(node, &format!("n{node}")).await.unwrap();
            stores.last().unwrap().caught_up().await.unwrap();
            stores[0].promote(node).await.unwrap();
        }
    }
    *net.delay.lock() = Duration::from_millis(conditions.one_way_ms);
    for (disk, sync_ms) in disks.iter().zip(conditions.sync_ms) {
        let takes = Duration::from_millis(sync_ms);
        disk.set_faults(Faults { sync_takes: (takes, takes), ..Faults::default() });
    }
    // The first slow write lets each replica measure its disk.
    stores[0].commit(put("first", Expect::Any)).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    (net, disks, stores)
}

/// Writes and reads through every store for a minute, with hand-over for slow disks enabled. Nothing may fail, and the term
/// must stay the same.
async fn assert_stable(stores: &[Store], conditions: Conditions) {
    let term = leader_of(stores).unwrap().stats().term;
    let until = Instant::now() + Duration::from_mins(1);
    let (mut clients, mut hand_overs) = (JoinSet::new(), JoinSet::new());
    for store in stores {
        let monitored = store.clone();
        hand_overs.spawn(async move { monitored.hand_over_when_unwell(SLOW_DISK).await });
        let store = store.clone();
        clients.spawn(async move {
            while Instant::now() < until {
                let written = store.commit(put(&store.raft_id().to_string(), Expect::Any)).await;
                let written = written.unwrap_or_else(|error| panic!("{conditions:?}: {error}")).revision;
                let read = store.refresh().await;
                assert!(matches!(read, Ok(Freshness::Newest(at)) if at >= written), "{conditions:?}: {read:?}");
                sleep(Duration::from_millis(70) * u32::try_from(store.raft_id()).unwrap()).await;
            }
        });
    }
    clients.join_all().await;
    // An idle disk must not look healthy to a slow leader.
    sleep(Duration::from_mins(1)).await;
    for store in stores {
        assert_eq!((store.stats().term, store.lost()), (term, None), "{conditions:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_leader_stays_with_slow_disks_and_distant_voters() {
    for conditions in CONDITIONS {
        let (_net, _disks, stores) = cluster(1, conditions).await;
        assert_stable(&stores, conditions).await;
    }
}

#[tokio::test(start_paused = true)]
async fn slow_and_distant_voters_elect_a_leader_that_stays() {
    for (conditions, seed) in CONDITIONS.into_iter().flat_map(|conditions| [(conditions, 1), (conditions, 2)]) {
        let (net, disks, mut stores) = cluster(seed, conditions).await;
        let dead = stores.iter().position(Store::leads).unwrap();
        net.kill(&format!("n{}", dead + 1));
        drop(stores.remove(dead));
        disks[dead].kill();
        let killed = Instant::now();
        eventually("another voter leads", || leader_of(&stores).is_some()).await;
        while stores[0].commit(put("after", Expect::Any)).await.is_err() {
            assert!(killed.elapsed() < Duration::from_secs(20), "{conditions:?}: no write succeeds");
        }
        println!("{conditions:?}: first write {:?} after the kill", killed.elapsed());
        assert!(killed.elapsed() < Duration::from_secs(20), "{conditions:?}: {:?}", killed.elapsed());
        sleep(Duration::from_secs(5)).await;
        // A leader with the only slow disk hands over, which is a new term.
        if conditions.sync_ms[1] == conditions.sync_ms[2] {
            assert_stable(&stores, conditions).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_planned_hand_over_completes_with_slow_disks_and_distant_voters() {
    for conditions in CONDITIONS {
        let (_net, _disks, stores) = cluster(3, conditions).await;
        assert_eq!(stores[0].hand_over(2).await, Ok(()), "{conditions:?}");
        eventually("a voter leads", || leader_of(&stores).is_some()).await;
        sleep(Duration::from_secs(10)).await;
        assert!(stores[1].leads(), "{conditions:?}");
        stores[2].commit(put("after", Expect::Any)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_distant_replica_regains_the_quorum_after_a_cut() {
    let (net, _disks, stores) = cluster(4, Conditions { one_way_ms: 300, sync_ms: [2; 3] }).await;
    net.cut("n3", "n1");
    net.cut("n3", "n2");
    eventually("the quorum is lost", || stores[2].lost().is_some()).await;
    net.heal();
    eventually("the quorum is back", || stores[2].lost().is_none()).await;
    stores[2].commit(put("after", Expect::Any)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_alone_hangs_is_replaced_without_a_hand_over() {
    let (net, disks) = (Net::new(5), disks(5));
    let stores = three(&net, &disks).await;
    let takes = Duration::from_mins(1);
    disks[0].set_faults(Faults { sync_takes: (takes, takes), ..Faults::default() });
    let stalled = Instant::now();
    stores[1].commit(put("during", Expect::Any)).await.unwrap();
    assert!(stalled.elapsed() < Duration::from_secs(1), "{:?}", stalled.elapsed());
}
