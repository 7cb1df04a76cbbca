//! Controllers against an API in which a webhook delays the writes to some objects.

use serde_json::Value;
use tokio::time::sleep;

use super::*;
use shoal_controllers::core::load_balancer::LoadBalancers;
use shoal_controllers::core::taint_eviction::TaintEviction;
use shoal_controllers::scheduler::Scheduler;
use shoal_model::ResourceId;
use shoal_registry::slow_calls::{self, SLOW_CALL};

/// As long as an admission webhook can take.
const SLOW: Duration = Duration::from_secs(30);
const SECOND: Duration = Duration::from_secs(1);

/// A webhook delays the writes to objects whose names contain `slow`, and then denies those with `denied`. The writes to
/// `stalled` take as long, without a webhook.
struct WebhookApi {
    api: LateApi,
    /// The verbs and names of the writes that succeeded.
    written: Mutex<Vec<String>>,
}

impl WebhookApi {
    async fn start(controller: Arc<dyn Controller>) -> (Arc<Self>, ActorRef<Message>) {
        let cache = Arc::new(ObjectCache::default());
        let api = LateApi {
            cache: Arc::clone(&cache),
            revision: AtomicU64::new(1),
            asked: Mutex::default(),
            refuse: AtomicU64::new(0),
            stuck: Mutex::default(),
            newest: AtomicU64::new(0),
        };
        let api = Arc::new(Self { api, written: Mutex::default() });
        let world = World {
            clock: Arc::new(VirtualClock::starting_at(Timestamp(0))),
            entropy: Arc::new(SeededEntropy::new(1)),
            disk: SimDisk::new(1).boot(),
            tasks: shoal_world::task::Tasks::default(),
        };
        let control = Control::new(controller, cache, api.clone(), world, Metrics::default(), Arc::default());
        (api, Actor::spawn(None, ControlActor, control).await.unwrap().0)
    }

    fn put(&self, key: &ObjectKey, body: &Value) -> Revision {
        let revision = self.api.revision.fetch_add(1, Ordering::SeqCst) + 1;
        self.api.show(key, body, revision);
        Revision(revision)
    }

    fn get(&self, key: &ObjectKey) -> Value {
        self.api.cache.snapshot().get(key).unwrap().value().unwrap()
    }

    fn create(&self, resource: ResourceId, name: &str, mut body: Value) {
        let namespace = if resource == id::NODES { "" } else { "default" };
        body["metadata"] = json!({ "name": name, "namespace": namespace, "uid": name });
        self.put(&ObjectKey::new(resource, namespace, name), &body);
    }

    fn create_node(&self, cpu: u32) {
        let allocatable = json!({ "cpu": cpu.to_string(), "memory": "8Gi", "pods": "110" });
        self.create(id::NODES, "n1", json!({ "status": { "allocatable": allocatable } }));
    }

    fn create_pod(&self, name: &str, cpu: u32, priority: i32, node: Option<&str>) {
        let container = json!({ "name": "c", "image": "i", "resources": { "requests": { "cpu": cpu.to_string() } } });
        let spec = json!({ "nodeName": node, "priority": priority, "containers": [container] });
        self.create(id::PODS, name, json!({ "spec": spec }));
    }

    fn has_written(&self, write: &str) -> bool {
        self.written.lock().iter().any(|written| written == write)
    }
}

#[async_trait]
impl Executor for WebhookApi {
    async fn execute(&self, _: &str, _: u64, command: Command) -> Result<Option<Revision>, Status> {
        let (Command::Apply { key, .. } | Command::Bind { key, .. } | Command::Delete { key, .. }) = &command else {
            return Ok(None);
        };
        if key.name.contains("slow") {
            slow_calls::track(sleep(SLOW)).await;
        } else if &*key.name == "stalled" {
            sleep(SLOW).await;
        }
        if key.name.contains("denied") {
            return Err(Status::forbidden("", "pods", &key.name, "the webhook denied the request"));
        }
        let mut object = self.get(key);
        match &command {
            Command::Apply { body, .. } => {
                for (field, value) in body["status"].as_object().unwrap() {
                    object["status"][field] = value.clone();
                }
            }
            Command::Bind { node, .. } => object["spec"]["nodeName"] = node.as_str().into(),
            _ => object["metadata"]["deletionTimestamp"] = "1970-01-01T00:01:00Z".into(),
        }
        self.written.lock().push(format!("{} {}", command.name(), key.name));
        Ok(Some(self.put(key, &object)))
    }
}

#[tokio::test(start_paused = true)]
async fn slow_webhook_on_pod_status_does_not_stall_the_scheduler_but_a_slow_store_does() {
    for (too_large, is_bound) in [("slow", true), ("stalled", false)] {
        let (api, actor) = WebhookApi::start(Arc::new(Scheduler)).await;
        api.create_node(1);
        api.create_pod(too_large, 2, 0, None);
        sleep(SECOND).await;
        api.create_pod("unrelated", 1, 0, None);
        sleep(SECOND).await;
        assert_eq!(api.has_written("bind unrelated"), is_bound, "{too_large}");
        sleep(SLOW).await;
        assert!(api.has_written("bind unrelated") && api.has_written(&format!("apply {too_large}")));
        actor.stop(None);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_webhook_on_a_preemption_delays_no_other_pod_and_reserves_the_node() {
    for (preemptor, victim) in [("slow", "victim"), ("preemptor", "slow")] {
        let (api, actor) = WebhookApi::start(Arc::new(Scheduler)).await;
        // The preemptor needs the victim's CPU and the free one.
        api.create_node(2);
        api.create_pod(victim, 1, 0, Some("n1"));
        api.create_pod(preemptor, 2, 10, None);
        sleep(SECOND).await;
        api.create_pod("rival", 1, 0, None);
        api.create(id::PODS, "unrelated", json!({ "spec": { "containers": [{ "name": "c", "image": "i" }] } }));
        sleep(SECOND).await;
        assert!(api.has_written("bind unrelated") && !api.has_written("apply slow"));
        sleep(2 * SLOW).await;
        assert!(api.has_written(&format!("delete {victim}")) && !api.has_written("bind rival"));
        actor.stop(None);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_webhook_that_denies_a_nomination_releases_the_node() {
    let (api, actor) = WebhookApi::start(Arc::new(Scheduler)).await;
    api.create_node(2);
    api.create_pod("victim", 1, 0, Some("n1"));
    api.create_pod("slow-denied", 2, 10, None);
    sleep(SECOND).await;
    api.create_pod("rival", 1, 0, None);
    sleep(SECOND).await;
    assert!(!api.has_written("bind rival"));
    sleep(SLOW).await;
    assert!(api.has_written("bind rival"));
    actor.stop(None);
}

#[tokio::test(start_paused = true)]
async fn slow_webhook_on_a_load_balancer_delays_no_other_and_reserves_its_address() {
    let balancers = LoadBalancers { pools: vec!["192.0.2.16/30".parse().unwrap()], ..LoadBalancers::default() };
    let (api, actor) = WebhookApi::start(Arc::new(balancers)).await;
    let spec = json!({ "type": "LoadBalancer", "clusterIP": "10.96.0.9", "ports": [{ "port": 80 }] });
    // The last two are planned in one round.
    for names in [&["slow"][..], &["b", "c"]] {
        for name in names {
            api.create(id::SERVICES, name, json!({ "spec": spec }));
        }
        sleep(SECOND).await;
    }
    let address = |name| {
        api.get(&ObjectKey::new(id::SERVICES, "default", name))["status"]["loadBalancer"]["ingress"][0]["ip"].clone()
    };
    assert_eq!(["b", "c"].map(address), ["192.0.2.17", "192.0.2.18"]);
    sleep(SLOW).await;
    assert_eq!(address("slow"), "192.0.2.16");
    assert_eq!(*api.written.lock(), ["apply b", "apply c", "apply slow"]);
    actor.stop(None);
}

#[tokio::test(start_paused = true)]
async fn webhook_that_denies_a_load_balancer_leaves_its_address_to_another() {
    for denied in ["denied", "slow-denied"] {
        let balancers = LoadBalancers { pools: vec!["192.0.2.16/32".parse().unwrap()], ..LoadBalancers::default() };
        let (api, actor) = WebhookApi::start(Arc::new(balancers)).await;
        let spec = json!({ "type": "LoadBalancer", "clusterIP": "10.96.0.9", "ports": [{ "port": 80 }] });
        for name in [denied, "waiting"] {
            api.create(id::SERVICES, name, json!({ "spec": spec }));
        }
        sleep(20 * SLOW).await;
        assert_eq!(*api.written.lock(), ["apply waiting"], "{denied}");
        actor.stop(None);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_webhook_on_some_pods_of_a_node_delays_no_other_eviction() {
    let (api, actor) = WebhookApi::start(Arc::new(TaintEviction)).await;
    for number in 0..execution::COMMANDS_AT_ONCE {
        api.create_pod(&format!("slow-{number}"), 1, 0, Some("n1"));
    }
    api.create_pod("unrelated", 1, 0, Some("n1"));
    api.create(id::NODES, "n1", json!({ "spec": { "taints": [{ "key": "k", "effect": "NoExecute" }] } }));
    sleep(SLOW_CALL / 2).await;
    assert!(api.written.lock().is_empty());
    sleep(SECOND).await;
    assert_eq!(*api.written.lock(), ["apply unrelated", "delete unrelated"]);
    actor.stop(None);
}
