//! Evaluates the policies and bindings of the manifests on the existing objects.
//!
//! Each object is presented as a create, and then as an update that changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::cluster::{ObjectPages, ParamFailure, PlannedCluster, Reading};
use super::host::{PreviewHost, PreviewUser};
use super::report::{PolicyReport, WriteOutcome};
use crate::client::resources::Resource;
use crate::failure::Failure;
use shoal_kube::json::{at, text};
use shoal_kube::resource::Verb;
use shoal_policy::attributes::{AdmissionAttributes, Matched};
use shoal_policy::conditions::ConditionOutcome;
use shoal_policy::definition::{AdmissionPolicy, PolicyBinding, ValidationAction};
use shoal_policy::expression::{Effort, ExpressionInputs};
use shoal_policy::matching::is_admission_configuration;
use shoal_policy::{mutating, validating};

const API_VERSION: &str = "admissionregistration.k8s.io/v1";
const MUTATING: &str = "MutatingAdmissionPolicy";
const VALIDATING: &str = "ValidatingAdmissionPolicy";

/// A policy with one of its bindings.
struct BoundPolicy {
    is_mutating: bool,
    reads_namespace: bool,
    policy: AdmissionPolicy,
    binding: PolicyBinding,
}

/// The preview of one binding.
struct BindingPreview<'a> {
    bound: &'a BoundPolicy,
    user: PreviewUser,
    report: PolicyReport,
    /// The parameters for the namespace of the previous object. Lists are ordered by namespace.
    params: Option<(String, Result<Vec<Value>, ParamFailure>)>,
}

pub async fn preview(cluster: &mut PlannedCluster<'_>, reports: &mut Vec<String>) -> Result<(), Failure> {
    for kind in [MUTATING, VALIDATING] {
        let binding_kind = format!("{kind}Binding");
        let mut bindings: BTreeMap<String, Value> = BTreeMap::new();
        let by_name = |binding: &Value| (text(binding, "/metadata/name").to_owned(), binding.clone());
        bindings.extend(cluster.planned_of(API_VERSION, &binding_kind).map(by_name));
        let policies: Vec<&Value> = cluster.planned_of(API_VERSION, kind).collect();
        let existing =
            if policies.is_empty() { Ok(Vec::new()) } else { cluster.list(API_VERSION, &binding_kind, "").await? };
        let existing = existing.unwrap_or_else(|message| {
            reports.push(format!("The existing bindings were not checked: {message}"));
            Vec::new()
        });
        for policy in policies {
            let name = text(policy, "/metadata/name");
            let is_own = |binding: &&Value| text(binding, "/spec/policyName") == name;
            bindings.extend(existing.iter().filter(is_own).map(by_name));
            if bindings.values().any(|binding| is_own(&binding)) {
                continue;
            }
            if at(policy, "/spec/paramKind").is_null() {
                let everywhere = json!({ "spec": { "policyName": name, "validationActions": ["Deny"] } });
                let title = format!("{kind} {name}, if it were bound in all namespaces");
                reports.push(preview_binding(cluster, kind, title, policy, &everywhere).await?);
            } else {
                reports.push(format!("{kind} {name} was not checked: it needs a binding that selects its parameters"));
            }
        }
        for (name, binding) in &bindings {
            let policy_name = text(binding, "/spec/policyName");
            let title = format!("{kind} {policy_name} with binding {name}");
            reports.push(match cluster.get(API_VERSION, kind, "", policy_name).await? {
                Reading::Found(policy) => preview_binding(cluster, kind, title, &policy, binding).await?,
                Reading::Missing => format!("{title} has no effect: the policy does not exist"),
                Reading::Forbidden(message) => format!("{title} was not checked: {message}"),
            });
        }
    }
    Ok(())
}

async fn preview_binding(
    cluster: &mut PlannedCluster<'_>,
    kind: &str,
    title: String,
    policy: &Value,
    binding: &Value,
) -> Result<String, Failure> {
    let spec = at(policy, "/spec").to_string();
    let bound = BoundPolicy {
        is_mutating: kind == MUTATING,
        reads_namespace: spec.contains("namespaceObject"),
        policy: AdmissionPolicy::new(policy),
        binding: PolicyBinding::new(binding),
    };
    let user = PreviewUser::read(cluster.session).await?;
    let mut preview = BindingPreview { bound: &bound, user, report: PolicyReport::new(title), params: None };
    if spec.contains("userInfo") || spec.contains("authorizer") {
        let name = preview.user.name();
        preview.report.note(format!("the policy depends on the user, and was evaluated for {name}"));
    }
    let mut listed = BTreeSet::new();
    for resource in cluster.served {
        if !bound.policy.constraints.names_version(&resource.group, &resource.version, &resource.plural) {
            continue;
        }
        cluster.define(resource, &mut preview.report).await?;
        let catalog = cluster.catalog.current();
        let Some(row) = catalog.find(&resource.group, &resource.version, &resource.plural) else { continue };
        let is_written = |operation: &&str| {
            bound.policy.constraints.may_match(operation, row, "")
                && bound.binding.resources.may_match(operation, row, "")
        };
        let operations: Vec<&str> = ["CREATE", "UPDATE"].into_iter().filter(is_written).collect();
        let is_stored = row.verbs.contains(&Verb::List) && row.verbs.contains(&Verb::Update);
        if operations.is_empty() || !is_stored || is_admission_configuration(row) || !listed.insert(row.storage()) {
            continue;
        }
        let request = AdmissionAttributes {
            operation: "",
            resource: row,
            subresource: "",
            namespace: "",
            name: "",
            catalog: &catalog,
        };
        let mut pages = ObjectPages::new(cluster.session, resource, None);
        while let Some(objects) = pages.next(&mut preview.report).await? {
            for object in &objects {
                preview.check(cluster, resource, request, &operations, object).await?;
            }
        }
    }
    Ok(preview.finish(listed.is_empty()))
}

impl BindingPreview<'_> {
    fn finish(mut self, listed_nothing: bool) -> String {
        if listed_nothing {
            let note = "no resource was checked; rules for DELETE, CONNECT and subresources cannot be previewed";
            self.report.note(note.to_owned());
        }
        if let Some(error) = self.user.first_error() {
            self.report.note(format!("an access check of the policy failed: {error}"));
        }
        self.report.render()
    }

    /// Reports the first of `operations` on `object` that the policy affects.
    async fn check(
        &mut self,
        cluster: &mut PlannedCluster<'_>,
        resource: &Resource,
        request: AdmissionAttributes<'_>,
        operations: &[&str],
        object: &Value,
    ) -> Result<(), Failure> {
        let namespace_name = text(object, "/metadata/namespace");
        let namespace = cluster.namespace(namespace_name).await?.clone();
        let request =
            AdmissionAttributes { namespace: namespace_name, name: text(object, "/metadata/name"), ..request };
        let mut is_matched = false;
        let mut effect = None;
        for &operation in operations {
            let attributes = AdmissionAttributes { operation, ..request };
            let old = if operation == "UPDATE" { object } else { &Value::Null };
            let lookup = || namespace.as_ref().map_err(Clone::clone);
            let selected =
                self.bound.policy.constraints.matches(&attributes, object, old, &lookup).and_then(|matched| {
                    Ok(matched.and(self.bound.binding.resources.matches(&attributes, object, old, &lookup)?))
                });
            // Without the Namespace, an expression would fail here although it succeeds on the server.
            let selected = selected.and_then(|matched| match &namespace {
                Err(status) if matched.is_some() && self.bound.reads_namespace => Err(status.clone()),
                _ => Ok(matched),
            });
            match selected {
                Ok(Some(_)) => is_matched = true,
                Ok(None) => continue,
                Err(status) => {
                    self.report.note(format!("objects in namespace {namespace_name} were not checked: {status}"));
                    return Ok(());
                }
            }
            effect = match self.read_params(cluster, attributes.reported_namespace()).await? {
                Ok(params) => {
                    let namespace = namespace.as_ref().unwrap_or(&Value::Null);
                    self.evaluate(cluster, attributes, [object, old, namespace], &params).await
                }
                Err(ParamFailure::Invalid(message)) => self.bound.failure(message),
                Err(ParamFailure::Forbidden(message)) => {
                    self.report.note(format!("some objects were not checked: {message}"));
                    return Ok(());
                }
            };
            if effect.is_some() {
                break;
            }
        }
        if is_matched {
            self.report.add(resource, object, effect);
        }
        Ok(())
    }

    async fn read_params(
        &mut self,
        cluster: &PlannedCluster<'_>,
        namespace: &str,
    ) -> Result<Result<Vec<Value>, ParamFailure>, Failure> {
        let Some(kind) = &self.bound.policy.param_kind else { return Ok(Ok(vec![Value::Null])) };
        if cluster.is_namespaced(kind).is_none() {
            return Ok(Err(ParamFailure::Invalid(format!("failed to configure policy: {}", kind.not_served()))));
        }
        let Some(reference) = &self.bound.binding.param_ref else { return Ok(Ok(vec![Value::Null])) };
        if let Some((_, params)) = self.params.as_ref().filter(|(known, _)| known == namespace) {
            return Ok(params.clone());
        }
        let params = cluster.params(kind, reference, namespace).await?;
        self.params = Some((namespace.to_owned(), params.clone()));
        Ok(params)
    }

    async fn evaluate(
        &mut self,
        cluster: &PlannedCluster<'_>,
        attributes: AdmissionAttributes<'_>,
        [object, old, namespace]: [&Value; 3],
        params: &[Value],
    ) -> Option<WriteOutcome> {
        let matched = Matched::requested(attributes.resource);
        self.user.trim_cache();
        // Each round decides at least one more check, and the cost budget limits their number.
        loop {
            let host = PreviewHost { user: &self.user, attributes, matched: &matched, namespace };
            let effect = params.iter().find_map(|params| {
                self.bound.effect(&attributes, &ExpressionInputs { object, old, params, host: &host })
            });
            if !self.user.decide(cluster.session).await {
                return effect;
            }
        }
    }
}

impl BoundPolicy {
    fn effect(&self, request: &AdmissionAttributes<'_>, inputs: &ExpressionInputs<'_>) -> Option<WriteOutcome> {
        let mut effort = Effort::UNLIMITED;
        if self.is_mutating {
            let mutation = mutating::mutate(&self.policy, request.resource, "", inputs, &mut effort);
            let error = match mutation.conditions {
                ConditionOutcome::Failed(message) => Some(message),
                _ => mutation.results.into_iter().find_map(Result::err),
            };
            return error.and_then(|message| self.failure(message)).or_else(|| {
                let changes = shoal_client::plan::diff::changed_fields(inputs.object, &mutation.object?);
                Some(WriteOutcome { result: "mutated", message: changes.join("; ") })
            });
        }
        let verdict = validating::validate(&self.policy, inputs, &mut effort);
        let has_action = |action| self.binding.actions.contains(&action);
        let result = if has_action(ValidationAction::Deny) {
            "denied"
        } else if has_action(ValidationAction::Warn) {
            "warned"
        } else {
            "audited"
        };
        let failure = verdict.failures.into_iter().find(|failure| !(failure.is_error && self.policy.ignores_failures));
        let denial = verdict.annotation_errors.into_iter().next().and_then(|message| self.failure(message));
        denial.or(failure.map(|failure| WriteOutcome { result, message: failure.message }))
    }

    /// Applies the `failurePolicy` to an error that denies a request whatever the binding's actions.
    fn failure(&self, message: String) -> Option<WriteOutcome> {
        (!self.policy.ignores_failures).then_some(WriteOutcome { result: "denied", message })
    }
}
