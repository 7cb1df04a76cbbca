//! The clients of the workloads, one of each kind per node. They open a new connection for each request and never retry.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::manifests::{DATABASE_PORT, WEB, WEB_TEXT};
use super::{observe, postgres};
use crate::history::workloads::{ProbeRecord, WebPlacement};
use crate::load::LoadContext;
use crate::test_bed::Plot;

/// How long a statement may take. A commit waits for syncs, which a slow disk delays.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);
/// Largest accepted response of the Ingress.
const MAX_RESPONSE_BYTES: u64 = 64 << 10;
/// The interval between two reads of the web pods. It limits the precision of failover times.
const PLACEMENT_POLL: Duration = Duration::from_millis(200);

/// A client that sends its requests to one node.
#[derive(Clone)]
pub struct WorkloadClient {
    /// The recorder and the nodes' APIs.
    pub shared: Arc<LoadContext>,
    /// The node.
    pub node: Plot,
    /// The node's index.
    pub index: usize,
    /// The pause between two requests.
    pub every: Duration,
    /// Stops the client after its current request.
    pub stop: CancellationToken,
}

impl WorkloadClient {
    /// Sends requests to the Ingress.
    pub async fn request_pages(self) {
        while self.pause(self.every).await {
            let probe = self.probe(get_page(self.node.ip, self.shared.load.request_timeout)).await;
            self.shared.recorder.workloads(|history| history.ingress.push(probe));
        }
    }

    /// Inserts rows through the database's node port. The clients use disjoint IDs.
    pub async fn insert_rows(self) {
        for id in (self.index as u64..).step_by(self.shared.doors.len().max(1)) {
            if !self.pause(self.every).await {
                return;
            }
            let probe = self.probe(execute(self.node.ip, &format!("insert into kept values ({id})"))).await;
            self.shared.recorder.workloads(|history| {
                if let Some(database) = history.database.as_mut().filter(|_| probe.failure.is_none()) {
                    database.acknowledged.insert(id);
                }
                history.inserts.push(probe);
            });
        }
    }

    /// Records each change of the nodes on which the web pods run.
    pub async fn observe_placement(self) {
        let Some(api) = self.shared.doors.get(self.index) else { return };
        let mut last = Vec::new();
        while self.pause(PLACEMENT_POLL).await {
            let Ok(pods) = observe::pods(api, Some(WEB)).await else { continue };
            let nodes: Vec<String> = pods.into_iter().filter(|pod| pod.running).map(|pod| pod.node).collect();
            if nodes != last {
                last.clone_from(&nodes);
                let placement = WebPlacement { at: self.shared.recorder.now(), nodes };
                self.shared.recorder.workloads(|history| history.placements.push(placement));
            }
        }
    }

    /// Waits; returns whether the client should continue.
    async fn pause(&self, time: Duration) -> bool {
        self.stop.run_until_cancelled(sleep(time)).await.is_some() && !self.shared.recorder.is_full()
    }

    async fn probe<T>(&self, request: impl Future<Output = Result<T, String>>) -> ProbeRecord {
        let began = self.shared.recorder.now();
        let failure = request.await.err();
        ProbeRecord { node: self.node.name.clone(), began, ended: self.shared.recorder.now(), failure }
    }
}

/// Runs an SQL statement through a node's port of the database's Service.
pub async fn execute(node: Ipv4Addr, statement: &str) -> Result<Vec<String>, String> {
    with_timeout(STATEMENT_TIMEOUT, postgres::query((node, DATABASE_PORT).into(), statement)).await
}

/// Requests the web page from a node's Ingress proxy.
pub async fn get_page(node: Ipv4Addr, limit: Duration) -> Result<(), String> {
    let response = http_get(node, 80, limit).await?;
    if response.starts_with("HTTP/1.1 200") && response.contains(WEB_TEXT) {
        return Ok(());
    }
    Err(format!("unexpected response {:?}", response.lines().next().unwrap_or_default()))
}

/// Requests `/` of the web host at a port of a node, and returns the whole response.
pub async fn http_get(node: Ipv4Addr, port: u16, limit: Duration) -> Result<String, String> {
    let exchange = async {
        let mut stream = TcpStream::connect((node, port)).await?;
        stream.write_all(format!("GET / HTTP/1.1\r\nHost: {WEB}\r\nConnection: close\r\n\r\n").as_bytes()).await?;
        let mut response = String::new();
        stream.take(MAX_RESPONSE_BYTES).read_to_string(&mut response).await?;
        Ok(response)
    };
    with_timeout(limit, exchange).await
}

async fn with_timeout<T>(limit: Duration, request: impl Future<Output = io::Result<T>>) -> Result<T, String> {
    let result = timeout(limit, request).await.map_err(|_| format!("no response within {limit:?}"))?;
    result.map_err(|error| error.to_string())
}
