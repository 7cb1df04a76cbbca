//! Previews a custom resource whose CustomResourceDefinition the same manifests create or change.
//!
//! A dry run does not store the definition, so the object is validated here against the schema in the manifests.

use serde_json::Value;

use crate::client::manifest::Manifest;
use crate::client::resources::Resource;
use crate::client::{Session, escape, warnings};
use crate::explain::Planners;
use crate::failure::Failure;
use shoal_document::pointer::{at, list, text};

pub async fn preview(
    session: &Session,
    definition: &Manifest,
    manifest: &Manifest,
    planners: &dyn Planners,
) -> Result<(), Failure> {
    let resource = defined_resource(&definition.object, &manifest.object);
    let name = text(&manifest.object, "/metadata/name");
    if name.is_empty() {
        return Err(Failure::new("metadata.name is missing; apply requires a name"));
    }
    let unknown = planners.validate(&definition.object, &resource.version, &manifest.object)?;
    let check = if unknown.is_some() { "validated" } else { "only the full binary can validate it" };
    for path in unknown.unwrap_or_default() {
        warnings::print(&format!("{}: unknown field {path:?}", manifest.place));
    }
    let namespace = Some(text(&manifest.object, "/metadata/namespace")).filter(|namespace| !namespace.is_empty());
    let exists = exists(session, &resource, namespace.unwrap_or(&session.namespace), name).await?;
    let outcome = if exists { "configured" } else { "created" };
    println!(
        "{} would be {outcome} ({check} against the definition at {})",
        resource.qualified(name),
        definition.place
    );
    Ok(())
}

fn defined_resource(definition: &Value, object: &Value) -> Resource {
    let kind = text(object, "/kind");
    let singular = Some(text(definition, "/spec/names/singular")).filter(|singular| !singular.is_empty());
    Resource {
        group: text(definition, "/spec/group").to_owned(),
        version: text(object, "/apiVersion").rsplit('/').next().unwrap_or_default().to_owned(),
        kind: kind.to_owned(),
        plural: text(definition, "/spec/names/plural").to_owned(),
        singular: singular.unwrap_or(kind).to_lowercase(),
        short_names: Vec::new(),
        categories: Vec::new(),
        namespaced: text(definition, "/spec/scope") == "Namespaced",
    }
}

/// Whether the object exists in any version that the stored definition serves.
async fn exists(session: &Session, resource: &Resource, namespace: &str, name: &str) -> Result<bool, Failure> {
    let definition_name = escape(&format!("{}.{}", resource.plural, resource.group));
    let path = format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{definition_name}");
    let stored = session.find(&path).await?.unwrap_or_default();
    let Some(served) = list(&stored, "/spec/versions").iter().find(|entry| at(entry, "/served") == true) else {
        return Ok(false);
    };
    let resource = Resource { version: text(served, "/name").to_owned(), ..resource.clone() };
    Ok(session.find(&resource.path(Some(namespace), Some(name))).await?.is_some())
}
