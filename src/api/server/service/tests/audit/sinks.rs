//! The file and webhook sinks, started from settings.

use std::path::Path;
use std::sync::atomic::AtomicBool;

use super::*;
use crate::audit::{AuditSettings, AuditSetup};
use crate::server::service::tests::auth_webhooks::write_kubeconfig;
use crate::server::service::tests::webhook_server::{Reply, WebhookServer};

async fn start(data: &Path, log_path: &str, webhook: Option<&WebhookServer>) -> TestApi {
    let api = TestApi::start().await;
    let settings = AuditSettings {
        log_path: log_path.into(),
        log_max_size: 1 << 20,
        webhook_config_file: webhook.map_or_default(|server| write_kubeconfig(data, server, "/audit")),
        ..AuditSettings::default()
    };
    AuditSetup::load(&settings, data).unwrap().start(&api.service.registry, &api.service.metrics);
    api
}

async fn create_two(api: &TestApi) {
    for name in ["a", "b"] {
        api.ok("POST", MAPS, config_map(name, "1")).await;
    }
}

fn names(events: &[Value]) -> Vec<&str> {
    events.iter().map(|event| event["objectRef"]["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn audit_sinks_are_flushed_at_a_stop() {
    shoal_world::test_clock::exclude_stalls();
    let data = tempfile::tempdir().unwrap();
    let server = WebhookServer::start(|_, _| Reply::Json(json!({}))).await;
    let api = start(data.path(), "audit/audit.log", Some(&server)).await;
    create_two(&api).await;
    api.service.registry.audit().close().await;

    let text = std::fs::read_to_string(data.path().join("audit/audit.log")).unwrap();
    let written: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(names(&written), ["a", "b"]);
    let calls = server.take_calls();
    assert!(calls.iter().all(|(path, list)| path == "/audit" && list["kind"] == "EventList"));
    let sent: Vec<Value> = calls.iter().flat_map(|(_, list)| list["items"].as_array().unwrap().clone()).collect();
    assert_eq!(sent, written);
    assert_eq!(api.service.registry.audit().drop_notices(), [""; 0]);
}

#[tokio::test]
async fn audit_webhook_retries_a_temporary_failure() {
    shoal_world::test_clock::exclude_stalls();
    let data = tempfile::tempdir().unwrap();
    let (called, mut calls) = tokio::sync::mpsc::unbounded_channel();
    let has_failed = AtomicBool::new(false);
    let server = WebhookServer::start(move |_, list| {
        called.send(list.clone()).unwrap();
        Reply::Raw(if has_failed.swap(true, Ordering::Relaxed) { 200 } else { 503 }, Bytes::new())
    })
    .await;
    let api = start(data.path(), "", Some(&server)).await;
    api.ok("POST", MAPS, config_map("a", "1")).await;
    let first = calls.recv().await.unwrap();
    assert_eq!(calls.recv().await.unwrap(), first);
    api.service.registry.audit().close().await;
    assert_eq!(api.service.registry.audit().drop_notices(), [""; 0]);
}

#[tokio::test]
async fn audit_sink_failure_is_counted_and_fails_no_request() {
    shoal_world::test_clock::exclude_stalls();
    let data = tempfile::tempdir().unwrap();
    std::fs::write(data.path().join("file"), "").unwrap();
    let server = WebhookServer::start(|_, _| Reply::Raw(400, Bytes::new())).await;
    let api = start(data.path(), "file/audit.log", Some(&server)).await;
    create_two(&api).await;
    api.service.registry.audit().close().await;

    let notices = api.service.registry.audit().drop_notices();
    assert!(notices[0].starts_with("log sink: 2 dropped since the node started; last: failed to write"), "{notices:?}");
    assert!(notices[1].ends_with("the webhook returned 400 Bad Request"), "{notices:?}");
    let metrics = api.send("GET", "/metrics", Value::Null).await.text;
    for line in [
        "apiserver_audit_event_total 2",
        "apiserver_audit_error_total{plugin=\"log\"} 2",
        "apiserver_audit_error_total{plugin=\"webhook\"} 2",
        "apiserver_audit_level_total{level=\"Metadata\"} 2",
    ] {
        assert!(metrics.lines().any(|one| one == line), "{line}");
    }
}
