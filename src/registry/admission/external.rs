//! Presents a request to admission webhooks and policies: matching, other versions, and the inputs of expressions.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use serde_json::{Map, Value};

use super::request::{AdmissionRequest, Operation, RequestOptions};
use crate::authz::Authorizer;
use crate::errors::parse;
use crate::identity::Identity;
use crate::options::{DeleteOptions, FieldValidation, WriteOptions};
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::Status;
use shoal_kube::strategy::Requester as _;
use shoal_model::ObjectKey;
use shoal_policy::attributes::AdmissionAttributes;
pub use shoal_policy::attributes::Matched;
use shoal_policy::conditions::{ConditionOutcome, MatchConditions};
use shoal_policy::matching::MatchResources;

/// One phase of a request's admission by webhooks or policies.
pub struct ExternalRequest<'a> {
    request: AdmissionRequest<'a>,
    user: &'a Identity,
    authorizer: &'a dyn Authorizer,
    catalog: Arc<Catalog>,
    namespace: OnceLock<Result<Value, Status>>,
}

impl<'a> ExternalRequest<'a> {
    /// `user` is the user that webhooks and policies see. `authorizer` decides the access checks of expressions.
    pub fn new(request: &AdmissionRequest<'a>, user: &'a Identity, authorizer: &'a Arc<dyn Authorizer>) -> Self {
        Self {
            request: *request,
            user,
            authorizer: &**authorizer,
            catalog: request.catalog.current(),
            namespace: OnceLock::new(),
        }
    }

    /// Returns the matched version if `rules` select the request. `object` is null for a delete.
    ///
    /// # Errors
    /// If the Namespace does not exist or a selector is invalid.
    pub fn matches(&self, rules: &MatchResources, object: &Value) -> Result<Option<Matched>, Status> {
        let old = self.request.old.unwrap_or(&Value::Null);
        rules.matches(&self.attributes(), object, old, &|| self.namespace())
    }

    /// Builds the `AdmissionRequest` of `admission.k8s.io`, without `uid`, `object` and `oldObject`.
    pub fn review(&self, matched: &Matched) -> Value {
        let options = match self.request.options {
            RequestOptions::Write(options) => write_options(self.request.operation, options),
            RequestOptions::Delete(options) => delete_options(options),
            RequestOptions::None => Value::Null,
        };
        self.attributes().review(matched, self.user.user_info(), self.request.dry_run, options)
    }

    /// Converts the request's object or old object to the matched version.
    ///
    /// # Errors
    /// If a conversion webhook fails.
    pub async fn to_matched<'v>(&self, matched: &Matched, object: &'v Value) -> Result<Cow<'v, Value>, Status> {
        if !self.needs_conversion(matched, object) {
            return Ok(Cow::Borrowed(object));
        }
        let requested = self.request.resource;
        Box::pin(self.convert(requested, matched.resource(requested), object.clone())).await.map(Cow::Owned)
    }

    /// Converts a mutated object back to the requested version.
    ///
    /// # Errors
    /// If a conversion webhook fails.
    pub async fn to_requested(&self, matched: &Matched, object: Value) -> Result<Value, Status> {
        if !self.needs_conversion(matched, &object) {
            return Ok(object);
        }
        let requested = self.request.resource;
        Box::pin(self.convert(matched.resource(requested), requested, object)).await
    }

    /// Evaluates the match conditions of the webhook `name`. `step` is `admit` or `validate`.
    pub async fn webhook_conditions(
        &self,
        conditions: &MatchConditions,
        _name: &str,
        _step: &'static str,
        _matched: &Matched,
        _object: &Value,
        _old: &Value,
    ) -> ConditionOutcome {
        let _ = self.authorizer;
        if conditions.is_empty() { ConditionOutcome::Matched } else { ConditionOutcome::Failed("no CEL".into()) }
    }

    pub(super) fn attributes(&self) -> AdmissionAttributes<'_> {
        AdmissionAttributes {
            operation: self.request.operation.as_str(),
            resource: self.request.resource,
            subresource: self.request.subresource.unwrap_or_default(),
            namespace: self.request.namespace,
            name: self.request.name,
            catalog: &self.catalog,
        }
    }

    /// The Namespace of the request's object; null if the object is cluster-scoped.
    pub(super) fn namespace(&self) -> Result<&Value, Status> {
        let name = self.request.namespace;
        if name.is_empty() {
            return Ok(&Value::Null);
        }
        let read = || {
            let record = self.request.store.of(id::NAMESPACES).get(&ObjectKey::new(id::NAMESPACES, "", name));
            parse(&record.ok_or_else(|| Status::not_found("", "namespaces", name))?.value)
        };
        self.namespace.get_or_init(read).as_ref().map_err(Status::clone)
    }

    /// A `Scale` is the same in all versions of its resource.
    fn needs_conversion(&self, matched: &Matched, object: &Value) -> bool {
        !matched.is_requested() && !object.is_null() && self.request.subresource != Some("scale")
    }

    async fn convert(&self, from: &Resource, to: &Resource, object: Value) -> Result<Value, Status> {
        if to.custom().is_some() {
            return self.request.conversions.to_requested(to, object).await;
        }
        Ok(to.to_shown(from.to_storage(object)))
    }
}

/// As in Kubernetes, a patch or an apply has the options of the create or update that it results in.
fn write_options(operation: Operation, options: &WriteOptions) -> Value {
    let kind = if operation == Operation::Create { "CreateOptions" } else { "UpdateOptions" };
    let mut fields = common_options(kind, options.dry_run);
    if !options.field_manager.is_empty() {
        fields.insert("fieldManager".into(), options.field_manager.as_str().into());
    }
    match options.field_validation {
        FieldValidation::Warn => None,
        FieldValidation::Ignore => fields.insert("fieldValidation".into(), "Ignore".into()),
        FieldValidation::Strict => fields.insert("fieldValidation".into(), "Strict".into()),
    };
    Value::Object(fields)
}

fn delete_options(options: &DeleteOptions) -> Value {
    let mut fields = common_options("DeleteOptions", options.dry_run);
    if let Some(seconds) = options.grace_seconds {
        fields.insert("gracePeriodSeconds".into(), seconds.into());
    }
    if let Some(propagation) = options.propagation {
        fields.insert("propagationPolicy".into(), format!("{propagation:?}").into());
    }
    let required = [("uid", &options.preconditions.uid), ("resourceVersion", &options.preconditions.resource_version)];
    let preconditions: Map<String, Value> =
        required.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value.as_deref()?.into()))).collect();
    if !preconditions.is_empty() {
        fields.insert("preconditions".into(), preconditions.into());
    }
    Value::Object(fields)
}

fn common_options(kind: &str, dry_run: bool) -> Map<String, Value> {
    let mut fields = Map::new();
    fields.insert("apiVersion".into(), "meta.k8s.io/v1".into());
    fields.insert("kind".into(), kind.into());
    if dry_run {
        fields.insert("dryRun".into(), vec!["All"].into());
    }
    fields
}
