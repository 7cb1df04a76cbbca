//! The metrics of Pod Security, with Kubernetes' names and labels. Every label has a fixed set of values.

use std::borrow::Cow;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use crate::admission::request::{AdmissionRequest, Operation};
use shoal_kube::resource::id;
use shoal_policy::pod_security::{Standard, StandardVersion};

/// The minor version of the served API. Later versions of a standard are counted as `future`.
const SERVED_MINOR: u64 = 37;

#[derive(Default)]
pub struct PodSecurityMetrics {
    evaluations: Family<Evaluation, Counter>,
    exemptions: Family<RequestLabels, Counter>,
    errors: Family<ErrorLabels, Counter>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    request_operation: &'static str,
    resource: &'static str,
    subresource: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Evaluation {
    decision: &'static str,
    policy_level: &'static str,
    policy_version: Cow<'static, str>,
    mode: &'static str,
    request_operation: &'static str,
    resource: &'static str,
    subresource: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ErrorLabels {
    fatal: &'static str,
    request_operation: &'static str,
    resource: &'static str,
    subresource: &'static str,
}

impl PodSecurityMetrics {
    pub fn register(&self, registry: &mut Registry) {
        let help = "Number of Pod Security evaluations, without ignored and exempt requests";
        registry.register("pod_security_evaluations", help, self.evaluations.clone());
        let help = "Number of requests that are exempt from Pod Security";
        registry.register("pod_security_exemptions", help, self.exemptions.clone());
        let help = "Number of Pod Security evaluations in a namespace that is unreadable or has an invalid label";
        registry.register("pod_security_errors", help, self.errors.clone());
    }

    pub fn count_evaluation(
        &self,
        request: &AdmissionRequest<'_>,
        mode: &'static str,
        standard: Standard,
        is_allowed: bool,
    ) {
        let RequestLabels { request_operation, resource, subresource } = RequestLabels::of(request);
        let policy_version = match standard.version {
            _ if standard.is_privileged() => Cow::Borrowed("latest"),
            StandardVersion::Latest => Cow::Borrowed("latest"),
            StandardVersion::Minor(minor) if minor > SERVED_MINOR => Cow::Borrowed("future"),
            version => Cow::Owned(version.to_string()),
        };
        let decision = if is_allowed { "allow" } else { "deny" };
        let policy_level = standard.level.as_str();
        let labels =
            Evaluation { decision, policy_level, policy_version, mode, request_operation, resource, subresource };
        self.evaluations.get_or_create(&labels).inc();
    }

    pub fn count_exemption(&self, request: &AdmissionRequest<'_>) {
        self.exemptions.get_or_create(&RequestLabels::of(request)).inc();
    }

    /// A fatal error prevents the evaluation.
    pub fn count_error(&self, request: &AdmissionRequest<'_>, is_fatal: bool) {
        let RequestLabels { request_operation, resource, subresource } = RequestLabels::of(request);
        let fatal = if is_fatal { "true" } else { "false" };
        self.errors.get_or_create(&ErrorLabels { fatal, request_operation, resource, subresource }).inc();
    }
}

impl RequestLabels {
    fn of(request: &AdmissionRequest<'_>) -> Self {
        let subresource = request.subresource.and_then(|name| request.resource.subresource(name));
        Self {
            request_operation: if request.operation == Operation::Create { "create" } else { "update" },
            resource: if request.resource.id == id::PODS { "pod" } else { "controller" },
            subresource: subresource.map_or("", |subresource| subresource.name),
        }
    }
}
