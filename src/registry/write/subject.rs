//! The subject of request admission: the object as the client addressed it, which may differ from the one that is written.

use std::borrow::Cow;

use serde_json::{Map, Value};

use super::change::Change;
use super::scale;
use crate::admission::{AdmissionChain, AdmissionRequest, Mutated, Operation};
use crate::body_type::{check_object, check_subresource};
use crate::options::FieldValidation;
use crate::target::ResourceRef;
use shoal_kube::json::{self, text};
use shoal_kube::status::{Cause, Status};
use shoal_kube::{default, strategy};

/// Metadata that the strategy sets on a new object, whatever the client sent.
const SERVER_FIELDS: [&str; 5] =
    ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"];

/// Runs request admission for one attempt of a create or an update.
pub(crate) struct Subject<'a> {
    chain: &'a AdmissionChain,
    target: &'a ResourceRef<'a>,
    request: AdmissionRequest<'a>,
    form: Form,
    /// The current version, in the subject's form.
    old: Option<Cow<'a, Value>>,
    has_external: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// The object that is written.
    Same,
    /// The requested version of a built-in kind whose rules are defined on another version.
    Converted,
    /// The `Scale` of the workload that is written.
    Scale,
}

impl<'a> Subject<'a> {
    /// `request.old` is the current version of the object that is written.
    pub fn new(chain: &'a AdmissionChain, target: &'a ResourceRef<'a>, request: AdmissionRequest<'a>) -> Self {
        let has_external = chain.has_external(&request);
        let form = match target.subresource {
            Some("scale") => Form::Scale,
            // Built-in plugins read only the metadata of these kinds.
            _ if has_external && target.resource.conversion.is_some() => Form::Converted,
            _ => Form::Same,
        };
        let mut subject = Self { chain, target, request, form, old: None, has_external };
        subject.old = request.old.map(|old| subject.of(old));
        subject
    }

    fn of<'v>(&self, object: &'v Value) -> Cow<'v, Value> {
        match self.form {
            Form::Same => Cow::Borrowed(object),
            Form::Converted => Cow::Owned(self.target.resource.to_shown(object.clone())),
            Form::Scale => Cow::Owned(scale::scale_of(self.target.resource, object)),
        }
    }

    fn request<'r>(&'r self, name: &'r str) -> AdmissionRequest<'r> {
        AdmissionRequest { name, old: self.old.as_deref(), ..self.request }
    }

    /// Runs the mutating plugins. Returns whether an external one changed `object`, which is then pruned and defaulted again.
    pub async fn mutate(&self, change: Change<'_>, object: &mut Value) -> Result<bool, Status> {
        if self.has_external {
            self.complete(change, object);
        }
        let name = text(object, "/metadata/name").to_owned();
        let request = self.request(&name);
        if self.form == Form::Same {
            return self.run_mutators(&request, object).await;
        }
        let mut subject = self.of(object).into_owned();
        let is_changed = self.run_mutators(&request, &mut subject).await?;
        if self.form == Form::Scale {
            scale::validate(&name, &subject)?;
            if is_changed {
                scale::set_replicas(self.target.resource, object, &subject);
            }
        } else if is_changed {
            *object = self.target.to_rules_form(subject);
            default::apply(self.target.rules_row(), object);
        }
        Ok(is_changed)
    }

    /// Runs the validating plugins on the final object.
    pub async fn validate(&self, name: &str, object: &Value) -> Result<(), Status> {
        self.chain.validate(&self.request(name), &self.of(object)).await
    }

    async fn run_mutators(&self, request: &AdmissionRequest<'_>, subject: &mut Value) -> Result<bool, Status> {
        let before = self.has_external.then(|| ProtectedFields::of(subject));
        let normalize = |subject: &mut Value, state| {
            normalize(self.target, subject, state)?;
            before.as_ref().map_or(Ok(()), |before| before.enforce(self.target, self.old.is_some(), subject))
        };
        self.chain.mutate(request, subject, &normalize).await
    }

    /// Adds what a client may omit, and removes from a new object what only the server sets.
    fn complete(&self, change: Change<'_>, object: &mut Value) {
        identify(self.target.rules_row().api_version(), self.target.rules_row().kind, self.target, object);
        match (self.request.old, change) {
            (None, _) => {
                let Some(metadata) = metadata(object) else { return };
                for field in SERVER_FIELDS {
                    metadata.remove(field);
                }
            }
            // The status updates of agents and controllers omit the spec.
            (Some(old), Change::ApplyOwn(_)) => {
                old.get("spec").into_iter().for_each(|spec| json::set(object, "spec", spec.clone()));
            }
            _ => {}
        }
    }
}

/// The metadata that a mutating plugin may not change.
struct ProtectedFields {
    uid: String,
    generation: Option<Value>,
}

impl ProtectedFields {
    fn of(subject: &Value) -> Self {
        Self {
            uid: text(subject, "/metadata/uid").to_owned(),
            generation: subject.pointer("/metadata/generation").cloned(),
        }
    }

    fn enforce(&self, target: &ResourceRef<'_>, is_update: bool, subject: &mut Value) -> Result<(), Status> {
        let immutable = |field: &str, value: &str| {
            Err(target.invalid(vec![Cause::invalid(field, &value.into(), "field is immutable")]))
        };
        let (name, uid) = (text(subject, "/metadata/name"), text(subject, "/metadata/uid"));
        // Only a POST has no name in its URL.
        if !target.name.is_empty() && name != target.name {
            return immutable("metadata.name", name);
        }
        if is_update && !uid.is_empty() && uid != self.uid {
            return immutable("metadata.uid", uid);
        }
        target.check_namespace(subject)?;
        // The strategy leaves the generation of a new object alone if its kind counts none.
        if let Some(metadata) = metadata(subject) {
            metadata.remove("generation");
            metadata.extend(self.generation.clone().map(|generation| ("generation".to_owned(), generation)));
        }
        Ok(())
    }
}

/// Runs both phases of request admission for an object that has no strategy, such as an `Eviction`.
pub(crate) async fn admit_unstored(
    chain: &AdmissionChain,
    target: &ResourceRef<'_>,
    request: &AdmissionRequest<'_>,
    object: &mut Value,
) -> Result<(), Status> {
    if request.operation == Operation::Create && chain.has_external(request) {
        let (api_version, kind) = request.kind();
        identify(api_version, kind, target, object);
    }
    chain.admit(request, object, &|object, state| normalize(target, object, state)).await.map(drop)
}

/// Checks the type of a subject that an external plugin changed, and prunes and defaults it.
fn normalize(target: &ResourceRef<'_>, subject: &mut Value, state: Mutated) -> Result<(), Status> {
    if state == Mutated::Normalized {
        strategy::merge_owners(subject);
        return Ok(());
    }
    let resource = target.resource;
    let subresource = target.subresource.and_then(|name| resource.subresource(name));
    let own_type = subresource.filter(|row| row.kind != resource.kind || row.type_name.is_some());
    let checked = match own_type {
        // Connection options have no published schema. They are checked when they are read back.
        Some(row) if row.connects() => Ok(Vec::new()),
        Some(row) => check_subresource(resource, row, subject, FieldValidation::Ignore, &[]),
        None => check_object(resource, subject, FieldValidation::Ignore, &[]),
    };
    checked.map_err(|status| Status::internal(format!("admission returned an invalid object: {}", status.message)))?;
    if own_type.is_none() {
        strategy::merge_owners(subject);
        default::try_apply(resource, subject)?;
    }
    Ok(())
}

/// Sets the `apiVersion`, `kind` and namespace that the URL implies.
fn identify(api_version: String, kind: &str, target: &ResourceRef<'_>, object: &mut Value) {
    json::set(object, "apiVersion", api_version);
    json::set(object, "kind", kind);
    let has_namespace = !text(object, "/metadata/namespace").is_empty();
    let Some(metadata) = metadata(object) else { return };
    if target.namespace.is_empty() {
        metadata.remove("namespace");
    } else if !has_namespace {
        metadata.insert("namespace".into(), target.namespace.into());
    }
}

fn metadata(object: &mut Value) -> Option<&mut Map<String, Value>> {
    let metadata = object.as_object_mut()?.entry("metadata").or_insert(Value::Null);
    if metadata.is_null() {
        *metadata = Map::new().into();
    }
    metadata.as_object_mut()
}
