//! Stores on disk as each format had them: they open, with all that was in them. `SHOAL_TEST_BLESS=1` writes the one of the
//! formats of now; those of older ones are never written again.

use std::fs;
use std::path::PathBuf;

use super::*;

/// Where they are, each in a directory that is named after the formats of its log and its state.
const KEPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/formats");

fn options(dir: &Path) -> StoreOptions {
    StoreOptions { segment_bytes: 4096, key_file: Some(dir.join("keys")), ..StoreOptions::new(dir, "n1") }
}

pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().flatten() {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Objects in the persisted state, more in the log, one deleted, and history that was given up.
async fn write(dir: &Path) {
    let store = Store::open(options(dir), world()).await.unwrap();
    for name in ["a", "b", "c"] {
        store.commit(put(name, Expect::Any)).await.unwrap();
    }
    store.commit(encryption::secret("persisted")).await.unwrap();
    store.compact(store.revision()).await.unwrap();
    store.snapshot().await.unwrap();
    store.commit(encryption::secret("logged")).await.unwrap();
    store.commit(put("d", Expect::Any)).await.unwrap();
    store.commit(Txn::one(Op { key: key("a"), expect: Expect::Any, action: OpAction::Delete }, 7)).await.unwrap();
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stores_of_every_format_open_with_all_that_was_in_them() {
    let now = format!("log-{}-state-{}", crate::log::frame::VERSION, crate::persisted::VERSION);
    let own = Path::new(KEPT).join(&now);
    if std::env::var_os("SHOAL_TEST_BLESS").is_some() && !own.exists() {
        write(&own).await;
        // Opened again, fjall gives back the room of its empty journal.
        Store::open(options(&own), world()).await.unwrap().close().await;
    }
    let mut kept: Vec<PathBuf> = fs::read_dir(KEPT).unwrap().flatten().map(|entry| entry.path()).collect();
    kept.sort();
    assert!(kept.contains(&own), "no store of the formats of now is kept: SHOAL_TEST_BLESS=1 writes one");
    for format in kept {
        let dir = tempfile::tempdir().unwrap();
        copy(&format, dir.path());
        let store = Store::open(options(dir.path()), world()).await;
        let store = store.unwrap_or_else(|error| panic!("{}: {error}", format.display()));
        let page = store.list(&Scope::resource(PODS, None), None, None, 0).unwrap();
        let names: Vec<&str> = page.records.iter().map(|record| &*record.key.name).collect();
        assert_eq!(names, ["b", "c", "d"], "{}", format.display());
        if format.join("keys").exists() {
            encryption::assert_has(&store, &["logged", "persisted"]);
        }
        store.commit(put("e", Expect::Any)).await.unwrap();
        store.snapshot().await.unwrap();
        store.close().await;
        let again = Store::open(options(dir.path()), world()).await.unwrap();
        assert_eq!(again.count(&Scope::resource(PODS, None)), Some(4), "{}", format.display());
    }
}
