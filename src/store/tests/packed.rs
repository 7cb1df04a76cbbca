//! Pods that are stored as deltas read like any other object.

use std::collections::BTreeMap;

use super::*;

const COUNT: usize = 300;

/// A pod's JSON with `revision`, which goes at byte 6.
fn json(nth: usize, phase: &str, revision: &str) -> String {
    let spec: Vec<_> = (0..100).map(|field| format!(r#""setting-{field}":"the value {field}""#)).collect();
    format!(r#"{{"v":"{revision}","name":"web-{nth}","spec":{{{}}},"phase":"{phase}"}}"#, spec.join(","))
}

async fn write(store: &Store, phase: &str, written: &mut BTreeMap<Revision, String>) {
    for nth in 0..COUNT {
        let action = OpAction::Put { value: json(nth, phase, "").into(), splice: 6 };
        let op = Op { key: key(&format!("web-{nth:03}")), expect: Expect::Any, action };
        let revision = store.commit(Txn::one(op, 0)).await.unwrap().revision;
        written.insert(revision, json(nth, phase, &revision.to_string()));
    }
}

fn check(store: &Store, from: Revision, written: &BTreeMap<Revision, String>) {
    let handles = store.list_handles(&Scope::ALL, None, None, 0).unwrap().records;
    let packed = handles.iter().filter(|handle| matches!(handle, RecordHandle::Packed(_))).count();
    assert!(handles.len() == COUNT && packed >= COUNT - 1, "{packed}");
    for handle in &handles {
        let mut appended = Vec::new();
        handle.append_json(&mut appended);
        assert_eq!(appended, written[&handle.modified()].as_bytes());
        assert_eq!(store.get(handle.key()).unwrap().value, appended);
    }
    let mut watch = store.watch(Scope::ALL, from).unwrap();
    let changes: Vec<_> = std::iter::from_fn(|| watch.poll().unwrap()).flat_map(|batch| batch.changes).collect();
    assert_eq!(changes.len(), COUNT);
    for version in changes.iter().flat_map(|change| [&change.record, change.previous.as_ref().unwrap()]) {
        assert_eq!(version.value, written[&version.modified]);
    }
}

#[tokio::test(start_paused = true)]
async fn packed_pods_are_read_watched_and_restored_unchanged() {
    let disk = SimDisk::new(1);
    let options = StoreOptions { segment_bytes: 1 << 20, ..small(Driver::Task) };
    let store = Store::open(options.clone(), simulated(&disk, 1)).await.unwrap();
    let mut written = BTreeMap::new();
    write(&store, "Pending", &mut written).await;
    let from = store.revision();
    store.compact(from).await.unwrap();
    write(&store, "Running", &mut written).await;
    check(&store, from, &written);
    store.snapshot().await.unwrap();
    store.close().await;
    check(&Store::open(options, simulated(&disk, 2)).await.unwrap(), from, &written);
}

#[tokio::test(start_paused = true)]
async fn packed_pods_share_their_facts_unless_their_value_is_replaced() {
    let store = Store::open(small(Driver::Task), simulated(&SimDisk::new(1), 1)).await.unwrap();
    write(&store, "Pending", &mut BTreeMap::new()).await;
    let get = || store.get(&key("web-001")).unwrap();
    get().decoded.set(false);
    assert!(get().packed().is_some() && get().decoded.get() == Some(false));
    let other = Record { value: "{}".into(), decoded: get().decoded.moved(), ..Record::clone(&get()) };
    assert_eq!(RecordHandle::from(Arc::new(other)).record().value, "{}");
}
