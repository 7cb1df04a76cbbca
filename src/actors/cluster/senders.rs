//! Who may send which request of the mesh: one table for all that a node serves to others. `mesh::exports` checks it before a
//! handler sees the request.

pub mod fuzz;

use super::authority_client::AuthorityRequest;
use shoal_mesh::sender::{Replicas, Senders};
use shoal_model::NodeId;
use shoal_store::Store;
use shoal_store::raft::ReplicaRole;
use shoal_store::raft::peers::PeerRequest;
use shoal_store::side::SideRequest;

/// Who may give this node the authority's key.
pub const KEYS: Senders = Senders::Leader;
/// Who may ask what control actors do here.
pub const REPORTS: Senders = Senders::Members;
/// Who may have commands carried out; as itself, whatever it says.
pub const COMMANDS: Senders = Senders::Members;
/// Who may pass clients of the API on to this node. Where it says that they are is for logs and limits.
pub const API_CLIENTS: Senders = Senders::Members;
/// Nodes that may announce their own shutdown.
pub const STOP_NOTICES: Senders = Senders::Members;
/// Nodes that may ask whether this node holds the floating API address.
pub const ADDRESS_HANDOVER: Senders = Senders::Voters;
/// Who may read logs of this node's pods and run programs in them: the API of a voter has authorized it.
pub const PODS: Senders = Senders::Voters;

/// Who may follow this replica: it is sent what its own pods need.
pub const FEED: Senders = Senders::Members;
/// Readers of this node's tasks and change log. The API of a voter has authorized the request.
pub const NODE_REPORTS: Senders = Senders::Voters;
/// Who may tell this node that its role has changed. It asks the authority then.
pub const ROLE: Senders = Senders::Voters;
/// Nodes that may make this node probe its links to others.
pub const LINK_PROBES: Senders = Senders::Voters;
/// Senders of reports about their own manifests and backup files. The handler accepts them only from replicas.
pub const REPLICA_REPORTS: Senders = Senders::Members;

/// Who may ask this of a replica.
pub fn of_replica(request: &PeerRequest) -> Senders {
    match request {
        PeerRequest::Append { request, .. } => Senders::Replica(request.vote.leader_id.node_id),
        PeerRequest::Vote { request, .. } => Senders::Replica(request.vote.leader_id.node_id),
        PeerRequest::Chunk { chunk, .. } => match &chunk.end {
            Some(end) => Senders::Replica(end.vote.leader_id.node_id),
            None => Senders::Voters,
        },
        PeerRequest::Stand { .. } => Senders::Leader,
        PeerRequest::Canvass { .. } | PeerRequest::Health => Senders::Voters,
        // Whoever writes transactions passes by authorization and admission: others send commands.
        PeerRequest::Commit(_) | PeerRequest::Once { .. } | PeerRequest::Compact(_) => Senders::Voters,
        PeerRequest::Side { request: SideRequest::Commit(_), .. } => Senders::Voters,
        // Standbys copy too. The store answers only those that have a replica.
        PeerRequest::Side { .. } => Senders::Members,
        PeerRequest::ReadIndex { .. } | PeerRequest::Survey(_) => Senders::Members,
    }
}

/// Who may ask this of the cluster's authority.
pub fn of_authority(ask: &AuthorityRequest) -> Senders {
    match ask {
        // What strangers ask, which any member passes on; what they show is checked.
        AuthorityRequest::Join(_) => Senders::Members,
        AuthorityRequest::Renew(request) => Senders::Node(NodeId(request.name.as_str().into())),
        // Always about the sender; of the API's certificate the authority itself says who is a standby.
        AuthorityRequest::Renumber | AuthorityRequest::ServeApi(_) => Senders::Members,
        // What administrators ask, a voter's API has authorized.
        AuthorityRequest::Remove(node) | AuthorityRequest::Drain(node, _) => Senders::NodeOrVoters(node.clone()),
        AuthorityRequest::Rotate | AuthorityRequest::StartRotation { .. } | AuthorityRequest::FinishRotation => {
            Senders::Voters
        }
    }
}

/// Raft's membership as this node's replica knows it.
pub struct Membership(pub Store);

impl Replicas for Membership {
    fn leader(&self) -> Option<NodeId> {
        self.0.leader().map(|node| NodeId(node.into()))
    }

    fn node_of(&self, replica: u64) -> Option<NodeId> {
        self.0.node_of(replica).map(|node| NodeId(node.into()))
    }

    fn votes(&self, node: &NodeId) -> bool {
        self.0.members().iter().any(|replica| {
            replica.node == *node.0 && matches!(replica.standing, ReplicaRole::Leader | ReplicaRole::Voter)
        })
    }
}

#[cfg(test)]
mod tests;
