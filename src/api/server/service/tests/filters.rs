//! The filters as a whole: what the outermost one sees, and how limits and authorization treat each kind of client.

use futures::FutureExt as _;
use parking_lot::Mutex;

use super::*;
use crate::request::peer::ConnectionOrigin;
use shoal_registry::authz::Decision;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const SELF_REVIEWS: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
const ACCESS_REVIEWS: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";

/// Records `SENDER>USER VERB RESOURCE DECISION CODE` for each request.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<Vec<String>>>);

#[async_trait]
impl Filter for Recorder {
    async fn enter(&self, _context: &mut RequestContext<'_>) -> Result<(), Status> {
        Ok(())
    }

    fn leave(&self, context: &RequestContext<'_>, _response: Option<&mut Response<Body>>) {
        let sender = context.sender.as_ref().map_or("-", |sender| &sender.user);
        let user = context.user().map_or("-", |user| &user.user);
        let resource = context.info.resource.as_ref().map_or(&context.info.path, |resource| &resource.plural);
        let decision = match &context.decision {
            None => "-".to_owned(),
            Some(Decision::Allow(grant)) => format!("allow({grant})"),
            Some(_) => "forbid".to_owned(),
        };
        let code = context.outcome.as_ref().map_or("cancelled", |outcome| outcome.code.as_str());
        self.0.lock().push(format!("{sender}>{user} {} {resource} {decision} {code}", context.info.verb));
    }
}

/// Starts an API with `in_flight` seats and a recorder as its outermost filter.
async fn start(in_flight: usize) -> (TestApi, Recorder) {
    let mut api = TestApi::start().await;
    let recorder = Recorder::default();
    let service = Arc::get_mut(&mut api.service).unwrap();
    service.seats = ConcurrencyLimit::new(in_flight);
    let webhook = WebhookTokens(Arc::clone(&service.auth_webhooks));
    let authenticators = authn::standard(Arc::clone(&service.tokens), Arc::clone(&service.oidc), webhook);
    service.filters =
        service.standard_filters(authenticators, &RequestLimits { in_flight, ..RequestLimits::default() });
    service.filters.insert(0, Box::new(recorder.clone()));
    (api, recorder)
}

fn jane() -> Peer {
    Peer::local(Identity::new("jane", &[]))
}

fn from_address(address: &str) -> Peer {
    Peer { client: Some(ConnectionOrigin { address: address.parse().unwrap(), via: None }), ..Peer::default() }
}

async fn get(api: &TestApi, peer: &Peer, path: &str, headers: &[(&str, &str)]) -> u16 {
    let request = headers.iter().fold(Request::get(path), |request, (name, value)| request.header(*name, *value));
    api.service.call(request.body(body::empty()).unwrap(), peer).await.status().as_u16()
}

/// Starts reviews whose bodies never arrive, and returns those that were not rejected.
fn stall<'a>(api: &'a TestApi, peer: &'a Peer, token: &str, count: usize) -> Vec<BoxFuture<'a, Response<Body>>> {
    let stalled = (0..count).filter_map(|_| {
        let request = Request::post(SELF_REVIEWS).header("authorization", format!("Bearer {token}"));
        let request = request.body(body::stream(futures::stream::pending())).unwrap();
        let mut call = api.service.call(request, peer).boxed();
        (&mut call).now_or_never().is_none().then_some(call)
    });
    stalled.collect()
}

async fn token(api: &TestApi, namespace: &str, name: &str) -> String {
    api.send("POST", "/api/v1/namespaces", json!({ "metadata": { "name": namespace } })).await;
    let accounts = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
    api.ok("POST", &accounts, json!({ "metadata": { "name": name } })).await;
    let issued = api.ok("POST", &format!("{accounts}/{name}/token"), json!({ "spec": {} })).await;
    issued["status"]["token"].as_str().unwrap().to_owned()
}

/// Creates the ClusterRole `name`, and a binding of the same name in `namespace` or, if that is empty, in the cluster.
async fn grant(api: &TestApi, name: &str, namespace: &str, subjects: Value, rules: Value) {
    api.ok("POST", &format!("{RBAC}/clusterroles"), json!({ "metadata": { "name": name }, "rules": rules })).await;
    let path = match namespace {
        "" => format!("{RBAC}/clusterrolebindings"),
        _ => format!("{RBAC}/namespaces/{namespace}/rolebindings"),
    };
    let role = json!({ "kind": "ClusterRole", "name": name });
    api.ok("POST", &path, json!({ "metadata": { "name": name }, "subjects": subjects, "roleRef": role })).await;
    api.look();
}

async fn let_jane(api: &TestApi, verbs: &[&str], group: &str, resource: &str) {
    let rules = json!([{ "verbs": verbs, "apiGroups": [group], "resources": [resource] }]);
    grant(api, "reader", "default", json!([{ "kind": "User", "name": "jane" }]), rules).await;
}

async fn is_allowed(api: &TestApi, spec: Value) -> bool {
    api.ok("POST", ACCESS_REVIEWS, json!({ "spec": spec })).await["status"]["allowed"] == true
}

#[tokio::test]
async fn the_outermost_filter_sees_every_request_to_its_end() {
    let (api, recorder) = start(1).await;
    let_jane(&api, &["list"], "", "configmaps").await;
    recorder.0.lock().clear();
    let (admin, jane, as_jane) = (Peer::local(Identity::admin()), jane(), [("impersonate-user", "jane")]);
    get(&api, &admin, MAPS, &as_jane).await;
    get(&api, &admin, "/api/v1/secrets", &as_jane).await;
    get(&api, &jane, MAPS, &[("impersonate-user", "bob")]).await;
    get(&api, &Peer::default(), MAPS, &[("authorization", "Bearer wrong")]).await;
    get(&api, &Peer::default(), MAPS, &[]).await;
    get(&api, &admin, &format!("{MAPS}/missing"), &[]).await;
    let stalled = stall(&api, &jane, "", 1);
    get(&api, &admin, MAPS, &as_jane).await;
    drop(stalled);
    let expected = [
        r#"kubernetes-admin>jane list configmaps allow(RBAC: allowed by RoleBinding "reader/default" of ClusterRole "reader" to User "jane") 200"#,
        "kubernetes-admin>jane list secrets forbid 403",
        "jane>jane list configmaps - 403",
        "->- list configmaps - 401",
        "system:anonymous>system:anonymous list configmaps forbid 401",
        "kubernetes-admin>kubernetes-admin get configmaps allow() 404",
        "kubernetes-admin>jane list configmaps - 429",
        r#"jane>jane create selfsubjectreviews allow(RBAC: allowed by the default ClusterRole "system:basic-user") cancelled"#,
    ];
    assert_eq!(*recorder.0.lock(), expected);
}

#[tokio::test]
async fn a_resource_that_is_not_served_is_authorized_by_its_path() {
    let api = TestApi::start().await;
    let_jane(&api, &["list"], "example.com", "things").await;
    for (path, code) in [
        ("/apis/example.com/v1/namespaces/default/things", 404),
        ("/apis/example.com/v1/namespaces/default/things/one", 403),
        ("/apis/example.com/v1/namespaces/other/things", 403),
        ("/apis/apps/v9/deployments", 403),
        ("/api/v1/namespaces//pods", 403),
        ("/apis/../metrics", 404),
    ] {
        assert_eq!(get(&api, &jane(), path, &[]).await, code, "{path}");
    }
}

#[tokio::test]
async fn the_watch_prefix_serves_only_reads() {
    let api = TestApi::start().await;
    let path = "/api/v1/watch/namespaces/default/configmaps";
    for method in ["POST", "PUT", "PATCH", "DELETE"] {
        assert_eq!(api.send(method, path, config_map("a", "1")).await.code, 405, "{method}");
    }
}

#[tokio::test]
async fn metric_labels_come_from_the_catalog() {
    let api = TestApi::start().await;
    for path in ["/apis/chosen/v1/chosen", "/api/v1/chosen", "/api/v1/nodes/n/chosen", "/chosen", "/api/v1/secrets"] {
        get(&api, &jane(), path, &[]).await;
        api.send("CHOSEN", path, Value::Null).await;
    }
    let metrics = api.send("GET", "/metrics", Value::Null).await.text;
    assert!(!metrics.to_lowercase().contains("chosen"), "{metrics}");
    let labels = r#"verb="LIST",group="",version="v1",resource="secrets",subresource="",scope="cluster""#;
    assert!(metrics.contains(&format!(r#"{{{labels},component="apiserver",code="403"}} 1"#)), "{metrics}");
}

#[tokio::test]
async fn a_role_binding_grants_its_namespace_by_path_but_not_by_selector() {
    let api = TestApi::start().await;
    let_jane(&api, &["get", "list", "watch"], "", "namespaces").await;
    assert_eq!(get(&api, &jane(), "/api/v1/namespaces/default", &[]).await, 200);
    for query in ["", "&watch=true"] {
        let path = format!("/api/v1/namespaces?fieldSelector=metadata.name%3Ddefault{query}");
        assert_eq!(get(&api, &jane(), &path, &[]).await, 403);
    }
}

#[tokio::test]
async fn the_accounts_of_one_namespace_cannot_keep_other_clients_out() {
    let (api, _) = start(8).await;
    api.ok("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "kube-system" } })).await;
    let victim = format!("Bearer {}", token(&api, "victim", "operator").await);
    let peer = from_address("192.0.2.1:1");
    let (mut stalled, mut last) = (Vec::new(), String::new());
    for account in 0..12 {
        last = token(&api, "noisy", &format!("bot-{account}")).await;
        stalled.extend(stall(&api, &peer, &last, 40));
    }
    assert_eq!(stalled.len(), 4, "half of the seats");
    let noisy = format!("Bearer {last}");
    assert_eq!(get(&api, &peer, "/apis", &[("authorization", &noisy)]).await, 429);
    assert_eq!(get(&api, &peer, "/apis", &[("authorization", &victim)]).await, 200);
    assert_eq!(get(&api, &peer, "/version", &[]).await, 200);
    assert_eq!(get(&api, &peer, "/livez", &[("authorization", &noisy)]).await, 200);
    drop(stalled);
    assert_eq!(get(&api, &peer, "/apis", &[("authorization", &noisy)]).await, 200);
}

#[tokio::test]
async fn a_request_counts_against_its_address_until_its_user_is_known() {
    let mut api = TestApi::start().await;
    api.ok("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "kube-system" } })).await;
    let token = token(&api, "a", "bot").await;
    let shares = Shares::new(4);
    Arc::get_mut(&mut api.service).unwrap().filters[1] = Box::new(AddressLimit(Arc::clone(&shares)));
    let busy = from_address("192.0.2.1:1");
    let stalled = stall(&api, &busy, &token, 8);
    assert_eq!(stalled.len(), 8);

    let _held = shares.take(Some("192.0.2.1".parse().unwrap()), 2).unwrap();
    assert_eq!(get(&api, &busy, "/version", &[]).await, 429);
    assert_eq!(get(&api, &busy, "/livez", &[]).await, 200);
    assert_eq!(get(&api, &from_address("192.0.2.2:1"), "/version", &[]).await, 200);
}

#[tokio::test]
async fn the_streams_of_one_namespace_leave_capacity_for_others() {
    let mut api = TestApi::start().await;
    Arc::get_mut(&mut api.service).unwrap().resources.streams.shares = UserShares::new(16);
    let rules = json!([{ "verbs": ["watch"], "apiGroups": [""], "resources": ["configmaps"] }]);
    grant(&api, "watcher", "", json!([{ "kind": "Group", "name": "system:serviceaccounts" }]), rules).await;
    let watch = async |namespace: &str, name: usize| {
        let request = Request::get(format!("{MAPS}?watch=true")).body(body::empty()).unwrap();
        api.raw(request, Some(Identity::account(namespace, &name.to_string()))).await
    };
    let mut open = Vec::new();
    for name in 0..20 {
        open.push(watch("noisy", name).await);
    }
    assert_eq!(open.iter().filter(|response| response.status() == 200).count(), 8);
    assert_eq!(watch("other", 0).await.status(), 200);
}

#[tokio::test]
async fn reviews_and_impersonation_use_the_groups_that_they_name() {
    let api = TestApi::start().await;
    let rules = json!([{ "verbs": ["list"], "apiGroups": [""], "resources": ["configmaps"] }]);
    grant(&api, "all", "", json!([{ "kind": "Group", "name": "system:authenticated" }]), rules).await;
    let admin = Peer::local(Identity::admin());
    for (group, reviewed, code) in
        [("system:authenticated", true, 200), ("system:unauthenticated", false, 403), ("staff", false, 200)]
    {
        let list = json!({ "verb": "list", "resource": "configmaps" });
        let spec = json!({ "user": "guest", "groups": [group], "resourceAttributes": list });
        assert_eq!(is_allowed(&api, spec).await, reviewed, "{group}");
        let headers = [("impersonate-user", "guest"), ("impersonate-group", group)];
        assert_eq!(get(&api, &admin, MAPS, &headers).await, code, "{group}");
    }
    assert_eq!(get(&api, &admin, "/version", &[("impersonate-user", "system:anonymous")]).await, 200);
}

#[tokio::test]
async fn discovery_and_health_paths_are_open_only_for_reading() {
    let api = TestApi::start().await;
    for (verb, path, allowed) in [
        ("get", "/api/v2/silences", true),
        ("delete", "/api/v2/silence/1", false),
        ("create", "/api/v1/write", false),
        ("get", "/readyz/tasks", true),
        ("post", "/healthz", false),
        ("get", "/healthz/a/b", false),
        ("get", "/version/other", false),
        ("get", "/.well-known/other", false),
    ] {
        let attributes = json!({ "verb": verb, "path": path });
        let spec = json!({ "user": "x", "groups": ["system:authenticated"], "nonResourceAttributes": attributes });
        assert_eq!(is_allowed(&api, spec).await, allowed, "{verb} {path}");
    }
}

#[tokio::test]
async fn discovery_works_before_the_default_roles_exist_and_follows_them_afterwards() {
    let api = TestApi::start().await;
    let (anonymous, jane) = (Peer::default(), jane());
    let codes = async || {
        api.look();
        let version = get(&api, &anonymous, "/version", &[]).await;
        [version, get(&api, &jane, "/apis", &[]).await, get(&api, &anonymous, "/healthz", &[]).await]
    };
    assert_eq!(codes().await, [200, 200, 200]);
    assert_eq!(get(&api, &anonymous, "/apis", &[]).await, 401);

    // The controller creates roles and bindings one by one, in any order.
    let name = "system:public-info-viewer";
    let rules = json!([{ "verbs": ["get"], "nonResourceURLs": ["/version"] }]);
    api.ok("POST", &format!("{RBAC}/clusterroles"), json!({ "metadata": { "name": name }, "rules": rules })).await;
    let binding = json!({
        "metadata": { "name": "system:discovery" }, "roleRef": { "kind": "ClusterRole", "name": "system:discovery" },
        "subjects": [{ "kind": "Group", "name": "system:authenticated" }],
    });
    api.ok("POST", &format!("{RBAC}/clusterrolebindings"), binding).await;
    assert_eq!(codes().await, [200, 200, 200]);

    api.patch(&format!("{RBAC}/clusterroles/{name}"), "merge-patch", json!({ "rules": [] })).await;
    api.patch(&format!("{RBAC}/clusterrolebindings/system:discovery"), "merge-patch", json!({ "subjects": [] })).await;
    assert_eq!(codes().await, [403, 403, 200]);
}

#[tokio::test]
async fn failed_authentication_goes_to_the_rate_limited_log() {
    let api = TestApi::start().await;
    let peer = from_address("192.0.2.1:1");
    assert_eq!(get(&api, &peer, MAPS, &[("authorization", "Bearer wrong")]).await, 401);
    let now = api.service.registry.world().clock.now();
    let would_log = |address: &str| api.service.refusals.is_news(address.parse().ok(), "Unauthorized", now);
    assert!(!would_log("192.0.2.1") && would_log("192.0.2.2"));
    assert_eq!(truncated(&"é".repeat(LOGGED_PATH_MAX), LOGGED_PATH_MAX + 1).len(), LOGGED_PATH_MAX);
}

#[tokio::test]
async fn a_new_cluster_is_ready_once_its_system_namespaces_exist() {
    let api = TestApi::start().await;
    let waiting = api.send("GET", "/readyz", Value::Null).await;
    assert!(waiting.code == 500 && waiting.text.contains("[-]namespaces failed"), "{waiting:?}");
    assert_eq!(api.send("GET", "/livez", Value::Null).await.code, 200);
    api.create_system_namespaces().await;
    assert_eq!(api.send("GET", "/readyz", Value::Null).await.code, 200);
}

/// An HTTP/2 client treats a body after HEAD as a protocol error, and never sees the status code.
#[tokio::test]
async fn errors_of_head_requests_have_no_body() {
    let api = TestApi::start().await;
    let missing = format!("{MAPS}/missing");
    for (headers, code) in [(&[("impersonate-user", "jane")][..], 403), (&[][..], 404)] {
        let response = api.with("HEAD", &missing, headers, Bytes::new()).await;
        assert_eq!((response.code, &*response.text), (code, ""));
    }
}
