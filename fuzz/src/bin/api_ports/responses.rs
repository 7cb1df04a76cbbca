//! Responses of pods, nodes, the audit webhook and aggregated APIs.

use std::path::Path;

use http::Request;
use http_body_util::BodyExt as _;
use serde_json::json;
use shoal_api::audit::fuzz::deliver_event;
use shoal_api::handlers::aggregation::NamespaceSweeper;
use shoal_api::request::body;
use shoal_api::request::peer::Peer;
use shoal_fuzz::{block_on, sandbox};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_plan::aggregation::{NamespaceSweep, RemoteApi};
use shoal_registry::identity::Identity;
use shoal_view::Stored as _;

use crate::backends::{ADDRESS, set_responses};
use crate::fixture::FIXTURE;

/// HTTP responses.
pub const PAGES: [&str; 3] = [
    "HTTP/1.1 200 OK\r\ncontent-type: text/html\r\ntransfer-encoding: chunked\r\n\r\n\
     a\r\n<a href='/\r\n6\r\nseed'>\r\n0\r\na: b\r\n\r\n",
    "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 302 Found\r\nlocation: /a\r\nconnection: a\r\ncontent-length: 1\r\n\r\na",
    "HTTP/1.0 503 A\r\ncontent-type: text/html\r\n\r\n<img a=b src=\"//a\"><form action=\"/a\">",
];
/// The responses to a list, a delete and another list; and an error.
pub const SWEEPS: [&str; 2] = [
    "HTTP/1.0 200 OK\r\n\r\n{\"items\":[{\"metadata\":{\"name\":\"a\"},\"a\":[[1]]}]}~~~~HTTP/1.0 200 OK\r\n\r\n~~~~\
     HTTP/1.0 200 OK\r\n\r\n\
     {\"items\":[{\"metadata\":{\"name\":\"a\",\"finalizers\":[\"seed\"],\"deletionTimestamp\":\"a\"}}]}",
    "HTTP/1.1 500 A\r\ncontent-length: 15\r\n\r\n{\"message\":\"a\"}",
];
/// A node's usage report.
pub const USAGE: &str = r#"{"node":"n1","at":1,"machine":{"cpu":{"nanocores":1,"window_ms":1},"memory_bytes":1},
"pods":[{"uid":"a","containers":[{"name":"seed","usage":{"cpu":{"nanocores":1,"window_ms":1},"memory_bytes":1}}]}],
"network":{"sent":1},"traffic":{"ingresses":[{"service":"a","concurrency":0.5}]}}"#;
/// A node's response to a history query.
pub const HISTORY: &str = r#"[{"key":{"kind":"Workload","namespace":"a","name":"a.a","part":"seed"},
"spans":[{"first":1,"last":2,"samples":2,"mean":[1,1,1,1,1,1,1,1,null],"peak":[2,2,2,2,2,2,2,2,null]}],
"demand":[[1,240,1,1]]}]"#;
/// A node's list of deleted pods.
pub const DELETED_PODS: &str = r#"[{"name":"a","uid":"a","attempts":{"seed":[0]},"deletedAt":1,"bytes":1}]"#;
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";

/// Returns the proxied page.
pub fn proxy(bytes: &[u8]) -> String {
    get("/api/v1/namespaces/a/pods/a/proxy/a", "*/*", bytes)
}

/// Returns the metrics of the node and the pod.
pub fn usage(bytes: &[u8]) -> String {
    FIXTURE.service.usage.fuzz_clear();
    get("/apis/metrics.k8s.io/v1/nodes", TABLE, bytes) + &get("/apis/metrics.k8s.io/v1/pods", "*/*", bytes)
}

/// Returns a summary, points and recommendations.
pub fn history(bytes: &[u8]) -> String {
    let paths = [("ingresshistories?range=7d", TABLE), ("workloadhistories/a.a", "*/*"), ("recommendations", TABLE)];
    paths.map(|(path, accept)| get(&format!("/apis/history.shoal.dev/v1/namespaces/a/{path}"), accept, bytes)).concat()
}

/// Returns the list of deleted pods and a log.
pub fn deleted_logs(bytes: &[u8]) -> String {
    ["list", "true"].map(|mode| get(&format!("/api/v1/namespaces/a/pods/a/log?deleted={mode}"), "*/*", bytes)).concat()
}

/// Delivers one audit event.
pub fn audit(bytes: &[u8]) -> Result<(), String> {
    let cluster = json!({ "server": format!("https://{ADDRESS}/"), "insecure-skip-tls-verify": true });
    let path = Path::new(sandbox::SCRATCH).join("audit.kubeconfig");
    std::fs::write(&path, json!({ "clusters": [{ "cluster": cluster }] }).to_string()).expect("the tmpfs is writable");
    set_responses(bytes);
    block_on(deliver_event(&path, FIXTURE.service.registry.store()))
}

/// Deletes the objects of the terminating namespace in an aggregated API.
pub fn sweep(bytes: &[u8]) -> NamespaceSweep {
    let service = json!({ "namespace": "a", "name": "a" });
    let spec = json!({ "group": "a.example", "version": "v1", "service": service, "insecureSkipTLSVerify": true });
    let api = RemoteApi::read(&json!({ "metadata": { "name": "v1.a.example" }, "spec": spec })).expect("it is remote");
    let namespace = FIXTURE.service.registry.store().get(&ObjectKey::new(id::NAMESPACES, "", "b")).expect("it exists");
    let sweeper = NamespaceSweeper { aggregator: &FIXTURE.service.aggregator, objects: &FIXTURE.objects, node: None };
    set_responses(bytes);
    block_on(sweeper.fuzz_sweep(&namespace.object(), api))
}

/// Panics unless the content of each seed reaches the result.
pub fn check_seeds() {
    let results = [
        proxy(PAGES[0].as_bytes()),
        usage(USAGE.as_bytes()),
        history(HISTORY.as_bytes()),
        deleted_logs(DELETED_PODS.as_bytes()),
        format!("{:?}", sweep(SWEEPS[0].as_bytes())),
    ];
    assert!(results.iter().all(|result| result.contains("seed")), "{results:#?}");
    audit(PAGES[0].as_bytes()).expect("the event is delivered");
}

/// Returns the body that an administrator gets if the backend responds with `bytes`.
fn get(path: &str, accept: &str, bytes: &[u8]) -> String {
    set_responses(bytes);
    let request = Request::get(path).header("accept", accept).body(body::empty()).expect("the request is valid");
    let response = block_on(FIXTURE.service.call(request, &Peer::local(Identity::admin())));
    let content = block_on(response.into_body().collect()).unwrap_or_default().to_bytes();
    String::from_utf8_lossy(&content).into_owned()
}
