//! The configuration of the proxy, as the node process sends it and as it is used.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::materials::{MaterialSources, Materials, ObjectData};
use super::traffic::{MeterIndex, RouteMeter, RouteMeters};
use shoal_model::{Cidr, ObjectKey};
use shoal_route::access::BackendAccess;
use shoal_route::backend::RouteOwner;
use shoal_route::delta::{MapDelta, TableDelta};
use shoal_route::table::{MaterialKind, RouteTable};

/// What the proxy serves. It has no `Debug`, so that no key can be logged.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressConfig {
    /// Ports and rules.
    pub routes: RouteTable,
    /// The contents of the Secrets and ConfigMaps that they name.
    pub materials: MaterialSources,
    /// Settings for all routes.
    pub peers: PeerSettings,
    /// The addresses that external names may lead to.
    pub access: Arc<BackendAccess>,
}

/// Turns one [`IngressConfig`] into the next.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigChange {
    routes: TableDelta,
    materials: MapDelta<(ObjectKey, MaterialKind), Arc<ObjectData>>,
    peers: PeerSettings,
    /// `None` if it is unchanged.
    access: Option<Arc<BackendAccess>>,
}

/// How the proxy treats clients, whichever route they use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerSettings {
    /// Peers whose forwarding headers are trusted.
    pub trusted_proxies: Vec<Cidr>,
    /// Headers that only those peers may send to backends, in lower case.
    #[serde(default)]
    pub trusted_headers: Arc<[String]>,
    /// Peers whose connections start with a header of the PROXY protocol.
    pub proxy_protocol_from: Vec<Cidr>,
    /// The TLS Secret for hosts without a certificate.
    pub default_certificate: Option<ObjectKey>,
}

/// An [`IngressConfig`] in use.
#[derive(Default)]
pub(super) struct ActiveConfig {
    pub routes: RouteTable,
    pub materials: Arc<Materials>,
    pub peers: PeerSettings,
    pub access: Arc<BackendAccess>,
    meters: MeterIndex,
}

impl ConfigChange {
    /// The changes from `old` to `new`.
    pub fn between(old: &IngressConfig, new: &IngressConfig) -> Self {
        Self {
            routes: TableDelta::between(&old.routes, &new.routes),
            materials: MapDelta::between(Some(&old.materials), &new.materials),
            peers: new.peers.clone(),
            access: (old.access != new.access).then(|| Arc::clone(&new.access)),
        }
    }

    /// The configuration after `old`.
    pub(super) fn apply(self, old: &ActiveConfig) -> IngressConfig {
        let materials = self.materials.apply(Some(old.materials.sources()));
        let access = self.access.unwrap_or_else(|| Arc::clone(&old.access));
        IngressConfig { routes: self.routes.apply(&old.routes), materials, peers: self.peers, access }
    }
}

impl ActiveConfig {
    /// Reuses what `previous` has parsed, and the meters of the routes that remain.
    pub fn new(config: IngressConfig, previous: &Self, meters: &mut RouteMeters) -> Self {
        let IngressConfig { routes, materials, peers, access } = config;
        let meters = meters.configure(routes.owners(), &previous.meters);
        Self { materials: previous.materials.updated(materials), routes, peers, access, meters }
    }

    /// The meter of an owner that is part of `self.routes`.
    pub fn meter(&self, owner: &Arc<RouteOwner>) -> Option<&Arc<RouteMeter>> {
        self.meters.get(owner)
    }
}
