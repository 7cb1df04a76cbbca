//! The annotations with which containerd's CRI plugin assigns containers to a sandbox. gVisor and Kata read them.

use serde_json::{Value, json};

/// `sandbox` or `container`.
pub const CONTAINER_TYPE: &str = "io.kubernetes.cri.container-type";
/// The ID of the pod's first container.
pub const SANDBOX_ID: &str = "io.kubernetes.cri.sandbox-id";

/// Marks the container with the OCI spec `spec` as a member of a sandbox.
pub fn join_sandbox(spec: &mut Value, sandbox_id: &str) {
    let annotations = spec.as_object_mut().map(|spec| spec.entry("annotations").or_insert_with(|| json!({})));
    if let Some(Value::Object(annotations)) = annotations {
        annotations.insert(CONTAINER_TYPE.to_owned(), "container".into());
        annotations.insert(SANDBOX_ID.to_owned(), sandbox_id.into());
    }
}
