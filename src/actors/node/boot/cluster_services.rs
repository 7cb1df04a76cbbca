//! What a node does for its cluster: its standing, the routes to other nodes' pods, the authority where it is here.
//! `network` its part in services.

mod directories;
mod kubelet;
mod network;
mod series;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use super::membership::{NodeMembership, lifetimes};
use super::mesh_stack::MeshStack;
use super::{ADMIN_KUBECONFIG, url};
use crate::cluster::account_tokens::AccountTokens;
use crate::cluster::api_certificate::{ApiAddresses, ApiCertificate};
use crate::cluster::authority_client::{AuthorityCalls, AuthorityClient};
use crate::cluster::authority_service::{AuthorityDependencies, AuthorityService, JoinPolicy};
use crate::cluster::authority_work::AuthorityPlace;
use crate::cluster::client_certificates::ClientCertificates;
use crate::cluster::cluster_config::ClusterConfig;
use crate::cluster::counts::NetworkMetrics;
use crate::cluster::feed::server::FeedServer;
use crate::cluster::keys::KeyRing;
use crate::cluster::keys::repair::KeyRepair;
use crate::cluster::members::Members;
use crate::cluster::neighbours::{Neighbours, PlainRoutes, UnreachablePods};
use crate::cluster::quorum::Quorum;
use crate::cluster::quorum_controller::{KeyHolders, QuorumController};
use crate::cluster::recovery::Recovery;
use crate::cluster::remember::Remember;
use crate::cluster::trust_sync::{DeskSigner, TrustSync};
use crate::cluster::{load, store_key, volume_jobs};
use crate::liveness::Liveness;
use crate::network::drain::RulesOfFollowers;
use crate::network::policies::Guards;
use crate::node::Core;
use crate::node::restart::Restarts;
use crate::pushed_images::{self, PushedImages, blobs::BlobStore};
use crate::service::Service as Task;
use crate::settings::NodeSettings;
use crate::supervisor::Child;
use crate::upgrade::{self, node::UpgradeNode, protocol::UpgradePeers};
use shoal_edge::dns::DnsSockets;
use shoal_mesh::identity::{Identity, OwnAuthority, Renewal, Signer};
use shoal_mesh::join::ClusterNetwork;
use shoal_mesh::membership;
use shoal_mesh::router::Protocol as _;
use shoal_plan::cluster::liveness::decide_after;
use shoal_runtime::network::balancer::BalancerAddresses;
use shoal_runtime::network::policies::PolicyRules;
use shoal_runtime::network::routes::PodRoutes;
use shoal_runtime::network::services::ServiceRules;
use shoal_store::Driver;
use shoal_world::World;

/// What it is made from.
pub struct ClusterServices<'a> {
    /// Settings.
    pub settings: &'a NodeSettings,
    /// The node's place.
    pub place: &'a NodeMembership,
    /// Clock and randomness.
    pub world: World,
    /// The kernel's routes.
    pub routes: Vec<(shoal_model::IpFamily, Arc<dyn PodRoutes>)>,
    /// Whether those routes are wanted.
    pub plain: tokio::sync::watch::Sender<PlainRoutes>,
    /// The WireGuard device and its routes.
    pub tunnels: Arc<dyn shoal_runtime::network::wireguard::Tunnels>,
    /// The pod network.
    pub network: Arc<dyn shoal_runtime::PodNetwork>,
    /// The kernel's rules for services.
    pub services: Arc<dyn ServiceRules>,
    /// Addresses that a load balancer would have.
    pub balancer: Option<Arc<dyn BalancerAddresses>>,
    /// The kernel's rules for network policies.
    pub policies: Option<Arc<dyn PolicyRules>>,
    /// Told whom pods wait for.
    pub guards: Arc<OnceLock<Guards>>,
    /// Where the cluster's DNS is answered for.
    pub dns: Mutex<Option<DnsSockets>>,
    /// The data of local volumes; `None` on a hollow node.
    pub local_volumes: Option<Arc<shoal_runtime::volume::LocalVolumes>>,
    /// Where a new beginning is asked for.
    pub restarts: Restarts,
}

impl ClusterServices<'_> {
    /// The children; the doors to the cluster are open when this returns.
    pub fn children(&self, core: &Core, body: &MeshStack) -> Vec<Child> {
        let cluster_config = ClusterConfig::new(core.registry.clone());
        let store = core.registry.store().clone();
        let authority_client = AuthorityClient::new(body.mesh.clone(), store.clone());
        let identity = Arc::new(Mutex::new(self.place.identity.clone()));
        let holds_key = Arc::new(AtomicBool::new(true));
        let addresses = ApiAddresses::new(self.place.api_names.clone(), body.mesh.clone(), self.settings.live());
        let authority_service = self.authority_service(core, body, &identity, &cluster_config, &holds_key, &addresses);
        body.door.open(authority_client.clone(), core.registry.audit().clone());
        let recovery = self.recovery(core, body);
        let images = self.pushed_images(core, body);
        let upgrades = self.upgrades(core, body, images.clone());
        let members = Members {
            upgrades: upgrades.clone(),
            recovery: recovery.clone(),
            mesh: body.mesh.clone(),
            cache: core.cache.clone(),
            cluster_config: cluster_config.clone(),
            authority_client: authority_client.clone(),
            live: body.live.clone(),
            quorum: self.quorum(core, body),
            dns_domain: self.place.remembered.cluster.cluster_domain.clone(),
            identity: identity.clone(),
            settings: self.settings.live(),
            world: self.world.clone(),
        };
        self.serve_reports(core, body, members);
        let keys = self.key_ring(body, &identity);
        let quorum_controller = self.quorum_controller(core, body, &cluster_config, Arc::new(keys.clone()), holds_key);
        let repair = KeyRepair { keys, store: store.clone(), leader_state: quorum_controller.leader_state.clone() };
        let api = self.api_certificate(core, body, &identity, &authority_client, addresses);
        api.begin();
        let renewal = self.renewal(body, &identity, authority_client);
        let signed = self.authority_work(core, body, &identity, &authority_service);
        let kubelet = self.kubelet(core, body, &identity);
        let standing = TrustSync {
            identity,
            live: body.live.clone(),
            cluster_config,
            store,
            cache: core.cache.clone(),
            authority_service,
            node: self.settings.name.clone(),
            agent: core.agent.clone(),
            recheck: self.recheck(body),
            kubeconfig: self.kubeconfig(),
        };
        standing.obey();
        let mut children = vec![renewal, standing.child(), upgrades.clone().child()];
        // A worker that gets a replica starts again.
        if body.follower.is_none() {
            children.extend([api.child(), repair.serve(), quorum_controller.child(), upgrade::driver::child(upgrades)]);
            children.extend(signed);
        }
        children.extend(kubelet.into_iter().chain([recovery.child()]));
        children.extend(self.feed(core, body).into_iter().chain(self.onlookers(core, body)));
        children.extend(self.service_network(core, &body.mesh, &body.live));
        children.extend([pushed_images::repair::child(images.clone()), pushed_images::sweep::child(images)]);
        children
    }

    /// Serves the cluster's own API paths, and this node's reports and metrics.
    fn serve_reports(&self, core: &Core, body: &MeshStack, members: Members) {
        let _ = core.service.cluster.set(members.shared());
        core.service.node_name.get_or_init(|| self.settings.name.clone());
        crate::cluster::node_reports::serve(&body.mesh, &core.registry);
        let counts = NetworkMetrics { mesh: body.mesh.clone(), endpoint: body.endpoint.clone() };
        core.service.metrics.extend(|registry| registry.register_collector(Box::new(counts)));
        self.start_telemetry(core, body);
    }

    /// Serves pushed images to the API, the agent and other nodes.
    fn pushed_images(&self, core: &Core, body: &MeshStack) -> Arc<PushedImages> {
        let blobs = BlobStore::open(&self.settings.data, self.settings.agent.reserves.least_free_disk);
        let store = core.registry.store().clone();
        let images = PushedImages::new(body.mesh.clone(), store, core.cache.clone(), blobs, self.world.clone());
        pushed_images::server::export(&images);
        let settings = self.settings.live();
        let limit = Box::new(move || settings.current().pushed_limit_bytes);
        let _ = core.service.images.set(pushed_images::routes::routes(images.clone(), limit));
        core.images.use_pushed(images.clone());
        images
    }

    /// Serves the upgrade commands, and the backup and restore jobs that an upgrade waits for.
    fn upgrades(&self, core: &Core, body: &MeshStack, images: Arc<PushedImages>) -> Arc<UpgradeNode> {
        let jobs = volume_jobs::export(&body.mesh, self.local_volumes.clone(), self.world.clock.clone(), images);
        let store = core.registry.store().clone();
        let peers = UpgradePeers { mesh: body.mesh.clone(), store, cache: core.cache.clone() };
        let writer = ClusterConfig::new(core.registry.clone());
        UpgradeNode::serve(peers, writer, jobs, self.settings, &self.restarts, &self.world)
    }

    /// A replica's end of the feed. A worker's read model gets its directories instead.
    fn feed(&self, core: &Core, body: &MeshStack) -> Option<Child> {
        if let Some(follower) = &body.follower {
            follower.directory()?.show_in(core.cache.clone());
            return None;
        }
        let (store, mesh) = (core.registry.store().clone(), body.mesh.clone());
        let feed = FeedServer::new(store.clone(), Driver::Thread, mesh.exports());
        RulesOfFollowers::export(feed.clone(), store, mesh, self.settings.network.drain_wait);
        Some(feed.child())
    }

    /// Who takes the authority's key is made a voter. A worker takes none: about to be a standby, it could not vote yet.
    fn key_ring(&self, body: &MeshStack, identity: &Arc<Mutex<Identity>>) -> KeyRing {
        let keys = KeyRing {
            identity: identity.clone(),
            live: body.live.clone(),
            lifetimes: lifetimes(self.settings),
            mesh: body.mesh.clone(),
            world: self.world.clone(),
        };
        if body.follower.is_none() {
            keys.export(body.mesh.exports());
        }
        keys
    }

    /// What `shoal status` is told.
    fn quorum(&self, core: &Core, body: &MeshStack) -> Quorum {
        Quorum {
            store: core.registry.store().clone(),
            mesh: body.mesh.clone(),
            cache: core.cache.clone(),
            guard: core.autoscalers.guard.clone(),
            follower: body.follower.clone(),
            live: body.live.clone(),
            world: self.world.clone(),
            settings: self.settings.live(),
        }
    }

    /// Certificates, tokens and roles, made where the authority works.
    fn authority_work(
        &self,
        core: &Core,
        body: &MeshStack,
        identity: &Arc<Mutex<Identity>>,
        authority_service: &Arc<AuthorityService>,
    ) -> [Child; 3] {
        let roles = authority_service.clone().roles(body.mesh.clone());
        let (authority_service, registry) = (authority_service.clone(), core.registry.clone());
        let place = AuthorityPlace { authority_service, registry: registry.clone() };
        let tokens = AccountTokens::new(registry.clone());
        let certificates = ClientCertificates { identity: identity.clone(), registry, world: self.world.clone() };
        [place.clone().child(certificates), place.child(tokens), roles]
    }

    fn api_certificate(
        &self,
        core: &Core,
        body: &MeshStack,
        identity: &Arc<Mutex<Identity>>,
        authority_client: &AuthorityClient,
        addresses: ApiAddresses,
    ) -> ApiCertificate {
        ApiCertificate {
            identity: identity.clone(),
            live: body.live.clone(),
            store: core.registry.store().clone(),
            mesh: body.mesh.clone(),
            authority_client: authority_client.clone(),
            addresses,
            lifetimes: lifetimes(self.settings),
            world: self.world.clone(),
        }
    }

    /// Those that follow what the others decide.
    fn onlookers(&self, core: &Core, body: &MeshStack) -> Vec<Child> {
        let store = core.registry.store().clone();
        let neighbours = Neighbours {
            me: self.settings.name.clone(),
            mesh: body.mesh.clone(),
            cache: core.cache.clone(),
            routes: self.routes.clone(),
            plain: self.plain.clone(),
            unreachable: UnreachablePods {
                node: self.settings.name.clone(),
                cache: core.cache.clone(),
                executor: core.agent.clone(),
                vxlan_port: self.settings.network.vxlan_port,
            },
        };
        let remember = Remember {
            view: body.mesh.view(),
            store: store.clone(),
            remembered: self.place.remembered.clone(),
            data: self.settings.data.clone(),
        };
        let key = store_key::child(store.clone(), self.settings.store.key_lifetime, self.world.clone());
        let liveness = Liveness {
            edge: self.edge_probe(core),
            store,
            view: body.mesh.view(),
            cache: core.cache.clone(),
            executor: core.registry.clone(),
            mesh: body.mesh.clone(),
            world: self.world.clone(),
            decide_after: decide_after(self.settings.control.declare_after),
            // The least that any node waits, whatever its `mesh.patience`.
            doubted_after: membership::MembershipSettings::default().suspect_after,
        };
        let load = load::child(body.mesh.clone());
        [neighbours.child(), remember.child()]
            .into_iter()
            // It would overwrite the status of the Nodes that a test creates.
            .chain((!self.settings.api_only).then(|| liveness.child()))
            .chain([load, key])
            .chain(self.directories(core, body))
            .collect()
    }

    /// What follows the loss of the quorum, and of this replica.
    fn recovery(&self, core: &Core, body: &MeshStack) -> Recovery {
        Recovery {
            store: core.registry.store().clone(),
            node: self.settings.name.clone(),
            data: self.settings.data.clone(),
            restarts: self.restarts.clone(),
            agent: core.agent.clone(),
            rejoined: self.place.rejoined.clone(),
            view: body.mesh.view(),
            world: self.world.clone(),
        }
    }

    /// The quorum and the placements of control actors, where this node leads.
    fn quorum_controller(
        &self,
        core: &Core,
        body: &MeshStack,
        cluster_config: &ClusterConfig,
        key_holders: Arc<dyn KeyHolders>,
        holds_key: Arc<AtomicBool>,
    ) -> QuorumController {
        QuorumController {
            store: core.registry.store().clone(),
            mesh: body.mesh.clone(),
            cache: core.cache.clone(),
            cluster_config: cluster_config.clone(),
            key_holders,
            world: self.world.clone(),
            terms: self.settings.control.quorum(),
            actors: core.actors.clone(),
            report: core.placement.report().clone(),
            leader_state: Arc::default(),
            holds_key,
        }
    }

    /// The authority: every node has one, and that of the node that leads answers.
    fn authority_service(
        &self,
        core: &Core,
        body: &MeshStack,
        identity: &Arc<Mutex<Identity>>,
        cluster_config: &ClusterConfig,
        holds_key: &Arc<AtomicBool>,
        addresses: &ApiAddresses,
    ) -> Arc<AuthorityService> {
        let doors = AuthorityDependencies {
            addresses: addresses.clone(),
            holds_key: holds_key.clone(),
            lease: core.issuer.clone(),
            cluster_config: cluster_config.clone(),
            cache: core.cache.clone(),
            store: core.registry.store().clone(),
            mesh: body.mesh.clone(),
            world: self.world.clone(),
        };
        crate::cluster::tunnel_check::serve(&body.mesh, self.settings.live());
        let authority_service = AuthorityService::new(identity.clone(), body.live.clone(), doors, self.terms());
        body.mesh.exports().serve::<AuthorityCalls>(AuthorityCalls::ACTOR, authority_service.clone());
        authority_service
    }

    /// The node's certificate renews itself: signed by the leader's authority, or here where nobody leads and the
    /// authority's key is at hand.
    fn renewal(&self, body: &MeshStack, identity: &Arc<Mutex<Identity>>, authority_client: AuthorityClient) -> Child {
        let lifetimes = lifetimes(self.settings);
        let own = OwnAuthority { identity: identity.clone(), lifetimes, world: self.world.clone() };
        let (data, seeds) = (self.settings.data.clone(), body.seeds.clone());
        let signer: Arc<dyn Signer> =
            Arc::new(DeskSigner { authority_client, own, live: body.live.clone(), data, seeds });
        let (live, world) = (body.live.clone(), self.world.clone());
        let renewal = Renewal { identity: identity.clone(), live, lifetimes, signer, world };
        Task::child("identity", move || {
            let renewal = renewal.clone();
            async move { match renewal.run().await {} }
        })
    }

    fn terms(&self) -> JoinPolicy {
        let facts = &self.place.remembered.cluster;
        JoinPolicy {
            network: ClusterNetwork {
                pod_cidr: String::new(),
                is_encrypted: self.settings.network.wireguard.is_enabled,
                service_cidr: facts.service_cidr.clone(),
                cluster_cidr: facts.cluster_cidr.clone(),
                cluster_domain: facts.cluster_domain.clone(),
                api_service_ip: self.place.service_cidr.primary().nth(1).map(|ip| ip.to_string()).unwrap_or_default(),
            },
            cluster_cidr: facts.cluster_cidr.parse().unwrap_or(self.settings.network.cluster_cidr),
            node_prefix: self.settings.network.node_prefix,
            cloud: self.settings.network.cloud,
            control: self.settings.control,
            peers: self.settings.mesh.peers,
            lifetimes: lifetimes(self.settings),
        }
    }

    /// Ends connections to whoever is no longer believed, and takes none from nodes that were removed.
    fn recheck(&self, body: &MeshStack) -> Arc<dyn Fn() + Send + Sync> {
        let fabric = body.fabric.clone();
        Arc::new(move || {
            let ended = fabric.recheck();
            if ended > 0 {
                tracing::info!(ended, "closed connections to nodes whose certificates are no longer trusted");
            }
        })
    }

    /// The administrator's, on the node that founded the cluster, while it may sign.
    fn kubeconfig(&self) -> Arc<dyn Fn(&Identity) + Send + Sync> {
        let (path, url) = (self.settings.data.join(ADMIN_KUBECONFIG), url(self.settings));
        let (founder, lifetimes) = (self.place.remembered.founder, lifetimes(self.settings));
        let clock = self.world.clock.clone();
        Arc::new(move |identity| {
            if !(founder || path.exists()) || identity.authority().is_none() {
                return;
            }
            if let Err(error) = identity.keep_admin_kubeconfig(&path, &url, &lifetimes, clock.now()) {
                tracing::warn!(%error, "failed to write admin.kubeconfig");
            }
        })
    }
}
