//! Finds the pods that write to a host path.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use shoal_kube::object::Object;
use shoal_model::{CollectTree as _, NodeId, ObjectKey};
use shoal_plan::pod::claims;
use shoal_plan::pod::data_volumes::{self, DataSource, DataVolume};
use shoal_plan::storage::node_volume::{HOST_PATH, STATIC_LOCAL};
use shoal_store::Store;
use shoal_view::{Objects, Stored as _};

/// The pods of this node. No volume record names the users of a pod's own `hostPath`.
#[derive(Clone)]
pub(super) struct NodePods {
    pub store: Store,
    pub node: NodeId,
}

impl NodePods {
    /// The UIDs of the pods that may write in or above one of the `paths`.
    pub fn writers(&self, paths: &[PathBuf]) -> io::Result<BTreeSet<String>> {
        if paths.is_empty() {
            return Ok(BTreeSet::new());
        }
        let get = |key: &ObjectKey| Some(self.store.get(key)?.object());
        let path_of = |pod: &Object, data: DataVolume| match data.source {
            DataSource::HostPath(path) => Some(path),
            DataSource::Claim(_) | DataSource::Inline => {
                let source = claims::source(pod, &data.volume, &get).ok()??;
                [HOST_PATH, STATIC_LOCAL].contains(&source.driver.as_str()).then(|| source.attribute("path").to_owned())
            }
        };
        let is_writer = |pod: &Object| {
            let written = data_volumes::volumes_of(pod).into_iter().filter(|data| data.is_writable);
            let mut own = written.filter_map(|data| path_of(pod, data).map(PathBuf::from));
            own.any(|own| paths.iter().any(|path| path.starts_with(&own) || own.starts_with(path)))
        };
        let pods = Objects::pods_near(&self.store, &self.node.0).map_err(io::Error::other)?;
        let pods = pods.into_iter().map(|record| record.object());
        let pods = pods.filter(|pod| pod.pod_node() == Some(&self.node.0) && !pod.is_ended_pod());
        Ok(pods.filter(is_writer).map(|pod| pod.uid().to_owned()).collect_tree())
    }
}
