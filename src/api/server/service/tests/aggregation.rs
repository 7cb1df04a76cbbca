//! API aggregation against a real extension API server: the proxy, availability, discovery and namespace deletion.

mod server;

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use futures::FutureExt as _;
use http::Request;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;

use self::server::{BASE, WardleServer};
use super::{TestApi, TestResponse, read};
use crate::credentials::front_proxy::{CA_OVERLAP, FrontProxyIdentity, reconcile_authorities};
use crate::handlers::aggregation::{ExtensionApi, NamespaceSweeper, monitor_api_services};
use crate::request::body;
use crate::request::peer::Peer;
use shoal_kube::catalog::Catalog;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, ResourceId};
use shoal_plan::aggregation::{NamespaceSweep, sweep_of};
use shoal_plan::cluster::restore::{MARK_NAME, MARK_NAMESPACE};
use shoal_plan::flow::{Flow, Flows};
use shoal_registry::identity::{Identity, MASTERS};
use shoal_store::{Expect, Op, Txn};

const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const WARDLE: &str = "/apis/apiregistration.k8s.io/v1/apiservices/v1.wardle.example.com";
const AGGREGATED: [(&str, &str); 1] =
    [("accept", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList")];

struct Fixture {
    api: TestApi,
    server: WardleServer,
    tasks: JoinSet<()>,
}

impl Fixture {
    /// The APIService exists, and its Service does not.
    async fn registered() -> Self {
        let api = TestApi::start().await;
        let front_proxy_ca = reconcile_authorities(&api.service.registry, "first").await.unwrap().unwrap();
        let server = WardleServer::start(&front_proxy_ca).await;
        let mut object = api_service("wardle.example.com");
        object["spec"]["caBundle"] = base64::engine::general_purpose::STANDARD.encode(&server.ca_pem).into();
        api.ok("POST", API_SERVICES, object).await;
        Self { api, server, tasks: JoinSet::new() }
    }

    async fn available() -> Self {
        let mut fixture = Self::registered().await;
        fixture.put_service(443).await;
        fixture.put_slice(true).await;
        fixture.start_tasks();
        fixture.wait_for("Passed").await;
        fixture
    }

    fn start_tasks(&mut self) {
        let aggregator = Arc::clone(&self.api.service.aggregator);
        let objects = Arc::clone(&self.api.objects);
        self.tasks.spawn(async move {
            let sweeper = NamespaceSweeper { aggregator: &aggregator, objects: &objects, node: None };
            futures::future::try_join(monitor_api_services(&aggregator), sweeper.run()).await.unwrap();
        });
    }

    async fn put_service(&self, port: u16) {
        let service =
            json!({ "metadata": { "name": "wardle" }, "spec": { "ports": [{ "name": "https", "port": port }] } });
        put(&self.api, id::SERVICES, "default", service).await;
    }

    async fn put_slice(&self, is_ready: bool) {
        let slice = json!({
            "metadata": { "name": "wardle", "labels": { "kubernetes.io/service-name": "wardle" } },
            "addressType": "IPv4", "ports": [{ "name": "https", "port": self.server.port }],
            "endpoints": [{ "addresses": ["127.0.0.1"], "conditions": { "ready": is_ready } }],
        });
        put(&self.api, id::ENDPOINT_SLICES, "default", slice).await;
    }

    /// Returns the message of the `Available` condition, once it has this reason.
    async fn wait_for(&self, reason: &str) -> String {
        eventually(reason, async || {
            let condition = self.api.get(WARDLE).await["status"]["conditions"][0].clone();
            (condition["reason"] == reason).then(|| condition["message"].as_str().unwrap().to_owned())
        })
        .await
    }

    async fn request(&self, user: Identity, method: &str, path: &str, headers: &[(&str, &str)]) -> TestResponse {
        let mut request = Request::builder().method(method).uri(format!("{BASE}{path}"));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        read(self.api.raw(request.body(body::full("sent")).unwrap(), Some(user)).await).await
    }

    /// The entry of the group in aggregated discovery.
    async fn discovered(&self) -> Value {
        let all = self.api.with("GET", "/apis", &AGGREGATED, "").await.body;
        let mut groups = all["items"].as_array().unwrap().iter();
        groups.find(|group| group["metadata"]["name"] == "wardle.example.com").cloned().unwrap_or_default()
    }

    /// Returns the namespace as it was before its deletion.
    async fn delete_shop(&self) -> Value {
        let active = self.api.ok("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "shop" } })).await;
        self.api.ok("DELETE", "/api/v1/namespaces/shop", Value::Null).await;
        self.api.look();
        active
    }

    async fn sweep_of_shop(&self) -> Arc<NamespaceSweep> {
        eventually("a sweep", async || {
            let snapshot = self.api.objects.snapshot();
            sweep_of(snapshot.get(&ObjectKey::new(id::NAMESPACES, "", "shop")).unwrap(), &snapshot)
        })
        .await
    }
}

fn api_service(group: &str) -> Value {
    let service = json!({ "namespace": "default", "name": "wardle" });
    let spec = json!({ "group": group, "version": "v1", "groupPriorityMinimum": 2000, "versionPriority": 10, "service": service });
    json!({ "metadata": { "name": format!("v1.{group}") }, "spec": spec })
}

/// Writes directly to the store, because validation rejects loopback endpoints and what earlier releases stored.
async fn put(api: &TestApi, resource: ResourceId, namespace: &str, object: Value) {
    let key = ObjectKey::new(resource, namespace, object["metadata"]["name"].as_str().unwrap());
    let action = shoal_registry::encode::encode(&key.resource, &object).unwrap().into_action();
    api.service.registry.store().commit(Txn::one(Op { key, expect: Expect::Any, action }, 0)).await.unwrap();
}

async fn eventually<T>(awaited: &str, check: impl AsyncFn() -> Option<T>) -> T {
    for _ in 0..3000 {
        if let Some(result) = check().await {
            return result;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("timed out waiting for {awaited}");
}

#[tokio::test]
async fn aggregation_sends_the_acting_user_and_no_credentials() {
    let fixture = Fixture::available().await;
    let headers = [
        ("impersonate-user", "jane"),
        ("impersonate-group", MASTERS),
        ("impersonate-uid", "7"),
        ("impersonate-extra-example.com%2fscope", "view"),
        ("authorization", "Basic c2VjcmV0"),
        ("x-remote-user", "other"),
        ("x-remote-extra-other", "other"),
        ("connection", "x-remote-user"),
        ("audit-id", "chosen"),
    ];
    let echo = fixture.request(Identity::admin(), "PUT", "/flunders/a?dryRun=All", &headers).await.body;
    assert_eq!(echo["request"], format!("PUT {BASE}/flunders/a?dryRun=All sent"));
    let expected = json!({
        "audit-id": ["chosen"], "content-length": ["4"], "host": ["wardle.default.svc:443"],
        "x-forwarded-proto": ["https"], "x-forwarded-uri": [format!("{BASE}/flunders/a")],
        "x-remote-user": ["jane"], "x-remote-uid": ["7"], "x-remote-group": [MASTERS, "system:authenticated"],
        "x-remote-extra-example.com%2fscope": ["view"],
    });
    assert_eq!(echo["headers"], expected);
}

#[tokio::test]
async fn aggregation_rejects_requests_that_must_not_be_proxied() {
    let fixture = Fixture::available().await;
    for (user, path, code) in [
        (Identity::new("jane", &[]), "/flunders", 403),
        (Identity::new("jane", &[MASTERS, " padded"]), "/flunders", 403),
        (Identity::admin(), "/flunders/a/status/%2e%2e/b", 404),
        (Identity::admin(), "/flunders/moved", 502),
        (Identity::admin(), "/flunders/hang?timeout=10ms", 504),
    ] {
        assert_eq!(fixture.request(user, "GET", path, &[]).await.code, code, "{path}");
    }
}

#[tokio::test]
async fn aggregation_proxies_only_while_the_stored_condition_is_true() {
    let mut fixture = Fixture::available().await;
    fixture.tasks.shutdown().await;
    fixture.api.patch(&format!("{WARDLE}/status"), "merge-patch", json!({ "status": { "conditions": null } })).await;
    assert_eq!(fixture.request(Identity::admin(), "GET", "/flunders", &[]).await.code, 503);
}

#[tokio::test]
async fn aggregation_streams_a_watch() {
    let fixture = Fixture::available().await;
    assert_eq!(fixture.api.events(&format!("{BASE}/watch/flunders"), 1).await, [json!({ "type": "ADDED" })]);
}

#[tokio::test]
async fn aggregation_holds_no_seat_while_the_server_hangs() {
    let fixture = Fixture::available().await;
    let free_seats = || {
        let flows = Flows::default();
        let take = |user: u32| {
            fixture.api.service.seats.take(Flow::of_user(&user.to_string()), None, &flows).now_or_never().flatten()
        };
        let seats: Vec<_> = (0..).map_while(take).collect();
        seats.len()
    };
    let before = free_seats();
    let is_hanging = async || (fixture.server.state.lock().hanging > 0).then_some(());
    let mut request = Box::pin(fixture.request(Identity::admin(), "GET", "/flunders/hang", &[]));
    tokio::select! {
        () = eventually("the request", is_hanging) => {}
        response = &mut request => panic!("{response:?}"),
    }
    assert!(before > 0);
    assert_eq!(free_seats(), before);
}

#[tokio::test]
async fn aggregation_is_isolated_from_the_dashboard() {
    let fixture = Fixture::available().await;
    let cookies = [("cookie", "a=b; __Host-shoal-session=secret")];
    let response = fixture.request(Identity::admin(), "GET", "/flunders", &cookies).await;
    assert_eq!(response.body["headers"]["cookie"], json!(["a=b"]));
    assert!(response.headers["content-security-policy"].to_str().unwrap().starts_with("sandbox "));

    fixture.api.service.set_dashboard_enabled(false);
    let response = fixture.request(Identity::admin(), "GET", "/flunders", &cookies).await;
    assert_eq!(response.body["headers"]["cookie"], json!(["a=b"]));
    assert!(!response.headers.contains_key("content-security-policy"));
}

#[tokio::test]
async fn aggregation_tunnels_an_upgraded_connection() {
    let fixture = Fixture::available().await;
    let (mut client, socket) = tokio::io::duplex(4096);
    let service = Arc::clone(&fixture.api.service);
    let handler = hyper::service::service_fn(move |request: Request<hyper::body::Incoming>| {
        let service = Arc::clone(&service);
        let request = request.map(|_| body::empty());
        async move { Ok::<_, std::io::Error>(service.call(request, &Peer::local(Identity::admin())).await) }
    });
    let connection = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(socket), handler);
    let exchange = async {
        let request = format!(
            "GET {BASE}/flunders/a/console HTTP/1.1\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
             sec-websocket-protocol: base64url.bearer.authorization.k8s.io.YQ, plain\r\n\r\n"
        );
        client.write_all(request.as_bytes()).await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(char::from(client.read_u8().await.unwrap()));
        }
        assert!(head.starts_with("HTTP/1.1 101") && head.contains("sec-websocket-protocol: plain\r\n"), "{head}");
        client.write_u32(42).await.unwrap();
        assert_eq!(client.read_u32().await.unwrap(), 42);
    };
    tokio::join!(connection.with_upgrades(), exchange).0.unwrap();
}

#[tokio::test]
async fn aggregation_reports_why_a_service_is_unavailable() {
    let mut fixture = Fixture::registered().await;
    fixture.start_tasks();
    assert_eq!(fixture.wait_for("ServiceNotFound").await, r#"service/wardle in "default" is not present"#);
    assert_eq!(fixture.request(Identity::admin(), "GET", "/flunders", &[]).await.code, 503);
    assert_eq!(fixture.discovered().await["versions"], json!([{ "version": "v1", "freshness": "Stale" }]));
    fixture.put_service(80).await;
    fixture.wait_for("ServicePortError").await;
    fixture.put_service(443).await;
    fixture.wait_for("EndpointsNotFound").await;
    fixture.put_slice(false).await;
    fixture.wait_for("MissingEndpoints").await;
    let metrics = fixture.api.send("GET", "/metrics", Value::Null).await.text;
    for line in [
        r#"aggregator_unavailable_apiservice{name="v1.wardle.example.com"} 1"#,
        r#"aggregator_unavailable_apiservice_total{name="v1.wardle.example.com",reason="ServicePortError"} 1"#,
    ] {
        assert!(metrics.contains(line), "{line}");
    }
}

#[tokio::test]
async fn aggregation_verifies_the_server_unless_told_not_to() {
    let fixture = Fixture::available().await;
    let other_ca = reconcile_authorities(&fixture.api.service.registry, "first").await.unwrap().unwrap();
    let other_ca = base64::engine::general_purpose::STANDARD.encode(other_ca);
    fixture.api.patch(WARDLE, "merge-patch", json!({ "spec": { "caBundle": other_ca } })).await;
    let message = fixture.wait_for("FailedDiscoveryCheck").await;
    assert!(message.contains("invalid peer certificate"), "{message}");
    let unavailable = || {
        fixture.api.objects.relist(fixture.api.service.registry.store()).unwrap();
        shoal_plan::aggregation::unavailable_apis(&fixture.api.objects.snapshot())
    };
    assert_eq!(unavailable(), [("v1.wardle.example.com".to_owned(), message)].into());
    let insecure = json!({ "spec": { "caBundle": null, "insecureSkipTLSVerify": true } });
    fixture.api.patch(WARDLE, "merge-patch", insecure).await;
    assert_eq!(fixture.wait_for("Passed").await, "all checks passed");
    assert!(unavailable().is_empty());
}

#[tokio::test]
async fn aggregation_preserves_conditions_of_other_writers() {
    let fixture = Fixture::available().await;
    let mut object = fixture.api.get(WARDLE).await;
    object["status"]["conditions"].as_array_mut().unwrap().push(json!({ "type": "Other", "status": "True" }));
    fixture.api.ok("PUT", &format!("{WARDLE}/status"), object).await;
    fixture.put_slice(false).await;
    fixture.wait_for("MissingEndpoints").await;
    assert_eq!(fixture.api.get(WARDLE).await["status"]["conditions"][1]["type"], "Other");
}

#[tokio::test]
async fn aggregation_merges_discovery_by_priority() {
    let fixture = Fixture::available().await;
    let api = &fixture.api;
    let kind = json!({ "group": "wardle.example.com", "version": "v1", "kind": "Flunder" });
    let flunders = json!({
        "resource": "flunders", "singularResource": "flunder", "scope": "Namespaced", "responseKind": kind,
        "verbs": ["delete", "deletecollection", "list"], "shortNames": ["fl"],
        "subresources": [{ "subresource": "status", "responseKind": kind, "verbs": ["get"] }],
    });
    let expected = json!([{ "version": "v1", "resources": [flunders], "freshness": "Current" }]);
    assert_eq!(fixture.discovered().await["versions"], expected);
    assert_eq!(api.get(BASE).await["kind"], "APIResourceList");
    let before = api.with("GET", "/apis", &[], "").await;
    let last: Vec<_> = before.body["groups"].as_array().unwrap().iter().rev().take(3).map(|one| &one["name"]).collect();
    assert_eq!(last, ["metrics.k8s.io", "history.shoal.dev", "wardle.example.com"]);

    let mut second = api_service("wardle.example.com");
    second["metadata"]["name"] = "v1beta1.wardle.example.com".into();
    second["spec"]["version"] = "v1beta1".into();
    second["spec"]["versionPriority"] = 11.into();
    second["spec"]["groupPriorityMinimum"] = 19_000.into();
    api.ok("POST", API_SERVICES, second).await;
    let after = api.with("GET", "/apis", &[("if-none-match", before.headers["etag"].to_str().unwrap())], "").await;
    assert_eq!(after.body["groups"][0]["preferredVersion"]["groupVersion"], "wardle.example.com/v1beta1");
    assert_eq!(api.get("/apis/wardle.example.com").await["versions"], after.body["groups"][0]["versions"]);

    api.ok("DELETE", API_SERVICES, Value::Null).await;
    assert_eq!(fixture.discovered().await, Value::Null);
    assert_eq!(api.send("GET", BASE, Value::Null).await.code, 404);
}

#[tokio::test]
async fn aggregation_lists_malformed_discovery_as_stale() {
    let mut fixture = Fixture::registered().await;
    fixture.server.state.lock().discovery = Some(r#"{"resources": [{"name": "flunders", "verbs": 1}]}"#);
    fixture.put_service(443).await;
    fixture.put_slice(true).await;
    fixture.start_tasks();
    fixture.wait_for("Passed").await;
    assert_eq!(fixture.discovered().await["versions"][0]["freshness"], "Stale");
    fixture.delete_shop().await;
    assert_eq!(fixture.sweep_of_shop().await.undiscovered, ["wardle.example.com/v1"]);
}

#[tokio::test]
async fn aggregation_outage_of_a_metrics_api_delays_no_namespace() {
    let mut fixture = Fixture::registered().await;
    fixture.api.ok("POST", API_SERVICES, api_service("external.metrics.k8s.io")).await;
    fixture.start_tasks();
    fixture.delete_shop().await;
    let sweep = fixture.sweep_of_shop().await;
    assert!(sweep.apis.contains("v1.external.metrics.k8s.io"));
    assert_eq!(sweep.undiscovered, ["wardle.example.com/v1"]);
}

#[tokio::test]
async fn aggregation_merges_openapi() {
    let fixture = Fixture::available().await;
    let api = &fixture.api;
    let is_downloaded =
        || api.service.aggregator.documents().unwrap().find("wardle.example.com", "v1").unwrap().openapi_v2.is_some();
    eventually("OpenAPI", async || is_downloaded().then_some(())).await;
    let v2 = api.get("/openapi/v2").await;
    assert_eq!(v2["paths"][format!("{BASE}/flunders")]["parameters"][0]["name"], "limit");
    assert_eq!(v2["definitions"]["Flunder"]["type"], "object");
    assert_eq!(v2["definitions"]["io.k8s.api.core.v1.Pod"]["type"], "object");
    assert_eq!((&v2["paths"]["/apis/other/v1/things"], &v2["definitions"]["Thing"]), (&Value::Null, &Value::Null));
    let index = api.get("/openapi/v3").await;
    let url = index["paths"]["apis/wardle.example.com/v1"]["serverRelativeURL"].as_str().unwrap();
    assert_eq!(api.get(url).await, json!({ "openapi": "3.0.0" }));
    assert_eq!(api.send("GET", &format!("{url}x"), Value::Null).await.headers["location"], url);
}

#[tokio::test]
async fn aggregation_deletes_the_objects_of_a_terminating_namespace() {
    let fixture = Fixture::available().await;
    fixture.server.state.lock().flunders = vec![json!({ "name": "a" }), json!({ "name": "b", "finalizers": ["x/y"] })];
    let expected = NamespaceSweep {
        apis: ["v1.wardle.example.com".to_owned()].into(),
        remaining: [("flunders.wardle.example.com".to_owned(), 1)].into(),
        finalizers: [("x/y".to_owned(), 1)].into(),
        ..NamespaceSweep::default()
    };
    fixture.delete_shop().await;
    assert_eq!(*fixture.sweep_of_shop().await, expected);
    assert_eq!(fixture.server.state.lock().flunders.len(), 1);
}

#[tokio::test]
async fn aggregation_deletes_nothing_in_a_namespace_that_is_restored() {
    for (has_finished, cause) in [(false, "a restore is in progress"), (true, "the namespace is no longer terminating")]
    {
        let mut fixture = Fixture::registered().await;
        fixture.put_service(443).await;
        fixture.put_slice(true).await;
        fixture.server.state.lock().flunders = vec![json!({ "name": "a" })];
        let active = fixture.delete_shop().await;
        // The cache does not see these writes.
        if has_finished {
            put(&fixture.api, id::NAMESPACES, "", active).await;
        } else {
            put(&fixture.api, id::CONFIG_MAPS, MARK_NAMESPACE, json!({ "metadata": { "name": MARK_NAME } })).await;
        }
        fixture.start_tasks();
        assert_eq!(fixture.sweep_of_shop().await.failures, [format!("flunders.wardle.example.com: {cause}")]);
        assert_eq!(fixture.server.state.lock().flunders.len(), 1);
    }
}

#[tokio::test]
async fn aggregation_cannot_take_over_a_built_in_group() {
    let api = TestApi::start().await;
    for group in Catalog::built_in().groups() {
        let response = api.send("POST", API_SERVICES, api_service(group)).await;
        assert!(response.text.contains("a built-in API group cannot be delegated"), "{group}: {response:?}");
    }
    put(&api, id::API_SERVICES, "", api_service("apps")).await;
    assert_eq!(api.get("/apis/apps/v1/deployments").await["kind"], "DeploymentList");
    assert!(!api.with("GET", "/apis", &AGGREGATED, "").await.text.contains("Stale"));
}

#[tokio::test]
async fn aggregation_creates_a_local_api_service_as_available() {
    let api = TestApi::start().await;
    let mut local = api_service("apps");
    local["spec"]["service"] = Value::Null;
    assert_eq!(api.ok("POST", API_SERVICES, local).await["status"]["conditions"][0]["reason"], "Local");
}

#[tokio::test]
async fn aggregation_serves_the_requests_of_autoscalers() {
    let fixture = Fixture::available().await;
    let find = |group| ExtensionApi::find(&fixture.api.service.aggregator, group, &["v2", "v1"]).unwrap();
    assert!(find("other.example.com").is_none());
    let api = find("wardle.example.com").unwrap();
    assert_eq!(api.resource_of("Flunder").as_deref(), Some("flunders"));
    let echo = api.send("flunders/a/scale", Some(&json!({ "spec": 1 }))).await.unwrap();
    assert_eq!(echo["request"], format!(r#"PUT {BASE}/flunders/a/scale {{"spec":1}}"#));
    assert_eq!(echo["headers"]["x-remote-user"][0], "system:serviceaccount:kube-system:horizontal-pod-autoscaler");
    assert!(api.send("flunders/moved", None).await.unwrap_err().message.contains("302"));
}

#[tokio::test]
async fn aggregation_rotates_the_front_proxy_ca_with_an_overlap() {
    let api = TestApi::start().await;
    let registry = &api.service.registry;
    let identity = FrontProxyIdentity::default();
    assert!(identity.credential(registry).is_err());
    let overlap = CA_OVERLAP.as_secs();
    let mut issuers = Vec::new();
    for (seconds, cluster_ca, published, writes) in [
        (0, "first", 1, 1),
        (5 * overlap, "first", 1, 0),
        (5 * overlap, "second", 2, 1),
        (6 * overlap, "second", 2, 0),
        (7 * overlap, "second", 1, 1),
    ] {
        api.set_time(seconds);
        let before = registry.store().stats().revision;
        let bundle = reconcile_authorities(registry, cluster_ca).await.unwrap().unwrap();
        assert_eq!((bundle.matches("BEGIN").count(), registry.store().stats().revision - before), (published, writes));
        let credential = identity.credential(registry).unwrap();
        let (_, pem) = x509_parser::pem::parse_x509_pem(credential.certificate_pem.as_bytes()).unwrap();
        issuers.push(pem.parse_x509().unwrap().issuer().to_string());
    }
    let by_first: Vec<_> = issuers.iter().map(|issuer| *issuer == issuers[0]).collect();
    assert_eq!(by_first, [true, true, true, false, false]);
}
