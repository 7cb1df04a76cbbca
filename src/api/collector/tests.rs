//! The collector against nodes that respond, hang or misbehave, in virtual time.

use std::io;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use tokio::time::sleep;

use super::*;
use crate::gateway::{ContainerRef, LogOptions, PodConnection};
use shoal_world::exec::{ExecSession, ExecSpec};

#[derive(Clone)]
pub enum Reply {
    Page(String),
    Hang,
}

/// Nodes that serve one page each. A node without a reply has no such page.
#[derive(Default)]
pub struct FakeNodes {
    pub replies: Mutex<BTreeMap<String, Reply>>,
    requests: Mutex<Vec<String>>,
}

#[async_trait]
impl NodeGateway for FakeNodes {
    async fn logs(&self, _: &ContainerRef, _: &LogOptions) -> Result<BoxStream<'static, io::Result<Bytes>>, Status> {
        Err(Status::no_such_path())
    }

    async fn exec(&self, _: &ContainerRef, _: &ExecSpec) -> Result<ExecSession, Status> {
        Err(Status::no_such_path())
    }

    async fn attach(&self, _: &ContainerRef, _: &ExecSpec) -> Result<ExecSession, Status> {
        Err(Status::no_such_path())
    }

    async fn connect(&self, _: &ContainerRef, _: u16) -> Result<PodConnection, Status> {
        Err(Status::no_such_path())
    }

    async fn read(&self, node: &str, _: &str) -> Result<BoxStream<'static, io::Result<Bytes>>, Status> {
        self.requests.lock().push(node.to_owned());
        let reply = self.replies.lock().get(node).cloned();
        tokio::task::yield_now().await;
        match reply.ok_or_else(Status::no_such_path)? {
            Reply::Page(page) => Ok(futures::stream::iter([Ok(Bytes::from(page))]).boxed()),
            Reply::Hang => Ok(futures::stream::pending().boxed()),
        }
    }
}

fn report_of(node: &str) -> Reply {
    Reply::Page(format!(r#"{{"node":"{node}","field_of_a_later_release":1}}"#))
}

fn cluster(replies: &[(&str, Reply)]) -> (Arc<FakeNodes>, Arc<UsageCollector>, BTreeSet<String>) {
    let nodes = Arc::new(FakeNodes::default());
    nodes.replies.lock().extend(replies.iter().map(|(node, reply)| ((*node).to_owned(), reply.clone())));
    let names = nodes.replies.lock().keys().cloned().collect();
    (nodes.clone(), UsageCollector::new(nodes), names)
}

#[tokio::test(start_paused = true)]
async fn collector_rejects_bad_reports() {
    let (_, collector, mut names) = cluster(&[
        ("good", report_of("good")),
        ("garbled", Reply::Page("{".into())),
        ("impostor", report_of("good")),
        ("large", Reply::Page(" ".repeat(REPORT_LIMITS.max_bytes + 1))),
    ]);
    names.insert("old".into());
    let reports = collector.reports(&names, Duration::ZERO).await;
    assert!(reports["good"].is_ok());
    for (node, cause) in
        [("garbled", "invalid"), ("impostor", "another node"), ("large", "exceeds"), ("old", "not find")]
    {
        assert!(reports[node].as_ref().is_err_and(|status| status.message.contains(cause)), "{:?}", reports[node]);
    }
}

#[tokio::test(start_paused = true)]
async fn collector_shares_requests_within_the_maximum_age() {
    let (nodes, collector, names) = cluster(&[("a", report_of("a"))]);
    let max_age = Duration::from_secs(1);
    futures::join!(collector.reports(&names, max_age), collector.reports(&names, max_age));
    collector.reports(&names, max_age).await;
    assert_eq!(nodes.requests.lock().len(), 1);
    sleep(max_age * 2).await;
    collector.reports(&names, max_age).await;
    assert_eq!(nodes.requests.lock().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn collector_waits_for_a_dead_node_only_once() {
    let (nodes, collector, names) = cluster(&[("a", report_of("a")), ("dead", Reply::Hang)]);
    let mut seen = Vec::new();
    for round in 0..8 {
        if round == 3 {
            nodes.replies.lock().insert("dead".into(), report_of("dead"));
        }
        let started = Instant::now();
        let reports = collector.reports(&names, Duration::ZERO).await;
        assert!(reports["a"].is_ok());
        assert_eq!(started.elapsed() >= REPORT_LIMITS.timeout, round == 0);
        seen.push(reports["dead"].is_ok());
        sleep(RETRY_INTERVAL).await;
    }
    assert_eq!((seen[2], seen[7]), (false, true));
}
