//! The edge process's copy of Services and EndpointSlices, and the endpoints that it chooses from them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::protocol::{TableUpdate, Topology};
use shoal_model::{ObjectKey, Timestamp};
use shoal_node::net::Protocol;
use shoal_node::net::hold::CLOSED_FOR;
use shoal_node::net::services::delta::ServiceDelta;
use shoal_node::net::services::topology::choose;
use shoal_node::net::services::{NodeLocation, Services};
use shoal_route::backend::ServicePort;

/// One version of the tables. An update makes a new one, which shares all unchanged entries.
pub(crate) struct ServiceTables {
    pub services: Arc<Services>,
    pub location: NodeLocation,
    /// The closure of each closed Service, and the time at which it expires.
    closed: BTreeMap<ObjectKey, (Timestamp, Instant)>,
    /// Endpoints chosen so far; at most one entry per Ingress backend.
    chosen: Mutex<BTreeMap<(ObjectKey, Arc<str>), Arc<[SocketAddr]>>>,
}

impl ServiceTables {
    /// Empty tables of a node.
    pub fn new(node: &str) -> Self {
        let location =
            NodeLocation { node: node.into(), zone: None, doubted: Arc::default(), reserved: Default::default() };
        Self { services: Arc::default(), location, closed: BTreeMap::new(), chosen: Mutex::default() }
    }

    /// The version after `update`; `None` if it changes nothing here.
    pub fn updated(&self, update: &TableUpdate) -> Option<Self> {
        if !update.is_full && update.services.is_empty() && update.topology.is_none() {
            return None;
        }
        let mut services = if update.is_full { Services::default() } else { Services::clone(&self.services) };
        update.services.iter().for_each(|delta| services.apply(delta.clone()));
        let mut location = self.location.clone();
        if let Some(Topology { zone, suspected }) = update.topology.clone() {
            (location.zone, location.doubted) = (zone, suspected);
        }
        let closure = |key: &ObjectKey| services.get(key)?.hold.as_ref()?.closure();
        let mut closed = self.closed.clone();
        closed.retain(|key, (known, _)| closure(key) == Some(*known));
        for delta in &update.services {
            if let ServiceDelta::Service(key, _) = delta
                && let Some(closure) = closure(key)
            {
                closed.entry(key.clone()).or_insert_with(|| (closure, Instant::now() + CLOSED_FOR));
            }
        }
        Some(Self { services: Arc::new(services), location, closed, chosen: Mutex::default() })
    }

    /// The Service port at a cluster IP, if the Service has a hold and only TCP ports.
    pub fn held_port(&self, address: SocketAddr) -> Option<ServicePort> {
        let service = self.services.at(address.ip())?;
        let ports = &self.services.get(service).filter(|facts| facts.hold.is_some())?.ports;
        let port = ports.iter().find(|port| port.port == address.port())?;
        let is_tcp = ports.iter().all(|port| port.protocol == Protocol::Tcp);
        is_tcp.then(|| ServicePort { service: service.clone(), port: Arc::clone(&port.name), is_h2c: port.is_h2c })
    }

    /// The Service address and the endpoints of an Ingress backend whose requests are held while it has none.
    pub fn held_backend(&self, backend: &ServicePort) -> Option<(SocketAddr, Vec<SocketAddr>)> {
        let facts = self.services.get(&backend.service).filter(|facts| facts.hold.is_some())?;
        let port = facts.ports.iter().find(|port| port.name == backend.port)?;
        Some((SocketAddr::new(*facts.addresses.first()?, port.port), self.endpoints(backend).to_vec()))
    }

    /// The endpoints of an Ingress backend, as this node leads clients to them.
    pub fn endpoints(&self, backend: &ServicePort) -> Arc<[SocketAddr]> {
        if self.closed.get(&backend.service).is_some_and(|(_, until)| Instant::now() < *until) {
            return Arc::default();
        }
        let choose = || {
            let facts = self.services.get(&backend.service);
            let all = choose(&self.services, &backend.service, &backend.port, &self.location).cluster;
            let primary = all.iter().filter(|one| facts.is_none_or(|facts| facts.is_primary(one.endpoint)));
            primary.map(|one| SocketAddr::new(one.endpoint.address, one.port)).collect()
        };
        self.chosen.lock().entry((backend.service.clone(), Arc::clone(&backend.port))).or_insert_with(choose).clone()
    }
}
