//! `ProtectNamespaceLabels`: guards the metadata of a Namespace that decides what its pods may do.
//!
//! A RoleBinding can let a user update their own Namespace, which must not let them lift its restrictions. A restore writes
//! without request admission, so it brings back the labels of the backup.

use async_trait::async_trait;
use serde_json::Value;

use super::cluster_access::ClusterAccess;
use super::plugin::{Admission, Reinvocation};
use super::request::{AdmissionRequest, Operation};
use shoal_kube::json::at;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::cluster::defaults::{self, ClosedDefault};
use shoal_plan::rights::delegation::{DELEGATED, EXEMPT_PODS};
use shoal_plan::write;
use shoal_policy::pod_security::ENFORCE_LABEL;

const LABELS: [&str; 4] =
    [ENFORCE_LABEL, "pod-security.kubernetes.io/enforce-version", DELEGATED, "shoal.dev/allow-link-local"];

/// The admission plugin.
pub struct ProtectNamespaceLabels(pub ClusterAccess);

#[async_trait]
impl Admission for ProtectNamespaceLabels {
    fn name(&self) -> &'static str {
        "ProtectNamespaceLabels"
    }

    /// The subresources `status` and `finalize` can change labels too.
    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.resource.id == id::NAMESPACES && request.operation == Operation::Update
    }

    /// Keeps the labels that Shoal has set if the update omits them, as `kubectl replace` does.
    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        let Some(old) = request.old else { return Ok(()) };
        let of_cluster = ClosedDefault::ALL.map(ClosedDefault::label);
        let of_cluster = of_cluster.into_iter().filter(|_| request.name == defaults::NAMESPACE);
        let labels = of_cluster.chain([DELEGATED]).map(|key| ("labels", key));
        for (section, key) in labels.chain([("annotations", EXEMPT_PODS)]) {
            if let (Some(value), None) = (read(old, section, key), read(object, section, key)) {
                write::set_at(object, &["metadata", section, key], value.clone());
                request.warnings.add(format!("{key} was kept: it cannot be removed, only set to another value"));
            }
        }
        Ok(())
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let Some(old) = request.old.filter(|_| !request.identity.is_controller()) else { return Ok(()) };
        let Some(key) = find_protected_change(old, object) else { return Ok(()) };
        if self.0.manages_namespaces(request.identity).await {
            return Ok(());
        }
        Err(request.forbidden(object, &format!("only a user who may update all namespaces can change {key}")))
    }
}

fn find_protected_change(old: &Value, new: &Value) -> Option<&'static str> {
    let labels = LABELS.into_iter().chain(ClosedDefault::ALL.map(ClosedDefault::label)).map(|key| ("labels", key));
    let mut protected = labels.chain([("annotations", EXEMPT_PODS)]);
    protected.find(|(section, key)| read(old, section, key) != read(new, section, key)).map(|(_, key)| key)
}

fn read<'a>(namespace: &'a Value, section: &str, key: &str) -> Option<&'a Value> {
    at(namespace, "/metadata").get(section)?.get(key)
}
