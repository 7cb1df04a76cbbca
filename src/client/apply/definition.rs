//! Waits until the API server serves the kind of a CustomResourceDefinition that was just applied.

use std::time::Duration;

use serde_json::Value;

use crate::client::Session;
use crate::client::manifest::Manifest;
use crate::client::resources::{self, Resource};
use crate::failure::Failure;
use shoal_document::pointer::{list, text};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the API's resources once they include the kind of `object`, which `definition` defines.
pub async fn until_served(
    session: &Session,
    definition: &Manifest,
    object: &Value,
    timeout: Duration,
) -> Result<Vec<Resource>, Failure> {
    let name = text(&definition.object, "/metadata/name");
    let path = format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{}", crate::client::escape(name));
    let started = tokio::time::Instant::now();
    loop {
        let served = resources::discover_all_versions(session).await?;
        if resources::of_object(&served, object).is_some() {
            return Ok(served);
        }
        let live = session.find(&path).await?.unwrap_or_default();
        let is_conflict =
            |condition: &&Value| text(condition, "/type") == "NamesAccepted" && text(condition, "/status") == "False";
        if let Some(conflict) = list(&live, "/status/conditions").iter().find(is_conflict) {
            let cause = text(conflict, "/message");
            return Err(Failure::new(format!("CustomResourceDefinition {name} is not established: {cause}")));
        }
        if started.elapsed() > timeout {
            let seconds = timeout.as_secs();
            return Err(Failure::new(format!("CustomResourceDefinition {name} is not established after {seconds} s")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
