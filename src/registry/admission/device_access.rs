//! Allows `adminAccess` to devices only in a namespace that is labeled for it.
//!
//! Kubernetes checks this in the strategies of ResourceClaim and ResourceClaimTemplate (`pkg/registry/resource/utils.go`), so the
//! response is 422. Objects that already have the access are not checked again.

use async_trait::async_trait;
use serde_json::Value;

use super::plugin::Admission;
use super::request::{AdmissionRequest, Operation};
use crate::errors::parse;
use shoal_kube::json::{at, is_true, list};
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Status};
use shoal_model::{ObjectKey, ResourceId};

const CLAIMS: ResourceId = id::RESOURCE_CLAIMS;
const TEMPLATES: ResourceId = id::RESOURCE_CLAIM_TEMPLATES;
const LABEL: &str = "resource.kubernetes.io/admin-access";

/// The admission plugin.
pub struct DeviceAdminAccess;

#[async_trait]
impl Admission for DeviceAdminAccess {
    fn name(&self) -> &'static str {
        "DeviceAdminAccess"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        let updates_status = request.subresource == Some("status") && request.resource.id == CLAIMS;
        updates_status || request.creates(CLAIMS) || request.creates(TEMPLATES)
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let field = if request.operation == Operation::Create {
            requested(if request.resource.id == TEMPLATES { at(object, "/spec") } else { object })
        } else {
            allocated(object).filter(|_| request.old.and_then(allocated).is_none())
        };
        let Some(field) = field else { return Ok(()) };
        let record = request.store.get(&ObjectKey::new(id::NAMESPACES, "", request.namespace));
        let namespace = record.map(|record| parse(&record.value)).transpose()?.unwrap_or_default();
        if at(&namespace, "/metadata/labels").get(LABEL).is_some_and(|value| value == "true") {
            return Ok(());
        }
        let detail = format!("admin access to devices requires the `{LABEL}: true` label on the containing namespace");
        Err(Status::invalid(CLAIMS.group, request.resource.kind, request.name, vec![Cause::forbidden(field, &detail)]))
    }
}

/// The path of the first request for admin access. Kubernetes omits `exactly` from it.
fn requested(claim: &Value) -> Option<String> {
    let index = list(claim, "/spec/devices/requests").iter().position(|one| is_true(one, "/exactly/adminAccess"))?;
    Some(format!("spec.devices.requests[{index}].adminAccess"))
}

/// The path of the first device that is allocated with admin access.
fn allocated(claim: &Value) -> Option<String> {
    let index =
        list(claim, "/status/allocation/devices/results").iter().position(|one| is_true(one, "/adminAccess"))?;
    Some(format!("status.allocation.devices.results[{index}].adminAccess"))
}
