//! Validates the Pod Security labels of a Namespace, and warns of existing pods that violate a new standard.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use crate::admission::request::AdmissionRequest;
use crate::errors::parse;
use shoal_kube::json::{at, is_true, list, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::Scope;
use shoal_policy::pod_security::{ExistingPods, NamespacePolicy, PodSecurityConfig, Standard};
use shoal_world::pool;

/// Maximum number of existing pods that are checked, as in Kubernetes.
const MAX_PODS: usize = 3000;
/// Maximum time for checking them, as in Kubernetes.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Number of pods after which other work gets its turn.
const PODS_PER_POLL: usize = 100;

pub async fn validate(
    config: &PodSecurityConfig,
    request: &AdmissionRequest<'_>,
    namespace: &Value,
) -> Result<(), Status> {
    let labels = at(namespace, "/metadata/labels");
    let (policy, errors) = NamespacePolicy::from_labels(labels, config.defaults);
    let old = request.old.map(|old| NamespacePolicy::from_labels(at(old, "/metadata/labels"), config.defaults));
    // Invalid labels that an earlier release stored must not block other changes.
    if !errors.is_empty() && old.as_ref().is_none_or(|(_, old_errors)| *old_errors != errors) {
        return Err(Status::invalid("", request.resource.kind, request.name, errors));
    }
    if old.as_ref().is_some_and(|(old_policy, _)| !policy.may_enforce_more_than(old_policy)) {
        return Ok(());
    }
    let warnings = if config.is_exempt_namespace(request.name) {
        Vec::from_iter(config.ignored_policy_warning(request.name, labels))
    } else if old.is_some() {
        Box::pin(pool::offload(check_existing_pods(config, request, policy.enforce))).await
    } else {
        Vec::new()
    };
    warnings.into_iter().for_each(|warning| request.warnings.add(warning));
    Ok(())
}

/// Checks one pod of each controller before its other replicas, so that the limits hide few violations.
async fn check_existing_pods(
    config: &PodSecurityConfig,
    request: &AdmissionRequest<'_>,
    standard: Standard,
) -> Vec<String> {
    let deadline = Instant::now() + TIMEOUT;
    let Ok(page) = request.store.list(&Scope::resource(id::PODS, Some(request.name)), None, None, 0) else {
        return vec!["failed to list pods while checking new PodSecurity enforce level".to_owned()];
    };
    let mut queue: VecDeque<_> = page.records.into_iter().map(|record| (record, false)).collect();
    let mut controllers = BTreeSet::new();
    let mut existing = ExistingPods::new(standard);
    let mut checked = 0;
    let mut visited = 0;
    while checked < MAX_PODS && Instant::now() < deadline {
        let Some((record, is_deferred)) = queue.pop_front() else { break };
        visited += 1;
        if visited % PODS_PER_POLL == 0 {
            tokio::task::yield_now().await;
        }
        let Some(pod) = parse(&record.value).ok().filter(|pod| !config.is_exempt_runtime_class(pod)) else { continue };
        let controller = list(&pod, "/metadata/ownerReferences").iter().find(|owner| is_true(owner, "/controller"));
        if !is_deferred && controller.is_some_and(|owner| !controllers.insert(text(owner, "/uid").to_owned())) {
            queue.push_back((record, true));
        } else {
            existing.check(&pod);
            checked += 1;
        }
    }
    existing.into_warnings(request.name, queue.len())
}
