//! `shoal status`: how this machine's node is, by its local socket; or the cluster, by the API.

#![allow(clippy::indexing_slicing, reason = "JSON that lacks a field reads as null")]

use std::collections::BTreeMap;
use std::process::ExitCode;

use serde_json::{Value, json};

use super::arguments::StatusFlags;
use super::client::resources::{items, text};
use super::client::{self, JSON, Session};
use super::control::{self, LocalRequest};
use super::failure::{FAILED, Failure};
use super::{actors, logging, members};
use shoal_world::clock::{Clock as _, SystemClock};

/// Prints the state; fails where a node that is shown is not Ready.
pub fn run(flags: &StatusFlags) -> Result<ExitCode, Failure> {
    client::run(async {
        let whole = flags.output.is_none();
        let told = match client::own_node_first(&flags.client)? {
            Some(node) => control::ask(&node.run, &LocalRequest::Status).await?,
            None => ask(&Session::open(&flags.client).await?, whole).await?,
        };
        if !whole {
            println!("{}", serde_json::to_string_pretty(&told["quorum"])?);
            return Ok(ExitCode::SUCCESS);
        }
        Ok(if print(&told) { ExitCode::SUCCESS } else { ExitCode::from(FAILED) })
    })
}

/// The state as the API tells it: `{"api", "version", "nodes", "pods", "metrics", "members", "quorum"}`, each as its path
/// answers, the last three null where they are not told. The local socket answers the same of its node alone.
async fn ask(session: &Session, whole: bool) -> Result<Value, Failure> {
    if !whole {
        return Ok(json!({ "quorum": session.get(actors::QUORUM, JSON).await? }));
    }
    let (version, nodes, pods, metrics, members, quorum) = tokio::join!(
        session.get("/version", JSON),
        session.get("/api/v1/nodes", JSON),
        session.get("/api/v1/pods", JSON),
        session.text("/metrics"),
        session.find(members::PATH),
        session.find(actors::QUORUM),
    );
    Ok(json!({
        "api": session.url(), "version": version?, "nodes": nodes?, "pods": pods?, "metrics": metrics.ok(),
        "members": members.ok(), "quorum": quorum.ok(),
    }))
}

fn print(told: &Value) -> bool {
    println!("API       {} (Kubernetes {})", text(told, "/api"), text(told, "/version/gitVersion"));
    println!("Program   shoal {}", env!("CARGO_PKG_VERSION"));
    let ready = print_nodes(&told["nodes"]);
    if told["members"].is_object() {
        println!("Members   {}", members::summary(&told["members"]));
    }
    println!("Pods      {}", count(items(&told["pods"], "items")));
    println!("Store     revision {}", text(told, "/pods/metadata/resourceVersion"));
    for line in text(told, "/metrics").lines().filter(|line| of_interest(line)) {
        println!("          {line}");
    }
    if let Some(events) = events(&text(told, "/metrics")) {
        println!("Events    {events}");
    }
    if let Some(kinds) = without_effect(&text(told, "/metrics")) {
        println!("No effect {kinds}: stored, and not obeyed yet");
    }
    if told["quorum"].is_object() {
        actors::print(&told["quorum"], SystemClock.now());
    }
    ready
}

fn print_nodes(nodes: &Value) -> bool {
    let mut ready = !items(nodes, "items").is_empty();
    for node in items(nodes, "items") {
        let status = node.get("status").unwrap_or(&Value::Null);
        let condition = items(status, "conditions").iter().find(|condition| text(condition, "/type") == "Ready");
        let is_ready = condition.is_some_and(|condition| text(condition, "/status") == "True");
        ready &= is_ready;
        let (word, colour) = if is_ready { ("Ready", 32) } else { ("NotReady", 31) };
        let word = if logging::colours_stdout() { format!("\x1b[{colour}m{word}\x1b[0m") } else { word.into() };
        println!(
            "Node      {} {word}, {}, kernel {}",
            text(node, "/metadata/name"),
            text(status, "/nodeInfo/containerRuntimeVersion"),
            text(status, "/nodeInfo/kernelVersion"),
        );
        if let Some(condition) = condition.filter(|_| !is_ready) {
            println!("          {}: {}", text(condition, "/reason"), text(condition, "/message"));
        }
    }
    ready
}

fn count(pods: &[Value]) -> String {
    let mut phases: BTreeMap<String, usize> = BTreeMap::new();
    for pod in pods {
        *phases.entry(text(pod, "/status/phase")).or_default() += 1;
    }
    if phases.is_empty() {
        return "none".into();
    }
    phases.iter().map(|(phase, count)| format!("{count} {phase}")).collect::<Vec<_>>().join(", ")
}

/// `3 ingresses.networking.k8s.io, 1 jobs.batch`: objects of kinds that nothing acts on yet.
fn without_effect(metrics: &str) -> Option<String> {
    let lines = metrics.lines().filter_map(|line| line.strip_prefix("shoal_objects_without_effect{resource=\""));
    let kinds: Vec<String> = lines
        .filter_map(|line| line.split_once("\"} "))
        .map(|(resource, count)| format!("{count} {resource}"))
        .collect();
    if kinds.is_empty() { None } else { Some(kinds.join(", ")) }
}

/// `120, 96 KiB, ordered by a`; `None` where the node has no store of events.
fn events(metrics: &str) -> Option<String> {
    let sample = |name: &str| {
        let prefix = format!("shoal_side_store_{name}{{resource=\"events\"");
        metrics.lines().find_map(|line| line.strip_prefix(&prefix))
    };
    let number = |name: &str| sample(name)?.strip_prefix("} ")?.parse::<u64>().ok();
    let orderer = sample("orderer").and_then(|labels| labels.split('"').nth(1)).unwrap_or("nobody");
    Some(format!("{}, {} KiB, ordered by {orderer}", number("objects")?, number("bytes")?.div_ceil(1024)))
}

fn of_interest(line: &str) -> bool {
    ["process_resident_memory_bytes", "shoal_store_size_bytes"].iter().any(|name| line.starts_with(name))
}
