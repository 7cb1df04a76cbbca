//! The labels of the request metrics, which are those of kube-apiserver.

use super::*;

#[tokio::test]
async fn request_metrics_have_the_verbs_and_scopes_of_kubernetes() {
    let api = TestApi::start().await;
    let maps = "/api/v1/namespaces/default/configmaps";
    let one = format!("{maps}/a");
    api.ok("POST", maps, config_map("a", "1")).await;
    api.get(&one).await;
    api.get(maps).await;
    api.get("/api/v1/configmaps").await;
    api.get(&format!("{maps}?fieldSelector=metadata.name%3Da")).await;
    api.ok("PUT", &one, config_map("a", "2")).await;
    api.patch(&one, "merge-patch", json!({ "data": { "b": "c" } })).await;
    let config = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "a" } }).to_string();
    let headers = [("content-type", "application/apply-patch+yaml")];
    api.with("PATCH", &format!("{one}?fieldManager=test"), &headers, config).await;
    drop(api.watch(&format!("{maps}?watch=1")).await);
    api.ok("DELETE", maps, Value::Null).await;
    api.send("GET", "/apis/unknown.test/v1/things", Value::Null).await;

    let text = api.service.metrics.text(&[]);
    for (verb, scope, code) in [
        ("POST", "resource", 201),
        ("GET", "resource", 200),
        ("LIST", "namespace", 200),
        ("LIST", "cluster", 200),
        ("LIST", "resource", 200),
        ("PUT", "resource", 200),
        ("PATCH", "resource", 200),
        ("APPLY", "resource", 200),
        ("WATCH", "namespace", 200),
        ("DELETE", "namespace", 200),
    ] {
        let target = r#"group="",version="v1",resource="configmaps",subresource="""#;
        let labels = format!(r#"verb="{verb}",{target},scope="{scope}",component="apiserver""#);
        assert!(text.contains(&format!("apiserver_request_total{{{labels},code=\"{code}\"}} 1\n")), "{labels}: {text}");
        let sli = format!("apiserver_request_sli_duration_seconds_count{{{labels}}} 1\n");
        assert!(text.contains(&sli), "{labels}: {text}");
    }
    assert!(!text.contains("unknown.test") && !text.contains("things"), "{text}");
}

#[tokio::test]
async fn request_metrics_show_the_remaining_validity_of_client_certificates() {
    let api = TestApi::start().await;
    api.set_time(0);
    let expires = Some(api.service.registry.world().clock.now() + Duration::from_secs(3_000));
    let peer = Peer { expires, ..Peer::local(Identity::admin()) };
    api.service.call(Request::get("/version").body(body::full(Bytes::new())).unwrap(), &peer).await;
    let text = api.service.metrics.text(&[]);
    for bucket in [r#"{le="1800.0"} 0"#, r#"{le="3600.0"} 1"#] {
        assert!(text.contains(&format!("apiserver_client_certificate_expiration_seconds_bucket{bucket}")), "{text}");
    }
}

#[tokio::test]
async fn request_metrics_leave_rejected_requests_out_of_the_latency_indicator() {
    let api = TestApi::start().await;
    let anonymous = Request::get("/api/v1/secrets").body(body::full(Bytes::new())).unwrap();
    assert!(api.raw(anonymous, None).await.status().is_client_error());
    let text = api.service.metrics.text(&[]);
    let has_sample =
        |name: &str| text.contains(&format!(r#"{name}{{verb="LIST",group="",version="v1",resource="secrets""#));
    assert!(has_sample("apiserver_request_total"), "{text}");
    assert!(!has_sample("apiserver_request_sli_duration_seconds_count"), "{text}");
}
