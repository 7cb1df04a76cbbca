//! The checks that the `restricted` level adds to `baseline`.

use std::collections::BTreeSet;

use serde_json::Value;

use super::baseline;
use super::message::{FailedCheck, named, uses};
use super::workload::CheckedPod;
use shoal_kube::json::{at, is_true, list, text};

const ALLOWED_VOLUMES: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];
/// In the order in which Kubernetes looks for the type of a volume.
const RESTRICTED_VOLUMES: [&str; 21] = [
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "gitRepo",
    "nfs",
    "iscsi",
    "glusterfs",
    "rbd",
    "flexVolume",
    "cinder",
    "cephfs",
    "flocker",
    "fc",
    "azureFile",
    "vsphereVolume",
    "quobyte",
    "azureDisk",
    "photonPersistentDisk",
    "portworxVolume",
    "scaleIO",
    "storageos",
];

pub fn privilege_escalation(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    if pod.is_exempt_as_windows() {
        return None;
    }
    pod.offending_containers("/securityContext/allowPrivilegeEscalation", |value| value.as_bool() != Some(false))
        .fail("allowPrivilegeEscalation != false", |_| {
            "must set securityContext.allowPrivilegeEscalation=false".to_owned()
        })
}

pub fn capabilities(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    const REASON: &str = "unrestricted capabilities";
    if pod.is_exempt_as_windows() {
        return None;
    }
    let keeps_some = |dropped: &Value| !dropped.as_array().into_iter().flatten().any(|name| name == "ALL");
    let kept = pod
        .offending_containers("/securityContext/capabilities/drop", keeps_some)
        .fail(REASON, |_| r#"must set securityContext.capabilities.drop=["ALL"]"#.to_owned());
    match (kept, baseline::added_capabilities(pod, &["NET_BIND_SERVICE"], REASON)) {
        (Some(kept), Some(added)) => {
            Some(FailedCheck { reason: REASON, detail: format!("{}; {}", kept.detail, added.detail) })
        }
        (kept, added) => kept.or(added),
    }
}

pub fn volume_types(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    let mut names = Vec::new();
    let mut types = BTreeSet::new();
    for volume in list(pod.spec, "/volumes") {
        let has_source = |kind: &&str| volume.get(*kind).is_some_and(|source| !source.is_null());
        if !ALLOWED_VOLUMES.iter().any(has_source) {
            names.push(text(volume, "/name"));
            types.insert(RESTRICTED_VOLUMES.into_iter().find(has_source).unwrap_or("unknown"));
        }
    }
    (!names.is_empty()).then(|| FailedCheck {
        reason: "restricted volume types",
        detail: format!(
            "{} {} {}",
            named("volume", &names),
            uses(names.len()),
            named("restricted volume type", &types)
        ),
    })
}

pub fn run_as_non_root(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    const FIELD: &str = "/securityContext/runAsNonRoot";
    const REASON: &str = "runAsNonRoot != true";
    if pod.is_exempt_by_user_namespace() {
        return None;
    }
    let explicit = pod
        .offenders(FIELD, |value| value.as_bool() == Some(false))
        .fail(REASON, |_| "must not set securityContext.runAsNonRoot=false".to_owned());
    if explicit.is_some() || is_true(pod.spec, FIELD) {
        return explicit;
    }
    require_in_containers(pod, FIELD, REASON, "must set securityContext.runAsNonRoot=true")
}

pub fn run_as_user(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    if pod.is_exempt_by_user_namespace() {
        return None;
    }
    pod.offenders("/securityContext/runAsUser", |user| user.as_i64() == Some(0))
        .fail("runAsUser=0", |_| "must not set runAsUser=0".to_owned())
}

pub fn seccomp(pod: &CheckedPod<'_>) -> Option<FailedCheck> {
    const FIELD: &str = "/securityContext/seccompProfile";
    if pod.is_exempt_as_windows() {
        return None;
    }
    let explicit = baseline::seccomp(pod);
    if explicit.is_some() || !at(pod.spec, FIELD).is_null() {
        return explicit;
    }
    let requirement = r#"must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost""#;
    require_in_containers(pod, FIELD, "seccompProfile", requirement)
}

/// For a field that the pod does not set: fails unless every container sets it.
fn require_in_containers(
    pod: &CheckedPod<'_>,
    pointer: &str,
    reason: &'static str,
    requirement: &str,
) -> Option<FailedCheck> {
    let failed = pod.offending_containers(pointer, Value::is_null).fail(reason, |_| requirement.to_owned())?;
    Some(FailedCheck { reason, detail: format!("pod or {}", failed.detail) })
}
