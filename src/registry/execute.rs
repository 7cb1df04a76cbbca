//! Planned commands, carried out with the verbs that clients use.

use futures::future::BoxFuture;
use serde_json::{Value, json};

use super::{Caller, Registry, ResourceRef, event, row};
use crate::authz;
use crate::backup::restore::current_scope;
use crate::options::{DeleteOptions, FieldValidation, PatchKind, Preconditions, WriteOptions};
use shoal_kube::catalog::Catalog;
use shoal_kube::kinds::custom_storage;
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::{Reason, Status};
use shoal_model::{ObjectKey, ResourceId, Revision};
use shoal_plan::Command;
use shoal_plan::cluster::restore::scope::RestoreScope;
use shoal_plan::rights::controllers::CRD_CONTROLLER;

type CommandFuture<'a> = BoxFuture<'a, Result<Option<Revision>, Status>>;

impl Registry {
    /// Carries out one command; the revision that it made, `None` where there was nothing to do, and where it is none of the
    /// log: nobody may wait for that of an event. Control actors are held to their roles here, so that none has a way around them.
    pub fn execute<'a>(
        &'a self,
        caller: &'a Caller,
        command: Command,
    ) -> BoxFuture<'a, Result<Option<Revision>, Status>> {
        let record = self.audit_command(caller, &command);
        if !record.is_enabled() {
            return self.run_command(caller, command);
        }
        Box::pin(async move {
            // The codes with and without a revision. An existing object is no error for a create, nor a missing one for a delete.
            let (written, skipped) = match &command {
                Command::Create { .. } if !writes_event(&command) => (201, 409),
                Command::Delete { .. } if !writes_event(&command) => (200, 404),
                Command::Create { .. } | Command::Bind { .. } | Command::Event { .. } => (201, 201),
                _ => (200, 200),
            };
            let caller = Caller { audit: record.annotations(), ..caller.clone() };
            let result = self.run_command(&caller, command).await;
            record.set_result(if matches!(result, Ok(None)) { skipped } else { written }, &result);
            result
        })
    }

    fn run_command<'a>(&'a self, caller: &'a Caller, command: Command) -> CommandFuture<'a> {
        Box::pin(async move {
            if caller.identity.is_controller() {
                authz::check(&authz::BuiltIn, &authz::action_of(&caller.identity, &command))?;
            }
            check_instance_deletion(caller, &command)?;
            self.check_not_paused(caller)?;
            let options = WriteOptions { field_validation: FieldValidation::Ignore, ..WriteOptions::default() };
            let catalog = self.catalog();
            let is_event = writes_event(&command);
            let made = match command {
                Command::Create { resource, namespace, body } => {
                    let created =
                        self.create(caller, current_row(&catalog, resource)?, &namespace, body, &options).await;
                    unless(Reason::AlreadyExists, created.map(|written| written.revision))
                }
                Command::Update { key, subresource, revision, mut body } => {
                    set(&mut body, "resourceVersion", revision.to_string().into());
                    self.replace(caller, &self.as_stored(&catalog, &key, subresource)?, body, &options).await.map(Some)
                }
                Command::Patch { key, subresource, body } => {
                    let place = self.patch_target(caller, &catalog, &key, subresource)?;
                    let written = match subresource {
                        Some("scale") => self.patch_scale(caller, &place, PatchKind::Merge, &body, &options).await?,
                        _ => self.patch(caller, &place, PatchKind::Merge, &body, &options).await?,
                    };
                    Ok(Some(written.revision))
                }
                Command::Apply { key, subresource, uid, revision, body } => {
                    let place = place(&catalog, &key, subresource)?;
                    self.apply_own(caller, &place, body, (uid, revision), &options).await.map(Some)
                }
                Command::Bind { key, uid, node } => {
                    let metadata = json!({ "name": &*key.name, "uid": uid });
                    let body = json!({ "metadata": metadata, "target": { "kind": "Node", "name": node } });
                    // The node may tell of the pod before the scheduler does.
                    self.told.begin(&uid, event::source(caller), self.world.clock.now());
                    let bound = self.bind(caller, &place(&catalog, &key, None)?, &body, &options).await;
                    if bound.is_err() {
                        self.told.abandon(&uid, event::source(caller));
                    }
                    bound.map(|written| Some(written.revision))
                }
                Command::Delete { key, uid, revision, propagation, grace_seconds } => {
                    let resource_version = revision.map(|revision| revision.to_string());
                    let preconditions = Preconditions { uid, resource_version };
                    let options = DeleteOptions { dry_run: false, preconditions, propagation, grace_seconds };
                    let deleted = self.delete(caller, &self.as_stored(&catalog, &key, None)?, &options).await;
                    unless(Reason::NotFound, deleted.map(|deleted| deleted.revision))
                }
                Command::Event { regarding, warning, reason, message } => {
                    self.record(caller, &regarding, warning, &reason, &message).await
                }
            }?;
            Ok(made.filter(|_| !(is_event && self.store.of(id::EVENTS).is_off_the_log())))
        })
    }

    /// Addresses a custom object in the version in which it is stored. Controllers read that version and change only
    /// metadata, so garbage collection and the deletion of namespaces and definitions call no conversion webhook.
    fn as_stored<'p>(
        &self,
        catalog: &'p Catalog,
        key: &'p ObjectKey,
        subresource: Option<&'p str>,
    ) -> Result<ResourceRef<'p>, Status> {
        let place = place(catalog, key, subresource)?;
        let custom = place.resource.custom().filter(|custom| custom.has_versions && place.subresource.is_none());
        let own = custom.and_then(|custom| {
            let record = self.stored(&place)?;
            custom.versioning.rows().iter().find(|row| row.is_version_of(&record.value))
        });
        Ok(own.map_or(place, |row| ResourceRef { resource: row, ..place }))
    }

    /// Only the migrator's patches convert an object to its storage version.
    fn patch_target<'p>(
        &self,
        caller: &Caller,
        catalog: &'p Catalog,
        key: &'p ObjectKey,
        subresource: Option<&'p str>,
    ) -> Result<ResourceRef<'p>, Status> {
        let is_migrator = caller.identity.manager_name() == shoal_plan::rights::controllers::STORAGE_MIGRATOR;
        if is_migrator { place(catalog, key, subresource) } else { self.as_stored(catalog, key, subresource) }
    }

    fn check_not_paused(&self, caller: &Caller) -> Result<(), Status> {
        if caller.pauses_for_restore && current_scope(&self.store) == Some(RestoreScope::Cluster) {
            return Err(Status::new(Reason::Conflict, "controllers are paused while a restore is in progress"));
        }
        Ok(())
    }

    async fn replace(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        body: Value,
        options: &WriteOptions,
    ) -> Result<Revision, Status> {
        let written = match place.subresource {
            Some("scale") => self.update_scale(caller, place, &body, options).await?,
            _ => self.update(caller, place, body, options).await?,
        };
        Ok(written.revision)
    }
}

/// The CRD controller may delete any custom resource, which no RBAC rule can express: its role covers all resources.
fn check_instance_deletion(caller: &Caller, command: &Command) -> Result<(), Status> {
    let Command::Delete { key, .. } = command else { return Ok(()) };
    if caller.identity.manager_name() != CRD_CONTROLLER || custom_storage(&key.resource).is_some() {
        return Ok(());
    }
    let (group, plural) = key.group_plural();
    Err(Status::forbidden(group, plural, &key.name, "the CRD controller may delete only custom resources"))
}

fn writes_event(command: &Command) -> bool {
    match command {
        Command::Event { .. } => true,
        Command::Create { resource, .. } => matches!(*resource, id::EVENTS | id::EVENTS_V1),
        Command::Update { key, .. }
        | Command::Patch { key, .. }
        | Command::Apply { key, .. }
        | Command::Bind { key, .. }
        | Command::Delete { key, .. } => key.is(id::EVENTS) || key.is(id::EVENTS_V1),
    }
}

pub(super) fn unless(reason: Reason, result: Result<Revision, Status>) -> Result<Option<Revision>, Status> {
    match result {
        Ok(revision) => Ok(Some(revision)),
        Err(status) if status.reason == reason => Ok(None),
        Err(status) => Err(status),
    }
}

/// A built-in or custom resource.
fn current_row(catalog: &Catalog, resource: ResourceId) -> Result<&Resource, Status> {
    match catalog.by_id(resource) {
        Some(known) => Ok(known),
        None => row(resource),
    }
}

fn place<'a>(
    catalog: &'a Catalog,
    key: &'a ObjectKey,
    subresource: Option<&'a str>,
) -> Result<ResourceRef<'a>, Status> {
    let (group, plural) = key.group_plural();
    // The storage version of a custom resource need not be served.
    let row = catalog.by_names(group, plural).filter(|row| row.stored_as.is_none() || row.custom().is_some());
    let resource = row.ok_or_else(|| Status::internal(format!("no such resource: {key}")))?.stored_row();
    Ok(ResourceRef { resource, subresource, namespace: &key.namespace, name: &key.name })
}

fn set(body: &mut Value, field: &str, value: Value) {
    if let Some(metadata) = body.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.insert(field.to_owned(), value);
    }
}
