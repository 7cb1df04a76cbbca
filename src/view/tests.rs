//! The cache beside a store that is written meanwhile.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use rand::{RngExt as _, SeedableRng as _};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Revision};
use shoal_plan::{Follows, Selection};
use shoal_store::{Expect, Op, OpAction, Store, StoreOptions, Txn};
use shoal_world::World;
use shoal_world::clock::SystemClock;
use shoal_world::disk::real::RealDisk;
use shoal_world::entropy::{Rng, SystemEntropy};

use crate::{CacheOverlay, ObjectCache, Subscription};

const NODES: Follows = Follows::Resources(&[id::NODES]);
const RED: Selection = Selection::of(id::PODS).labelled("colour", "red");
const RED_LABEL: &str = r#""labels":{"colour":"red"},"#;
const KINDS: [(ResourceId, &str); 4] =
    [(id::NODES, "Node"), (id::PODS, "Pod"), (id::SECRETS, "Secret"), (id::CONFIG_MAPS, "ConfigMap")];

async fn open(dir: &Path) -> Store {
    let world = World {
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SystemEntropy::new()),
        disk: Arc::new(RealDisk),
        tasks: Default::default(),
    };
    Store::open(StoreOptions::new(dir, "n1"), world).await.unwrap()
}

fn write(kind: (ResourceId, &str), name: &str, readable: bool) -> Txn {
    write_with(kind, name, if readable { "" } else { r#""labels":[],"# })
}

fn write_with((resource, kind): (ResourceId, &str), name: &str, labels: &str) -> Txn {
    let value =
        format!(r#"{{"apiVersion":"v1","kind":"{kind}","metadata":{{{labels}"name":"{name}","resourceVersion":""}}}}"#);
    let splice = u32::try_from(value.len() - 3).unwrap();
    let key = ObjectKey::new(resource, if resource == id::NODES { "" } else { "default" }, name);
    Txn::one(Op { key, expect: Expect::Any, action: OpAction::Put { value: value.into(), splice } }, 0)
}

fn remove((resource, _): (ResourceId, &str), name: &str) -> Txn {
    let key = ObjectKey::new(resource, if resource == id::NODES { "" } else { "default" }, name);
    Txn::one(Op { key, expect: Expect::Any, action: OpAction::Delete }, 0)
}

/// What a cache has: keys and revisions.
fn content(cache: &ObjectCache) -> BTreeMap<ObjectKey, Revision> {
    cache.snapshot().all().map(|object| (object.key.clone(), object.revision)).collect()
}

/// Lets the cache's task run until it shows everything and holds what is followed now.
async fn settle(cache: &ObjectCache, store: &Store) {
    cache.reached(store.revision()).await;
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn overlay_adds_current_objects_and_decodes_each_version_once() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    let secret = (id::SECRETS, "Secret");
    for name in ["changed", "deleted", "same"] {
        store.commit(write(secret, name, true)).await.unwrap();
    }
    let cache = ObjectCache::new(NODES);
    cache.relist(&store).unwrap();
    let overlay = CacheOverlay::default();
    let secrets = || overlay.snapshot(&cache, &store, &[id::SECRETS]).all().cloned().collect::<Vec<_>>();
    let before = secrets();
    store.commit(write_with(secret, "changed", RED_LABEL)).await.unwrap();
    store.commit(remove(secret, "deleted")).await.unwrap();
    let after = secrets();
    assert_eq!((before.len(), after.len(), content(&cache).len()), (3, 2, 0));
    assert!(after[0].revision > before[0].revision);
    assert!(Arc::ptr_eq(&after[1], &before[2]));
}

#[tokio::test]
async fn the_cache_holds_what_somebody_follows_and_whatever_cannot_be_read() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    let (cache, whole) = (Arc::new(ObjectCache::new(NODES)), Arc::new(ObjectCache::default()));
    for cache in [&cache, &whole] {
        let (cache, store) = (Arc::clone(cache), store.clone());
        tokio::spawn(async move { cache.follow(&store).await });
    }
    let choices = [
        Follows::Resources(&[id::PODS]),
        Follows::Resources(&[id::PODS, id::SECRETS]),
        Follows::Resources(&[id::CONFIG_MAPS]),
        Follows::Everything,
        Follows::Selected(&[], &[RED]),
        Follows::Selected(&[id::SECRETS], const { &[Selection::of(id::PODS).named("1"), RED.within("other")] }),
        Follows::Selected(&[], const { &[Selection::of(id::CONFIG_MAPS).within("default").named("2")] }),
    ];
    let mut rng = Rng::seed_from_u64(1);
    let mut followers: Vec<(Follows, Arc<Subscription>)> = Vec::new();
    for _ in 0..1000 {
        let (kind, name) = (KINDS[rng.random_range(0..4)], format!("{}", rng.random_range(0..6)));
        match rng.random_range(0..10) {
            0 => {
                let follows = choices[rng.random_range(0..choices.len())];
                followers.push((follows, cache.subscribe(follows, || {})));
            }
            1 | 2 if !followers.is_empty() => drop(followers.swap_remove(rng.random_range(0..followers.len()))),
            3 => drop(store.commit(remove(kind, &name)).await.unwrap()),
            4 => drop(store.commit(write(kind, &name, false)).await.unwrap()),
            6 | 7 => drop(store.commit(write_with(kind, &name, RED_LABEL)).await.unwrap()),
            _ => drop(store.commit(write(kind, &name, true)).await.unwrap()),
        }
        if rng.random_range(0..4) > 0 {
            continue;
        }
        settle(&cache, &store).await;
        whole.reached(store.revision()).await;
        let follows = |one: &Object| NODES.covers(one) || followers.iter().any(|(follows, _)| follows.covers(one));
        let (all, mut expect) = (whole.snapshot(), content(&whole));
        expect.retain(|key, _| all.get(key).is_some_and(|one| follows(one) || !one.is_readable()));
        assert_eq!(content(&cache), expect);
    }
    store.close().await;
}

#[tokio::test]
async fn a_subscriber_hears_of_an_object_that_enters_and_leaves_its_selection_and_of_no_other() {
    for always in [NODES, Follows::Everything] {
        let dir = tempfile::tempdir().unwrap();
        let (store, cache) = (open(dir.path()).await, Arc::new(ObjectCache::new(always)));
        let inbox = cache.subscribe(Follows::Selected(&[], &[RED]), || {});
        let follower = (Arc::clone(&cache), store.clone());
        tokio::spawn(async move { follower.0.follow(&follower.1).await });
        settle(&cache, &store).await;
        assert!(inbox.take().everything);
        for (labels, heard) in [("", 0), (RED_LABEL, 1), (RED_LABEL, 1), ("", 1), ("", 0)] {
            store.commit(write_with(KINDS[1], "a", labels)).await.unwrap();
            settle(&cache, &store).await;
            assert_eq!(inbox.take().objects.len(), heard, "{always:?} {labels}");
        }
        store.close().await;
    }
}

#[tokio::test]
async fn a_subscriber_begins_when_everything_that_it_follows_is_there() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    store.commit(write(KINDS[1], "a", true)).await.unwrap();
    let cache = Arc::new(ObjectCache::new(NODES));
    let early = cache.subscribe(Follows::Resources(&[id::PODS]), || {});
    assert!(!early.take().everything, "nothing is there yet");
    let follower = (Arc::clone(&cache), store.clone());
    tokio::spawn(async move { follower.0.follow(&follower.1).await });
    settle(&cache, &store).await;
    assert!(early.take().everything);
    assert_eq!(cache.snapshot().list(id::PODS, None).count(), 1);
    let late = cache.subscribe(Follows::Resources(&[id::SECRETS]), || {});
    assert!(!late.take().everything);
    store.commit(write(KINDS[2], "s", true)).await.unwrap();
    settle(&cache, &store).await;
    assert!(late.take().everything);
    store.commit(write(KINDS[2], "t", true)).await.unwrap();
    settle(&cache, &store).await;
    let (early, late) = (early.take(), late.take());
    assert_eq!((early.objects.len(), early.everything, late.objects.len(), late.everything), (0, false, 1, false));
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_what_the_store_keeps_on_the_disk_the_cache_has_the_metadata_and_reads_the_rest_there() {
    let dir = tempfile::tempdir().unwrap();
    let (store, cache) = (open(dir.path()).await, ObjectCache::default());
    for kind in [KINDS[1], KINDS[3]] {
        store.commit(write(kind, "a", true)).await.unwrap();
    }
    cache.relist(&store).unwrap();
    let snapshot = cache.snapshot();
    let version = |resource| {
        let value = snapshot.get(&ObjectKey::new(resource, "default", "a")).unwrap().value().ok()?;
        Some(Revision(value["metadata"]["resourceVersion"].as_str()?.parse().unwrap()))
    };
    let first = store.revision();
    let second = store.commit(write(KINDS[3], "a", true)).await.unwrap().revision;
    assert_eq!(version(id::CONFIG_MAPS), Some(first));
    store.compact(second).await.unwrap();
    store.snapshot().await.unwrap();
    assert_eq!(version(id::CONFIG_MAPS), Some(second), "the first is forgotten, and the cache had no copy");
    for kind in [KINDS[1], KINDS[3]] {
        store.commit(remove(kind, "a")).await.unwrap();
    }
    store.compact(store.revision()).await.unwrap();
    assert!(version(id::CONFIG_MAPS).is_none() && version(id::PODS).is_some());
    store.close().await;
}
