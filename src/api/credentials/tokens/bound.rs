//! The rule for every object that a token is bound to: its ServiceAccount, and a pod, a Secret or a Node.

use std::borrow::Cow;
use std::time::Duration;

use serde::Deserialize;

use shoal_kube::status::Status;
use shoal_model::Timestamp;
use shoal_store::Record;

/// Tokens stay valid this long after an object's `deletionTimestamp`, as in Kubernetes (`pkg/serviceaccount/claims.go`).
/// For a pod, that timestamp is the end of its grace period.
const DELETION_LEEWAY: Duration = Duration::from_mins(1);

/// The metadata of an object that decides whether its tokens are valid.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Lifetime<'a> {
    #[serde(borrow, default)]
    pub uid: Cow<'a, str>,
    deletion_timestamp: Option<String>,
}

impl<'a> Lifetime<'a> {
    /// Reads the two fields, and decodes nothing else of the object.
    pub fn of(record: &'a Record) -> Result<Self, Status> {
        #[derive(Deserialize)]
        struct Object<'a> {
            #[serde(borrow)]
            metadata: Lifetime<'a>,
        }
        let object: Object<'a> = serde_json::from_slice(&record.value)
            .map_err(|error| Status::internal(format!("failed to decode the metadata of {}: {error}", record.key)))?;
        Ok(object.metadata)
    }

    /// Whether the object's tokens are invalid although a finalizer or a lost node still holds the object.
    pub fn has_ended(&self, now: Timestamp) -> bool {
        let is_past = |time: &str| Timestamp::parse(time).is_none_or(|deleted| now.since(deleted) > DELETION_LEEWAY);
        self.deletion_timestamp.as_deref().is_some_and(is_past)
    }
}
