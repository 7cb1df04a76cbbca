//! Only cluster administrators may write the ConfigMap of the cluster settings: it names the OIDC issuers, for example.

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;

use super::{Admission, Attempt, Matcher};
use crate::authz::is_administrator;
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::cluster::settings::{NAME, NAMESPACE};
use shoal_plan::rights::{Access, Rights};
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

    fn matcher(&self) -> Matcher {
        Matcher { resources: &[id::CONFIG_MAPS], ..Matcher::ALL }
    }

    async fn admit(&self, attempt: &Attempt<'_>, object: &mut Value) -> Result<(), Status> {
        let identity = attempt.identity;
        let is_settings = attempt.namespace == NAMESPACE && text(object, "/metadata/name") == NAME;
        if !is_settings || identity.is_controller() || is_administrator(identity) {
            return Ok(());
        }
        // Only a rule like that of the ClusterRole `cluster-admin`, bound in the whole cluster, matches these wildcards.
        let everything =
            Access::Object { verb: "*", group: "*", resource: "*", subresource: "", namespace: "", name: "" };
        if self.objects.snapshot().projection::<Rights>().allow(&identity.user, identity.each_group(), everything) {
            return Ok(());
        }
        let reason = "only cluster administrators may change the cluster settings";
        Err(Status::forbidden("", id::CONFIG_MAPS.plural, NAME, reason))
    }
}
