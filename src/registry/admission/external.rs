//! Presents a request to admission webhooks and policies: matching, other versions, and the inputs of expressions.

use std::borrow::Cow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde_json::{Map, Value};
use tokio::time::Instant;

use super::access_checks::{AccessChecks, ExpressionAuthorizer, UndecidedChecks};
use super::request::{AdmissionRequest, Operation, RequestOptions};
use crate::errors::parse;
use crate::identity::Identity;
use crate::options::{DeleteOptions, FieldValidation, WriteOptions};
use shoal_cel::{AccessCheck, AccessDecision};
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::Status;
use shoal_kube::strategy::Requester as _;
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_policy::attributes::AdmissionAttributes;
pub use shoal_policy::attributes::Matched;
use shoal_policy::conditions::{ConditionOutcome, MatchConditions};
use shoal_policy::expression::{Effort, ExpressionHost, ExpressionInputs};
use shoal_policy::matching::MatchResources;
use shoal_world::pool;

/// The CEL cost that one phase of a request may have on an async thread. It takes about a millisecond.
const INLINE_COST: u64 = 20_000;

/// One phase of a request's admission by webhooks or policies.
pub struct ExternalRequest<'a> {
    request: AdmissionRequest<'a>,
    user: &'a Identity,
    access: AccessChecks<'a>,
    catalog: Arc<Catalog>,
    namespace: OnceLock<Result<Value, Status>>,
    /// The rest of [`INLINE_COST`].
    inline_cost: AtomicU64,
}

/// Serves the expressions of one webhook or policy.
struct Host<'a> {
    external: &'a ExternalRequest<'a>,
    matched: &'a Matched,
    undecided: UndecidedChecks,
}

impl<'a> ExternalRequest<'a> {
    /// `user` is the user that webhooks and policies see. `authorizer` decides the access checks of expressions.
    pub fn new(request: &AdmissionRequest<'a>, user: &'a Identity, authorizer: &'a ExpressionAuthorizer) -> Self {
        Self {
            request: *request,
            user,
            access: AccessChecks::new(authorizer, request.identity),
            catalog: request.catalog.current(),
            namespace: OnceLock::new(),
            inline_cost: AtomicU64::new(INLINE_COST),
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
        name: &str,
        step: &'static str,
        matched: &Matched,
        object: &Value,
        old: &Value,
    ) -> ConditionOutcome {
        if conditions.is_empty() {
            return ConditionOutcome::Matched;
        }
        let evaluate = |inputs: &ExpressionInputs<'_>, effort: &mut Effort| conditions.evaluate(inputs, effort);
        let (outcome, took) = self.evaluate(matched, [object, old, &Value::Null], &evaluate).await;
        self.observe_conditions([name, "webhook", step], &outcome, took);
        outcome
    }

    /// Runs `work` on the object, the old object and the parameters, and returns its result and duration.
    ///
    /// The cost of an expression is unknown beforehand. It starts in place, and again on the CPU pool if it is expensive.
    pub(super) async fn evaluate<T>(
        &self,
        matched: &Matched,
        [object, old, params]: [&Value; 3],
        work: &(dyn Fn(&ExpressionInputs<'_>, &mut Effort) -> T + Sync),
    ) -> (T, Duration) {
        let started = Instant::now();
        let host = Host { external: self, matched, undecided: UndecidedChecks::default() };
        let inputs = ExpressionInputs { object, old, params, host: &host };
        let mut effort = Effort::limited(self.inline_cost.load(Ordering::Relaxed));
        let outcome = work(&inputs, &mut effort);
        let trial = (!effort.is_exceeded()).then_some(outcome);
        self.inline_cost.store(effort.remaining(), Ordering::Relaxed);
        if let Some(result) = trial {
            debug_assert!(host.undecided.is_empty(), "an access check costs more than a trial may");
            return (result, started.elapsed());
        }
        let rounds = async {
            let mut round = 0;
            loop {
                effort = Effort::UNLIMITED;
                let result = pool::offload(async { work(&inputs, &mut effort) }).await;
                if !self.access.resolve(&host.undecided, round).await {
                    return result;
                }
                round += 1;
            }
        };
        let result = Box::pin(rounds).await;
        let took = started.elapsed();
        // A request with many expensive evaluations can time out between two of them.
        tokio::task::yield_now().await;
        (result, took)
    }

    /// Records conditions that did not match. `kind` is `webhook` or `policy`.
    pub(super) fn observe_conditions(&self, [name, kind, step]: [&str; 3], outcome: &ConditionOutcome, took: Duration) {
        let metrics = self.request.metrics;
        let labels = [("name", name), ("kind", kind), ("type", step), ("operation", self.request.operation.as_str())];
        match outcome {
            ConditionOutcome::Matched => return,
            ConditionOutcome::Excluded(_) => metrics.condition_exclusions.increment(&labels),
            ConditionOutcome::Failed(_) => metrics.condition_errors.increment(&labels),
        }
        metrics.condition_duration.observe(&labels, took);
    }

    pub(super) fn catalog(&self) -> &Catalog {
        &self.catalog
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
    fn namespace(&self) -> Result<&Value, Status> {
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

impl ExpressionHost for Host<'_> {
    fn request(&self) -> Value {
        self.external.review(self.matched)
    }

    fn namespace(&self) -> &Value {
        // An expression that reads a missing Namespace fails, and the failure policy decides.
        self.external.namespace().unwrap_or(&Value::Null)
    }

    fn request_resource(&self) -> AccessCheck {
        self.external.attributes().access_check()
    }
}

impl shoal_cel::Authorizer for Host<'_> {
    fn authorize(&self, check: &AccessCheck) -> AccessDecision {
        self.external.access.decide(check, &self.undecided)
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
    let preconditions: Map<String, Value> = required
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value.as_deref()?.into())))
        .collect_tree();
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
