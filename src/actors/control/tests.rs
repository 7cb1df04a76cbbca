//! One controller against a small API whose writes come back late.

mod bindings;
mod clock_step;
mod slow_reconcile;
mod slow_webhooks;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use ractor::Actor;
use rand::Rng;
use serde_json::json;

use super::*;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Revision, Timestamp};
use shoal_plan::{Command, Follows, Snapshot};
use shoal_store::record::Decoded;
use shoal_store::{Change, ChangeKind, Record};
use shoal_world::clock::VirtualClock;
use shoal_world::disk::sim::SimDisk;
use shoal_world::entropy::SeededEntropy;

/// Wants one pod for each config map, of the same name.
struct OnePodEach;

impl Controller for OnePodEach {
    fn name(&self) -> &'static str {
        "one-pod-each"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::CONFIG_MAPS, id::PODS])
    }

    fn marks(&self, object: &Object, _: &Snapshot) -> Vec<ObjectKey> {
        vec![ObjectKey::new(id::CONFIG_MAPS, &object.key.namespace, &object.key.name)]
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _: Timestamp,
        _: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(object) = snapshot.get(key) else { return Ok(Plan::default()) };
        object.view::<k8s_openapi::api::core::v1::ConfigMap>()?;
        let pod = ObjectKey::new(id::PODS, &key.namespace, &key.name);
        let missing = snapshot.get(&pod).is_none();
        let body = json!({ "metadata": { "name": &*key.name } });
        let create = Command::Create { resource: id::PODS, namespace: key.namespace.to_string(), body };
        Ok(Plan { commands: missing.then_some(create).into_iter().collect(), again_after: None })
    }
}

/// Acknowledges a write at once and shows it in the cache a while later.
struct LateApi {
    cache: Arc<ObjectCache>,
    revision: AtomicU64,
    asked: Mutex<Vec<String>>,
    /// Refuses that many writes first.
    refuse: AtomicU64,
    /// Never answers a write for a name with this prefix.
    stuck: Mutex<Option<&'static str>>,
    /// What was written last, by whomever.
    newest: AtomicU64,
}

impl LateApi {
    fn show(&self, key: &ObjectKey, body: &serde_json::Value, revision: u64) {
        let value = serde_json::to_vec(body).unwrap().into();
        let revision = Revision(revision);
        let record = Arc::new(Record {
            key: key.clone(),
            created: revision,
            modified: revision,
            value,
            splice: 0,
            decoded: Decoded::default(),
        });
        let change = Change { at: record.modified, kind: ChangeKind::Created, record, previous: None, cause: 42 };
        self.cache.apply(&[Arc::new(change)], revision);
    }

    fn client_creates(&self, name: &str, body: serde_json::Value) {
        let mut body = body;
        body["metadata"] = json!({ "name": name, "namespace": "default", "uid": name });
        let revision = self.revision.fetch_add(1, Ordering::SeqCst) + 1;
        self.show(&ObjectKey::new(id::CONFIG_MAPS, "default", name), &body, revision);
    }
}

struct Door(Arc<LateApi>);

#[async_trait]
impl Executor for Door {
    async fn execute(&self, identity: &str, cause: u64, command: Command) -> Result<Option<Revision>, Status> {
        let Command::Create { namespace, body, .. } = command else { return Ok(None) };
        let name = body["metadata"]["name"].as_str().unwrap().to_owned();
        self.0.asked.lock().push(format!("{identity} {cause} {name}"));
        if self.0.stuck.lock().is_some_and(|stuck| name.starts_with(stuck)) {
            std::future::pending::<()>().await;
        }
        let refusals = self.0.refuse.load(Ordering::SeqCst);
        if refusals > 0 {
            self.0.refuse.store(refusals - 1, Ordering::SeqCst);
            return Err(Status::forbidden("", "pods", &name, "not today"));
        }
        let revision = self.0.revision.fetch_add(1, Ordering::SeqCst) + 1;
        let api = Arc::clone(&self.0);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(50)).await;
            api.show(
                &ObjectKey::new(id::PODS, &namespace, &name),
                &json!({ "metadata": { "uid": revision.to_string() } }),
                revision,
            );
        });
        Ok(Some(Revision(revision)))
    }

    async fn newest(&self) -> Result<Revision, Status> {
        Ok(Revision(self.0.newest.load(Ordering::SeqCst)))
    }
}

async fn start() -> (Arc<LateApi>, Metrics, ActorRef<Message>) {
    start_with(Arc::new(OnePodEach)).await
}

async fn start_with(controller: Arc<dyn Controller>) -> (Arc<LateApi>, Metrics, ActorRef<Message>) {
    start_with_clock(controller, Arc::new(VirtualClock::starting_at(Timestamp(0)))).await
}

async fn start_with_clock(
    controller: Arc<dyn Controller>,
    clock: Arc<VirtualClock>,
) -> (Arc<LateApi>, Metrics, ActorRef<Message>) {
    let cache = Arc::new(ObjectCache::default());
    let api = Arc::new(LateApi {
        cache: Arc::clone(&cache),
        revision: AtomicU64::new(1),
        asked: Mutex::default(),
        refuse: AtomicU64::new(0),
        stuck: Mutex::default(),
        newest: AtomicU64::new(0),
    });
    let world = World {
        clock,
        entropy: Arc::new(SeededEntropy::new(1)),
        disk: SimDisk::new(1).boot(),
        tasks: Default::default(),
    };
    let metrics = Metrics::default();
    let door = Arc::new(Door(Arc::clone(&api)));
    let control = Control::new(controller, cache, door, world, metrics.clone(), Arc::default());
    let (actor, _) = Actor::spawn(None, ControlActor, control).await.unwrap();
    // The first look, at everything, finds nothing; what follows has a cause.
    api.cache.apply(&[], Revision(1));
    tokio::time::sleep(Duration::from_millis(1)).await;
    (api, metrics, actor)
}

#[tokio::test(start_paused = true)]
async fn a_write_is_seen_before_the_key_is_planned_again() {
    let (api, _, actor) = start().await;
    api.client_creates("a", json!({}));
    tokio::time::sleep(Duration::from_millis(10)).await;
    api.client_creates("b", json!({}));
    tokio::time::sleep(Duration::from_secs(5)).await;
    let asked = api.asked.lock().clone();
    assert_eq!(asked, ["system:controller:one-pod-each 42 a", "system:controller:one-pod-each 42 b"]);
    actor.stop(None);
}

#[tokio::test(start_paused = true)]
async fn what_was_written_in_the_life_before_is_not_written_again() {
    let (api, _, actor) = start().await;
    api.newest.store(9, Ordering::SeqCst);
    api.client_creates("a", json!({}));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(api.asked.lock().is_empty(), "the cache does not show everything yet");
    api.show(&ObjectKey::new(id::PODS, "default", "a"), &json!({ "metadata": { "uid": "9" } }), 9);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(api.asked.lock().is_empty(), "it was there already");
    actor.stop(None);
}

#[tokio::test(start_paused = true)]
async fn a_command_that_takes_long_holds_up_its_own_key_only() {
    let (api, _, actor) = start().await;
    *api.stuck.lock() = Some("slow");
    for name in ["slow", "b", "c"] {
        api.client_creates(name, json!({}));
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    api.client_creates("slow", json!({ "data": {} }));
    tokio::time::sleep(Duration::from_secs(60)).await;
    let asked = ["slow", "b", "c"].map(|name| format!("system:controller:one-pod-each 42 {name}"));
    assert_eq!(*api.asked.lock(), asked);
    actor.stop(None);
}

#[tokio::test(start_paused = true)]
async fn slow_plans_do_not_use_up_the_keys_that_run_at_once() {
    let (api, _, actor) = start().await;
    *api.stuck.lock() = Some("slow");
    for number in 0..KEYS_AT_ONCE * 2 {
        api.client_creates(&format!("slow-{number}"), json!({}));
    }
    tokio::time::sleep(SLOW_PLAN / 2).await;
    assert_eq!(api.asked.lock().len(), KEYS_AT_ONCE);
    api.client_creates("unrelated", json!({}));
    tokio::time::sleep(SLOW_PLAN * 2).await;
    assert!(api.asked.lock().iter().any(|asked| asked.ends_with("unrelated")));
    actor.stop(None);
}

#[tokio::test(start_paused = true)]
async fn a_refused_write_is_tried_again_later_and_later() {
    let (api, metrics, actor) = start().await;
    api.refuse.store(5, Ordering::SeqCst);
    api.client_creates("a", json!({}));
    tokio::time::sleep(Duration::from_millis(19)).await;
    assert_eq!(api.asked.lock().len(), 1);
    tokio::time::sleep(Duration::from_millis(22)).await;
    assert_eq!(api.asked.lock().len(), 2);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(api.asked.lock().len(), 6);
    let label = vec![("controller".to_owned(), "one-pod-each".to_owned())];
    assert_eq!(metrics.refusals.get_or_create(&label).get(), 5);
    actor.stop(None);
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_object_stops_its_own_key_and_is_counted() {
    let (api, metrics, actor) = start().await;
    api.client_creates("bad", json!({ "data": 7 }));
    api.client_creates("good", json!({}));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(*api.asked.lock(), ["system:controller:one-pod-each 42 good"]);
    let label = vec![("controller".to_owned(), "one-pod-each".to_owned())];
    assert_eq!(metrics.undecodable.get_or_create(&label).get(), 1);
    actor.stop(None);
}

/// Like [`OnePodEach`], but looks at every config map first, and cannot do with one that says `bad`.
struct Choosy;

impl Controller for Choosy {
    fn name(&self) -> &'static str {
        "one-pod-each"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::CONFIG_MAPS, id::PODS])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        OnePodEach.marks(object, snapshot)
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let is_bad = |object: &&Arc<Object>| object.mentions("bad");
        if let Some(object) = snapshot.list(id::CONFIG_MAPS, None).find(is_bad) {
            return Err(DecodeError { key: object.key.clone(), reason: "it is bad".into() });
        }
        OnePodEach.reconcile(key, snapshot, now, rng)
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_that_only_a_planner_finds_unreadable_stops_no_other_key() {
    let (api, metrics, actor) = start_with(Arc::new(Choosy)).await;
    api.client_creates("a", json!({ "data": { "a": "bad" } }));
    api.client_creates("b", json!({}));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(*api.asked.lock(), ["system:controller:one-pod-each 42 b"]);
    let named: Vec<String> = api.cache.snapshot().unreadable().map(|one| one.key.to_string()).collect();
    assert_eq!(named, ["configmaps/default/a"]);
    let mut registry = prometheus_client::registry::Registry::default();
    api.cache.register(&mut registry);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    assert!(text.contains("shoal_unreadable_objects 1\n"), "{text}");
    let label = vec![("controller".to_owned(), "one-pod-each".to_owned())];
    assert_eq!(metrics.undecodable.get_or_create(&label).get(), 1);
    // A version that can be read is taken in again.
    api.client_creates("a", json!({}));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(api.asked.lock().last().unwrap(), "system:controller:one-pod-each 42 a");
    actor.stop(None);
}

#[tokio::test(start_paused = true)]
async fn a_namespace_restore_pauses_only_the_plans_for_its_namespace() {
    let (api, _, actor) = start().await;
    let mark = |namespace: &str| {
        let mark = json!({ "metadata": { "name": restore::MARK_NAME }, "data": { "namespace": namespace } });
        api.show(&restore::mark_key(), &mark, api.revision.fetch_add(1, Ordering::SeqCst) + 1);
    };
    mark("default");
    api.client_creates("a", json!({}));
    tokio::time::sleep(Duration::from_secs(60)).await;
    let created =
        || api.asked.lock().iter().map(|line| line.rsplit(' ').next().unwrap().to_owned()).collect::<Vec<_>>();
    // The mark is a ConfigMap of another namespace, so it gets its pod.
    assert_eq!(created(), [restore::MARK_NAME]);
    mark("other");
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(created(), [restore::MARK_NAME, "a"]);
    actor.stop(None);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_planned_while_a_restore_is_in_progress() {
    let (api, _, actor) = start().await;
    let revision = api.revision.fetch_add(1, Ordering::SeqCst) + 1;
    api.show(&restore::mark_key(), &json!({ "metadata": { "name": restore::MARK_NAME } }), revision);
    api.client_creates("a", json!({}));
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(api.asked.lock().is_empty());

    let at = Revision(api.revision.fetch_add(1, Ordering::SeqCst) + 1);
    let value = "{}".into();
    let record =
        Record { key: restore::mark_key(), created: at, modified: at, value, splice: 0, decoded: Decoded::default() };
    let removal = Change { at, kind: ChangeKind::Deleted, record: Arc::new(record), previous: None, cause: 0 };
    api.cache.apply(&[Arc::new(removal)], at);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(*api.asked.lock(), ["system:controller:one-pod-each 42 a"]);
    actor.stop(None);
}
