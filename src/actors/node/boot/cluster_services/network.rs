//! The children of a node's service network: rules, policies and the edge process.

use std::path::Path;
use std::sync::Arc;

use prometheus_client::metrics::histogram::Histogram;

use super::ClusterServices;
use crate::edge_probe::{EdgeProbe, NoEdge};
use crate::edge_process::{DnsProbe, EdgeHandle, EdgeLauncher, EdgeSupervisor, binary_identity};
use crate::network::applied::AppliedRules;
use crate::network::boundary::BoundaryNetwork;
use crate::network::drain::{RulesOfNode, ServiceExit, ServiceRulesReached};
use crate::network::encryption::{PodEncryption, TunnelDriver, TunnelSources};
use crate::network::hold::{ConnectionHolder, HoldServices};
use crate::network::host::HostChecks;
use crate::network::ingress::IngressNode;
use crate::network::outside_sources::OutsideSources;
use crate::network::policies::{Guards, PolicyNetwork};
use crate::network::services::{BUCKETS, ServiceNetwork};
use crate::network::tunnel_reports;
use crate::node::Core;
use crate::node::boot::platform::cgroup_root;
use crate::settings::RuntimeKind;
use crate::supervisor::Child;
use shoal_edge::dns::DnsSockets;
use shoal_edge::ingress::BufferDisk;
use shoal_edge::protocol::EdgeOptions;
use shoal_edge::sockets::SocketSet;
use shoal_mesh::handle::Mesh;
use shoal_mesh::identity::LiveIdentity;
use shoal_mesh::router::Protocol as _;
use shoal_plan::cluster::cloud::CloudProvider;

/// The machine's own list of name servers.
const RESOLV_CONF: &str = "/etc/resolv.conf";

impl ClusterServices<'_> {
    /// How this node, as the leader, asks whether another node's edge process serves.
    pub(super) fn edge_probe(&self, core: &Core) -> Arc<dyn EdgeProbe> {
        if self.settings.runtime == RuntimeKind::Hollow {
            return Arc::new(NoEdge);
        }
        let family = self.place.cluster_cidr.primary().family();
        Arc::new(DnsProbe { cache: core.cache.clone(), family, entropy: self.world.entropy.clone() })
    }

    /// The task that keeps the WireGuard tunnels.
    fn encryption(&self, core: &Core, mesh: &Mesh) -> PodEncryption {
        let driver = TunnelDriver {
            node: self.settings.name.clone(),
            cluster_cidr: self.place.cluster_cidr,
            pod_cidr: self.place.pod_cidr,
            port: self.settings.network.wireguard.port,
            tunnels: self.tunnels.clone(),
            plain: self.plain.clone(),
            has_routed: Arc::default(),
            reports: tunnel_reports::serve(mesh, &core.service.metrics, &core.node_metrics),
            world: self.world.clone(),
        };
        let store = core.registry.store().clone();
        let (cache, network) = (core.cache.clone(), self.network.clone());
        let sources = TunnelSources { live: self.settings.live(), store, cache, mesh: mesh.clone(), network };
        PodEncryption { driver, sources, agent: core.agent.clone() }
    }

    /// The task that runs the edge process, and those that report what it finds.
    fn edge(&self, core: &Core, sockets: DnsSockets, edge: Arc<EdgeHandle>, identity: LiveIdentity) -> [Child; 3] {
        let (settings, dns) = (self.settings, SocketSet::default());
        let known = settings.network.dns_address(self.place.service_cidr);
        let options = EdgeOptions {
            build: binary_identity(),
            node: settings.name.clone(),
            domain: self.place.remembered.cluster.cluster_domain.clone(),
            pods: self.place.cluster_cidr.to_string(),
            own: known.into_iter().chain([sockets.address.ip()]).collect(),
            node_addresses: self.place.addresses.clone(),
            resolv_conf: RESOLV_CONF.into(),
            http_port: settings.ingress.http_port,
            https_port: settings.ingress.https_port,
            max_body: settings.ingress.max_body,
            // The run directory is usually in memory.
            buffer_disk: BufferDisk {
                directory: std::path::absolute(&settings.data).unwrap_or_else(|_| settings.data.clone()),
                min_free_percent: settings.agent.reserves.least_free_disk,
            },
            log: settings.edge_log.clone(),
        };
        match sockets.into_parts() {
            Ok(sockets) => dns.extend(sockets),
            Err(error) => tracing::error!(%error, "failed to pass the DNS sockets to the edge process"),
        }
        core.service.metrics.extend(|registry| edge.register(registry));
        core.node_metrics.extend(|registry| {
            edge.register(registry);
            // On this page only, so that a sum over all targets counts each request once.
            registry.register_collector(Box::new(core.ingress_traffic.clone()));
        });
        let (ports, cgroup) = ((options.http_port, options.https_port), Path::new(&cgroup_root(settings)).join("edge"));
        let launcher = EdgeLauncher { run: settings.run.clone(), cgroup, options, dns, world: self.world.clone() };
        let (cache, executor, store) = (core.cache.clone(), core.agent.clone(), core.registry.store().clone());
        let checks = HostChecks {
            node: settings.name.clone(),
            cache: cache.clone(),
            executor: executor.clone(),
            network: self.network.clone(),
            edge: edge.clone(),
            live: settings.live(),
        };
        let supervisor = EdgeSupervisor { launcher, cache: cache.clone(), store, identity, handle: edge.clone() };
        let ingress = IngressNode { node: settings.name.as_str().into(), cache, executor, ports, edge };
        [supervisor.child(), checks.child(), ingress.child()]
    }

    /// The tasks of the Service rules, the policies and the boundary. Pods wait for the last two.
    fn rules(&self, core: &Core, mesh: &Mesh, encryption: &PodEncryption, mut services: Child) -> Vec<Child> {
        let network = &self.settings.network;
        let sources = OutsideSources {
            node: self.settings.name.clone(),
            cluster_cidr: self.place.cluster_cidr,
            cache: core.cache.clone(),
            network: self.network.clone(),
            executor: core.agent.clone(),
        };
        let mut children = vec![sources.child()];
        if let Some(rules) = self.policies.clone() {
            let dns = network.dns_address(self.place.service_cidr);
            let policies =
                PolicyNetwork::new(&self.settings.name, dns, core.cache.clone(), rules, self.network.clone());
            // Before the tunnel's guard is written again, so that a restart interrupts no admitted connection.
            self.tunnels.admit_routed(&network.routed_from);
            let is_routed_by_cloud = network.cloud == CloudProvider::ExternalWithRoutes;
            let boundary = BoundaryNetwork::new(
                core.cache.clone(),
                self.network.clone(),
                self.tunnels.clone(),
                is_routed_by_cloud,
            );
            let exit = ServiceExit {
                cache: core.cache.clone(),
                store: core.registry.store().clone(),
                mesh: mesh.clone(),
                peers: self.settings.mesh.peers,
                within: network.drain_wait,
            };
            services = boundary.delay(services);
            children.extend([boundary.clone().child(), encryption.delay(policies.clone().child())]);
            let _ = self.guards.set(Guards { policies, boundary, encryption: encryption.clone(), exit });
        }
        children.push(encryption.delay(services));
        children
    }

    /// Where services lead from this node, and what they are called.
    pub(super) fn service_network(&self, core: &Core, mesh: &Mesh, identity: &LiveIdentity) -> Vec<Child> {
        let (network, sockets) = (&self.settings.network, self.dns.lock().take());
        let edge = sockets.is_some().then(|| Arc::new(EdgeHandle::new(core.ingress_traffic.clone())));
        let applied = Arc::new(AppliedRules::with_edge(edge.as_ref().map(|edge| edge.applied.clone())));
        let took = Histogram::new(BUCKETS);
        let help = "Time from a Service change to the update of the node's rules in seconds";
        core.service.metrics.extend(|registry| registry.register("shoal_service_rules_seconds", help, took.clone()));
        let reached =
            RulesOfNode { store: core.registry.store().clone(), cache: core.cache.clone(), applied: applied.clone() };
        mesh.exports().serve::<ServiceRulesReached>(ServiceRulesReached::ACTOR, Arc::new(reached));
        let known = network.dns_address(self.place.service_cidr);
        let holder = ConnectionHolder::new(HoldServices {
            cache: core.cache.clone(),
            store: core.registry.store().clone(),
            mesh: mesh.clone(),
            rules: self.services.clone(),
            applied: applied.clone(),
            edge: edge.as_ref().map(|edge| edge.applied.clone()),
            ingress: core.ingress_traffic.clone(),
        });
        let services = ServiceNetwork {
            node: self.settings.name.as_str().into(),
            cache: core.cache.clone(),
            rules: holder.clone(),
            dns: known.zip(sockets.as_ref().map(|sockets| sockets.address)),
            balancer: self.balancer.clone(),
            live: self.settings.live(),
            addresses: self.place.addresses.clone(),
            applied: applied.clone(),
            took: took.clone(),
            edge: edge.clone(),
            world: self.world.clone(),
        };
        let edge = sockets.zip(edge).map(|(sockets, edge)| self.edge(core, sockets, edge, identity.clone()));
        let encryption = self.encryption(core, mesh);
        let edge = edge.map(|[supervisor, checks, ingress]| [encryption.delay(supervisor), checks, ingress]);
        let rules = self.rules(core, mesh, &encryption, services.child());
        let sleep = crate::sleep::mesh_child(&core.autoscalers, mesh);
        let children = [holder.child(), encryption.child()];
        rules.into_iter().chain(children).chain(edge.into_iter().flatten()).chain(sleep).collect()
    }
}
