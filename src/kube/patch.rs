//! The patch languages: an object and a patch in, the patched object out.
//!
//! Rooms: `json` RFC 6902, `strategic` Kubernetes' own merge that knows the types, `lists` how it merges lists. Merge
//! patch (RFC 7396) is here. Server-side apply is not a patch of a document and lives elsewhere.

mod indices;
mod json;
mod lists;
mod strategic;
#[cfg(test)]
mod tests;

use serde_json::Value;

use super::decode::Limits;
use super::status::{Reason, Status};

pub use self::strategic::{FieldRule, Types};

/// A patch language.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// RFC 6902: a list of operations.
    Json,
    /// RFC 7396: a partial object, lists replaced whole.
    Merge,
    /// A partial object, lists merged as their type says.
    Strategic,
}

/// Applies a patch to an object of the type (full schema name, e.g. `io.k8s.api.core.v1.Pod`).
///
/// # Errors
/// 400 where the patch is not of its language; 413 where it has too many operations; 422 where it does not fit the
/// object, or makes it deeper or larger than a request may be.
pub fn apply(kind: Kind, type_name: &str, current: &Value, patch: &Value) -> Result<Value, Status> {
    checked(match kind {
        Kind::Json => json::apply(current.clone(), patch)?,
        Kind::Merge => merge(current, patch)?,
        Kind::Strategic => strategic::apply(&strategic::Schema, type_name, current, patch)?,
    })
}

/// Applies a JSON patch without copying the object.
///
/// # Errors
/// As [`apply`].
pub fn apply_json(object: Value, patch: &Value) -> Result<Value, Status> {
    checked(json::apply(object, patch)?)
}

fn checked(patched: Value) -> Result<Value, Status> {
    if !patched.is_object() {
        return Err(unprocessable("the result of the patch is not an object"));
    }
    Limits::REQUEST.check(&patched).map_err(|why| unprocessable(&why))?;
    Ok(patched)
}

fn merge(current: &Value, patch: &Value) -> Result<Value, Status> {
    if !patch.is_object() {
        return Err(Status::bad_request("a merge patch must be a JSON object"));
    }
    let mut patched = current.clone();
    json_patch::merge(&mut patched, patch);
    Ok(patched)
}

/// 422, with Kubernetes' sentence and what it leaves out: the reason.
fn unprocessable(reason: &str) -> Status {
    Status::new(Reason::Invalid, format!("the server rejected our request due to an error in our request: {reason}"))
}
