//! Secrets on the disk: nowhere plain, and readable through restarts, rotations, recoveries and losses of power.

mod replaced_table;

use std::fs;

use super::*;
use crate::encryption::Keyring;

const SECRETS: ResourceId = ResourceId::new("", "secrets");
pub const PASSWORD: &[u8] = b"correct horse battery staple";

pub fn secret(name: &str) -> Txn {
    let action = OpAction::Put { value: PASSWORD.into(), splice: 0 };
    Txn::one(Op { key: ObjectKey::new(SECRETS, "default", name), expect: Expect::Any, action }, 7)
}

pub fn assert_has(store: &Store, names: &[&str]) {
    for name in names {
        assert!(store.get(&ObjectKey::new(SECRETS, "default", name)).unwrap().value.ends_with(PASSWORD), "{name}");
    }
}

pub fn options(dir: &Path) -> StoreOptions {
    StoreOptions { segment_bytes: 4096, key_file: Some(dir.join("keys")), ..StoreOptions::new(dir.join("store"), "n1") }
}

pub fn is_plain(dir: &Path, part: &str) -> bool {
    fn has(path: &Path) -> bool {
        match fs::read_dir(path) {
            Ok(mut files) => files.any(|file| has(&file.unwrap().path())),
            // fjall's journal is large, and stays empty.
            Err(_) if path.extension().is_some_and(|is| is == "jnl") => false,
            Err(_) => fs::read(path).unwrap_or_default().windows(PASSWORD.len()).any(|bytes| bytes == PASSWORD),
        }
    }
    has(&dir.join("store").join(part))
}

/// One Secret in the state's base, one in its history, one in the log.
async fn fill(options: StoreOptions) {
    let store = Store::open(options, world()).await.unwrap();
    store.commit(secret("base")).await.unwrap();
    store.compact(store.revision()).await.unwrap();
    store.commit(secret("history")).await.unwrap();
    store.snapshot().await.unwrap();
    store.commit(secret("log")).await.unwrap();
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_are_nowhere_plain_and_only_the_keys_of_now_read_them() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, keys) = (dir.path(), dir.path().join("keys"));
    fill(options(dir)).await;
    assert!(!is_plain(dir, "log") && !is_plain(dir, "state"));
    crate::recovery::resume(&options(dir), &world()).unwrap();
    assert!(!is_plain(dir, "state"));
    let (old, store) = (fs::read(&keys).unwrap(), Store::open(options(dir), world()).await.unwrap());
    store.rotate_key().await.unwrap();
    store.close().await;
    let new = fs::read(&keys).unwrap();
    for wrong in [&old[..], &new[1..], b""] {
        fs::write(&keys, wrong).unwrap();
        let refused = crate::recovery::resume(&options(dir), &world());
        assert!(
            matches!(&refused, Err(Error::Damaged(why) | Error::Foreign(why)) if why.contains("store.key_file")),
            "{refused:?}"
        );
    }
    fs::write(&keys, new).unwrap();
    assert_has(&Store::open(options(dir), world()).await.unwrap(), &["base", "history", "log"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn token_keys_are_encrypted_and_survive_a_key_rotation() {
    let dir = tempfile::tempdir().unwrap();
    let key = ObjectKey::new(ResourceId::new("", crate::record::TOKEN_KEYS), "", "a");
    let store = Store::open(options(dir.path()), world()).await.unwrap();
    let action = OpAction::Put { value: PASSWORD.into(), splice: 0 };
    store.commit(Txn::one(Op { key: key.clone(), expect: Expect::Any, action }, 7)).await.unwrap();
    assert!(!is_plain(dir.path(), "log"));
    store.snapshot().await.unwrap();
    store.rotate_key().await.unwrap();
    store.close().await;
    assert!(!is_plain(dir.path(), "state"));
    let store = Store::open(options(dir.path()), world()).await.unwrap();
    assert!(store.get(&key).unwrap().value.ends_with(PASSWORD));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_key_file_is_rejected_and_not_created_again() {
    // A store from before the marker is recognized by its table.
    for has_marker in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let (keys, aside) = (dir.path().join("keys"), dir.path().join("aside"));
        let store = Store::open(options(dir.path()), world()).await.unwrap();
        store.commit(secret("log")).await.unwrap();
        if !has_marker {
            store.snapshot().await.unwrap();
            fs::remove_file(dir.path().join("store/encrypted")).unwrap();
        }
        store.close().await;
        fs::rename(&keys, &aside).unwrap();
        let refused = try_open(options(dir.path())).await.err();
        assert!(matches!(&refused, Some(Error::Foreign(why)) if why.contains("store.key_file")), "{refused:?}");
        assert!(!keys.exists());
        fs::rename(&aside, &keys).unwrap();
        assert_has(&try_open(options(dir.path())).await.unwrap(), &["log"]);
    }
}

/// Leaves the state as an older release would have.
fn keep_as_image(dir: &Path) {
    let home =
        persisted::StateHome { dir: dir.to_owned(), ..Arc::into_inner(table::home(Arc::new(RealDisk), 0)).unwrap() };
    let files = persisted::StateFiles::open(Arc::new(home), None).unwrap();
    let state = persisted::StateReader::new(files.load().unwrap().0.table().unwrap().view()).unwrap();
    files.write_copy(&state.head.clone(), state.versions().map(Result::unwrap)).unwrap();
    drop(files);
    fs::remove_file(dir.join("current")).unwrap();
    fs::remove_dir_all(dir.join("1.table")).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_plain_state_of_an_older_release_is_due_to_be_encrypted() {
    let dir = tempfile::tempdir().unwrap();
    fill(StoreOptions { key_file: None, ..options(dir.path()) }).await;
    assert!(is_plain(dir.path(), "log") && is_plain(dir.path(), "state"));
    keep_as_image(&dir.path().join("store/state"));
    assert!(is_plain(dir.path(), "state"));
    let store = Store::open(options(dir.path()), world()).await.unwrap();
    assert_eq!(store.key_made().unwrap().0, 0);
    store.rotate_key().await.unwrap();
    assert!(store.key_made().unwrap().0 > 0 && !is_plain(dir.path(), "state"));
    assert_has(&store, &["base", "history", "log"]);
}

#[test]
fn a_value_is_bound_to_its_object_and_to_every_byte() {
    let dir = tempfile::tempdir().unwrap();
    let keys = Keyring::open(&dir.path().join("keys"), false, &world()).unwrap();
    let stored = keys.encrypt(&key("a"), PASSWORD).unwrap();
    assert_eq!(keys.decrypt(&key("a"), &stored).unwrap(), PASSWORD);
    assert_eq!(keys.decrypt(&key("b"), &stored), None);
    for at in 0..stored.len() {
        let mut changed = stored.clone();
        changed[at] ^= 1;
        assert_eq!(keys.decrypt(&key("a"), &changed).or(keys.decrypt(&key("a"), &stored[..at])), None);
    }
}

#[tokio::test(start_paused = true)]
async fn no_loss_of_power_during_rotations_loses_a_secret() {
    let (disk, mut rng) = (SimDisk::new(1), Rng::seed_from_u64(1));
    let takes = (Duration::from_millis(1), Duration::from_millis(8));
    disk.set_faults(Faults { sync_takes: takes, queue_takes: takes, ..Faults::default() });
    let (mut acknowledged, mut rotations) = (Vec::<String>::new(), 0);
    for life in 0..40 {
        let world = World { entropy: Arc::new(SeededEntropy::new(life)), disk: disk.boot(), ..world() };
        world.disk.create_dir_all(Path::new("/data")).unwrap();
        let options = StoreOptions { driver: Driver::Task, ..options(Path::new("/data")) };
        let store = Store::open(options, world).await.unwrap();
        acknowledged.iter().for_each(|name| assert_has(&store, &[name]));
        let write = async {
            loop {
                let name = acknowledged.len().to_string();
                store.commit(secret(&name)).await.unwrap();
                acknowledged.push(name);
            }
        };
        let rotate = async {
            while store.rotate_key().await.is_ok() {
                rotations += 1;
            }
        };
        let lasts = Duration::from_millis(rng.random_range(1..200));
        let _: Result<((), ()), _> = tokio::time::timeout(lasts, futures::future::join(write, rotate)).await;
        disk.crash(&mut rng);
    }
    assert!(rotations > 10 && acknowledged.len() > 100, "{rotations} {}", acknowledged.len());
}
