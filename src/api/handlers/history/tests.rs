//! The history API on a real store, with two nodes that answer from real tables and one that does not answer.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::Method;

use super::*;
use crate::gateway::{ContainerRef, LogOptions, PodConnection};
use crate::server::service::tests::{TestApi, TestResponse, pod, read};
use shoal_kube::json::list;
use shoal_model::Timestamp;
use shoal_plan::history::query::HISTORY_PAGE;
use shoal_plan::history::table::HistoryTable;
use shoal_plan::history::{SeriesKey, SeriesKind, slot_of};
use shoal_world::exec::{ExecSession, ExecSpec};

type Page = BoxStream<'static, std::io::Result<Bytes>>;

struct Cluster {
    api: TestApi,
    nodes: Nodes,
}

struct Nodes {
    table: HistoryTable,
    now: u32,
}

#[async_trait]
impl NodeGateway for Nodes {
    async fn logs(&self, _: &ContainerRef, _: &LogOptions) -> Result<Page, Status> {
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

    async fn read(&self, node: &str, path: &str) -> Result<Page, Status> {
        if node == "old" {
            return Err(Status::no_such_path());
        }
        let query: HistoryQuery = serde_json::from_str(path.strip_prefix(HISTORY_PAGE).unwrap()).unwrap();
        let answer = serde_json::to_vec(&query.run(&self.table, self.now)).unwrap();
        Ok(Box::pin(futures::stream::iter([Ok(answer.into())])))
    }
}

impl Cluster {
    /// Ten minutes of history. The namespace `reborn` was created after it.
    async fn start() -> Self {
        let api = TestApi::start().await;
        api.set_time(0);
        for name in ["n1", "n2", "old"] {
            api.ok("POST", "/api/v1/nodes", json!({ "metadata": { "name": name } })).await;
        }
        api.ok("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "shop" } })).await;
        for name in ["web", "new"] {
            let container = json!({ "name": "main", "image": "x", "resources": { "requests": { "cpu": "1" } } });
            let template = json!({ "metadata": { "labels": { "app": name } }, "spec": { "containers": [container] } });
            let spec = json!({ "selector": { "matchLabels": { "app": name } }, "template": template });
            let path = "/apis/apps/v1/namespaces/shop/deployments";
            api.ok("POST", path, json!({ "metadata": { "name": name }, "spec": spec })).await;
        }
        let spec = json!({ "selector": { "app": "web" }, "ports": [{ "port": 80 }] });
        api.ok("POST", "/api/v1/namespaces/shop/services", json!({ "metadata": { "name": "front" }, "spec": spec }))
            .await;
        api.set_time(600);
        api.ok("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "reborn" } })).await;
        let start = slot_of(Timestamp::parse("2027-01-01T00:00:00Z").unwrap());
        let (cpu, memory) = (Some(256_000), Some(100 << 20));
        let usage = [cpu, memory, Some(5), None, None, None, Some(1000), cpu, memory];
        let traffic = [None, None, None, None, None, None, None, Some(1500), Some(0)];
        let readings = BTreeMap::from([
            (SeriesKey::new(SeriesKind::Workload, "shop", "deployment.web", "main"), usage),
            (SeriesKey::new(SeriesKind::Workload, "shop", "deployment.deleted", "main"), usage),
            (SeriesKey::new(SeriesKind::Workload, "reborn", "deployment.web", "main"), usage),
            (SeriesKey::new(SeriesKind::Ingress, "shop", "site", "front"), traffic),
            (SeriesKey::new(SeriesKind::Ingress, "shop", "site", "other"), traffic),
        ]);
        let mut table = HistoryTable::default();
        (start..start + 20).for_each(|slot| table.record(slot, readings.clone(), usize::MAX));
        Self { api, nodes: Nodes { table, now: start + 20 } }
    }

    async fn get(&self, target: &str, accept: &str) -> Result<TestResponse, u16> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let query = Query::parse(query);
        let info = RequestInfo::parse(&Method::GET, &format!("/apis/{API_VERSION}/{path}"), &query);
        let headers = HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]);
        let response = serve(&self.api.service.registry, &self.nodes, info, query, headers).await;
        Ok(read(response.map_err(|status| status.code)?).await)
    }
}

#[tokio::test]
async fn history_api_sums_the_nodes_and_names_those_that_did_not_answer() {
    let cluster = Cluster::start().await;
    let response = cluster.get("namespaces/shop/workloadhistories/deployment.web", JSON).await.unwrap();
    assert!(response.headers["warning"].to_str().unwrap().contains("did not answer: old"));
    let web = response.body;
    assert_eq!(web["unavailableNodes"], json!(["old"]));
    assert_eq!(list(&web, "/points").len(), 20);
    assert_eq!(web["points"][1]["time"], "2027-01-01T00:00:30Z");
    assert_eq!(web["points"][1]["cpuCores"], json!({ "mean": 0.512, "peak": 0.512 }));
    assert_eq!(web["summary"]["receivedBytesPerSecond"]["mean"], 10);
    assert_eq!(web["containers"][0]["summary"]["instances"]["mean"], 2.0);
    assert_eq!(web["ingress"]["summary"]["requestsPerSecond"]["mean"], 3.0);
    let week = cluster.get("namespaces/shop/ingresshistories/site?range=7d", JSON).await.unwrap().body;
    assert_eq!((list(&week, "/points").len(), &week["stepSeconds"]), (1, &json!(3600)));
    assert_eq!(week["summary"]["requestsPerSecond"]["mean"], 6.0);
}

#[tokio::test]
async fn history_api_returns_only_the_selected_objects_and_rejects_bad_requests() {
    let cluster = Cluster::start().await;
    for (target, expected) in [
        ("workloadhistories", Ok(3)),
        ("namespaces/shop/workloadhistories", Ok(2)),
        ("namespaces/shop/workloadhistories?fieldSelector=metadata.name%3Ddeployment.web", Ok(1)),
        ("namespaces/reborn/workloadhistories", Ok(0)),
        ("namespaces/shop/workloadhistories?fieldSelector=metadata.name!%3Dx", Err(400)),
        ("namespaces/shop/workloadhistories?labelSelector=a", Err(400)),
        ("namespaces/shop/workloadhistories?range=8d", Err(400)),
        ("namespaces/shop/workloadhistories?watch=1", Err(405)),
        ("namespaces/shop/podhistories/absent", Err(503)),
        ("namespaces/shop/nodehistories", Err(404)),
        ("nodehistories/absent", Err(404)),
        ("workloadhistories/deployment.web", Err(404)),
    ] {
        let found = cluster.get(target, JSON).await.map(|response| list(&response.body, "/items").len());
        assert_eq!(found, expected, "{target}");
    }
}

#[tokio::test]
async fn history_api_recommends_requests_for_existing_workloads() {
    let cluster = Cluster::start().await;
    cluster.api.ok("POST", "/api/v1/namespaces/default/pods", pod("alone")).await;
    let accept = "application/json;as=Table;v=v1;g=meta.k8s.io";
    let table = cluster.get("namespaces/shop/recommendations", accept).await.unwrap().body;
    let rows: Value = list(&table, "/rows").iter().map(|row| row["cells"].clone()).collect();
    let little = "<too little data>";
    let expected = json!([
        ["deployment.new", "main", "1", little, "<none>", little, "0m", "None"],
        ["deployment.web", "main", "1", "295m", "<none>", "115Mi", "10m", "Low"],
    ]);
    assert_eq!(rows, expected);
    let alone = cluster.get("namespaces/default/recommendations/pod.alone", JSON).await.unwrap().body;
    assert_eq!(alone["containers"][0]["confidence"], "None");
}
