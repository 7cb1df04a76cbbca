//! Gateway API.

use std::sync::Arc;

use shoal_kube::object::Object;
use shoal_model::{ObjectKey, ResourceId};
use shoal_plan::Snapshot;
use shoal_plan::net::services::Services;
use shoal_route::table::RouteTable;

const GROUP: &str = "gateway.networking.k8s.io";
/// Gateways.
pub const GATEWAYS: ResourceId = ResourceId::new(GROUP, "gateways");

/// The kinds of Gateway API that the translation reads.
pub const RESOURCES: &[ResourceId] = &[
    ResourceId::new(GROUP, "gatewayclasses"),
    GATEWAYS,
    ResourceId::new(GROUP, "listenersets"),
    ResourceId::new(GROUP, "httproutes"),
    ResourceId::new(GROUP, "grpcroutes"),
    ResourceId::new(GROUP, "tlsroutes"),
    ResourceId::new(GROUP, "tcproutes"),
    ResourceId::new(GROUP, "udproutes"),
    ResourceId::new(GROUP, "referencegrants"),
    ResourceId::new(GROUP, "backendtlspolicies"),
];

/// The ports and routers of all Gateways of the built-in proxy.
pub fn table(_snapshot: &Snapshot, _services: &Services) -> RouteTable {
    RouteTable::default()
}

/// For each HTTPS listener: its Gateway, its Secret in the same namespace, and its host names without wildcards.
pub fn tls_hosts(_snapshot: &Snapshot) -> Vec<(Arc<Object>, ObjectKey, Vec<String>)> {
    Vec::new()
}
