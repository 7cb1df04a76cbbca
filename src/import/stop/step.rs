//! The patch that stops one object.

use serde_json::{Value, json};
use shoal_kube::json::{at, list, number, set, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_model::well_known::ASLEEP_ANNOTATION;

use super::pods::{STOPPED_IMAGE, WORKLOADS, is_copy_pod, is_finished};
use super::record::{
    STOPPED_ANNOTATION, StopPhase, StopRecord, StoppedField, managers_of, merge_patch, restore_original,
};

pub(super) const KUSTOMIZATIONS: &str = "kustomizations.kustomize.toolkit.fluxcd.io";
pub(super) const HELM_RELEASES: &str = "helmreleases.helm.toolkit.fluxcd.io";
pub(super) const APPLICATIONS: &str = "applications.argoproj.io";
pub(super) const GIT_REPOS: &str = "gitrepos.fleet.cattle.io";
pub(super) const BUNDLES: &str = "bundles.fleet.cattle.io";
pub(super) const BUNDLE_DEPLOYMENTS: &str = "bundledeployments.fleet.cattle.io";
/// Custom resources that start workloads, and the field that suspends each.
pub(super) const TRIGGERS: [(&str, &[&str]); 9] = [
    (KUSTOMIZATIONS, &["spec", "suspend"]),
    (HELM_RELEASES, &["spec", "suspend"]),
    ("imageupdateautomations.image.toolkit.fluxcd.io", &["spec", "suspend"]),
    (APPLICATIONS, &["metadata", "annotations", "argocd.argoproj.io/skip-reconcile"]),
    (GIT_REPOS, &["spec", "paused"]),
    (BUNDLES, &["spec", "paused"]),
    (BUNDLE_DEPLOYMENTS, &["spec", "paused"]),
    ("scaledobjects.keda.sh", &["metadata", "annotations", "autoscaling.keda.sh/paused"]),
    ("scaledjobs.keda.sh", &["metadata", "annotations", "autoscaling.keda.sh/paused"]),
];

/// An object to stop or suspend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopStep {
    pub key: ObjectKey,
    pub api_version: String,
    pub phase: StopPhase,
    /// Whether the workload serves a webhook that sees other workloads. The reversal starts it before them.
    pub serves_webhook: bool,
}

impl StopStep {
    pub(super) fn new(key: &ObjectKey, object: &Value, phase: StopPhase) -> Self {
        let api_version = text(object, "/apiVersion").to_owned();
        Self { key: key.clone(), api_version, phase, serves_webhook: false }
    }

    /// Returns the merge patch that stops `live` and records its original values, or `None` if none is needed.
    pub fn patch(&self, live: &Value, namespace: Option<&str>) -> Result<Option<Value>, String> {
        let earlier = StopRecord::read(live)?;
        let is_done = |record: &StopRecord| {
            record.is_in_effect(live) && namespace.is_none_or(|name| record.namespaces.contains(name))
        };
        if is_finished(live) || earlier.as_ref().is_some_and(is_done) {
            return Ok(None);
        }
        let mut desired = live.clone();
        restore_original(&mut desired)?;
        let fields = self.fields(&desired);
        let mut record = StopRecord {
            uid: text(live, "/metadata/uid").to_owned(),
            phase: self.phase,
            serves_webhook: self.serves_webhook,
            namespaces: earlier.map_or_default(|record| record.namespaces),
            managers: managers_of(&desired, &fields),
            fields,
        };
        record.namespaces.extend(namespace.map(String::from));
        record.apply(&mut desired);
        Ok(merge_patch(live, &desired))
    }

    fn fields(&self, original: &Value) -> Vec<StoppedField> {
        let mut fields = Vec::new();
        let mut change = |path: &[&str], value: Value| fields.push(StoppedField::new(original, path, value));
        match &*self.key.resource {
            "cronjobs.batch" | "jobs.batch" => change(&["spec", "suspend"], json!(true)),
            "pods" => {
                for kind in ["initContainers", "containers"] {
                    for container in list(original, &format!("/spec/{kind}")) {
                        if kind == "containers" || text(container, "/restartPolicy") == "Always" {
                            change(&["spec", kind, text(container, "/name"), "image"], json!(STOPPED_IMAGE));
                        }
                    }
                }
            }
            "daemonsets.apps" => {
                // No node has this label. The selector is one atomic field for server-side apply.
                let selector = at(original, "/spec/template/spec/nodeSelector").as_object();
                let mut selector = Value::Object(selector.cloned().unwrap_or_default());
                set(&mut selector, STOPPED_ANNOTATION, "true");
                change(&["spec", "template", "spec", "nodeSelector"], selector);
            }
            resource if WORKLOADS.contains(&resource) => change(&["spec", "replicas"], json!(0)),
            resource => {
                if let Some(&(_, path)) = TRIGGERS.iter().find(|(trigger, _)| *trigger == resource) {
                    change(path, if path.contains(&"annotations") { json!("true") } else { json!(true) });
                }
            }
        }
        if text(original, "/spec/persistentVolumeClaimRetentionPolicy/whenScaled") == "Delete" {
            change(&["spec", "persistentVolumeClaimRetentionPolicy", "whenScaled"], json!("Retain"));
        }
        // If the source is a Shoal cluster, a connection would wake a sleeping workload.
        if at(original, "/metadata/annotations").get(ASLEEP_ANNOTATION).is_some() {
            change(&["metadata", "annotations", ASLEEP_ANNOTATION], Value::Null);
        }
        // A revision without pods becomes history, which the controller prunes.
        if self.key.is(id::DAEMON_SETS) || is_rolling_out(&self.key, original) {
            change(&["spec", "revisionHistoryLimit"], json!(i32::MAX));
        }
        fields
    }
}

/// All resources whose objects a stop can patch, as `PLURAL.GROUP`.
pub fn stoppable_resources() -> Vec<&'static str> {
    WORKLOADS.into_iter().chain(TRIGGERS.map(|(resource, _)| resource)).collect()
}

/// Whether an object exists only because of an import: a copy pod, or the revision of a stopped DaemonSet.
pub fn is_import_artifact(key: &ObjectKey, object: &Value) -> bool {
    match &*key.resource {
        "pods" => is_copy_pod(object),
        "controllerrevisions.apps" => {
            at(object, "/data/spec/template/spec/nodeSelector").get(STOPPED_ANNOTATION).is_some()
        }
        _ => false,
    }
}

pub(super) fn is_rolling_out(key: &ObjectKey, object: &Value) -> bool {
    // A StatefulSet counts a terminating pod as a replica, but not as updated.
    let has_two_revisions = text(object, "/status/currentRevision") != text(object, "/status/updateRevision");
    (key.is(id::DEPLOYMENTS) || (key.is(id::STATEFUL_SETS) && has_two_revisions))
        && number(object, "/status/updatedReplicas") < number(object, "/status/replicas")
}
