//! The request to join and its answer. `MessagePack` with names, so that fields can be added: a reader skips what it
//! does not know, and what is missing has a default where it was not there from the first version.

use std::net::{IpAddr, SocketAddr};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::identity::token::Presented;
use crate::version::Versions;
use shoal_model::message_pack;
use shoal_model::{Cidr, NodeId};

/// Version of the exchange that this build speaks.
pub const JOIN_PROTOCOL: u16 = 1;
/// The version of a request with labels or taints. A leader that would silently drop them rejects it.
pub const LABELED_JOIN_PROTOCOL: u16 = 2;
/// Most addresses in a message; more are refused.
const MAX_ADDRESSES: usize = 8;
/// Most peers in an answer; enough to find the others from.
pub const MAX_PEERS: usize = 64;
/// Maximum number of WireGuard endpoints of one node in a message.
pub const MAX_TUNNEL_ENDPOINTS: usize = 8;

/// What a new node asks.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// [`JOIN_PROTOCOL`] of the new node.
    pub protocol: u16,
    /// The token, without its fingerprint.
    pub token: Presented,
    /// The name that the node wants.
    pub name: NodeId,
    /// Where it listens, best first; at most 8.
    pub addresses: Vec<SocketAddr>,
    /// Its release of the program, e.g. `0.1.0`.
    pub release: String,
    /// Request for the node's certificate (PKCS #10), PEM.
    pub node_csr_pem: String,
    /// Failure domain; empty where not told.
    #[serde(default)]
    pub zone: String,
    /// What it has.
    #[serde(default)]
    pub capacity: Capacity,
    /// What it speaks in the mesh.
    #[serde(default)]
    pub mesh: Versions,
    /// Pod range that the node asks to keep, as where it was a member before; empty for any.
    #[serde(default)]
    pub pod_cidr: String,
    /// Whether it is a member whose certificate has ended: the signing request is for the key that it had, and no token is
    /// needed.
    #[serde(default)]
    pub returns: bool,
    /// The highest feature level that it can take part at; 0 of releases that do not say.
    #[serde(default)]
    pub level: u32,
    /// Whether it is never to hold a replica.
    #[serde(default)]
    pub worker: bool,
    /// Subnets and hosts that the node's machine uses. The cluster's ranges must not overlap them.
    #[serde(default)]
    pub subnets: Vec<Cidr>,
    /// Destinations of the machine's routes. The cluster's ranges must not contain them.
    #[serde(default)]
    pub routes: Vec<Cidr>,
    /// Labels for the new Node, as `KEY=VALUE`.
    #[serde(default)]
    pub labels: Vec<String>,
    /// Taints for the new Node, as `KEY[=VALUE]:EFFECT`.
    #[serde(default)]
    pub taints: Vec<String>,
    /// Whether the node can encrypt pod traffic.
    #[serde(default)]
    pub can_encrypt: bool,
    /// If set, the leader validates the request, but responds with [`JoinAnswer::CheckTunnel`] instead of admitting the
    /// node. An older leader ignores it.
    #[serde(default)]
    pub tunnel_check: Option<TunnelCheck>,
}

/// A joining node's request to check WireGuard between itself and the replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelCheck {
    /// Identifies the probes.
    pub nonce: [u8; 16],
    /// The node's WireGuard port.
    pub port: u16,
    /// The addresses at which that port may be reachable.
    pub endpoints: Vec<SocketAddr>,
    /// The source address of the request, which the seed adds.
    pub observed: Option<IpAddr>,
}

/// A replica that responds to the probes of a [`TunnelCheck`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelPeer {
    pub node: NodeId,
    /// The addresses at which its WireGuard port may be reachable.
    pub endpoints: Vec<SocketAddr>,
}

impl std::fmt::Debug for JoinRequest {
    /// Without the secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoinRequest")
            .field("protocol", &self.protocol)
            .field("token", &self.token)
            .field("name", &self.name)
            .field("addresses", &self.addresses)
            .field("release", &self.release)
            .finish_non_exhaustive()
    }
}

/// What a machine has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Capacity {
    /// Cores, thousandths.
    pub millicores: u64,
    /// Memory in bytes.
    pub memory_bytes: u64,
}

/// What a new node is answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinAnswer {
    /// It is a member now. The token counts one use more.
    Admitted(Box<Admission>),
    /// It is not; nothing has changed.
    Refused {
        /// Why.
        reason: JoinRefusal,
    },
    /// The response to a valid request with a [`TunnelCheck`]; nothing has changed. After a successful check, the node
    /// repeats the request without one.
    CheckTunnel {
        /// If false, there is nothing to check.
        is_encrypted: bool,
        /// Empty if no replica can respond to probes.
        peers: Vec<TunnelPeer>,
    },
}

/// What a member is given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    /// The name that it has.
    pub name: NodeId,
    /// Its certificate, then those between it and the authority, PEM.
    pub node_chain_pem: String,
    /// Every authority that the cluster believes, newest first, PEM.
    pub authorities_pem: String,
    /// Its number in the raft log's membership; 0 for a worker.
    pub raft_id: u64,
    /// Addresses.
    pub network: ClusterNetwork,
    /// Where others are, by name; at most 64.
    pub peers: Vec<(NodeId, Vec<SocketAddr>)>,
    /// Which of the clusters under this CA it has joined.
    #[serde(default)]
    pub founding: u64,
}

/// The cluster's ranges and names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterNetwork {
    /// Addresses of the new node's pods, e.g. `10.244.3.0/24`.
    pub pod_cidr: String,
    /// Addresses of services.
    pub service_cidr: String,
    /// Addresses of all pods.
    pub cluster_cidr: String,
    /// Domain of the cluster, e.g. `cluster.local`.
    pub cluster_domain: String,
    /// Service address of the API.
    pub api_service_ip: String,
    /// Whether `network.encryption` is on.
    pub is_encrypted: bool,
}

/// Why a node is not let in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum JoinRefusal {
    /// The token will not do.
    #[error("the token {0}")]
    Token(TokenFault),
    /// A node of that name is a member already.
    #[error(
        "a node named {0} is already a member; remove it first (`shoal leave {0}` on another node), which deletes \
         its pods, or choose another name"
    )]
    NameTaken(NodeId),
    /// It asks for the certificate of a member, and is not known to be that one.
    #[error(
        "the cluster has no node {0} with this node's key: run `shoal down --reset`, which keeps the local volumes, and \
         join with a token"
    )]
    NotAMember(NodeId),
    /// The two releases do not understand each other.
    #[error(
        "the cluster supports join protocol versions {oldest} to {newest}; install a release that supports one of them"
    )]
    Protocol {
        /// Oldest that the seed reads.
        oldest: u16,
        /// Newest that it reads.
        newest: u16,
    },
    /// Its release and that of a member do not understand each other.
    #[error(
        "the cluster uses mesh protocol version {0}, which this node does not support; install the release that the \
         other nodes run"
    )]
    Mesh(Versions),
    /// The cluster uses what its release cannot do.
    #[error(
        "the cluster is at feature level {level}, but this release supports only level {able}; install the release \
         that the other nodes run"
    )]
    Older {
        /// The cluster's feature level.
        level: u32,
        /// What the new node can.
        able: u32,
    },
    /// Too many join at once; try again.
    #[error("too many nodes are joining; try again")]
    Busy,
    /// The seed cannot reach the quorum, which must agree; try again, or another seed.
    #[error("the seed node cannot reach the cluster's quorum; try again, or join through another node")]
    NoQuorum,
    /// Every range for pods is given away.
    #[error(
        "no pod CIDR is available: all ranges of size network.node_prefix in network.cluster_cidr are allocated; \
         remove unused nodes"
    )]
    NoRoom,
    /// A range of the cluster conflicts with the request's `subnets` or `routes`. Older nodes send neither and never get this.
    #[error("the cluster's ranges ({cluster_cidr} and {service_cidr}) overlap a network of this host")]
    RangeConflict {
        /// The cluster's pod range.
        cluster_cidr: String,
        /// The cluster's Service range.
        service_cidr: String,
    },
    /// The request cannot be read, or says what it must not.
    #[error("the request is malformed: {0}")]
    Malformed(String),
    /// `network.encryption` is on. Releases without it get [`Self::Older`] instead.
    #[error("the cluster encrypts pod traffic, but this node cannot")]
    CannotEncrypt,
    /// No replica can encrypt. Only a request with a [`TunnelCheck`] gets this.
    #[error("the cluster encrypts pod traffic, but its node {node} cannot: {reason}")]
    MemberCannotEncrypt {
        /// One of the replicas.
        node: NodeId,
        /// The cause and the remedy.
        reason: String,
    },
    /// A reason that this release does not know.
    #[serde(other)]
    #[error("a reason that this release does not recognize")]
    Unknown,
}

/// What is wrong with a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TokenFault {
    /// Its time is over.
    #[error("has expired")]
    Expired,
    /// It has been used as often as it may.
    #[error("has no uses left")]
    Spent,
    /// There is none like it, or its secret is wrong.
    #[error("is not valid for this cluster")]
    Unknown,
}

/// A message that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode the message: {0}")]
pub struct DecodeError(pub String);

/// A message's bounds beyond its size.
pub trait Bounded {
    /// What is over a bound.
    fn check(&self) -> Result<(), DecodeError>;
}

impl Bounded for JoinRequest {
    fn check(&self) -> Result<(), DecodeError> {
        if self.tunnel_check.as_ref().is_some_and(|check| check.endpoints.len() > MAX_TUNNEL_ENDPOINTS) {
            return Err(DecodeError(format!("more than {MAX_TUNNEL_ENDPOINTS} WireGuard endpoints")));
        }
        match self.addresses.len() {
            0..=MAX_ADDRESSES => Ok(()),
            more => Err(DecodeError(format!("{more} addresses, but at most {MAX_ADDRESSES} are allowed"))),
        }
    }
}

impl Bounded for JoinAnswer {
    fn check(&self) -> Result<(), DecodeError> {
        match self {
            Self::Admitted(admission) if admission.peers.len() > MAX_PEERS => {
                Err(DecodeError(format!("{} peers, but at most {MAX_PEERS} are allowed", admission.peers.len())))
            }
            _ => Ok(()),
        }
    }
}

/// The bytes of a message. Fails only where a peer's own serializer would, which none here does.
pub fn encode(message: &impl Serialize) -> Result<Vec<u8>, DecodeError> {
    rmp_serde::to_vec_named(message).map_err(|error| DecodeError(error.to_string()))
}

/// Reads a message; bytes after it are an error, as is what is over its bounds.
pub fn decode<T: DeserializeOwned + Bounded>(bytes: &[u8]) -> Result<T, DecodeError> {
    let message: T = message_pack::decode_named_exact(bytes).map_err(|error| DecodeError(error.to_string()))?;
    message.check()?;
    Ok(message)
}
