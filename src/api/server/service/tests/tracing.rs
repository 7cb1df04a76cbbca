//! Traces of API requests, as a collector receives them.

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::webhook_server::{Reply, WebhookServer};
use super::*;
use crate::otlp::{TraceExporter, TracingSettings, traces_url};

fn count(bytes: &[u8], part: &[u8]) -> usize {
    memchr::memmem::find_iter(bytes, part).count()
}

/// Accepts exports until they contain `last`.
async fn collect(collector: &TcpListener, last: &[u8]) -> Vec<u8> {
    let mut received = Vec::new();
    while count(&received, last) == 0 {
        let (mut stream, _) = collector.accept().await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        let head = String::from_utf8(head).unwrap();
        assert!(head.starts_with("POST /v1/traces ") && head.contains("application/x-protobuf"), "{head}");
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        let mut body = vec![0; length.parse().unwrap()];
        stream.read_exact(&mut body).await.unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        received.extend(body);
    }
    received
}

/// The tracer belongs to the process, so this is the only test that starts it.
#[tokio::test]
async fn tracing_exports_the_steps_of_a_request_in_the_trace_of_its_client() {
    // Causal IDs derive from the seed, and those of other tests must differ.
    let api = TestApi::start_with_seed(4318).await;
    let server = WebhookServer::start(|_, review| {
        let response = json!({ "uid": review["request"]["uid"], "allowed": true });
        Reply::Json(json!({ "apiVersion": review["apiVersion"], "kind": "AdmissionReview", "response": response }))
    })
    .await;
    let rule =
        json!({ "operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"] });
    let webhook = json!({
        "name": "check.example.com", "clientConfig": server.client_config("/"), "rules": [rule],
        "sideEffects": "None", "admissionReviewVersions": ["v1"],
    });
    let configurations = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    api.ok("POST", configurations, json!({ "metadata": { "name": "test" }, "webhooks": [webhook] })).await;
    let collector = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = traces_url(&format!("http://{}", collector.local_addr().unwrap())).unwrap();
    let settings = TracingSettings { endpoint, samples_per_million: 0 };
    TraceExporter::start(&settings, "n1", api.service.registry.world()).unwrap();

    let traceparent = |digit: &str| format!("00-{}-00000000000000b0-01", digit.repeat(32));
    let anonymous = Request::get("/livez").header("traceparent", traceparent("c"));
    assert_eq!(api.raw(anonymous.body(body::full(Bytes::new())).unwrap(), None).await.status(), 200);
    let maps = "/api/v1/namespaces/default/configmaps";
    api.ok("POST", maps, config_map("unsampled", "1")).await;
    let parent = traceparent("a");
    let headers = [("content-type", "application/json"), ("traceparent", parent.as_str())];
    let path = format!("{maps}?fieldManager=private-query");
    assert_eq!(api.with("POST", &path, &headers, config_map("sampled", "private-value").to_string()).await.code, 201);

    let spans = collect(&collector, b"POST configmaps").await;
    assert_eq!([count(&spans, &[0xaa; 16]), count(&spans, &[0xcc; 16])], [4, 0]);
    for (text, expected) in [("admit", 1), ("commit", 1), ("check.example.com", 1), ("unsampled", 0), ("private", 0)] {
        assert_eq!(count(&spans, text.as_bytes()), expected, "{text}");
    }
}
