//! Rows of the undo history: hidden from readers of everything, out of memory, and encrypted if they are of Secrets.

use super::encryption::{PASSWORD, is_plain, options};
use super::*;
use crate::record::{UNDO_HISTORY, UNDO_SECRETS};

fn row(resource: &'static str, name: &str) -> ObjectKey {
    ObjectKey::new(ResourceId::new("", resource), "default", name)
}

fn write(key: ObjectKey, action: OpAction) -> Txn {
    Txn::one(Op { key, expect: Expect::Any, action }, 0)
}

fn put(key: ObjectKey) -> Txn {
    write(key, OpAction::Put { value: PASSWORD.into(), splice: 0 })
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_rows_reach_only_readers_that_name_them() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    let start = store.revision();
    for key in [row(UNDO_HISTORY, "a/1"), row(UNDO_HISTORY, "b/1"), row(UNDO_HISTORY, "c/1"), row("pods", "a")] {
        store.commit(put(key)).await.unwrap();
    }
    let changes = store.watch(Scope::ALL, start).unwrap().next().await.unwrap().changes;
    assert_eq!(changes.iter().map(|change| &change.record.key).collect::<Vec<_>>(), [&row("pods", "a")]);
    let page = store.list(&Scope::ALL, None, None, 1).unwrap();
    assert_eq!((page.records.len(), page.remaining, store.stats().objects), (1, 0, 1));
    let scope = Scope::resource(ResourceId::new("", UNDO_HISTORY), Some("default"));
    assert_eq!(
        store.keys(&scope, "b/").into_iter().map(|(key, _)| key).collect::<Vec<_>>(),
        [row(UNDO_HISTORY, "b/1")]
    );
    assert!(!store.versions().unwrap().is_resident(UNDO_HISTORY));
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_rows_of_secrets_stay_encrypted_through_rotation_and_deletion() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(options(dir.path()), world()).await.unwrap();
    for name in ["kept", "purged"] {
        store.commit(put(row(UNDO_SECRETS, name))).await.unwrap();
    }
    assert!(!is_plain(dir.path(), "log"));
    store.snapshot().await.unwrap();
    store.commit(write(row(UNDO_SECRETS, "purged"), OpAction::Delete)).await.unwrap();
    store.rotate_key().await.unwrap();
    store.compact(store.revision()).await.unwrap();
    store.snapshot().await.unwrap();
    store.close().await;
    assert!(!is_plain(dir.path(), "log") && !is_plain(dir.path(), "state"));
    let store = try_open(options(dir.path())).await.unwrap();
    assert!(store.get(&row(UNDO_SECRETS, "kept")).unwrap().value.ends_with(PASSWORD));
    assert_eq!(store.get(&row(UNDO_SECRETS, "purged")), None);
}
