//! A node as the scheduler sees it: what it offers, and the pods that it holds.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Taint};

use super::footprint::{BASIC, Footprint, amount};
use super::selection::{LabelBits, PodSelection};
use shoal_kube::object::{DecodeError, Object};
use shoal_model::CollectTree as _;
use shoal_plan::Snapshot;
use shoal_plan::cluster::registration::API_PORT;
use shoal_plan::select;

/// What one version of a node says of itself.
#[derive(Clone)]
pub(super) struct NodeInfo {
    pub object: Arc<Object>,
    pub taints: Vec<Taint>,
    pub unschedulable: bool,
    /// Of each [`BASIC`] resource.
    pub allocatable: [i64; 3],
    pub extended: BTreeMap<String, i64>,
    pub max_pods: usize,
    /// What the node itself listens at: a pod there would take its place in the cluster.
    pub own_port: Option<i32>,
    /// Sizes in bytes, by [`image_name`].
    pub images: BTreeMap<String, i64>,
    pub features: Vec<String>,
}

/// A node with its pods, and their sums.
#[derive(Clone)]
pub(super) struct NodeState {
    pub info: Arc<NodeInfo>,
    pub pods: Vec<PlacedPod>,
    pub requested: [i64; 3],
    pub scored: [i64; 2],
    /// Whether any of the pods has affinity or anti-affinity.
    pub has_terms: bool,
}

/// A pod that is bound to a node, or is assumed to be.
#[derive(Clone)]
pub(super) struct PlacedPod {
    pub object: Arc<Object>,
    pub footprint: Arc<Footprint>,
    pub bits: LabelBits,
}

impl NodeInfo {
    pub fn read(object: &Arc<Object>) -> Result<Self, DecodeError> {
        let Node { spec, status, .. } = object.typed()?;
        let (spec, status) = (spec.unwrap_or_default(), status.unwrap_or_default());
        let list = status.allocatable.or(status.capacity).unwrap_or_default();
        let offered = |name: &str| amount(Some(&list), name).unwrap_or(0);
        let extended = list.keys().filter(|name| *name != "pods" && !BASIC.contains(&name.as_str()));
        let images = status.images.iter().flatten().flat_map(|image| {
            image.names.iter().flatten().map(|name| (image_name(name), image.size_bytes.unwrap_or(0)))
        });
        Ok(Self {
            object: Arc::clone(object),
            taints: spec.taints.unwrap_or_default(),
            unschedulable: spec.unschedulable.unwrap_or(false),
            allocatable: BASIC.map(offered),
            extended: extended.map(|name| (name.clone(), offered(name))).collect_tree(),
            max_pods: offered("pods") as usize,
            own_port: select::annotation(object, API_PORT).and_then(|port| port.parse().ok()),
            images: images.collect_tree(),
            features: status.declared_features.unwrap_or_default(),
        })
    }

    pub fn name(&self) -> &str {
        &self.object.key.name
    }

    pub fn labels(&self) -> &BTreeMap<String, String> {
        static NONE: BTreeMap<String, String> = BTreeMap::new();
        self.object.meta.labels.as_ref().unwrap_or(&NONE)
    }
}

impl NodeState {
    /// Pods that have ended take nothing.
    pub fn read(info: Arc<NodeInfo>, snapshot: &Snapshot) -> Result<Self, DecodeError> {
        let pods = snapshot.pods_on(info.name()).filter(|pod| !pod.is_ended_pod()).map(PlacedPod::read);
        let pods: Vec<_> = pods.collect::<Result<_, _>>()?;
        Ok(Self::holding(info, pods))
    }

    pub fn holding(info: Arc<NodeInfo>, pods: Vec<PlacedPod>) -> Self {
        let room = Vec::with_capacity(pods.len());
        let mut node = Self { info, pods: room, requested: [0; 3], scored: [0; 2], has_terms: false };
        pods.into_iter().for_each(|pod| node.add(pod));
        node
    }

    pub fn add(&mut self, pod: PlacedPod) {
        let sums = self.requested.iter_mut().chain(&mut self.scored);
        let more = pod.footprint.requests.iter().chain(&pod.footprint.scored);
        sums.zip(more).for_each(|(sum, more)| *sum = sum.saturating_add(*more));
        self.has_terms |= !pod.footprint.extras().terms.is_empty();
        self.pods.push(pod);
    }

    /// Adds the others up anew: a sum that has saturated cannot be subtracted from.
    pub fn remove(&mut self, pod: &PlacedPod) {
        self.pods.retain(|other| !Arc::ptr_eq(&other.object, &pod.object));
        *self = Self::holding(Arc::clone(&self.info), std::mem::take(&mut self.pods));
    }

    /// How much of an extended resource is requested, and how much there is.
    pub fn extended(&self, name: &str) -> (i64, i64) {
        let requests = self.pods.iter().filter_map(|pod| pod.footprint.extras().extended.get(name).copied());
        (requests.fold(0, i64::saturating_add), self.info.extended.get(name).copied().unwrap_or(0))
    }
}

impl PlacedPod {
    pub fn read(pod: &Arc<Object>) -> Result<Self, DecodeError> {
        Ok(Self { object: Arc::clone(pod), footprint: Footprint::of(pod)?, bits: LabelBits::of(pod) })
    }

    pub fn is_among(&self, pods: &PodSelection, snapshot: &Snapshot) -> bool {
        pods.covers(&self.object, self.bits, snapshot)
    }
}

/// One spelling for an image, however pods and nodes write it: with its tag, without the default registry.
pub(super) fn image_name(name: &str) -> String {
    let name = name.trim_start_matches("docker.io/").trim_start_matches("library/");
    if name.rfind(':') > name.rfind('/') { name.to_owned() } else { format!("{name}:latest") }
}
