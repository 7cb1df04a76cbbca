//! Generates the ResourceClaims of pods from their templates, and releases claims that no pod uses any more.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim, PodResourceClaimStatus};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference};
use rand::Rng;
use serde_json::{Value, json};

use super::index::DeviceIndex;
use crate::workload::BurstBudget;
use shoal_kube::json::{at, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::id::name_suffix;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_plan::dra::claims::{self, ClaimSource};
use shoal_plan::dra::{FINALIZER, POD_CLAIM_ANNOTATION};
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, owner, select, write};

const CREATION_FAILED: &str = "FailedResourceClaimCreation";
/// The longest prefix of a generated name, as in Kubernetes. With its suffix, the name has at most 63 characters.
const MAX_PREFIX: usize = 57;

/// The claim controller. Its keys are pods and ResourceClaims.
#[derive(Debug, Default)]
pub struct ResourceClaims;

impl Controller for ResourceClaims {
    fn name(&self) -> &'static str {
        "resource-claim-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::PODS, id::RESOURCE_CLAIMS, id::RESOURCE_CLAIM_TEMPLATES])
    }

    fn prepare(&self, snapshot: &mut Snapshot) {
        snapshot.keep::<DeviceIndex>();
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if !object.key.is(id::PODS) {
            let own = object.key.is(id::RESOURCE_CLAIMS).then(|| object.key.clone());
            // The status of the pod does not name a new claim yet.
            let owner = owner::controller_key(object, id::PODS);
            let index = snapshot.projection::<DeviceIndex>();
            return index.users(&object.key).cloned().chain(own).chain(owner).collect();
        }
        if !object.is_readable() {
            let all = snapshot.list(id::RESOURCE_CLAIMS, Some(&object.key.namespace));
            return all.map(|claim| claim.key.clone()).collect();
        }
        // The scheduler creates the claim for extended resources before the pod's status names it.
        let owned = snapshot.owned_by(object.uid()).filter(|claim| claim.key.is(id::RESOURCE_CLAIMS));
        let mut keys: Vec<ObjectKey> = owned.map(|claim| claim.key.clone()).collect();
        if claims::may_have_claims(object)
            && let Ok(pod) = object.view::<Pod>()
        {
            let names = claims::sources(&pod).filter_map(ClaimSource::name);
            keys.extend(names.map(|name| claims::key(&object.key.namespace, name)));
            keys.push(object.key.clone());
        }
        keys
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let Some(object) = snapshot.get(key) else { return Ok(Plan::default()) };
        if key.is(id::RESOURCE_CLAIMS) {
            return Ok(Plan::of(release(object, snapshot)?.into_iter().collect()));
        }
        if object.is_terminating() || object.is_ended_pod() {
            return Ok(Plan::default());
        }
        let pod = object.view::<Pod>()?;
        let mut commands = generate(object, &pod, snapshot, rng)?;
        commands.extend(reserve(object, &pod, snapshot));
        Ok(Plan::of(commands))
    }

    fn refused(
        &self,
        key: &ObjectKey,
        command: &Command,
        message: &str,
        snapshot: &Snapshot,
        _now: Timestamp,
    ) -> Result<Vec<Command>, DecodeError> {
        let (Command::Create { body, .. }, Some(pod)) = (command, snapshot.get(key)) else {
            return Ok(write::refused(key, command, message, snapshot));
        };
        let entry = at(body, "/metadata/annotations").get(POD_CLAIM_ANNOTATION).and_then(Value::as_str);
        let name = text(body, "/metadata/name");
        let message = format!("PodResourceClaim {}: create ResourceClaim {name}: {message}", entry.unwrap_or_default());
        Ok(vec![write::event(pod, true, CREATION_FAILED, message)])
    }
}

/// Creates the missing claims of a pod, and records those that exist in its status.
fn generate(object: &Object, pod: &Pod, snapshot: &Snapshot, rng: &mut dyn Rng) -> Result<Vec<Command>, DecodeError> {
    let mut owned: BTreeMap<&str, &str> = BTreeMap::new();
    for claim in snapshot.owned_by(object.uid()).filter(|claim| claim.key.is(id::RESOURCE_CLAIMS)) {
        if claim.key.namespace == object.key.namespace
            && claims::check_owner(object, claim).is_ok()
            && let Some(entry) = select::annotation(claim, POD_CLAIM_ANNOTATION)
        {
            owned.entry(entry).or_insert(&*claim.key.name);
        }
    }
    let budget = BurstBudget::default();
    let mut found = Vec::new();
    let mut commands = Vec::new();
    for (entry, _) in claims::resolve(pod, |_| true).filter(|(_, source)| is_missing(object, *source, snapshot)) {
        if let Some(claim) = owned.get(entry.name.as_str()).copied() {
            let resource_claim_name = Some(claim.to_owned());
            found.push(PodResourceClaimStatus { name: entry.name.clone(), resource_claim_name });
        } else if !budget.is_spent() {
            commands.push(create(object, entry, snapshot, &budget, rng)?);
        }
    }
    let known = claims::statuses(pod);
    let replaced: BTreeSet<&str> = found.iter().map(|status| status.name.as_str()).collect_tree();
    let kept = known.iter().filter(|status| !replaced.contains(status.name.as_str()));
    let statuses: Vec<PodResourceClaimStatus> = kept.chain(&found).cloned().collect();
    if statuses != known {
        // First, so that a claim that the API rejects does not hold up the others.
        commands.insert(0, write::status_fields(object, json!({ "resourceClaimStatuses": statuses })));
    }
    Ok(commands)
}

/// Whether an entry needs a new claim. A claim that is deleted before its pod is scheduled is generated again.
fn is_missing(object: &Object, source: ClaimSource<'_>, snapshot: &Snapshot) -> bool {
    match source {
        ClaimSource::Pending => true,
        ClaimSource::Generated(name) if object.pod_node().is_none() => {
            let claim = snapshot.get(&claims::key(&object.key.namespace, name));
            claim.is_none_or(|claim| claims::check_owner(object, claim).is_err())
        }
        _ => false,
    }
}

/// The command that creates the claim of an entry, or a warning if its template does not exist.
fn create(
    pod: &Object,
    entry: &PodResourceClaim,
    snapshot: &Snapshot,
    budget: &BurstBudget,
    rng: &mut dyn Rng,
) -> Result<Command, DecodeError> {
    let name = entry.resource_claim_template_name.as_deref().unwrap_or_default();
    let Some(template) = snapshot.get(&ObjectKey::new(id::RESOURCE_CLAIM_TEMPLATES, &pod.key.namespace, name)) else {
        let message = format!("PodResourceClaim {}: resource claim template {name:?}: not found", entry.name);
        return Ok(write::event(pod, true, CREATION_FAILED, message));
    };
    let template = template.value()?;
    // The whole template counts, because it is decoded for each claim.
    budget.charge(&template);
    let prefix = name_prefix(&pod.key.name, &entry.name);
    let mut body = json!({
        "apiVersion": "resource.k8s.io/v1",
        "kind": "ResourceClaim",
        "metadata": {
            "name": format!("{prefix}{}", name_suffix(rng)),
            "generateName": prefix,
            "labels": at(&template, "/spec/metadata/labels"),
            "annotations": at(&template, "/spec/metadata/annotations"),
            // Without `blockOwnerDeletion`: the claim's finalizer stays until the pod is gone.
            "ownerReferences": [
                { "apiVersion": "v1", "kind": "Pod", "name": &*pod.key.name, "uid": pod.uid(), "controller": true },
            ],
        },
        "spec": at(&template, "/spec/spec"),
    });
    write::set_at(&mut body, &["metadata", "annotations", POD_CLAIM_ANNOTATION], entry.name.as_str());
    Ok(write::create(pod, id::RESOURCE_CLAIMS, body))
}

/// `POD-ENTRY-`. If that is too long, both names are shortened in proportion.
fn name_prefix(pod: &str, entry: &str) -> String {
    let length = pod.len() + entry.len() + 2;
    if length <= MAX_PREFIX {
        return format!("{pod}-{entry}-");
    }
    let shorten = |name: &str| name.chars().take((name.len() * MAX_PREFIX / length).max(1)).collect::<String>();
    // A hyphen may not follow a dot.
    format!("{}-{}", shorten(pod).trim_end_matches('.'), shorten(entry))
}

/// Reserves the allocated claims of a pod that has bypassed the scheduler.
fn reserve(object: &Object, pod: &Pod, snapshot: &Snapshot) -> Option<Command> {
    object.pod_node()?;
    claims::sources(pod).find_map(|source| {
        let stored = snapshot.get(&claims::key(&object.key.namespace, source.name()?))?;
        let claim = stored.view::<ResourceClaim>().ok()?;
        let may_use = matches!(source, ClaimSource::Named(_)) || claims::check_owner(object, stored).is_ok();
        let is_open = claims::is_allocated(&claim) && !stored.is_terminating();
        if !may_use || !is_open || claims::is_reserved_for(&claim, object.uid()) {
            return None;
        }
        let mut consumers = claims::consumers(&claim).to_vec();
        consumers.push(claims::consumer(object));
        Some(write::status_fields(stored, json!({ "reservedFor": consumers })))
    })
}

/// The next step in releasing a claim: its reservations, its allocation, its finalizer, and a generated claim itself.
fn release(object: &Object, snapshot: &Snapshot) -> Result<Option<Command>, DecodeError> {
    let claim = object.view::<ResourceClaim>()?;
    let consumers = claims::consumers(&claim);
    let remaining: Vec<_> = consumers.iter().filter(|consumer| !is_finished(object, consumer, snapshot)).collect();
    let is_shorter = remaining.len() < consumers.len();
    if !remaining.is_empty() {
        return Ok(is_shorter.then(|| write::status_fields(object, json!({ "reservedFor": remaining }))));
    }
    let finalizers = object.meta.finalizers.as_deref().unwrap_or_default();
    let is_protected = finalizers.iter().any(|finalizer| finalizer == FINALIZER);
    let is_allocated = claims::is_allocated(&claim);
    // As in Kubernetes, an allocation that never had a consumer stays until the claim is deleted.
    if is_protected && is_allocated && (is_shorter || object.is_terminating()) {
        let cleared = json!({ "reservedFor": null, "allocation": null, "devices": null });
        return Ok(Some(write::status_fields(object, cleared)));
    }
    if is_shorter {
        return Ok(Some(write::status_fields(object, json!({ "reservedFor": null }))));
    }
    // The scheduler adds the finalizer just before it allocates the claim for a waiting pod.
    if is_protected && !is_allocated && (object.is_terminating() || !has_waiting_pod(object, snapshot)) {
        let others: Vec<_> = finalizers.iter().filter(|finalizer| *finalizer != FINALIZER).collect();
        return Ok(Some(write::patch(object, json!({ "metadata": { "finalizers": others } }))));
    }
    // If the pod is gone, the garbage collector deletes the claim.
    let is_obsolete = owning_pod(object, snapshot).is_some_and(is_done);
    Ok((is_obsolete && !object.is_terminating()).then(|| write::delete(object)))
}

/// Whether a consumer will not use the claim again. Consumers other than pods are never removed.
fn is_finished(claim: &Object, consumer: &ResourceClaimConsumerReference, snapshot: &Snapshot) -> bool {
    let pod = snapshot.get(&ObjectKey::new(id::PODS, &claim.key.namespace, &consumer.name));
    claims::is_pod(consumer) && pod.is_none_or(|pod| pod.is_readable() && (pod.uid() != consumer.uid || is_done(pod)))
}

/// Whether no container of a pod runs or will run.
fn is_done(object: &Object) -> bool {
    if !object.is_ended_pod() && !object.is_terminating() {
        return false;
    }
    let Ok(pod) = object.view::<Pod>() else { return false };
    // A grace period of zero remains when only a finalizer holds the pod.
    let is_released = object.pod_node().is_none() || pod.metadata.deletion_grace_period_seconds == Some(0);
    // Another client can write a final phase while the node is still stopping the containers.
    let lists = pod.status.iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
    let mut states = lists.flatten().flatten().filter_map(|container| container.state.as_ref());
    (object.is_ended_pod() || is_released) && states.all(|state| state.running.is_none())
}

fn has_waiting_pod(claim: &Object, snapshot: &Snapshot) -> bool {
    let index = snapshot.projection::<DeviceIndex>();
    let users = index.users(&claim.key).filter_map(|key| snapshot.get(key)).map(|pod| &**pod);
    users.chain(owning_pod(claim, snapshot)).any(|pod| pod.pod_node().is_none() && !is_done(pod))
}

fn owning_pod<'a>(claim: &Object, snapshot: &'a Snapshot) -> Option<&'a Object> {
    let pod: &Object = snapshot.get(&owner::controller_key(claim, id::PODS)?)?;
    claims::check_owner(pod, claim).is_ok().then_some(pod)
}
