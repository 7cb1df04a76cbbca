//! The external attacher of the hollow driver. It refuses nothing, so that only the cluster keeps a volume from two nodes.

use serde_json::{Value, json};

use crate::client::Client;
use crate::workload::pause;
use shoal_kube::json::{at, list};
use shoal_kube::resource::id;
use shoal_model::Scope;
use shoal_store::Store;
use shoal_world::entropy::Rng;

/// Works until its node dies. Every node has one; their writes are conditional.
pub async fn work(client: Client, store: Store, mut rng: Rng) {
    loop {
        pause(&mut rng, 800).await;
        let Ok(page) = store.list(&Scope::resource(id::VOLUME_ATTACHMENTS, None), None, None, 0) else { continue };
        for record in page.records {
            if let Some((subresource, patch)) = step(&serde_json::from_slice(&record.value).unwrap_or_default()) {
                client
                    .patch(
                        &format!("/apis/storage.k8s.io/v1/volumeattachments/{}{subresource}", record.key.name),
                        patch,
                    )
                    .await;
            }
        }
    }
}

fn step(attachment: &Value) -> Option<(&'static str, Value)> {
    let version = at(attachment, "/metadata/resourceVersion");
    let finalizers = |all: &[&str]| Some(("", json!({"metadata": {"resourceVersion": version, "finalizers": all}})));
    if !at(attachment, "/metadata/deletionTimestamp").is_null() {
        return finalizers(&[]);
    }
    if list(attachment, "/metadata/finalizers").is_empty() {
        return finalizers(&["external-attacher/hollow"]);
    }
    let attached = json!({"metadata": {"resourceVersion": version}, "status": {"attached": true}});
    (at(attachment, "/status/attached") != true).then_some(("/status", attached))
}
