//! The level of a delegated namespace: `baseline`, plus host ports at loopback addresses, which Compose files often have.

use std::net::IpAddr;

use serde_json::Value;

use super::checks::{PodViolations, check_pod};
use super::namespace::PodSecurityConfig;
use super::standard::{SecurityLevel, Standard, StandardVersion};
use super::workload::pod_template;
use shoal_kube::json::{at, list, text};
use shoal_model::ResourceId;

/// The standard that a delegated namespace is held to.
pub const DELEGATED_STANDARD: Standard = Standard { level: SecurityLevel::Baseline, version: StandardVersion::Latest };

const CONTAINER_LISTS: [&str; 3] = ["/spec/initContainers", "/spec/containers", "/spec/ephemeralContainers"];
/// The annotation that `kubectl rollout restart` and `shoal restart` set.
const RESTARTED_AT: &str = "kubectl.kubernetes.io/restartedAt";
const TOKEN_VOLUME_PREFIX: &str = "kube-api-access-";
/// Fields that differ between the replicas of a workload or change while a pod runs, and that grant nothing.
const VOLATILE_FIELDS: [&str; 6] =
    ["ephemeralContainers", "hostname", "resources", "schedulingGates", "subdomain", "tolerations"];

impl PodSecurityConfig {
    /// Checks a pod or a pod template in a delegated namespace.
    pub fn check_delegated(&self, pod: &Value) -> PodViolations {
        let violations = check_pod(DELEGATED_STANDARD, pod);
        if violations.is_empty() || self.is_exempt_runtime_class(pod) {
            return PodViolations::default();
        }
        let mut pod = pod.clone();
        for_each_container(&mut pod, |container| retain(container, "/ports", |port| !is_unprivileged_loopback(port)));
        check_pod(DELEGATED_STANDARD, &pod)
    }

    /// The names of the checks that a workload fails in a delegated namespace; `None` if it passes all.
    pub fn delegated_violations(&self, resource: ResourceId, workload: &Value) -> Option<String> {
        let violations = self.check_delegated(pod_template(resource, workload)?);
        (!violations.is_empty()).then(|| violations.reasons())
    }

    /// Checks what a process in `container` of `pod` can reach. An empty name stands for any container.
    pub fn check_session(&self, mut pod: Value, container: &str) -> PodViolations {
        for pointer in CONTAINER_LISTS {
            retain(&mut pod, pointer, |one| container.is_empty() || text(one, "/name") == container);
        }
        for_each_container(&mut pod, |one| remove(one, "", "ports"));
        self.check_delegated(&pod)
    }
}

/// Whether two pod templates differ at most in the time of a requested restart.
///
/// Other metadata counts, because it reaches containers through the downward API and steers mutating webhooks.
pub fn is_same_template(old: &Value, new: &Value) -> bool {
    let annotations = |template| {
        let all = at(template, "/metadata/annotations").as_object().into_iter().flatten();
        all.filter(|(key, _)| *key != RESTARTED_AT)
    };
    ["/spec", "/metadata/labels"].into_iter().all(|pointer| at(old, pointer) == at(new, pointer))
        && annotations(old).eq(annotations(new))
}

/// A text that a pod has in common with its replacement, and with no pod that runs other code or has other privileges.
///
/// The scheduler adds the node to a stored pod, so a caller leaves it out to match a pod that is not bound yet.
pub fn pod_fingerprint(pod: &Value, includes_node: bool) -> String {
    let mut pod = pod.clone();
    for field in VOLATILE_FIELDS.into_iter().chain((!includes_node).then_some("nodeName")) {
        remove(&mut pod, "/spec", field);
    }
    for_each_container(&mut pod, |container| remove(container, "", "resources"));
    // The details cover the annotations that grant privileges.
    let fingerprint = format!("{} {}", at(&pod, "/spec"), check_pod(DELEGATED_STANDARD, &pod).details());
    let mut volumes = list(&pod, "/spec/volumes").iter().map(|volume| text(volume, "/name"));
    match volumes.find(|name| name.starts_with(TOKEN_VOLUME_PREFIX)) {
        Some(random_name) => fingerprint.replace(random_name, TOKEN_VOLUME_PREFIX),
        None => fingerprint,
    }
}

/// The host trusts its other low ports, such as that of its resolver, because only root can listen on them.
fn is_unprivileged_loopback(port: &Value) -> bool {
    text(port, "/hostIP").parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
        && matches!(at(port, "/hostPort").as_i64(), Some(80 | 443 | 1024..))
}

fn for_each_container(pod: &mut Value, mut change: impl FnMut(&mut Value)) {
    for pointer in CONTAINER_LISTS {
        pod.pointer_mut(pointer).and_then(Value::as_array_mut).into_iter().flatten().for_each(&mut change);
    }
}

fn retain(holder: &mut Value, pointer: &str, is_kept: impl Fn(&Value) -> bool) {
    if let Some(items) = holder.pointer_mut(pointer).and_then(Value::as_array_mut) {
        items.retain(is_kept);
    }
}

fn remove(holder: &mut Value, pointer: &str, field: &str) {
    if let Some(fields) = holder.pointer_mut(pointer).and_then(Value::as_object_mut) {
        fields.remove(field);
    }
}
