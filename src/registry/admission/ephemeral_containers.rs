//! `EphemeralContainers`: rejects an ephemeral container whose pod has lost its ServiceAccount, as Kubernetes'
//! `ServiceAccount` plugin does, or whose node cannot run it.

use async_trait::async_trait;
use serde_json::Value;

use super::plugin::Admission;
use super::request::{AdmissionRequest, Operation};
use crate::errors::parse;
use shoal_kube::json::{list, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::ObjectKey;
use shoal_plan::pod::resize::POD_LEVEL_FEATURE;

/// The admission plugin.
pub struct EphemeralContainers;

#[async_trait]
impl Admission for EphemeralContainers {
    fn name(&self) -> &'static str {
        "EphemeralContainers"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.subresource == Some("ephemeralcontainers")
            && request.resource.id == id::PODS
            && request.operation == Operation::Update
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, pod: &Value) -> Result<(), Status> {
        if request.old.is_some_and(|old| old.get("spec") == pod.get("spec")) {
            return Ok(());
        }
        let (namespace, account) = (request.namespace, text(pod, "/spec/serviceAccountName"));
        if !account.is_empty() && request.store.get(&ObjectKey::new(id::SERVICE_ACCOUNTS, namespace, account)).is_none()
        {
            let reason =
                format!("error looking up service account {namespace}/{account}: serviceaccount {account:?} not found");
            return Err(request.forbidden(pod, &reason));
        }
        let name = text(pod, "/spec/nodeName");
        let Some(record) = request.store.get(&ObjectKey::new(id::NODES, "", name)) else { return Ok(()) };
        // Both features came in one version. An earlier node ignores the container, which would start at its upgrade.
        let node = parse(&record.value)?;
        if !list(&node, "/status/declaredFeatures").iter().any(|feature| feature == POD_LEVEL_FEATURE) {
            let reason = format!("node {name:?} does not support ephemeral containers; upgrade it first");
            return Err(request.forbidden(pod, &reason));
        }
        Ok(())
    }
}
