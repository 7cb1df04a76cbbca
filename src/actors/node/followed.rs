//! The objects that every node keeps in its cache, and the task that keeps them current.

use std::sync::Arc;

use shoal_kube::resource::id;
use shoal_plan::Follows;
use shoal_plan::cluster::placement;
use shoal_plan::cluster::restore::RestoreHold;
use shoal_store::Store;
use shoal_view::ObjectCache;

use crate::agent::AgentServices;
use crate::service::Service as Task;
use crate::supervisor::Child;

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

/// The cache stays unfilled while the store is outdated, so that routes, rules and DNS keep their last state.
pub(super) fn child(cache: &Arc<ObjectCache>, store: &Store, agent: &AgentServices) -> Child {
    let (cache, store, gate) = (cache.clone(), store.clone(), agent.state_gate());
    Task::child("cache", move || {
        let (cache, store, gate) = (cache.clone(), store.clone(), gate.clone());
        async move {
            gate.wait().await;
            cache.set_input(RestoreHold(gate.is_held()), |_| Vec::new());
            let release = async {
                gate.wait_for_release().await;
                cache.reached(store.revision()).await;
                cache.set_input(RestoreHold(false), |_| Vec::new());
                Ok(())
            };
            futures::future::try_join(cache.follow(&store), release).await?;
            Ok(())
        }
    })
}
