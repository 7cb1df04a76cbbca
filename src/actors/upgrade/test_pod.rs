//! The pod of the health gate. It belongs to one revision of the upgrade record, so a new leader finds its result, and
//! the result from before a restart never counts after it.

use serde_json::{Value, json};

use crate::cluster::cluster_config::{ClusterConfig, NAMESPACE};
use shoal_kube::json::text;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::{ObjectKey, Revision};
use shoal_plan::{Command, select};
use shoal_procedure::upgrade::node::TestPodState;
use shoal_runtime::images::toolbox;
use shoal_store::Store;
use shoal_view::Stored as _;

const NAME: &str = "shoal-upgrade-test";
/// The annotation with the revision of the record.
const REVISION: &str = "shoal.dev/upgrade-revision";
/// The fields that explain an unfinished or failed pod, the most specific first.
const REASONS: [&str; 6] = [
    "/status/message",
    "/status/containerStatuses/0/state/waiting/message",
    "/status/containerStatuses/0/state/waiting/reason",
    "/status/containerStatuses/0/state/terminated/message",
    "/status/containerStatuses/0/state/terminated/reason",
    "/status/phase",
];

/// The state of the pod for this revision of the record.
pub(super) fn state(store: &Store, revision: Option<Revision>) -> TestPodState {
    let current = find(store).filter(|pod| select::annotation(pod, REVISION) == Some(tag(revision).as_str()));
    let Some(pod) = current.and_then(|pod| pod.value().ok()) else { return TestPodState::Absent };
    let reason = REASONS.iter().map(|pointer| text(&pod, pointer)).find(|reason| !reason.is_empty());
    let reason = reason.unwrap_or_default().to_owned();
    match text(&pod, "/status/phase") {
        "Succeeded" => TestPodState::Succeeded,
        "Failed" => TestPodState::Failed(reason),
        _ => TestPodState::Waiting(reason),
    }
}

/// Creates the pod on `node`, in place of an earlier one.
pub(super) async fn create(
    store: &Store,
    writer: &ClusterConfig,
    node: &str,
    revision: Option<Revision>,
) -> Result<(), Status> {
    delete(store, writer).await?;
    let body = manifest(node, revision);
    writer.execute(Command::Create { resource: id::PODS, namespace: NAMESPACE.to_owned(), body }).await
}

/// Deletes the pod if it exists, without waiting for its node.
pub(super) async fn delete(store: &Store, writer: &ClusterConfig) -> Result<(), Status> {
    let Some(pod) = find(store) else { return Ok(()) };
    let key = pod.key.clone();
    let uid = Some(pod.uid().to_owned());
    writer.execute(Command::Delete { key, uid, revision: None, propagation: None, grace_seconds: Some(0) }).await
}

/// `nodeName` bypasses a cordon, and the image needs no registry. Without requests or a priority, it displaces no pod.
fn manifest(node: &str, revision: Option<Revision>) -> Value {
    let restricted = json!({
        "runAsNonRoot": true,
        "runAsUser": 65_532,
        "allowPrivilegeEscalation": false,
        "capabilities": { "drop": ["ALL"] },
        "seccompProfile": { "type": "RuntimeDefault" },
    });
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": NAME, "namespace": NAMESPACE, "annotations": { REVISION: tag(revision) } },
        "spec": {
            "nodeName": node,
            "restartPolicy": "Never",
            "automountServiceAccountToken": false,
            "tolerations": [{ "operator": "Exists" }],
            "containers": [{
                "name": "test",
                "image": toolbox::NAME,
                "imagePullPolicy": "IfNotPresent",
                "command": ["true"],
                "securityContext": restricted,
            }],
        },
    })
}

fn find(store: &Store) -> Option<Object> {
    let pod = store.get(&ObjectKey::new(id::PODS, NAMESPACE, NAME))?.object();
    select::annotation(&pod, REVISION).is_some().then_some(pod)
}

fn tag(revision: Option<Revision>) -> String {
    revision.map_or(0, |revision| revision.0).to_string()
}
