//! Selects the pods that this node is responsible for.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use super::parts::NodeSettings;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::cluster::joining;
use shoal_plan::pod::{names, static_pod};
use shoal_store::Record;
use shoal_view::{Objects, Stored as _};

/// The pods in the local store that are bound to this node.
#[derive(Clone)]
pub struct OwnPods {
    pub node: Arc<NodeSettings>,
    pub objects: Arc<dyn Objects>,
    pub static_pods: Arc<super::static_pods::StaticPods>,
}

impl OwnPods {
    /// Whether `record` is a mirror pod of this node. [`Self::decode`] ignores those.
    pub fn is_mirror(&self, record: &Record) -> bool {
        if !record.key.is(id::PODS) || memchr::memmem::find(&record.value, static_pod::MIRROR.as_bytes()).is_none() {
            return false;
        }
        let object = record.object();
        static_pod::is_mirror(&object) && object.pod_node() == Some(&self.node.name)
    }

    /// Has `record` compared with the static pods if it is a mirror pod of this node, or has the name of one.
    pub fn note_mirror(&self, record: &Record) {
        if self.is_mirror(record) || (record.key.is(id::PODS) && self.static_pods.has_key(&record.key)) {
            self.static_pods.note_mirror(&record.key);
        }
    }

    /// The pod in `record`, where it is bound to this node, or where it cannot be read and may be. One whose names would be
    /// paths is told of and left alone; one that was bound to the machine that had this node's name before is that one's.
    pub fn decode(&self, record: &Record) -> Option<Arc<Object>> {
        // Most pods of a cluster are others', or nobody's yet. The bytes tell; of whose they are, where somebody has read them.
        let says = |text: &str| memchr::memmem::find(&record.value, text.as_bytes()).is_some();
        let is_read = record.decoded.get() == Some(true);
        if !says("\"nodeName\":") || is_read && !says(&format!("\"nodeName\":\"{}\"", self.node.name)) {
            return None;
        }
        let object = record.object();
        if !object.is_readable() {
            return Some(Arc::new(object));
        }
        if object.pod_node() != Some(&self.node.name) || static_pod::is_mirror(&object) {
            return None;
        }
        let node = self.objects.get(&ObjectKey::new(id::NODES, "", &self.node.name));
        if node.is_some_and(|node| joining::joined_after(&object, &node.object()).is_some()) {
            return None;
        }
        // Where its type cannot be read, its supervisor says so.
        let pod = object.view::<Pod>().ok();
        if let Some(name) = pod.as_ref().and_then(|pod| names::unfit(&object, pod)) {
            tracing::error!(pod = %object.key, name, "not running a pod that contains a name that is not a valid file name");
            return None;
        }
        Some(Arc::new(object))
    }
}
