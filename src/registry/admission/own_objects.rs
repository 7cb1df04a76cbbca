//! What the cluster keeps about itself is written by the cluster alone: where its control actors run, whom it believes, who
//! was refused. Deleted or edited by hand, an actor would stand still, or somebody who was removed be let in again.

use async_trait::async_trait;
use serde_json::Value;

use super::plugin::Admission;
use super::request::AdmissionRequest;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::cluster::{placement, restore};

/// The name of the Secret with the token signing keys.
pub const TOKEN_KEYS: &str = "shoal-token-keys";

/// With a node's name, the name of the ConfigMap that bars the node from replicas.
pub const WORKER_ONLY_PREFIX: &str = "shoal-worker-only-";

/// See the module.
pub struct OwnObjects;

/// ConfigMaps of `kube-system` that say who belongs to the cluster; some have numbered pages.
const TRUST: [&str; 6] =
    ["shoal-authorities", "shoal-leaving", "shoal-revoked", "shoal-rotation", "shoal-users", "shoal-users-revoked"];

/// Whether a ConfigMap of `kube-system` says who belongs to the cluster.
fn is_trust(name: &str) -> bool {
    let first = name.trim_end_matches(|letter: char| letter.is_ascii_digit()).trim_end_matches('-');
    TRUST.contains(&name)
        || TRUST.contains(&first)
        || name == shoal_plan::aggregation::FRONT_PROXY_CA
        || name.starts_with(WORKER_ONLY_PREFIX)
}

#[async_trait]
impl Admission for OwnObjects {
    fn name(&self) -> &'static str {
        "OwnObjects"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.namespace == placement::NAMESPACE
            && matches!(request.resource.id, id::SECRETS | id::CONFIG_MAPS | id::LEASES)
            && !request.identity.is_controller()
    }

    /// Runs in the validation phase, because a generated name can match a protected one.
    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let resource = request.resource.id;
        let name = request.name;
        let places =
            |one: &Value| one.pointer("/metadata/labels").is_some_and(|all| all.get(placement::LABEL).is_some());
        if resource == id::SECRETS && name == TOKEN_KEYS {
            let why = "this Secret holds the ServiceAccount token signing keys and is managed by the cluster";
            return Err(Status::forbidden(resource.group, resource.plural, name, why));
        }
        if resource == id::CONFIG_MAPS && name == restore::MARK_NAME {
            let why = "it marks a restore in progress; run `shoal restore FILE` again, or `shoal restore --abandon`";
            return Err(Status::forbidden(resource.group, resource.plural, name, why));
        }
        if resource == id::CONFIG_MAPS && name == super::bypass::NAME {
            let why = "this object is managed by the cluster; use `shoal admission bypass`";
            return Err(Status::forbidden(resource.group, resource.plural, name, why));
        }
        let placement = resource == id::LEASES && (places(object) || request.old.is_some_and(places));
        if placement || (resource == id::CONFIG_MAPS && is_trust(name)) {
            let why =
                "this object is managed by the cluster; use `shoal authority`, `control`, `leave`, `token` or `user`";
            return Err(Status::forbidden(resource.group, resource.plural, name, why));
        }
        Ok(())
    }
}
