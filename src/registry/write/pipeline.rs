//! The write pipeline. Each attempt runs all stages against the version of the object that the local replica has.
//!
//! The stages: decode, default, field managers, mutating admission, default again, strategy, validation, validating
//! admission, conversion, commit guards, commit. A delete has no new object, so it starts at admission.

use std::borrow::Cow;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde_json::Value;

use super::change::{Change, require_type};
use super::compare::{is_unchanged, normalize_numbers};
use super::history::{HistoryRecorder, Undoing, WriteContext};
use super::queue::WriteQueues;
use super::retry::{Failure, until_decided};
use super::rules;
use super::subject::{self, Subject};
use super::versions;
use crate::admission::metrics::AdmissionMetrics;
use crate::admission::{AdmissionChain, AdmissionRequest, Operation, PendingCommit, RequestOptions, Warnings};
use crate::barrier::{Evaluated, linearized};
use crate::caller::Caller;
use crate::change_log::{ChangeLog, ChangeVerb, ObjectChange};
use crate::convert::Conversions;
use crate::detached::Detached;
use crate::encode::{self, Encoded, at_revision, encode_with};
use crate::errors::{MODIFIED, parse, store_failure};
use crate::ingress_warnings::ingress_warnings;
use crate::options::{DeleteOptions, WriteOptions};
use crate::outcome::{Deleted, Written, with_warnings};
use crate::renewal::NodeLeases;
use crate::restore_pause::pause_check;
use crate::target::ResourceRef;
use crate::trace::{self, TraceSpan};
use crate::unreadable::stand_in;
use crate::webhook_client::WebhookClient;
use shoal_kube::catalog::SharedCatalog;
use shoal_kube::json::text;
use shoal_kube::managed::versions::{VersionedWrite, has_other_managers};
use shoal_kube::managed::{self, Writer};
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_kube::strategy::{self, Deletion, Propagation, Stamp};
use shoal_kube::{default, no_effect, validate};
use shoal_model::id::name_suffix;
use shoal_model::{ObjectKey, Revision, Timestamp, Uid};
use shoal_policy::matching::is_admission_configuration;
use shoal_procedure::undo::warning::UNRECORDED;
use shoal_store::record::is_undo;
use shoal_store::{self as store, Expect, Op, OpAction, Record, Store, Txn};
use shoal_view::{CheckedVersion, Stored as _};
use shoal_world::{World, pool};

/// A write of one caller to one target.
#[derive(Clone, Copy)]
pub(crate) struct Pipeline<'a> {
    pub store: &'a Store,
    pub world: &'a World,
    pub admission: &'a AdmissionChain,
    pub conversions: &'a Conversions,
    pub catalog: &'a SharedCatalog,
    pub metrics: &'a AdmissionMetrics,
    pub webhook_client: &'a WebhookClient,
    pub leases: &'a NodeLeases,
    pub change_log: &'a ChangeLog,
    pub history: &'a HistoryRecorder,
    /// Set if the write is a step of an undo.
    pub undoing: Option<Undoing<'a>>,
    /// `None` if the write does not wait for earlier writes to its key.
    pub queues: Option<&'a WriteQueues>,
    pub caller: &'a Caller,
    pub target: ResourceRef<'a>,
    /// Set if the write is a step of a request that was already admitted, such as an eviction. It passes only the commit guards.
    pub is_inner: bool,
}

/// The version that an update replaces.
#[derive(Clone, Copy)]
struct Current<'a> {
    record: &'a Record,
    /// The object in the form that the stages work on.
    object: &'a Value,
}

/// An object that has passed validation and request admission.
struct Admitted {
    object: Value,
    detached: Detached,
    name: String,
    is_name_generated: bool,
    warnings: Vec<String>,
}

/// A write that is ready to commit. It holds no parsed object, because many of these wait at a time.
struct Sealed {
    name: String,
    /// The prefix of a generated name.
    generate_name: Option<String>,
    encoded: Encoded,
    checked: Box<CheckedVersion>,
    is_removed: bool,
    guards: Vec<Op>,
    warnings: Vec<String>,
}

impl<'a> Pipeline<'a> {
    /// The same write as a step of a request that was already admitted.
    pub fn inner(self) -> Self {
        Self { is_inner: true, ..self }
    }

    /// The same write without a place in the queue of its key.
    pub fn unqueued(self) -> Self {
        Self { queues: None, ..self }
    }

    /// Creates or updates the target.
    pub fn put(self, change: Change<'a>, options: &'a WriteOptions) -> BoxFuture<'a, Result<Written, Status>> {
        Box::pin(async move {
            let is_create = matches!(change, Change::Create(_));
            let attempt = || async {
                let record = if is_create { None } else { self.target.stored(self.store) };
                if record.is_none() && !change.may_create(&self.target) {
                    return Err(self.target.not_found().into());
                }
                if let (None, Some(denial)) = (&record, &options.creation_denial) {
                    return Err(Status::clone(denial).into());
                }
                let size = record.as_ref().map_or(0, |record| record.value.len());
                pool::run(size, self.put_version(record.as_deref(), change, options)).await
            };
            let queues = self.queues.filter(|_| !(is_create || options.dry_run || change.is_conditional()));
            let write = || until_decided(queues, self.caller, &self.target, attempt);
            linearized(self.store, self.caller, &self.target, options.dry_run, write).await
        })
    }

    /// Removes the target, or marks it for deletion.
    pub fn delete(self, options: &'a DeleteOptions) -> BoxFuture<'a, Result<Deleted, Status>> {
        Box::pin(async move {
            let attempt = || async {
                let record = self.target.stored(self.store).ok_or_else(|| self.target.not_found())?;
                pool::run(record.value.len(), self.delete_version(&record, options)).await
            };
            let queues = self.queues.filter(|_| !options.dry_run && options.preconditions.resource_version.is_none());
            let write = || until_decided(queues, self.caller, &self.target, attempt);
            linearized(self.store, self.caller, &self.target, options.dry_run, write).await
        })
    }

    /// Runs request admission for an object that is not stored: a create with `options`, or else a connect. Returns the warnings.
    pub async fn admit_unstored(
        &self,
        object: &mut Value,
        options: Option<&WriteOptions>,
    ) -> Result<Vec<String>, Status> {
        let warnings = Warnings::default();
        let request = match options {
            Some(options) => self.request(Operation::Create, None, RequestOptions::Write(options), &warnings),
            None => self.request(Operation::Connect, None, RequestOptions::None, &warnings),
        };
        let admitted = subject::admit_unstored(self.admission, &self.target, &request, object).await;
        with_warnings(admitted, warnings).map(|((), warnings)| warnings)
    }

    /// Updates `record`, or creates the object if there is none.
    async fn put_version(
        &self,
        record: Option<&Record>,
        change: Change<'_>,
        options: &WriteOptions,
    ) -> Result<Evaluated<Written>, Failure> {
        let (old, detached) = self.read_current(record, change, options).await?;
        let current = record.zip(old.as_ref()).map(|(record, object)| Current { record, object });
        let plugin_warnings = Warnings::default();
        let span = self.span("admit");
        let admitted = self.admit(current, detached.clone(), change, options, &plugin_warnings).await;
        span.end(admitted.is_err());
        let (mut admitted, plugin_warnings) = with_warnings(admitted, plugin_warnings)?;
        admitted.warnings.extend(plugin_warnings);
        if let Some(Current { record, object }) = current
            && is_unchanged(object, &admitted.object)
            && detached.managers.has_same_fields(&admitted.detached.managers)
            && self.is_in_storage_version(record)
        {
            let value = self.conversions.present(self.target.resource, record).await?;
            let written = Written { value, revision: record.modified, created: false, warnings: admitted.warnings };
            return Ok(Evaluated::Unchanged(written, record.modified));
        }
        let logged = self.describe_put(old.as_ref(), &admitted.object, options);
        let entry = self.history_context(&admitted.name, options.dry_run).and_then(|context| {
            context.entry_of_put(record.zip(old.as_ref()), &admitted.object, self.writer("", options).manager)
        });
        let mut sealed = self.seal(current, admitted).await?;
        sealed.guards.extend(entry);
        drop((old, detached));
        let version = record.map(|record| record.modified);
        self.persist(version, sealed, logged, options.dry_run).await.map(Evaluated::Decided)
    }

    /// `None` if the undo history omits this write.
    fn history_context<'c>(&'c self, name: &'c str, dry_run: bool) -> Option<WriteContext<'c>> {
        (!dry_run && self.history.is_recording(self.store)).then(|| self.write_context(name))
    }

    fn write_context<'c>(&'c self, name: &'c str) -> WriteContext<'c> {
        let (target, now) = (ResourceRef { name, ..self.target }, self.world.clock.now());
        WriteContext { store: self.store, identity: &self.caller.identity, target, now, undoing: self.undoing }
    }

    /// The change log's entry for a create or an update, if it gets one.
    fn describe_put(&self, old: Option<&Value>, new: &Value, options: &WriteOptions) -> Option<Box<ObjectChange>> {
        if options.dry_run || !ObjectChange::is_recorded(self.caller, &self.target) {
            return None;
        }
        let verb = if old.is_some() { ChangeVerb::Update } else { ChangeVerb::Create };
        ObjectChange::describe(self.caller, verb, self.writer("", options).manager, old, new)
    }

    fn log_deletion(&self, object: &Value, revision: Revision, options: &DeleteOptions) {
        // A restore's deletions are inner writes too, but only an eviction already has the turn in the pod's queue.
        let is_eviction = self.is_inner && self.queues.is_none();
        let verb = if is_eviction { ChangeVerb::Evict } else { ChangeVerb::Delete };
        if !options.dry_run
            && ObjectChange::is_recorded(self.caller, &self.target)
            && let Some(change) = ObjectChange::describe(self.caller, verb, "", None, object)
        {
            self.change_log.record(&self.target, *change, revision, self.world.clock.now());
        }
    }

    /// Decodes the current version, if there is one. Parts are detached only if no stage of this write reads them.
    async fn read_current(
        &self,
        record: Option<&Record>,
        change: Change<'_>,
        options: &WriteOptions,
    ) -> Result<(Option<Value>, Detached), Status> {
        let resource = self.target.resource;
        let may_detach = change.allows_detached_managers(self.is_inner || self.undoing.is_some())
            && self.target.subresource != Some("scale")
            && resource.stored_as.is_none()
            // Their size limit counts the managers.
            && resource.id != id::EVENTS;
        let options = RequestOptions::Write(options);
        let Some(record) = record else {
            let is_detached = may_detach && !self.has_external(Operation::Create, None, options);
            return Ok((None, if is_detached { Detached::new() } else { Detached::default() }));
        };
        // A stored custom object is pruned, and may be converted, when it is read.
        let may_detach = may_detach && resource.custom().is_none();
        let is_spec_fixed = self.target.subresource == Some("status") && change.ignores_spec();
        let Some((mut old, mut detached)) = may_detach.then(|| Detached::read(record, is_spec_fixed)).flatten() else {
            return Ok((Some(self.read(record, change).await?), Detached::default()));
        };
        if self.has_external(Operation::Update, Some(&old), options) {
            detached.attach(&mut old)?;
        }
        normalize_numbers(resource, &mut old);
        Ok((Some(old), detached))
    }

    /// Whether a webhook or a policy will see the object.
    fn has_external(&self, operation: Operation, old: Option<&Value>, options: RequestOptions<'_>) -> bool {
        !self.is_inner && self.admission.has_external(&self.request(operation, old, options, &Warnings::default()))
    }

    async fn read(&self, record: &Record, change: Change<'_>) -> Result<Value, Status> {
        let resource = self.target.resource;
        let object = match resource.conversion {
            Some(_) => self.conversions.read_stored(resource, record).await,
            None => self.conversions.read(resource, record).await,
        };
        match object {
            Err(status) if status.reason == Reason::StorageReadError && matches!(change, Change::Replace(_)) => {
                Ok(stand_in(resource, record, self.new_uid(), self.world.clock.now()))
            }
            // Older releases stored numbers as they were sent.
            object => object.map(|mut object| {
                normalize_numbers(resource, &mut object);
                object
            }),
        }
    }

    /// The stages from decoding to validating admission.
    async fn admit(
        &self,
        current: Option<Current<'_>>,
        mut detached: Detached,
        change: Change<'_>,
        options: &WriteOptions,
        plugin_warnings: &Warnings,
    ) -> Result<Admitted, Status> {
        let (row, old) = (self.target.rules_row(), current.map(|current| current.object));
        // Read first: noting an update can attach the managers of the new object, but not those of the old one.
        let is_detached = detached.managers.is_detached();
        let api_version = self.target.resource.api_version();
        let writer = self.writer(&api_version, options);
        let (mut object, mut warnings) = self.decode(current, change, options, &writer).await?;
        let suffix = if old.is_none() { name_suffix(&mut self.world.entropy.fork()) } else { String::new() };
        let uid = self.new_uid();
        self.target.check_namespace(&object)?;
        warnings.extend(strategy::merge_owners(&mut object));
        detached.apply_defaults(row, &mut object)?;
        normalize_numbers(row, &mut object);
        // As in Kubernetes, the fields that a binding or an eviction sets have no manager.
        // A restored object keeps the managers that it had.
        let is_unmanaged = self.is_inner || (old.is_none() && self.undoing.is_some());
        if !is_unmanaged && !matches!(change, Change::Apply(_) | Change::ApplyScale(_) | Change::ApplyOwn(_)) {
            detached.managers.note_update(row, old, &mut object, &writer);
        }
        if let Some(old) = old.filter(|old| has_other_managers(row, old)) {
            versions::note_update(self.versioned(&writer, options), change, old, &mut object).await?;
        }

        let operation = if old.is_some() { Operation::Update } else { Operation::Create };
        let request = self.request(operation, old, RequestOptions::Write(options), plugin_warnings);
        let request = AdmissionRequest { is_detached, ..request };
        let subject = (!self.is_inner).then(|| Subject::new(self.admission, &self.target, request));
        let is_mutated = if let Some(subject) = &subject { subject.mutate(change, &mut object).await? } else { false };
        if is_mutated {
            normalize_numbers(row, &mut object);
        }

        let is_name_generated = text(&object, "/metadata/name").is_empty();
        let stamp = Stamp { now: self.world.clock.now(), uid, suffix: &suffix, requester: &self.caller.identity };
        self.apply_strategy(old, &mut object, &stamp)?;
        let name = text(&object, "/metadata/name").to_owned();
        self.admission.prepare(&self.pending(operation, &name, old), &mut object)?;
        if let (Change::ApplyOwn(config), Some(old)) = (change, old) {
            detached.managers.note_own(row, old, &mut object, config, &writer);
        }

        // The body of a POST was checked against the rules of its own version before it was converted.
        if is_mutated || !matches!(change, Change::Create(_)) {
            self.validate_requested_version(old, &object)?;
        }
        warnings.extend(self.validate(&name, old, &object).await?);
        if let Some(subject) = subject {
            subject.validate(&name, &object).await?;
        }
        Ok(Admitted { object, detached, name, is_name_generated, warnings })
    }

    /// The write, for an object that has field managers in other versions.
    fn versioned<'w>(&'w self, writer: &'w Writer<'w>, options: &WriteOptions) -> VersionedWrite<'w> {
        VersionedWrite { resource: self.target.resource, writer, force: options.force, converter: self.conversions }
    }

    async fn decode(
        &self,
        current: Option<Current<'_>>,
        change: Change<'_>,
        options: &WriteOptions,
        writer: &Writer<'_>,
    ) -> Result<(Value, Vec<String>), Status> {
        // A merge copies the default of a list's key for each item, before the object is defaulted.
        if let Change::Apply(config) = change {
            default::check_size(self.target.resource, config)?;
        }
        let Some(Current { record, object: old }) = current else {
            return Ok((change.first_version(&self.target, writer)?, Vec::new()));
        };
        let (mut new, warnings) = match change {
            Change::Apply(config) if has_other_managers(self.target.resource, old) => {
                (versions::apply(self.versioned(writer, options), old, config).await?, Vec::new())
            }
            _ => change.next_version(&self.target, old, options, writer)?,
        };
        if let Some(stored) = self.leases.version(record, text(&new, "/metadata/resourceVersion"))
            && let Some(version) = new.pointer_mut("/metadata/resourceVersion")
        {
            *version = stored.to_string().into();
        }
        change.check_preconditions(&self.target, record.modified, old, &new)?;
        // A missing or changed workload is reported first.
        if let Change::ApplyScale(config) = change {
            require_type(config)?;
        }
        Ok((new, warnings))
    }

    /// A strategy may rebuild the object from the old one, so the field managers stay outside while it runs.
    fn apply_strategy(&self, old: Option<&Value>, object: &mut Value, stamp: &Stamp<'_>) -> Result<(), Status> {
        let row = self.target.rules_row();
        let Some(old) = old else {
            strategy::prepare_create(row, self.target.namespace, object, stamp)?;
            self.undoing.iter().for_each(|undoing| undoing.restore_uid(object));
            return Ok(());
        };
        let managers = managed::take_managers(object);
        strategy::prepare_update(row, self.written_part(), old, object, stamp)?;
        managed::put_managers(object, managers);
        Ok(())
    }

    /// The subresource whose strategy and validation apply. A `Scale` changes the workload itself.
    fn written_part(&self) -> Option<&'a str> {
        self.target.subresource.filter(|name| *name != "scale")
    }

    fn validate_requested_version(&self, old: Option<&Value>, new: &Value) -> Result<(), Status> {
        let Some(conversion) = self.target.resource.conversion else { return Ok(()) };
        let requested = |object: &Value| (conversion.from_storage)(object.clone());
        validate::as_written(self.target.resource, old.map(requested).as_ref(), &requested(new))
    }

    /// Returns the warnings of validation rules.
    async fn validate(&self, name: &str, old: Option<&Value>, new: &Value) -> Result<Vec<String>, Status> {
        let row = self.target.rules_row();
        let check = || match old {
            Some(old) => (self.target.resource, validate::update(row, self.written_part(), old, new)),
            None => (row, validate::create(row, new)),
        };
        // Even a small definition, policy or match condition can take long to compile.
        let compiles = (row.id == id::CUSTOM_RESOURCE_DEFINITIONS || is_admission_configuration(row))
            && self.target.subresource.is_none();
        let (reported, mut causes) = if compiles { Box::pin(pool::offload(async { check() })).await } else { check() };
        let warnings = match row.custom().and_then(|custom| custom.schema_with_rules()) {
            Some(schema) => rules::evaluate(schema, self.target.subresource, old, new, &mut causes).await,
            None => Vec::new(),
        };
        if !causes.is_empty() {
            return Err(Status::invalid(reported.id.group, reported.kind, name, causes));
        }
        Ok(warnings)
    }

    /// An unchanged object is still rewritten if it is unreadable or in an earlier storage version. Storage migration relies on that.
    fn is_in_storage_version(&self, record: &Record) -> bool {
        let resource = self.target.resource;
        record.is_readable() && (resource.custom().is_none() || resource.stored_row().is_version_of(&record.value))
    }

    /// Conversion, the commit guards and encoding.
    async fn seal(&self, current: Option<Current<'_>>, admitted: Admitted) -> Result<Sealed, Status> {
        let Admitted { mut object, detached, name, is_name_generated, mut warnings } = admitted;
        let target = ResourceRef { name: &name, ..self.target };
        let resource = target.resource;
        self.add_warnings(current.map(|current| current.object), &object, &mut warnings);
        debug_assert!(
            detached.spec.is_none() || current.is_some_and(|old| old.object.get("spec") == object.get("spec"))
        );
        let is_removed = current.is_some() && strategy::finished(resource, &object);
        let mut old = current.map(|current| Cow::Borrowed(current.object));
        if resource.custom().is_some() && resource.stored_as.is_some() {
            object = self.conversions.to_storage(resource, object).await?;
            old = current.and_then(|current| parse(&current.record.value).ok()).map(Cow::Owned).or(old);
        } else if let Some(custom) = resource.custom() {
            custom.default_status(&mut object);
        }

        let operation = match current {
            None => Operation::Create,
            Some(_) if is_removed => Operation::Delete,
            Some(_) => Operation::Update,
        };
        let guards = self.admission.guard(&self.pending(operation, &name, old.as_deref()), &object)?;
        let encoded = encode_with(&target.key().resource, &object, &detached);
        let (encoded, checked) = encoded.map_err(|error| unencodable(&target, &error))?;
        let generate_name = is_name_generated.then(|| text(&object, "/metadata/generateName").to_owned());
        Ok(Sealed { name, generate_name, encoded, checked, is_removed, guards, warnings })
    }

    /// Commits a write that replaces `version`, or creates the object if there is none.
    async fn persist(
        &self,
        version: Option<Revision>,
        sealed: Sealed,
        logged: Option<Box<ObjectChange>>,
        dry_run: bool,
    ) -> Result<Written, Failure> {
        let Sealed { name, generate_name, encoded, checked, is_removed, guards, warnings } = sealed;
        let target = ResourceRef { name: &name, ..self.target };
        let key = target.key();
        let next = (!is_removed).then_some(checked);
        let revision = match self.commit_object(&key, version, next, guards, dry_run).await {
            Ok((revision, _)) => revision,
            Err(error) if version.is_some() => return Err(self.commit_failure(&key, &error)),
            Err(error) => return Err(self.create_failure(&target, generate_name.as_deref(), &error)),
        };
        if let Some(change) = logged {
            self.change_log.record(&target, *change, revision, self.world.clock.now());
        }
        let value = self.response(&encoded, revision).await?;
        Ok(Written { value, revision, created: version.is_none(), warnings })
    }

    fn add_warnings(&self, old: Option<&Value>, new: &Value, warnings: &mut Vec<String>) {
        let row = self.target.rules_row();
        match old {
            Some(old) if self.target.subresource == Some("ephemeralcontainers") => {
                return warnings.extend(no_effect::of_change(row, old, new));
            }
            Some(_) if self.target.subresource.is_some() => return,
            Some(old) => {
                warnings.extend(validate::warnings_on_update(row, old, new));
                warnings.extend(no_effect::of_change(row, old, new));
            }
            None => {
                warnings.extend(validate::warnings_on_create(row, new));
                warnings.extend(no_effect::of(row, new));
            }
        }
        warnings.extend(ingress_warnings(self.store, row, new));
    }

    /// The written object in the requested version.
    async fn response(&self, encoded: &Encoded, revision: Revision) -> Result<Bytes, Status> {
        let (resource, value) = (self.target.resource, encoded.at(revision));
        let is_unwritten = revision == Revision(0);
        if resource.stored_as.is_none() && !is_unwritten {
            return Ok(value);
        }
        let mut object = self.conversions.to_requested(resource, parse(&value)?).await?;
        if is_unwritten && let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("resourceVersion");
        }
        serde_json::to_vec(&object).map(Bytes::from).map_err(|error| Status::internal(error.to_string()))
    }

    async fn delete_version(&self, record: &Record, options: &DeleteOptions) -> Result<Evaluated<Deleted>, Failure> {
        let (target, now) = (&self.target, self.world.clock.now());
        let (mut object, detached) = self.read_deleted(record, options, now)?;
        let mut preconditions = options.preconditions.clone();
        preconditions.resource_version.take_if(|version| self.leases.version(record, version).is_some());
        target.check_preconditions(&object, &preconditions)?;
        let mut warnings = self.admit_deletion(record, &object, &detached, options).await?;
        let orphans = options.propagation == Some(Propagation::Orphan);
        warnings.extend(self.write_context(target.name).deletion_warnings(self.history, record, &object, orphans));

        let about = target.about(&object);
        let context = self.history_context(target.name, options.dry_run);
        let entry = context.and_then(|context| context.entry_of_deletion(record, &object));
        let (next, mut guards, marked) =
            match strategy::deletion(target.resource, &object, options.grace_seconds, options.propagation) {
                Deletion::Pending => {
                    let value = self.deletion_response(record, record.value.clone()).await?;
                    let pending = Deleted { value, revision: record.modified, gone: false, about, warnings };
                    return Ok(Evaluated::Unchanged(pending, record.modified));
                }
                Deletion::Now => {
                    let pending = self.pending(Operation::Delete, target.name, Some(&object));
                    (None, self.admission.guard(&pending, &Value::Null)?, None)
                }
                Deletion::Mark(mark) => {
                    strategy::mark(target.resource, &mut object, &mark, now);
                    let encoded = encode_with(&record.key.resource, &object, &detached);
                    let (encoded, checked) = encoded.map_err(|error| unencodable(target, &error))?;
                    (Some(checked), Vec::new(), Some(encoded))
                }
            };
        guards.extend(entry);
        let committed = self.commit_object(&record.key, Some(record.modified), next, guards, options.dry_run).await;
        let (revision, lacks_history) = committed.map_err(|error| self.commit_failure(&record.key, &error))?;
        warnings.extend(lacks_history.then(|| UNRECORDED.to_owned()));
        self.log_deletion(&object, revision, options);
        let value = match &marked {
            Some(encoded) => self.deletion_response(record, encoded.at(revision)).await?,
            None if record.is_readable() => self.deletion_response(record, at_revision(record, revision)).await?,
            None => Bytes::from(object.to_string()),
        };
        Ok(Evaluated::Decided(Deleted { value, revision, gone: marked.is_none(), about, warnings }))
    }

    fn read_deleted(
        &self,
        record: &Record,
        options: &DeleteOptions,
        now: Timestamp,
    ) -> Result<(Value, Detached), Status> {
        if !record.is_readable() {
            return Ok((stand_in(self.target.resource, record, self.new_uid(), now), Detached::default()));
        }
        let Some((mut object, mut detached)) = Detached::read(record, true) else {
            return Ok((parse(&record.value)?, Detached::default()));
        };
        if self.has_external(Operation::Delete, Some(&object), RequestOptions::Delete(options)) {
            detached.attach(&mut object)?;
        }
        Ok((object, detached))
    }

    async fn admit_deletion(
        &self,
        record: &Record,
        old: &Value,
        detached: &Detached,
        options: &DeleteOptions,
    ) -> Result<Vec<String>, Status> {
        if self.is_inner {
            return Ok(Vec::new());
        }
        let (resource, warnings) = (self.target.resource, Warnings::default());
        let request = self.request(Operation::Delete, Some(old), RequestOptions::Delete(options), &warnings);
        let request = AdmissionRequest { is_detached: detached.managers.is_detached(), ..request };
        // Built-in plugins read only the metadata of kinds with several versions, so they need no conversion.
        let is_converted = resource.needs_conversion(&record.value, record.modified) && record.is_readable();
        let converted = if is_converted && self.admission.has_external(&request) {
            Some(self.conversions.read(resource, record).await?)
        } else {
            None
        };
        let request = AdmissionRequest { old: converted.as_ref().or(request.old), ..request };
        let admitted = self.admission.admit(&request, &mut Value::Null, &|_, _| Ok(())).await;
        with_warnings(admitted, warnings).map(|(_, warnings)| warnings)
    }

    /// Converts `value`, a later state of `record`. Controllers discard the response and must not depend on a converter.
    /// A conversion webhook is not called here but in `delete.rs`, after the write has left the queue of its key.
    async fn deletion_response(&self, record: &Record, value: Bytes) -> Result<Bytes, Status> {
        if self.caller.identity.is_controller() || self.target.resource.has_conversion_webhook() {
            return Ok(value);
        }
        let stored = Record::copied(record.key.clone(), record.modified, value.clone());
        // The deletion has succeeded, so a failed conversion must not turn the response into an error.
        Ok(self.conversions.present(self.target.resource, &stored).await.unwrap_or(value))
    }

    /// Stores `next`, or else removes the object, if it is still at `version` or still absent.
    /// A dry run returns that version, or zero. The flag is set if the history entry had to be left out.
    async fn commit_object(
        &self,
        key: &ObjectKey,
        version: Option<Revision>,
        next: Option<Box<CheckedVersion>>,
        guards: Vec<Op>,
        dry_run: bool,
    ) -> Result<(Revision, bool), store::Error> {
        if dry_run {
            let taken = || self.store.of(self.target.resource.storage()).get(key).map(|record| record.modified);
            let conflict = |actual| Err(store::Error::Conflict { key: key.clone(), actual: Some(actual) });
            return version.map_or_else(|| taken().map_or(Ok(Revision(0)), conflict), Ok).map(|at| (at, false));
        }
        let put = next.as_ref().map(|next| OpAction::Put { value: next.json.clone(), splice: next.splice });
        let action = put.unwrap_or(OpAction::Delete);
        // The cache reads every change except those of Events, which have a store of their own.
        if let Some(next) = next.filter(|_| !key.is(id::EVENTS)) {
            next.announce(key);
        }
        let write = Op { key: key.clone(), expect: version.map_or(Expect::Absent, Expect::Revision), action };
        let ops: Vec<Op> = std::iter::once(write).chain(guards).collect();
        let without_history =
            ops.split_last().filter(|(last, _)| is_undo(&last.key.resource)).map(|(_, rest)| rest.to_vec());
        let committed = match (self.commit(ops).await, without_history) {
            // Nothing was written. History must not prevent a write, least of all a deletion that frees a full disk.
            (Err(store::Error::DiskFull | store::Error::Invalid), Some(ops)) => {
                self.commit(ops).await.map(|revision| (revision, true))
            }
            (committed, _) => committed.map(|revision| (revision, false)),
        };
        committed.inspect_err(|_| CheckedVersion::withdraw(key))
    }

    /// Commits `ops` in one transaction, under the caller's fence.
    pub async fn commit(&self, mut ops: Vec<Op>) -> Result<Revision, store::Error> {
        let storage = self.target.resource.storage();
        // A plan made before a restore began must not commit during it, even through a replica that lags.
        if self.caller.pauses_for_restore && storage != id::EVENTS {
            ops.push(pause_check(self.store, &ops));
        }
        let txn = Txn { ops, fence: self.caller.fence.clone(), cause: self.caller.cause };
        let span = self.span("commit");
        let outcome = self.store.of(storage).commit(txn).await;
        span.end(outcome.is_err());
        outcome.map(|outcome| outcome.revision)
    }

    fn span(&self, name: &str) -> TraceSpan {
        trace::span(self.caller.cause, name)
            .with("shoal.resource", &self.target.resource.id.plural)
            .with("k8s.namespace.name", &self.target.namespace)
            .with("shoal.object", &self.target.name)
            .with("user.name", &self.caller.identity.user)
    }

    fn commit_failure(&self, own_key: &ObjectKey, error: &store::Error) -> Failure {
        match error {
            store::Error::Conflict { key, .. } if key == own_key => Failure::LostRace,
            store::Error::Conflict { .. } => Failure::Contended(self.target.conflict(MODIFIED)),
            _ => Failure::Rejected(store_failure(error)),
        }
    }

    fn create_failure(&self, named: &ResourceRef<'_>, generate_name: Option<&str>, error: &store::Error) -> Failure {
        let store::Error::Conflict { key, .. } = error else { return Failure::Rejected(store_failure(error)) };
        let (group, plural) = (named.resource.id.group, named.resource.id.plural);
        if let Some(prefix) = generate_name {
            let mut status = Status::already_exists(group, plural, prefix);
            status.message = format!(
                "{plural} {prefix:?} already exists, the server was not able to generate a unique name for the object"
            );
            status.retry_after_seconds = Some(1);
            return Failure::Contended(status);
        }
        if *key != named.key() {
            return Failure::Contended(named.conflict("please try again"));
        }
        // An update or an apply continues with the object that now exists.
        if !self.target.name.is_empty() {
            return Failure::LostRace;
        }
        let mut status = Status::already_exists(group, plural, named.name);
        if named.stored(self.store).is_some_and(|record| record.is_terminating()) {
            status.message = format!("object is being deleted: {}", status.message);
        }
        Failure::Rejected(status)
    }

    /// The client's request, for request admission.
    fn request<'r>(
        &'r self,
        operation: Operation,
        old: Option<&'r Value>,
        options: RequestOptions<'r>,
        warnings: &'r Warnings,
    ) -> AdmissionRequest<'r> {
        AdmissionRequest {
            clock: &*self.world.clock,
            catalog: self.catalog,
            conversions: self.conversions,
            metrics: self.metrics,
            webhook_client: self.webhook_client,
            webhook_calls: &self.caller.webhook_calls,
            cause: self.caller.cause,
            identity: &self.caller.identity,
            operation,
            resource: self.target.resource,
            subresource: self.target.subresource,
            namespace: self.target.namespace,
            name: self.target.name,
            old,
            is_detached: false,
            dry_run: match options {
                RequestOptions::Write(options) => options.dry_run,
                RequestOptions::Delete(options) => options.dry_run,
                RequestOptions::None => false,
            },
            options,
            warnings,
            audit: &self.caller.audit,
            store: self.store,
            entropy: &*self.world.entropy,
        }
    }

    fn pending<'r>(&'r self, operation: Operation, name: &'r str, old: Option<&'r Value>) -> PendingCommit<'r> {
        PendingCommit {
            identity: &self.caller.identity,
            operation,
            resource: self.target.resource.stored_row(),
            namespace: self.target.namespace,
            name,
            old,
            store: self.store,
            entropy: &*self.world.entropy,
        }
    }

    /// The field manager of the write.
    fn writer<'r>(&'r self, api_version: &'r str, options: &'r WriteOptions) -> Writer<'r> {
        let names = [options.field_manager.as_str(), options.client.as_str(), self.caller.identity.manager_name()];
        Writer {
            manager: names.into_iter().find(|name| !name.is_empty()).unwrap_or_default(),
            is_named: !options.field_manager.is_empty() || !options.client.is_empty(),
            api_version,
            subresource: self.target.subresource,
            now: self.world.clock.now(),
        }
    }

    fn new_uid(&self) -> Uid {
        Uid::random(&mut self.world.entropy.fork())
    }
}

/// The error for an object that has no encoding.
fn unencodable(target: &ResourceRef<'_>, error: &encode::Error) -> Status {
    let (kind, version) = (target.resource.kind, target.resource.version);
    match error {
        encode::Error::TooLarge(_) => {
            Status::new(Reason::RequestEntityTooLarge, format!("{kind} {:?} is too large: {error}", target.name))
        }
        encode::Error::Shape | encode::Error::Unbounded(_) => Status::bad_request(error.to_string()),
        encode::Error::Unreadable(why) => {
            Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {why}"))
        }
    }
}
