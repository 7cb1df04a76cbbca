//! The objects that every node keeps in its cache.

use shoal_kube::resource::id;
use shoal_plan::Follows;
use shoal_plan::cluster::placement;

/// Members, placements, permissions and resource definitions: needed whichever control actors run on the node.
pub(super) const FOLLOWED: Follows = Follows::Selected(
    &[
        id::NODES,
        id::PODS,
        id::NAMESPACES,
        id::CUSTOM_RESOURCE_DEFINITIONS,
        id::FLOW_SCHEMAS,
        id::PRIORITY_LEVELS,
        id::ROLES,
        id::CLUSTER_ROLES,
        id::ROLE_BINDINGS,
        id::CLUSTER_ROLE_BINDINGS,
    ],
    &[placement::LEASES, shoal_plan::cluster::restore::MARK],
);
