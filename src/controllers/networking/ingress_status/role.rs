//! Decides which nodes the cluster has chosen to serve Ingresses and Gateways.
//!
//! Any node can write the annotations that report its proxy's ports, so they can only confirm this role. Each node
//! applies the same rule to itself in `actors::edge_process::routes`.

use crate::core::kubernetes_service::ApiServers;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_plan::Snapshot;
use shoal_plan::cluster::roles::is_worker;
use shoal_plan::net::ingress::nodes::{is_labelled, is_recorded};

/// The Nodes with the Ingress label. If no Node has it, the voters and the recorded former voters.
pub fn chosen_nodes(snapshot: &Snapshot) -> impl Iterator<Item = &Object> {
    let has_labels = snapshot.list(id::NODES, None).any(|node| is_labelled(node));
    let voters = snapshot.input::<ApiServers>().filter(|voters| !voters.0.is_empty());
    snapshot.list(id::NODES, None).map(|node| &**node).filter(move |node| match voters {
        _ if has_labels => is_labelled(node),
        _ if is_recorded(node) => true,
        Some(voters) => voters.0.contains(&*node.key.name),
        // Raft has not reported its membership yet. No voter's address may be withdrawn because of that.
        None => !is_worker(node),
    })
}
