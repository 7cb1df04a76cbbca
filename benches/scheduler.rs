//! Pods bound a second, beside Kubernetes' floors: the shipped control actor, the API's registry with admission, a durable store, and
//! Node objects without processes. Every node is scored. `Scheduled` events are written too, and are part of the time.
//!
//! `cargo bench --bench scheduler`; `BENCH_PARTS=spreading` runs the workloads whose names contain that.

#[path = "scheduler/workloads.rs"]
mod workloads;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt as _, TryStreamExt as _};
use ractor::Actor;
use serde_json::{Value, json};
use shoal::actors::control::{Control, ControlActor};
use shoal::controllers::apps::{deployment::Deployments, replicaset::REPLICA_SETS};
use shoal::controllers::scheduler::Scheduler;
use shoal::kube::catalog::Catalog;
use shoal::kube::json::text;
use shoal::kube::resource::id;
use shoal::model::{ObjectKey, ResourceId};
use shoal::plan::{Command, Controller};
use shoal::registry::admission::{DefaultToleration, ServiceAddresses, standard};
use shoal::registry::identity::Identity;
use shoal::registry::{Caller, Registry};
use shoal::store::{Store, StoreOptions};
use shoal::view::ObjectCache;
use shoal::world::{World, clock::SystemClock, disk::real::RealDisk, entropy::SystemEntropy};
use workloads::{Arrival, Workload, cores, node, object, pod};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Objects that are created at once.
const WRITERS: usize = 128;
/// After this a workload has failed.
const PATIENCE: Duration = Duration::from_secs(60);

type Failure = Box<dyn std::error::Error>;

struct Cluster {
    registry: Arc<Registry>,
    cache: Arc<ObjectCache>,
}

fn main() -> Result<(), Failure> {
    println!("load {}", std::fs::read_to_string("/proc/loadavg")?.trim());
    println!(
        "{:<28} {:>6} {:>6} {:>10} {:>8} {:>6} {:>5}",
        "workload", "nodes", "pods", "decided/s", "bound/s", "floor", "x"
    );
    let chosen = std::env::var("BENCH_PARTS").unwrap_or_default();
    for workload in workloads::ALL.iter().filter(|workload| workload.name.contains(&chosen)) {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
        let runtime = tokio::runtime::Runtime::new()?;
        let (decided, bound) =
            runtime.block_on(async { Cluster::open(directory.path()).await?.run(workload).await })?;
        let Workload { name, nodes, pods, floor, .. } = *workload;
        let [decided, ratio, floor] = [decided, floor.map(|floor| bound / floor), floor]
            .map(|rate| rate.map(|rate| format!("{rate:.0}")).unwrap_or_default());
        println!("{name:<28} {nodes:>6} {pods:>6} {decided:>10} {bound:>8.0} {floor:>6} {ratio:>5}");
    }
    Ok(())
}

impl Cluster {
    async fn open(directory: &std::path::Path) -> Result<Self, Failure> {
        let world = World {
            clock: Arc::new(SystemClock),
            entropy: Arc::new(SystemEntropy::new()),
            disk: Arc::new(RealDisk),
            tasks: Default::default(),
        };
        let store = Store::open(StoreOptions::new(directory, "bench"), world.clone()).await?;
        let cache = Arc::new(ObjectCache::default());
        let admission = standard(
            ServiceAddresses::default(),
            DefaultToleration { wait: Duration::from_secs(5) },
            Arc::clone(&cache),
        );
        let cluster = Self {
            registry: Registry::new(store.clone(), world, admission, Arc::default()),
            cache: Arc::clone(&cache),
        };
        tokio::spawn(async move { cache.follow(&store).await });
        for kind in ["Namespace", "ServiceAccount"] {
            cluster.create(object("v1", kind, "default", &json!({}))).await?;
        }
        cluster.create(object("scheduling.k8s.io/v1", "PriorityClass", "high", &json!({ "value": 10 }))).await?;
        Ok(cluster)
    }

    /// Pods a second that are decided in memory, and that are bound.
    async fn run(&self, workload: &Workload) -> Result<(Option<f64>, f64), Failure> {
        self.create_all(workload.nodes, node).await?;
        self.create_all(workload.others, |nth| pod(&format!("other-{nth}"), &(workload.other_spec)(nth))).await?;
        let pods = || self.create_all(workload.pods, |nth| pod(&format!("pod-{nth}"), &(workload.spec)(nth)));
        if matches!(workload.arrival, Arrival::Before | Arrival::WithChurn) {
            pods().await?;
        }
        let (decided, started) = (self.decide(), Instant::now());
        self.start(Scheduler).await?;
        match workload.arrival {
            Arrival::Meanwhile => pods().await?,
            Arrival::ByDeployment => {
                self.start(Deployments).await?;
                self.start(REPLICA_SETS).await?;
                self.create(workloads::deployment(workload.pods)).await?;
            }
            Arrival::Before | Arrival::WithChurn => {}
        }
        tokio::time::timeout(PATIENCE, self.until_bound(workload)).await??;
        Ok((decided, workload.pods as f64 / started.elapsed().as_secs_f64()))
    }

    /// Plans for all waiting pods on a copy of the snapshot, whose nodes are read for that.
    fn decide(&self) -> Option<f64> {
        let (mut snapshot, world) = (Arc::unwrap_or_clone(self.cache.snapshot()), self.registry.world());
        Scheduler.prepare(&mut snapshot);
        let keys: Vec<ObjectKey> = snapshot.unbound_pods().map(|pod| pod.key.clone()).collect();
        let started = Instant::now();
        let plans = Scheduler.reconcile_batch(&keys, &snapshot, world.clock.now(), &mut world.entropy.fork());
        (!plans.is_empty()).then(|| plans.len() as f64 / started.elapsed().as_secs_f64())
    }

    async fn until_bound(&self, workload: &Workload) -> Result<(), Failure> {
        let bound = || {
            self.cache
                .snapshot()
                .list(id::PODS, None)
                .filter(|pod| pod.pod_node().is_some() && pod.key.name.starts_with("pod-"))
                .count()
        };
        while bound() < workload.pods {
            if workload.arrival == Arrival::WithChurn {
                let service = object("v1", "Service", "churn", &json!({ "spec": { "clusterIP": "None" } }));
                let full = object("v1", "Node", "churn", &json!({}));
                for body in [service, full, pod("churn", &cores("9"))] {
                    let (resource, namespace) = place(&body)?;
                    let key = ObjectKey::new(resource, namespace, "churn");
                    self.execute(Command::Delete {
                        key,
                        uid: None,
                        revision: None,
                        propagation: None,
                        grace_seconds: None,
                    })
                    .await?;
                    self.create(body).await?;
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    async fn start(&self, controller: impl Controller) -> Result<(), Failure> {
        let (cache, world) = (Arc::clone(&self.cache), self.registry.world().clone());
        let control = Control::new(Arc::new(controller), cache, self.registry.clone(), world, Default::default());
        Ok(Actor::spawn(None, ControlActor, control).await.map(drop)?)
    }

    async fn create_all(&self, count: usize, body: impl Fn(usize) -> Value) -> Result<(), Failure> {
        futures::stream::iter(0..count).map(Ok).try_for_each_concurrent(WRITERS, |nth| self.create(body(nth))).await?;
        self.cache.reached(self.registry.store().revision()).await;
        Ok(())
    }

    async fn create(&self, body: Value) -> Result<(), Failure> {
        let (resource, namespace) = place(&body)?;
        let node_key = (resource == id::NODES).then(|| ObjectKey::new(resource, "", text(&body, "/metadata/name")));
        self.execute(Command::Create { resource, namespace: namespace.into(), body }).await?;
        let Some(key) = node_key else { return Ok(()) };
        // Admission taints a new Node as not ready, and no node controller runs here to remove that taint.
        self.execute(Command::Patch { key, subresource: None, body: json!({ "spec": { "taints": null } }) }).await
    }

    async fn execute(&self, command: Command) -> Result<(), Failure> {
        self.registry
            .execute(&Caller::new(Identity::admin(), 0), command)
            .await
            .map(drop)
            .map_err(|status| status.message.into())
    }
}

fn place(body: &Value) -> Result<(ResourceId, &'static str), Failure> {
    let kind = Catalog::built_in().by_kind(text(body, "/apiVersion"), text(body, "/kind")).ok_or("no such kind")?;
    Ok((kind.id, if kind.namespaced { "default" } else { "" }))
}
