//! Joining: a new node asks its seeds, one after the other, until one lets it in or says no for good.

mod ports;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt as _;
use tokio::time::Instant;

use super::host_network;
use super::remembered::{self, ClusterFacts, Remembered};
use crate::cluster::{encryption_support, tunnel_check};
use crate::settings::{NodeSettings, RuntimeKind, SavedSettings};
use shoal_mesh::identity::token::Presented;
use shoal_mesh::identity::{
    self, Adoption, Bundle, Credential, Fingerprint, Identity, JoinToken, NodeRequest, pinned_client_config, request,
    request_for,
};
use shoal_mesh::join::{self, Admission, Capacity, JOIN_PROTOCOL, JoinAnswer, JoinRefusal, JoinRequest, TunnelPeer};
use shoal_mesh::quic::ALPN_JOIN;
use shoal_mesh::version::spoken;
use shoal_model::{Backoff, Cidr, NodeId};
use shoal_plan::net::ranges::{ClusterRanges, HostRange, describe};
use shoal_runtime::machine;
use shoal_store::level;
use shoal_world::World;
use shoal_world::task::spawn_bounded;

/// In the data directory, until the node has joined: the key that it asks a certificate for.
const KEY: &str = "joining.key";
/// How long one seed may take.
const ONE_SEED: Duration = Duration::from_secs(8);
/// Rounds through the seeds; the cluster may be busy, or without its quorum for a moment.
const ROUNDS: usize = 3;
/// Pause between rounds.
const PAUSE: Duration = Duration::from_millis(500);

/// A cluster that says that many are joining is asked again for so long, with the pauses of [`BUSY_RETRY`].
const BUSY_FOR: Duration = Duration::from_mins(2);
const BUSY_RETRY: Backoff = Backoff::new(PAUSE, Duration::from_secs(4));

/// Maximum number of subnets, and of routes, in a request. The node compares the rest itself after admission.
const MAX_SENT_RANGES: usize = 512;

/// Why the node did not join. Its data directory is as it was, unless the variant says otherwise.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No token was given.
    #[error(
        "joining requires a token; create one with `shoal token create` on an existing node and pass it with --token-file"
    )]
    NoToken,
    /// The token is none.
    #[error("invalid join token: {0}")]
    Token(#[from] identity::token::ParseError),
    /// A seed's name has no address.
    #[error("cannot resolve the join address {seed:?}: {reason}")]
    Seed {
        /// As it was given.
        seed: String,
        /// Why not.
        reason: String,
    },
    /// The cluster says no.
    #[error("the cluster rejected this node: {0}")]
    Refused(JoinRefusal),
    /// The leader would ignore the node's labels and taints. The token was not used.
    #[error(
        "the cluster's leader runs a release without --node-label and --node-taint; upgrade the \
         cluster first, or join without them and use `kubectl label` and `kubectl taint`"
    )]
    LabelsUnsupported,
    /// The text has the cause and the remedy. The token was not used.
    #[error("the cluster encrypts pod traffic, but {0}. {ENCRYPTION_OPT_OUT}")]
    CannotEncrypt(String),
    /// No seed could be asked.
    #[error("failed to join through any of the given addresses; last error: {0}")]
    Seeds(#[source] join::Error),
    /// No seed responded over UDP; the text says which ports are closed.
    #[error("{0}")]
    Closed(String),
    /// The cluster's ranges overlap a network of this host. The token was not used.
    #[error("the cluster's {0}. {RANGE_CURE}")]
    RangeConflict(String),
    /// The same, found after the cluster had registered the node. The token counts one use more.
    #[error(
        "the cluster's {conflicts}. {RANGE_CURE}. The cluster has registered this node: remove it with `shoal leave {node}`"
    )]
    LateRangeConflict {
        /// The overlaps.
        conflicts: String,
        /// The name of this node.
        node: String,
    },
    /// The seeds have nothing to say about it for now.
    #[error("the cluster cannot accept this node now: {0}; try again")]
    Later(JoinRefusal),
    /// What the cluster gave cannot be used. The token counts one use more.
    #[error("invalid response from the cluster: {0}")]
    Answer(String),
    /// Keys could not be made or kept.
    #[error("failed to save the node's keys")]
    Identity(#[from] identity::Error),
    /// The node's place could not be written down.
    #[error("failed to save the node's cluster membership")]
    Remember(#[from] remembered::Error),
}

const RANGE_CURE: &str =
    "A cluster's ranges cannot be changed: move this host off that network, or create the cluster with other ranges";
const ENCRYPTION_OPT_OUT: &str = "The token was not used. To send pod traffic in plain text instead, run `shoal config set \
    network.encryption off` in the cluster, or set `network.encryption = \"off\"` in the first node's file before its first start";

impl Error {
    fn is_busy(&self) -> bool {
        match self {
            Self::Later(JoinRefusal::Busy) => true,
            Self::Seeds(error) => error.is_busy(),
            _ => false,
        }
    }
}

/// Keys that never leave this node, and what is asked for them.
struct Asked {
    request: JoinRequest,
    node_key_pem: String,
}

/// A response other than a refusal.
enum Accepted {
    Member(Box<Admission>),
    /// The node must check WireGuard with these replicas and ask again; `None` if the cluster does not encrypt.
    AfterCheck(Option<Vec<TunnelPeer>>),
}

/// Joins through the seeds of the settings; what the cluster gives is on disk when this returns.
///
/// # Errors
/// See [`Error`].
pub async fn join(settings: &NodeSettings, world: &World) -> Result<(Identity, Remembered), Error> {
    let token = settings.mesh.token.as_ref().ok_or(Error::NoToken)?.reveal().parse::<JoinToken>()?;
    let mut seeds = Vec::new();
    for seed in &settings.mesh.join {
        seeds.extend(resolve(seed).await?);
    }
    let host = host_ranges(settings, &seeds).await;
    let support = encryption_support::check_host(settings).await;
    let mut asked = ask_for(settings, &token, &host, support.is_ok())?;
    asked.request.tunnel_check = tunnel_check::new_check(settings, world).await.filter(|_| support.is_ok());
    let (until, mut pause) = (Instant::now() + BUSY_FOR, BUSY_RETRY.first);
    let (admission, seed) = loop {
        match knock(&seeds, &asked.request, token.fingerprint, world).await {
            Err(error) if error.is_busy() && Instant::now() < until => {
                tracing::info!(%error, "retrying the join request")
            }
            Err(Error::Refused(JoinRefusal::RangeConflict { cluster_cidr, service_cidr })) => {
                let conflicts = conflicts(&cluster_cidr, &service_cidr, &host);
                return Err(Error::RangeConflict(
                    conflicts.unwrap_or_else(|| "the cluster's address ranges overlap this host's networks".into()),
                ));
            }
            Err(Error::Refused(JoinRefusal::Protocol { newest: JOIN_PROTOCOL, .. })) => {
                return Err(Error::LabelsUnsupported);
            }
            Err(Error::Refused(JoinRefusal::CannotEncrypt)) => {
                return Err(Error::CannotEncrypt(format!("this node cannot: {}", support.err().unwrap_or_default())));
            }
            Err(Error::Refused(JoinRefusal::MemberCannotEncrypt { node, reason })) => {
                return Err(Error::CannotEncrypt(format!("its node {node} cannot: {reason}")));
            }
            Err(error) => return Err(error),
            Ok((Accepted::Member(admission), seed)) => break (*admission, seed),
            Ok((Accepted::AfterCheck(peers), seed)) => {
                let check = asked.request.tunnel_check.take();
                let check = check.ok_or_else(|| Error::Answer("a WireGuard check that was not requested".into()))?;
                if let Some(peers) = peers {
                    tunnel_check::run(settings, &check, &peers, seed).await.map_err(Error::CannotEncrypt)?;
                }
                // Seeds that did not respond must not delay the second request too.
                seeds.retain(|other| *other != seed);
                seeds.insert(0, seed);
                continue;
            }
        }
        tokio::time::sleep(pause.mul_f64(world.entropy.fork().random_range(0.5..1.5))).await;
        pause = BUSY_RETRY.after(pause);
    };
    if let Some(conflicts) = conflicts(&admission.network.cluster_cidr, &admission.network.service_cidr, &host) {
        return Err(Error::LateRangeConflict { conflicts, node: settings.name.clone() });
    }
    spawn_bounded(ports::warn_if_tcp_is_closed(seed));
    keep(&settings.data, settings, asked, admission)
}

/// The networks that the cluster's ranges must avoid, including the seeds.
async fn host_ranges(settings: &NodeSettings, seeds: &[SocketAddr]) -> Vec<HostRange> {
    let mut host = host_network::occupied(settings).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to compare the address ranges with the host's networks");
        host_network::pools(settings)
    });
    if settings.runtime != RuntimeKind::Hollow {
        host.extend(seeds.iter().map(|seed| HostRange::host("the seed", seed.ip())));
    }
    host
}

/// Describes the overlaps between the cluster's ranges and `host`; `None` if there are none.
fn conflicts(cluster_cidr: &str, service_cidr: &str, host: &[HostRange]) -> Option<String> {
    let conflicts = ClusterRanges::parse(cluster_cidr, service_cidr)?.conflicts(host);
    (!conflicts.is_empty()).then(|| describe(&conflicts))
}

fn sent_ranges(host: &[HostRange], is_route: bool) -> Vec<Cidr> {
    let occupied = host.iter().map(|range| range.occupied).filter(|occupied| occupied.is_route == is_route);
    occupied.map(|occupied| occupied.range).take(MAX_SENT_RANGES).collect()
}

/// The addresses of a seed.
async fn resolve(seed: &str) -> Result<Vec<SocketAddr>, Error> {
    let failed = |reason: String| Error::Seed { seed: seed.to_owned(), reason };
    let found: Vec<SocketAddr> =
        tokio::net::lookup_host(seed).await.map_err(|error| failed(error.to_string()))?.collect();
    if found.is_empty() { Err(failed("it has no address".into())) } else { Ok(found) }
}

fn ask_for(settings: &NodeSettings, token: &JoinToken, host: &[HostRange], can_encrypt: bool) -> Result<Asked, Error> {
    let node_key_pem = own_key(&settings.data)?;
    let node_csr_pem = request_for(&node_key_pem)?;
    let facts = machine::facts(&settings.data);
    let request = JoinRequest {
        protocol: if settings.registration.is_empty() { JOIN_PROTOCOL } else { join::LABELED_JOIN_PROTOCOL },
        token: token.presented(),
        name: NodeId(settings.name.as_str().into()),
        addresses: settings.mesh.advertise.clone(),
        release: env!("CARGO_PKG_VERSION").into(),
        node_csr_pem,
        zone: settings.mesh.zone.clone(),
        mesh: spoken(),
        capacity: Capacity { millicores: facts.cpus * 1000, memory_bytes: facts.memory_bytes },
        pod_cidr: settings.network.pod_cidr.map(|range| range.to_string()).unwrap_or_default(),
        returns: false,
        worker: !settings.control.eligible,
        subnets: sent_ranges(host, false),
        routes: sent_ranges(host, true),
        labels: settings.registration.label_texts(),
        taints: settings.registration.taint_texts(),
        can_encrypt,
        tunnel_check: None,
        level: level::able(),
    };
    Ok(Asked { request, node_key_pem })
}

/// The key of this node's first certificate. It is kept until the node has joined: where an answer was lost, the cluster knows
/// the node by it.
fn own_key(data: &Path) -> Result<String, Error> {
    let path = data.join(KEY);
    if let Ok(key_pem) = std::fs::read_to_string(&path)
        && request_for(&key_pem).is_ok()
    {
        return Ok(key_pem);
    }
    let (key_pem, _) = request()?;
    std::fs::create_dir_all(data).map_err(|source| identity::Error::Io {
        action: "make",
        path: data.into(),
        source,
    })?;
    identity::write_private(&path, key_pem.as_bytes())?;
    Ok(key_pem)
}

/// Asks for another certificate for the key of a member whose own has ended, at the doors of those that it has known. Gives
/// what the cluster answers.
///
/// # Errors
/// See [`Error`].
pub async fn come_back(
    peers: &BTreeMap<String, Vec<SocketAddr>>,
    bundle: &Bundle,
    request: NodeRequest,
    world: &World,
) -> Result<Admission, Error> {
    let seeds: Vec<SocketAddr> = peers.values().flatten().copied().collect();
    let request = JoinRequest {
        protocol: JOIN_PROTOCOL,
        token: Presented::default(),
        name: NodeId(request.name.as_str().into()),
        addresses: Vec::new(),
        release: env!("CARGO_PKG_VERSION").into(),
        node_csr_pem: request.csr_pem,
        zone: String::new(),
        mesh: spoken(),
        capacity: Capacity::default(),
        pod_cidr: String::new(),
        returns: true,
        worker: false,
        subnets: Vec::new(),
        routes: Vec::new(),
        labels: Vec::new(),
        taints: Vec::new(),
        can_encrypt: false,
        tunnel_check: None,
        level: level::able(),
    };
    let mut last = Error::Answer("no other node is known".into());
    for authority in bundle.authorities() {
        match knock(&seeds, &request, authority.key(), world).await {
            Err(error @ Error::Seeds(join::Error::Foreign { .. })) => last = error,
            Err(error) => return Err(error),
            Ok((Accepted::Member(admission), _)) => return Ok(*admission),
            Ok(_) => return Err(Error::Answer("a WireGuard check that was not requested".into())),
        }
    }
    Err(last)
}

/// Returns the response and the seed that sent it.
async fn knock(
    seeds: &[SocketAddr],
    request: &JoinRequest,
    authority: Fingerprint,
    world: &World,
) -> Result<(Accepted, SocketAddr), Error> {
    let bytes: Bytes = join::encode(request).map_err(|error| Error::Answer(error.to_string()))?.into();
    let (mut last, mut all_silent) = (None, !request.returns);
    for round in 0..ROUNDS {
        if round > 0 {
            tokio::time::sleep(PAUSE).await;
        }
        for seed in seeds {
            let tls = pinned_client_config(authority, &[ALPN_JOIN], world.clock.clone())?;
            let response = join::ask(*seed, tls, bytes.clone(), ONE_SEED).await;
            all_silent &= matches!(response, Err(join::Error::Unreachable(_)));
            let answer = match response {
                Ok(answer) => answer,
                Err(error) => {
                    tracing::warn!(%seed, %error, "failed to join through a seed node");
                    last = Some(Error::Seeds(error));
                    continue;
                }
            };
            match join::decode(&answer).map_err(|error| Error::Answer(error.to_string()))? {
                JoinAnswer::Admitted(admission) => return Ok((Accepted::Member(admission), *seed)),
                JoinAnswer::CheckTunnel { is_encrypted, peers } => {
                    return Ok((Accepted::AfterCheck(is_encrypted.then_some(peers)), *seed));
                }
                JoinAnswer::Refused { reason: reason @ (JoinRefusal::Busy | JoinRefusal::NoQuorum) } => {
                    last = Some(Error::Later(reason));
                }
                JoinAnswer::Refused { reason } => return Err(Error::Refused(reason)),
            }
        }
        // Another cluster stays another cluster.
        if let Some(Error::Seeds(join::Error::Foreign { .. })) = &last {
            break;
        }
    }
    if all_silent && !seeds.is_empty() {
        return Err(Error::Closed(ports::explain_silence(seeds).await));
    }
    Err(last.unwrap_or(Error::Answer("no join address is given".into())))
}

fn keep(
    data: &Path,
    settings: &NodeSettings,
    asked: Asked,
    admission: Admission,
) -> Result<(Identity, Remembered), Error> {
    let bundle = Bundle::from_pem(&admission.authorities_pem).map_err(|error| Error::Answer(error.to_string()))?;
    let node = Credential { certificate_pem: admission.node_chain_pem.clone(), key_pem: asked.node_key_pem };
    let identity = Identity::adopt(&data.join("pki"), &admission.name, Adoption { node, bundle })?;
    let peers = admission.peers.into_iter().map(|(node, at)| (node.to_string(), at));
    let mut remembered = Remembered {
        name: settings.name.clone(),
        founder: false,
        founding: admission.founding,
        raft_id: admission.raft_id,
        pod_cidr: admission.network.pod_cidr,
        cluster: ClusterFacts {
            cluster_cidr: admission.network.cluster_cidr,
            service_cidr: admission.network.service_cidr,
            cluster_domain: admission.network.cluster_domain,
        },
        generation: 0,
        peers: BTreeMap::new(),
        ..Remembered::default()
    };
    remembered.meet(peers);
    SavedSettings::save_encryption(data, admission.network.is_encrypted)?;
    remembered.save(data)?;
    let _ = std::fs::remove_file(data.join(KEY));
    Ok((identity, remembered))
}
