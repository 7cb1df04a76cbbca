//! The clients, which reach every machine throughout a run, and the history that they record.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::sync::Arc;
use std::time::Duration;

use http::Method;
use parking_lot::Mutex;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::history::{ApiRow, OperatorHistory, PodWrite};
use super::manifests::INGRESS_PORT;
use crate::node_api::{ApiOutcome, NodeApi, revision};
use crate::test_bed::Plot;
use crate::workloads::clients::http_get;
use crate::workloads::manifests::path;
use shoal_cli::client::JSON;

const READ_INTERVAL: Duration = Duration::from_millis(100);

/// A machine as its clients see it.
pub struct ClientHost {
    pub index: usize,
    pub plot: Plot,
    pub api: NodeApi,
}

impl ClientHost {
    /// Creates a ConfigMap with the label `group`. Returns its revision if the write was acknowledged.
    pub async fn create_row(&self, name: &str, group: &str) -> Option<u64> {
        let metadata = json!({ "name": name, "labels": { "group": group } });
        let row = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata });
        match self.api.ask(Method::POST, &path("v1", "configmaps"), Some((JSON, &row))).await {
            ApiOutcome::Done { body, .. } => revision(&body),
            _ => None,
        }
    }
}

/// The history while it is being written.
pub struct Recording {
    pub start: Instant,
    pub history: Mutex<OperatorHistory>,
}

/// Starts the clients, which stop when the result is dropped. `writes` is the file to which the pods append.
pub fn start(recording: &Arc<Recording>, hosts: &[Arc<ClientHost>], writes: File, every: Duration) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(follow_writes(Arc::clone(recording), writes));
    for host in hosts {
        tasks.spawn(send_requests(Arc::clone(recording), Arc::clone(host), every));
    }
    tasks
}

async fn send_requests(recording: Arc<Recording>, host: Arc<ClientHost>, every: Duration) {
    let node = &host.plot.name;
    for number in 0..u64::MAX {
        let (name, sent) = (format!("row-{node}-{number}"), recording.start.elapsed());
        if let Some(revision) = host.create_row(&name, "rows").await {
            let row = ApiRow { name, node: node.clone(), sent, acknowledged: recording.start.elapsed(), revision };
            recording.history.lock().rows.push(row);
        }
        // This request only drives the autoscaler.
        let _ = http_get(host.plot.ip, INGRESS_PORT, every).await;
        sleep(every).await;
    }
}

async fn follow_writes(recording: Arc<Recording>, writes: File) {
    let (mut reader, mut line) = (BufReader::new(writes), String::new());
    loop {
        while reader.read_line(&mut line).is_ok() && line.ends_with('\n') {
            recording.history.lock().writes.extend(PodWrite::parse(line.trim_end(), recording.start.elapsed()));
            line.clear();
        }
        sleep(READ_INTERVAL).await;
    }
}
