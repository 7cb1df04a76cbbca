//! Server-side apply: a configuration becomes part of an object, and who applies it manages what it says. Also who manages what any
//! other write changes.

use serde_json::{Value, json};

use super::update::{Modification, check_name};
use super::{Caller, Registry, ResourceRef, Written};
use crate::body_type::check_object;
use crate::options::WriteOptions;
use shoal_kube::managed::{self, Writer};
use shoal_kube::schema::Fault;
use shoal_kube::status::{Reason, Status};
use shoal_model::Revision;
use shoal_plan::write;

impl Registry {
    /// Applies a configuration; creates the object where there is none.
    pub async fn apply(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        mut config: Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        declared(place, &config)?;
        let mut warnings = check_object(place.resource, &config, options.field_validation, &options.duplicates)?;
        identify(place, &mut config)?;
        let config = place.resource.to_storage(config);
        let mut written = match self.change(caller, place, &Modification::Apply(&config), options).await {
            Err(status) if status.reason == Reason::NotFound && place.subresource.is_none() => {
                self.create_applied(caller, place, &config, options).await?
            }
            changed => changed?,
        };
        written.warnings.append(&mut warnings);
        Ok(written)
    }

    /// Applies a status or annotations for one of the cluster's own writers, to an object that exists.
    pub(super) async fn apply_own(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        mut config: Value,
        (uid, revision): (Option<String>, Option<Revision>),
        options: &WriteOptions,
    ) -> Result<Revision, Status> {
        check_own(place, &config)?;
        check_object(place.resource, &config, options.field_validation, &[])?;
        for (name, said) in [("uid", uid), ("resourceVersion", revision.map(|revision| revision.to_string()))] {
            said.into_iter().for_each(|said| write::set_at(&mut config, &["metadata", name], said));
        }
        self.change(caller, place, &Modification::ApplyOwn(&config), options).await.map(|written| written.revision)
    }

    async fn create_applied(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        config: &Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        let row = place.resource.stored_row();
        let api_version = place.resource.api_version();
        let writer = self.writer(caller, place.subresource, &api_version, options);
        let body = managed::apply(row, None, config, &writer, options.force)?;
        let body = place.resource.to_shown(body);
        let options = WriteOptions { applied: true, duplicates: Vec::new(), ..options.clone() };
        let created = self.create(caller, place.resource, place.namespace, body, &options).await;
        // Somebody else was quicker: it is there now.
        if created.as_ref().is_err_and(|status| status.reason == Reason::AlreadyExists) {
            return self.change(caller, place, &Modification::Apply(config), &options).await;
        }
        created
    }

    /// Who a write is by.
    pub(super) fn writer<'a>(
        &self,
        caller: &'a Caller,
        subresource: Option<&'a str>,
        api_version: &'a str,
        options: &'a WriteOptions,
    ) -> Writer<'a> {
        let names = [options.field_manager.as_str(), options.client.as_str(), caller.identity.manager_name()];
        let manager = names.into_iter().find(|name| !name.is_empty()).unwrap_or_default();
        let is_named = !options.field_manager.is_empty() || !options.client.is_empty();
        let subresource = subresource.or(options.part);
        Writer { manager, is_named, api_version, subresource, now: self.world.clock.now() }
    }
}

/// The cluster's own writers apply annotations, and the status through its subresource.
fn check_own(place: &ResourceRef<'_>, config: &Value) -> Result<(), Status> {
    let is_status = place.subresource == Some("status");
    let is_served = |(name, part): (&String, &Value)| match (name.as_str(), part.as_object()) {
        ("status", Some(_)) => is_status,
        ("metadata", Some(metadata)) => metadata.iter().all(|(name, all)| name == "annotations" && all.is_object()),
        _ => false,
    };
    if (is_status || place.subresource.is_none()) && config.as_object().is_some_and(|all| all.iter().all(is_served)) {
        return Ok(());
    }
    Err(Status::bad_request("a controller may apply only a status or annotations"))
}

/// Nobody can manage a field that the type does not have, whatever else is let pass.
fn declared(place: &ResourceRef<'_>, config: &Value) -> Result<(), Status> {
    let findings = place.resource.rules.check(place.resource, config);
    let Some(finding) = findings.iter().find(|finding| finding.fault == Fault::Unknown) else { return Ok(()) };
    Err(managed::untyped(config, &format!(".{}: field not declared in schema", finding.path)))
}

/// A configuration is about the object of its path, whose managers only the server writes.
pub(super) fn identify(place: &ResourceRef<'_>, config: &mut Value) -> Result<(), Status> {
    if config.pointer("/metadata/managedFields").is_some_and(|managers| !managers.is_null()) {
        return Err(Status::bad_request("metadata.managedFields must be nil"));
    }
    let Some(fields) = config.as_object_mut() else {
        return Err(Status::bad_request("an apply configuration must be an object"));
    };
    let metadata = fields.entry("metadata").or_insert_with(|| json!({}));
    if let Some(metadata) = metadata.as_object_mut() {
        metadata.entry("name").or_insert_with(|| place.name.into());
        if place.resource.namespaced {
            metadata.entry("namespace").or_insert_with(|| place.namespace.into());
        } else {
            metadata.remove("namespace");
        }
    }
    check_name(place, config)
}
