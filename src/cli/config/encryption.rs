//! Waits until all nodes have turned encryption on or off, and explains a switch that does not finish.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::actors::QUORUM;
use crate::client::resources::{items, text};
use crate::client::{JSON, Session};
use crate::failure::Failure;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Revision};
use shoal_plan::cluster::directory::NodeEntry;
use shoal_plan::net::tunnels::{progress_of, stage_of};
use shoal_plan::net::wireguard::TunnelStage;
use shoal_store::level;

const SWITCH_TIMEOUT: Duration = Duration::from_mins(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between two lists of the nodes, and its increase for each node.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const POLL_INTERVAL_PER_NODE: Duration = Duration::from_millis(3);
/// Maximum number of nodes in a message, and of peers for each.
const MAX_NAMES: usize = 10;

type NamedEntry = (String, NodeEntry);

/// Refuses encryption in a cluster that may have older nodes, whose API would store the setting unchecked.
pub async fn check_feature_level(session: &Session) -> Result<(), Failure> {
    // Some users who may change the settings may not read the level. The server checks it too.
    let quorum = get(session, QUORUM).await.unwrap_or_default();
    let needed = u64::from(level::RETURNING_NODES);
    if quorum.pointer("/featureLevel/cluster").and_then(Value::as_u64).is_some_and(|found| found < needed) {
        return Err(Failure::new(format!(
            "network.encryption needs feature level {needed}; upgrade all nodes and finalize the upgrade"
        )));
    }
    Ok(())
}

/// Returns when all live nodes have reached the last stage, with a line that says so. After a timeout, the nodes keep
/// trying.
pub async fn wait_for_switch(session: &Session, is_enabled: bool) -> Result<String, Failure> {
    let deadline = Instant::now() + SWITCH_TIMEOUT;
    loop {
        let is_late = Instant::now() >= deadline;
        match get(session, "/api/v1/nodes").await {
            Ok(list) => {
                let nodes = items(&list, "items");
                let (dead, live): (Vec<_>, Vec<_>) =
                    unfinished(nodes, is_enabled).into_iter().partition(|(_, entry)| entry.declared);
                if live.is_empty() {
                    return Ok(describe_success(&dead, is_enabled));
                }
                if is_late {
                    return Err(explain(session, &live, is_enabled).await);
                }
                sleep(POLL_INTERVAL + POLL_INTERVAL_PER_NODE * nodes.len() as u32).await;
            }
            Err(failure) if is_late => return Err(failure.context("the setting is stored, but its effect is unknown")),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// The nodes that have not reached the last stage.
fn unfinished(nodes: &[Value], is_enabled: bool) -> Vec<NamedEntry> {
    let last = if is_enabled { TunnelStage::Require } else { TunnelStage::Off };
    let entries = nodes.iter().map(|node| {
        let name = text(node, "/metadata/name");
        let object = Object::read(ObjectKey::new(id::NODES, "", &name), Revision(0), node.to_string().into());
        (name, NodeEntry::of(&object))
    });
    let mut members: Vec<NamedEntry> = entries.filter(|(_, entry)| entry.has_pod_range()).collect();
    // A single node has no tunnel until a second one joins.
    let is_idle = is_enabled && members.len() == 1;
    members.retain(|(_, entry)| !is_idle && stage_of(entry) != last);
    members
}

/// The nodes that are furthest behind. The others wait for them.
fn blockers(nodes: &[NamedEntry], is_enabled: bool) -> Vec<&NamedEntry> {
    let all = nodes.iter().map(|(_, entry)| progress_of(entry));
    let slowest = if is_enabled { all.min() } else { all.max() };
    nodes.iter().filter(|(_, entry)| Some(progress_of(entry)) == slowest).take(MAX_NAMES).collect()
}

async fn explain(session: &Session, nodes: &[NamedEntry], is_enabled: bool) -> Failure {
    let state = if is_enabled { "still accept plain text" } else { "still use WireGuard" };
    let mut message = format!(
        "the setting is stored, but {} of the nodes {state} after {} s; the switch continues when these nodes proceed:",
        nodes.len(),
        SWITCH_TIMEOUT.as_secs()
    );
    for (name, entry) in blockers(nodes, is_enabled) {
        let cause = match get(session, &format!("/shoal/v1/members/{name}/tunnels")).await {
            Ok(report) => find_cause(&report, is_enabled),
            Err(failure) => failure.message().to_owned(),
        };
        message.push_str(&format!("\n  node {name} is at stage {}: {cause}", stage_of(entry).name()));
    }
    Failure::new(message)
}

/// The reason for a node's delay, from the report of its tunnels.
fn find_cause(report: &Value, is_enabled: bool) -> String {
    if let Some(problem) = report.get("problem").and_then(Value::as_str) {
        return problem.to_owned();
    }
    let is_missing = |peer: &&Value| is_enabled && !matches!(text(peer, "/path").as_str(), "direct" | "relayed");
    let peers = items(report, "peers").iter().filter(is_missing).take(MAX_NAMES);
    let names: Vec<String> = peers.map(|peer| text(peer, "/node")).collect();
    match report.get("port").filter(|_| !names.is_empty()) {
        Some(port) => format!("it has no WireGuard path to {}; allow UDP port {port} between them", names.join(", ")),
        None => "it reports no fault; see its log".to_owned(),
    }
}

fn describe_success(dead: &[NamedEntry], is_enabled: bool) -> String {
    let state = if is_enabled { "pod traffic is encrypted" } else { "encryption is off" };
    for (name, _) in dead.iter().take(MAX_NAMES) {
        eprintln!("warning: node {name} is down; its pods are unreachable until it has returned and switched too");
    }
    format!("{state} on all nodes{}", if dead.is_empty() { "" } else { " that are up" })
}

async fn get(session: &Session, path: &str) -> Result<Value, Failure> {
    timeout(REQUEST_TIMEOUT, session.get(path, JSON)).await.map_err(|_| Failure::new("the request timed out"))?
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_plan::cluster::encryption::RECORD;
    use shoal_plan::net::wireguard::TunnelRecord;

    #[test]
    fn encryption_switch_names_the_nodes_that_the_others_wait_for() {
        let node = |name: &str, stage, encrypts_all| {
            let record = TunnelRecord { stage, encrypts_all, ..TunnelRecord::default() };
            let metadata = json!({ "name": name, "uid": name, "annotations": { RECORD: record.to_annotation() } });
            json!({ "metadata": metadata, "spec": { "podCIDR": "10.244.1.0/24" } })
        };
        let nodes = [
            node("a", TunnelStage::Require, true),
            node("b", TunnelStage::Prefer, true),
            node("c", TunnelStage::Prefer, false),
            json!({ "metadata": { "name": "without-pods", "uid": "u" } }),
        ];
        for (is_enabled, count, expected) in [(true, 2, "c"), (false, 3, "a")] {
            let pending = unfinished(&nodes, is_enabled);
            let named: String = blockers(&pending, is_enabled).into_iter().map(|(name, _)| name.as_str()).collect();
            assert_eq!((pending.len(), named.as_str()), (count, expected));
        }
    }

    #[test]
    fn encryption_switch_explains_a_delay() {
        let peers = json!([{ "node": "b", "path": "relayed" }, { "node": "c", "path": "plain" }]);
        let mut report = json!({ "port": 51843, "problem": null, "peers": peers });
        assert!(find_cause(&report, true).contains("path to c; allow UDP port 51843"));
        report["problem"] = json!("install wireguard-go");
        assert_eq!(find_cause(&report, true), "install wireguard-go");
    }
}
