//! All Services and their endpoints, and the location of the node that routes to them.
//!
//! `facts` has the entries, `delta` changes them, and `topology` chooses among the endpoints.

pub mod delta;
pub mod facts;
pub mod topology;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use self::facts::{EndpointFacts, ServiceFacts, SliceFacts};
use shoal_model::{CollectTree as _, ObjectKey, ResourceId};

/// The resource in the keys of Services. It repeats `kube::resource::id::SERVICES`, which this crate cannot import.
pub(crate) const SERVICES: ResourceId = ResourceId::new("", "services");

/// All services, by key, and their slices.
#[derive(Default, Clone, shoal_model::ThreadSafe)]
pub struct Services {
    services: OrdMap<ObjectKey, Arc<ServiceFacts>>,
    slices: OrdMap<(ObjectKey, Arc<str>), Arc<SliceFacts>>,
    /// Cluster addresses, and whose they are.
    addresses: OrdMap<IpAddr, ObjectKey>,
    /// Each DNS alias with each Service that has it.
    aliases: OrdSet<(Arc<str>, ObjectKey)>,
}

/// An endpoint at a port of its service.
#[derive(Debug, Clone, Copy)]
pub struct Reached<'a> {
    /// The endpoint.
    pub endpoint: &'a EndpointFacts,
    /// Its port.
    pub port: u16,
}

/// Where the node stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLocation {
    /// Its name.
    pub node: Arc<str>,
    /// Its zone.
    pub zone: Option<Arc<str>>,
    /// Nodes that gossip suspects: nobody is led there while there are others.
    pub doubted: Arc<BTreeSet<String>>,
    /// Where the cluster's nodes themselves are reached: no service has that.
    pub reserved: NodeAddresses,
}

/// Where nodes are dialled, each with how many say so. A copy costs nothing.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct NodeAddresses(Arc<OrdMap<SocketAddr, usize>>);

impl Services {
    /// A service by its key.
    pub fn get(&self, key: &ObjectKey) -> Option<&Arc<ServiceFacts>> {
        self.services.get(key)
    }

    /// Every service, in key order.
    pub fn all(&self) -> impl Iterator<Item = (&ObjectKey, &Arc<ServiceFacts>)> {
        self.services.iter()
    }

    /// Whether a service of a namespace leads to one of these addresses; `None` where none has an endpoint there.
    pub fn leads_to(&self, namespace: &str, addresses: &[IpAddr]) -> Option<bool> {
        let from = (ObjectKey::new(SERVICES, namespace, ""), Arc::<str>::from(""));
        let all = self.slices.range((Bound::Included(from), Bound::Unbounded));
        let own = all
            .take_while(|((service, _), _)| *service.namespace == *namespace)
            .flat_map(|(_, slice)| &slice.endpoints);
        let states = own.filter(|one| addresses.contains(&one.address)).map(|one| one.ready && !one.terminating);
        states.reduce(|one, other| one || other)
    }

    /// The Services of a namespace that have a DNS alias.
    pub fn with_alias(&self, namespace: &str, alias: &str) -> Vec<&ObjectKey> {
        let from = (Arc::<str>::from(alias), ObjectKey::new(SERVICES, namespace, ""));
        let all = self.aliases.range((Bound::Included(from), Bound::Unbounded));
        all.take_while(|(name, key)| **name == *alias && *key.namespace == *namespace).map(|(_, key)| key).collect()
    }

    /// Whose cluster address it is.
    pub fn at(&self, address: IpAddr) -> Option<&ObjectKey> {
        self.addresses.get(&address)
    }

    /// The slices of a service, in the order of their names.
    pub fn slices(&self, service: &ObjectKey) -> impl Iterator<Item = &SliceFacts> {
        let from = (service.clone(), Arc::<str>::from(""));
        let all = self.slices.range((Bound::Included(from.clone()), Bound::Unbounded));
        all.take_while(move |((of, _), _)| *of == from.0).map(|(_, slice)| &**slice)
    }

    /// One slice of a Service.
    pub fn slice(&self, service: &ObjectKey, name: &Arc<str>) -> Option<&Arc<SliceFacts>> {
        self.slices.get(&(service.clone(), Arc::clone(name)))
    }

    /// Endpoints that have the port of this name.
    pub fn behind<'a>(&'a self, service: &ObjectKey, port: &'a str) -> impl Iterator<Item = Reached<'a>> {
        self.slices(service).flat_map(move |slice| at_port(slice, port))
    }

    /// Like [`Services::behind`], but only the endpoints that Service rules may use.
    pub fn proxied<'a>(&'a self, service: &ObjectKey, port: &'a str) -> impl Iterator<Item = Reached<'a>> {
        self.slices(service).filter(|slice| !slice.is_headless).flat_map(move |slice| at_port(slice, port))
    }

    /// The number of ready endpoints of a service on `node`, over all ports, for its health check node port. Terminating
    /// endpoints still get traffic, but do not count: the load balancer must drop the node before they stop.
    pub fn ready_on_node(&self, service: &ObjectKey, node: &str) -> usize {
        let Some(facts) = self.get(service) else { return 0 };
        let endpoints = self.slices(service).filter(|slice| !slice.is_headless).flat_map(|slice| &slice.endpoints);
        let local = endpoints.filter(|one| one.ready && one.node.as_deref() == Some(node) && facts.is_primary(one));
        local.map(|one| one.address).collect_tree::<BTreeSet<_>>().len()
    }
}

impl NodeLocation {
    /// Services that may be led otherwise from here than from `before`; `None` where that is all of them.
    pub fn changes<'s>(&self, before: &Self, services: &'s Services) -> Option<Vec<&'s ObjectKey>> {
        if (&self.node, &self.zone, &self.doubted) != (&before.node, &before.zone, &before.doubted) {
            return None;
        }
        let has_moved = self.reserved != before.reserved;
        let all = services.all().take_while(|_| has_moved);
        Some(
            all.filter(|(_, facts)| !facts.external.is_empty() || !facts.balancer.is_empty())
                .map(|(key, _)| key)
                .collect(),
        )
    }
}

impl NodeAddresses {
    /// Whether a node is dialled there.
    pub fn contains(&self, address: &SocketAddr) -> bool {
        self.0.contains_key(address)
    }

    /// One node is dialled at `after`, and no longer at `before`.
    pub fn replace(&mut self, before: &[SocketAddr], after: &[SocketAddr]) {
        if before == after {
            return;
        }
        let counts = Arc::make_mut(&mut self.0);
        after.iter().for_each(|address| *counts.entry(*address).or_default() += 1);
        for address in before {
            let left = counts.remove(address).filter(|count| *count > 1);
            counts.extend(left.map(|count| (*address, count - 1)));
        }
    }
}

fn at_port<'a>(slice: &'a SliceFacts, port: &str) -> impl Iterator<Item = Reached<'a>> + use<'a> {
    let number = slice.ports.iter().find(|one| *one.name == *port).map(|one| one.port);
    number.into_iter().flat_map(|port| slice.endpoints.iter().map(move |endpoint| Reached { endpoint, port }))
}
