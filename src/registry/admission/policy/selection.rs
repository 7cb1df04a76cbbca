//! Finds the policies, bindings and parameters that apply to a request.

use std::sync::Arc;

use serde_json::Value;

use super::params::ParamCache;
use crate::admission::external::{ExternalRequest, Matched};
use crate::admission::projection::{CompiledObjects, ConfigProjection};
use crate::admission::request::AdmissionRequest;
use shoal_kube::status::{Cause, Status};
use shoal_model::ResourceId;
use shoal_policy::definition::{AdmissionPolicy, PolicyBinding};
use shoal_store::Store;

/// A binding without parameters is evaluated once, with `params` null.
static NO_PARAMS: [Value; 1] = [Value::Null];

/// The stored policies and bindings of one phase.
pub(super) struct PolicySource {
    policies: ConfigProjection<AdmissionPolicy>,
    bindings: ConfigProjection<(PolicyBinding, ParamCache)>,
}

/// The policies and bindings at one time.
pub(super) struct PolicySet {
    policies: CompiledObjects<AdmissionPolicy>,
    bindings: CompiledObjects<(PolicyBinding, ParamCache)>,
}

/// One phase of a request.
pub(super) struct PolicyRun<'a> {
    pub request: &'a AdmissionRequest<'a>,
    pub external: &'a ExternalRequest<'a>,
    /// Set for writes that running workloads depend on. A policy can deny them, but a broken policy cannot.
    pub ignores_failures: bool,
}

/// A policy and a binding that both match the request.
pub(super) struct Invocation<'s> {
    pub policy: &'s AdmissionPolicy,
    pub binding: &'s PolicyBinding,
    pub matched: Matched,
    params: Option<Arc<[Value]>>,
}

/// The reason why a policy denies a request.
pub(super) struct Denial<'s> {
    pub policy: &'s str,
    /// `None` if the policy failed before a binding was considered.
    pub binding: Option<&'s str>,
    pub message: String,
}

impl PolicySource {
    pub fn new(policies: ResourceId, bindings: ResourceId) -> Self {
        Self {
            policies: ConfigProjection::new(policies, |policy| Some(AdmissionPolicy::new(&policy))),
            bindings: ConfigProjection::new(bindings, |binding| {
                Some((PolicyBinding::new(&binding), ParamCache::default()))
            }),
        }
    }

    pub fn current(&self, store: &Store) -> Result<PolicySet, Status> {
        Ok(PolicySet { policies: self.policies.get(store, "")?, bindings: self.bindings.get(store, "")? })
    }

    /// Whether the rules of a bound policy cover `request`. True if the store fails, so that the request reports it.
    pub fn may_match(&self, request: &AdmissionRequest<'_>) -> bool {
        let Ok(bindings) = self.bindings.get(request.store, "") else { return true };
        if bindings.iter().next().is_none() {
            return false;
        }
        let Ok(policies) = self.policies.get(request.store, "") else { return true };
        bindings.iter().any(|(_, (binding, _))| {
            policies.get(&binding.policy_name).is_some_and(|policy| request.may_match(&policy.constraints))
        })
    }
}

impl PolicySet {
    /// Returns the invocations, ordered by the names of policy and binding, and the misconfigurations that deny the request.
    pub async fn select(&self, run: &PolicyRun<'_>, object: &Value) -> (Vec<Invocation<'_>>, Vec<Denial<'_>>) {
        let mut invocations = Vec::new();
        let mut denials = Vec::new();
        for (name, policy) in self.policies.iter() {
            let Some(matched) = run.external.matches(&policy.constraints, object).transpose() else { continue };

            let bound = self.bindings.iter().map(|(_, bound)| bound);
            let bindings: Vec<_> = bound.filter(|bound| bound.0.policy_name == name).collect();
            if bindings.is_empty() {
                continue;
            }
            let mut fail = |binding: Option<_>, cause: String| {
                let message = format!("failed to configure {}: {cause}", binding.map_or("policy", |_| "binding"));
                denials.extend((!run.ignores_failures_of(policy)).then_some(Denial { policy: name, binding, message }));
            };
            let param_resource = policy.param_kind.as_ref().map(|kind| {
                run.external.catalog().by_kind(&kind.api_version, &kind.kind).ok_or_else(|| kind.not_served())
            });
            let (matched, param_resource) = match (matched, param_resource.transpose()) {
                (Ok(matched), Ok(param_resource)) => (matched, param_resource),
                (Err(Status { message: cause, .. }), _) | (_, Err(cause)) => {
                    fail(None, cause);
                    continue;
                }
            };
            for (binding, cache) in bindings {
                let params =
                    match (run.external.matches(&binding.resources, object), param_resource, &binding.param_ref) {
                        (Ok(None), ..) => continue,
                        (Err(status), ..) => Err(status.message),
                        (_, Some(resource), Some(reference)) => {
                            let namespace = run.external.attributes().reported_namespace();
                            cache.get(run.request, namespace, resource, reference).await.map(Some)
                        }
                        _ => Ok(None),
                    };
                match params {
                    Ok(params) => invocations.push(Invocation { policy, binding, matched: matched.clone(), params }),
                    Err(cause) => fail(Some(binding.name.as_str()), cause),
                }
            }
        }
        (invocations, denials)
    }
}

impl PolicyRun<'_> {
    pub fn ignores_failures_of(&self, policy: &AdmissionPolicy) -> bool {
        self.ignores_failures || policy.ignores_failures
    }
}

impl<'s> Invocation<'s> {
    /// The policy is evaluated once for each of these.
    pub fn params(&self) -> &[Value] {
        self.params.as_deref().unwrap_or(&NO_PARAMS)
    }

    pub fn denial(&self, message: String) -> Denial<'s> {
        Denial { policy: &self.policy.name, binding: Some(&self.binding.name), message }
    }
}

/// An item of a denial's `details.causes`, which has only a message.
pub(super) fn cause(message: String) -> Cause {
    Cause { reason: "", message, field: String::new() }
}
