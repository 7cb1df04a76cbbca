//! The list of deleted pods whose logs the nodes retain.

use serde_json::Value;

use crate::client::resources::{items, text};
use crate::client::{Session, escape};
use crate::failure::Failure;
use crate::get::table::ObjectTable;
use shoal_model::Timestamp;
use shoal_model::age::human_duration;

/// Maximum number of unreachable nodes that a warning names.
const MAX_NAMED_NODES: usize = 5;

/// The deleted pods that match, newest first. Warns about nodes that did not respond.
pub async fn list(session: &Session, name: &str, selector: &str) -> Result<Vec<Value>, Failure> {
    let (namespace, name, selector) = (escape(&session.namespace), escape(name), escape(selector));
    let path = format!("/api/v1/namespaces/{namespace}/pods/{name}/log?deleted=list&labelSelector={selector}");
    // An earlier release ignores the parameter and returns the log of a pod that exists.
    let list: Value = serde_json::from_str(&session.text(&path).await?).unwrap_or_default();
    if text(&list, "/kind") != "DeletedPodList" {
        return Err(Failure::new("the server does not retain the logs of deleted pods; upgrade the cluster"));
    }
    let unreachable = items(&list, "unreachableNodes");
    if !unreachable.is_empty() {
        let names: Vec<_> = unreachable.iter().take(MAX_NAMED_NODES).filter_map(Value::as_str).collect();
        let more = if unreachable.len() > names.len() { " and more" } else { "" };
        eprintln!("warning: logs may be missing, because these nodes did not respond: {}{more}", names.join(", "));
    }
    Ok(items(&list, "items").to_vec())
}

/// Formats the pods as a table.
pub fn table(pods: &[Value], now: Timestamp) -> String {
    let row = |pod: &Value| {
        let containers: Vec<_> = items(pod, "containers").iter().filter_map(Value::as_str).collect();
        let deleted_at = Timestamp::parse(&text(pod, "/deletionTimestamp")).unwrap_or(now);
        let age = human_duration((now.0 - deleted_at.0).max(0) / 1_000_000);
        vec![text(pod, "/name"), containers.join(","), text(pod, "/node"), format!("{age} ago"), text(pod, "/uid")]
    };
    ObjectTable::plain(&["name", "containers", "node", "deleted", "uid"], pods.iter().map(row).collect()).render(false)
}
