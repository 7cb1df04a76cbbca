//! Selects and runs the checks of a standard.

use serde_json::Value;

use super::message::FailedCheck;
use super::standard::{SecurityLevel, Standard};
use super::workload::CheckedPod;
use super::{baseline, restricted};

type Check = fn(&CheckedPod<'_>) -> Option<FailedCheck>;

/// In Kubernetes' order, each with the minor version from which a `restricted` check replaces it.
const BASELINE: [(Check, Option<u64>); 12] = [
    (baseline::app_armor, None),
    (baseline::capabilities, Some(22)),
    (baseline::host_namespaces, None),
    (baseline::host_path_volumes, Some(0)),
    (baseline::host_ports, None),
    (baseline::probe_hosts, None),
    (baseline::privileged, None),
    (baseline::proc_mount, Some(35)),
    (baseline::selinux, None),
    (baseline::seccomp, Some(19)),
    (baseline::sysctls, None),
    (baseline::windows_host_process, None),
];
/// In Kubernetes' order, each with the first minor version that has it.
const RESTRICTED: [(Check, u64); 7] = [
    (restricted::privilege_escalation, 8),
    (restricted::capabilities, 22),
    (baseline::default_proc_mount, 35),
    (restricted::volume_types, 0),
    (restricted::run_as_non_root, 0),
    (restricted::run_as_user, 23),
    (restricted::seccomp, 19),
];

/// The checks that a pod fails.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodViolations(Vec<FailedCheck>);

impl PodViolations {
    /// Whether the pod is allowed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// For example `host namespaces, privileged`.
    pub fn reasons(&self) -> String {
        self.0.iter().map(|check| check.reason).collect::<Vec<_>>().join(", ")
    }

    /// For example `host namespaces (hostPID=true), hostPath volumes (volume "logs")`.
    pub fn details(&self) -> String {
        let describe = |FailedCheck { reason, detail }: &FailedCheck| {
            if detail.is_empty() { (*reason).to_owned() } else { format!("{reason} ({detail})") }
        };
        self.0.iter().map(describe).collect::<Vec<_>>().join(", ")
    }
}

/// Checks a pod or a pod template against `standard`.
pub fn check_pod(standard: Standard, pod: &Value) -> PodViolations {
    if standard.is_privileged() {
        return PodViolations::default();
    }
    let pod = CheckedPod::new(pod, standard.version);
    let is_restricted_since =
        |minor| standard.level == SecurityLevel::Restricted && standard.version.is_at_least(minor);
    let baseline = BASELINE.into_iter().filter(|(_, replaced)| !replaced.is_some_and(is_restricted_since));
    let restricted = RESTRICTED.into_iter().filter(|(_, since)| is_restricted_since(*since));
    let checks = baseline.map(|(check, _)| check).chain(restricted.map(|(check, _)| check));
    PodViolations(checks.filter_map(|check| check(&pod)).collect())
}
