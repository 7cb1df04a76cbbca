//! Puts a node together from its parts, real ones or the simulator's: one tree, the same either way.
//!
//! Rooms: `boot` makes the real parts from the settings; `remembered` a node's place in its cluster;
//! `joining`, `rejoin` how it gets one, `restart` how it asks for a new beginning.

pub mod boot;
mod drain;
mod folders;
mod followed;
mod gateway;
pub mod history;
pub mod host_network;
pub mod joining;
pub mod member_check;
mod node_parts;
pub mod rejoin;
pub mod remembered;
pub mod restart;
mod undo;

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use ractor::{Actor, ActorRef, SpawnErr};
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub use self::node_parts::NodeParts;
use super::agent::images::NodeImages;
use super::agent::parts::starts;
use super::agent::sampler::UsageSampler;
use super::agent::shutdown::MachineShutdown;
use super::agent::state_guard::StateGuard;
use super::agent::tokens::{AuthorizedTokens, PodTokens};
use super::agent::{Agent, AgentServices};
use super::autoscaling::host::AutoscalerHost;
use super::cluster::admission_status::AdmissionReports;
use super::cluster::commands::{self, AgentExecutor};
use super::cluster::encryption_support::RequireEncryptionSupport;
use super::control::crash_reports::CrashReports;
use super::control::host::{self, Host};
use super::control::leader_lease::LeaderLease;
use super::control::report::{Board, Reports};
use super::control::{self, Control};
use super::executor::{Authorized, Executor};
use super::service::Service as Task;
use super::stopping::StoppingNodes;
use super::supervisor::{self, Child, Supervisor};
use shoal_api::credentials::tokens::ServiceAccountTokens;
use shoal_api::gateway::NodeGateway;
use shoal_api::server::service::Service;
use shoal_kube::resource::id;
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::Protocol as _;
use shoal_model::{CollectTree as _, ObjectKey, Revision};
use shoal_plan as plan;
use shoal_plan::cluster::placement;
use shoal_registry::Registry;
use shoal_registry::admission;
use shoal_registry::authz::{self, Authorizer};
use shoal_runtime::ContainerRuntime;
use shoal_store::Store;
use shoal_view::ObjectCache;
use shoal_world::task::{Tasks, spawn_bounded};

/// What a node's own children are made with, besides those that every node has.
pub struct Core {
    /// The request path.
    pub service: Arc<Service>,
    /// Verbs on resources.
    pub registry: Arc<Registry>,
    /// The copy of every object.
    pub cache: Arc<ObjectCache>,
    /// Samples the usage of this node and its pods.
    pub sampler: Arc<UsageSampler>,
    /// Writes as this node itself, whether it votes or not.
    pub agent: Arc<dyn Executor>,
    /// The past usage of this node and its pods.
    pub history: Arc<super::agent::history::NodeHistory>,
    /// Imports, pulls and prunes images.
    pub images: NodeImages,
    /// The static pods of this node.
    pub static_pods: super::agent::static_pods::StaticPodServices,
    /// The traffic of this node's Ingress proxy.
    pub ingress_traffic: super::edge_process::traffic::IngressTraffic,
    /// Names of the planners among the control actors.
    pub actors: Arc<BTreeSet<&'static str>>,
    /// The series of this node's own `metrics` page.
    pub node_metrics: Arc<super::agent::metrics::NodeMetrics>,
    /// Reaches the pods and pages of this node only.
    pub local_gateway: Arc<dyn NodeGateway>,
    /// Place of the cluster's authority.
    pub issuer: Arc<LeaderLease>,
    /// Place of whoever places all others.
    pub placement: Arc<LeaderLease>,
    /// Runs the autoscalers' loops while this node leads.
    pub autoscalers: Arc<AutoscalerHost>,
    /// The nodes that have announced their shutdown; `None` without a mesh.
    pub stopping: Option<Arc<StoppingNodes>>,
}

/// A node that runs.
pub struct Node {
    /// The request path.
    pub service: Arc<Service>,
    /// The store.
    pub store: Store,
    /// The copy of every object that actors share.
    pub cache: Arc<ObjectCache>,
    /// The node's containers and images.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// Ends the pods when the machine shuts down.
    pub shutdown: Arc<MachineShutdown>,
    /// The supervised tasks of the node process.
    pub tasks: Tasks,
    agent: AgentServices,
    stopping: Option<Arc<StoppingNodes>>,
    root: ActorRef<supervisor::Message>,
    tree: Mutex<Option<JoinHandle<()>>>,
    ended: watch::Receiver<bool>,
}

impl Node {
    /// Starts the tree. `more` are children that only a real node has: its listeners, its part in the mesh.
    ///
    /// # Errors
    /// Where a child cannot be started even once.
    pub async fn assemble(parts: NodeParts, more: impl FnOnce(&Core) -> Vec<Child> + Send) -> Result<Self, SpawnErr> {
        Self::assemble_with(parts, |controller| controller, more).await
    }

    /// Like [`Node::assemble`], with what `wrap` makes of each controller: the simulator plants faults there.
    ///
    /// # Errors
    /// As [`Node::assemble`].
    pub async fn assemble_with(
        parts: NodeParts,
        wrap: impl Fn(Arc<dyn plan::Controller>) -> Arc<dyn plan::Controller> + Send,
        more: impl FnOnce(&Core) -> Vec<Child> + Send,
    ) -> Result<Self, SpawnErr> {
        let cache = Arc::new(ObjectCache::new(followed::FOLLOWED).with_failure_policy(parts.failure_policy));
        let registry = registry(&parts, &cache);
        let authorizer = authz::standard(Arc::clone(&cache));
        let agent = agent_executor(&parts, &registry, &authorizer);
        let tokens = ServiceAccountTokens::new(Arc::clone(&registry));
        let objects = (Arc::clone(&cache), parts.store.clone());
        let doors = doors(&parts, &agent, AuthorizedTokens { tokens, authorizer: Arc::clone(&authorizer), objects });
        let stopping = parts.mesh.as_ref().map(StoppingNodes::serve);
        let gateway = gateway::create(&parts, &doors, stopping.clone());
        let service = Service::new(registry.clone(), gateway.clone(), authorizer, cache.clone(), &parts.limits);
        let controllers: Vec<_> = control_actors(&parts).into_iter().map(wrap).collect();
        let placed_as = parts.mesh.as_ref().map(|_| &*parts.agent.name);
        let core = Core {
            service: service.clone(),
            sampler: doors.sampler.clone(),
            registry: registry.clone(),
            cache: cache.clone(),
            agent,
            images: NodeImages::new(doors.image_services()),
            static_pods: doors.static_pod_services(),
            actors: Arc::new(controllers.iter().map(|one| one.name()).collect_tree()),
            ingress_traffic: Default::default(),
            node_metrics: doors.metrics.clone(),
            local_gateway: Arc::new(doors.gateway()),
            history: doors.history.clone(),
            issuer: LeaderLease::new(placement::ISSUER),
            placement: LeaderLease::new(placement::PLACEMENT),
            autoscalers: AutoscalerHost::new(placed_as, &service, &cache, gateway, parts.guard.clone()),
            stopping: stopping.clone(),
        };
        gateway::export(&parts, core.local_gateway.clone(), service.drain.clone());
        let mut children = more(&core);
        core.sampler.set_ingress_traffic(core.ingress_traffic.clone());
        children.extend([replica(&parts.store), followed::child(&cache, &parts.store, &doors)]);
        children.extend(control(&parts, controllers, &core));
        children.extend(super::autoscaling::horizontal::child(&core.autoscalers));
        children.extend(super::aggregation::child(&service, &cache, placed_as));
        children.extend(agent_children(&doors, parts.mesh.as_ref()));
        let (root, tree) = Actor::spawn(None, Supervisor, (parts.world.tasks.clone(), children)).await?;
        let (tree, ended) = observe_end(tree);
        Ok(Self {
            service,
            store: parts.store,
            cache,
            runtime: parts.runtime,
            shutdown: Arc::clone(&doors.shutdown),
            tasks: parts.world.tasks.clone(),
            agent: doors,
            stopping,
            root,
            tree: Mutex::new(Some(tree)),
            ended,
        })
    }

    /// Waits until the Node object `name` is Ready. One that cannot be read is written anew by its node. Cancel-safe.
    pub async fn ready(&self, name: &str) {
        let key = ObjectKey::new(id::NODES, "", name);
        loop {
            let (object, revision) = {
                let snapshot = self.cache.snapshot();
                (snapshot.get(&key).cloned(), snapshot.revision())
            };
            let node = object.and_then(|object| object.view::<k8s_openapi::api::core::v1::Node>().ok());
            if node.is_some_and(|node| is_ready(&node)) {
                return;
            }
            self.cache.reached(Revision(revision.0 + 1)).await;
        }
    }

    /// Imports, pulls and prunes images.
    pub fn images(&self) -> NodeImages {
        NodeImages::new(self.agent.image_services())
    }

    /// Waits until the node cannot go on. Cancel-safe.
    pub async fn failed(&self) {
        let mut ended = self.ended.clone();
        let _ = ended.wait_for(|ended| *ended).await;
    }

    /// Extends the deadlines of fenced pods by the restart grace. Call it before a [`Node::stop`] that a start follows.
    pub async fn prepare_restart(&self) {
        self.agent.deadline_services().extend_fence_deadlines(self.cache.failure_policy().restart_grace).await;
    }

    /// Finishes the API requests in flight, closes the API and transfers the leadership. Call [`Node::stop`] next.
    pub async fn drain_api(&self) {
        if let Some(stopping) = &self.stopping {
            Box::pin(drain::run(&self.service.drain, &self.store, stopping)).await;
        }
    }

    /// Hands over the lead of the store where it has it, stops every actor and closes the store. Containers go on.
    pub async fn stop(&self) {
        // While the way to the others is still there.
        self.store.step_aside().await;
        self.tasks.begin_shutdown();
        self.service.stop.cancel();
        self.root.stop(None);
        let tree = self.tree.lock().take();
        if let Some(tree) = tree {
            let _ = tree.await;
        }
        self.store.close().await;
        self.service.registry.audit().close().await;
        self.agent.history.close().await;
    }
}

/// Returns a task that ends with `tree`, and whether it has ended.
fn observe_end(tree: JoinHandle<()>) -> (JoinHandle<()>, watch::Receiver<bool>) {
    let (end, ended) = watch::channel(false);
    let task = spawn_bounded(async move {
        let _ = tree.await;
        end.send_replace(true);
    });
    (task, ended)
}

fn is_ready(node: &k8s_openapi::api::core::v1::Node) -> bool {
    let conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.into_iter().any(|one| one.type_ == "Ready" && one.status == "True")
}

fn registry(parts: &NodeParts, cache: &Arc<ObjectCache>) -> Arc<Registry> {
    let mut rules = admission::standard(parts.services.clone(), parts.failure_policy, Arc::clone(cache));
    if parts.guard.is_api_only {
        // envtest disables it too, because no controller creates the default ServiceAccounts.
        rules.remove_plugin("ServiceAccount");
    }
    if let Some(mesh) = &parts.mesh {
        rules = rules.with_plugin(RequireEncryptionSupport { mesh: mesh.clone(), objects: Arc::clone(cache) });
    }
    Registry::new(parts.store.clone(), parts.world.clone(), rules, Arc::clone(cache.snapshot().catalog()))
}

/// How this node writes as itself; nodes that do not vote write through those that do.
fn agent_executor(parts: &NodeParts, registry: &Arc<Registry>, authorizer: &Arc<dyn Authorizer>) -> Arc<dyn Executor> {
    let here = Arc::new(Authorized { registry: registry.clone(), authorizer: authorizer.clone() });
    let Some(mesh) = &parts.mesh else { return here };
    if !parts.store.is_worker() {
        commands::export(mesh.exports(), here.clone());
    }
    Arc::new(AgentExecutor { here, store: parts.store.clone(), mesh: mesh.clone() })
}

/// What the agent and its pods use.
fn doors(parts: &NodeParts, agent: &Arc<dyn Executor>, tokens: AuthorizedTokens) -> AgentServices {
    let tokens = match &parts.mesh {
        Some(mesh) => commands::tokens::source(Arc::new(tokens), &parts.store, mesh),
        None => Arc::new(tokens),
    };
    AgentServices {
        node: Arc::new(parts.agent.clone()),
        clock: parts.world.clock.clone(),
        runtime: parts.runtime.clone(),
        network: parts.network.clone(),
        volumes: parts.volumes.clone(),
        prober: parts.prober.clone(),
        logs: parts.logs.clone(),
        objects: Arc::new(parts.store.clone()),
        state_guard: Arc::new(StateGuard::beside(&parts.store, parts.world.disk.clone())),
        executor: agent.clone(),
        tokens: Arc::new(PodTokens::new(tokens)),
        puller: parts.puller.clone(),
        sampler: UsageSampler::new(&parts.agent.name, parts.world.clock.clone(), parts.runtime.clone()),
        devices: super::agent::devices::NodeDevices::open(parts.volumes.csi(), &parts.agent, parts.world.clock.now()),
        mounter: Arc::default(),
        claims: Arc::default(),
        metrics: Arc::default(),
        images: Arc::default(),
        starts: starts(),
        quorum: match &parts.mesh {
            Some(mesh) => super::liveness::protocol::serve(&parts.store, mesh, parts.world.clock.clone()),
            None => Arc::new(parts.store.clone()),
        },
        deadlines: Arc::default(),
        static_pods: Arc::default(),
        history: Arc::default(),
        shutdown: Arc::default(),
        tasks: parts.world.tasks.clone(),
    }
}

fn agent_children(agent: &AgentServices, mesh: Option<&Mesh>) -> Vec<Child> {
    [Agent::child(agent.clone())].into_iter().chain(super::agent::volume_move::child(agent, mesh)).collect()
}

/// The store's own tasks are its own; its failure is the node's.
fn replica(store: &Store) -> Child {
    let store = store.clone();
    Task::essential("replica", move || {
        let store = store.clone();
        async move { Err(store.failed().await.into()) }
    })
}

/// The control actors that are placed here; all of them, without Leases, on a node that is alone by design.
fn control(parts: &NodeParts, controllers: Vec<Arc<dyn plan::Controller>>, core: &Core) -> Vec<Child> {
    let Core { service, registry, cache, .. } = core;
    let metrics = control::Metrics::default();
    service.metrics.extend(|registry| {
        metrics.register(registry);
        cache.register(registry);
    });
    let Some(mesh) = &parts.mesh else {
        let executor: Arc<dyn Executor> = registry.clone();
        let control = |controller| {
            let world = parts.world.clone();
            Control::new(controller, cache.clone(), executor.clone(), world, metrics.clone(), parts.guard.clone())
                .child()
        };
        return controllers.into_iter().map(control).collect();
    };
    mesh.exports().serve::<AdmissionReports>(AdmissionReports::ACTOR, Arc::new(AdmissionReports(registry.clone())));
    let board = Board::default();
    mesh.exports().serve::<Reports>(Reports::ACTOR, Arc::new(board.clone()));
    let host = host::HostServices {
        node: parts.agent.name.clone(),
        controllers,
        seats: vec![core.issuer.clone(), core.placement.clone()],
        cache: cache.clone(),
        registry: registry.clone(),
        world: parts.world.clone(),
        metrics,
        board,
        guard: parts.guard.clone(),
    };
    let crashes = CrashReports { guard: parts.guard.clone(), registry: registry.clone(), mesh: mesh.clone() };
    crashes.child().into_iter().chain([Host::child(Arc::new(host))]).collect()
}

fn control_actors(parts: &NodeParts) -> Vec<Arc<dyn plan::Controller>> {
    let known = shoal_controllers::Cluster {
        ca_pem: parts.authority_pem.clone(),
        api_address: parts.endpoint.ip(),
        api_port: parts.endpoint.port(),
        api_service_ip: parts.services.api(),
        dns_service_ip: parts.agent.cluster_dns,
        balancer_pools: parts.services.pools.clone(),
        service_range: parts.services.ranges,
        cloud: parts.agent.cloud,
    };
    shoal_controllers::controllers(&known).into_iter().map(Arc::from).collect()
}
