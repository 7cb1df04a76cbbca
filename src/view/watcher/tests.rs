//! The watcher on a real store with a simulated disk, in virtual time.

use std::sync::atomic::{AtomicU32, Ordering};

use tokio::time::{sleep, timeout};

use super::*;
use shoal_kube::resource::id;
use shoal_model::{ResourceId, Timestamp};
use shoal_store::{Expect, Op, OpAction, StoreOptions, Txn};
use shoal_world::World;
use shoal_world::clock::VirtualClock;
use shoal_world::disk::sim::SimDisk;
use shoal_world::entropy::SeededEntropy;

async fn open() -> Store {
    let world = World {
        clock: Arc::new(VirtualClock::starting_at(Timestamp(0))),
        entropy: Arc::new(SeededEntropy::new(1)),
        disk: SimDisk::new(1).boot(),
        tasks: Default::default(),
    };
    // While a thread writes, the paused clock would advance to the next compaction.
    let options = StoreOptions::new(std::path::Path::new("/data"), "n1");
    Store::open(StoreOptions { driver: shoal_store::Driver::Task, ..options }, world).await.unwrap()
}

async fn commit(store: &Store, resource: ResourceId, name: &str, action: OpAction) {
    let key = ObjectKey::new(resource, "default", name);
    store.commit(Txn::one(Op { key, expect: Expect::Any, action }, 0)).await.unwrap();
}

async fn put(store: &Store, resource: ResourceId, name: &str) {
    let value = format!(r#"{{"metadata":{{"name":"{name}","resourceVersion":""}}}}"#);
    let splice = u32::try_from(value.len() - 3).unwrap();
    commit(store, resource, name, OpAction::Put { value: value.into(), splice }).await;
}

fn watch_pods(store: &Store) -> Watcher {
    Watcher::new(Arc::new(store.clone()), Scope::resource(id::PODS, None))
}

fn describe(event: WatchEvent) -> String {
    let (kind, records) = match event {
        WatchEvent::Listed(records) => ("listed", records),
        WatchEvent::Changed(batch) => ("changed", batch.changes.iter().map(|change| change.record.clone()).collect()),
    };
    let names: Vec<&str> = records.iter().map(|record| &*record.key.name).collect();
    format!("{kind} {}", names.join(","))
}

#[tokio::test(start_paused = true)]
async fn watcher_continues_at_the_revision_of_its_list() {
    let store = open().await;
    put(&store, id::PODS, "a").await;
    let mut watcher = watch_pods(&store);
    assert_eq!(describe(watcher.next().await), "listed a");
    assert!(timeout(Duration::from_secs(1), watcher.next()).await.is_err());
    put(&store, id::PODS, "b").await;
    put(&store, id::SECRETS, "other").await;
    put(&store, id::PODS, "c").await;
    assert_eq!(describe(watcher.next().await), "changed b,c");
}

#[tokio::test(start_paused = true)]
async fn relist_after_compaction_reveals_a_missed_deletion() {
    let store = open().await;
    put(&store, id::PODS, "kept").await;
    let mut watcher = watch_pods(&store);
    assert_eq!(describe(watcher.next().await), "listed kept");
    put(&store, id::PODS, "deleted").await;
    assert_eq!(describe(watcher.next().await), "changed deleted");
    // Twice: a watch that was stable in between relists without a delay again.
    for (added, expected) in [("m", "listed kept,m"), ("n", "listed kept,m,n")] {
        commit(&store, id::PODS, "deleted", OpAction::Delete).await;
        put(&store, id::PODS, added).await;
        store.compact(store.revision()).await.unwrap();
        let began = Instant::now();
        assert_eq!(describe(watcher.next().await), expected);
        assert_eq!(began.elapsed(), Duration::ZERO);
        put(&store, id::PODS, "deleted").await;
        assert_eq!(describe(watcher.next().await), "changed deleted");
        sleep(STABLE_AFTER).await;
    }
}

#[tokio::test(start_paused = true)]
async fn watcher_backs_off_while_the_store_fails() {
    let store = open().await;
    let mut watcher = watch_pods(&store);
    watcher.next().await;
    store.close().await;
    let mut delays_ms = Vec::new();
    for _ in 0..7 {
        let began = Instant::now();
        // Cancelled many times, as in a `select!` with a timer.
        while timeout(Duration::from_millis(30), watcher.next()).await.is_err() {
            assert!(began.elapsed() <= RETRY.max, "cancellation restarted the back-off");
        }
        delays_ms.push(began.elapsed().as_millis());
    }
    assert_eq!(delays_ms, [200, 400, 800, 1600, 3200, 5000, 5000]);
}

/// A store whose first lists fail.
struct FailingLists {
    store: Store,
    failures_left: AtomicU32,
}

impl Objects for FailingLists {
    fn get(&self, key: &ObjectKey) -> Option<Arc<Record>> {
        self.store.get(key)
    }

    fn revision(&self) -> Revision {
        self.store.revision()
    }

    fn list(&self, scope: &Scope) -> Result<(Vec<Arc<Record>>, Revision), Error> {
        match self.failures_left.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)) {
            Ok(_) => Err(Error::Unavailable),
            Err(_) => Objects::list(&self.store, scope),
        }
    }

    fn watch(&self, scope: Scope, from: Revision) -> Result<Box<dyn ChangeStream>, Error> {
        Objects::watch(&self.store, scope, from)
    }
}

#[tokio::test(start_paused = true)]
async fn failed_list_is_retried_and_never_reported_as_empty() {
    let store = open().await;
    put(&store, id::PODS, "a").await;
    let objects = Arc::new(FailingLists { store, failures_left: AtomicU32::new(3) });
    let mut watcher = Watcher::new(objects, Scope::resource(id::PODS, None));
    let began = Instant::now();
    assert_eq!(describe(watcher.next().await), "listed a");
    assert_eq!(began.elapsed(), Duration::from_millis(200 + 400 + 800));
}

#[tokio::test(start_paused = true)]
async fn gate_is_awaited_before_every_list_and_only_then() {
    let store = open().await;
    let mut watcher = watch_pods(&store);
    assert_eq!(describe(watcher.next_gated(|| put(&store, id::PODS, "a")).await), "listed a");
    put(&store, id::PODS, "b").await;
    assert_eq!(describe(watcher.next_gated(std::future::pending).await), "changed b");
    put(&store, id::PODS, "c").await;
    store.compact(store.revision()).await.unwrap();
    assert_eq!(describe(watcher.next_gated(|| put(&store, id::PODS, "d")).await), "listed a,b,c,d");
}

#[tokio::test(start_paused = true)]
async fn list_can_be_narrower_than_the_watch() {
    let store = open().await;
    put(&store, id::PODS, "pod").await;
    put(&store, id::SECRETS, "secret").await;
    let everything = || Watcher::new(Arc::new(store.clone()), Scope::ALL);
    let mut narrow = everything().listing(Scope::resource(id::PODS, None));
    let mut unlisted = everything().without_list();
    assert_eq!(describe(narrow.next().await), "listed pod");
    assert_eq!(describe(unlisted.next().await), "listed ");
    put(&store, id::SECRETS, "new").await;
    assert_eq!(describe(narrow.next().await), "changed new");
    assert_eq!(describe(unlisted.next().await), "changed new");
}

#[tokio::test(start_paused = true)]
async fn changed_skips_bookmarks() {
    let store = open().await;
    let mut watcher = Watcher::new(Arc::new(store.clone()), Scope::ALL).without_list();
    watcher.changed().await;
    // A revision that changes no object.
    store.compact(store.revision()).await.unwrap();
    assert!(timeout(Duration::from_secs(1), watcher.changed()).await.is_err());
    put(&store, id::PODS, "a").await;
    assert!(timeout(Duration::from_secs(1), watcher.changed()).await.is_ok());
}
