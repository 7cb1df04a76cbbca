//! The WireGuard lines of `shoal doctor`: the implementation, and the path to each other node.

use std::time::Duration;

use super::finding::Finding;
use crate::control::{self, LocalRequest};
use crate::failure::Failure;
use shoal_actors::settings::NodeSettings;
use shoal_client::client;
use shoal_model::Timestamp;
use shoal_plan::cluster::status::StatusReport;
use shoal_plan::net::tunnels::TunnelPath;
use shoal_plan::net::wireguard::TunnelStage;
use shoal_runtime::network::wireguard::{Implementation, check_support};

/// A node responds within a few seconds, also without a quorum.
const STATUS_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of paths that get a line.
const MAX_PATHS: usize = 16;
const WIREGUARD: &str = "WireGuard";
const TUNNEL: &str = "tunnel";

/// The status of the running node. The pod network test reports a node that does not respond.
pub fn request_status(settings: &NodeSettings) -> Option<StatusReport> {
    let status = client::run(async {
        let response = control::ask_if_supported::<StatusReport>(&settings.run, &LocalRequest::Report);
        tokio::time::timeout(STATUS_TIMEOUT, response).await.unwrap_or(Ok(None))
    });
    status.ok().flatten()
}

/// Whether this host could encrypt. Only if `is_joining` is a lack of WireGuard a failure.
pub fn readiness(settings: &NodeSettings, is_joining: bool) -> (&'static str, Finding) {
    let network = &settings.network;
    let support =
        client::run(async { check_support(&network.bridge, network.wireguard.port).await.map_err(Failure::new) });
    (WIREGUARD, evaluate_support(support, network.wireguard.is_enabled, is_joining))
}

fn evaluate_support(support: Result<Implementation, Failure>, is_enabled: bool, is_joining: bool) -> Finding {
    match support {
        Ok(implementation) => Finding::Good(format!("available: {implementation}")),
        Err(failure) if is_enabled && is_joining => Finding::Missing(failure.message().to_owned()),
        Err(failure) if is_enabled => Finding::Limited(format!("needed for a second node: {}", failure.message())),
        Err(failure) => Finding::Skipped(format!("needed only with network.encryption: {}", failure.message())),
    }
}

/// The lines for a running node; `None` if encryption is off.
pub fn paths(status: &StatusReport, now: Timestamp) -> Option<Vec<(&'static str, Finding)>> {
    let report = status.tunnels.as_ref()?;
    let device = format!("{}, UDP port {}, MTU {}", report.implementation, report.port, report.mtu);
    let device = match &report.problem {
        Some(problem) => Finding::Failed(problem.clone()),
        None if report.stage == TunnelStage::Require => Finding::Good(device),
        None => Finding::Limited(format!("{device}; plain text is still accepted, see `shoal status`")),
    };
    let mut lines = vec![(WIREGUARD, device)];
    for peer in report.urgent_peers(MAX_PATHS) {
        let text = format!("node {}: {}", peer.node, report.describe(peer, now));
        let is_ready = status.nodes.iter().any(|node| node.name == peer.node && node.ready);
        let finding = match peer.path {
            TunnelPath::Direct | TunnelPath::Relayed if peer.problem.is_none() => Finding::Good(text),
            TunnelPath::Down if is_ready => Finding::Failed(text),
            TunnelPath::Down => Finding::Skipped(format!("node {} is not Ready", peer.node)),
            _ => Finding::Limited(text),
        };
        lines.push((TUNNEL, finding));
    }
    if report.peers.len() > MAX_PATHS {
        let text = format!("`shoal members --paths --node {}` lists all {} paths", report.node, report.peers.len());
        lines.push((TUNNEL, Finding::Skipped(text)));
    }
    Some(lines)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn missing_wireguard_fails_only_for_an_encrypted_join() {
        assert!(matches!(evaluate_support(Err(Failure::new("none")), true, true), Finding::Missing(_)));
        assert!(matches!(evaluate_support(Err(Failure::new("none")), true, false), Finding::Limited(_)));
        assert!(matches!(evaluate_support(Err(Failure::new("none")), false, true), Finding::Skipped(_)));
    }

    #[test]
    fn broken_path_fails_only_for_a_ready_node() {
        let peers = json!([
            { "node": "b", "path": "direct" }, { "node": "c", "path": "down" }, { "node": "d", "path": "down" },
        ]);
        let tunnels = json!({ "stage": "require", "peers": peers });
        let status = json!({ "nodes": [{ "name": "c", "ready": true }], "tunnels": tunnels });
        let lines = paths(&serde_json::from_value(status).unwrap(), Timestamp(0)).unwrap();
        let findings: Vec<Finding> = lines.into_iter().map(|(_, finding)| finding).collect();
        assert!(matches!(findings[..], [Finding::Good(_), Finding::Failed(_), Finding::Skipped(_), Finding::Good(_)]));
    }
}
