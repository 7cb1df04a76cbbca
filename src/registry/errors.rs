//! Failures of the store and of stored objects, as API errors.

use serde_json::Value;

use shoal_kube::decode::Limits;
use shoal_kube::json;
use shoal_kube::status::{Reason, Status};
use shoal_store as store;

/// Reads stored bytes.
pub fn parse(bytes: &[u8]) -> Result<Value, Status> {
    if let Some(value) = json::read(bytes, Limits::REQUEST.max_depth) {
        return Ok(value);
    }
    serde_json::from_slice(bytes).map_err(|error| {
        let message = format!("the stored object cannot be decoded: {error}; it can be deleted");
        Status::new(Reason::StorageReadError, message)
    })
}

/// What a client hears of a store's failure.
pub fn store_failure(error: &store::Error) -> Status {
    match error {
        store::Error::Conflict { key, .. } => {
            let (group, plural) = key.group_plural();
            Status::conflict(group, plural, &key.name, MODIFIED)
        }
        store::Error::Fenced | store::Error::NoLiveMajority { .. } => Status::new(Reason::Conflict, error.to_string()),
        store::Error::Compacted { .. } => Status::expired("The resourceVersion for the provided list is too old."),
        store::Error::Future { .. } => too_large(&error.to_string()),
        store::Error::Busy => {
            let mut status = Status::new(Reason::TooManyRequests, error.to_string());
            status.retry_after_seconds = Some(1);
            status
        }
        // The process ends, and another node answers.
        store::Error::Disk | store::Error::Newer(_) | store::Error::Unavailable | store::Error::NotLeader { .. } => {
            Status::new(Reason::ServiceUnavailable, error.to_string())
        }
        store::Error::NoQuorum { .. } => {
            let mut status = Status::new(Reason::ServiceUnavailable, error.to_string());
            status.retry_after_seconds = Some(1);
            status
        }
        store::Error::Invalid => Status::new(Reason::RequestEntityTooLarge, error.to_string()),
        // Nothing was written; deletes still pass, and make the room.
        store::Error::DiskFull => Status::new(Reason::InsufficientStorage, format!("{error}: {MAKE_ROOM}")),
        store::Error::Damaged(_)
        | store::Error::Foreign(_)
        | store::Error::Locked(_)
        | store::Error::Missing(_)
        | store::Error::Older(_) => Status::internal(error.to_string()),
    }
}

pub(crate) const MODIFIED: &str =
    "the object has been modified; please apply your changes to the latest version and try again";

const MAKE_ROOM: &str = "the leader's disk is full; nothing was written. Reads and deletes still work; free disk space on the leader to \
     resume writes";

/// This replica did not come to the revision in time.
pub(crate) fn too_large(what: &str) -> Status {
    let mut status = Status::new(Reason::Timeout, format!("Too large resource version: {what}"));
    status.causes.push(shoal_kube::status::Cause {
        reason: "ResourceVersionTooLarge",
        message: "Too large resource version".into(),
        field: String::new(),
    });
    status.retry_after_seconds = Some(1);
    status
}
