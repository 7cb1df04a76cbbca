//! The check of WireGuard that precedes a join into a cluster that encrypts.
//!
//! The joining node sends a [`TunnelCheck`] with its token. The leader has the replicas try a device and listen for probes,
//! and returns their endpoints. The node then tries a device itself and probes them. One replica that replies is enough,
//! because it can relay to the nodes that have no direct path.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::net::lookup_host;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{encryption_support, senders};
use crate::settings::{LiveSettings, NodeSettings, RuntimeKind};
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::join::{JoinRefusal, MAX_TUNNEL_ENDPOINTS, TunnelCheck, TunnelPeer};
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_runtime::network::wireguard::{PortCheck, try_device};
use shoal_world::World;
use shoal_world::task::spawn_bounded;

/// The timeout of the leader's request to a replica. The seed gives the leader 5 s in all.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of resolving `network.wireguard_endpoint`.
const RESOLVE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of replicas that take part in a check.
const MAX_REPLICAS: usize = 9;
/// Maximum number of checks that a replica responds to at once. Each has two sockets.
const MAX_CHECKS: usize = 128;

/// The mesh protocol that starts a replica's end of a check, and its handler.
struct TunnelCheckCalls {
    settings: LiveSettings,
    running: Arc<Semaphore>,
}

/// A replica's response.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum Readiness {
    /// It responds to probes at these endpoints.
    Listening(Vec<SocketAddr>),
    /// It cannot encrypt; the cause and the remedy.
    Unable(String),
    /// Its runtime is hollow.
    NoPodNetwork,
}

/// Lets the leader start checks on this node.
pub fn serve(mesh: &Mesh, settings: LiveSettings) {
    let calls = TunnelCheckCalls { settings, running: Arc::new(Semaphore::new(MAX_CHECKS)) };
    mesh.exports().serve::<TunnelCheckCalls>(TunnelCheckCalls::ACTOR, Arc::new(calls));
}

/// The check that a joining node requests; `None` if it has no pod network.
pub async fn new_check(settings: &NodeSettings, world: &World) -> Option<TunnelCheck> {
    if settings.runtime == RuntimeKind::Hollow {
        return None;
    }
    let mut nonce = [0; 16];
    world.entropy.fill(&mut nonce);
    let endpoints = own_endpoints(settings).await;
    Some(TunnelCheck { nonce, port: settings.network.wireguard.port, endpoints, observed: None })
}

/// The leader's part: starts the check on `replicas`, and returns those that listen. None means that no port can be checked.
///
/// # Errors
/// If no replica can encrypt, or none has responded.
pub async fn start(mesh: &Mesh, replicas: &[NodeId], check: &TunnelCheck) -> Result<Vec<TunnelPeer>, JoinRefusal> {
    let calls = replicas.iter().take(MAX_REPLICAS).map(|node| async move {
        let to = Address::new(node, TunnelCheckCalls::ACTOR);
        (node.clone(), mesh.call::<TunnelCheckCalls>(&to, check.clone(), CALL_TIMEOUT).await)
    });
    choose_peers(join_all(calls).await)
}

/// The joining node's part. `seed` is the address through which it reached the cluster.
///
/// # Errors
/// The cause and the remedy.
pub async fn run(
    settings: &NodeSettings,
    check: &TunnelCheck,
    peers: &[TunnelPeer],
    seed: SocketAddr,
) -> Result<(), String> {
    let (device, ports) = tokio::join!(try_own_device(settings), probe(check, peers, seed));
    device.map_err(|reason| format!("this node cannot: {reason}")).and(ports)
}

impl Protocol for TunnelCheckCalls {
    const ACTOR: &'static str = "encryption/join-check";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = TunnelCheck;
    type Answer = Readiness;

    fn senders(_: &TunnelCheck) -> Senders {
        senders::LINK_PROBES
    }
}

#[async_trait]
impl Handler<Self> for TunnelCheckCalls {
    async fn handle(&self, _: &NodeId, check: TunnelCheck) -> Result<Readiness, Rejection> {
        let settings = self.settings.current();
        if settings.runtime == RuntimeKind::Hollow {
            return Ok(Readiness::NoPodNetwork);
        }
        let permit = self.running.clone().try_acquire_owned().map_err(|_| Rejection::Busy)?;
        let prepare = async {
            encryption_support::check_host(&settings).await?;
            try_own_device(&settings).await?;
            open(settings.network.wireguard.port, check.nonce)
        };
        let port = match prepare.await {
            Ok(port) => port,
            Err(reason) => return Ok(Readiness::Unable(reason)),
        };
        let observed = check.observed.map(|address| SocketAddr::new(address, check.port));
        let node: Vec<_> = check.endpoints.into_iter().take(MAX_TUNNEL_ENDPOINTS).chain(observed).collect();
        spawn_bounded(async move {
            port.respond(&node).await;
            drop(permit);
        });
        Ok(Readiness::Listening(own_endpoints(&settings).await))
    }
}

fn choose_peers(responses: Vec<(NodeId, Result<Readiness, CallError>)>) -> Result<Vec<TunnelPeer>, JoinRefusal> {
    let mut peers = Vec::new();
    let mut refusal = None;
    for (node, response) in responses {
        match response {
            Ok(Readiness::Listening(mut endpoints)) => {
                endpoints.truncate(MAX_TUNNEL_ENDPOINTS);
                peers.push(TunnelPeer { node, endpoints });
            }
            Ok(Readiness::Unable(reason)) => refusal = Some(JoinRefusal::MemberCannotEncrypt { node, reason }),
            Ok(Readiness::NoPodNetwork) => {}
            // An older release cannot reply to probes, but may be the only replica that the node reaches.
            Err(CallError::Refused(Rejection::UnknownActor(_))) => return Ok(Vec::new()),
            Err(_) => refusal = refusal.or(Some(JoinRefusal::Busy)),
        }
    }
    refusal.filter(|_| peers.is_empty()).map_or(Ok(peers), Err)
}

async fn probe(check: &TunnelCheck, peers: &[TunnelPeer], seed: SocketAddr) -> Result<(), String> {
    if peers.is_empty() {
        return Ok(());
    }
    let listed = peers.iter().flat_map(|peer| peer.endpoints.iter().copied());
    // A seed behind NAT does not know the address at which it was reached.
    let mut targets: Vec<_> =
        listed.flat_map(|endpoint| [endpoint, SocketAddr::new(seed.ip(), endpoint.port())]).collect();
    targets.sort_unstable();
    targets.dedup();
    let port = open(check.port, check.nonce).map_err(|reason| format!("this node cannot: {reason}"))?;
    if port.request(&targets).await {
        return Ok(());
    }
    let describe = |peer: &TunnelPeer| {
        let endpoints: Vec<_> = peer.endpoints.iter().map(ToString::to_string).collect();
        format!("{} at {}", peer.node, endpoints.join(" or "))
    };
    Err(format!(
        "WireGuard's UDP port {} of this node gets no response from node {}; allow these UDP ports in the firewalls and \
         security groups of both hosts. For a member behind NAT, forward its port and set network.wireguard_endpoint",
        check.port,
        peers.iter().map(describe).collect::<Vec<_>>().join(", or from node "),
    ))
}

/// Runs in its own task, so that a cancelled request leaves no device behind.
async fn try_own_device(settings: &NodeSettings) -> Result<(), String> {
    let bridge = settings.network.bridge.clone();
    spawn_bounded(async move { try_device(&bridge).await }).await.map_err(|error| error.to_string())?
}

fn open(port: u16, nonce: [u8; 16]) -> Result<PortCheck, String> {
    PortCheck::open(port, nonce)
        .map_err(|error| format!("failed to open a raw socket: {error}; give the node process CAP_NET_RAW"))
}

async fn own_endpoints(settings: &NodeSettings) -> Vec<SocketAddr> {
    let wireguard = &settings.network.wireguard;
    let mut endpoints = Vec::new();
    if let Some(name) = wireguard.endpoint.as_deref()
        && let Ok(Ok(found)) = timeout(RESOLVE_TIMEOUT, lookup_host(name)).await
    {
        endpoints.extend(found.min());
    }
    endpoints.extend(settings.mesh.advertise.iter().map(|address| SocketAddr::new(address.ip(), wireguard.port)));
    endpoints.truncate(MAX_TUNNEL_ENDPOINTS);
    endpoints
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tunnel_check_needs_one_replica_that_listens() {
        let response = |letter| match letter {
            'L' => Ok(Readiness::Listening(Vec::new())),
            'U' => Ok(Readiness::Unable("why".into())),
            'H' => Ok(Readiness::NoPodNetwork),
            'O' => Err(Rejection::UnknownActor(String::new()).into()),
            _ => Err(CallError::Timeout),
        };
        let unable = JoinRefusal::MemberCannotEncrypt { node: NodeId("U".into()), reason: "why".into() };
        for (letters, expected) in [
            ("LUTHL", Ok(2)),
            ("H", Ok(0)),
            ("LO", Ok(0)),
            ("UT", Err(unable.clone())),
            ("TUH", Err(unable)),
            ("TH", Err(JoinRefusal::Busy)),
        ] {
            let responses = letters.chars().map(|letter| (NodeId(letter.to_string().into()), response(letter)));
            assert_eq!(choose_peers(responses.collect()).map(|peers| peers.len()), expected, "{letters}");
        }
    }
}
