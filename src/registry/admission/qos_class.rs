//! Ignores pod-level resources in the QoS class of a new pod while a voter of an earlier release may exist.
//!
//! Such a voter computes the class from the containers alone. The field is immutable, so it could never write the status
//! of a pod with another class.

use serde_json::Value;

use super::guard::{CommitGuard, PendingCommit};
use super::request::Operation;
use shoal_kube::json;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_kube::strategy::container_qos_class;
use shoal_store::level;

/// The commit guard.
pub struct CompatibleQosClass;

impl CommitGuard for CompatibleQosClass {
    fn matches(&self, commit: &PendingCommit<'_>) -> bool {
        commit.operation == Operation::Create
            && commit.resource.id == id::PODS
            && commit.store.level() < level::KUBERNETES_1_37
    }

    fn prepare(&self, _: &PendingCommit<'_>, pod: &mut Value) -> Result<(), Status> {
        let class = container_qos_class(pod);
        if let Some(status) = pod.get_mut("status") {
            json::set(status, "qosClass", class);
        }
        Ok(())
    }
}
