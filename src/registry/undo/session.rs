//! One user's request to the history: its permissions, and its writes as that user.

use serde_json::Value;

use super::rows::{UndoReader, home};
use crate::Registry;
use crate::admission::UNDO_FIELD_MANAGER;
use crate::audit::AuditRecord;
use crate::authz::{ALL_FIELDS, Authorizer, Named, RequestAttributes};
use crate::body_type::check_object;
use crate::caller::Caller;
use crate::identity::Identity;
use crate::options::{FieldValidation, PatchKind, WriteOptions};
use crate::target::{ResourceRef, row};
use crate::write::change::{Change, NewObject};
use crate::write::history::Undoing;
use crate::write::pipeline::Pipeline;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_procedure::undo::entry::HistoryEntry;
use shoal_procedure::undo::resources::{NAMESPACES, SECRETS, SNAPSHOT_CONTENTS, VOLUMES};

const VOLUME_CONTROLLER: &str = "persistentvolume-controller";
const STATEFUL_SET_CONTROLLER: &str = "statefulset-controller";

/// Serves the requests of one user.
#[derive(Clone, Copy)]
pub struct UndoSession<'a> {
    pub(super) registry: &'a Registry,
    authorizer: &'a dyn Authorizer,
    pub(super) caller: &'a Caller,
}

/// One write of an undo or a purge.
pub(super) struct UndoWrite<'a> {
    pub target: ResourceRef<'a>,
    pub body: UndoBody,
    pub undoing: Undoing<'a>,
    pub dry_run: bool,
}

pub(super) enum UndoBody {
    Create(Value),
    Replace(Value),
    MergePatch(Value),
}

impl<'a> UndoSession<'a> {
    /// Returns 403 for a node, whose access to an object ends with the pods that use it and does not extend to its past.
    pub fn new(registry: &'a Registry, authorizer: &'a dyn Authorizer, caller: &'a Caller) -> Result<Self, Status> {
        if caller.identity.node_name().is_some() {
            return Err(Status::new(Reason::Forbidden, "forbidden: nodes cannot use the history"));
        }
        Ok(Self { registry, authorizer, caller })
    }

    pub(super) fn replica(&self) -> UndoReader<'a> {
        UndoReader { store: self.registry.store(), catalog: self.registry.catalog() }
    }

    /// Waits until this node has all acknowledged writes. Without a quorum only a read continues.
    pub(super) async fn catch_up(&self, is_write: bool) -> Result<(), Status> {
        let resource = row(id::NAMESPACES)?;
        if is_write {
            self.registry.barrier(resource).await
        } else {
            self.registry.wait_for(resource, None).await.map(drop)
        }
    }

    /// Authorizes `verb`. With an empty `namespace`, only a ClusterRoleBinding can allow it.
    pub(super) async fn authorize(
        &self,
        verb: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<(), Status> {
        let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
        let object = Named { group, plural, subresource: "", namespace, name, fields: &ALL_FIELDS };
        let action = RequestAttributes { identity: &self.caller.identity, verb, path: "", object: Some(object) };
        let decision =
            self.registry.authorization_webhook().decide(self.authorizer.decide(&action), &action, "*").await;
        decision.enforce(&action)
    }

    /// The entries of an object for which the user has `verb`, newest first.
    pub(super) async fn authorized_entries(
        &self,
        verb: &str,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Vec<HistoryEntry>, Status> {
        if resource.is_empty() || name.is_empty() || [resource, namespace, name].iter().any(|part| part.contains('/')) {
            return Err(Status::bad_request("resource and name are required, and cannot contain '/'"));
        }
        self.authorize(verb, resource, if resource == NAMESPACES { name } else { namespace }, name).await?;
        let replica = self.replica();
        let mut entries = replica.entries_of(resource, namespace, name).await;
        // An earlier namespace of this name may have belonged to other users.
        let has_foreign = entries.iter().any(|entry| !replica.has_same_namespace(entry));
        if has_foreign && self.authorize(verb, resource, "", name).await.is_err() {
            entries.retain(|entry| replica.has_same_namespace(entry));
        }
        Ok(entries)
    }

    /// The entries that the user may read, newest first. `get` on a name covers the object that has it or had it last.
    /// Earlier objects of that name need `list`.
    pub(super) async fn readable_entries(
        &self,
        resource: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Vec<HistoryEntry>, Status> {
        let mut entries = self.authorized_entries("get", resource, namespace, name).await?;
        let Some(newest) = entries.first() else { return Ok(entries) };
        let uid = self.replica().live_uid(&newest.key).unwrap_or_else(|| newest.header.uid.clone());
        let is_current = |entry: &HistoryEntry| entry.header.uid == uid || entry.restored_uid() == uid;
        if !entries.iter().all(is_current) && self.authorize("list", resource, namespace, "").await.is_err() {
            entries.retain(is_current);
        }
        Ok(entries)
    }

    /// The earlier values of a Secret need `update`, whether they are shown or written back. `get` covers only the
    /// current ones, because a password is replaced when a reader must lose it.
    pub(super) async fn authorize_earlier_values(&self, entry: &HistoryEntry) -> Result<(), Status> {
        if !entry.is(SECRETS) {
            return Ok(());
        }
        let decision = self.authorize("update", SECRETS, self.scope_of(entry), &entry.key.name).await;
        decision.map_err(|denial| {
            let message = format!("{}; the earlier values of a Secret need the verb update", denial.message);
            Status { message, ..denial }
        })
    }

    /// The namespace in which access to `entry` is authorized.
    pub(super) fn scope_of<'e>(&self, entry: &'e HistoryEntry) -> &'e str {
        if self.replica().has_same_namespace(entry) { home(entry) } else { "" }
    }

    /// Adds the access to an object's past to the audit log, as if it were a request for the object.
    pub(super) fn audit_access(&self, verb: &str, entry: &HistoryEntry) {
        if let Some(resource) = self.replica().resource(entry) {
            let target = ResourceRef::object(resource, &entry.key.namespace, &entry.key.name);
            self.registry.audit_write(self.caller, verb, &target).set_outcome(200, None);
        }
    }

    /// Authorizes `write`, and passes it through admission and the audit log as the user.
    pub(super) async fn write(&self, write: UndoWrite<'_>) -> Result<(), Status> {
        let target = write.target;
        let (verb, name) = match write.body {
            UndoBody::Create(_) => ("create", ""),
            UndoBody::Replace(_) => ("update", target.name),
            UndoBody::MergePatch(_) => ("patch", target.name),
        };
        let namespace = if target.resource.id == id::NAMESPACES { name } else { target.namespace };
        let allowed = self.authorize(verb, &target.resource.id.to_string(), namespace, name).await;
        self.write_as(self.caller.identity.clone(), allowed, write).await
    }

    /// Writes the PersistentVolume of the user's claim, or the content of a snapshot, as the controller that created it.
    pub(super) async fn write_volume(&self, write: UndoWrite<'_>) -> Result<(), Status> {
        debug_assert!([VOLUMES, SNAPSHOT_CONTENTS].contains(&&*write.target.key().resource));
        self.write_as(Identity::controller(VOLUME_CONTROLLER), Ok(()), write).await
    }

    /// Writes a claim as the controller of the StatefulSet that the user may update.
    pub(super) async fn write_claim_owners(&self, write: UndoWrite<'_>) -> Result<(), Status> {
        self.write_as(Identity::controller(STATEFUL_SET_CONTROLLER), Ok(()), write).await
    }

    async fn write_as(
        &self,
        identity: Identity,
        allowed: Result<(), Status>,
        write: UndoWrite<'_>,
    ) -> Result<(), Status> {
        let caller = Caller { identity, ..self.caller.clone() };
        let (verb, code, body) = match &write.body {
            UndoBody::Create(body) => ("create", 201, body),
            UndoBody::Replace(body) => ("update", 200, body),
            UndoBody::MergePatch(body) => ("patch", 200, body),
        };
        // The audit log has the user's own request. A dry run must not look like a write there.
        let record = if write.dry_run {
            AuditRecord::default()
        } else {
            self.registry.audit_write(&caller, verb, &write.target)
        };
        record.set_request_body(body);
        let caller = Caller { audit: record.annotations(), ..caller };
        let result = match allowed {
            Ok(()) => self.run_pipeline(&caller, write).await,
            denied => denied,
        };
        record.set_result(code, &result);
        result
    }

    async fn run_pipeline(&self, caller: &Caller, write: UndoWrite<'_>) -> Result<(), Status> {
        let UndoWrite { target, body, undoing, dry_run } = write;
        let options = WriteOptions {
            dry_run,
            field_validation: FieldValidation::Ignore,
            field_manager: UNDO_FIELD_MANAGER.to_owned(),
            ..WriteOptions::default()
        };
        let pipeline = |target| Pipeline { undoing: Some(undoing), ..self.registry.pipeline(caller, target) };
        let written = match body {
            UndoBody::Create(object) => {
                check_object(target.resource, &object, options.field_validation, &[])?;
                let object = NewObject::new(object)?;
                pipeline(ResourceRef { name: "", ..target }).put(Change::Create(&object), &options).await
            }
            UndoBody::Replace(object) => {
                check_object(target.resource, &object, options.field_validation, &[])?;
                pipeline(target).put(Change::Replace(&object), &options).await
            }
            UndoBody::MergePatch(patch) => {
                pipeline(target).put(Change::Patch(PatchKind::Merge, &patch), &options).await
            }
        };
        written.map(drop)
    }
}
