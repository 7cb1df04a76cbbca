//! Connects the API to the pods of all nodes, for logs, exec and port forwarding.

use std::sync::Arc;

use super::node_parts::NodeParts;
use crate::agent::AgentServices;
use crate::cluster::senders;
use crate::reach::{self, PodStreams, Reach};
use crate::stopping::StoppingNodes;
use shoal_api::gateway::NodeGateway;
use shoal_api::request::drain::ApiDrain;

/// Reaches pods here, and, with a mesh, on every node.
pub(super) fn create(
    parts: &NodeParts,
    doors: &AgentServices,
    stopping: Option<Arc<StoppingNodes>>,
) -> Arc<dyn NodeGateway> {
    let here: Arc<dyn NodeGateway> = Arc::new(doors.gateway());
    let Some(mesh) = &parts.mesh else { return here };
    Reach::new(&parts.agent.name, here, mesh.clone(), stopping)
}

/// Lets the voters reach this node's pods.
pub(super) fn export(parts: &NodeParts, here: Arc<dyn NodeGateway>, drain: Arc<ApiDrain>) {
    let Some(mesh) = &parts.mesh else { return };
    let pods = PodStreams::new(here, drain);
    mesh.exports().serve_streams(reach::PODS, reach::VERSION..=reach::VERSION, senders::PODS, pods);
}
