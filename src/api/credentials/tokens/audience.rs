//! Limits a node to the token audiences that its pod uses, as Kubernetes' `NodeRestriction` does.
//!
//! This is part of the issuer and not of admission, because a node's agent requests its tokens without admission.

use serde_json::Value;

use super::authenticate::ServiceAccountTokens;
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_registry::authz::{ALL_FIELDS, Authorizer, Decision, Named, RequestAttributes};
use shoal_registry::identity::Identity;

/// Grants a further audience. The rule's resource is the audience, and its resource name the ServiceAccount.
const VERB: &str = "request-serviceaccounts-token-audience";

impl ServiceAccountTokens {
    /// Checks the `TokenRequest` of `node` for the ServiceAccount `name`. The caller has checked the bound pod.
    pub(super) async fn check_node_audience(
        &self,
        node: &Identity,
        authorizer: &dyn Authorizer,
        (namespace, name): (&str, &str),
        request: &Value,
    ) -> Result<(), Status> {
        let forbidden = |reason: &str| Status::forbidden("", "serviceaccounts", name, reason);
        let audience = match list(request, "/spec/audiences") {
            [] => "",
            [audience] => audience.as_str().unwrap_or_default(),
            _ => return Err(forbidden("node may only request 0 or 1 audiences")),
        };
        let reference = at(request, "/spec/boundObjectRef");
        let pod = self.object(id::PODS, namespace, text(reference, "/name")).await?;
        let pod = pod.filter(|pod| text(pod, "/metadata/uid") == text(reference, "/uid"));
        let pod = pod.ok_or_else(|| forbidden("node requested token with a pod binding without the pod's uid"))?;
        if self.uses_audience(&pod, audience).await? {
            return Ok(());
        }
        let object = Named { group: "", plural: audience, subresource: "", namespace, name, fields: &ALL_FIELDS };
        let action = RequestAttributes { identity: node, verb: VERB, path: "", object: Some(object) };
        match self.registry.authorization_webhook().decide(authorizer.decide(&action), &action, "v1").await {
            Decision::Allow(_) => Ok(()),
            _ => {
                Err(forbidden(&format!("{} is not authorized to request tokens for audience {audience:?}", node.user)))
            }
        }
    }

    /// Whether a projected volume of `pod`, or the CSI driver of one of its volumes, needs a token for `audience`.
    async fn uses_audience(&self, pod: &Value, audience: &str) -> Result<bool, Status> {
        let is_for_audience = |token: &Value| text(token, "/audience") == audience;
        let volumes = list(pod, "/spec/volumes");
        let sources = volumes.iter().flat_map(|volume| list(volume, "/projected/sources"));
        if sources.filter_map(|source| source.get("serviceAccountToken")).any(is_for_audience) {
            return Ok(true);
        }
        for volume in volumes {
            let driver = self.csi_driver(pod, volume).await?;
            if driver.is_some_and(|driver| list(&driver, "/spec/tokenRequests").iter().any(is_for_audience)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The CSIDriver of a volume of `pod`, if it has one.
    async fn csi_driver(&self, pod: &Value, volume: &Value) -> Result<Option<Value>, Status> {
        if let Some(source) = volume.get("csi") {
            return self.object(id::CSI_DRIVERS, "", text(source, "/driver")).await;
        }
        let claim = match volume.get("ephemeral") {
            Some(_) => format!("{}-{}", text(pod, "/metadata/name"), text(volume, "/name")),
            None => text(volume, "/persistentVolumeClaim/claimName").to_owned(),
        };
        let claim = self.object(id::PERSISTENT_VOLUME_CLAIMS, text(pod, "/metadata/namespace"), &claim).await?;
        let Some(claim) = claim else { return Ok(None) };
        let bound = self.object(id::PERSISTENT_VOLUMES, "", text(&claim, "/spec/volumeName")).await?;
        let Some(bound) = bound else { return Ok(None) };
        self.object(id::CSI_DRIVERS, "", text(&bound, "/spec/csi/driver")).await
    }
}
