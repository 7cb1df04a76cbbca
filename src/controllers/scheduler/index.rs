//! What the scheduler keeps between rounds: nodes with their pods, waiting pods in groups of equal ones, selectors of services.
//!
//! A change empties the cell of its node; the next round fills it again. All other cells are shared with earlier snapshots.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use super::demand::Demand;
use super::devices::index::DeviceIndex;
use super::node::{NodeInfo, NodeState};
use super::spec::{self, ClaimNames, PodSummary};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::index::{Index, Map};
use shoal_plan::owner;
use shoal_plan::{Projection, Snapshot};

type Cell<T> = OnceLock<Result<T, DecodeError>>;
type Labels = BTreeMap<String, String>;

#[derive(Clone, Default)]
pub(super) struct SchedulerIndex {
    nodes: Map<Arc<str>, Arc<NodeCell>>,
    /// By signature: all that a decision depends on, as text.
    groups: Map<Arc<str>, Arc<Group>>,
    waiting: Map<ObjectKey, Arc<Group>>,
    /// Waiting pods by the [`Group::id`].
    members: Index,
    /// Waiting pods for which room is held, with the node.
    nominated: Map<ObjectKey, Arc<str>>,
    services: Map<ObjectKey, Arc<Labels>>,
    /// Of the waiting pods that have ResourceClaims.
    claim_names: Map<ObjectKey, Arc<ClaimNames>>,
    /// Waiting pods by the namespace and name of each of their ResourceClaims.
    claimants: Index,
    pub devices: DeviceIndex,
}

struct NodeCell {
    object: Arc<Object>,
    info: Arc<Cell<Arc<NodeInfo>>>,
    state: Cell<NodeState>,
}

/// Waiting pods that ask the same.
struct Group {
    /// Key and revision of its first pod: shorter to compare than the signature.
    id: Arc<str>,
    signature: Arc<str>,
    first: Arc<Object>,
    demand: Cell<Box<Demand>>,
}

/// Whether this is a pod that needs a node.
pub(super) fn is_waiting(object: &Object) -> bool {
    object.key.is(id::PODS) && object.pod_node().is_none() && !object.is_terminating() && !object.is_ended_pod()
}

impl SchedulerIndex {
    /// Every node that is not being deleted, in name order. `snapshot` is the one that keeps this index.
    pub fn nodes<'s>(&'s self, snapshot: &'s Snapshot) -> impl Iterator<Item = Result<&'s NodeState, DecodeError>> {
        self.nodes.values().map(|cell| {
            let state = cell.state.get_or_init(|| NodeState::read(Arc::clone(cell.info()?), snapshot));
            state.as_ref().map_err(Clone::clone)
        })
    }

    pub fn node(&self, name: &str) -> Option<&NodeInfo> {
        self.nodes.get(name)?.info().ok().map(|info| &**info)
    }

    /// What a pod asks; `None` where it does not wait.
    pub fn demand(&self, pod: &ObjectKey) -> Result<Option<&Demand>, DecodeError> {
        let demand = self.waiting.get(pod).map(|group| group.demand()).transpose();
        demand.map_err(|error| DecodeError { key: pod.clone(), ..error })
    }

    /// The waiting pods whose demand is `wanted`.
    pub fn waiting(&self, wanted: impl Fn(&Demand) -> bool) -> Vec<ObjectKey> {
        let groups = self.groups.values().filter(|group| group.demand().is_ok_and(&wanted));
        groups.flat_map(|group| self.members.group(&group.id)).cloned().collect()
    }

    pub fn nominated(&self) -> &Map<ObjectKey, Arc<str>> {
        &self.nominated
    }

    /// The ResourceClaims of a waiting pod.
    pub fn claim_names(&self, pod: &ObjectKey) -> Option<&ClaimNames> {
        self.claim_names.get(pod).map(|names| &**names)
    }

    /// The waiting pods that refer to a ResourceClaim.
    pub fn claimants(&self, claim: &ObjectKey) -> Vec<ObjectKey> {
        self.claimants.group(&claim_group(&claim.namespace, &claim.name)).cloned().collect()
    }

    /// The selectors of a namespace's services.
    pub fn service_selectors<'s>(&'s self, namespace: &'s str) -> impl Iterator<Item = &'s Labels> {
        let rest =
            self.services.range((Bound::Included(ObjectKey::new(id::SERVICES, namespace, "")), Bound::Unbounded));
        rest.take_while(move |(key, _)| &*key.namespace == namespace).map(|(_, labels)| &**labels)
    }

    fn pods_changed(&mut self, node: &str) {
        if let Some(cell) = self.nodes.get_mut(node) {
            *cell = Arc::new(NodeCell {
                object: Arc::clone(&cell.object),
                info: Arc::clone(&cell.info),
                state: Cell::new(),
            });
        }
    }

    fn join(&mut self, pod: &Arc<Object>) {
        let summary = PodSummary::read(pod).ok();
        let signature: Arc<str> = signature(pod, summary.as_ref()).into();
        let group = self.groups.get(&signature).cloned().unwrap_or_else(|| {
            let id = format!("{} {}", pod.revision, pod.key).into();
            let group =
                Arc::new(Group { id, signature: Arc::clone(&signature), first: Arc::clone(pod), demand: Cell::new() });
            self.groups.insert(signature, Arc::clone(&group));
            group
        });
        self.members.insert(Arc::clone(&group.id), &pod.key);
        self.waiting.insert(pod.key.clone(), group);
        let Some(summary) = summary else { return };
        if let Some(node) = summary.nominated {
            self.nominated.insert(pod.key.clone(), node.into());
        }
        if let Some(names) = summary.resource_claims {
            names.all().for_each(|name| self.claimants.insert(claim_group(&pod.key.namespace, name), &pod.key));
            self.claim_names.insert(pod.key.clone(), Arc::new(names));
        }
    }

    fn leave(&mut self, pod: &ObjectKey) {
        let Some(group) = self.waiting.remove(pod) else { return };
        self.nominated.remove(pod);
        if let Some(names) = self.claim_names.remove(pod) {
            names.all().for_each(|name| self.claimants.remove(claim_group(&pod.namespace, name), pod));
        }
        self.members.remove(Arc::clone(&group.id), pod);
        if self.members.group(&group.id).next().is_none() {
            self.groups.remove(&group.signature);
        }
    }
}

impl Projection for SchedulerIndex {
    fn put(&mut self, object: &Arc<Object>) {
        if let Some(node) = object.pod_node() {
            self.pods_changed(node);
        } else if is_waiting(object) {
            self.join(object);
        } else if object.key.is(id::NODES) && !object.is_terminating() {
            let cell = NodeCell { object: Arc::clone(object), info: Arc::default(), state: Cell::new() };
            self.nodes.insert(Arc::clone(&object.key.name), Arc::new(cell));
        } else if object.key.is(id::SERVICES)
            && let Some(selector) = spec::selector(object)
        {
            self.services.insert(object.key.clone(), Arc::new(selector));
        } else {
            self.devices.change(object, true);
        }
    }

    fn remove(&mut self, object: &Arc<Object>) {
        if let Some(node) = object.pod_node() {
            self.pods_changed(node);
        } else if is_waiting(object) {
            self.leave(&object.key);
        } else if object.key.is(id::NODES) {
            self.nodes.remove(&object.key.name);
        } else if object.key.is(id::SERVICES) {
            self.services.remove(&object.key);
        } else {
            self.devices.change(object, false);
        }
    }
}

impl NodeCell {
    fn info(&self) -> Result<&Arc<NodeInfo>, DecodeError> {
        self.info.get_or_init(|| NodeInfo::read(&self.object).map(Arc::new)).as_ref().map_err(Clone::clone)
    }
}

impl Group {
    fn demand(&self) -> Result<&Demand, DecodeError> {
        self.demand.get_or_init(|| Demand::read(&self.first).map(Box::new)).as_deref().map_err(Clone::clone)
    }
}

/// A pod with claims of its own, or one that cannot be read, is a group by itself.
fn signature(pod: &Object, summary: Option<&PodSummary>) -> String {
    let Some(summary) = summary.filter(|summary| !summary.has_own_claims) else { return pod.key.to_string() };
    let controller = owner::controller(pod).map(|owner| &owner.uid);
    format!("{} {controller:?} {:?} {}", pod.key.namespace, pod.meta.labels, summary.spec)
}

fn claim_group(namespace: &str, name: &str) -> Arc<str> {
    format!("{namespace}/{name}").into()
}
