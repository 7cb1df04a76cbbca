//! Restore of a backup: a client computes its batches with `plan`, and `restore` has the server's steps.

mod batches;
pub mod import;
mod keys;
pub mod plan;
pub mod restore;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::encode::{Encoded, encode};
use shoal_kube::catalog::Catalog;
use shoal_kube::schema;
use shoal_kube::status::{Reason, Status};
use shoal_model::ObjectKey;
use shoal_model::json_text;
use shoal_plan::cluster::restore::may_touch;
use shoal_store::OpAction;

/// What a change is told about: at most [`plan::BATCH_WRITES`] of them in one request, all made or none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch(pub Vec<RestoreWrite>);

/// One object as it shall be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreWrite {
    /// Where.
    pub key: ObjectKey,
    /// Its JSON; `None` where it shall be gone.
    pub value: Option<Bytes>,
}

/// What a restore answers.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Restored {
    /// The revision that made the changes; none where there were none to make.
    pub revision: Option<u64>,
    /// Objects that this release cannot decode, each with the reason. They were left out.
    #[serde(default)]
    pub left_out: Vec<String>,
    /// Pods whose names are taken by pods that are now terminating. The client sends them again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting: Vec<ObjectKey>,
}

/// What is done to a key, or why its object is left out.
fn action(key: &ObjectKey, value: Option<Bytes>) -> Result<Result<OpAction, String>, Status> {
    if !may_touch(key) {
        return Err(Status::new(Reason::Forbidden, format!("{key} is managed by the cluster and cannot be restored")));
    }
    let Some(value) = value else { return Ok(Ok(OpAction::Delete)) };
    let object: Value = match json_text::read(&value) {
        Ok(object) => object,
        Err(error) => return Ok(Err(error.to_string())),
    };
    let told = |field: &str| object.pointer(field).and_then(Value::as_str).unwrap_or_default();
    if (told("/metadata/name"), told("/metadata/namespace")) != (&*key.name, &*key.namespace) {
        return Err(Status::bad_request(format!("the name of the object does not match its key {key}")));
    }
    Ok(encode_restored(key, &object).map(Encoded::into_action))
}

/// Encodes an object for the store, or returns the reason why it is left out.
fn encode_restored(key: &ObjectKey, object: &Value) -> Result<Encoded, String> {
    let encoded = encode(&key.resource, object).or_else(|_| {
        let mut object = object.clone();
        // An older release may have stored what is read today only in another form.
        if let Some(row) = Catalog::built_in().of_key(key) {
            schema::normalize(row.type_name, &mut object, false);
        }
        encode(&key.resource, &object)
    });
    encoded.map_err(|error| error.to_string())
}

/// For fuzzing: restores a record whose kind the first byte chooses.
///
/// # Panics
/// Where what is stored of it could not be read back.
#[cfg(feature = "fuzz")]
#[allow(clippy::panic, reason = "a finding of the fuzzer is a panic")]
pub fn fuzz(bytes: &[u8]) {
    use shoal_kube::{fuzz, object::Object};
    use shoal_model::Revision;

    let [kind, value @ ..] = bytes else { return };
    let Some(row) = fuzz::row(*kind).filter(|row| row.stored_as.is_none()) else { return };
    let key = row.key(if row.namespaced { "a" } else { "" }, "b");
    if let Ok(Ok(OpAction::Put { value, .. })) = action(&key, Some(value.to_vec().into())) {
        assert!(Object::read(key, Revision(1), value.clone()).is_readable(), "{value:?}");
        fuzz::through_type(row, &value).unwrap_or_else(|error| panic!("{}: {error}: {value:?}", row.kind));
    }
}
