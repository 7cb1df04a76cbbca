//! Services and the endpoints behind them, kept up to date object by object: what the service table, DNS and ingress are made of.
//!
//! Rooms: `facts` what is read of the objects, `table` where a node answers for services, `topology` which endpoints it leads to,
//! `announce` which node answers for addresses outside of the cluster, `delta` changes for the edge process,
//! `balancer` the decisions of the load balancer controller.

pub mod announce;
pub mod balancer;
pub mod delta;
pub mod facts;
pub mod table;
pub mod topology;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use self::delta::ServiceDelta;
use self::facts::{EndpointFacts, ServiceFacts, SliceFacts};
use crate::Projection;
use crate::index::Map;
use crate::net::labels::SERVICE_NAME;
use crate::select;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// All services, by key, and their slices.
#[derive(Default, Clone, shoal_model::ThreadSafe)]
pub struct Services {
    services: Map<ObjectKey, Arc<ServiceFacts>>,
    slices: Map<(ObjectKey, Arc<str>), Arc<SliceFacts>>,
    /// Cluster addresses, and whose they are.
    addresses: Map<IpAddr, ObjectKey>,
}

/// An endpoint at a port of its service.
#[derive(Debug, Clone, Copy)]
pub struct Reached<'a> {
    /// The endpoint.
    pub endpoint: &'a EndpointFacts,
    /// Its port.
    pub port: u16,
}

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
        let from = (ObjectKey::new(id::SERVICES, namespace, ""), Arc::<str>::from(""));
        let all = self.slices.range((Bound::Included(from), Bound::Unbounded));
        let own = all
            .take_while(|((service, _), _)| *service.namespace == *namespace)
            .flat_map(|(_, slice)| &slice.endpoints);
        let states = own.filter(|one| addresses.contains(&one.address)).map(|one| one.ready && !one.terminating);
        states.reduce(|one, other| one || other)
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
        local.map(|one| one.address).collect::<BTreeSet<_>>().len()
    }

    /// The service that an object is, or that its slice belongs to.
    pub fn key_of(object: &Object) -> Option<ObjectKey> {
        if object.key.is(id::SERVICES) {
            return Some(object.key.clone());
        }
        let name = select::label(object, SERVICE_NAME).filter(|_| object.key.is(id::ENDPOINT_SLICES))?;
        Some(ObjectKey::new(id::SERVICES, &object.key.namespace, name))
    }
}

impl Projection for Services {
    fn put(&mut self, object: &Arc<Object>) {
        let Some(key) = Self::key_of(object) else { return };
        self.apply(if object.key.is(id::SERVICES) {
            ServiceDelta::Service(key, ServiceFacts::read(object).map(Arc::new))
        } else {
            ServiceDelta::Slice(key, Arc::clone(&object.key.name), SliceFacts::read(object).map(Arc::new))
        });
    }

    fn remove(&mut self, object: &Arc<Object>) {
        let Some(key) = Self::key_of(object) else { return };
        self.apply(if object.key.is(id::SERVICES) {
            ServiceDelta::Service(key, None)
        } else {
            ServiceDelta::Slice(key, Arc::clone(&object.key.name), None)
        });
    }
}

fn at_port<'a>(slice: &'a SliceFacts, port: &str) -> impl Iterator<Item = Reached<'a>> + use<'a> {
    let number = slice.ports.iter().find(|one| *one.name == *port).map(|one| one.port);
    number.into_iter().flat_map(|port| slice.endpoints.iter().map(move |endpoint| Reached { endpoint, port }))
}

#[cfg(test)]
mod tests;
