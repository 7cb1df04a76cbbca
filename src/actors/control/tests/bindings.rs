//! The scheduler against an API whose bindings can be slow or denied.

use std::collections::BTreeMap;

use serde_json::Value;

use super::*;
use shoal_controllers::scheduler::Scheduler;

/// As long as an admission webhook can take.
const SLOW: Duration = Duration::from_secs(30);

/// Binds at once, except for pods whose names contain `slow` or `denied`. The cache never shows the binding of `unseen`.
struct BindingApi {
    api: LateApi,
    bound: Mutex<BTreeMap<String, String>>,
    event_reasons: Mutex<Vec<String>>,
}

impl BindingApi {
    fn put(&self, key: &ObjectKey, body: &Value) -> Revision {
        let revision = self.api.revision.fetch_add(1, Ordering::SeqCst) + 1;
        self.api.show(key, body, revision);
        Revision(revision)
    }

    fn put_pod(&self, name: &str, node: Option<&str>) -> Revision {
        let container = json!({ "name": "c", "image": "i", "resources": { "requests": { "cpu": "1" } } });
        let metadata = json!({ "name": name, "namespace": "default", "uid": name });
        let pod = json!({ "metadata": metadata, "spec": { "nodeName": node, "containers": [container] } });
        self.put(&ObjectKey::new(id::PODS, "default", name), &pod)
    }

    /// Creates a pod, and gives the scheduler a second.
    async fn create_pod(&self, name: &str) {
        self.put_pod(name, None);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    fn bound_pods(&self) -> Vec<String> {
        self.bound.lock().keys().cloned().collect()
    }
}

#[async_trait]
impl Executor for BindingApi {
    async fn execute(&self, _: &str, _: u64, command: Command) -> Result<Option<Revision>, Status> {
        if let Command::Event { reason, .. } = &command {
            self.event_reasons.lock().push(reason.to_string());
        }
        let Command::Bind { key, node, .. } = command else { return Ok(None) };
        self.api.asked.lock().push(key.name.to_string());
        if key.name.contains("slow") {
            tokio::time::sleep(SLOW).await;
        }
        if key.name.contains("denied") {
            return Err(Status::forbidden("", "pods", &key.name, "the webhook denied the request"));
        }
        if &*key.name == "unseen" {
            self.api.newest.store(1000, Ordering::SeqCst);
            return Ok(Some(Revision(1000)));
        }
        let revision = self.put_pod(&key.name, Some(&node));
        self.bound.lock().insert(key.name.to_string(), node);
        Ok(Some(revision))
    }

    async fn newest(&self) -> Result<Revision, Status> {
        Ok(Revision(self.api.newest.load(Ordering::SeqCst)))
    }
}

/// Starts the scheduler with one node that fits `pods` pods.
async fn start_scheduler(pods: u32) -> (Arc<BindingApi>, ActorRef<Message>) {
    let cache = Arc::new(ObjectCache::default());
    let api = LateApi {
        cache: Arc::clone(&cache),
        revision: AtomicU64::new(1),
        asked: Mutex::default(),
        refuse: AtomicU64::new(0),
        stuck: Mutex::default(),
        newest: AtomicU64::new(0),
    };
    let api = Arc::new(BindingApi { api, bound: Mutex::default(), event_reasons: Mutex::default() });
    let world = World {
        clock: Arc::new(VirtualClock::starting_at(Timestamp(0))),
        entropy: Arc::new(SeededEntropy::new(1)),
        disk: SimDisk::new(1).boot(),
        tasks: Default::default(),
    };
    let control = Control::new(Arc::new(Scheduler), cache, api.clone(), world, Metrics::default(), Arc::default());
    let (actor, _) = Actor::spawn(None, ControlActor, control).await.unwrap();
    let status = json!({ "allocatable": { "cpu": pods.to_string(), "memory": "8Gi", "pods": "110" } });
    let node = json!({ "metadata": { "name": "n1", "uid": "n1" }, "status": status });
    api.put(&ObjectKey::new(id::NODES, "", "n1"), &node);
    (api, actor)
}

#[tokio::test(start_paused = true)]
async fn scheduler_continues_during_a_slow_binding_and_reserves_its_resources() {
    let (api, actor) = start_scheduler(2).await;
    for name in ["slow", "second", "third"] {
        api.create_pod(name).await;
    }
    assert_eq!(api.bound_pods(), ["second"]);
    tokio::time::sleep(2 * SLOW).await;
    assert_eq!(api.bound_pods(), ["second", "slow"]);
    assert_eq!(*api.api.asked.lock(), ["slow", "second"]);
    actor.stop(None);
}

#[tokio::test(start_paused = true)]
async fn scheduler_gives_the_resources_of_a_failed_binding_to_a_waiting_pod() {
    let (api, actor) = start_scheduler(1).await;
    for name in ["slow-denied", "waiting"] {
        api.create_pod(name).await;
    }
    assert!(api.bound_pods().is_empty());
    tokio::time::sleep(SLOW).await;
    assert_eq!(api.bound_pods(), ["waiting"]);
    actor.stop(None);
}

#[tokio::test(start_paused = true)]
async fn scheduler_backs_off_from_denied_bindings() {
    let (api, actor) = start_scheduler(2).await;
    for name in ["denied-1", "denied-2"] {
        api.create_pod(name).await;
    }
    tokio::time::sleep(Duration::from_mins(1)).await;
    let attempts = api.api.asked.lock().len();
    assert!((4..40).contains(&attempts), "{attempts}");
    assert_eq!(api.event_reasons.lock()[..2], ["FailedScheduling"; 2]);
    actor.stop(None);
}

#[tokio::test(start_paused = true)]
async fn scheduler_waits_for_a_cache_that_lacks_a_binding() {
    let (api, actor) = start_scheduler(1).await;
    api.create_pod("unseen").await;
    tokio::time::sleep(2 * CACHE_PATIENCE).await;
    api.create_pod("second").await;
    assert_eq!(*api.api.asked.lock(), ["unseen"]);
    actor.stop(None);
}
