//! The first stage of a write: derives the requested object from the request body and the current version.

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Map, Value};

use super::compare::normalize_numbers;
use super::{scale, yielding};
use crate::body_type::{check_object, not_strategic};
use crate::errors::MODIFIED;
use crate::options::{PatchKind, WriteOptions};
use crate::target::ResourceRef;
use shoal_kube::decode::{Format, Limits, decode};
use shoal_kube::json::{self, text, write_value};
use shoal_kube::managed::{self, Writer};
use shoal_kube::patch;
use shoal_kube::status::{Cause, Status};
use shoal_model::Revision;

/// How much of a patch an error repeats, in characters.
const SHOWN_PATCH: usize = 1000;

const USUAL_BODY_BYTES: usize = 1 << 10;
/// A body that was accepted as YAML or protobuf can be larger as JSON.
const RETRY_LIMITS: Limits = Limits { max_bytes: usize::MAX, max_nodes: usize::MAX, ..Limits::REQUEST };

/// Derives the next version of an object, and warnings, from the current one.
type Derive<'a> = &'a (dyn Fn(&Value) -> Result<(Value, Vec<String>), Status> + Sync);

/// The body of a create. The first attempt consumes it, and a retry parses it again.
///
/// A parsed object is many times as large as its JSON. Keeping one for each create that waits for its commit would evict
/// the working set from the CPU caches.
pub(crate) struct NewObject {
    parsed: Mutex<Option<Value>>,
    source: Bytes,
    format: Format,
}

impl NewObject {
    pub fn new(body: Value) -> Result<Self, Status> {
        let mut json = Vec::with_capacity(USUAL_BODY_BYTES);
        let depth = Limits::REQUEST.max_depth;
        write_value(&mut json, &body, depth)
            .map_err(|_| Status::bad_request(format!("exceeded max depth of {depth}")))?;
        Ok(Self::with_source(body, json.into(), Format::Json))
    }

    /// `source` has the bytes that `body` was decoded from.
    pub fn with_source(body: Value, source: Bytes, format: Format) -> Self {
        Self { parsed: Mutex::new(Some(body)), source, format }
    }

    fn take(&self) -> Result<Value, Status> {
        let parsed = self.parsed.lock().take();
        let limits = if self.format == Format::Json { RETRY_LIMITS } else { Limits::REQUEST };
        parsed.map_or_else(|| decode(&self.source, self.format, limits).map(|decoded| decoded.value), Ok)
    }
}

/// What a request asks for. Every attempt starts from this, never from the result of an earlier attempt.
#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    /// A new object.
    Create(&'a NewObject),
    /// The whole object.
    Replace(&'a Value),
    /// A patch.
    Patch(PatchKind, &'a Value),
    /// A server-side apply configuration.
    Apply(&'a Value),
    /// A server-side apply configuration of a `Scale`.
    ApplyScale(&'a Value),
    /// A status or annotations that a controller or an agent applies.
    ApplyOwn(&'a Value),
    /// The result of a function; for subresources.
    With(Derive<'a>),
}

impl Change<'_> {
    /// Whether the request names the `resourceVersion` that it changes. Waiting for other writes cannot help such a request.
    pub fn is_conditional(&self) -> bool {
        match self {
            Self::Replace(body)
            | Self::Patch(_, body)
            | Self::Apply(body)
            | Self::ApplyScale(body)
            | Self::ApplyOwn(body) => !is_unset(text(body, "/metadata/resourceVersion")),
            Self::Create(_) | Self::With(_) => false,
        }
    }

    /// Whether the change has the same result if the current version lacks its `managedFields`, and the pipeline holds them.
    /// `is_unmanaged` means that the pipeline records no manager, so the managers of the resulting object are stored as they are.
    pub fn allows_detached_managers(&self, is_unmanaged: bool) -> bool {
        match self {
            Self::Create(_) | Self::Replace(_) => !is_unmanaged,
            Self::Patch(PatchKind::Merge | PatchKind::Strategic, patch) => {
                // The directives of a strategic merge patch end with the name of their field.
                let mut names = json::at(patch, "/metadata").as_object().into_iter().flat_map(Map::keys);
                !is_unmanaged && !names.any(|name| name.ends_with("managedFields"))
            }
            Self::ApplyOwn(_) | Self::With(_) => true,
            Self::Patch(PatchKind::Json, _) | Self::Apply(_) | Self::ApplyScale(_) => false,
        }
    }

    /// Whether the change neither reads nor sets the spec.
    pub fn ignores_spec(&self) -> bool {
        match self {
            Self::ApplyOwn(_) => true,
            Self::Patch(PatchKind::Merge | PatchKind::Strategic, patch) => patch.get("spec").is_none(),
            _ => false,
        }
    }

    /// Whether a missing object is created.
    pub fn may_create(&self, target: &ResourceRef<'_>) -> bool {
        match self {
            Self::Create(_) => true,
            Self::Replace(_) => target.subresource.is_none() && target.resource.strategy.create_on_update,
            Self::Apply(_) => target.subresource.is_none(),
            _ => false,
        }
    }

    /// The object to create.
    pub fn first_version(&self, target: &ResourceRef<'_>, writer: &Writer<'_>) -> Result<Value, Status> {
        let mut object = match self {
            Self::Create(body) => return body.take(),
            Self::Replace(body) => (*body).clone(),
            Self::Apply(config) => managed::apply(target.rules_row(), None, config, writer, false)?,
            _ => return Err(target.not_found()),
        };
        // A uid names an object that is gone. A resourceVersion is ignored, as in Kubernetes.
        let uid = text(&object, "/metadata/uid");
        if !uid.is_empty() {
            return Err(target.conflict(&match self {
                Self::Apply(_) => {
                    format!("uid mismatch: the provided object specified UID {uid}, and no existing object was found")
                }
                _ => format!("Precondition failed: UID in precondition: {uid}, UID in object meta: "),
            }));
        }
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("resourceVersion");
        }
        Ok(object)
    }

    /// The next version of `old`, with warnings.
    pub fn next_version(
        &self,
        target: &ResourceRef<'_>,
        old: &Value,
        options: &WriteOptions,
        writer: &Writer<'_>,
    ) -> Result<(Value, Vec<String>), Status> {
        let row = target.rules_row();
        let object = match *self {
            Self::With(derive) => return derive(old),
            Self::Patch(kind, body) => return patched(target, old, kind, body, options),
            Self::Create(body) => body.take()?,
            Self::Replace(body) => body.clone(),
            Self::Apply(config) if row.custom().is_some() => {
                let mut config = config.clone();
                normalize_numbers(row, &mut config);
                managed::apply(row, Some(old), &config, writer, options.force)?
            }
            Self::Apply(config) => yielding::apply(row, old, config, writer, options.force)?,
            Self::ApplyScale(config) => {
                let mut workload = managed::apply_scale(row, old, config, writer, options.force)?;
                scale::set_preconditions(&mut workload, config);
                workload
            }
            Self::ApplyOwn(config) => {
                // The strategy restores the spec of a status update, so the stages before it need not walk one.
                let is_needed = |(name, _): &(&String, &Value)| target.subresource.is_none() || *name != "spec";
                let parts = old.as_object().into_iter().flatten().filter(is_needed);
                let mut object = parts.map(|(name, part)| (name.clone(), part.clone())).collect();
                managed::merge_own(&mut object, config);
                object
            }
        };
        Ok((object, Vec::new()))
    }

    /// Checks the `uid` and `resourceVersion` of `new` against `old`, which is stored at `revision`.
    pub fn check_preconditions(
        &self,
        target: &ResourceRef<'_>,
        revision: Revision,
        old: &Value,
        new: &Value,
    ) -> Result<(), Status> {
        let (uid, stored_uid) = (text(new, "/metadata/uid"), text(old, "/metadata/uid"));
        if !uid.is_empty() && uid != stored_uid {
            return Err(match (self, target.subresource) {
                (Self::Patch(..), _) | (Self::Apply(_), None) => {
                    target.invalid(vec![Cause::invalid("metadata.uid", &uid.into(), "field is immutable")])
                }
                _ => target.conflict(&format!(
                    "Precondition failed: UID in precondition: {uid}, UID in object meta: {stored_uid}"
                )),
            });
        }
        let version = text(new, "/metadata/resourceVersion");
        if !is_unset(version) {
            return if version.parse() == Ok(revision.0) { Ok(()) } else { Err(target.conflict(MODIFIED)) };
        }
        if target.resource.strategy.unconditional_update {
            return Ok(());
        }
        let cause = Cause::invalid("metadata.resourceVersion", &0.into(), "must be specified for an update");
        Err(Status::invalid(target.resource.id.group, target.resource.id.plural, target.name, vec![cause]))
    }
}

fn patched(
    target: &ResourceRef<'_>,
    old: &Value,
    kind: PatchKind,
    body: &Value,
    options: &WriteOptions,
) -> Result<(Value, Vec<String>), Status> {
    let resource = target.resource;
    if resource.custom().is_some() && kind == PatchKind::Strategic {
        return Err(not_strategic());
    }
    let converted = resource.conversion.map(|conversion| (conversion.from_storage)(old.clone()));
    let new = patch::apply(kind, resource.type_name, converted.as_ref().unwrap_or(old), body)?;
    let warnings = check_object(resource, &new, options.field_validation, &options.duplicates)
        .map_err(|status| invalid_patch(body, &status))?;
    target.check_name(&new)?;
    Ok((target.to_rules_form(new), warnings))
}

/// Rejects an apply configuration without `apiVersion` or `kind`.
pub(crate) fn require_type(config: &Value) -> Result<(), Status> {
    let (api_version, kind) = (text(config, "/apiVersion"), text(config, "/kind"));
    if api_version.is_empty() || kind.is_empty() {
        let group = if api_version.contains('/') { "" } else { "/" };
        return Err(Status::bad_request(format!("invalid object type: {group}{api_version}, Kind={kind}")));
    }
    Ok(())
}

/// A client that models the version as a number sends "0" if it never set one.
fn is_unset(version: &str) -> bool {
    matches!(version, "" | "0")
}

/// The error for a patch whose result does not fit the object's type.
pub(crate) fn invalid_patch(patch: &Value, status: &Status) -> Status {
    let shown: String = patch.to_string().chars().take(SHOWN_PATCH).collect();
    Status::invalid("", "", "", vec![Cause::invalid("patch", &shown.into(), &status.message)])
}
