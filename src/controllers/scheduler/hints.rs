//! Queueing hints: which waiting pods a set of changes may help. Each group of equal pods is judged once.

use std::collections::BTreeSet;

use super::demand::Demand;
use super::footprint::Footprint;
use super::index::SchedulerIndex;
use super::node::NodeInfo;
use super::plugins::PLUGINS;
use super::profile;
use super::selection::TermKind;
use super::spec::PodSummary;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};
use shoal_plan::Snapshot;
use shoal_plan::pod::resize::state::may_be_resized;

/// With new room on more nodes than this, every waiting pod is tried: asking for each would cost as much.
const NODES_ASKED: usize = 64;

/// Beside pods and nodes, the changes that plugins are asked about.
const ASKED_ABOUT: [ResourceId; 14] = [
    id::NAMESPACES,
    id::PERSISTENT_VOLUME_CLAIMS,
    id::PERSISTENT_VOLUMES,
    id::STORAGE_CLASSES,
    id::CSI_NODES,
    id::CSI_DRIVERS,
    id::CSI_STORAGE_CAPACITIES,
    id::VOLUME_ATTACHMENTS,
    shoal_plan::storage::volume_snapshot::VOLUME_SNAPSHOTS,
    shoal_plan::storage::volume_snapshot::SNAPSHOT_CONTENTS,
    id::RESOURCE_CLAIMS,
    id::RESOURCE_SLICES,
    id::DEVICE_CLASSES,
    id::DEVICE_TAINT_RULES,
];

#[derive(Default)]
struct Changes<'c> {
    /// Nodes that may have more room than before.
    roomier: BTreeSet<String>,
    /// What the plugins are asked about.
    relevant: Vec<&'c Object>,
    may_help_all: bool,
}

pub(super) fn helped(changed: &[&Object], snapshot: &Snapshot) -> Vec<ObjectKey> {
    if snapshot.unbound_pods().next().is_none() {
        return Vec::new();
    }
    let mut changes = Changes::default();
    changed.iter().for_each(|object| changes.note(object, snapshot));
    let all = changes.may_help_all || changes.roomier.len() > NODES_ASKED;
    if !all && changes.relevant.is_empty() && changes.roomier.is_empty() {
        return Vec::new();
    }
    let index = snapshot.projection::<SchedulerIndex>();
    let roomier: Vec<&NodeInfo> = changes.roomier.iter().filter_map(|name| index.node(name)).collect();
    let mut helped = index.waiting(|demand| {
        let requeued = || PLUGINS.iter().any(|row| (row.requeue)(demand, &changes.relevant, snapshot));
        !demand.is_gated() && (all || roomier.iter().any(|node| might_fit(demand, node)) || requeued())
    });
    // Their node may be gone, or tainted: then room must be made elsewhere.
    let nominated = index.nominated().into_iter().filter(|(_, node)| changes.roomier.contains(&***node));
    helped.extend(nominated.map(|(key, _)| key.clone()));
    helped
}

impl<'c> Changes<'c> {
    fn note(&mut self, object: &'c Object, snapshot: &Snapshot) {
        if object.key.is(id::PODS) {
            self.note_pod(object, snapshot);
        } else if object.key.is(id::NODES) {
            // A node that only says how it is makes room for nobody.
            if snapshot.offered(&object.key.name).is_none_or(|since| since >= object.revision) {
                self.roomier.insert(object.key.name.to_string());
                self.relevant.push(object);
            }
        } else if ASKED_ABOUT.iter().any(|resource| object.key.is(*resource)) {
            self.relevant.push(object);
        } else {
            self.may_help_all |= profile::is_source(&object.key);
        }
    }

    fn note_pod(&mut self, pod: &'c Object, snapshot: &Snapshot) {
        let left = pod.is_ended_pod() || snapshot.get(&pod.key).is_none_or(|now| now.uid() != pod.uid());
        match pod.pod_node() {
            Some(node) if left => {
                self.roomier.insert(node.to_owned());
                self.relevant.push(pod);
                // Its anti-affinity kept pods off other nodes too.
                let repelled = |pod: std::sync::Arc<Footprint>| {
                    pod.extras().terms.iter().any(|term| term.kind == TermKind::Without)
                };
                self.may_help_all |= Footprint::of(pod).is_ok_and(repelled);
            }
            Some(node) => {
                // A resize may have made it smaller.
                self.roomier.extend(may_be_resized(pod.meta.generation).then(|| node.to_owned()));
                self.relevant.push(pod);
            }
            None if left && pod.mentions("nominatedNodeName") => {
                self.roomier.extend(PodSummary::read(pod).ok().and_then(|summary| summary.nominated));
            }
            None => {}
        }
    }
}

/// Whether the node could take the pod if it were empty.
fn might_fit(demand: &Demand, node: &NodeInfo) -> bool {
    let is_large_enough = demand.footprint.requests.iter().zip(node.allocatable).all(|(need, has)| *need <= has);
    is_large_enough && demand.selects(node) && demand.tolerates(node)
}
