//! Component statuses: how the control plane is now. They are made for who asks, and stored nowhere.

#![allow(clippy::indexing_slicing, reason = "a field of a JSON object that is made here")]

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use shoal_kube::json::text;
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::Status;
use shoal_model::SharedSort as _;
use shoal_plan::cluster::placement;
use shoal_registry::admission;
use shoal_registry::{Listing, Registry};
use shoal_store::Record;

/// How long the store is given to say that it has a quorum.
const PATIENCE: Duration = Duration::from_secs(2);

/// The store, and each control actor by its name: healthy where it has a node and does not keep failing there.
///
/// # Errors
/// Where the store cannot be read.
pub async fn list(registry: &Registry, resource: &Resource) -> Result<Listing, Status> {
    let store = registry.store();
    let asked = tokio::time::timeout(PATIENCE, store.barrier()).await;
    let error = match asked {
        Ok(Ok(_)) => None,
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some("the cluster has no quorum".to_owned()),
    };
    let mut all = vec![component("store", error)];
    for (key, lease) in admission::readable(store, id::LEASES, Some(placement::NAMESPACE))? {
        if lease.pointer("/metadata/labels").is_some_and(|labels| labels.get(placement::LABEL).is_some()) {
            all.push(component(&key.name, fault(&lease)));
        }
    }
    all.shared_sort_by(|one, other| text(one, "/metadata/name").cmp(text(other, "/metadata/name")));
    let revision = store.revision();
    let record = |one: Value| {
        let key = resource.key("", text(&one, "/metadata/name"));
        let value = one.to_string().into();
        Arc::new(Record { key, created: revision, modified: revision, value, splice: 0, decoded: Default::default() })
    };
    Ok(Listing {
        records: all.into_iter().map(record).map(Into::into).collect(),
        revision,
        continue_token: None,
        remaining: None,
        stale: None,
        unreadable: Vec::new(),
    })
}

fn fault(lease: &Value) -> Option<String> {
    if text(lease, "/spec/holderIdentity").is_empty() {
        return Some("not running on any node".to_owned());
    }
    let crashes = lease.pointer("/metadata/annotations").and_then(|all| all.get(placement::CRASHES)?.as_str());
    crashes.filter(|crashes| *crashes != "0").map(|crashes| format!("failed {crashes} times in a row"))
}

fn component(name: &str, error: Option<String>) -> Value {
    let mut condition = match error {
        None => json!({ "status": "True", "message": "ok" }),
        Some(error) => json!({ "status": "False", "error": error }),
    };
    condition["type"] = "Healthy".into();
    json!({
        "apiVersion": "v1", "kind": "ComponentStatus",
        "metadata": { "name": name }, "conditions": [condition],
    })
}
