//! Converts the engine's state to the report that users see, and logs its changes.

use std::collections::BTreeMap;

use shoal_model::{CollectTree as _, Timestamp};
use shoal_plan::net::tunnels::{PeerTunnel, TunnelPath, TunnelReport};
use shoal_plan::net::wireguard::{self, TunnelProblem, TunnelStage, TunnelStatus};

/// Maximum number of changed paths that are logged for one report.
const MAX_LOGGED: usize = 16;

pub(super) fn describe_peer(status: TunnelStatus, mtu: u32) -> PeerTunnel {
    let relay = match status.path {
        wireguard::TunnelPath::Direct => None,
        wireguard::TunnelPath::Relay(node) => Some(node),
    };
    let path = match &status.problem {
        _ if !status.is_encrypted => TunnelPath::Plain,
        _ if status.is_up && relay.is_some() => TunnelPath::Relayed,
        _ if status.is_up => TunnelPath::Direct,
        None | Some(TunnelProblem::SharedAddress { .. }) => TunnelPath::Connecting,
        Some(_) => TunnelPath::Down,
    };
    PeerTunnel {
        node: status.node,
        path,
        relay,
        endpoint: status.endpoint,
        last_handshake: status.last_handshake.map(|time| time.since(Timestamp(0)).as_secs()),
        mtu,
        problem: status.problem.as_ref().map(ToString::to_string),
    }
}

pub(super) fn log_changes(before: &TunnelReport, after: &TunnelReport) {
    if before.stage != after.stage {
        let effect = match after.stage {
            TunnelStage::Off | TunnelStage::Accept => "accepting both encrypted and plain pod traffic",
            TunnelStage::Prefer => "encrypting pod traffic, and also accepting plain text",
            TunnelStage::Require => "encrypting all pod traffic, and dropping plain text",
        };
        tracing::info!(
            stage = after.stage.name(),
            implementation = after.implementation,
            port = after.port,
            "{effect}"
        );
    }
    match &after.problem {
        problem if *problem == before.problem => {}
        Some(error) => tracing::warn!(%error, "failed to set up WireGuard; retrying"),
        None => tracing::info!("WireGuard works again"),
    }
    let mut known: BTreeMap<&str, &PeerTunnel> = before.peers.iter().map(|peer| (&*peer.node, peer)).collect_tree();
    let mut logged = 0;
    for peer in &after.peers {
        let is_same =
            known.remove(peer.node.as_str()).is_some_and(|old| old.path == peer.path && old.relay == peer.relay);
        if is_same || logged == MAX_LOGGED {
            continue;
        }
        logged += 1;
        tracing::info!(
            node = peer.node,
            path = peer.path.name(),
            relay = peer.relay.as_deref(),
            endpoint = peer.endpoint.map(tracing::field::display),
            problem = peer.problem.as_deref(),
            "the WireGuard path to a node changed"
        );
    }
}
