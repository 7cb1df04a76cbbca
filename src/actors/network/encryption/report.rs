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
    // Only a relayed path is shown with its relay, whose address would otherwise appear to be the peer's.
    let shows_hop = relay.is_none() || path == TunnelPath::Relayed;
    PeerTunnel {
        node: status.node,
        path,
        relay,
        endpoint: status.endpoint.filter(|_| shows_hop),
        last_handshake: status.last_handshake.filter(|_| shows_hop).map(|time| time.since(Timestamp(0)).as_secs()),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_path_omits_the_endpoint_and_handshake_of_its_relay() {
        for is_up in [false, true] {
            let status = TunnelStatus {
                path: wireguard::TunnelPath::Relay("voter".into()),
                is_up,
                is_encrypted: true,
                endpoint: "192.0.2.1:7".parse().ok(),
                last_handshake: Some(Timestamp(1)),
                ..TunnelStatus::default()
            };
            let peer = describe_peer(status, 1420);
            assert_eq!((peer.endpoint.is_some(), peer.last_handshake.is_some()), (is_up, is_up));
        }
    }
}
