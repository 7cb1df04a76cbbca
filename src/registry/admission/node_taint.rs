//! `TaintNodesByCondition`: a new Node gets no pods until the node controller has seen that it is ready.

use async_trait::async_trait;
use serde_json::{Value, json};

use super::plugin::{Admission, Reinvocation};
use super::request::AdmissionRequest;
use shoal_kube::json::{list, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::write::set_at;

const NOT_READY: &str = "node.kubernetes.io/not-ready";

/// The admission plugin.
pub struct TaintNodesByCondition;

#[async_trait]
impl Admission for TaintNodesByCondition {
    fn name(&self) -> &'static str {
        "TaintNodesByCondition"
    }

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates(id::NODES)
    }

    async fn mutate(&self, _: &AdmissionRequest<'_>, node: &mut Value, _: &mut Reinvocation) -> Result<(), Status> {
        let mut taints = list(node, "/spec/taints").to_vec();
        if !taints.iter().any(|taint| text(taint, "/key") == NOT_READY && text(taint, "/effect") == "NoSchedule") {
            taints.push(json!({ "key": NOT_READY, "effect": "NoSchedule" }));
            set_at(node, &["spec", "taints"], taints);
        }
        Ok(())
    }
}
