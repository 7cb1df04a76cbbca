//! The cache beside a store that is written meanwhile.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use rand::{Rng as _, SeedableRng as _};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId, Revision};
use shoal_plan::Follows;
use shoal_store::{Expect, Op, OpAction, Store, StoreOptions, Txn};
use shoal_world::World;
use shoal_world::clock::SystemClock;
use shoal_world::disk::real::RealDisk;
use shoal_world::entropy::{Rng, SystemEntropy};

use crate::{ObjectCache, Subscription};

const NODES: Follows = Follows::Resources(&[id::NODES]);
const KINDS: [(ResourceId, &str); 4] =
    [(id::NODES, "Node"), (id::PODS, "Pod"), (id::SECRETS, "Secret"), (id::CONFIG_MAPS, "ConfigMap")];

async fn open(dir: &Path) -> Store {
    let world =
        World { clock: Arc::new(SystemClock), entropy: Arc::new(SystemEntropy::new()), disk: Arc::new(RealDisk) };
    Store::open(StoreOptions::new(dir, "n1"), world).await.unwrap()
}

fn write((resource, kind): (ResourceId, &str), name: &str, readable: bool) -> Txn {
    let labels = if readable { "" } else { r#""labels":[],"# };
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
    ];
    let mut rng = Rng::seed_from_u64(1);
    let mut followers: Vec<(Follows, Arc<Subscription>)> = Vec::new();
    for _ in 0..400 {
        let (kind, name) = (KINDS[rng.random_range(0..4)], format!("{}", rng.random_range(0..6)));
        match rng.random_range(0..10) {
            0 => {
                let follows = choices[rng.random_range(0..4)];
                followers.push((follows, cache.subscribe(follows, || {})));
            }
            1 | 2 if !followers.is_empty() => drop(followers.swap_remove(rng.random_range(0..followers.len()))),
            3 => drop(store.commit(remove(kind, &name)).await.unwrap()),
            4 => drop(store.commit(write(kind, &name, false)).await.unwrap()),
            _ => drop(store.commit(write(kind, &name, true)).await.unwrap()),
        }
        if rng.random_range(0..4) > 0 {
            continue;
        }
        settle(&cache, &store).await;
        whole.reached(store.revision()).await;
        let follows = |key: &ObjectKey| NODES.covers(key) || followers.iter().any(|(follows, _)| follows.covers(key));
        let unreadable = |key: &ObjectKey| !whole.snapshot().get(key).unwrap().is_readable();
        let mut expect = content(&whole);
        expect.retain(|key, _| follows(key) || unreadable(key));
        assert_eq!(content(&cache), expect);
    }
    store.close().await;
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
