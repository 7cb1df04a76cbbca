//! Server-side apply: a configuration is merged into an object, and its manager comes to own the fields that it sets.

use serde_json::{Value, json};

use crate::Registry;
use crate::body_type::check_object;
use crate::caller::Caller;
use crate::options::WriteOptions;
use crate::outcome::Written;
use crate::target::ResourceRef;
use crate::write::change::{Change, require_type};
use shoal_kube::managed;
use shoal_kube::schema::Fault;
use shoal_kube::status::Status;
use shoal_model::Revision;
use shoal_plan::write;

impl Registry {
    /// Applies a configuration, and creates the object if it does not exist.
    pub async fn apply(
        &self,
        caller: &Caller,
        place: &ResourceRef<'_>,
        mut config: Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        declared(place, &config)?;
        let mut warnings = check_object(place.resource, &config, options.field_validation, &options.duplicates)?;
        require_type(&config)?;
        identify(place, &mut config)?;
        let config = place.to_rules_form(config);
        let mut written = self.pipeline(caller, *place).put(Change::Apply(&config), options).await?;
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
        let written = self.pipeline(caller, *place).put(Change::ApplyOwn(&config), options).await?;
        Ok(written.revision)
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
    place.check_name(config)
}
