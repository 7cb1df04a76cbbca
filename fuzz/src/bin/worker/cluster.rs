//! A leader with a real store and real mesh handlers, and two peers, connected by QUIC on the loopback interface.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use serde_json::json;
use shoal_actors::agent::tokens::AuthorizedTokens;
use shoal_actors::autoscaling::host::AutoscalerHost;
use shoal_actors::cluster::admission_status::AdmissionReports;
use shoal_actors::cluster::api_certificate::ApiAddresses;
use shoal_actors::cluster::authority_client::{AuthorityCalls, AuthorityClient};
use shoal_actors::cluster::authority_service::{AuthorityDependencies, AuthorityService, JoinPolicy};
use shoal_actors::cluster::cluster_config::{ClusterConfig, TOKEN_TYPE};
use shoal_actors::cluster::commands::kubelet::{KubeletCertificateCalls, KubeletReviewCalls};
use shoal_actors::cluster::feed::server::FeedServer;
use shoal_actors::cluster::join_endpoint::JoinEndpoint;
use shoal_actors::cluster::quorum::Quorum;
use shoal_actors::cluster::replica_writes::ReplicaWriter;
use shoal_actors::cluster::{commands, node_reports, replicas};
use shoal_actors::control::leader_lease::LeaderLease;
use shoal_actors::executor::Authorized;
use shoal_actors::fuzz::{KubeletIssuer, ReplicaReviews, supervise};
use shoal_actors::passthrough::PassThrough;
use shoal_actors::settings::NodePrefixes;
use shoal_api::credentials::tokens::ServiceAccountTokens;
use shoal_api::gateway::{ContainerRef, LogOptions, NodeGateway, PodConnection};
use shoal_api::kubelet::access::KubeletReviewer;
use shoal_api::server::service::{RequestLimits, Service};
use shoal_fuzz::sandbox;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_mesh::handle::{Mesh, MeshParts, Surroundings};
use shoal_mesh::identity::{ApiNames, Fingerprint, Identity, JoinToken, Lifetimes, LiveIdentity, TokenRecord};
use shoal_mesh::join::{ClusterNetwork, Shut};
use shoal_mesh::member::{Meta, View};
use shoal_mesh::quic::{Endpoint, PortLimits};
use shoal_mesh::router::Protocol as _;
use shoal_model::{Epoch, IpRanges, NodeId, ObjectKey};
use shoal_plan::Command;
use shoal_plan::cluster::{joining, placement};
use shoal_registry::admission::{self, DefaultToleration, ServiceAddresses};
use shoal_registry::{Caller, Registry, authz};
use shoal_store::{Driver, Store, StoreOptions, WORKER};
use shoal_view::{ObjectCache, Stored as _};
use shoal_world::World;
use shoal_world::exec::{ExecSession, ExecSpec};

const LIFETIME: Duration = Duration::from_secs(24 * 3600);
const STANDBY_ID: u64 = 7;

/// The peers have no store. They send the inputs.
pub struct Cluster {
    pub leader: Quorum,
    pub worker: Mesh,
    pub standby: Mesh,
    pub join: JoinEndpoint,
    pub host: Arc<AutoscalerHost>,
    /// The UID of the worker's pod `a/a`.
    pub pod_uid: String,
}

struct NoPods;

type Chunks = BoxStream<'static, std::io::Result<Bytes>>;

#[async_trait]
impl NodeGateway for NoPods {
    async fn logs(&self, _: &ContainerRef, _: &LogOptions) -> Result<Chunks, Status> {
        Err(Status::no_such_path())
    }

    async fn exec(&self, _: &ContainerRef, _: &ExecSpec) -> Result<ExecSession, Status> {
        Err(Status::no_such_path())
    }

    async fn attach(&self, _: &ContainerRef, _: &ExecSpec) -> Result<ExecSession, Status> {
        Err(Status::no_such_path())
    }

    async fn connect(&self, _: &ContainerRef, _: u16) -> Result<PodConnection, Status> {
        Err(Status::no_such_path())
    }

    async fn read(&self, _: &str, _: &str) -> Result<Chunks, Status> {
        Err(Status::no_such_path())
    }
}

/// The same token in every process.
pub fn join_token() -> JoinToken {
    JoinToken::generate(&mut sandbox::world().entropy.fork(), Fingerprint([0; 32]))
}

impl Cluster {
    /// Starts a cluster whose tasks end with the runtime.
    pub async fn start(directory: &Path) -> Self {
        let world = sandbox::world();
        let data = directory.join("store");
        std::fs::create_dir_all(&data).expect("the tmpfs is writable");
        let store =
            Store::open(StoreOptions::new(data.as_path(), "leader"), world.clone()).await.expect("the store opens");
        store.raise_level().await.expect("the store is writable");
        store.add_learner(STANDBY_ID, "standby").await.expect("the store is writable");
        let cache = Arc::<ObjectCache>::default();
        let chain = admission::standard(
            ServiceAddresses::default(),
            DefaultToleration { wait: Duration::from_secs(5) },
            cache.clone(),
        );
        let registry = Registry::new(store.clone(), world.clone(), chain, Arc::default());
        populate(&registry, &world).await;
        let pod_uid = store.get(&ObjectKey::new(id::PODS, "a", "a")).expect("the pod exists").object().uid().to_owned();
        let (follower, followed) = (cache.clone(), store.clone());
        tokio::spawn(async move { follower.follow(&followed).await.is_ok() });
        cache.reached(store.revision()).await;

        let name = NodeId("leader".into());
        let identity = Identity::found(&directory.join("keys"), &name, &Lifetimes::default(), world.clock.now());
        let identity = identity.expect("the keys are created");
        let live = LiveIdentity::new(&identity, Default::default(), world.clock.clone()).expect("the keys are valid");
        let peers = [live.clone(), peer(&identity, "worker", &world), peer(&identity, "standby", &world)];
        let [mesh, worker, standby] = connect(peers, &world);
        // Lets the meshes publish their members.
        tokio::task::yield_now().await;
        let join = JoinEndpoint::default();
        join.open(AuthorityClient::new(mesh.clone(), store.clone()), registry.audit().clone());
        let feed = FeedServer::new(store.clone(), Driver::Thread, mesh.exports());
        supervise(world.tasks.clone(), vec![feed.child()]).await.expect("the feed starts");

        let authorizer = authz::standard(cache.clone());
        let service = Service::new(registry, Arc::new(NoPods), authorizer, cache.clone(), &RequestLimits::default());
        let host = AutoscalerHost::new(None, &service, &cache, Arc::new(NoPods), Arc::default());
        let settings = crate::settings::blank().live();
        let leader = Quorum { store, mesh, cache, guard: Arc::default(), follower: None, live, world, settings };
        export_handlers(&leader, &service);
        export_issuers(&leader, &service, identity);
        Self { leader, worker, standby, join, host, pod_uid }
    }

    /// Closes the store, and breaks the reference cycles between the meshes and their handlers.
    pub async fn stop(self) {
        self.leader.world.tasks.begin_shutdown();
        self.leader.store.close().await;
        for mesh in [&self.leader.mesh, &self.worker, &self.standby] {
            mesh.exports().withdraw_all();
        }
    }
}

async fn populate(registry: &Arc<Registry>, world: &World) {
    let config = ClusterConfig::new(registry.clone());
    let admin = Caller::new(shoal_registry::identity::Identity::admin(), 0);
    let now = world.clock.now();
    for (name, replica, range) in [("worker", WORKER, "10.244.1.0/24"), ("standby", STANDBY_ID, "10.244.2.0/24")] {
        let command = joining::register(name, None, replica, range, Default::default(), now);
        config.execute(command).await.expect("the Node is valid");
    }
    let object = |kind: &str, name: &str| json!({ "apiVersion": "v1", "kind": kind, "metadata": { "name": name } });
    let mut pod = object("Pod", "a");
    pod["spec"] = json!({ "nodeName": "worker", "containers": [{ "name": "a", "image": "a" }] });
    for (resource, namespace, body) in [
        (id::NAMESPACES, "", object("Namespace", "kube-system")),
        (id::NAMESPACES, "", object("Namespace", "a")),
        (id::SERVICE_ACCOUNTS, "a", object("ServiceAccount", "default")),
        (id::PODS, "a", pod),
    ] {
        registry
            .execute(&admin, Command::Create { resource, namespace: namespace.into(), body })
            .await
            .expect("the object is valid");
    }
    let token = TokenRecord::new(&join_token(), now, LIFETIME, None);
    config.create_secret(&token.secret_name(), TOKEN_TYPE, &token.to_secret_data()).await.expect("the token is valid");
}

fn peer(leader: &Identity, name: &str, world: &World) -> LiveIdentity {
    let name = NodeId(name.into());
    let authority = leader.authority().expect("the founder has the CA key");
    let credential = authority.issue_node(&name, LIFETIME, world.clock.now()).expect("the name is valid");
    LiveIdentity::of(&name, &credential, leader.bundle().clone(), Default::default(), world.clock.clone())
        .expect("the keys are valid")
}

/// The members are fixed and there is no gossip, so no input can add an address to dial.
fn connect(identities: [LiveIdentity; 3], world: &World) -> [Mesh; 3] {
    let nodes = identities.map(|live| {
        let me = live.name().clone();
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        let endpoint = Endpoint::bind(address, Arc::new(live), PortLimits::default()).expect("a port is free");
        let meta = Meta { addresses: vec![endpoint.local()], ..Meta::default() };
        let fabric = endpoint.fabric();
        tokio::spawn(async move { endpoint.run(Arc::new(Shut(Bytes::new()))).await });
        let world = world.clone();
        Mesh::new(MeshParts { me, generation: 1, fabric, exports: Default::default(), meta, peers: Vec::new(), world })
    });
    let members: Vec<_> = nodes.iter().flat_map(|(mesh, _)| mesh.view().borrow().members.clone()).collect();
    nodes.map(|(mesh, task)| {
        let mut view = View::clone(&mesh.view().borrow());
        view.members.extend(members.clone());
        tokio::spawn(task.run_with(move |surroundings: Surroundings| async move {
            surroundings.view.send_replace(Arc::new(view));
            std::future::pending::<std::io::Error>().await
        }));
        mesh
    })
}

fn export_handlers(leader: &Quorum, service: &Service) {
    let Quorum { store, mesh, cache, live, world, .. } = leader;
    let registry = &service.registry;
    let authorizer = authz::standard(cache.clone());
    let agent = Arc::new(Authorized { registry: registry.clone(), authorizer: authorizer.clone() });
    commands::export(mesh.exports(), agent.clone());
    ReplicaWriter { registry: registry.clone(), mesh: mesh.clone(), agent }.export();
    let reviewer = Arc::new(KubeletReviewer::new(service, authorizer.clone(), live.clone()));
    let reviews = Arc::new(ReplicaReviews { node: "leader".into(), reviewer });
    mesh.exports().serve::<KubeletReviewCalls>(KubeletReviewCalls::ACTOR, reviews);
    mesh.exports().serve::<AdmissionReports>(AdmissionReports::ACTOR, Arc::new(AdmissionReports(registry.clone())));
    let tokens = ServiceAccountTokens::new(registry.clone());
    let tokens = AuthorizedTokens { tokens, authorizer, objects: (cache.clone(), store.clone()) };
    commands::tokens::source(Arc::new(tokens), store, mesh);
    replicas::export(mesh.exports(), store);
    node_reports::serve(mesh, registry);
    shoal_actors::cluster::link_survey::serve(mesh);
    shoal_actors::liveness::protocol::serve(store, mesh, world.clock.clone());
    let stopping = Some(shoal_actors::stopping::StoppingNodes::serve(mesh));
    PassThrough::new(store.clone(), mesh.clone(), live.clone(), world.clone(), stopping, &service.stop);
}

fn export_issuers(leader: &Quorum, service: &Service, identity: Identity) {
    let Quorum { store, mesh, cache, live, world, settings, .. } = leader;
    let (services, pods) = ("10.96.0.0/16", "10.244.0.0/16");
    let ranges = [services, pods].map(|text| text.parse::<IpRanges>().expect("the range is valid"));
    let issuer = KubeletIssuer {
        identity: Arc::new(identity.into()),
        mesh: mesh.clone(),
        cache: cache.clone(),
        settings: settings.clone(),
        api_names: ApiNames { cluster_domain: "cluster.local".into(), ..ApiNames::default() },
        ranges,
        lifetimes: Lifetimes::default(),
        clock: world.clock.clone(),
    };
    let dependencies = AuthorityDependencies {
        cluster_config: ClusterConfig::new(service.registry.clone()),
        cache: cache.clone(),
        store: store.clone(),
        mesh: mesh.clone(),
        world: world.clone(),
        addresses: ApiAddresses::new(issuer.api_names.clone(), mesh.clone(), settings.clone()),
        holds_key: Arc::default(),
        lease: LeaderLease::new(placement::ISSUER),
    };
    dependencies.lease.take(Epoch(1));
    let policy = JoinPolicy {
        network: ClusterNetwork { service_cidr: services.into(), cluster_cidr: pods.into(), ..Default::default() },
        cluster_cidr: ranges[1],
        node_prefix: NodePrefixes { v4: 24, v6: 64 },
        cloud: Default::default(),
        lifetimes: Lifetimes::default(),
        control: Default::default(),
        peers: 8,
    };
    let authority = AuthorityService::new(issuer.identity.clone(), live.clone(), dependencies, policy);
    mesh.exports().serve::<AuthorityCalls>(AuthorityCalls::ACTOR, authority);
    mesh.exports().serve::<KubeletCertificateCalls>(KubeletCertificateCalls::ACTOR, Arc::new(issuer));
}
