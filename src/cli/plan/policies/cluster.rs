//! Reads the cluster as it would be after the manifests are applied. It sends only GET requests.

use std::collections::BTreeMap;

use http::Method;
use serde_json::Value;

use super::report::PolicyReport;
use crate::client::resources::Resource;
use crate::client::{JSON, Session, escape, request};
use crate::failure::Failure;
use shoal_kube::catalog::{Catalog, SharedCatalog};
use shoal_kube::json::{at, set, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Revision};
use shoal_policy::definition::{ParamKind, ParamRef};
use shoal_policy::matching::has_labels;

/// The number of objects that one list request asks for.
const PAGE_SIZE: usize = 500;

pub struct PlannedCluster<'a> {
    pub session: &'a Session,
    pub served: &'a [Resource],
    /// The objects of the manifests. They take precedence over stored objects of the same name.
    pub planned: &'a [Value],
    /// Has the custom resources that [`Self::define`] has read.
    pub catalog: SharedCatalog,
    namespaces: BTreeMap<String, Result<Value, Status>>,
}

/// The pages of a list.
pub struct ObjectPages<'a> {
    session: &'a Session,
    resource: &'a Resource,
    namespace: Option<&'a str>,
    /// `None` after the last page.
    token: Option<String>,
}

/// The result of a read that the user may not be allowed to make.
pub enum Reading {
    Found(Value),
    Missing,
    /// The server's message.
    Forbidden(String),
}

/// Why the parameters of a binding are not available.
#[derive(Clone)]
pub enum ParamFailure {
    /// The server would report this misconfiguration.
    Invalid(String),
    /// The user may not read them.
    Forbidden(String),
}

impl<'a> PlannedCluster<'a> {
    pub fn new(session: &'a Session, served: &'a [Resource], planned: &'a [Value]) -> Self {
        Self { session, served, planned, catalog: SharedCatalog::default(), namespaces: BTreeMap::new() }
    }

    /// The objects of the manifests that have this type.
    pub fn planned_of<'k>(&self, api_version: &'k str, kind: &'k str) -> impl Iterator<Item = &'a Value> + use<'a, 'k> {
        self.planned
            .iter()
            .filter(move |object| text(object, "/apiVersion") == api_version && text(object, "/kind") == kind)
    }

    pub fn resource(&self, api_version: &str, kind: &str) -> Option<&'a Resource> {
        self.served.iter().find(|resource| resource.kind == kind && resource.api_version() == api_version)
    }

    /// Reads one object. `namespace` is empty for a cluster-scoped one.
    pub async fn get(&self, api_version: &str, kind: &str, namespace: &str, name: &str) -> Result<Reading, Failure> {
        let planned = self.planned_of(api_version, kind).filter(|object| is_in(object, namespace));
        if let Some(object) = planned.filter(|object| text(object, "/metadata/name") == name).last() {
            return Ok(Reading::Found(object.clone()));
        }
        let Some(resource) = self.resource(api_version, kind) else { return Ok(Reading::Missing) };
        read(self.session, &resource.path(Some(namespace), Some(name))).await
    }

    /// Reads all objects of a type in `namespace`, ordered by name. The inner error is the server's 403 message.
    pub async fn list(
        &self,
        api_version: &str,
        kind: &str,
        namespace: &str,
    ) -> Result<Result<Vec<Value>, String>, Failure> {
        let mut objects = BTreeMap::new();
        let by_name = |object: Value| (text(&object, "/metadata/name").to_owned(), object);
        if let Some(resource) = self.resource(api_version, kind) {
            let mut pages = ObjectPages::new(self.session, resource, Some(namespace));
            while let Some(page) = pages.read().await? {
                match page {
                    Ok(items) => objects.extend(items.into_iter().map(by_name)),
                    Err(message) => return Ok(Err(message)),
                }
            }
        }
        objects
            .extend(self.planned_of(api_version, kind).filter(|object| is_in(object, namespace)).cloned().map(by_name));
        Ok(Ok(objects.into_values().collect()))
    }

    /// Reads a Namespace once. It is null if `name` is empty.
    pub async fn namespace(&mut self, name: &str) -> Result<&Result<Value, Status>, Failure> {
        if !name.is_empty() && !self.namespaces.contains_key(name) {
            let namespace = match self.get("v1", "Namespace", "", name).await? {
                Reading::Found(namespace) => Ok(namespace),
                Reading::Missing => Err(Status::not_found("", "namespaces", name)),
                Reading::Forbidden(message) => Err(Status::bad_request(message)),
            };
            self.namespaces.insert(name.to_owned(), namespace);
        }
        Ok(self.namespaces.entry(name.to_owned()).or_insert(Ok(Value::Null)))
    }

    /// Adds a custom resource to the catalog. An aggregated resource has no definition, and no policy applies to it.
    pub async fn define(&self, resource: &Resource, report: &mut PolicyReport) -> Result<(), Failure> {
        if self.catalog.current().by_names(&resource.group, &resource.plural).is_some() {
            return Ok(());
        }
        let name = format!("{}.{}", resource.plural, resource.group);
        let path = format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{}", escape(&name));
        match read(self.session, &path).await? {
            Reading::Found(definition) => {
                let key = ObjectKey::new(id::CUSTOM_RESOURCE_DEFINITIONS, "", &name);
                self.catalog.define(&Object::read(key, Revision(1), definition.to_string().into()));
            }
            Reading::Missing => {}
            Reading::Forbidden(message) => report.note(format!("{name} were not checked: {message}")),
        }
        Ok(())
    }

    /// Whether the objects of `kind` are namespaced; `None` if neither the cluster nor the manifests define it.
    pub fn is_namespaced(&self, kind: &ParamKind) -> Option<bool> {
        if let Some(resource) = self.resource(&kind.api_version, &kind.kind) {
            return Some(resource.namespaced);
        }
        let (group, _) = kind.api_version.split_once('/')?;
        let definition = self.planned_of("apiextensions.k8s.io/v1", "CustomResourceDefinition").find(|definition| {
            text(definition, "/spec/group") == group && text(definition, "/spec/names/kind") == kind.kind
        });
        Some(text(definition?, "/spec/scope") == "Namespaced")
    }

    /// Reads the parameters that `reference` selects for an object in `namespace`.
    pub async fn params(
        &self,
        kind: &ParamKind,
        reference: &ParamRef,
        namespace: &str,
    ) -> Result<Result<Vec<Value>, ParamFailure>, Failure> {
        let invalid = |cause| ParamFailure::Invalid(format!("failed to configure binding: {cause}"));
        let (namespace, selector) = match reference.resolve(self.is_namespaced(kind) == Some(true), namespace) {
            Ok(resolved) => resolved,
            Err(cause) => return Ok(Err(invalid(cause))),
        };
        let found = if reference.name.is_empty() {
            self.list(&kind.api_version, &kind.kind, namespace).await?
        } else {
            match self.get(&kind.api_version, &kind.kind, namespace, &reference.name).await? {
                Reading::Found(object) => Ok(vec![object]),
                Reading::Missing => Ok(Vec::new()),
                Reading::Forbidden(message) => Err(message),
            }
        };
        Ok(found.map_err(ParamFailure::Forbidden).and_then(|mut params| {
            params.retain(|object| has_labels(selector, object));
            reference.check_found(&params).map_err(invalid).map(|()| params)
        }))
    }
}

impl<'a> ObjectPages<'a> {
    /// `namespace` is `None` for all namespaces.
    pub fn new(session: &'a Session, resource: &'a Resource, namespace: Option<&'a str>) -> Self {
        Self { session, resource, namespace, token: Some(String::new()) }
    }

    /// Returns the next page. If the user may not list all namespaces, it continues with the current one and adds a note.
    pub async fn next(&mut self, report: &mut PolicyReport) -> Result<Option<Vec<Value>>, Failure> {
        let session = self.session;
        let plural = &self.resource.plural;
        loop {
            match self.read().await?.transpose() {
                Ok(page) => return Ok(page),
                Err(_) if self.resource.namespaced && self.namespace.is_none() => {
                    let current = &session.namespace;
                    report.note(format!(
                        "{plural} outside of namespace {current} were not checked: you may not list them"
                    ));
                    *self = Self::new(session, self.resource, Some(current));
                }
                Err(message) => report.note(format!("{plural} were not checked: {message}")),
            }
        }
    }

    /// The inner error is the server's 403 message, which ends the list.
    async fn read(&mut self) -> Result<Option<Result<Vec<Value>, String>>, Failure> {
        let Some(token) = self.token.take() else { return Ok(None) };
        let path =
            format!("{}?limit={PAGE_SIZE}&continue={}", self.resource.path(self.namespace, None), escape(&token));
        let mut list = match read(self.session, &path).await? {
            Reading::Found(list) => list,
            Reading::Missing => return Ok(None),
            Reading::Forbidden(message) => return Ok(Some(Err(message))),
        };
        self.token = Some(text(&list, "/metadata/continue").to_owned()).filter(|token| !token.is_empty());
        let Some(Value::Array(mut items)) = list.get_mut("items").map(Value::take) else { return Ok(None) };
        // The items of a list of a built-in kind have no type, but the object of a request has one.
        for item in &mut items {
            set(item, "apiVersion", self.resource.api_version());
            set(item, "kind", self.resource.kind.as_str());
        }
        Ok(Some(Ok(items)))
    }
}

/// The built-in resource of a served one.
pub fn built_in(resource: &Resource) -> Option<&'static shoal_kube::resource::Resource> {
    Catalog::built_in().find(&resource.group, &resource.version, &resource.plural).map(|row| &**row)
}

async fn read(session: &Session, path: &str) -> Result<Reading, Failure> {
    match session.client.request::<Value>(request(Method::GET, path, JSON, None)?).await {
        Ok(value) => Ok(Reading::Found(value)),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(Reading::Missing),
        Err(kube::Error::Api(status)) if status.code == 403 => Ok(Reading::Forbidden(status.message.clone())),
        Err(error) => Err(session.explain(error)),
    }
}

/// An empty `namespace` stands for a cluster-scoped kind, whose manifests may still name a namespace.
fn is_in(object: &Value, namespace: &str) -> bool {
    namespace.is_empty() || at(object, "/metadata/namespace") == namespace
}
