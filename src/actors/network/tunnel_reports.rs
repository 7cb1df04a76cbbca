//! Serves this node's report of its WireGuard paths over the mesh and as metrics, and requests those of other nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::agent::metrics::NodeMetrics;
use crate::cluster::senders;
use shoal_api::metrics::Metrics;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::{NodeId, SharedSort as _, json_text};
use shoal_plan::Snapshot;
use shoal_plan::cluster::settings::encryption_default;
use shoal_plan::cluster::status::printable;
use shoal_plan::net::tunnels::{TunnelPath, TunnelReport, progress_of};
use shoal_plan::net::wireguard::TunnelStage;

/// How long a node is waited for.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of other nodes that a status request queries. Each reports its paths to all nodes.
const MAX_SURVEYED: usize = 16;
/// Maximum number of peers with series of their own, so that the cluster's series do not grow quadratically.
const MAX_PEER_SERIES: usize = 32;

/// The mesh protocol, its handler and the metrics collector.
#[derive(Debug, Clone)]
struct TunnelReports(watch::Receiver<TunnelReport>);

/// Publishes the report that the returned sender holds.
pub fn serve(mesh: &Mesh, api: &Metrics, node: &NodeMetrics) -> watch::Sender<TunnelReport> {
    let (sender, receiver) = watch::channel(TunnelReport::default());
    let reports = TunnelReports(receiver);
    api.extend(|registry| registry.register_collector(Box::new(reports.clone())));
    node.extend(|registry| registry.register_collector(Box::new(reports.clone())));
    mesh.exports().serve::<TunnelReports>(TunnelReports::ACTOR, Arc::new(reports));
    sender
}

/// Requests the report of `node`, which may be this node.
pub async fn fetch(mesh: &Mesh, node: &str) -> Result<TunnelReport, Status> {
    request(mesh, node, false).await
}

/// This node's report; `None` if encryption is off and has not failed to start.
pub async fn own(mesh: &Mesh) -> Option<TunnelReport> {
    fetch(mesh, &mesh.me().0).await.ok().filter(|report| report.stage != TunnelStage::Off || report.problem.is_some())
}

/// Adds the field `tunnel` to the items of the member list.
pub fn add_to_members(members: &mut Value, report: &TunnelReport) {
    let peers: BTreeMap<_, _> = report.peers.iter().map(|peer| (peer.node.as_str(), peer)).collect();
    let items = members.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten();
    for member in items.filter_map(Value::as_object_mut) {
        let peer = member.get("name").and_then(Value::as_str).and_then(|name| peers.get(name)).map(|peer| json!(peer));
        member.extend(peer.map(|peer| ("tunnel".to_owned(), peer)));
    }
}

/// The nodes that cannot encrypt and the pairs without a path. With encryption off, no other node is queried.
pub async fn faults(mesh: &Mesh, snapshot: &Snapshot, is_enabled: bool) -> Vec<String> {
    let me: &str = &mesh.me().0;
    let nodes = snapshot.nodes();
    let others =
        nodes.all().filter(|(name, node)| node.ready && &***name != me && (is_enabled || node.tunnel.is_some()));
    let mut others: Vec<_> = others.collect();
    // The nodes that delay a switch know its cause.
    others.shared_sort_by_key(|(_, node)| progress_of(node));
    let mut requests = vec![request(mesh, me, true)];
    for (name, _) in others.into_iter().take(MAX_SURVEYED) {
        requests.push(request(mesh, name, true));
    }
    let reports = futures::future::join_all(requests).await;
    let obstacle = if is_enabled { None } else { encryption_default::obstacle(snapshot) };
    let broken = reports.iter().flatten().filter_map(|report| report.warning(nodes));
    obstacle.into_iter().chain(broken).map(|text| printable(&text)).collect()
}

async fn request(mesh: &Mesh, node: &str, only_down: bool) -> Result<TunnelReport, Status> {
    let address = Address::new(&NodeId(node.into()), TunnelReports::ACTOR);
    let text = mesh.call::<TunnelReports>(&address, only_down, TIMEOUT).await.map_err(|error| {
        let message =
            format!("failed to get the paths of node {node}, which may be down or run an older release: {error}");
        Status::new(Reason::ServiceUnavailable, message)
    })?;
    let report: TunnelReport = json_text::read(text.as_bytes()).map_err(|error| Status::internal(error.to_string()))?;
    // A node must not be able to report in the name of another.
    Ok(TunnelReport { node: node.to_owned(), ..report })
}

impl Protocol for TunnelReports {
    const ACTOR: &'static str = "tunnels/reports";
    const VERSION: u16 = 1;
    /// On `Control`, the reports of a large cluster would delay liveness and the controllers.
    const CLASS: Class = Class::Watch;
    /// Whether to list only the peers without a path.
    type Request = bool;
    /// A [`TunnelReport`] in JSON, so that releases can add fields.
    type Answer = String;

    fn senders(_: &bool) -> Senders {
        senders::REPORTS
    }
}

#[async_trait]
impl Handler<Self> for TunnelReports {
    async fn handle(&self, _: &NodeId, only_down: bool) -> Result<String, Rejection> {
        let mut report = self.0.borrow().clone();
        report.peers.retain(|peer| !only_down || peer.lacks_path());
        Ok(json!(report).to_string())
    }
}

impl Collector for TunnelReports {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let report = self.0.borrow().clone();
        let help = "Encryption of pod traffic on this node: 0 off, 1 accepted, 2 preferred, 3 required";
        let stage = encoder.encode_descriptor("shoal_wireguard_stage", help, None, MetricType::Gauge)?;
        ConstGauge::new(report.stage as i64).encode(stage)?;

        let help = "Number of other nodes by the state of the WireGuard path to them";
        let mut family = encoder.encode_descriptor("shoal_wireguard_peers", help, None, MetricType::Gauge)?;
        for path in TunnelPath::ALL {
            let count = ConstGauge::new(report.peers_on(path).count() as i64);
            count.encode(family.encode_family(&[("path", path.name())])?)?;
        }

        let peers = report.urgent_peers(MAX_PEER_SERIES);
        let help = format!("The path to another node. At most {MAX_PEER_SERIES} nodes are listed, direct paths last");
        let mut family = encoder.encode_descriptor("shoal_wireguard_peer_info", &help, None, MetricType::Gauge)?;
        for peer in &peers {
            let relay = peer.relay.as_deref().unwrap_or_default();
            let labels = [("peer", peer.node.as_str()), ("path", peer.path.name()), ("relay", relay)];
            ConstGauge::new(1_i64).encode(family.encode_family(&labels)?)?;
        }

        let name = "shoal_wireguard_peer_last_handshake_timestamp_seconds";
        let help = "Unix time of the last handshake with a listed node or its relay; 0 if there was none";
        let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for peer in &peers {
            let time = ConstGauge::new(peer.last_handshake.unwrap_or(0) as i64);
            time.encode(family.encode_family(&[("peer", peer.node.as_str())])?)?;
        }

        let help = "MTU of the path to a listed node";
        let mut family = encoder.encode_descriptor("shoal_wireguard_peer_mtu_bytes", help, None, MetricType::Gauge)?;
        for peer in &peers {
            ConstGauge::new(i64::from(peer.mtu)).encode(family.encode_family(&[("peer", peer.node.as_str())])?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_plan::net::tunnels::PeerTunnel;

    /// Direct paths to `n0` to `n98`, and none to `n99`.
    fn report() -> TunnelReport {
        let peer = |nth: u32| {
            let path = if nth == 99 { TunnelPath::Down } else { TunnelPath::Direct };
            PeerTunnel { node: format!("n{nth}"), path, ..PeerTunnel::default() }
        };
        TunnelReport { stage: TunnelStage::Require, peers: (0..100).map(peer).collect(), ..TunnelReport::default() }
    }

    #[test]
    fn peer_series_limit_keeps_broken_paths() {
        let metrics = Metrics::new();
        let (_sender, receiver) = watch::channel(report());
        metrics.extend(|registry| registry.register_collector(Box::new(TunnelReports(receiver))));
        let text = metrics.text(&[]);
        assert_eq!(text.matches("_peer_info{").count(), MAX_PEER_SERIES);
        for series in ["_stage 3", r#"_peers{path="direct"} 99"#, r#"_peer_info{peer="n99",path="down",relay=""} 1"#] {
            assert!(text.contains(series), "{series}: {text}");
        }
    }

    #[test]
    fn member_list_gets_the_paths_of_peers() {
        let mut members = json!({ "items": [{ "name": "me" }, { "name": "n99" }] });
        add_to_members(&mut members, &report());
        assert_eq!(members["items"][0], json!({ "name": "me" }));
        assert_eq!(members["items"][1]["tunnel"]["path"], "down");
    }
}
