//! Documents: discovery, OpenAPI and metrics, and what clients keep of them.

use super::*;

#[tokio::test]
async fn discovery_is_served_plain_and_aggregated_and_kept_by_its_etag() {
    let api = TestApi::start().await;
    for (path, kind) in [
        ("/api", "APIVersions"),
        ("/apis", "APIGroupList"),
        ("/apis/apps", "APIGroup"),
        ("/apis/apps/v1", "APIResourceList"),
        ("/api/v1", "APIResourceList"),
    ] {
        assert_eq!(api.get(path).await["kind"], kind, "{path}");
    }
    let accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json";
    let first = api.with("GET", "/apis", &[("accept", accept)], Bytes::new()).await;
    assert_eq!(first.body["kind"], "APIGroupDiscoveryList");
    let etag = first.headers["etag"].to_str().unwrap();
    let again = api.with("GET", "/apis", &[("accept", accept), ("if-none-match", etag)], Bytes::new()).await;
    assert_eq!((again.code, again.text.as_str()), (304, ""));
    assert_eq!(api.send("GET", "/apis/nothing", Value::Null).await.code, 404);
}

#[tokio::test]
async fn openapi_documents_are_immutable_under_their_hash() {
    let api = TestApi::start().await;
    let index = api.get("/openapi/v3").await;
    let url = index["paths"]["apis/apps/v1"]["serverRelativeURL"].as_str().unwrap();
    let document = api.with("GET", url, &[], Bytes::new()).await;
    assert!(document.body["components"]["schemas"]["io.k8s.api.apps.v1.Deployment"].is_object());
    assert!(document.headers["cache-control"].to_str().unwrap().contains("immutable"));
    let stale = api.with("GET", "/openapi/v3/apis/apps/v1?hash=0", &[], Bytes::new()).await;
    assert_eq!((stale.code, stale.headers["location"].to_str().unwrap()), (301, url));
    assert_eq!(api.get("/openapi/v2").await["swagger"], "2.0");
}

#[tokio::test]
async fn metrics_count_what_was_asked() {
    let api = TestApi::start().await;
    api.get("/api/v1/pods").await;
    let text = api.send("GET", "/metrics", Value::Null).await.text;
    let line = r#"apiserver_request_total{verb="LIST",group="",version="v1",resource="pods",subresource="",scope="cluster",component="apiserver",code="200"} 1"#;
    assert!(text.contains(line), "{text}");
    assert!(text.contains("shoal_store_objects "));
}

#[tokio::test]
async fn people_get_lines_and_paths_and_requests_keep_their_names() {
    let api = TestApi::start().await;
    let paths = api.get("/").await["paths"].as_array().unwrap().clone();
    assert!(["/api/v1", "/apis/apps", "/apis/apps/v1", "/version"].iter().all(|path| paths.contains(&json!(path))));
    let nothing = api.send("GET", "/api/v1/nothing", Value::Null).await;
    assert_eq!((nothing.code, nothing.text.as_str()), (404, "404 page not found\n"));
    let named = |name: &'static str| [("audit-id", name), ("user-agent", "curl/8")];
    let version = api.with("GET", "/version", &named("mine"), Bytes::new()).await;
    assert!(version.text.starts_with("{\n  \"") && version.text.ends_with("}\n"), "{}", version.text);
    assert_eq!(version.headers["audit-id"], "mine");
    let short = api.with("GET", "/version?pretty=0", &named(""), Bytes::new()).await;
    assert!(!short.text.contains('\n') && short.headers["audit-id"].len() == 16);
}

#[tokio::test]
async fn nodes_are_read_through_their_proxy_and_never_written() {
    let api = TestApi::start().await;
    api.ok("POST", "/api/v1/nodes", json!({ "metadata": { "name": "n" } })).await;
    for (name, node) in [("a", "n"), ("b", "other")] {
        let spec = json!({ "nodeName": node, "containers": [{ "name": "c", "image": "i" }] });
        api.ok("POST", "/api/v1/namespaces/default/pods", json!({ "metadata": { "name": name }, "spec": spec })).await;
    }
    let proxy = "/api/v1/nodes/n/proxy";
    let pods = api.get(&format!("{proxy}/pods")).await;
    let names: Vec<_> = pods["items"].as_array().unwrap().iter().map(|pod| pod["metadata"]["name"].clone()).collect();
    assert_eq!((pods["kind"].as_str(), names), (Some("PodList"), vec![json!("a")]));
    let rows = [
        ("GET", format!("{proxy}/healthz"), 200, "healthz of \"n\""),
        ("GET", "/api/v1/nodes/https:n:10250/proxy/logs/apt/a%20b".into(), 200, "logs/apt/a b of \"n\""),
        ("GET", "/logs/apt/".into(), 200, "logs/apt of \"\""),
        ("GET", "/api/v1/nodes/n:22/proxy/healthz".into(), 400, "only port 10250"),
        ("GET", "/api/v1/nodes/none/proxy/healthz".into(), 404, "not found"),
        ("POST", format!("{proxy}/run/default/a/c"), 405, "only read"),
        ("POST", "/logs/".into(), 405, "only read"),
    ];
    for (method, path, code, says) in rows {
        let answer = api.send(method, &path, Value::Null).await;
        assert!(answer.code == code && answer.text.contains(says), "{method} {path}: {answer:?}");
    }
}

#[tokio::test]
async fn the_keys_of_tokens_are_found_over_http2_too() {
    let api = TestApi::start().await;
    let found = api.ok("GET", "https://cluster:6443/.well-known/openid-configuration", Value::Null).await;
    assert_eq!(found["jwks_uri"], "https://cluster:6443/openid/v1/jwks");
}

#[tokio::test]
async fn a_group_without_a_stable_version_has_none_and_is_not_listed() {
    let api = TestApi::start().await;
    assert_eq!(api.ok("GET", "/apis/lifecycle.k8s.io", Value::Null).await["versions"], json!([]));
    assert!(!api.ok("GET", "/apis", Value::Null).await.to_string().contains("lifecycle"));
}

#[tokio::test]
async fn openapi_2_comes_in_protobuf_under_both_of_its_names() {
    let api = TestApi::start().await;
    for version in ["v2@v1.0", "v2.v1.0"] {
        let media = format!("application/com.github.proto-openapi.spec.{version}+protobuf");
        let request = Request::get("/openapi/v2").header(ACCEPT, media).body(body::empty()).unwrap();
        let answer = api.raw(request, Some(Identity::admin())).await;
        assert!(answer.headers().contains_key("etag"));
        assert!(answer.into_body().collect().await.unwrap().to_bytes().starts_with(b"\x0a\x032.0"), "{version}");
    }
}

#[tokio::test]
async fn an_answer_names_the_flow_and_the_level_that_let_it_in() {
    let api = TestApi::start().await;
    let group = "/apis/flowcontrol.apiserver.k8s.io/v1";
    let spec = json!({ "type": "Limited", "limited": { "limitResponse": { "type": "Reject" } } });
    let level = json!({ "metadata": { "name": "low" }, "spec": spec });
    let level = api.ok("POST", &format!("{group}/prioritylevelconfigurations"), level).await;
    let rule = json!({
        "subjects": [{ "kind": "Group", "group": { "name": "*" } }],
        "nonResourceRules": [{ "verbs": ["get"], "nonResourceURLs": ["/version"] }],
    });
    let spec = json!({ "priorityLevelConfiguration": { "name": "low" }, "rules": [rule] });
    let flow =
        api.ok("POST", &format!("{group}/flowschemas"), json!({ "metadata": { "name": "f" }, "spec": spec })).await;
    api.look();
    let headers = api.send("GET", "/version", Value::Null).await.headers;
    for (name, object) in [("x-kubernetes-pf-flowschema-uid", flow), ("x-kubernetes-pf-prioritylevel-uid", level)] {
        assert_eq!(headers[name].to_str().ok(), object["metadata"]["uid"].as_str());
    }
}
