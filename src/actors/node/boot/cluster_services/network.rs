//! The children of a node's service network: rules, DNS, policies and the proxy for Ingresses.

use std::sync::Arc;

use prometheus_client::metrics::histogram::Histogram;

use super::ClusterServices;
use crate::network::applied::AppliedRules;
use crate::network::dns::NodeDns;
use crate::network::drain::{RulesOfNode, ServiceExit, ServiceRulesReached};
use crate::network::host::HostChecks;
use crate::network::ingress::{self, IngressNode};
use crate::network::policies::{Guards, PolicyNetwork};
use crate::network::services::{BUCKETS, ServiceNetwork};
use crate::node::Core;
use crate::supervisor::Child;
use shoal_edge::ingress::IngressProxy;
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::Protocol as _;

impl ClusterServices<'_> {
    /// The proxy for requests from outside.
    fn ingress(&self, core: &Core) -> Child {
        let node: Arc<str> = self.settings.name.as_str().into();
        let proxy =
            IngressProxy::new(ingress::endpoints(node.clone(), core.cache.clone()), self.settings.ingress.max_body);
        core.service.metrics.extend(|registry| proxy.register(registry));
        let ports = (self.settings.ingress.http_port, self.settings.ingress.https_port);
        let store = core.registry.store().clone();
        let executor = core.agent.clone();
        IngressNode { node, cache: core.cache.clone(), store, executor, ports, proxy }.child()
    }

    /// Where services lead from this node, and what they are called.
    pub(super) fn service_network(&self, core: &Core, mesh: &Mesh) -> Vec<Child> {
        let applied = Arc::new(AppliedRules::default());
        let took = Histogram::new(BUCKETS);
        let help = "Time from a change of services to the node's rules, in seconds";
        core.service.metrics.extend(|registry| registry.register("shoal_service_rules_seconds", help, took.clone()));
        let reached =
            RulesOfNode { store: core.registry.store().clone(), cache: core.cache.clone(), applied: applied.clone() };
        mesh.exports().serve::<ServiceRulesReached>(ServiceRulesReached::ACTOR, Arc::new(reached));
        let (network, sockets) = (&self.settings.network, self.dns.lock().take());
        let known = network.dns_address(self.place.service_cidr);
        let services = ServiceNetwork {
            node: self.settings.name.as_str().into(),
            cache: core.cache.clone(),
            rules: self.services.clone(),
            dns: known.zip(sockets.as_ref().map(|sockets| sockets.address)),
            balancer: self.balancer.clone(),
            pools: network.load_balancer_pools.clone(),
            applied: applied.clone(),
            took: took.clone(),
        };
        let dns = sockets.map(|sockets| {
            let dns = NodeDns {
                domain: &self.place.remembered.cluster.cluster_domain,
                pods: self.place.cluster_cidr,
                own: self.place.addresses.iter().copied().chain(known).collect(),
                cache: core.cache.clone(),
                world: &self.world,
            };
            let (server, child) = dns.child(sockets);
            core.service.metrics.extend(|registry| server.register(registry));
            let pools = network.load_balancer_pools.clone();
            let (node, cache, network) = (self.settings.name.clone(), core.cache.clone(), self.network.clone());
            [child, HostChecks { node, cache, executor: core.agent.clone(), network, dns: server, pools }.child()]
        });
        let policies = self.policies.clone().map(|rules| {
            let policies = PolicyNetwork::new(&self.settings.name, known, core.cache.clone(), rules);
            let exit = ServiceExit {
                cache: core.cache.clone(),
                store: core.registry.store().clone(),
                mesh: mesh.clone(),
                peers: self.settings.mesh.peers,
                within: network.drain_wait,
            };
            let _ = self.guards.set(Guards { policies: policies.clone(), exit });
            policies.child()
        });
        let ingress = self.policies.is_some().then(|| self.ingress(core));
        [services.child()].into_iter().chain(dns.into_iter().flatten()).chain(policies).chain(ingress).collect()
    }
}
