//! Selects the pods that this node is responsible for.

use std::sync::{Arc, LazyLock};

use k8s_openapi::api::core::v1::Pod;
use memchr::memmem::Finder;

use super::parts::NodeSettings;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::cluster::joining;
use shoal_plan::pod::{names, static_pod};
use shoal_store::Record;
use shoal_store::record::NODE_NAME_FIELD;
use shoal_view::{Objects, Stored as _};

static BOUND: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("\"nodeName\":"));
static MIRROR: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(static_pod::MIRROR));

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
        if !record.key.is(id::PODS) || self.is_known_foreign(record) || MIRROR.find(&record.value).is_none() {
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
        if self.is_known_foreign(record) || BOUND.find(&record.value).is_none() {
            return None;
        }
        // The check of a version also records its node.
        if record.is_readable() && self.is_known_foreign(record) {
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

    /// Whether an earlier reader of the record has found that the pod is not bound to this node.
    fn is_known_foreign(&self, record: &Record) -> bool {
        record.decoded.get() == Some(true)
            && record.decoded.field(NODE_NAME_FIELD, || Err(())).is_ok_and(|node| *node != *self.node.name)
    }
}
