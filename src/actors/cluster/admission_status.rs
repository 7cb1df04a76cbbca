//! Collects the failing webhooks of all voters for `shoal status`. Only voters run writes, and each remembers its own calls.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

use super::senders;
use shoal_mesh::address::{Address, Class, Rejection};
use shoal_mesh::handle::Mesh;
use shoal_mesh::router::{Handler, Protocol};
use shoal_mesh::sender::Senders;
use shoal_model::NodeId;
use shoal_plan::cluster::status::admission::AdmissionStatus;
use shoal_registry::Registry;

/// How long a voter is waited for.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The mesh protocol, and its handler.
pub struct AdmissionReports(pub Arc<Registry>);

impl Protocol for AdmissionReports {
    const ACTOR: &'static str = "admission/reports";
    const VERSION: u16 = 1;
    const CLASS: Class = Class::Control;
    type Request = ();
    /// An [`AdmissionStatus`] in JSON, so that releases can add fields.
    type Answer = String;

    fn senders((): &()) -> Senders {
        senders::REPORTS
    }
}

#[async_trait]
impl Handler<Self> for AdmissionReports {
    async fn handle(&self, _: &NodeId, (): ()) -> Result<String, Rejection> {
        Ok(serde_json::json!(self.0.admission_status()).to_string())
    }
}

/// Merges the reports of `voters`. A voter that is down or runs an earlier release contributes nothing.
pub async fn collect(mesh: &Mesh, voters: Vec<String>) -> AdmissionStatus {
    let requests = voters.iter().map(|voter| async move {
        let address = Address::new(&NodeId(voter.as_str().into()), AdmissionReports::ACTOR);
        let report = mesh.call::<AdmissionReports>(&address, (), TIMEOUT).await.ok()?;
        serde_json::from_str::<AdmissionStatus>(&report).ok()
    });
    let reports = futures::future::join_all(requests.collect::<Vec<_>>()).await;
    let mut merged = AdmissionStatus::default();
    for (voter, report) in voters.iter().zip(reports) {
        merged.merge(voter, report.unwrap_or_default());
    }
    merged
}
