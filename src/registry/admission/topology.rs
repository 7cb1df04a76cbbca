//! `PodTopologyLabels`: copies a node's zone and region labels to its pods, which can read them through the downward API.

use async_trait::async_trait;
use serde::Deserialize;
use serde_json::Value;

use super::plugin::{Admission, Reinvocation};
use super::request::{AdmissionRequest, Operation};
use crate::select::labels_text;
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::ObjectKey;
use shoal_plan::write::set_at;
use shoal_store::Store;

const REGION: &str = "topology.kubernetes.io/region";
const ZONE: &str = "topology.kubernetes.io/zone";

/// The admission plugin. It labels a pod that is created with `nodeName`, and a Binding, whose labels are copied to its pod.
pub struct PodTopologyLabels;

#[derive(Deserialize)]
struct TopologyLabels {
    #[serde(rename = "topology.kubernetes.io/region")]
    region: Option<String>,
    #[serde(rename = "topology.kubernetes.io/zone")]
    zone: Option<String>,
}

#[async_trait]
impl Admission for PodTopologyLabels {
    fn name(&self) -> &'static str {
        "PodTopologyLabels"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.operation == Operation::Create
            && matches!(
                (request.resource.id, request.subresource),
                (id::PODS, None | Some("binding")) | (id::BINDINGS, _)
            )
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        let node = text(object, if request.creates(id::PODS) { "/spec/nodeName" } else { "/target/name" });
        let Some(labels) = labels_of(request.store, node) else { return Ok(()) };
        for (key, value) in [(REGION, labels.region), (ZONE, labels.zone)] {
            if let Some(value) = value {
                set_at(object, &["metadata", "labels", key], value);
            }
        }
        Ok(())
    }
}

/// `None` if the node does not exist or cannot be decoded, which does not prevent the binding.
fn labels_of(store: &Store, node: &str) -> Option<TopologyLabels> {
    if node.is_empty() {
        return None;
    }
    let record = store.get(&ObjectKey::new(id::NODES, "", node))?;
    serde_json::from_str(labels_text(&record).ok()?).ok()
}
