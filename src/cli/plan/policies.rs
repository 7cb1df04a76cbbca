//! Lists the existing objects that the admission policies and Pod Security labels of the manifests would refuse.
//!
//! Everything is read through the API with the user's own permissions, and evaluated here by the server's code.
//!
//! - `cluster` reads the cluster as it would be after the manifests are applied.
//! - `admission` evaluates policies, with `host` as the source of `request` and `authorizer`.
//! - `pod_security` evaluates namespace labels.
//! - `report` formats the result.

mod admission;
mod cluster;
mod host;
mod pod_security;
mod report;
#[cfg(test)]
mod tests;

use serde_json::Value;

use self::cluster::PlannedCluster;
use crate::client::Session;
use crate::client::resources::Resource;
use crate::failure::Failure;

/// Adds one report for each binding and each labelled Namespace. `planned` are the objects of the manifests.
pub async fn preview(
    session: &Session,
    served: &[Resource],
    planned: &[Value],
    reports: &mut Vec<String>,
) -> Result<(), Failure> {
    let mut cluster = PlannedCluster::new(session, served, planned);
    admission::preview(&mut cluster, reports).await?;
    pod_security::preview(&cluster, reports).await
}
