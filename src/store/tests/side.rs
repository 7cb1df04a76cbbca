//! Side stores: writes off the log, orderers that die, disks that are damaged or full, bounds, and the way out of the log.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::net::{Net, eventually, options, pair};
use super::voters::{disks, leader_of};
use super::*;
use crate::side::{Retention, SideRequest};
use shoal_model::Timestamp;
use shoal_world::clock::VirtualClock;

const EVENTS: ResourceId = Retention::EVENTS.resource;
const NAMESPACES: ResourceId = ResourceId::new("", "namespaces");
const SECOND: Duration = Duration::from_secs(1);

fn event(name: &str) -> ObjectKey {
    ObjectKey::new(EVENTS, "default", name)
}

fn all() -> Scope {
    Scope::resource(EVENTS, None)
}

/// Of about 200 bytes.
fn write(key: ObjectKey, expect: Expect, text: &str) -> Txn {
    let value = format!(r#"{{"resourceVersion":"","metadata":{{}},"text":"{text:150}"}}"#).into();
    Txn::one(Op { key, expect, action: OpAction::Put { value, splice: 20 } }, 7)
}

async fn tell(store: &Store, name: &str) -> Revision {
    store.of(EVENTS).commit(write(event(name), Expect::Absent, "")).await.unwrap().revision
}

/// What a consistent read gives.
async fn read(store: &Store) -> Vec<(String, Revision, Bytes)> {
    store.of(EVENTS).barrier().await.unwrap();
    let records = store.of(EVENTS).list(&all(), None, None, 0).unwrap().records;
    records.iter().map(|record| (record.key.name.to_string(), record.modified, record.value.clone())).collect()
}

async fn names(store: &Store) -> Vec<String> {
    read(store).await.into_iter().map(|(name, ..)| name).collect()
}

async fn prepare(leader: &Store) {
    leader.commit(write(ObjectKey::new(NAMESPACES, "", "default"), Expect::Absent, "")).await.unwrap();
    assert_eq!(leader.raise_level().await, Ok(level::OWN));
}

/// Checkpoints come soon, and history is short.
fn tight(node: u64) -> StoreOptions {
    StoreOptions { snapshot_bytes: 8192, history_bytes: 32 << 10, ..options(node) }
}

async fn start(net: &Arc<Net>, node: usize, disks: &[SimDisk]) -> Store {
    net.try_open(tight(node as u64 + 1), simulated(&disks[node], node as u64)).await.unwrap()
}

async fn three(net: &Arc<Net>, disks: &[SimDisk]) -> Vec<Store> {
    let mut stores = vec![start(net, 0, disks).await];
    for node in 2..=3 {
        stores.push(start(net, stores.len(), disks).await);
        stores[0].add_learner(node, &format!("n{node}")).await.unwrap();
        stores.last().unwrap().caught_up().await.unwrap();
        stores[0].promote(node).await.unwrap();
    }
    prepare(&stores[0]).await;
    for store in &stores {
        store.of(EVENTS).barrier().await.unwrap();
    }
    stores
}

#[tokio::test(start_paused = true)]
async fn a_write_adds_nothing_to_the_log_is_read_everywhere_and_rest_writes_nothing() {
    let (net, disks) = (Net::new(1), disks(1));
    *net.delay.lock() = Duration::from_millis(1);
    let stores = three(&net, &disks).await;
    let logged = stores[0].revision();
    for (at, store) in stores.iter().enumerate() {
        let made = tell(store, &at.to_string()).await;
        assert_eq!(store.of(EVENTS).get(&event(&at.to_string())).map(|record| record.modified), Some(made));
        assert_eq!(names(&stores[(at + 2) % 3]).await.len(), at + 1);
    }
    let again = stores[1].of(EVENTS).commit(write(event("0"), Expect::Absent, "")).await;
    assert!(matches!(again, Err(Error::Conflict { .. })), "{again:?}");
    assert_eq!((stores[0].revision(), stores[0].count(&all())), (logged, Some(0)));
    let request = || PeerRequest::Side { resource: EVENTS.into(), request: SideRequest::Revision };
    assert!(matches!(stores[0].answer("n2", request()).await, PeerAnswer::Side(_)));
    assert!(matches!(stores[0].answer("a-worker", request()).await, PeerAnswer::Failed));
    // The log's own history is compacted meanwhile.
    sleep(400 * SECOND).await;
    let written: Vec<u64> = disks.iter().map(SimDisk::changes).collect();
    sleep(400 * SECOND).await;
    assert_eq!(disks.iter().map(SimDisk::changes).collect::<Vec<_>>(), written);
}

/// What each revision was said to be, by whomever.
#[derive(Clone, Default)]
struct Said(Arc<Mutex<BTreeMap<Revision, (ObjectKey, Bytes)>>>, Arc<Mutex<Vec<String>>>);

impl Said {
    fn note(&self, record: &Record) {
        let now = (record.key.clone(), record.value.clone());
        if self.0.lock().insert(record.modified, now.clone()).is_some_and(|before| before != now) {
            self.1.lock().push(format!("revision {} was used twice", record.modified));
        }
    }
}

/// A client's cache, which lists only where its watch is told to, and goes on at any replica.
#[derive(Default)]
struct Informer {
    at: Option<Revision>,
    objects: BTreeMap<ObjectKey, Revision>,
    lists: usize,
}

impl Informer {
    async fn follow(&mut self, store: &Store, said: &Said) {
        let events = store.of(EVENTS);
        if events.reach(self.at.unwrap_or_default(), SECOND).await.is_err() {
            return;
        }
        let listed = || {
            let page = events.list(&all(), None, None, 0).unwrap();
            page.records.iter().for_each(|record| said.note(record));
            (Some(page.revision), page.records.iter().map(|one| (one.key.clone(), one.modified)).collect())
        };
        let Some(Ok(mut watch)) = self.at.map(|at| events.watch(all(), at)) else {
            (self.at, self.objects) = listed();
            self.lists += 1;
            return;
        };
        while let Some(batch) = watch.poll().unwrap() {
            for change in batch.changes {
                said.note(&change.record);
                match change.kind {
                    ChangeKind::Deleted => self.objects.remove(&change.record.key),
                    _ => self.objects.insert(change.record.key.clone(), change.at),
                };
            }
        }
        self.at = Some(watch.revision());
        assert_eq!((self.at, self.objects.clone()), listed(), "a watch is exact");
    }
}

async fn work(stores: &[Store], informers: &mut [Informer], said: &Said, rng: &mut Rng, steps: usize) {
    for _ in 0..steps {
        let store = &stores[rng.random_range(0..stores.len())];
        let key = event(&rng.random_range(0..30).to_string());
        let expect = store.of(EVENTS).get(&key).map_or(Expect::Absent, |record| Expect::Revision(record.modified));
        let mut txn = write(key, expect, &rng.random::<u64>().to_string());
        if rng.random_bool(0.2) {
            txn.ops[0].action = OpAction::Delete;
        }
        let _ = store.of(EVENTS).commit(txn).await;
        informers[rng.random_range(0..informers.len())].follow(store, said).await;
        sleep(Duration::from_millis(rng.random_range(0..20))).await;
    }
}

#[tokio::test(start_paused = true)]
async fn orderers_die_and_no_revision_is_used_twice_watches_are_exact_or_end_and_replicas_converge() {
    let mut lists = 0;
    for seed in 0..12 {
        let (net, disks, mut rng) = (Net::new(seed), disks(seed), Rng::seed_from_u64(seed));
        *net.delay.lock() = Duration::from_millis(1);
        let mut stores = three(&net, &disks).await;
        let (said, mut informers) = (Said::default(), [(); 3].map(|()| Informer::default()));
        for life in 0..4 {
            tell(&stores[life % 3], &format!("kept-{life}")).await;
            sleep(SECOND).await;
            work(&stores, &mut informers, &said, &mut rng, 40).await;
            // What it is told from now on nobody else gets.
            let at = stores.iter().position(Store::leads).unwrap();
            (1..=3).for_each(|other| net.cut(&format!("n{}", at + 1), &format!("n{other}")));
            work(&stores[at..=at], &mut informers[..1], &said, &mut rng, 3 * (life % 3)).await;
            let dies = rng.random_bool(0.7);
            if dies {
                net.take(&format!("n{}", at + 1));
                disks[at].crash(&mut rng);
            }
            let others: Vec<Store> = (0..3).filter(|other| *other != at).map(|other| stores[other].clone()).collect();
            eventually("another leads", || leader_of(&others).is_some()).await;
            work(&others, &mut informers, &said, &mut rng, 20).await;
            if dies {
                stores[at] = start(&net, at, &disks).await;
            }
            net.heal();
            sleep(5 * SECOND).await;
            let first = read(&stores[0]).await;
            assert_eq!(first.iter().filter(|(name, ..)| name.starts_with("kept")).count(), life + 1, "seed {seed}");
            assert_eq!([read(&stores[1]).await, read(&stores[2]).await], [first.clone(), first], "seed {seed}");
            assert!(stores.iter().all(|store| store.side_stats() == stores[0].side_stats()), "seed {seed}");
        }
        assert_eq!(*said.1.lock(), Vec::<String>::new(), "seed {seed}");
        lists += informers[0].lists - 1;
    }
    assert!(lists > 12, "revisions were lost, and who knew them listed again: {lists}");
}

#[tokio::test(start_paused = true)]
async fn a_watch_goes_on_through_a_hand_over_and_ends_where_what_it_saw_is_lost() {
    let (net, disks) = (Net::new(1), disks(1));
    let stores = three(&net, &disks).await;
    let mut watch = stores[0].of(EVENTS).watch(all(), tell(&stores[0], "a").await).unwrap();
    stores[0].hand_over(2).await.unwrap();
    tell(&stores[0], "b").await;
    assert_eq!(watch.next().await.unwrap().changes[0].record.key, event("b"));
    stores[1].hand_over(1).await.unwrap();
    tell(&stores[0], "c").await;
    sleep(SECOND).await;
    net.cut("n1", "n2");
    net.cut("n1", "n3");
    let lost = tell(&stores[0], "lost").await;
    assert_eq!(watch.next().await.unwrap().revision, lost);
    sleep(5 * SECOND).await;
    let (began, refused) = (Instant::now(), stores[0].of(EVENTS).commit(write(event("d"), Expect::Any, "")).await);
    assert!(matches!(refused, Err(Error::NoQuorum { .. })) && began.elapsed().is_zero(), "{refused:?}");
    net.heal();
    assert!(matches!(watch.next().await, Err(Error::Compacted { .. })));
    assert_eq!(names(&stores[1]).await, ["a", "b", "c"]);
    assert!(matches!(stores[1].of(EVENTS).watch(all(), lost), Err(Error::Compacted { .. })));
    assert!(matches!(stores[1].of(EVENTS).list(&all(), Some(lost), None, 0), Err(Error::Compacted { .. })));
}

#[tokio::test(start_paused = true)]
async fn an_orderer_whose_files_are_damaged_gets_the_objects_back_from_a_standby() {
    let (net, disks) = (Net::new(1), disks(1));
    let (leader, standby) = (start(&net, 0, &disks).await, start(&net, 1, &disks).await);
    leader.add_learner(2, "n2").await.unwrap();
    prepare(&leader).await;
    for name in 0..200 {
        tell(&leader, &name.to_string()).await;
        sleep(SECOND / 50).await;
    }
    let before = read(&standby).await;
    net.take("n1");
    leader.close().await;
    let disk = disks[0].boot();
    let files = disk.list(Path::new("/data/events")).unwrap();
    let table = files.iter().find(|file| file.extension().is_some_and(|own| own == "table")).unwrap();
    disk.open(table, false).unwrap().write_at(100, b"damage").unwrap();
    let leader = start(&net, 0, &disks).await;
    assert_eq!(read(&leader).await, before);
    sleep(SECOND).await;
    net.take("n2");
    disks[0].crash(&mut Rng::seed_from_u64(1));
    assert_eq!(read(&start(&net, 0, &disks).await).await, before, "and has written them again");
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_stops_no_write_and_gets_them_once_there_is_room() {
    let (net, disks) = (Net::new(1), disks(1));
    let store = start(&net, 0, &disks).await;
    prepare(&store).await;
    disks[0].set_faults(Faults { capacity: disks[0].used(), ..Faults::default() });
    for name in 0..100 {
        tell(&store, &name.to_string()).await;
        sleep(SECOND / 10).await;
    }
    disks[0].set_faults(Faults::default());
    sleep(20 * SECOND).await;
    disks[0].crash(&mut Rng::seed_from_u64(1));
    assert_eq!(names(&start(&net, 0, &disks).await).await.len(), 100);
}

#[tokio::test(start_paused = true)]
async fn the_oldest_go_by_size_and_by_age_also_after_a_restart() {
    let (disk, clock) = (SimDisk::new(1), Arc::new(VirtualClock::starting_at(Timestamp(0))));
    let sides = vec![Retention { keep: 640 * SECOND, max_bytes: 10_000, ..Retention::EVENTS }];
    let options = StoreOptions { sides, ..tight(1) };
    let open = async || Store::open(options.clone(), World { clock: clock.clone(), ..simulated(&disk, 1) }).await;
    let store = open().await.unwrap();
    prepare(&store).await;
    for name in (100..200).rev() {
        tell(&store, &name.to_string()).await;
        sleep(SECOND / 10).await;
    }
    sleep(SECOND).await;
    let (kept, stats) = (read(&store).await, store.side_stats().remove(0));
    assert!((8_000..=10_000).contains(&stats.bytes), "{stats:?}");
    assert_eq!(kept.iter().map(|(.., value)| value.len() as u64).sum::<u64>(), stats.bytes);
    assert_eq!(names(&store).await, (100..100 + kept.len()).map(|name| name.to_string()).collect::<Vec<_>>());
    sleep(300 * SECOND).await;
    store.of(EVENTS).commit(write(event("100"), Expect::Any, "again")).await.unwrap();
    store.close().await;
    let store = open().await.unwrap();
    sleep(320 * SECOND).await;
    assert_eq!(names(&store).await.len(), kept.len());
    sleep(50 * SECOND).await;
    assert_eq!(names(&store).await, ["100"]);
    sleep(300 * SECOND).await;
    assert_eq!((names(&store).await.len(), store.side_stats()[0].bytes), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn size_limit_evicts_from_the_largest_namespace() {
    let disk = SimDisk::new(1);
    let options = StoreOptions { sides: vec![Retention { max_bytes: 10_000, ..Retention::EVENTS }], ..tight(1) };
    let open = async || Store::open(options.clone(), simulated(&disk, 1)).await.unwrap();
    let flood = async |store: &Store, namespace: &str, count: usize| {
        store.commit(write(ObjectKey::new(NAMESPACES, "", namespace), Expect::Absent, "")).await.unwrap();
        for index in 0..count {
            let key = ObjectKey::new(EVENTS, namespace, &format!("{index:03}"));
            store.of(EVENTS).commit(write(key, Expect::Absent, "")).await.unwrap();
            sleep(SECOND / 10).await;
        }
        sleep(SECOND).await;
    };
    let count = |store: &Store, namespace| store.of(EVENTS).count(&Scope::resource(EVENTS, Some(namespace))).unwrap();
    let store = open().await;
    prepare(&store).await;
    flood(&store, "quiet", 8).await;
    flood(&store, "noisy", 100).await;
    assert_eq!(count(&store, "quiet"), 8);
    assert!(store.side_stats()[0].bytes <= 10_000);
    assert_eq!(names(&store).await.iter().filter(|name| ["000", "099"].contains(&name.as_str())).count(), 2);

    // The sizes are not persisted. After a restart, the objects on disk must count too.
    store.close().await;
    let store = open().await;
    flood(&store, "later", 15).await;
    assert_eq!([count(&store, "quiet"), count(&store, "later")], [8, 15]);
    assert!(store.side_stats()[0].bytes <= 10_000);
}

#[tokio::test(start_paused = true)]
async fn objects_stay_in_the_log_while_a_replica_is_old_and_are_moved_then() {
    let (net, disks) = (Net::new(1), disks(1));
    let (leader, standby) = pair(&net, (&disks[0], &disks[1])).await;
    let restart = async |store: Store, level| {
        net.take("n2");
        store.close().await;
        net.try_open(StoreOptions { level, ..options(2) }, simulated(&disks[1], 2)).await.unwrap()
    };
    let standby = restart(standby, level::WORKERS).await;
    leader.commit(write(ObjectKey::new(NAMESPACES, "", "default"), Expect::Absent, "")).await.unwrap();
    assert_eq!(leader.raise_level().await, Ok(level::WORKERS));
    let mut logged = Revision(0);
    for name in 0..200 {
        logged = tell(&leader, &name.to_string()).await;
    }
    assert_eq!((leader.revision(), leader.count(&all())), (logged, Some(200)));
    let leaves = leader.of(EVENTS).leaves_the_log().unwrap();
    let standby = restart(standby, level::OWN).await;
    assert_eq!(leader.raise_level().await, Ok(level::OWN));
    leaves.await;
    eventually("the log has none", || leader.count(&all()) == Some(0)).await;
    let moved = read(&standby).await;
    assert_eq!(moved.len(), 200);
    assert!(moved.iter().all(|(_, at, value)| value.starts_with(format!(r#"{{"resourceVersion":"{at}","#).as_bytes())));
    assert!(matches!(standby.of(EVENTS).watch(all(), logged), Err(Error::Compacted { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn table_and_journal_on_a_real_disk_are_read_again() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions { snapshot_bytes: 8192, ..StoreOptions::new(dir.path(), "n1") };
    let mut written = Vec::new();
    // The first life fills the journal, the second writes a checkpoint, the third a journal beside it.
    for (life, count) in [100, 1, 1, 0].into_iter().enumerate() {
        let store = Store::open(options.clone(), world()).await.unwrap();
        if life == 0 {
            prepare(&store).await;
        }
        while store.of(EVENTS).barrier().await.is_err() {}
        assert_eq!(read(&store).await, written);
        for name in 0..count {
            tell(&store, &format!("{life}-{name}")).await;
        }
        written = read(&store).await;
        store.close().await;
    }
    assert!(dir.path().join("events/1.table").is_dir());
}
