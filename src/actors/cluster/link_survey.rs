//! Asks the replicas which nodes they reach without a relay, for the choice of voters and for `shoal status`.
//!
//! Workers are never asked, so they cannot influence either.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::senders;
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_plan::cluster::quorum::links::{self, LinkReport, LinkTable, OnlyLink};
use shoal_plan::cluster::quorum::{self, Replica};
use shoal_store::{Store, level};

/// The interval of surveys while all links are settled.
pub const SURVEY_EVERY: Duration = Duration::from_secs(5);
/// The interval while a link is new.
const RETRY_EVERY: Duration = Duration::from_millis(200);
/// The timeout of a probe, which may have to dial.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a report without probes.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of peers in a report.
const MAX_PEERS: usize = 64;

/// Requests the state of the connections to `peers`. An empty request serves as a probe.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct LinkRequest {
    peers: Vec<String>,
    /// Whether to call each peer first.
    probe: bool,
}

/// The mesh protocol, and its handler.
struct LinkReports(Mesh);

impl Protocol for LinkReports {
    const ACTOR: &'static str = "links/reports";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = LinkRequest;
    /// See [`LinkReport::Peers`].
    type Answer = Vec<Option<bool>>;

    fn senders(request: &LinkRequest) -> Senders {
        if request.probe { senders::LINK_PROBES } else { senders::REPORTS }
    }
}

#[async_trait]
impl Handler<Self> for LinkReports {
    async fn handle(&self, _: &NodeId, request: LinkRequest) -> Result<Vec<Option<bool>>, Rejection> {
        let mut checks = Vec::new();
        for peer in request.peers.iter().take(MAX_PEERS) {
            checks.push(self.is_direct(peer, request.probe));
        }
        Ok(join_all(checks).await)
    }
}

impl LinkReports {
    async fn is_direct(&self, peer: &str, probe: bool) -> Option<bool> {
        let is_direct = || self.0.links().is_relayed(&NodeId(peer.into())).map(|is_relayed| !is_relayed);
        if !probe {
            return is_direct();
        }
        let response = request_report(&self.0, peer, LinkRequest::default(), PROBE_TIMEOUT).await;
        // A connection that predates this node's role works but is not listed. The other end reports its path.
        (response != LinkReport::Missing).then(|| is_direct().unwrap_or(true))
    }
}

/// Lets other nodes request this node's report.
pub fn serve(mesh: &Mesh) {
    mesh.exports().serve::<LinkReports>(LinkReports::ACTOR, Arc::new(LinkReports(mesh.clone())));
}

async fn request_report(mesh: &Mesh, node: &str, request: LinkRequest, timeout: Duration) -> LinkReport {
    let node = NodeId(node.into());
    let is_reachable = mesh.view().borrow().reaches(&node);
    if !is_reachable {
        return LinkReport::Missing;
    }
    match mesh.call::<LinkReports>(&Address::new(&node, LinkReports::ACTOR), request, timeout).await {
        Ok(peers) => LinkReport::Peers(peers),
        Err(CallError::Refused(Rejection::UnknownActor(_))) => LinkReport::Unsupported,
        Err(_) => LinkReport::Missing,
    }
}

async fn collect(mesh: &Mesh, nodes: &[String], request: &LinkRequest) -> Vec<LinkReport> {
    let timeout = if request.probe { PROBE_TIMEOUT + REPORT_TIMEOUT } else { REPORT_TIMEOUT };
    let mut requests = Vec::new();
    for node in nodes {
        requests.push(request_report(mesh, node, request.clone(), timeout));
    }
    join_all(requests).await
}

fn names(replicas: &[Replica]) -> Vec<String> {
    replicas.iter().map(|replica| replica.node.clone()).collect()
}

/// The Raft IDs of the replicas that reach `worker` directly.
pub async fn direct_peers(mesh: &Mesh, replicas: &[Replica], worker: &str) -> Vec<u64> {
    let reports = collect(mesh, &names(replicas), &LinkRequest { peers: vec![worker.to_owned()], probe: true }).await;
    let direct = replicas.iter().zip(reports).filter(|(_, report)| report.is_direct(0) == Some(true));
    direct.map(|(replica, _)| replica.id).collect()
}

/// The nodes that are the only link between two replicas. Needs no quorum.
pub async fn only_links(mesh: &Mesh, store: &Store) -> Vec<OnlyLink> {
    let replicas: Vec<String> = store.members().into_iter().map(|replica| replica.node).collect();
    let view = mesh.view().borrow().clone();
    let mut peers = replicas.clone();
    peers
        .extend(view.reachable().map(|one| one.node.to_string()).filter(|one| !replicas.contains(one)).take(MAX_PEERS));
    peers.truncate(MAX_PEERS);
    let request = LinkRequest { peers, probe: false };
    links::only_links(&request.peers, &collect(mesh, &replicas, &request).await)
}

/// The leader's measurements. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct LinkSurvey(Arc<Mutex<(LinkTable, Option<Instant>)>>);

impl LinkSurvey {
    /// The links of one replica.
    pub fn links_of(&self, id: u64) -> std::collections::BTreeMap<u64, links::PeerLink> {
        self.0.lock().0.of(id)
    }

    /// Surveys the replicas if that is due, and returns whether it was.
    pub async fn refresh(&self, mesh: &Mesh, replicas: &[Replica], feature_level: u32) -> bool {
        let last = self.0.lock().1;
        let interval = if quorum::has_new_links(replicas) { RETRY_EVERY } else { SURVEY_EVERY };
        if replicas.len() < 3 || last.is_some_and(|last| last.elapsed() < interval) {
            return false;
        }
        let request = LinkRequest { peers: names(replicas), probe: true };
        let mut reports = collect(mesh, &request.peers, &request).await;
        for report in &mut reports {
            // At this level every replica has the handler, so the node is still starting.
            if *report == LinkReport::Unsupported && feature_level >= level::RETURNING_NODES {
                *report = LinkReport::Missing;
            }
        }
        let ids: Vec<u64> = replicas.iter().map(|replica| replica.id).collect();
        // A stall of the leader is no evidence about the links.
        let elapsed = last.map_or(Duration::ZERO, |last| last.elapsed().min(2 * SURVEY_EVERY));
        let mut state = self.0.lock();
        state.0.record(&ids, &reports, elapsed);
        state.1 = Some(Instant::now());
        true
    }
}
