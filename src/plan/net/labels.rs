//! Well-known labels of Nodes and EndpointSlices.

/// The label that names a node's zone.
pub const ZONE: &str = "topology.kubernetes.io/zone";
/// The label that names a slice's service.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";
