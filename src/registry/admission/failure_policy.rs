//! `DefaultTolerationSeconds` and the fencing record: applies the failure policy to a new pod, and keeps the record
//! unchanged afterwards.

use std::sync::Arc;

use async_trait::async_trait;
use k8s_openapi::api::core::v1::PodSpec;
use serde::Deserialize;
use serde_json::Value;

use super::guard::{CommitGuard, PendingCommit};
use super::plugin::{Admission, Reinvocation};
use super::request::{AdmissionRequest, Operation};
use super::toleration::DefaultToleration;
use shoal_kube::Typed as _;
use shoal_kube::json::{at, list, nested_mut, text};
use shoal_kube::object::Metadata;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::ObjectKey;
use shoal_plan::cluster::failure_policy::{FailurePolicy, Lookup, PodTraits};
use shoal_plan::cluster::fencing::FENCED;
use shoal_plan::pod::data_volumes;
use shoal_plan::write::set_at;
use shoal_store::level;
use shoal_view::{ObjectCache, Stored as _};

/// The admission plugin.
pub struct ApplyFailurePolicy {
    /// The policy until the cache has cluster settings.
    pub initial: FailurePolicy,
    /// The cache.
    pub objects: Arc<ObjectCache>,
}

/// Keeps the fencing record. It is a commit guard because the `status` and `binding` subresources can change annotations too.
pub struct KeepFencingRecord;

/// One default toleration for all pods.
impl From<DefaultToleration> for FailurePolicy {
    fn from(DefaultToleration { wait }: DefaultToleration) -> Self {
        Self { default_toleration: wait, eviction_toleration: wait, ..Self::default() }
    }
}

#[async_trait]
impl Admission for ApplyFailurePolicy {
    fn name(&self) -> &'static str {
        "DefaultTolerationSeconds"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates(id::PODS) || request.updates(id::PODS)
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        pod: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        let policy = self.objects.snapshot().live_values().map_or(self.initial, |live| live.failure_policy);
        let short_default = DefaultToleration { wait: policy.default_toleration };
        if request.old.is_some() {
            short_default.complete(request.old, pod);
        } else if request.store.level() >= level::FAILURE_POLICY {
            let lookup = |key: &ObjectKey| Some(Arc::new(request.store.get(key)?.object()));
            let record = admit_new(&policy, request.namespace, pod, &lookup);
            set_record(pod, record);
        } else {
            short_default.complete(None, pod);
            set_record(pod, None);
        }
        Ok(())
    }
}

impl CommitGuard for KeepFencingRecord {
    fn matches(&self, commit: &PendingCommit<'_>) -> bool {
        commit.operation == Operation::Update && commit.resource.id == id::PODS
    }

    fn prepare(&self, commit: &PendingCommit<'_>, pod: &mut Value) -> Result<(), Status> {
        if let Some(old) = commit.old {
            let is_enabled = commit.store.level() >= level::FAILURE_POLICY;
            let record = updated_record(old, pod, commit.identity.is_controller(), is_enabled);
            set_record(pod, record);
        }
        Ok(())
    }
}

/// Adds the default tolerations, and returns the record. Most pods need no record.
fn admit_new(settings: &FailurePolicy, namespace: &str, pod: &mut Value, lookup: Lookup<'_>) -> Option<bool> {
    let traits = traits_of(namespace, pod);
    let policy = settings.decide(&traits, lookup);
    // Without a record, the pod failure policy controller would take this toleration for an outdated default.
    let chose_short_toleration = policy.toleration > settings.default_toleration
        && list(pod, "/spec/tolerations").iter().any(|one| settings.is_short_default(one));
    DefaultToleration { wait: policy.toleration }.complete(None, pod);
    (traits.needs_record() || chose_short_toleration).then_some(policy.is_fenced)
}

/// The record after an update. Only a controller may add one or change it to `false`.
fn updated_record(old: &Value, new: &Value, is_controller: bool, is_enabled: bool) -> Option<bool> {
    match (record_of(old), record_of(new).filter(|_| is_controller)) {
        (Some(before), requested) => return Some(before && requested != Some(false)),
        (None, Some(requested)) => return Some(requested),
        (None, None) => {}
    }
    let differs = |pointer: &str| at(old, pointer) != at(new, pointer);
    let has_new_tolerations = differs("/spec/tolerations");
    let may_be_fenced = differs("/metadata/annotations") || differs("/metadata/ownerReferences");
    let namespace = text(old, "/metadata/namespace");
    if !is_enabled || !(has_new_tolerations || may_be_fenced) || traits_of(namespace, old).needs_record() {
        return None;
    }
    (has_new_tolerations || traits_of(namespace, new).is_fenced_without_record()).then_some(false)
}

/// Fields that cannot be decoded count as empty; validation rejects the pod afterwards.
fn traits_of(namespace: &str, pod: &Value) -> PodTraits {
    let metadata = Metadata::deserialize(at(pod, "/metadata")).unwrap_or_default();
    // Decoding the spec of every pod would be expensive.
    let is_data = |volume: &Value| data_volumes::SOURCE_FIELDS.iter().any(|field| volume.get(field).is_some());
    let spec = list(pod, "/spec/volumes").iter().any(is_data).then(|| PodSpec::from_value(at(pod, "/spec")).ok());
    PodTraits::new(namespace, text(pod, "/metadata/name"), &metadata, spec.flatten().as_ref())
}

fn record_of(pod: &Value) -> Option<bool> {
    at(pod, "/metadata/annotations").get(FENCED)?.as_str()?.parse().ok()
}

fn set_record(pod: &mut Value, record: Option<bool>) {
    if let Some(is_fenced) = record {
        set_at(pod, &["metadata", "annotations", FENCED], is_fenced.to_string());
    } else if let Some(annotations) = nested_mut(pod, &["metadata", "annotations"]).and_then(Value::as_object_mut) {
        annotations.remove(FENCED);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_plan::cluster::fencing::{AT_MOST_ONE, UNREACHABLE};

    fn pod(annotations: Value) -> Value {
        json!({ "metadata": { "name": "p", "annotations": annotations }, "spec": {} })
    }

    #[test]
    fn a_new_pod_gets_a_record_only_if_it_needs_one() {
        let admit = |mut pod: Value| {
            let record = admit_new(&FailurePolicy::default(), "default", &mut pod, &|_| None);
            (record, pod["spec"]["tolerations"][0]["tolerationSeconds"].as_u64().unwrap())
        };
        assert_eq!(admit(pod(json!({ FENCED: "true" }))), (None, 300));
        assert_eq!(admit(pod(json!({ AT_MOST_ONE: "true" }))), (Some(true), 5));
        let mut impatient = pod(json!({}));
        impatient["spec"]["tolerations"] =
            json!([{ "effect": "NoExecute", "key": UNREACHABLE, "operator": "Exists", "tolerationSeconds": 5 }]);
        assert_eq!(admit(impatient), (Some(false), 5));
    }

    #[test]
    fn an_update_does_not_change_whether_a_pod_is_fenced() {
        let fenced = json!({ AT_MOST_ONE: "true", FENCED: "true" });
        for (old, new, is_controller, expect) in [
            (fenced.clone(), json!({}), false, Some(true)),
            (fenced.clone(), json!({ FENCED: "false" }), false, Some(true)),
            (fenced.clone(), json!({ FENCED: "false" }), true, Some(false)),
            (json!({ FENCED: "false" }), fenced.clone(), true, Some(false)),
            (json!({}), fenced.clone(), false, Some(false)),
            (json!({}), json!({ FENCED: "true" }), false, None),
            (json!({ AT_MOST_ONE: "true" }), json!({ AT_MOST_ONE: "true", FENCED: "false" }), false, None),
            (json!({ AT_MOST_ONE: "true" }), fenced, true, Some(true)),
        ] {
            let record = updated_record(&pod(old.clone()), &pod(new.clone()), is_controller, true);
            assert_eq!(record, expect, "{old} {new} {is_controller}");
        }
        let annotated = pod(json!({ AT_MOST_ONE: "true" }));
        assert_eq!(updated_record(&pod(json!({})), &annotated, false, false), None, "below the feature level");
    }
}
