//! Asks the scheduler on which node the pods of a move could run, if their volumes were there.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use serde_json::Value;

use super::stored;
use crate::scheduler::explain::{Explanation, explain};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, SharedSort as _};
use shoal_plan::cluster::taints::taints;
use shoal_plan::storage::moves::{RECORD, relocate};
use shoal_plan::storage::{VolumeFacts, disk_size, volumes};
use shoal_plan::{Snapshot, readiness, write};
use shoal_procedure::volume_move::coordinator::MoveNodeState;

/// The most nodes that are checked for all pods, of those that suit the first.
const MAX_CANDIDATES: usize = 16;

/// The cluster without the pods of a move.
pub(super) struct PodFit<'s> {
    cluster: Snapshot,
    volumes: &'s [&'s Arc<Object>],
    /// The pods as their controllers would recreate them.
    pods: Vec<(ObjectKey, Value)>,
}

impl<'s> PodFit<'s> {
    /// Pods without a node are left out: they do not run now either.
    pub fn new(volumes: &'s [&'s Arc<Object>], pods: &[&Arc<Object>], snapshot: &Snapshot) -> Result<Self, String> {
        Self::of(volumes, pods, snapshot, &|pod| pod.pod_node().is_some() && !pod.is_terminating())
    }

    /// Of `pods`, only those that `is_replaced` selects must fit.
    pub fn of(
        volumes: &'s [&'s Arc<Object>],
        pods: &[&Arc<Object>],
        snapshot: &Snapshot,
        is_replaced: &dyn Fn(&Object) -> bool,
    ) -> Result<Self, String> {
        let mut cluster = snapshot.clone();
        let mut replacements = Vec::new();
        for pod in pods {
            cluster.remove(&pod.key);
            if is_replaced(pod) {
                replacements.push((pod.key.clone(), replacement(pod.value().map_err(|error| error.to_string())?)));
            }
        }
        Ok(Self { cluster, volumes, pods: replacements })
    }

    /// Why the volumes and their pods do not all fit on `node`.
    pub fn check(&self, node: &str) -> Result<(), String> {
        self.place(node).map(drop)
    }

    /// The cluster after a move to `node`.
    pub fn place(&self, node: &str) -> Result<Snapshot, String> {
        match node_state(node, &self.cluster) {
            MoveNodeState::Removed => return Err(format!("node {node} does not exist")),
            MoveNodeState::NotReady => return Err(format!("node {node} is not ready")),
            MoveNodeState::Ready if is_cordoned(node, &self.cluster) => return Err(format!("node {node} is cordoned")),
            MoveNodeState::Ready => {}
        }
        for volume in self.volumes.iter().filter_map(|volume| VolumeFacts::of(volume).ok()) {
            let check = |name: &str| {
                let found = self.cluster.get(&ObjectKey::new(id::NODES, "", name));
                found.map_or(Ok(()), |found| disk_size::check(volume.size, found))
            };
            // Earlier releases allowed a size above that of the disk. Such a volume must stay movable.
            if volume.home.as_deref().is_none_or(|home| check(home).is_ok()) {
                check(node).map_err(|why| format!("the target has no space for the copy: {why}"))?;
            }
        }
        let mut cluster = self.with_volumes(|volume| relocate(volume, node))?;
        for (key, pod) in &self.pods {
            let outcome = schedule(key, pod, &cluster)?;
            if !outcome.feasible.iter().any(|one| one.node == node) {
                let why = reasons(&outcome, Some(node));
                return Err(format!("pod {}/{} cannot run on node {node}: {why}", key.namespace, key.name));
            }
            let mut placed = pod.clone();
            write::set_at(&mut placed, &["spec", "nodeName"], node);
            cluster.put(object(key, &placed));
        }
        Ok(cluster)
    }

    /// The best node other than `source`, preferably with free and unclaimed disk space for the volumes.
    /// The target of a move that has failed, `failed`, comes last.
    pub fn choose(&self, source: &str, failed: Option<&str>) -> Result<String, String> {
        let (mut candidates, mut why) = match self.pods.first() {
            Some((key, pod)) => {
                let cluster =
                    self.with_volumes(|volume| write::set_at(volume, &["spec", "nodeAffinity"], Value::Null))?;
                let outcome = schedule(key, pod, &cluster)?;
                let why =
                    format!("pod {}/{} fits on no other node: {}", key.namespace, key.name, reasons(&outcome, None));
                (outcome.feasible.into_iter().map(|one| one.node).collect(), why)
            }
            None => (self.untainted_nodes(), "no other node is ready and schedulable".to_owned()),
        };
        candidates.retain(|node| node != source);
        let shortfalls = self.shortfalls();
        candidates.shared_sort_by_key(|node| (Some(node.as_str()) == failed, shortfalls.get(node).copied()));
        for node in candidates.into_iter().take(MAX_CANDIDATES) {
            match self.check(&node) {
                Ok(()) => return Ok(node),
                Err(reason) => why = reason,
            }
        }
        Err(why)
    }

    /// For each node, the bytes by which the moved volumes exceed its spare space, and by which all its volumes would
    /// exceed its disk. Both use the requested sizes.
    fn shortfalls(&self) -> BTreeMap<String, (u64, u64)> {
        let moved = self.volumes.iter().filter_map(|volume| VolumeFacts::of(volume).ok());
        let moved = moved.map(|facts| stored::size_bytes(&facts)).fold(0, u64::saturating_add);
        let mut claimed: BTreeMap<String, u64> = BTreeMap::new();
        for volume in volumes(&self.cluster) {
            let Some(home) = volume.home.clone() else { continue };
            let bytes = claimed.entry(home).or_insert(moved);
            *bytes = bytes.saturating_add(stored::size_bytes(&volume));
        }
        let mut shortfalls = BTreeMap::new();
        for node in self.cluster.list(id::NODES, None) {
            let name = node.key.name.to_string();
            let disk = disk_size::disk_size(node).and_then(|size| u64::try_from(size.units()).ok());
            let excess = claimed.get(&name).unwrap_or(&moved).saturating_sub(disk.unwrap_or(u64::MAX));
            let spare = disk_size::spare_bytes(node).or(disk).unwrap_or(u64::MAX);
            shortfalls.insert(name, (moved.saturating_sub(spare), excess));
        }
        shortfalls
    }

    /// Sorted by their number of local volumes.
    fn untainted_nodes(&self) -> Vec<String> {
        let is_open = |node: Arc<Node>| taints(&node).iter().all(|taint| taint.effect == "PreferNoSchedule");
        let nodes = self.cluster.list(id::NODES, None).filter(|node| node.view::<Node>().is_ok_and(is_open));
        let mut nodes: Vec<_> = nodes.map(|node| node.key.name.to_string()).collect();
        nodes.shared_sort_by_key(|node| volumes(&self.cluster).filter(|one| one.home.as_ref() == Some(node)).count());
        nodes
    }

    fn with_volumes(&self, edit: impl Fn(&mut Value)) -> Result<Snapshot, String> {
        let mut cluster = self.cluster.clone();
        for volume in self.volumes {
            let mut value = volume.value().map_err(|error| error.to_string())?;
            remove(&mut value, "/metadata/annotations", RECORD);
            edit(&mut value);
            cluster.put(object(&volume.key, &value));
        }
        Ok(cluster)
    }
}

pub(super) fn node_state(name: &str, snapshot: &Snapshot) -> MoveNodeState {
    match snapshot.get(&ObjectKey::new(id::NODES, "", name)) {
        None => MoveNodeState::Removed,
        Some(node) if node.view::<Node>().is_ok_and(|node| readiness::is_node_ready(&node)) => MoveNodeState::Ready,
        Some(_) => MoveNodeState::NotReady,
    }
}

pub(super) fn is_cordoned(name: &str, snapshot: &Snapshot) -> bool {
    let node = snapshot.get(&ObjectKey::new(id::NODES, "", name)).and_then(|node| node.view::<Node>().ok());
    node.is_some_and(|node| node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true)))
}

/// The replacement gets new generic ephemeral volumes, on whichever node it runs.
pub(super) fn replacement(mut pod: Value) -> Value {
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "resourceVersion"] {
        remove(&mut pod, "/metadata", field);
    }
    remove(&mut pod, "", "status");
    remove(&mut pod, "/spec", "nodeName");
    if let Some(volumes) = pod.pointer_mut("/spec/volumes").and_then(Value::as_array_mut) {
        volumes.retain(|volume| volume.get("ephemeral").is_none());
    }
    pod
}

fn schedule(key: &ObjectKey, pod: &Value, cluster: &Snapshot) -> Result<Explanation, String> {
    explain(&object(key, pod), cluster).map_err(|error: DecodeError| error.to_string())
}

/// The scheduler's reasons, each of the form `2 Insufficient cpu (nodes: a, b)`: those about `node`, or all.
fn reasons(outcome: &Explanation, node: Option<&str>) -> String {
    let all = outcome.filters.iter().flat_map(|filter| &filter.reasons);
    let about = |reason: &String| {
        let (counted, nodes) = reason.strip_suffix(')')?.rsplit_once(" (nodes: ")?;
        let (_, text) = counted.split_once(' ')?;
        nodes.split(", ").any(|one| Some(one) == node).then(|| text.to_owned())
    };
    let own: Vec<_> = all.clone().filter_map(about).collect();
    let shown = if own.is_empty() { all.cloned().collect() } else { own };
    if shown.is_empty() { "the cluster has no other node".to_owned() } else { shown.join("; ") }
}

fn object(key: &ObjectKey, value: &Value) -> Arc<Object> {
    Arc::new(Object::read(key.clone(), shoal_model::Revision(0), value.to_string().into()))
}

fn remove(value: &mut Value, parent: &str, field: &str) {
    if let Some(fields) = value.pointer_mut(parent).and_then(Value::as_object_mut) {
        fields.remove(field);
    }
}
