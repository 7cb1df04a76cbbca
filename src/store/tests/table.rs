//! The store above its table: values that are only on the disk, damage to them, a newer format, and what is written.

use std::fs;
use std::path::PathBuf;

use super::*;
use crate::persisted::StateHome;
use shoal_world::disk::Disk;

const MAPS: ResourceId = ResourceId::new("", "configmaps");
const VALUE_BYTES: usize = 3000;

/// The state in `/data/state`, of which nothing is resident.
pub fn home(disk: Arc<dyn Disk>, cache_bytes: u64) -> Arc<StateHome> {
    let (failed, newest, filling) = Default::default();
    let dir = "/data/state".into();
    Arc::new(StateHome { disk, dir, keys: None, cache_bytes, is_resident: |_| false, failed, newest, filling })
}

fn options(dir: &Path) -> StoreOptions {
    StoreOptions { cache_bytes: 10_000, reserve_segments: 0, segment_bytes: 65_536, ..StoreOptions::new(dir, "n1") }
}

fn map(nth: usize) -> ObjectKey {
    ObjectKey::new(MAPS, "default", &format!("{nth:04}"))
}

fn value(nth: usize, round: u8) -> Vec<u8> {
    format!("{nth:04}{round}").repeat(VALUE_BYTES / 5).into_bytes()
}

/// Writes these objects, forgets all history and makes a checkpoint.
async fn fill(store: &Store, objects: std::ops::Range<usize>, round: u8) {
    for some in objects.collect::<Vec<_>>().chunks(Txn::MAX_OPS) {
        let action = |nth| OpAction::Put { value: value(nth, round).into(), splice: 0 };
        let ops = some.iter().map(|nth| Op { key: map(*nth), expect: Expect::Any, action: action(*nth) });
        store.commit(Txn { ops: ops.collect(), ..Txn::default() }).await.unwrap();
    }
    store.compact(store.revision()).await.unwrap();
    store.snapshot().await.unwrap();
}

/// The files with large values. The compactor's own checkpoint may have an empty one for a moment.
fn blobs(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join("state/1.table/keyspaces/1/blobs")).unwrap().flatten();
    files
        .filter(|file| file.metadata().is_ok_and(|found| found.len() >= VALUE_BYTES as u64))
        .map(|file| file.path())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn values_leave_the_memory_and_pages_keep_their_revision_while_the_table_forgets_them() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(options(dir.path()), world()).await.unwrap();
    store.commit(put("resident", Expect::Any)).await.unwrap();
    fill(&store, 0..100, 0).await;
    let held: Vec<_> = (0..100).map(|nth| Arc::downgrade(&store.get(&map(nth)).unwrap())).collect();
    assert!(held.iter().filter(|record| record.strong_count() > 0).count() <= 3, "the cache has room for three");
    assert!(Arc::downgrade(&store.get(&key("resident")).unwrap()).strong_count() > 0);
    let scope = Scope::resource(MAPS, None);
    let first = store.list(&scope, None, None, 10).unwrap();
    for round in 1..5 {
        fill(&store, 0..100, round).await;
    }
    let rest = store.list(&scope, Some(first.revision), Some(&map(9)), 0).unwrap().records;
    assert_eq!(rest.len(), 90);
    assert!(rest.iter().zip(10..).all(|(record, nth)| record.value.ends_with(&value(nth, 0))));
    store.close().await;
    let again = Store::open(options(dir.path()), world()).await.unwrap();
    assert!((0..100).all(|nth| again.get(&map(nth)).unwrap().value.ends_with(&value(nth, 4))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_writes_what_has_changed_and_no_more() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(options(dir.path()), world()).await.unwrap();
    fill(&store, 0..1000, 0).await;
    let before = blobs(dir.path());
    fill(&store, 0..10, 1).await;
    let (kept, new): (Vec<_>, Vec<_>) = blobs(dir.path()).into_iter().partition(|file| before.contains(file));
    let written: u64 = new.iter().map(|file| fs::metadata(file).unwrap().len()).sum();
    assert!(kept.len() == before.len() && (30_000..50_000).contains(&written), "{written}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_value_ends_the_store_and_is_never_taken_for_absent() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(options(dir.path()), world()).await.unwrap();
    fill(&store, 0..3, 0).await;
    store.close().await;
    let file = blobs(dir.path()).pop().unwrap();
    let mut bytes = fs::read(&file).unwrap();
    bytes[VALUE_BYTES * 3 / 2] ^= 1;
    fs::write(&file, bytes).unwrap();
    let store = Store::open(options(dir.path()), world()).await.unwrap();
    assert!(store.get(&map(0)).unwrap().value.ends_with(&value(0, 0)) && store.damage().is_none());
    assert!(store.get(&map(1)).unwrap().value.is_empty());
    assert!(matches!(store.failed().await, Error::Damaged(what) if what.contains("1.table")));
    assert!(matches!(store.commit(put("a", Expect::Any)).await, Err(Error::Damaged(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_is_newer_unnamed_or_gone_is_refused_and_nothing_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(options(dir.path()), world()).await.unwrap();
    // Several segments of log, which go: the table is all that is left of them.
    fill(&store, 0..100, 0).await;
    fill(&store, 0..100, 1).await;
    store.close().await;
    let (current, table) = (dir.path().join("state/current"), dir.path().join("state/1.table"));
    let (named, refusal) = (fs::read(&current).unwrap(), async || try_open(options(dir.path())).await.err());
    checked_file::write(&RealDisk, &current, &(persisted::VERSION + 1, 1)).unwrap();
    assert!(matches!(refusal().await, Some(Error::Newer(what)) if what.contains("install the release")));
    fs::remove_file(&current).unwrap();
    assert!(matches!(refusal().await, Some(Error::Damaged(_))) && table.exists());
    fs::write(&current, named).unwrap();
    fs::remove_dir_all(&table).unwrap();
    assert!(matches!(refusal().await, Some(Error::Damaged(what)) if what.contains("missing")) && !table.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_the_table_cannot_have_is_refused_before_it_is_logged() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(options(dir.path()), world()).await.unwrap();
    for name in ["a\0b".to_owned(), "a".repeat(70_000)] {
        assert_eq!(store.commit(put(&name, Expect::Any)).await, Err(Error::Invalid));
    }
    store.commit(put(&"a".repeat(16_000), Expect::Any)).await.unwrap();
    store.snapshot().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn writers_that_outrun_the_checkpoints_are_held_back() {
    const LIMIT: u64 = 256 << 10;
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions { snapshot_bytes: LIMIT / 2, backlog_bytes: LIMIT, ..options(dir.path()) };
    let store = Store::open(options, world()).await.unwrap();
    for nth in 0..200 {
        let action = OpAction::Put { value: vec![b'x'; 30_000].into(), splice: 0 };
        match store.commit(Txn::one(Op { key: map(nth), expect: Expect::Any, action }, 0)).await {
            Ok(_) | Err(Error::Busy) => {}
            Err(error) => panic!("{error}"),
        }
        // One more write, and the end of a segment that it did not fit into.
        assert!(store.inner.shared.backlog.bytes() <= LIMIT + 70_000, "{nth}");
    }
    assert!(store.inner.consensus.purged().is_some_and(|purged| purged > 100));
}
