//! The `scale` subresource of a workload, as autoscalers read and write it.

use serde_json::{Value, json};

use shoal_kube::json::{number, text};
use shoal_model::{ObjectKey, Revision};
use shoal_plan::Command;

/// Names a workload of any kind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScaleTarget {
    pub api_version: String,
    pub kind: String,
    pub namespace: String,
    pub name: String,
}

/// A workload's `Scale` at one version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkloadScale {
    pub target: ScaleTarget,
    pub key: ObjectKey,
    pub uid: String,
    /// Opaque if an extension API server has the workload.
    pub resource_version: String,
    /// `spec.replicas`.
    pub replicas: i32,
    /// `status.replicas`, which includes the surge of a rollout.
    pub observed_replicas: i32,
    /// The label selector of the pods, in query form. Empty if the workload has none.
    pub selector: String,
}

impl ScaleTarget {
    /// The API group and the version.
    pub fn group_version(&self) -> (&str, &str) {
        self.api_version.split_once('/').unwrap_or(("", &self.api_version))
    }
}

impl WorkloadScale {
    /// Reads a `Scale`.
    pub fn read(target: ScaleTarget, key: ObjectKey, scale: &Value) -> Self {
        let count = |pointer| i32::try_from(number(scale, pointer).max(0)).unwrap_or(i32::MAX);
        Self {
            target,
            key,
            uid: text(scale, "/metadata/uid").to_owned(),
            resource_version: text(scale, "/metadata/resourceVersion").to_owned(),
            replicas: count("/spec/replicas"),
            observed_replicas: count("/status/replicas"),
            selector: text(scale, "/status/selector").to_owned(),
        }
    }

    /// The revision of a workload in the cluster's own store.
    pub fn revision(&self) -> Revision {
        Revision(self.resource_version.parse().unwrap_or_default())
    }

    /// The `Scale` that sets `replicas` in this version.
    pub fn body(&self, replicas: i32) -> Value {
        let (name, namespace) = (&self.target.name, &self.target.namespace);
        let metadata = json!({ "name": name, "namespace": namespace, "resourceVersion": self.resource_version });
        json!({ "apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": metadata, "spec": { "replicas": replicas } })
    }

    /// The write that sets `replicas` in this version.
    pub fn command(&self, replicas: i32) -> Command {
        let body = self.body(replicas);
        Command::Update { key: self.key.clone(), subresource: Some("scale"), revision: self.revision(), body }
    }
}
