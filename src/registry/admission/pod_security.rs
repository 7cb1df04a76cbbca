//! `PodSecurity`: applies the Pod Security Standards that the labels of a namespace select.
//!
//! Only pods are rejected. The pod template of a workload gets warnings and audit annotations, and its pods are
//! rejected when the controller creates them. A running pod is never affected.

mod metrics;
mod namespace;

use std::sync::Arc;

use async_trait::async_trait;
use serde_json::Value;

use self::metrics::PodSecurityMetrics;
use super::plugin::Admission;
use super::request::{AdmissionRequest, Operation};
use super::user_info::admission_user;
use crate::errors::parse;
use crate::select::labels_text;
use shoal_kube::resource::id;
use shoal_kube::status::{Cause, Status};
use shoal_model::ObjectKey;
use shoal_plan::snapshot::Input;
use shoal_policy::pod_security::{
    LABEL_PREFIX, NamespacePolicy, PodSecurityConfig, check_pod, has_pod_template, is_significant_update, pod_template,
};
use shoal_view::ObjectCache;

/// The subresources of a pod that cannot change its spec. Kubernetes checks all others.
const IGNORED_SUBRESOURCES: [&str; 8] =
    ["status", "binding", "eviction", "exec", "attach", "log", "portforward", "proxy"];

/// The cluster settings `pod_security.*`, as an input of the snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodSecuritySettings(pub PodSecurityConfig);

impl Input for PodSecuritySettings {}

impl PodSecuritySettings {
    /// Makes `config` apply to the requests of this node.
    pub fn publish(cache: &ObjectCache, config: &PodSecurityConfig) {
        cache.set_input(Self(config.clone()), |_| Vec::new());
    }
}

/// The admission plugin.
pub struct PodSecurity {
    objects: Arc<ObjectCache>,
    /// Applies until the node has published its settings.
    initial: PodSecurityConfig,
    metrics: PodSecurityMetrics,
}

#[async_trait]
impl Admission for PodSecurity {
    fn name(&self) -> &'static str {
        "PodSecurity"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        let resource = request.resource.id;
        matches!(request.operation, Operation::Create | Operation::Update)
            && match request.subresource {
                Some(name) => resource == id::PODS && !IGNORED_SUBRESOURCES.contains(&name),
                None => resource == id::NAMESPACES || has_pod_template(resource),
            }
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, object: &Value) -> Result<(), Status> {
        let snapshot = self.objects.snapshot();
        let config = snapshot.input::<PodSecuritySettings>().map_or(&self.initial, |settings| &settings.0);
        if request.resource.id != id::NAMESPACES {
            return self.validate_workload(config, request, object);
        }
        // A snapshot that is held while it changes has to be copied.
        let config = config.clone();
        drop(snapshot);
        Box::pin(namespace::validate(&config, request, object)).await
    }

    fn register_metrics(&self, registry: &mut prometheus_client::registry::Registry) {
        self.metrics.register(registry);
    }
}

impl PodSecurity {
    pub fn new(objects: Arc<ObjectCache>) -> Self {
        Self { objects, initial: PodSecurityConfig::default(), metrics: PodSecurityMetrics::default() }
    }

    fn validate_workload(
        &self,
        config: &PodSecurityConfig,
        request: &AdmissionRequest<'_>,
        object: &Value,
    ) -> Result<(), Status> {
        if config.is_exempt_namespace(request.namespace) {
            return self.exempt(request, "namespace");
        }
        if !config.exempt_usernames.is_empty() && config.is_exempt_user(&admission_user(request.identity).user) {
            return self.exempt(request, "user");
        }
        let is_pod = request.resource.id == id::PODS;
        let is_unchanged = || is_pod && request.old.is_some_and(|old| !is_significant_update(old, object));
        let (policy, errors) = match read_policy(request, config.defaults) {
            Ok(read) => read,
            Err(status) => {
                self.metrics.count_error(request, true);
                annotate(request, "error", || status.message.clone());
                return if is_pod && !is_unchanged() { Err(status) } else { Ok(()) };
            }
        };
        if errors.is_empty() && is_pod && policy.is_privileged() {
            self.metrics.count_evaluation(request, "enforce", policy.enforce, true);
            annotate(request, "enforce-policy", || "privileged:latest".to_owned());
            return Ok(());
        }
        let has_nothing_to_report = errors.is_empty() && policy.audit.is_privileged() && policy.warn.is_privileged();
        if is_unchanged() || (!is_pod && has_nothing_to_report) {
            return Ok(());
        }
        let Some(pod) = pod_template(request.resource.id, object) else { return Ok(()) };
        if config.is_exempt_runtime_class(pod) {
            return self.exempt(request, "runtimeClass");
        }
        self.report_invalid_labels(request, &errors);
        self.evaluate(request, &policy, pod)
    }

    fn evaluate(&self, request: &AdmissionRequest<'_>, policy: &NamespacePolicy, pod: &Value) -> Result<(), Status> {
        let enforced = (request.resource.id == id::PODS).then(|| check_pod(policy.enforce, pod));
        let report = |mode, standard| {
            let known = enforced.clone().filter(|_| standard == policy.enforce);
            let violations = known.unwrap_or_else(|| check_pod(standard, pod));
            (!violations.is_empty()).then(|| {
                self.metrics.count_evaluation(request, mode, standard, false);
                format!("would violate PodSecurity \"{standard}\": {}", violations.details())
            })
        };
        if let Some(message) = report("audit", policy.audit) {
            annotate(request, "audit-violations", || message);
        }
        if let Some(violations) = &enforced {
            annotate(request, "enforce-policy", || policy.enforce.to_string());
            self.metrics.count_evaluation(request, "enforce", policy.enforce, violations.is_empty());
            if !violations.is_empty() {
                let reason = format!("violates PodSecurity \"{}\": {}", policy.enforce, violations.details());
                return Err(request.forbidden(pod, &reason));
            }
        }
        if let Some(message) = report("warn", policy.warn) {
            request.warnings.add(message);
        }
        Ok(())
    }

    /// Earlier releases stored labels without validating them, so unlike Kubernetes this also warns the client.
    fn report_invalid_labels(&self, request: &AdmissionRequest<'_>, errors: &[Cause]) {
        if errors.is_empty() {
            return;
        }
        let all: Vec<String> = errors.iter().map(|cause| format!("{}: {}", cause.field, cause.message)).collect();
        let all = if errors.len() == 1 { all.concat() } else { format!("[{}]", all.join(", ")) };
        self.metrics.count_error(request, false);
        request.warnings.add(format!("namespace {:?} has invalid PodSecurity labels: {all}", request.namespace));
        annotate(request, "error", || format!("Failed to parse policy: {all}"));
    }

    fn exempt(&self, request: &AdmissionRequest<'_>, reason: &str) -> Result<(), Status> {
        self.metrics.count_exemption(request);
        annotate(request, "exempt", || reason.to_owned());
        Ok(())
    }
}

/// The policy of the request's namespace, with the errors in its labels.
fn read_policy(
    request: &AdmissionRequest<'_>,
    defaults: NamespacePolicy,
) -> Result<(NamespacePolicy, Vec<Cause>), Status> {
    let failure = || Status::internal(format!("failed to lookup namespace {:?}", request.namespace));
    let record = request.store.get(&ObjectKey::new(id::NAMESPACES, "", request.namespace)).ok_or_else(failure)?;
    // The record remembers where its labels are, so a namespace without a policy is never parsed.
    let labels = labels_text(&record).map_err(|_| failure())?;
    if !labels.contains(LABEL_PREFIX) {
        return Ok((defaults, Vec::new()));
    }
    Ok(NamespacePolicy::from_labels(&parse(labels.as_bytes())?, defaults))
}

fn annotate(request: &AdmissionRequest<'_>, key: &str, value: impl FnOnce() -> String) {
    if request.audit.is_enabled() {
        request.audit.add([LABEL_PREFIX, key].concat(), value());
    }
}
