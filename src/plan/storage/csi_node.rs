//! What a node writes about its CSI drivers: its CSINode, and the labels of their topology on its Node.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::local;
use crate::select;
use crate::{Command, write};
use shoal_kube::json::list;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::CollectTree as _;
pub use shoal_node::volume::RegisteredDriver;

/// On a Node: what each driver calls it, as JSON.
const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";

/// The next write that makes a driver known; `None` once it is. Labels come first: provisioners expect those that a CSINode names.
///
/// # Errors
/// Why the driver is refused.
pub fn announce(
    name: &str,
    driver: &RegisteredDriver,
    node: &Object,
    known: Option<&Object>,
) -> Result<Option<Command>, String> {
    if name == local::PROVISIONER {
        return Err(format!("{name} is the name of a built-in driver"));
    }
    let lacking: Vec<_> =
        driver.topology.iter().filter(|(key, value)| select::label(node, key) != Some(value)).collect();
    if let Some((key, value)) = lacking.iter().find(|(key, _)| select::label(node, key).is_some()) {
        return Err(format!("the driver's topology has {key}={value}, but the node has another value for that label"));
    }
    if !lacking.is_empty() {
        return Ok(Some(write::patch(node, json!({ "metadata": { "labels": driver.topology } }))));
    }
    let wanted = entry(name, driver);
    let (own, mut all): (Vec<_>, Vec<_>) =
        entries(known).into_iter().partition(|one| one.get("name") == wanted.get("name"));
    if own.contains(&wanted) {
        return Ok(node_ids(node, known));
    }
    // An entry cannot be changed but for its limit: it is taken out first.
    let may_replace =
        own.iter().all(|one| ["nodeID", "topologyKeys"].iter().all(|field| one.get(field) == wanted.get(field)));
    all.extend(may_replace.then_some(wanted));
    Ok(Some(store(node, known, all)))
}

/// The next write that takes out the drivers that have left. Their labels stay, as on Kubernetes.
pub fn withdraw(is_registered: impl Fn(&str) -> bool, node: &Object, known: &Object) -> Option<Command> {
    let (kept, left): (Vec<_>, Vec<_>) =
        entries(Some(known)).into_iter().partition(|one| is_registered(shoal_kube::json::text(one, "/name")));
    if left.is_empty() { node_ids(node, Some(known)) } else { Some(store(node, Some(known), kept)) }
}

fn entry(name: &str, driver: &RegisteredDriver) -> Value {
    let mut entry = json!({ "name": name, "nodeID": driver.node_id });
    if !driver.topology.is_empty() {
        write::set(&mut entry, "topologyKeys", driver.topology.keys().cloned().collect());
    }
    if driver.max_volumes > 0 {
        write::set_at(&mut entry, &["allocatable", "count"], driver.max_volumes.min(i32::MAX.into()));
    }
    entry
}

fn entries(known: Option<&Object>) -> Vec<Value> {
    list(&known.and_then(|known| known.value().ok()).unwrap_or_default(), "/spec/drivers").to_vec()
}

fn store(node: &Object, known: Option<&Object>, drivers: Vec<Value>) -> Command {
    let owner = json!({ "apiVersion": "v1", "kind": "Node", "name": node.key.name, "uid": node.uid() });
    let body = json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "CSINode",
        "metadata": { "name": node.key.name, "ownerReferences": [owner] },
        "spec": { "drivers": drivers },
    });
    match known {
        Some(known) => write::patch(known, body),
        None => Command::Create { resource: id::CSI_NODES, namespace: String::new(), body },
    }
}

fn node_ids(node: &Object, known: Option<&Object>) -> Option<Command> {
    let all = entries(known);
    let ids: BTreeMap<_, _> =
        all.iter().filter_map(|one| Some((one.get("name")?.as_str()?, one.get("nodeID")?))).collect_tree();
    let wanted = (!ids.is_empty()).then(|| json!(ids).to_string());
    (select::annotation(node, NODE_IDS) != wanted.as_deref())
        .then(|| write::annotate(node, NODE_IDS, wanted.as_deref()))
}
