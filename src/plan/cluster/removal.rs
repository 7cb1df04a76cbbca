//! Decisions about removing a node: whether the quorum survives it, and which pods to evict first.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use serde::{Deserialize, Serialize};

use super::fencing;
use crate::pod::data_users::Get;
use crate::pod::data_volumes::{self, DataSource, DataVolume};
use crate::pod::start_permission::is_released_with_node;
use crate::storage::local;
use crate::storage::moves::{EvacuationStep, LocalVolumeStatus};
use shoal_kube::object::Object;

/// The annotation of a kubelet's mirror pod, which cannot be evicted.
const MIRROR: &str = "kubernetes.io/config.mirror";

/// A replica of the store and whether it responds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaLiveness {
    /// The node's name.
    pub node: String,
    /// False for a standby.
    pub votes: bool,
    /// Whether the replica responds.
    pub is_live: bool,
}

/// Why a node cannot be removed now. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemovalRefusal {
    /// No other node can vote.
    #[error("{node} is the only voter, and no other node can replace it; join another node first")]
    OnlyVoter {
        /// The node to remove.
        node: String,
    },
    /// The remaining voters have no live majority.
    #[error(
        "removing {node} would leave no live majority of voters (down: {names}). Nothing was changed. \
         Start the nodes that are down, or remove them first: `shoal leave {first}`",
        names = down.join(", "),
        first = down.first().map_or("NODE", String::as_str),
    )]
    NoLiveMajority {
        /// The node to remove.
        node: String,
        /// The other replicas that do not respond, voters first.
        down: Vec<String>,
    },
    /// The cluster cannot commit any change.
    #[error(
        "cannot remove {node}: the cluster has no quorum (down: {}). Nothing was changed. Start the voters that are \
         down; if they are permanently lost, run `shoal recover`",
        down.join(", ")
    )]
    NoQuorum {
        /// The node to remove.
        node: String,
        /// The voters that do not respond.
        down: Vec<String>,
    },
}

/// One request of a drain. The client repeats `Evict` until no pod remains.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "camelCase", deny_unknown_fields)]
pub enum DrainStep {
    /// Checks the quorum and changes nothing.
    #[default]
    Check,
    /// Cordons the node and requests the evictions that are due.
    Evict {
        /// [`DrainProgress::revision`] of the first `Evict`. Pods created later are left alone:
        /// they ignore the cordon, and their controller would replace them on this node forever.
        #[serde(default)]
        since: Option<u64>,
    },
    /// Makes the node schedulable again after a drain that failed.
    Uncordon,
    /// Like `Check`, for a node that stays a member: it does not check the quorum.
    Inspect,
    /// Requests, reports or cancels the moves of the node's local volumes.
    Volumes { action: EvacuationStep },
    /// Cordons the node and evicts nothing.
    Cordon,
    /// Like `Evict`, but each Deployment pod is replaced first. Needs [`DrainProgress::can_replace`].
    Replace {
        /// As in `Evict`.
        #[serde(default)]
        since: Option<u64>,
    },
}

/// The state of a node after a [`DrainStep`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[expect(clippy::struct_excessive_bools, reason = "independent facts in a released message")]
pub struct DrainProgress {
    /// False if the node is dead or has no Node object. Such a node is not drained.
    pub is_live: bool,
    /// Whether the node process is unreachable but the node is not declared dead, so its pods may be running.
    pub is_away: bool,
    /// Whether the node was unschedulable before this step.
    pub was_cordoned: bool,
    /// The store's revision at this step.
    pub revision: u64,
    /// The pods to be drained that are still on the node, as `namespace/name`.
    pub remaining: Vec<String>,
    /// Those of the remaining pods that no controller recreates.
    pub bare: Vec<String>,
    /// Those of the remaining pods that have an `emptyDir` volume.
    pub empty_dirs: Vec<String>,
    /// Those of the remaining pods that must not run twice, and that the node's removal lets start elsewhere.
    pub single_writers: Vec<String>,
    /// The host paths in which the remaining pods keep data, each with its pod.
    pub host_paths: Vec<String>,
    /// Whether the cluster's feature level allows replacements and volume moves. Older nodes drop the field.
    pub can_replace: bool,
    /// Why a pod cannot be replaced before its eviction, by pod.
    pub unreplaced: BTreeMap<String, String>,
    /// Those of the remaining pods whose replacement cannot be created or scheduled.
    pub stuck: Vec<String>,
    /// Why the eviction of a pod was refused, by pod.
    pub blocked: BTreeMap<String, String>,
    /// Bound or retained PersistentVolumes whose only copy is on the node, with their claims.
    pub local_volumes: Vec<String>,
    /// The VolumeSnapshots whose data is on the node, as `namespace/name`.
    pub volume_snapshots: Vec<String>,
    /// The pushed images whose last reachable copy is on the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pushed_images: Vec<String>,
    /// The volumes of other nodes whose last copy is on the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub last_volume_copies: Vec<String>,
    /// After [`DrainStep::Volumes`]: the local volumes that are on the node or leaving it.
    pub volumes: Vec<LocalVolumeStatus>,
    /// After `Check` or `Inspect` of a live node. Older nodes drop the field.
    pub obstacles: DrainObstacles,
}

/// The reasons why a drain would fail, however long it waited.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DrainObstacles {
    /// Why a local volume cannot move, by volume.
    pub volumes: BTreeMap<String, String>,
    /// The PodDisruptionBudget that never allows an eviction without a replacement, by pod.
    pub budgets: BTreeMap<String, String>,
    /// Whether the checks failed or timed out, so that the obstacles are unknown.
    pub incomplete: bool,
}

impl DrainProgress {
    /// Describes the obstacles that apply to a drain with these options.
    pub fn refusals(&self, moves_volumes: bool, replaces_pods: bool) -> Vec<String> {
        let volumes = self.obstacles.volumes.iter().filter(|_| moves_volumes);
        let volumes = volumes
            .map(|(volume, why)| format!("volume {volume} cannot move (--keep-volumes leaves it on the node): {why}"));
        let pods =
            self.obstacles.budgets.iter().filter(|(pod, _)| !replaces_pods || self.unreplaced.contains_key(*pod));
        let pods = pods.map(|(pod, budget)| {
            format!("pod {pod} cannot be evicted: the disruption budget {budget} never allows it")
        });
        let unknown = "the leader did not finish checking the volumes and disruption budgets; try again, or use \
                       --skip-checks";
        volumes.chain(pods).chain(self.obstacles.incomplete.then(|| unknown.to_owned())).collect()
    }
}

/// Checks that the cluster has a live majority of voters before and after `node` is removed.
/// A live standby counts in place of the removed voter.
pub fn check(node: &str, replicas: &[ReplicaLiveness]) -> Result<(), RemovalRefusal> {
    let (voters, standbys): (Vec<_>, Vec<_>) = replicas.iter().partition(|replica| replica.votes);
    let node = node.to_owned();
    if !has_live_majority(&voters) {
        return Err(RemovalRefusal::NoQuorum { node, down: down(&voters) });
    }
    let mut remaining: Vec<_> = voters.iter().copied().filter(|voter| voter.node != node).collect();
    if remaining.len() == voters.len() {
        return Ok(());
    }
    remaining.extend(standbys.iter().copied().find(|standby| standby.is_live));
    if has_live_majority(&remaining) {
        return Ok(());
    }
    match [down(&remaining), down(&standbys)].concat() {
        down if down.is_empty() || remaining.is_empty() => Err(RemovalRefusal::OnlyVoter { node }),
        down => Err(RemovalRefusal::NoLiveMajority { node, down }),
    }
}

/// Whether a drain evicts this pod and waits for it to end.
pub fn is_drained(pod: &Object) -> bool {
    let is_mirror = pod.meta.annotations.as_ref().is_some_and(|all| all.contains_key(MIRROR));
    // An evicted pod reaches its final phase before the node has unmounted its volumes. The node then deletes it with
    // a grace period of zero, after which only finalizers can keep it.
    let grace_period = || pod.value().ok()?.pointer("/metadata/deletionGracePeriodSeconds")?.as_i64();
    let awaits_cleanup = pod.is_terminating() && grace_period() != Some(0);
    let is_done = pod.is_ended_pod() && !awaits_cleanup;
    pod.is_readable() && !is_done && !is_mirror && controller_kind(pod) != Some("DaemonSet")
}

/// Whether no controller recreates this pod.
pub fn is_bare(pod: &Object) -> bool {
    controller_kind(pod).is_none()
}

/// Whether the removal of the pod's node could make it run twice. A fenced pod stops by itself first.
pub fn is_single_writer(pod: &Object, get: Get<'_>) -> bool {
    !is_bare(pod) && !fencing::is_fenced(pod) && is_released_with_node(pod, get)
}

/// Describes the host paths whose data stays behind when the pod leaves its node.
pub fn host_paths(pod: &Object) -> Vec<String> {
    let describe = |data: DataVolume| match data.source {
        DataSource::HostPath(path) => Some(format!("{path} (pod {}/{})", pod.key.namespace, pod.key.name)),
        DataSource::Claim(_) | DataSource::Inline => None,
    };
    data_volumes::volumes_of(pod).into_iter().filter_map(describe).collect()
}

/// Whether the pod's eviction deletes an `emptyDir` volume.
pub fn has_empty_dir(pod: &Object) -> bool {
    let Ok(pod) = pod.view::<Pod>() else { return false };
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).any(|volume| volume.empty_dir.is_some())
}

/// The pods to evict now, of those that are [drained](is_drained). Bare pods come last: their
/// eviction cannot be undone, so it waits until no other pod can make the drain fail.
pub fn due_evictions<'a>(remaining: &[&'a Object]) -> Vec<&'a Object> {
    let only_bare = remaining.iter().all(|pod| is_bare(pod));
    let due = remaining.iter().filter(|pod| !pod.is_terminating() && (only_bare || !is_bare(pod)));
    due.copied().collect()
}

/// Describes `volume` if it is bound and its data is on `node` only.
pub fn bound_local_volume(volume: &PersistentVolume, node: &str) -> Option<String> {
    local_volume(volume, node, "Bound")
}

/// Describes `volume` if it has outlived its claim under the policy `Retain`, and its data is on `node` only.
pub fn retained_local_volume(volume: &PersistentVolume, node: &str) -> Option<String> {
    let is_retained = volume.spec.as_ref()?.persistent_volume_reclaim_policy.as_deref() == Some("Retain");
    local_volume(volume, node, "Released").filter(|_| is_retained)
}

fn local_volume(volume: &PersistentVolume, node: &str, phase: &str) -> Option<String> {
    let spec = volume.spec.as_ref()?;
    let terms = spec.node_affinity.iter().filter_map(|affinity| affinity.required.as_ref());
    let terms = terms.flat_map(|required| &required.node_selector_terms);
    let requirements = terms.flat_map(|term| term.match_expressions.iter().chain(&term.match_fields).flatten());
    let mut allowed = requirements.filter(|one| one.operator == "In").flat_map(|one| one.values.iter().flatten());
    let is_on_a_disk = spec.local.is_some() || spec.host_path.is_some();
    let is_here = local::home(spec) == Some(node) || (is_on_a_disk && allowed.any(|value| value == node));
    let has_phase = volume.status.as_ref()?.phase.as_deref() == Some(phase);
    let claim = spec.claim_ref.as_ref().filter(|_| is_here && has_phase)?;
    Some(format!("{} (claim {}/{})", volume.metadata.name.as_ref()?, claim.namespace.as_ref()?, claim.name.as_ref()?))
}

fn controller_kind(pod: &Object) -> Option<&str> {
    let mut owners = pod.meta.owner_references.iter().flatten();
    owners.find(|owner| owner.controller == Some(true)).map(|owner| owner.kind.as_str())
}

fn has_live_majority(voters: &[&ReplicaLiveness]) -> bool {
    voters.iter().filter(|voter| voter.is_live).count() > voters.len() / 2
}

fn down(replicas: &[&ReplicaLiveness]) -> Vec<String> {
    replicas.iter().filter(|replica| !replica.is_live).map(|replica| replica.node.clone()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use shoal_kube::resource::id;
    use shoal_model::{ObjectKey, Revision};

    /// Names are separated by spaces; `!` marks a replica that is down.
    fn replicas(voters: &str, standbys: &str) -> Vec<ReplicaLiveness> {
        let all = [(voters, true), (standbys, false)].into_iter().flat_map(|(names, votes)| {
            let replica =
                move |name: &str| ReplicaLiveness { node: name.replace('!', ""), votes, is_live: !name.contains('!') };
            names.split_whitespace().map(replica)
        });
        all.collect()
    }

    #[test]
    fn a_removal_needs_a_live_majority_before_and_after() {
        for (voters, standbys, node, refusal) in [
            ("a b c", "", "b", ""),
            ("a b !c", "", "c", ""),
            ("a b !c", "", "worker", ""),
            ("a b !c", "d", "b", ""),
            ("a b !c", "d", "d", ""),
            ("a b c d !e", "", "b", ""),
            ("a", "b", "a", ""),
            ("a b !c", "", "b", "(down: c). Nothing was changed"),
            ("a b !c", "!d", "a", "(down: c, d)"),
            ("a b c !d !e", "", "b", "`shoal leave d`"),
            ("a !b !c", "", "c", "no quorum (down: b, c)"),
            ("a", "", "a", "only voter"),
            ("a", "!b", "a", "only voter"),
        ] {
            let found = check(node, &replicas(voters, standbys)).err().map_or_default(|why| why.to_string());
            let case = format!("{node} of {voters} and {standbys}: {found}");
            assert!(found.contains(refusal) && found.is_empty() == refusal.is_empty(), "{case}");
        }
    }

    fn pod(name: &str, controller: Option<&str>, change: impl FnOnce(&mut Value)) -> Object {
        let owner =
            |kind| json!({ "apiVersion": "apps/v1", "kind": kind, "name": "o", "uid": "u", "controller": true });
        let owners: Vec<Value> = controller.map(owner).into_iter().collect();
        let metadata = json!({ "name": name, "namespace": "default", "ownerReferences": owners });
        let mut body = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": { "containers": [] } });
        change(&mut body);
        Object::read(ObjectKey::new(id::PODS, "default", name), Revision(1), body.to_string().into())
    }

    #[test]
    fn daemon_set_mirror_and_ended_pods_are_not_drained() {
        assert!(is_drained(&pod("web", Some("ReplicaSet"), |_| {})) && is_drained(&pod("bare", None, |_| {})));
        assert!(!is_drained(&pod("daemon", Some("DaemonSet"), |_| {})));
        assert!(!is_drained(&pod("mirror", None, |pod| pod["metadata"]["annotations"] = json!({ MIRROR: "x" }))));
        assert!(!is_drained(&pod("done", Some("Job"), |pod| pod["status"] = json!({ "phase": "Succeeded" }))));
    }

    #[test]
    fn a_drain_waits_for_an_evicted_pod_in_its_final_phase_until_the_node_deletes_it() {
        let evicted = |grace: i64| {
            pod("bare", None, |pod| {
                pod["metadata"]["deletionTimestamp"] = "2026-11-20T00:00:00Z".into();
                pod["metadata"]["deletionGracePeriodSeconds"] = grace.into();
                pod["status"] = json!({ "phase": "Succeeded" });
            })
        };
        assert!(is_drained(&evicted(30)));
        assert!(due_evictions(&[&evicted(30)]).is_empty());
        assert!(!is_drained(&evicted(0)), "a finalizer does not hold up the drain");
    }

    #[test]
    fn bare_pods_are_evicted_after_all_others_have_ended() {
        let (web, bare) = (pod("web", Some("ReplicaSet"), |_| {}), pod("bare", None, |_| {}));
        let ending = pod("db", Some("StatefulSet"), |pod| {
            pod["metadata"]["deletionTimestamp"] = "2026-11-20T00:00:00Z".into();
        });
        let due = |pods: &[&Object]| due_evictions(pods).iter().map(|pod| pod.key.name.to_string()).collect::<Vec<_>>();
        assert_eq!(due(&[&bare, &web, &ending]), ["web"]);
        assert!(due(&[&bare, &ending]).is_empty());
        assert_eq!(due(&[&bare]), ["bare"]);
    }

    #[test]
    fn bound_volumes_on_the_disk_of_the_node_are_named() {
        let on_a = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": ["a"] });
        let affinity = json!({ "required": { "nodeSelectorTerms": [{ "matchExpressions": [on_a] }] } });
        let csi = |driver| json!({ "driver": driver, "volumeHandle": "h", "volumeAttributes": { "node": "a" } });
        for (mut spec, phase, node, is_named) in [
            (json!({ "csi": csi(local::PROVISIONER) }), "Bound", "a", true),
            (json!({ "csi": csi(local::PROVISIONER) }), "Bound", "b", false),
            (json!({ "csi": csi(local::PROVISIONER) }), "Released", "a", false),
            (json!({ "csi": csi("other") }), "Bound", "a", false),
            (json!({ "local": { "path": "/d" }, "nodeAffinity": affinity }), "Bound", "a", true),
        ] {
            spec["claimRef"] = json!({ "namespace": "default", "name": "data" });
            spec["persistentVolumeReclaimPolicy"] = "Retain".into();
            let body = json!({ "metadata": { "name": "pv" }, "spec": spec, "status": { "phase": phase } });
            let volume: PersistentVolume = serde_json::from_value(body).unwrap();
            assert_eq!(retained_local_volume(&volume, node).is_some(), phase == "Released");
            let found = bound_local_volume(&volume, node);
            assert_eq!(found.as_deref(), is_named.then_some("pv (claim default/data)"), "{spec} {phase} {node}");
        }
    }

    #[test]
    fn unfinished_checks_refuse_a_drain() {
        let mut progress = DrainProgress::default();
        assert!(progress.refusals(true, true).is_empty());
        progress.obstacles.incomplete = true;
        assert!(progress.refusals(false, true)[0].contains("--skip-checks"));
    }
}
