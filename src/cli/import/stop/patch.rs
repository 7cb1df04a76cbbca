//! Patches an object of the source with optimistic concurrency.

use std::time::Duration;

use http::Method;
use serde_json::Value;

use crate::client::{JSON, Session};
use crate::import::source::api::{self, SourceError};
use shoal_import::stop::FIELD_MANAGER;
use shoal_model::ObjectKey;

const MERGE_PATCH: &str = "application/merge-patch+json";
/// A workload that was just scaled gets a burst of status updates, each of which can cause a conflict.
const MAX_ATTEMPTS: u32 = 20;
const CONFLICT_DELAY: Duration = Duration::from_millis(10);

/// Sends the patches that `next_patch` returns until it returns none. Returns the result, or null for a deleted object.
pub(super) async fn converge(
    session: &Session,
    key: &ObjectKey,
    mut live: Value,
    next_patch: &dyn Fn(&Value) -> Result<Option<Value>, String>,
) -> Result<Value, SourceError> {
    let path = api::object_path(key, &live);
    let patch_path = format!("{path}?fieldManager={FIELD_MANAGER}");
    for attempt in 0..MAX_ATTEMPTS {
        let Some(patch) = next_patch(&live).map_err(SourceError::new)? else { return Ok(live) };
        let mut response = api::send(session, Method::PATCH, &patch_path, JSON, Some((MERGE_PATCH, &patch))).await;
        if response.as_ref().is_err_and(|error| error.code == Some(409)) {
            tokio::time::sleep(CONFLICT_DELAY * attempt).await;
            response = api::get(session, &path).await;
        }
        live = match response {
            Err(error) if error.code == Some(404) => return Ok(Value::Null),
            other => other?,
        };
    }
    Err(SourceError { code: Some(409), message: "a controller or an admission webhook keeps changing it".to_owned() })
}
