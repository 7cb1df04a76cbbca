//! Update and patch: a new version of an object, made from a version that is still the newest.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde_json::{Map, Value};

use super::barrier::Evaluated;
use super::encode::{self, Encoded, encode};
use super::unreadable::stand_in;
use super::{Caller, MAX_ATTEMPTS, MODIFIED, Registry, ResourceRef, Written, face, parse, store_failure};
use crate::admission::Operation;
use crate::body_type::check_object;
use crate::options::{PatchKind, WriteOptions};
use shoal_kube::json::text;
use shoal_kube::managed::{self, Writer};
use shoal_kube::resource::Resource;
use shoal_kube::status::{Cause, Reason, Status};
use shoal_kube::{default, no_effect, patch, strategy, validate};
use shoal_model::Revision;
use shoal_store::{self as store, Expect, Op, OpAction, Record};
use shoal_view::Stored as _;

/// What makes the next version of an object.
type Make<'a> = &'a (dyn Fn(&Value) -> Result<(Value, Vec<String>), Status> + Sync);

/// A change to make to an object.
pub(super) enum Modification<'a> {
    /// The whole object.
    Replace(&'a Value),
    /// A patch of it.
    Patch(PatchKind, &'a Value),
    /// A configuration that is applied.
    Apply(&'a Value),
    /// A status or annotations that one of the cluster's own writers applies.
    ApplyOwn(&'a Value),
    /// What a function makes of it, with warnings; for subresources.
    With(Make<'a>),
}

enum Step {
    Done(Evaluated<Written>),
    LostRace,
}

impl Registry {
    /// Replaces an object. Without a `resourceVersion` in the body, whatever version it has, where its kind allows that.
    pub async fn update(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        body: Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let mut warnings = check_object(place.resource, &body, options.field_validation, &options.duplicates)?;
        check_name(place, &body)?;
        let creates = place.resource.strategy.create_on_update && place.subresource.is_none();
        let body = place.resource.to_storage(body);
        let replace = Modification::Replace(&body);
        let mut written = match self.change(caller, place, &replace, options).await {
            Err(status) if creates && status.reason == Reason::NotFound => {
                let new = unborn(place, &place.resource.to_shown(body.clone()))?;
                match self.create(caller, place.resource, place.namespace, new, options).await {
                    // Another client created it first.
                    Err(status) if status.reason == Reason::AlreadyExists => {
                        self.change(caller, place, &replace, options).await?
                    }
                    created => return created,
                }
            }
            changed => changed?,
        };
        written.warnings.append(&mut warnings);
        Ok(written)
    }

    /// Patches an object, whatever version it has (unless the patch itself names one).
    pub async fn patch(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        kind: PatchKind,
        patch: &Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        self.change(caller, place, &Modification::Patch(kind, patch), options).await
    }

    pub(super) fn change<'a>(
        &'a self,
        caller: &'a Caller,
        place: &'a ResourceRef<'a>,
        change: &'a Modification<'a>,
        options: &'a WriteOptions,
    ) -> BoxFuture<'a, Result<Written, Status>> {
        Box::pin(self.linearized(place, options.dry_run, move || self.change_here(caller, place, change, options)))
    }

    async fn change_here(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        change: &Modification<'_>,
        options: &WriteOptions,
    ) -> Result<Evaluated<Written>, Status> {
        for _ in 0..MAX_ATTEMPTS {
            let record = self.stored(place).ok_or_else(|| place.not_found())?;
            if let Step::Done(written) = self.attempt(caller, place, &record, change, options).await? {
                return Ok(written);
            }
        }
        Err(place.conflict(MODIFIED))
    }

    async fn attempt(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        record: &Arc<Record>,
        change: &Modification<'_>,
        options: &WriteOptions,
    ) -> Result<Step, Status> {
        let old = match (super::read_stored(place.resource, record), change) {
            (Err(_), Modification::Replace(_)) => {
                stand_in(place.resource, record, self.stamp(caller, "").uid, self.world.clock.now())
            }
            (old, _) => old?,
        };
        let version = place.resource.api_version();
        let writer = self.writer(caller, place.subresource, &version, options);
        let (mut new, mut warnings) = apply(place, &old, change, options, &writer)?;
        if let Some(stored) = self.leases.version(record, text(&new, "/metadata/resourceVersion")) {
            new.pointer_mut("/metadata/resourceVersion").into_iter().for_each(|said| *said = stored.to_string().into());
        }
        warnings.extend(strategy::merge_owners(&mut new));
        let pinned = check_identity(place, record, (&old, &new), change)? && matches!(change, Modification::Replace(_));
        let row = place.resource.stored_row();
        default::apply(row, &mut new);
        strategy::prepare_update(row, place.subresource, &old, &mut new, &self.stamp(caller, ""))?;
        note_managers(row, &old, &mut new, change, &writer);
        let admitted = self.admission_attempt(caller, Operation::Update, place, Some(&old));
        self.admission.admit(&admitted, &mut new).await?;
        if place.resource.conversion.is_some() {
            let shown = |object: &Value| place.resource.to_shown(object.clone());
            validate::as_written(place.resource, Some(&shown(&old)), &shown(&new))?;
        }
        let causes = validate::update(row, place.subresource, &old, &new);
        if !causes.is_empty() {
            return Err(Status::invalid(place.resource.id.group, place.resource.kind, place.name, causes));
        }
        let ops = self.admission.validate(&admitted, &new).await?;
        if same(&old, &new) && record.is_readable() {
            let value = face(place.resource, record)?;
            let written = Written { value, revision: record.modified, created: false, warnings };
            return Ok(Step::Done(Evaluated::Unchanged(written, record.modified)));
        }
        if place.subresource.is_none() {
            warnings.extend(
                [validate::warnings_on_update(row, &old, &new), no_effect::of_change(row, &old, &new)].concat(),
            );
            warnings.extend(self.ingress_warnings(row, &new));
        }
        let encoded = encode(&record.key.resource, &new).map_err(|error| unencodable(place, &error))?;
        if options.dry_run {
            return done(place.resource, &encoded, record.modified, warnings);
        }
        let ops = self.with_write(caller, place, record, (&old, &new), &encoded, ops).await?;
        match self.commit(caller, place.resource, ops).await {
            Ok(revision) => done(place.resource, &encoded, revision, warnings),
            Err(store::Error::Conflict { key, .. }) if pinned && key == record.key => Err(place.conflict(MODIFIED)),
            Err(store::Error::Conflict { .. }) => Ok(Step::LostRace),
            Err(error) => Err(store_failure(&error)),
        }
    }

    /// Adds the write itself: a new version, or the removal where nothing holds the object any more.
    async fn with_write(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        record: &Record,
        (old, new): (&Value, &Value),
        encoded: &Encoded,
        ops: Vec<Op>,
    ) -> Result<Vec<Op>, Status> {
        let expect = Expect::Revision(record.modified);
        let (action, more) = if strategy::finished(place.resource, new) {
            // What it holds is what its last version held.
            (OpAction::Delete, self.admit_removal(caller, place, &mut old.clone()).await?)
        } else {
            (OpAction::Put { value: Bytes::clone(&encoded.value), splice: encoded.splice }, ops)
        };
        let mut all = vec![Op { key: record.key.clone(), expect, action }];
        all.extend(more);
        Ok(all)
    }
}

fn note_managers(row: &Resource, old: &Value, new: &mut Value, change: &Modification<'_>, writer: &Writer<'_>) {
    match change {
        Modification::Apply(_) => {}
        Modification::ApplyOwn(config) => managed::note_own(row, old, new, config, writer),
        _ => managed::note_update(row, Some(old), new, writer),
    }
}

fn done(resource: &Resource, encoded: &Encoded, at: Revision, warnings: Vec<String>) -> Result<Step, Status> {
    let value = shown(resource, encoded, at)?;
    Ok(Step::Done(Evaluated::Decided(Written { value, revision: at, created: false, warnings })))
}

fn apply(
    place: &ResourceRef<'_>,
    old: &Value,
    change: &Modification<'_>,
    options: &WriteOptions,
    writer: &Writer<'_>,
) -> Result<(Value, Vec<String>), Status> {
    match change {
        Modification::Apply(config) => {
            let row = place.resource.stored_row();
            Ok((managed::apply(row, Some(old), config, writer, options.force)?, Vec::new()))
        }
        Modification::ApplyOwn(config) => {
            // The strategy gives a status its old spec back: until then nothing needs to walk it.
            let is_needed = |(name, _): &(&String, &Value)| place.subresource.is_none() || *name != "spec";
            let parts = old.as_object().into_iter().flatten().filter(is_needed);
            let mut new = parts.map(|(name, part)| (name.clone(), part.clone())).collect();
            managed::merge_own(&mut new, config);
            Ok((new, Vec::new()))
        }
        Modification::Replace(body) => Ok(((*body).clone(), Vec::new())),
        Modification::With(make) => make(old),
        Modification::Patch(kind, body) => {
            if place.resource.custom().is_some() && *kind == PatchKind::Strategic {
                return Err(crate::body_type::not_strategic());
            }
            let current = place.resource.to_shown(old.clone());
            let new = patch::apply(*kind, place.resource.type_name, &current, body)?;
            let warnings = check_object(place.resource, &new, options.field_validation, &options.duplicates)
                .map_err(|status| misfit(body, &status))?;
            check_name(place, &new)?;
            Ok((place.resource.to_storage(new), warnings))
        }
    }
}

/// Whether the body insists on the version it names; an error where it names another one.
fn check_identity(
    place: &ResourceRef<'_>,
    record: &Record,
    (old, new): (&Value, &Value),
    change: &Modification<'_>,
) -> Result<bool, Status> {
    let (said, uid) = (text(new, "/metadata/resourceVersion"), text(new, "/metadata/uid"));
    if !uid.is_empty() && uid != text(old, "/metadata/uid") {
        if matches!(change, Modification::Patch(..)) {
            let cause = Cause::invalid("metadata.uid", &uid.into(), "field is immutable");
            return Err(Status::invalid(place.resource.id.group, place.resource.kind, place.name, vec![cause]));
        }
        let have = text(old, "/metadata/uid");
        let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {have}");
        return Err(place.conflict(&why));
    }
    if is_unset(said) {
        return if place.resource.strategy.unconditional_update { Ok(false) } else { Err(unversioned(place)) };
    }
    if said.parse() == Ok(record.modified.0) { Ok(true) } else { Err(place.conflict(MODIFIED)) }
}

/// Whether two versions say the same; their revisions do not count.
fn same(old: &Value, new: &Value) -> bool {
    let (Some(a), Some(b)) = (old.as_object(), new.as_object()) else { return old == new };
    match (a.get("metadata"), b.get("metadata")) {
        (Some(Value::Object(old)), Some(Value::Object(new))) => {
            equal_but(a, b, "metadata") && equal_but(old, new, "resourceVersion")
        }
        _ => a == b,
    }
}

fn equal_but(one: &Map<String, Value>, other: &Map<String, Value>, field: &str) -> bool {
    let counts = |(name, _): &(&String, &Value)| *name != field;
    one.iter().filter(counts).eq(other.iter().filter(counts))
}

/// "0" is what a client sends whose version is a number that it never set.
fn is_unset(version: &str) -> bool {
    matches!(version, "" | "0")
}

fn unversioned(place: &ResourceRef<'_>) -> Status {
    let cause = Cause::invalid("metadata.resourceVersion", &0.into(), "must be specified for an update");
    Status::invalid(place.resource.id.group, place.resource.id.plural, place.name, vec![cause])
}

/// The body of an update whose object is gone, as a new object: its version is that of the one before.
fn unborn(place: &ResourceRef<'_>, body: &Value) -> Result<Value, Status> {
    let uid = text(body, "/metadata/uid");
    if !uid.is_empty() {
        let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: ");
        return Err(place.conflict(&why));
    }
    let mut body = body.clone();
    if let Some(metadata) = body.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.remove("resourceVersion");
    }
    Ok(body)
}

/// How much of a patch a failure repeats, in characters.
const SHOWN_PATCH: usize = 1000;

/// What a client hears whose patch makes of an object what no object of its type can be.
pub(super) fn misfit(patch: &Value, status: &Status) -> Status {
    let shown: String = patch.to_string().chars().take(SHOWN_PATCH).collect();
    Status::invalid("", "", "", vec![Cause::invalid("patch", &shown.into(), &status.message)])
}

pub(super) fn check_name(place: &ResourceRef<'_>, body: &Value) -> Result<(), Status> {
    let (name, namespace) = (text(body, "/metadata/name"), text(body, "/metadata/namespace"));
    if name != place.name {
        return Err(Status::bad_request(format!(
            "the name of the object ({name}) does not match the name on the URL ({})",
            place.name
        )));
    }
    // As in Kubernetes, the namespace of a cluster-scoped object is ignored.
    if place.resource.namespaced && !namespace.is_empty() && namespace != place.namespace {
        return Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    Ok(())
}

/// The bytes that a client gets back for an encoded object.
pub(super) fn shown(resource: &Resource, encoded: &Encoded, at: Revision) -> Result<Bytes, Status> {
    let value = encoded.at(at);
    let unwritten = at == Revision(0);
    if !resource.is_converted() && !unwritten {
        return Ok(value);
    }
    let mut other = resource.to_shown(parse(&value)?);
    if let Some(metadata) = other.get_mut("metadata").and_then(Value::as_object_mut).filter(|_| unwritten) {
        // What a dry run would have created has no version.
        metadata.remove("resourceVersion");
    }
    serde_json::to_vec(&other).map(Bytes::from).map_err(|error| Status::internal(error.to_string()))
}

/// What a client hears of an object that has no encoding.
pub(super) fn unencodable(place: &ResourceRef<'_>, error: &encode::Error) -> Status {
    match error {
        encode::Error::TooLarge(_) => {
            let what = format!("{} {:?} is too large: {error}", place.resource.kind, place.name);
            Status::new(Reason::RequestEntityTooLarge, what)
        }
        encode::Error::Shape | encode::Error::Unbounded(_) => Status::bad_request(error.to_string()),
        encode::Error::Unreadable(what) => {
            let Resource { kind, version, .. } = place.resource;
            Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {what}"))
        }
    }
}
