//! Finds the node of each volume on the source, and chooses its node on the target.
//!
//! The choice does not depend on free space, so a repeated import finds the data that an interrupted one has installed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::volume::{VolumeImport, annotation, pod_volumes};
use crate::objects::{ClusterObjects, ImportContext, of_resource};
use crate::report::ImportReport;
use shoal_kube::json::{at, is_true, list, text};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_plan::cluster::restore::mapping::node_of;
use shoal_plan::storage::disk_size::DISK_BYTES;

/// Sets `source_node`, `node` and `is_same_machine`.
pub(super) fn place(context: &ImportContext<'_>, volumes: &mut [VolumeImport], report: &mut ImportReport) {
    let mounts = mounting_nodes(context.source);
    for volume in volumes.iter_mut() {
        volume.source_node = source_node(context.source, volume, mounts.get(&volume.claim)).map(str::to_owned);
    }
    // The target's node by the source's. Spreading keeps replicas apart that were on different nodes.
    let mut assigned: BTreeMap<String, &str> = volumes
        .iter()
        .filter_map(|volume| volume.source_node.as_deref())
        .filter_map(|old| Some((old.to_owned(), counterpart(context, old)?)))
        .collect_tree();
    for group in groups(context.source, volumes) {
        let members = || group.iter().filter_map(|index| volumes.get(*index));
        let origin = members().find_map(|volume| volume.source_node.clone()).unwrap_or_default();
        let known =
            members().find_map(|volume| current_node(context, volume)).or_else(|| assigned.get(&origin).copied());
        let node = known.or_else(|| least_used(context.target, &assigned)).unwrap_or_default();
        assigned.entry(origin).or_insert(node);
        for index in &group {
            let Some(volume) = volumes.get_mut(*index) else { continue };
            current_node(context, volume).unwrap_or(node).clone_into(&mut volume.node);
            volume.is_same_machine = shares_directory(context, volume);
            if !volume.is_imported && find_node(context.target, &volume.node).is_none() {
                report.decision(&volume.key(), "Shoal has no node for the volume; choose one with --map-node OLD=NEW");
            }
        }
    }
}

/// The nodes of the unfinished pods that mount each claim.
fn mounting_nodes(source: &ClusterObjects) -> BTreeMap<ObjectKey, BTreeSet<&str>> {
    let mut nodes = BTreeMap::<ObjectKey, BTreeSet<&str>>::new();
    for (key, pod) in of_resource(source, "pods") {
        let is_finished = matches!(text(pod, "/status/phase"), "Succeeded" | "Failed");
        let Some(node) = at(pod, "/spec/nodeName").as_str().filter(|_| !is_finished) else { continue };
        for claim in claims_of(key, pod) {
            nodes.entry(claim).or_default().insert(node);
        }
    }
    nodes
}

fn source_node<'a>(
    source: &'a ClusterObjects,
    volume: &'a VolumeImport,
    mounts: Option<&BTreeSet<&'a str>>,
) -> Option<&'a str> {
    if let Some(node) = node_of(&volume.object) {
        return Some(node);
    }
    let terms = list(&volume.object, "/spec/nodeAffinity/required/nodeSelectorTerms");
    let eligible = of_resource(source, "nodes")
        .filter(|(_, node)| terms.is_empty() || terms.iter().any(|term| may_select(term, node)));
    if let [(only, _)] = eligible.collect::<Vec<_>>().as_slice() {
        return Some(&*only.name);
    }
    // A directory that pods use on several nodes has different data on each.
    mounts.filter(|nodes| nodes.len() == 1 || volume.directory.is_none())?.first().copied()
}

/// Evaluates only the operator `In`, which provisioners use to name a node.
fn may_select(term: &Value, node: &Value) -> bool {
    let requirements = list(term, "/matchExpressions").iter().chain(list(term, "/matchFields"));
    requirements.filter(|requirement| text(requirement, "/operator") == "In").all(|requirement| {
        let value = match text(requirement, "/key") {
            "metadata.name" => Some(at(node, "/metadata/name")),
            label => at(node, "/metadata/labels").get(label),
        };
        value.is_some_and(|value| list(requirement, "/values").contains(value))
    })
}

/// Partitions the indices of `volumes` so that all volumes of a pod are in one group.
fn groups(source: &ClusterObjects, volumes: &[VolumeImport]) -> Vec<Vec<usize>> {
    let indices: BTreeMap<&ObjectKey, usize> = volumes.iter().map(|volume| &volume.claim).zip(0..).collect_tree();
    let mut groups: Vec<Vec<usize>> = (0..volumes.len()).map(|index| vec![index]).collect();
    for (key, object) in source {
        let used: Vec<usize> = claims_of(key, object).iter().filter_map(|claim| indices.get(claim).copied()).collect();
        if used.len() > 1 {
            let merged =
                groups.extract_if(.., |group| group.iter().any(|index| used.contains(index))).flatten().collect();
            groups.push(merged);
        }
    }
    groups
}

fn claims_of(key: &ObjectKey, workload: &Value) -> Vec<ObjectKey> {
    let names =
        pod_volumes(workload).iter().filter_map(|volume| at(volume, "/persistentVolumeClaim/claimName").as_str());
    names.map(|name| ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, &key.namespace, name)).collect()
}

fn current_node<'a>(context: &ImportContext<'a>, volume: &VolumeImport) -> Option<&'a str> {
    context.target.get(&volume.key()).filter(|_| volume.is_imported).and_then(node_of)
}

/// The node that `--map-node` names, or else the one on the same machine, or else the one with the same name.
fn counterpart<'a>(context: &ImportContext<'a>, old: &str) -> Option<&'a str> {
    if let Some(new) = context.options.node_map.get(old) {
        return Some(new.as_str());
    }
    let old_node = find_node(context.source, old).unwrap_or(&Value::Null);
    let ranked = of_resource(context.target, "nodes")
        .map(|(key, node)| (has_same_kernel(old_node, node), &*key.name == old, Reverse(&*key.name)));
    let (is_same_machine, is_same_name, Reverse(name)) = ranked.max()?;
    (is_same_machine || is_same_name).then_some(name)
}

/// Prefers a schedulable node, then one that replaces the fewest nodes, then the largest disk.
fn least_used<'a>(target: &'a ClusterObjects, assigned: &BTreeMap<String, &str>) -> Option<&'a str> {
    let best = of_resource(target, "nodes").min_by_key(|(key, node)| {
        let is_tainted = list(node, "/spec/taints").iter().any(|taint| text(taint, "/effect") != "PreferNoSchedule");
        let replaced = assigned.values().filter(|name| **name == &*key.name).count();
        let disk_bytes = annotation(node, DISK_BYTES).parse::<u64>().ok();
        (is_tainted || is_true(node, "/spec/unschedulable"), replaced, Reverse(disk_bytes))
    });
    best.map(|(key, _)| &*key.name)
}

/// A node in a container, as in k3d or kind, has the host's boot ID but its own `/data`. So the machine IDs must
/// match too, unless the path contains the claim's UID.
fn shares_directory(context: &ImportContext<'_>, volume: &VolumeImport) -> bool {
    let old = volume.source_node.as_deref().and_then(|name| find_node(context.source, name));
    let (Some(old), Some(new), Some(directory)) = (old, find_node(context.target, &volume.node), &volume.directory)
    else {
        return false;
    };
    let is_unique = directory.contains(text(&volume.object, "/spec/claimRef/uid"));
    has_same_kernel(old, new)
        && (is_unique || text(old, "/status/nodeInfo/machineID") == text(new, "/status/nodeInfo/machineID"))
}

fn has_same_kernel(old: &Value, new: &Value) -> bool {
    let boot_id = text(old, "/status/nodeInfo/bootID");
    !boot_id.is_empty() && boot_id == text(new, "/status/nodeInfo/bootID")
}

fn find_node<'a>(cluster: &'a ClusterObjects, name: &str) -> Option<&'a Value> {
    cluster.get(&ObjectKey::new(id::NODES, "", name))
}
