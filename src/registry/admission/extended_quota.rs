//! What a new ResourceClaim takes of quotas on extended resources.

use serde_json::Value;

use super::guard::PendingCommit;
use super::lookup::each_readable;
use super::request::Operation;
use crate::errors::parse;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::ObjectKey;
use shoal_plan::pod::compute::Quantities;
use shoal_plan::quota::extended;

/// Empty for every other write. `limited` has the names that the quotas of the namespace limit.
pub(super) fn charge<'a>(
    commit: &PendingCommit<'_>,
    object: &Value,
    mut limited: impl Iterator<Item = &'a String>,
) -> Result<Quantities, Status> {
    let is_new_claim = commit.operation == Operation::Create && commit.resource.id == id::RESOURCE_CLAIMS;
    if !is_new_claim || !limited.any(|name| extended::is_limit(name)) {
        return Ok(Quantities::new());
    }
    let pod = extended::generated_for(object);
    let is_first = pod.is_some()
        && each_readable(commit.store, id::RESOURCE_CLAIMS, Some(commit.namespace))?
            .all(|(_, other)| extended::generated_for(&other) != pod);
    let get = |key: &ObjectKey| parse(&commit.store.get(key)?.value).ok();
    Ok(extended::usage(object, is_first, &get))
}
