//! Applies the failure policy to pods that admission could not decide for.
//!
//! A pod that was created below the feature level gets its fencing record and the longer default toleration. A fenced
//! pod whose claim is later bound to a local volume stops being fenced. No pod becomes fenced here: its node might not
//! see the change before a controller relies on it.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use rand::Rng;
use serde_json::{Value, json};

use shoal_kube::json::{list, number, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::cluster::failure_policy::{FailurePolicy, PodTraits, default_toleration};
use shoal_plan::cluster::fencing::{self, AT_MOST_ONE, FENCED};
use shoal_plan::owner;
use shoal_plan::pod::data_volumes;
use shoal_plan::{Controller, Follows, Plan, Snapshot, write};

/// The field manager that adds [`AT_MOST_ONE`] to pods with an attached volume below the feature level.
const ATTACH_CONTROLLER: &str = "persistentvolume-controller";

/// The controller. Its keys are pods.
#[derive(Debug, Default)]
pub struct PodFailurePolicy;

impl Controller for PodFailurePolicy {
    fn name(&self) -> &'static str {
        "pod-failure-policy-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[
            id::PODS,
            id::NODES,
            id::REPLICA_SETS,
            id::REPLICATION_CONTROLLERS,
            id::DEPLOYMENTS,
            id::STATEFUL_SETS,
            id::JOBS,
            id::PERSISTENT_VOLUME_CLAIMS,
            id::PERSISTENT_VOLUMES,
            id::STORAGE_CLASSES,
            id::CSI_DRIVERS,
        ])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        let Some(policy) = snapshot.failure_policy() else { return Vec::new() };
        let pods: Vec<&Object> = match &object.key {
            key if key.is(id::PODS) => vec![object],
            // All Nodes count as changed when the cluster reaches the feature level.
            key if key.is(id::NODES) => snapshot.pods_on(&key.name).map(AsRef::as_ref).collect(),
            key if key.is(id::PERSISTENT_VOLUME_CLAIMS) => {
                let pods = snapshot.list(id::PODS, Some(&key.namespace)).map(AsRef::as_ref);
                pods.filter(|pod: &&Object| fencing::record(pod) == Some(true)).collect()
            }
            key if key.is(id::DEPLOYMENTS) && may_have_become_recreate(object) => {
                let owned = snapshot.owned_by(object.uid()).flat_map(|set| snapshot.owned_by(set.uid()));
                owned.filter(|pod| pod.key.is(id::PODS)).map(AsRef::as_ref).collect()
            }
            _ => Vec::new(),
        };
        let outdated = pods.into_iter().filter(|pod| is_outdated(pod, policy, snapshot));
        outdated.map(|pod| pod.key.clone()).collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let (Some(policy), Some(pod)) = (snapshot.failure_policy(), snapshot.get(key)) else {
            return Ok(Plan::default());
        };
        if !is_outdated(pod, policy, snapshot) {
            return Ok(Plan::default());
        }
        Ok(Plan::of(vec![write::patch(pod, update(pod, policy, snapshot)?)]))
    }
}

fn is_outdated(pod: &Object, policy: &FailurePolicy, snapshot: &Snapshot) -> bool {
    let record = fencing::record(pod);
    if record == Some(false) || pod.is_terminating() || pod.is_ended_pod() {
        return false;
    }
    let Ok(traits) = traits_of(pod) else { return false };
    let lookup = |key: &ObjectKey| snapshot.get(key).cloned();
    if record == Some(true) {
        return traits.is_tied_to_node(&lookup);
    }
    let is_short = |body: Value| list(&body, "/spec/tolerations").iter().any(|one| policy.is_short_default(one));
    let needs_longer_toleration = || policy.unfenced_toleration(&traits, &lookup) > policy.default_toleration;
    // Every change of every pod gets here, and checking the bytes is much cheaper than decoding them.
    let may_be_short = || pod.mentions(&format!("\"tolerationSeconds\":{}", policy.default_toleration.as_secs()));
    traits.needs_record() || (needs_longer_toleration() && may_be_short() && pod.value().is_ok_and(is_short))
}

/// The merge patch that brings an outdated pod up to date.
fn update(pod: &Object, policy: &FailurePolicy, snapshot: &Snapshot) -> Result<Value, DecodeError> {
    let body = pod.value()?;
    let lookup = |key: &ObjectKey| snapshot.get(key).cloned();
    let mut traits = traits_of(pod)?;
    let is_automatic = has_automatic_annotation(&body);
    traits.requests_fencing &= !is_automatic;
    let is_fenced = fencing::is_fenced(pod) && policy.decide(&traits, &lookup).is_fenced;
    let mut patch = json!({ "metadata": { "annotations": { FENCED: is_fenced.to_string() } } });
    if is_fenced {
        return Ok(patch);
    }
    if is_automatic {
        write::set_at(&mut patch, &["metadata", "annotations", AT_MOST_ONE], Value::Null);
    }
    let duration = policy.unfenced_toleration(&traits, &lookup);
    if duration > policy.default_toleration {
        let tolerations = raise_tolerations(&body, &template_tolerations(pod, snapshot), policy, duration);
        write::set_at(&mut patch, &["spec", "tolerations"], tolerations);
    }
    Ok(patch)
}

/// The pod's tolerations with the short defaults raised to `duration`. Those in `explicit` are not defaults.
fn raise_tolerations(pod: &Value, explicit: &[Value], policy: &FailurePolicy, duration: Duration) -> Vec<Value> {
    let raise = |toleration: &Value| {
        let is_default = policy.is_short_default(toleration) && !explicit.contains(toleration);
        if is_default { default_toleration(text(toleration, "/key"), duration) } else { toleration.clone() }
    };
    list(pod, "/spec/tolerations").iter().map(raise).collect()
}

fn template_tolerations(pod: &Object, snapshot: &Snapshot) -> Vec<Value> {
    let owners = [id::REPLICA_SETS, id::REPLICATION_CONTROLLERS, id::STATEFUL_SETS, id::JOBS];
    let owner = owners.into_iter().find_map(|resource| snapshot.get(&owner::controller_key(pod, resource)?));
    let owner = owner.and_then(|owner| owner.value().ok()).unwrap_or_default();
    list(&owner, "/spec/template/spec/tolerations").to_vec()
}

fn has_automatic_annotation(pod: &Value) -> bool {
    let manages_annotation =
        |entry: &&Value| entry.pointer("/fieldsV1/f:metadata/f:annotations/f:shoal.dev~1at-most-one").is_some();
    let mut managers = list(pod, "/metadata/managedFields").iter().filter(manages_annotation).peekable();
    managers.peek().is_some() && managers.all(|entry| text(entry, "/manager") == ATTACH_CONTROLLER)
}

fn traits_of(pod: &Object) -> Result<PodTraits, DecodeError> {
    let typed = data_volumes::may_have_data(pod).then(|| pod.view::<Pod>()).transpose()?;
    Ok(PodTraits::new(&pod.key.namespace, &pod.key.name, &pod.meta, typed.as_ref().and_then(|pod| pod.spec.as_ref())))
}

/// Whether a Deployment has a new spec that may use the strategy `Recreate`, whose pods get the longer toleration.
fn may_have_become_recreate(deployment: &Object) -> bool {
    let is_new = |body: Value| number(&body, "/metadata/generation") != number(&body, "/status/observedGeneration");
    deployment.mentions("Recreate") && deployment.value().is_ok_and(is_new)
}
