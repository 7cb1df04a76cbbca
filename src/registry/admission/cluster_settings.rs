//! Only cluster administrators may write the ConfigMap of the cluster settings: it names the OIDC issuers, for example.

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;

use super::plugin::Admission;
use super::request::AdmissionRequest;
use crate::authz::is_administrator;
use crate::identity::Identity;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::cluster::automatic_backups;
use shoal_plan::cluster::settings::{NAME, NAMESPACE};
use shoal_plan::net::boundary::ROUTED_FROM;
use shoal_plan::rights::{Access, Rights};
use shoal_store::level;
use shoal_view::ObjectCache;

/// The admission plugin.
pub struct ProtectSettings {
    /// The roles and bindings.
    pub objects: Arc<ObjectCache>,
}

#[async_trait]
impl Admission for ProtectSettings {
    fn name(&self) -> &'static str {
        "ProtectSettings"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.resource.id == id::CONFIG_MAPS && request.namespace == NAMESPACE && request.name == NAME
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let identity = request.identity;
        if identity.is_controller() || is_cluster_admin(&self.objects, identity) {
            return check_level(request, object);
        }
        let reason = "only cluster administrators may change the cluster settings";
        Err(Status::forbidden("", id::CONFIG_MAPS.plural, NAME, reason))
    }
}

/// Older nodes do not know these settings. A new cluster has level 0 until its first node has started.
fn check_level(request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
    let needed = level::CLOSED_DEFAULTS;
    for key in
        [ROUTED_FROM, automatic_backups::SETTING].into_iter().filter(|_| (1..needed).contains(&request.store.level()))
    {
        let value = |config_map: &Value| config_map.get("data")?.get(key).cloned();
        if value(object).is_some() && value(object) != request.old.and_then(value) {
            let reason = format!("{key} needs feature level {needed}; upgrade all nodes and finalize the upgrade");
            return Err(Status::forbidden("", id::CONFIG_MAPS.plural, NAME, &reason));
        }
    }
    Ok(())
}

/// Whether `identity` is in `system:masters` or has the permissions of `cluster-admin`.
pub(super) fn is_cluster_admin(objects: &ObjectCache, identity: &Identity) -> bool {
    // Only a rule like that of the ClusterRole `cluster-admin`, bound in the whole cluster, matches these wildcards.
    let everything = Access::Object { verb: "*", group: "*", resource: "*", subresource: "", namespace: "", name: "" };
    is_administrator(identity)
        || objects.snapshot().projection::<Rights>().allow(&identity.user, identity.each_group(), everything)
}
