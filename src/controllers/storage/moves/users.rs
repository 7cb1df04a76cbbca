//! The pods that use local volumes, and the volumes that must move together.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use super::stored;
use shoal_kube::json::{list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::CollectTree as _;
use shoal_plan::pod::{containers, image_volumes};
use shoal_plan::storage::{VolumeFacts, volumes};
use shoal_plan::{Snapshot, owner};
use shoal_procedure::image_catalog::PushedReference;
use shoal_procedure::volume_move::record::{ImageNeed, MoveImage};

/// The pods that name a claim of `volumes` and have not ended. All claims of a move are in one namespace.
pub(super) fn of<'s>(volumes: &[&Arc<Object>], snapshot: &'s Snapshot) -> Vec<&'s Arc<Object>> {
    let claims: Vec<_> = volumes.iter().filter_map(|volume| stored::claim_key(volume)).collect();
    let Some(first) = claims.first() else { return Vec::new() };
    let uses = |pod: &Object| claim_names(pod).iter().any(|name| claims.iter().any(|claim| *claim.name == **name));
    let pods = snapshot.list(id::PODS, Some(&first.namespace));
    pods.filter(|pod| !pod.is_ended_pod() && uses(pod)).collect()
}

/// `volume`, then the volumes on its node that share a pod or a pod template with it, directly or through others.
pub(super) fn group<'s>(volume: &'s Arc<Object>, snapshot: &'s Snapshot) -> Vec<&'s Arc<Object>> {
    let (Some(claim), Ok(facts)) = (stored::claim_key(volume), VolumeFacts::of(volume)) else { return vec![volume] };
    let mut sets = claim_sets(&claim.namespace, snapshot);
    let mut names = BTreeSet::from([claim.name.to_string()]);
    while let Some(at) = sets.iter().position(|set| !set.is_disjoint(&names)) {
        names.append(&mut sets.swap_remove(at));
    }
    let others = volumes(snapshot).filter(|other| {
        let Some((key, _)) = &other.claim else { return false };
        let is_linked = key.namespace == claim.namespace && names.contains(&*key.name);
        is_linked && other.home == facts.home && snapshot.get(key).is_some_and(|claim| other.is_bound_to(claim))
    });
    [volume].into_iter().chain(others.map(|other| other.object).filter(|other| other.key != volume.key)).collect()
}

/// Why `pod` would not come back on another node after it was stopped.
pub(super) fn obstacle(pod: &Object, snapshot: &Snapshot) -> Option<String> {
    let name = format!("pod {}/{}", pod.key.namespace, pod.key.name);
    let template = |owner: &Arc<Object>| owner.value().ok();
    match owner::controller(pod) {
        _ if pod.is_terminating() => None,
        None => Some(format!("{name} has no controller that would recreate it; delete the pod first")),
        Some(owner) if owner.kind == "Job" => {
            Some(format!("{name} belongs to a Job, which would count it as failed; wait until the Job has finished"))
        }
        Some(owner) => {
            let owner = snapshot.by_uid(&owner.uid).and_then(template).unwrap_or_default();
            let is_pinned = !text(&owner, "/spec/template/spec/nodeName").is_empty();
            is_pinned.then(|| format!("the template of {name} sets nodeName"))
        }
    }
}

/// The images that the replacements of `pods` need.
pub(super) fn images(pods: &[&Arc<Object>]) -> Vec<MoveImage> {
    let mut images = BTreeSet::new();
    for pod in pods.iter().filter_map(|pod| pod.view::<Pod>().ok()) {
        let has_secrets = pod.spec.iter().flat_map(|spec| spec.image_pull_secrets.iter().flatten()).next().is_some();
        for container in containers::slots(&pod).map(|slot| slot.container) {
            let need = match container.image_pull_policy.as_deref() {
                Some("Never") => ImageNeed::Present,
                _ if has_secrets => ImageNeed::TryPull,
                _ => ImageNeed::Pull,
            };
            images.extend(container.image.clone().map(|name| MoveImage { name, need }));
        }
        let mounted = image_volumes::sources(&pod).filter_map(|(_, source)| source.reference.clone());
        let pushed = mounted.filter(|name| PushedReference::parse(name).is_some());
        images.extend(pushed.map(|name| MoveImage { name, need: ImageNeed::TryPull }));
    }
    images.into_iter().collect()
}

pub(super) fn may_have_claims(object: &Object) -> bool {
    object.key.is(id::PODS) && object.mentions("persistentVolumeClaim")
}

/// Leaves out generic ephemeral volumes, which end with the pod.
fn claim_names(pod: &Object) -> BTreeSet<String> {
    let typed = may_have_claims(pod).then(|| pod.view::<Pod>().ok()).flatten();
    let volumes = typed.iter().flat_map(|typed| &typed.spec).flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| Some(volume.persistent_volume_claim.as_ref()?.claim_name.clone())).collect_tree()
}

/// The claims of each pod of the namespace, and of each pod that a workload would create if it were scaled up.
fn claim_sets(namespace: &str, snapshot: &Snapshot) -> Vec<BTreeSet<String>> {
    let mut sets: Vec<_> = snapshot.list(id::PODS, Some(namespace)).map(|pod| claim_names(pod)).collect();
    let kinds = [id::REPLICA_SETS, id::REPLICATION_CONTROLLERS, id::STATEFUL_SETS];
    let workloads = kinds.into_iter().flat_map(|kind| snapshot.list(kind, Some(namespace)));
    for workload in workloads.filter(|one| one.mentions("olumeClaim")).filter_map(|one| one.value().ok()) {
        let volumes = list(&workload, "/spec/template/spec/volumes").iter();
        let shared = volumes.map(|volume| text(volume, "/persistentVolumeClaim/claimName").to_owned());
        let shared: BTreeSet<_> = shared.filter(|name| !name.is_empty()).collect_tree();
        let prefix = |template| format!("{}-{}-", text(template, "/metadata/name"), text(&workload, "/metadata/name"));
        let prefixes: Vec<_> = list(&workload, "/spec/volumeClaimTemplates").iter().map(prefix).collect();
        let claims = prefixes.first().into_iter().flat_map(|first| {
            let all = snapshot.list(id::PERSISTENT_VOLUME_CLAIMS, Some(namespace));
            all.filter_map(move |claim| claim.key.name.strip_prefix(first.as_str())?.parse::<u32>().ok())
        });
        for ordinal in claims {
            sets.push(prefixes.iter().map(|prefix| format!("{prefix}{ordinal}")).chain(shared.clone()).collect_tree());
        }
        sets.push(shared);
    }
    sets.retain(|set| set.len() > 1);
    sets
}
