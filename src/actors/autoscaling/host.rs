//! Runs the autoscalers' loops on the leader, and gives them reads and fenced writes.
//!
//! The loops have no Lease of their own. They run under that of the `placement` actor, which follows the leader, so a
//! cluster without autoscalers stores nothing for them. A loop is dropped with all its state when the epoch changes.

#[cfg(feature = "fuzz")]
pub mod fuzz;

use std::pin::pin;
use std::sync::Arc;

use futures::future::{BoxFuture, Either, select};
use tokio::sync::Notify;

use crate::control::guard::ControllerGuard;
use crate::executor::{Executor, Fenced};
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_api::collector::UsageCollector;
use shoal_api::gateway::NodeGateway;
use shoal_api::handlers::aggregation::{Aggregator, ExtensionApi};
use shoal_api::server::service::Service;
use shoal_controllers::scale::{ScaleTarget, WorkloadScale};
use shoal_kube::status::{Reason, Status};
use shoal_model::{Epoch, ObjectKey, Revision, Timestamp};
use shoal_plan::cluster::placement::{self, PLACEMENT};
use shoal_plan::cluster::restore::scope::RestoreScope;
use shoal_plan::{Command, Follows, Snapshot};
use shoal_registry::identity::CONTROLLER_PREFIX;
use shoal_registry::{Registry, ResourceRef};
use shoal_store::Fence;
use shoal_view::{Changes, ObjectCache, Subscription};
use shoal_world::task::TaskError;

const LEASE: Follows = Follows::Selected(&[], &[placement::LEASES.named(PLACEMENT)]);
/// Attempts of one scale write. A workload's controller often updates its status between the read and the write.
const MAX_SCALE_ATTEMPTS: usize = 5;

/// An autoscaler's loop. It must wait without a timer while it has no object to scale.
pub type AutoscalerLoop = Box<dyn Fn(Arc<HostTerm>) -> BoxFuture<'static, Result<(), TaskError>> + Send + Sync>;

/// The parts of the node that autoscalers use.
pub struct AutoscalerHost {
    /// This node's name. `None` if the node runs all controllers without placements.
    pub node: Option<String>,
    pub registry: Arc<Registry>,
    pub cache: Arc<ObjectCache>,
    pub aggregator: Arc<Aggregator>,
    pub usage: Arc<UsageCollector>,
    /// Reaches the pages of every node.
    pub gateway: Arc<dyn NodeGateway>,
    /// No loop runs if it is disabled.
    pub guard: Arc<ControllerGuard>,
}

/// One epoch in which this node runs the autoscalers. The store rejects its writes once the next epoch has begun.
pub struct HostTerm {
    pub host: Arc<AutoscalerHost>,
    executor: Arc<dyn Executor>,
}

/// A subscription to the cache that can be awaited. The cache holds the followed objects while it exists.
pub struct FollowedObjects {
    subscription: Arc<Subscription>,
    wake: Arc<Notify>,
}

impl AutoscalerHost {
    pub fn new(
        node: Option<&str>,
        service: &Service,
        cache: &Arc<ObjectCache>,
        gateway: Arc<dyn NodeGateway>,
        guard: Arc<ControllerGuard>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: node.map(str::to_owned),
            registry: Arc::clone(&service.registry),
            cache: Arc::clone(cache),
            aggregator: Arc::clone(&service.aggregator),
            usage: Arc::clone(&service.usage),
            gateway,
            guard,
        })
    }

    /// The supervised task `autoscaling/NAME`, which runs `run` while this node leads. A worker has no such task: it
    /// restarts to become a replica.
    pub fn child(self: &Arc<Self>, name: &str, run: AutoscalerLoop) -> Option<Child> {
        self.leader_child(&format!("autoscaling/{name}"), run)
    }

    /// Like [`Self::child`], with the full name of the task, for a loop that is not an autoscaler.
    pub fn leader_child(self: &Arc<Self>, name: &str, run: AutoscalerLoop) -> Option<Child> {
        let host = Arc::clone(self);
        let run = Arc::new(run);
        let start = move || Arc::clone(&host).run_terms(Arc::clone(&run));
        (!self.registry.store().is_worker() && !self.guard.is_disabled).then(|| Task::child(name, start))
    }

    async fn run_terms(self: Arc<Self>, run: Arc<AutoscalerLoop>) -> Result<(), TaskError> {
        let term = |executor: Arc<dyn Executor>| Arc::new(HostTerm { host: Arc::clone(&self), executor });
        if self.node.is_none() {
            return run(term(self.registry.clone())).await;
        }
        let lease = FollowedObjects::new(&self.cache, LEASE);
        loop {
            let Some(epoch) = self.epoch() else {
                lease.changed().await;
                continue;
            };
            let fence = Fence { actor: PLACEMENT.into(), epoch };
            let work = run(term(Arc::new(Fenced { registry: Arc::clone(&self.registry), fence })));
            let moved = pin!(async {
                while self.epoch() == Some(epoch) {
                    lease.changed().await;
                }
            });
            if let Either::Right((result, _)) = select(moved, work).await {
                return result;
            }
        }
    }

    /// The epoch of the Lease, if it names this node.
    fn epoch(&self) -> Option<Epoch> {
        let placed = placement::read(&self.cache.snapshot()).remove(PLACEMENT)?;
        (Some(&placed.node) == self.node.as_ref()).then_some(placed.epoch)
    }
}

impl HostTerm {
    /// Subscribes to objects. The first [`FollowedObjects::changed`] returns when the cache has them all.
    pub fn follow(&self, follows: Follows) -> FollowedObjects {
        FollowedObjects::new(&self.host.cache, follows)
    }

    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.host.cache.snapshot()
    }

    pub fn now(&self) -> Timestamp {
        self.host.registry.world().clock.now()
    }

    /// Whether a restore of the cluster or of `namespace` is in progress. Autoscalers must not act on it then.
    pub fn is_paused(&self, namespace: &str) -> bool {
        let scope = RestoreScope::in_progress(&self.snapshot());
        scope.is_some_and(|scope| scope.namespace().is_none_or(|restored| restored == namespace))
    }

    /// Writes as `system:controller:CONTROLLER`, whose role is in `plan/rights/controllers.txt`.
    pub async fn execute(&self, controller: &str, command: Command) -> Result<Option<Revision>, Status> {
        self.executor.execute_planned(&format!("{CONTROLLER_PREFIX}{controller}"), 0, command).await
    }

    /// Reads the current `Scale` of a built-in, custom or aggregated workload.
    pub fn read_scale<'a>(&'a self, target: &'a ScaleTarget) -> BoxFuture<'a, Result<WorkloadScale, Status>> {
        Box::pin(async move {
            if let Some((api, key, path)) = self.aggregated(target)? {
                return Ok(WorkloadScale::read(target.clone(), key, &api.send(&path, None).await?));
            }
            // As in Kubernetes, the version of the reference does not matter.
            let (group, _) = target.group_version();
            let catalog = self.host.registry.catalog();
            let row = catalog.resources().iter().find(|row| row.id.group == group && row.kind == target.kind);
            let row = row.and_then(|row| catalog.by_id(row.id)).ok_or_else(|| unknown_kind(target))?.stored_row();
            if !row.namespaced || row.subresource("scale").is_none() {
                let message = format!("{} is not a namespaced kind with a scale subresource", target.kind);
                return Err(Status::new(Reason::NotFound, message));
            }
            let place = ResourceRef::object(row, &target.namespace, &target.name);
            let scale = self.host.registry.scale(&place).await?;
            Ok(WorkloadScale::read(target.clone(), place.key(), &scale))
        })
    }

    /// Whether the store still has this version of the workload, so that it need not be read again.
    pub fn is_current(&self, scale: &WorkloadScale) -> bool {
        self.host.registry.store().get(&scale.key).is_some_and(|record| record.modified == scale.revision())
    }

    /// Sets the replicas. It fails with a conflict if another writer has changed them since `read`.
    pub fn write_scale<'a>(
        &'a self,
        controller: &'a str,
        read: &'a WorkloadScale,
        replicas: i32,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let mut scale = read.clone();
            for _ in 1..MAX_SCALE_ATTEMPTS {
                match self.put_scale(controller, &scale, replicas).await {
                    Err(conflict) if conflict.reason == Reason::Conflict => {
                        let newer = self.read_scale(&read.target).await?;
                        if newer == scale || newer.uid != read.uid || newer.replicas != read.replicas {
                            return Err(conflict);
                        }
                        scale = newer;
                    }
                    result => return result,
                }
            }
            self.put_scale(controller, &scale, replicas).await
        })
    }

    async fn put_scale(&self, controller: &str, scale: &WorkloadScale, replicas: i32) -> Result<(), Status> {
        match self.aggregated(&scale.target)? {
            Some((api, _, path)) => {
                // Another server cannot check the epoch. A node that has lost the quorum must at least not write.
                self.executor.newest().await?;
                api.send(&path, Some(&scale.body(replicas))).await.map(drop)
            }
            None => self.execute(controller, scale.command(replicas)).await.map(drop),
        }
    }

    /// The server, the key and the path of the `Scale` of a workload that an extension API server has.
    fn aggregated(&self, target: &ScaleTarget) -> Result<Option<(ExtensionApi, ObjectKey, String)>, Status> {
        let (group, version) = target.group_version();
        let Some(api) = ExtensionApi::find(&self.host.aggregator, group, &[version])? else { return Ok(None) };
        let plural = api.resource_of(&target.kind).ok_or_else(|| unknown_kind(target))?;
        let key = ObjectKey {
            resource: format!("{plural}.{group}").as_str().into(),
            namespace: target.namespace.as_str().into(),
            name: target.name.as_str().into(),
        };
        let escape = ExtensionApi::escape;
        let path = format!("namespaces/{}/{}/{}/scale", target.namespace, escape(&plural), escape(&target.name));
        Ok(Some((api, key, path)))
    }
}

impl FollowedObjects {
    fn new(cache: &ObjectCache, follows: Follows) -> Self {
        let wake = Arc::new(Notify::new());
        let notify = Arc::clone(&wake);
        Self { subscription: cache.subscribe(follows, move || notify.notify_one()), wake }
    }

    /// Waits for changes and takes them. The first result has `everything` set. Cancel-safe.
    pub async fn changed(&self) -> Changes {
        self.wake.notified().await;
        self.subscription.take()
    }
}

fn unknown_kind(target: &ScaleTarget) -> Status {
    let (group, _) = target.group_version();
    Status::new(Reason::NotFound, format!("no matches for kind {:?} in group {group:?}", target.kind))
}
