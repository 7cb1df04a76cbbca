//! Decides the next write for the mirror pod of one name. No state of a mirror pod affects its static pod.

use k8s_openapi::api::core::v1::PodStatus;
use serde_json::{Value, json};

use super::{MIRROR, SEEN, StaticPod, annotation, is_mirror};
use crate::Command;
use crate::pod::status::configuration;
use crate::write::{set_at, status_at};
use shoal_kube::Typed;
use shoal_kube::json::{at, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;

/// The objects that have one namespace and name.
#[derive(Clone, Copy)]
pub struct MirrorInputs<'a> {
    /// The static pod on this node.
    pub pod: Option<&'a StaticPod>,
    /// The pod in the API, which need not be a mirror pod.
    pub stored: Option<&'a Object>,
    pub node_name: &'a str,
    pub node: Option<&'a Object>,
}

/// The next write; `None` if neither a static pod nor a mirror pod of this node needs one.
///
/// A current mirror pod always gets its status. The caller skips that write if neither pod has changed.
///
/// # Errors
/// If the mirror pod cannot be created now.
pub fn next(inputs: MirrorInputs<'_>) -> Result<Option<Command>, String> {
    let MirrorInputs { pod, stored, node_name, node } = inputs;
    let Some(stored) = stored else {
        return pod.filter(|pod| !pod.is_terminating()).map(|pod| create(pod, node)).transpose();
    };
    if !is_mirror(stored) || stored.pod_node() != Some(node_name) {
        return pod.map_or(Ok(None), |_| Err("another pod has its name".to_owned()));
    }
    let delete = |grace_seconds| {
        let uid = Some(stored.uid().to_owned());
        Ok(Some(Command::Delete { key: stored.key.clone(), uid, revision: None, propagation: None, grace_seconds }))
    };
    match pod.filter(|pod| is_mirror_of(stored, pod)) {
        // Services stop sending traffic to a terminating pod.
        Some(pod) if pod.is_terminating() && !stored.is_terminating() => delete(None),
        Some(pod) if pod.is_terminating() || !stored.is_terminating() => status(pod, stored).map(Some),
        _ => delete(Some(0)),
    }
}

/// A mirror pod belongs to one run of a manifest. It is replaced if a client has given it a final phase.
fn is_mirror_of(stored: &Object, pod: &StaticPod) -> bool {
    let seen = at(&pod.0, "/metadata/annotations").get(SEEN).and_then(Value::as_str);
    let has_ended = matches!(text(&pod.0, "/status/phase"), "Succeeded" | "Failed");
    annotation(stored, MIRROR) == Some(pod.uid())
        && annotation(stored, SEEN).is_none_or(|stored| Some(stored) == seen)
        && (has_ended || !stored.is_ended_pod())
}

fn create(pod: &StaticPod, node: Option<&Object>) -> Result<Command, String> {
    let node = node.filter(|node| !node.is_terminating()).ok_or("the Node object does not exist")?;
    let key = pod.key();
    let owner =
        json!({ "apiVersion": "v1", "kind": "Node", "name": &*node.key.name, "uid": node.uid(), "controller": true });
    let metadata = json!({ "name": &*key.name, "namespace": &*key.namespace, "ownerReferences": [owner] });
    let mut body = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": at(&pod.0, "/spec") });
    for field in ["labels", "annotations"] {
        if let Some(value) = at(&pod.0, "/metadata").get(field) {
            set_at(&mut body, &["metadata", field], value.clone());
        }
    }
    set_at(&mut body, &["metadata", "annotations", MIRROR], pod.uid());
    // Admission computes it from the class, and rejects any other value.
    if let Some(spec) = body.get_mut("spec").and_then(Value::as_object_mut) {
        spec.remove("priority");
    }
    Ok(Command::Create { resource: id::PODS, namespace: key.namespace.to_string(), body })
}

fn status(pod: &StaticPod, stored: &Object) -> Result<Command, String> {
    let status: PodStatus = Typed::from_value(at(&pod.0, "/status")).map_err(|error| error.to_string())?;
    let mut fields = configuration(&status).map_err(|error| error.to_string())?;
    // It is immutable, and a LimitRange may have given the mirror pod another one.
    if let Some(fields) = fields.as_object_mut() {
        fields.remove("qosClass");
    }
    Ok(status_at(stored.key.clone(), Some(stored.revision), fields))
}
