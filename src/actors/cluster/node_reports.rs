//! Fetches state that only another node's memory holds: its supervised tasks, its view of the replicas, and its change log.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use serde_json::{Value, json};

use super::quorum::{self, Quorum};
use super::senders;
use shoal_api::handlers::cluster_admin::changes::PeerChangeLogs;
use shoal_api::handlers::health::tasks;
use shoal_kube::status::{Reason, Status};
use shoal_mesh::address::{Address, CallError, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_registry::Registry;
use shoal_registry::change_log::{ChangeQuery, ChangeReport};

/// How long a node is waited for.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The mesh protocol for a node's tasks and replicas, and its handler. Workers serve it too.
struct NodeReports(Arc<Registry>);

impl Protocol for NodeReports {
    const ACTOR: &'static str = "node/reports";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = ();
    /// JSON, so that releases can add fields.
    type Answer = String;

    fn senders((): &()) -> Senders {
        senders::NODE_REPORTS
    }
}

#[async_trait]
impl Handler<Self> for NodeReports {
    async fn handle(&self, _: &NodeId, (): ()) -> Result<String, Rejection> {
        let replicas: Vec<_> = self.0.store().members().iter().map(quorum::replica).collect();
        Ok(json!({ "tasks": tasks::summaries(&self.0.world().tasks), "replicas": replicas }).to_string())
    }
}

/// The mesh protocol for a replica's change log, and its handler.
struct ChangeReports(Arc<Registry>);

impl Protocol for ChangeReports {
    const ACTOR: &'static str = "changes/reports";
    const VERSION: u16 = 1;
    /// On `Control`, reports would delay liveness and the controllers. A frame of `Bulk` is too small for a report.
    const CLASS: Class = Class::Watch;
    type Request = ChangeQuery;
    /// A [`ChangeReport`] in JSON, so that releases can add fields.
    type Answer = String;

    fn senders(_: &ChangeQuery) -> Senders {
        senders::NODE_REPORTS
    }
}

#[async_trait]
impl Handler<Self> for ChangeReports {
    async fn handle(&self, _: &NodeId, query: ChangeQuery) -> Result<String, Rejection> {
        Ok(json!(self.0.change_log().report(&query)).to_string())
    }
}

#[async_trait]
impl PeerChangeLogs for Quorum {
    async fn query(&self, query: &ChangeQuery) -> Vec<(String, Option<ChangeReport>)> {
        // A standby may have been a voter, so it is asked too.
        let others = self.store.members().into_iter().filter(|replica| replica.node != *self.mesh.me().0);
        let requests = others.map(|replica| async move {
            let address = Address::new(&NodeId(replica.node.as_str().into()), ChangeReports::ACTOR);
            let report = self.mesh.call::<ChangeReports>(&address, query.clone(), TIMEOUT).await;
            (replica.node, report.ok().and_then(|report| serde_json::from_str(&report).ok()))
        });
        futures::future::join_all(requests.collect::<Vec<_>>()).await
    }
}

/// Lets the voters request this node's reports.
pub fn serve(mesh: &Mesh, registry: &Arc<Registry>) {
    mesh.exports().serve::<NodeReports>(NodeReports::ACTOR, Arc::new(NodeReports(registry.clone())));
    mesh.exports().serve::<ChangeReports>(ChangeReports::ACTOR, Arc::new(ChangeReports(registry.clone())));
}

/// Requests the report of `node`.
pub async fn fetch(mesh: &Mesh, node: &str) -> Result<Value, Status> {
    let id = NodeId(node.into());
    let view = mesh.view().borrow().clone();
    if !view.is_bounded && !view.members.contains_key(&id) {
        return Err(Status::not_found("", "members", node));
    }
    let failed = |error: CallError| {
        let message =
            format!("failed to get the report of node {node}, which may be down or run an older release: {error}");
        Status::new(Reason::ServiceUnavailable, message)
    };
    let report = mesh.call::<NodeReports>(&Address::new(&id, NodeReports::ACTOR), (), TIMEOUT).await.map_err(failed)?;
    serde_json::from_str(&report).map_err(|error| Status::internal(error.to_string()))
}
