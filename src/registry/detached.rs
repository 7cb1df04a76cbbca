//! The parts of an object that pass the write pipeline as text, outside its decoded value.
//!
//! They are the field managers, and the spec of a pod in a write that cannot change it. Webhooks and policies need the whole
//! object, so nothing is detached in a write that they see.

use bytes::Bytes;
use serde_json::{Map, Value};

use crate::errors::parse;
use shoal_kube::abridged;
use shoal_kube::decode::Limits;
use shoal_kube::managed::Managers;
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::Status;
use shoal_kube::{default, json};
use shoal_store::Record;
use shoal_view::Stored as _;

/// The default holds nothing.
#[derive(Clone, Default)]
pub(crate) struct Detached {
    pub managers: Managers,
    /// The spec to store. If it is set, the decoded spec is abridged.
    pub spec: Option<Bytes>,
}

impl Detached {
    /// For an object that does not exist yet.
    pub fn new() -> Self {
        Self { managers: Managers::detached(), spec: None }
    }

    /// Decodes the rest of a record. `None` if its text is not as this release writes it.
    pub fn read(record: &Record, is_spec_fixed: bool) -> Option<(Value, Self)> {
        let (text, managers) = Managers::detach(&record.value)?;
        let (object, spec) = if is_spec_fixed && record.key.is(id::PODS) && record.is_readable() {
            abridged::read_pod(&text).map(|(pod, spec)| (pod, Some(text.slice(spec))))?
        } else {
            (json::read(&text, Limits::REQUEST.max_depth)?, None)
        };
        // Earlier releases stored the managers like any other field.
        json::at(&object, "/metadata/managedFields").is_null().then_some((object, Self { managers, spec }))
    }

    /// Defaults `object`, except for a spec that is stored unchanged.
    pub fn apply_defaults(&self, resource: &Resource, object: &mut Value) -> Result<(), Status> {
        if self.spec.is_none() {
            return default::try_apply(resource, object);
        }
        // Defaulting skips a value of the wrong type, but would create a missing spec.
        let spec = object.as_object_mut().and_then(|fields| fields.insert("spec".into(), Value::Bool(false)));
        default::try_apply(resource, object)?;
        json::set(object, "spec", spec.unwrap_or_else(|| Value::Object(Map::new())));
        Ok(())
    }

    /// Moves the parts into `object`.
    pub fn attach(&mut self, object: &mut Value) -> Result<(), Status> {
        if let Some(spec) = self.spec.take() {
            json::set(object, "spec", parse(&spec)?);
        }
        self.managers.attach(object);
        Ok(())
    }
}
