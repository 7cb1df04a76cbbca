//! Subscribers who wait for what rarely changes.

use super::*;

#[tokio::test(start_paused = true)]
async fn who_waits_for_one_resource_sleeps_while_others_change_and_misses_nothing() {
    let disk = SimDisk::new(1);
    let store = Store::open(small(Driver::Task), simulated(&disk, 1)).await.unwrap();
    let rare = ResourceId::new("", "configmaps");
    let one = |name: &str| {
        let mut txn = put(name, Expect::Any);
        txn.ops[0].key = ObjectKey::new(rare, "default", name);
        txn
    };
    store.commit(one("first")).await.unwrap();
    let from = store.revision();
    let mut waiting = store.watch(Scope::resource(rare, None), from).unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(1), waiting.next()).await.is_err());
    let mut last = from;
    for n in 0..100 {
        last = store.commit(put(&n.to_string(), Expect::Any)).await.unwrap().revision;
    }
    // All that it has not looked at is forgotten, and nothing of it was its own.
    store.compact(last).await.unwrap();
    let made = store.commit(one("second")).await.unwrap().revision;
    let batch = tokio::time::timeout(Duration::from_secs(1), waiting.next()).await.unwrap().unwrap();
    assert_eq!(batch.changes.iter().map(|change| change.revision()).collect::<Vec<_>>(), [made]);
    assert!(matches!(store.watch(Scope::resource(rare, None), from), Err(Error::Compacted { .. })), "a new one lists");
    // A bookmark is as new as the store.
    last = store.commit(put("last", Expect::Any)).await.unwrap().revision;
    assert_eq!(waiting.revision(), last);
    // Who sleeps through a change of its own that is forgotten hears so.
    store.commit(one("third")).await.unwrap();
    store.compact(store.revision()).await.unwrap();
    assert!(matches!(waiting.next().await, Err(Error::Compacted { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_change_that_is_forgotten_as_soon_as_it_is_applied_wakes_who_waits_for_it() {
    let disk = SimDisk::new(2);
    let store = Store::open(small(Driver::Task), simulated(&disk, 2)).await.unwrap();
    let mut waiting = store.watch(Scope::resource(PODS, None), store.revision()).unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(1), waiting.next()).await.is_err());
    // A replica that lagged applies both at once.
    let next = Revision(store.revision().0 + 1);
    let (made, compacted) = tokio::join!(store.commit(put("brief", Expect::Any)), store.compact(next));
    assert_eq!((made.unwrap().revision, compacted.is_ok()), (next, true));
    let heard = tokio::time::timeout(Duration::from_secs(1), waiting.next()).await.expect("it is woken");
    assert!(heard.is_err() || heard.is_ok_and(|batch| batch.changes.len() == 1));
}

#[tokio::test(start_paused = true)]
async fn a_whole_copy_at_the_same_revision_has_watchers_list_again() {
    let options = StoreOptions { raft_id: crate::WORKER, role: crate::Role::Join, ..small(Driver::Task) };
    let store = Store::open(options, simulated(&SimDisk::new(3), 3)).await.unwrap();
    let whole = || crate::CopyUpdate { revision: Revision(7), whole: true, ..Default::default() };
    store.update_copy(whole()).unwrap();
    for scope in [Scope::ALL, Scope::resource(PODS, None)] {
        let mut waiting = store.watch(scope, Revision(7)).unwrap();
        assert!(tokio::time::timeout(Duration::from_secs(1), waiting.next()).await.is_err());
        store.update_copy(whole()).unwrap();
        let heard = tokio::time::timeout(Duration::from_secs(1), waiting.next()).await.expect("it is woken");
        assert!(matches!(heard, Err(Error::Compacted { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn a_watcher_is_woken_for_the_first_entry_of_a_shared_sync() {
    let store = Store::open(small(Driver::Task), simulated(&SimDisk::new(4), 4)).await.unwrap();
    let mut waiting = store.watch(Scope::resource(PODS, None), store.revision()).unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(1), waiting.next()).await.is_err());
    let txns = [put("a", Expect::Any), Txn::default(), Txn::default()];
    futures::future::try_join_all(txns.map(|txn| store.commit(txn))).await.unwrap();
    let batch = tokio::time::timeout(Duration::from_secs(1), waiting.next()).await.unwrap().unwrap();
    assert_eq!(batch.changes.len(), 1);
}
