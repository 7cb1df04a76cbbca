//! Disk space comes back when the history of a burst has expired, and the store then stops writing.

use std::os::unix::fs::MetadataExt as _;

use super::*;
use crate::mvcc::Mvcc;
use crate::persisted::StateFiles;

const MAPS: ResourceId = ResourceId::new("", "configmaps");
const EVENTS: ResourceId = ResourceId::new("", "events");
const VALUE_BYTES: usize = 50_000;

fn op(resource: ResourceId, nth: usize, action: OpAction) -> Txn {
    Txn::one(Op { key: ObjectKey::new(resource, "default", &nth.to_string()), expect: Expect::Any, action }, 0)
}

fn large() -> OpAction {
    OpAction::Put { value: vec![b'x'; VALUE_BYTES].into(), splice: 0 }
}

fn disk_bytes(path: &Path) -> u64 {
    let own = path.metadata().map_or(0, |metadata| metadata.blocks() * 512);
    own + std::fs::read_dir(path).into_iter().flatten().flatten().map(|entry| disk_bytes(&entry.path())).sum::<u64>()
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    for _ in 0..6_000 {
        if holds() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out: {what}");
}

#[tokio::test(flavor = "multi_thread")]
async fn reclaim_frees_the_tables_of_deleted_objects_and_events() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions {
        history_age: Duration::from_secs(2),
        reserve_segments: 0,
        ..StoreOptions::new(dir.path(), "n1")
    };
    let store = Store::open(options.clone(), world()).await.unwrap();
    store.raise_level().await.unwrap();
    // A start deletes the Events of a namespace that does not exist.
    let namespace = ObjectKey::new(ResourceId::new("", "namespaces"), "", "default");
    let action = OpAction::Put { value: b"{}".to_vec().into(), splice: 0 };
    store.commit(Txn::one(Op { key: namespace, expect: Expect::Absent, action }, 0)).await.unwrap();
    for (resource, table) in [(MAPS, "state"), (EVENTS, "events")] {
        for nth in 0..120 {
            store.of(resource).commit(op(resource, nth, large())).await.unwrap();
        }
        store.snapshot().await.unwrap();
        until("the objects are on disk", || disk_bytes(&dir.path().join(table)) > 4_000_000).await;
        for nth in 5..120 {
            store.of(resource).commit(op(resource, nth, OpAction::Delete)).await.unwrap();
        }
    }
    let tables = || ["state", "events"].map(|table| disk_bytes(&dir.path().join(table)));
    until("the space is free", || tables().iter().all(|bytes| *bytes < 2_500_000)).await;
    let check = |store: &Store| {
        for resource in [MAPS, EVENTS] {
            let left = store.of(resource).list(&Scope::resource(resource, None), None, None, 0).unwrap().records;
            assert!(left.len() == 5 && left.iter().all(|record| record.value.len() > VALUE_BYTES), "{resource}");
        }
    };
    check(&store);
    store.close().await;
    let again = try_open(options).await.unwrap();
    again.of(EVENTS).barrier().await.unwrap();
    check(&again);
}

#[tokio::test(flavor = "multi_thread")]
async fn reclaim_frees_the_table_of_deleted_undo_rows() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions {
        history_age: Duration::from_secs(1),
        reserve_segments: 0,
        ..StoreOptions::new(dir.path(), "n1")
    };
    let store = Store::open(options, world()).await.unwrap();
    store.raise_level().await.unwrap();
    let (undo, table) = (ResourceId::new("", crate::record::UNDO_HISTORY), dir.path().join("state"));
    for nth in 0..120 {
        store.commit(op(undo, nth, large())).await.unwrap();
    }
    until("the history has expired", || store.stats().history_changes == 0).await;
    store.snapshot().await.unwrap();
    assert!(disk_bytes(&table) > 4_000_000);
    let ops = (0..120).flat_map(|nth| op(undo, nth, OpAction::Delete).ops).collect::<Vec<_>>();
    for ops in ops.chunks(Txn::MAX_OPS) {
        store.commit(Txn { ops: ops.to_vec(), fence: None, cause: 0 }).await.unwrap();
    }
    until("the space is free", || disk_bytes(&table) < 1_500_000).await;
}

#[test]
fn history_stays_large_until_its_expired_part_is_reclaimed() {
    let mut state = Mvcc::default();
    for revision in 1..=30 {
        state.apply(&op(MAPS, 0, large()), Revision(revision)).unwrap();
    }
    state.compact(Revision(15));
    assert!(state.history_extent().is_large && !state.has_garbage());
    state.compact(Revision(30));
    assert!(state.has_garbage());
}

#[tokio::test(start_paused = true)]
async fn reclaim_follows_a_burst_within_one_period_and_then_writes_nothing() {
    let disk = SimDisk::new(1);
    let options = StoreOptions { segment_bytes: 1 << 20, ..small(Driver::Task) };
    let period = options.history_age;
    let store = Store::open(options, simulated(&disk, 1)).await.unwrap();
    for _ in 0..60 {
        store.commit(op(MAPS, 0, large())).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(store.stats().log_bytes > 3_000_000);
    tokio::time::sleep(period + period / 10).await;
    let stats = store.stats();
    assert!(stats.history_changes == 0 && stats.log_bytes < 1_100_000, "{stats:?}");
    let changes = disk.changes();
    tokio::time::sleep(10 * period).await;
    assert_eq!(disk.changes(), changes);
}

#[test]
fn reclaim_keeps_every_row_if_the_copy_is_cancelled_or_a_sync_fails() {
    let mut outcomes = std::collections::BTreeSet::new();
    for seed in 0..60 {
        let disk = SimDisk::new(seed);
        let open = || StateFiles::open(super::table::home(disk.boot(), 0), Some(1)).unwrap();
        let mut files = open();
        let mut state = Mvcc::default();
        for at in 1..=5 {
            state.apply(&put(&at.to_string(), Expect::Any), Revision(at)).unwrap();
        }
        files.write(&state.checkpoint()).unwrap();
        disk.set_faults(Faults { sync_fails: 0.2, ..Faults::default() });
        outcomes.insert(files.rewrite(&|| seed % 10 == 0).ok().map(|copy| copy.is_some()));
        disk.set_faults(Faults::default());
        drop(files);
        disk.crash(&mut Rng::seed_from_u64(seed));
        let restored = open().load().unwrap().0;
        assert!((1..=5).map(|at| key(&at.to_string())).all(|key| restored.get(&key) == state.get(&key)), "{seed}");
    }
    assert_eq!(outcomes.len(), 3, "failed, cancelled and completed");
}

#[tokio::test]
async fn an_empty_store_takes_little_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    for nth in 0..8 {
        std::fs::write(dir.path().join(format!("log.reserve-{nth}")), vec![1; 1 << 20]).unwrap();
    }
    open(dir.path()).await.close().await;
    assert!(disk_bytes(dir.path()) < 14 << 20, "{}", disk_bytes(dir.path()));
}

#[tokio::test(start_paused = true)]
async fn reclaim_drops_the_retained_log_if_the_table_is_smaller() {
    let net = super::net::Net::new(1);
    let options = |node| StoreOptions { segment_bytes: 16 << 20, ..super::net::options(node) };
    let leader = net.try_open(options(1), simulated(&SimDisk::new(1), 1)).await.unwrap();
    let learner = net.try_open(options(2), simulated(&SimDisk::new(2), 2)).await.unwrap();
    leader.add_learner(2, "n2").await.unwrap();
    for _ in 0..30 {
        leader.commit(op(MAPS, 0, large())).await.unwrap();
    }
    tokio::time::sleep(3 * options(1).history_age).await;
    for store in [leader, learner] {
        assert!(store.stats().log_bytes < 1 << 20, "{:?}", store.stats());
    }
}
