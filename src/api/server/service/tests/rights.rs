//! Who may do what by roles, as whom, and by which tokens.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::*;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const PODS: &str = "/api/v1/namespaces/default/pods";
const BOT: &str = "/api/v1/namespaces/default/serviceaccounts/bot";

/// The role `reader` for Jane and for the account `bot`: pods of `default`.
async fn readers() -> TestApi {
    let api = TestApi::start().await;
    api.ok("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "kube-system" } })).await;
    api.ok("POST", "/api/v1/namespaces/default/serviceaccounts", json!({ "metadata": { "name": "bot" } })).await;
    let rules = json!([{ "verbs": ["get", "list", "watch"], "apiGroups": [""], "resources": ["pods"] }]);
    api.ok("POST", &format!("{RBAC}/clusterroles"), json!({ "metadata": { "name": "reader" }, "rules": rules })).await;
    let subjects = json!([{ "kind": "User", "name": "jane" }, { "kind": "ServiceAccount", "name": "bot", "namespace": "default" }]);
    let binding = json!({
        "metadata": { "name": "readers" }, "subjects": subjects,
        "roleRef": { "kind": "ClusterRole", "name": "reader" },
    });
    api.ok("POST", &format!("{RBAC}/namespaces/default/rolebindings"), binding).await;
    api.look();
    api
}

impl TestApi {
    async fn as_user(
        &self,
        identity: Option<Identity>,
        (method, path): (&str, &str),
        headers: &[(&str, &str)],
        sent: &Value,
    ) -> TestResponse {
        let mut request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, "application/json");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let bytes = if sent.is_null() { Bytes::new() } else { sent.to_string().into() };
        read(self.raw(request.body(body::full(bytes)).unwrap(), identity).await).await
    }

    async fn jane(&self, method: &str, path: &str, sent: &Value) -> TestResponse {
        self.as_user(Some(Identity::new("jane", &[])), (method, path), &[], sent).await
    }

    /// A new token of `bot`.
    async fn token(&self, spec: Value) -> String {
        let made = self.ok("POST", &format!("{BOT}/token"), json!({ "spec": spec })).await;
        made["status"]["token"].as_str().unwrap().to_owned()
    }

    /// The code that a request with a token gets.
    async fn by_token(&self, token: &str, path: &str) -> u16 {
        let bearer = format!("Bearer {token}");
        self.as_user(None, ("GET", path), &[("authorization", &bearer)], &Value::Null).await.code
    }
}

#[tokio::test]
async fn pushed_images_need_the_permissions_for_deployments_of_their_namespace() {
    // This API has no node behind it, so an authorized request gets 503.
    for (verbs, write_code) in [(json!(["get", "list"]), 403), (json!(["list", "update"]), 503)] {
        let api = readers().await;
        let rules = json!([{ "verbs": verbs, "apiGroups": ["apps"], "resources": ["deployments"] }]);
        api.patch(&format!("{RBAC}/clusterroles/reader"), "merge-patch", json!({ "rules": rules })).await;
        api.look();
        for (method, path, code) in [
            ("GET", "namespaces/default/images", 503),
            ("POST", "namespaces/default/images", write_code),
            ("DELETE", "namespaces/default/images?name=a", write_code),
            ("PUT", "namespaces/default/images/sharing", write_code),
            ("GET", "namespaces/default/images/blobs/sha256:0", write_code),
            ("GET", "namespaces/kube-system/images", 403),
            ("POST", "namespaces/kube-system/images/check", 403),
            ("GET", "pushed-images", 403),
        ] {
            let path = format!("/shoal/v1/{path}");
            assert_eq!(api.jane(method, &path, &Value::Null).await.code, code, "{method} {path}");
            let node = api.as_user(Some(Identity::node("n1")), (method, &path), &[], &Value::Null).await;
            assert_eq!(node.code, 403, "{method} {path}");
        }
    }
}

#[tokio::test]
async fn a_user_may_do_what_his_roles_say_where_they_are_bound() {
    let api = readers().await;
    assert_eq!(api.jane("GET", PODS, &Value::Null).await.code, 200);
    let refused = api.jane("GET", "/api/v1/pods", &Value::Null).await;
    let why = r#"pods is forbidden: User "jane" cannot list resource "pods" in API group "" at the cluster scope"#;
    assert_eq!((refused.code, refused.body["message"].as_str()), (403, Some(why)));
    assert_eq!(api.jane("POST", PODS, &pod("a")).await.code, 403);
    let asks = |verb: &str| json!({ "spec": { "resourceAttributes": { "verb": verb, "resource": "pods", "namespace": "default" } } });
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let mut answers = Vec::new();
    for verb in ["list", "delete"] {
        answers.push(api.jane("POST", path, &asks(verb)).await.body["status"]["allowed"].clone());
    }
    assert_eq!(answers, [true, false]);
    let mut about = asks("list");
    about["spec"]["user"] = "jane".into();
    let others = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
    let reason = r#"RBAC: allowed by RoleBinding "readers/default" of ClusterRole "reader" to User "jane""#;
    assert_eq!(api.ok("POST", others, about.clone()).await["status"], json!({ "allowed": true, "reason": reason }));
    assert_eq!(api.jane("POST", others, &about).await.code, 403, "what others may is not everybody's to know");
}

#[tokio::test]
async fn who_may_read_everything_gets_no_shell() {
    let api = readers().await;
    let rules = json!([{ "verbs": ["get", "list", "watch"], "apiGroups": ["*"], "resources": ["*"] }]);
    api.ok("POST", &format!("{RBAC}/clusterroles"), json!({ "metadata": { "name": "all" }, "rules": rules })).await;
    let binding = json!({
        "metadata": { "name": "all" }, "subjects": [{ "kind": "User", "name": "jane" }],
        "roleRef": { "kind": "ClusterRole", "name": "all" },
    });
    api.ok("POST", &format!("{RBAC}/clusterrolebindings"), binding).await;
    let mut body = pod("p");
    body["spec"]["nodeName"] = "n1".into();
    api.ok("POST", PODS, body).await;
    api.look();
    let mut codes = Vec::new();
    for path in ["log", "exec?command=sh&stdout=true", "attach?stdout=true", "portforward?ports=80"] {
        codes.push(api.jane("GET", &format!("{PODS}/p/{path}"), &Value::Null).await.code);
    }
    assert_eq!(codes, [200, 403, 403, 403]);
}

#[tokio::test]
async fn nobody_gives_what_he_does_not_have_or_what_is_yet_to_come() {
    let api = readers().await;
    let rules = json!([
        { "verbs": ["create"], "apiGroups": ["rbac.authorization.k8s.io"], "resources": ["rolebindings", "roles"] },
        { "verbs": ["get"], "apiGroups": [""], "resources": ["namespaces"] },
    ]);
    let jane = json!([{ "kind": "User", "name": "jane" }]);
    let binding = |role: &str| {
        let role_ref = json!({ "kind": "ClusterRole", "name": role });
        json!({ "metadata": { "name": role }, "subjects": jane, "roleRef": role_ref })
    };
    api.ok("POST", &format!("{RBAC}/clusterroles"), json!({ "metadata": { "name": "giver" }, "rules": rules })).await;
    let all = json!([{ "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"] }]);
    api.ok("POST", &format!("{RBAC}/clusterroles"), json!({ "metadata": { "name": "all" }, "rules": all })).await;
    let bindings = format!("{RBAC}/namespaces/default/rolebindings");
    api.ok("POST", &bindings, binding("giver")).await;
    api.look();
    for (role, code) in [("reader", 201), ("all", 403), ("later", 404)] {
        assert_eq!(api.jane("POST", &bindings, &binding(role)).await.code, code, "{role}");
    }
    let role = json!({ "metadata": { "name": "all" }, "rules": all });
    assert_eq!(api.jane("POST", &format!("{RBAC}/namespaces/default/roles"), &role).await.code, 403);
    for (namespace, code) in [("default", 200), ("kube-system", 403)] {
        assert_eq!(api.jane("GET", &format!("/api/v1/namespaces/{namespace}"), &Value::Null).await.code, code);
    }
}

#[tokio::test]
async fn a_token_is_good_for_its_account_while_that_and_its_pod_exist() {
    let api = readers().await;
    let token = api.token(json!({})).await;
    assert_eq!((api.by_token(&token, PODS).await, api.by_token(&token, "/api/v1/nodes").await), (200, 403));
    assert_eq!(api.by_token(&format!("{token}x"), PODS).await, 401);
    let elsewhere = api.token(json!({ "audiences": ["vault"] })).await;
    assert_eq!(api.by_token(&elsewhere, PODS).await, 401, "it is for somebody else");
    let review = |token: &str, audience: &str| json!({ "spec": { "token": token, "audiences": [audience] } });
    let reviews = "/apis/authentication.k8s.io/v1/tokenreviews";
    let known = api.ok("POST", reviews, review(&elsewhere, "vault")).await["status"].clone();
    assert_eq!(
        (&known["authenticated"], &known["user"]["username"]),
        (&json!(true), &json!("system:serviceaccount:default:bot"))
    );
    assert_eq!(api.ok("POST", reviews, review(&elsewhere, "other")).await["status"].get("authenticated"), None);
    let mut body = pod("p");
    body["spec"]["serviceAccountName"] = "bot".into();
    let made = api.ok("POST", PODS, body).await;
    let mounted = made["spec"]["containers"][0]["volumeMounts"][0]["mountPath"].as_str();
    assert_eq!(mounted, Some("/var/run/secrets/kubernetes.io/serviceaccount"));
    let bound = json!({ "boundObjectRef": { "kind": "Pod", "name": "p", "uid": made["metadata"]["uid"] } });
    let of_pod = api.token(bound).await;
    assert_eq!(api.by_token(&of_pod, PODS).await, 200);
    api.ok("DELETE", &format!("{PODS}/p"), Value::Null).await;
    assert_eq!((api.by_token(&of_pod, PODS).await, api.by_token(&token, PODS).await), (401, 200));
    api.ok("POST", "/api/v1/nodes", json!({ "metadata": { "name": "n9" } })).await;
    let of_node = api.token(json!({ "boundObjectRef": { "kind": "Node", "name": "n9" } })).await;
    assert_eq!(api.by_token(&of_node, PODS).await, 200);
    api.ok("DELETE", "/api/v1/nodes/n9", Value::Null).await;
    assert_eq!(api.by_token(&of_node, PODS).await, 401);
    api.ok("DELETE", BOT, Value::Null).await;
    assert_eq!(api.by_token(&token, PODS).await, 401);
}

#[tokio::test]
async fn a_token_is_good_from_a_little_before_it_was_made_until_it_expires() {
    let api = readers().await;
    api.set_time(100);
    let token = api.token(json!({ "expirationSeconds": 600 })).await;
    for (seconds, code) in [(89, 401), (90, 200), (699, 200), (700, 401)] {
        api.set_time(seconds);
        assert_eq!(api.by_token(&token, PODS).await, code, "at {seconds} s");
    }
    let brief = json!({ "spec": { "expirationSeconds": 599 } });
    assert_eq!(api.send("POST", &format!("{BOT}/token"), brief).await.code, 422);
}

#[tokio::test]
async fn a_key_signs_for_a_month_and_is_kept_while_its_tokens_may_live() {
    const DAY: u64 = 86_400;
    let api = readers().await;
    let made_on = async |day: u64| {
        api.set_time(day * DAY);
        let token = api.token(json!({ "expirationSeconds": 365 * DAY })).await;
        let keys = api.get("/openid/v1/jwks").await;
        (token, keys["keys"].as_array().unwrap().iter().map(|key| key["kid"].clone()).collect::<Vec<_>>())
    };
    let (first, one) = made_on(0).await;
    assert_eq!((one.len(), &made_on(29).await.1), (1, &one));
    let (second, two) = made_on(30).await;
    assert_eq!(two[1..], one);
    assert_ne!(first.split('.').next(), second.split('.').next(), "its header names another key");
    assert_eq!((api.by_token(&first, PODS).await, api.by_token(&second, PODS).await), (200, 200));
    assert_eq!(made_on(395).await.1[1..], two[..1]);
}

#[tokio::test]
async fn a_review_of_rules_tells_all_that_roles_give_and_a_local_one_is_about_its_namespace() {
    let api = readers().await;
    let rules = json!([
        { "verbs": ["get"], "apiGroups": [""], "resources": ["pods/log"] },
        { "verbs": ["update"], "apiGroups": ["not.served"], "resources": ["things"], "resourceNames": ["one"] },
        { "verbs": ["get"], "nonResourceURLs": ["/metrics"] },
    ]);
    api.ok("POST", &format!("{RBAC}/clusterroles"), json!({ "metadata": { "name": "more" }, "rules": rules })).await;
    let binding = json!({
        "metadata": { "name": "more" }, "subjects": [{ "kind": "User", "name": "jane" }],
        "roleRef": { "kind": "ClusterRole", "name": "more" },
    });
    api.ok("POST", &format!("{RBAC}/clusterrolebindings"), binding).await;
    api.look();
    let reviews = "/apis/authorization.k8s.io/v1";
    let told = async |namespace: &str| {
        let question = json!({ "spec": { "namespace": namespace } });
        api.jane("POST", &format!("{reviews}/selfsubjectrulesreviews"), &question).await.body["status"].take()
    };
    let everywhere =
        json!({ "resourceRules": [rules[0], rules[1]], "nonResourceRules": [rules[2]], "incomplete": false });
    assert_eq!(told("other").await, everywhere);
    assert_eq!(told("default").await["resourceRules"][2]["resources"], json!(["pods"]));

    let local = format!("{reviews}/namespaces/default/localsubjectaccessreviews");
    let about = |namespace: &str| json!({ "spec": { "user": "jane", "resourceAttributes": { "verb": "list", "resource": "pods", "namespace": namespace } } });
    assert_eq!(api.ok("POST", &local, about("default")).await["status"]["allowed"], true);
    assert_eq!(api.send("POST", &local, about("other")).await.code, 422);
}

#[tokio::test]
async fn access_review_accepts_a_subresource_joined_to_its_resource() {
    let api = readers().await;
    let rules = json!([{ "verbs": ["get"], "apiGroups": [""], "resources": ["pods", "services/status"] }]);
    let role = json!({ "metadata": { "name": "reader" }, "rules": rules });
    api.ok("PUT", &format!("{RBAC}/clusterroles/reader"), role).await;
    api.look();
    for (resource, subresource, is_allowed) in [
        ("services", "status", true),
        ("services/status", "", true),
        ("services/status", "proxy", false),
        ("services/proxy", "", false),
        ("pods/log", "", false),
        ("pods/", "", false),
    ] {
        let access = json!({ "verb": "get", "namespace": "default", "resource": resource, "subresource": subresource });
        let review = json!({ "spec": { "resourceAttributes": access } });
        let response = api.jane("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await;
        assert_eq!(response.body["status"]["allowed"], is_allowed, "{resource} {subresource}");
    }
}

#[tokio::test]
async fn issuer_discovery_is_open_to_service_accounts_only() {
    let api = readers().await;
    let bearer = format!("Bearer {}", api.token(json!({})).await);
    for path in ["/.well-known/openid-configuration", "/openid/v1/jwks"] {
        assert_eq!(api.as_user(None, ("GET", path), &[], &Value::Null).await.code, 403);
        assert_eq!(api.jane("GET", path, &Value::Null).await.code, 403);
    }
    let headers = [("host", "a:6443"), ("authorization", &bearer)];
    let read = async |path| api.as_user(None, ("GET", path), &headers, &Value::Null).await.body;
    let about = read("/.well-known/openid-configuration").await;
    assert_eq!(about["jwks_uri"], "https://a:6443/openid/v1/jwks");
    let keys = read("/openid/v1/jwks").await;
    assert_eq!(
        (keys["keys"][0]["alg"].as_str(), keys["keys"][0]["x"].as_str().map(str::len)),
        (Some("ES256"), Some(43))
    );
}

#[tokio::test]
async fn a_secret_that_asks_for_a_token_of_an_account_is_given_one_for_as_long_as_both_exist() {
    let api = readers().await;
    let root = json!({ "metadata": { "name": "kube-root-ca.crt" }, "data": { "ca.crt": "PEM" } });
    api.ok("POST", "/api/v1/namespaces/default/configmaps", root).await;
    let secrets = "/api/v1/namespaces/default/secrets";
    let store = api.service.registry.store();
    let fill = async |name: &str| {
        let key = ObjectKey::new(id::SECRETS, "default", name);
        api.service.tokens.fill(&store.get(&key).unwrap()).await.unwrap();
        store.get(&key)
    };
    for (name, account) in [("good", "bot"), ("bad", "nobody")] {
        let annotations = json!({ "kubernetes.io/service-account.name": account });
        let metadata = json!({ "name": name, "annotations": annotations });
        let secret = json!({ "metadata": metadata, "type": "kubernetes.io/service-account-token" });
        api.ok("POST", secrets, secret).await;
    }
    assert!(fill("bad").await.is_none(), "there is no such account");
    let written = fill("good").await.unwrap().modified;
    assert_eq!(fill("good").await.unwrap().modified, written, "it has all that it needs");
    let secret = api.get(&format!("{secrets}/good")).await;
    let token = STANDARD.decode(secret["data"]["token"].as_str().unwrap()).unwrap();
    let token = String::from_utf8(token).unwrap();
    assert_eq!(
        (&secret["data"]["ca.crt"], secret["data"]["namespace"].as_str()),
        (&json!("UEVN"), Some("ZGVmYXVsdA=="))
    );
    assert_eq!(api.by_token(&token, PODS).await, 200);
    api.ok("DELETE", &format!("{secrets}/good"), Value::Null).await;
    assert_eq!(api.by_token(&token, PODS).await, 401, "it ends with its secret");
}

#[tokio::test]
async fn who_acts_as_somebody_else_has_his_rights_and_must_be_allowed_to() {
    let api = readers().await;
    let admin = || Some(Identity::admin());
    let as_jane = [("impersonate-user", "jane")];
    assert_eq!(api.as_user(admin(), ("GET", PODS), &as_jane, &Value::Null).await.code, 200);
    assert_eq!(api.as_user(admin(), ("GET", "/api/v1/nodes"), &as_jane, &Value::Null).await.code, 403);
    let anybody = Some(Identity::new("bob", &[]));
    assert_eq!(api.as_user(anybody, ("GET", PODS), &as_jane, &Value::Null).await.code, 403);
    let masters = [("impersonate-user", "jane"), ("impersonate-group", "system:masters")];
    assert_eq!(
        api.as_user(Some(Identity::new("jane", &[])), ("GET", "/api/v1/nodes"), &masters, &Value::Null).await.code,
        403
    );
    let review = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let whole = [as_jane[0], ("impersonate-uid", "7"), ("impersonate-extra-example.com%2fteam", "blue")];
    let told = api.as_user(admin(), ("POST", review), &whole, &json!({})).await;
    let expected = json!({
        "username": "jane", "uid": "7", "groups": ["system:authenticated"], "extra": { "example.com/team": ["blue"] },
    });
    assert_eq!(told.body["status"]["userInfo"], expected);
    let rule = |group: &str, resource: &str| json!({ "verbs": ["impersonate"], "apiGroups": [group], "resources": [resource] });
    api.ok(
        "POST",
        &format!("{RBAC}/clusterroles"),
        json!({ "metadata": { "name": "actor" }, "rules": [rule("", "users")] }),
    )
    .await;
    let subjects = json!([{ "kind": "User", "name": "bob" }]);
    let role = json!({ "kind": "ClusterRole", "name": "actor" });
    let binding = json!({ "metadata": { "name": "actor" }, "subjects": subjects, "roleRef": role });
    api.ok("POST", &format!("{RBAC}/clusterrolebindings"), binding).await;
    api.look();
    let bob = || Some(Identity::new("bob", &[]));
    assert_eq!(api.as_user(bob(), ("POST", review), &as_jane, &json!({})).await.code, 201);
    for more in [whole[1], whole[2]] {
        let refused = api.as_user(bob(), ("POST", review), &[as_jane[0], more], &json!({})).await;
        assert_eq!(refused.code, 403, "he may be jane, and nothing more of her: {more:?}");
    }
    for headers in [&[("impersonate-group", "a")][..], &[("impersonate-user", "jane"), ("impersonate-what", "7")]] {
        assert_eq!(api.as_user(admin(), ("GET", PODS), headers, &Value::Null).await.code, 400, "{headers:?}");
    }
}

#[tokio::test]
async fn nobody_gives_others_rights_that_he_does_not_have() {
    let api = readers().await;
    let rules =
        json!([{ "verbs": ["*"], "apiGroups": ["rbac.authorization.k8s.io"], "resources": ["roles", "rolebindings"] }]);
    // Everything but `bind` and `escalate`, which `*` would hold.
    let mut rules = rules;
    rules[0]["verbs"] = json!(["get", "create", "update", "delete"]);
    api.ok("POST", &format!("{RBAC}/clusterroles"), json!({ "metadata": { "name": "chief" }, "rules": rules })).await;
    let binding = |role: &str, user: &str| {
        json!({
            "metadata": { "generateName": "b" }, "subjects": [{ "kind": "User", "name": user }],
            "roleRef": { "kind": "ClusterRole", "name": role },
        })
    };
    let bindings = format!("{RBAC}/namespaces/default/rolebindings");
    api.ok("POST", &bindings, binding("chief", "jane")).await;
    let all = json!([{ "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"] }]);
    api.ok("POST", &format!("{RBAC}/clusterroles"), json!({ "metadata": { "name": "all" }, "rules": all })).await;
    api.look();
    assert_eq!(api.jane("POST", &bindings, &binding("reader", "bob")).await.code, 201);
    assert_eq!(api.jane("POST", &bindings, &binding("all", "jane")).await.code, 403);
    let roles = format!("{RBAC}/namespaces/default/roles");
    let role = |verb: &str| {
        json!({
            "metadata": { "generateName": "r" }, "rules": [{ "verbs": [verb], "apiGroups": [""], "resources": ["pods"] }],
        })
    };
    assert_eq!(api.jane("POST", &roles, &role("list")).await.code, 201);
    let refused = api.jane("POST", &roles, &role("delete")).await;
    assert_eq!(refused.code, 403);
    assert!(refused.body["message"].as_str().unwrap().contains("permissions not currently held"), "{refused:?}");
}

/// Jane may do this to the endpoints `mine`.
async fn with_verbs(verbs: &[&str]) -> TestApi {
    let api = readers().await;
    let rule = json!({ "verbs": verbs, "apiGroups": [""], "resources": ["endpoints"], "resourceNames": ["mine"] });
    api.patch(&format!("{RBAC}/clusterroles/reader"), "merge-patch", json!({ "rules": [rule] })).await;
    api.look();
    api
}

const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints";

#[tokio::test]
async fn an_update_or_an_apply_creates_only_with_the_right_to_create() {
    let object = json!({ "apiVersion": "v1", "kind": "Endpoints", "metadata": { "name": "mine" } });
    for (method, kind) in [("PUT", "application/json"), ("PATCH", "application/apply-patch+yaml")] {
        let headers = [("content-type", kind), ("impersonate-user", "jane")];
        let path = format!("{ENDPOINTS}/mine?fieldManager=jane");
        let api = with_verbs(&["update", "patch"]).await;
        assert_eq!(api.with(method, &path, &headers, object.to_string()).await.code, 403);
        api.ok("POST", ENDPOINTS, object.clone()).await;
        assert_eq!(api.with(method, &path, &headers, object.to_string()).await.code, 200);
        let api = with_verbs(&["update", "patch", "create"]).await;
        assert_eq!(api.with(method, &path, &headers, object.to_string()).await.code, 201);
    }
}

#[tokio::test]
async fn a_role_for_one_name_allows_the_list_that_selects_it() {
    let api = with_verbs(&["list"]).await;
    for (fields, code) in
        [("metadata.name%3Dmine", 200), ("metadata.name!%3Dmine", 403), ("metadata.name%3Db", 403), ("", 403)]
    {
        assert_eq!(api.jane("GET", &format!("{ENDPOINTS}?fieldSelector={fields}"), &Value::Null).await.code, code);
    }
}

#[tokio::test]
async fn a_browser_shows_its_token_as_a_websocket_subprotocol() {
    let api = readers().await;
    let token = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(api.token(json!({})).await);
    for (rest, code) in [(format!("{token}, binary.k8s.io"), 200), (token, 401), ("YQ, binary.k8s.io".into(), 401)] {
        let protocols = format!("base64url.bearer.authorization.k8s.io.{rest}");
        let headers = [("upgrade", "websocket"), ("sec-websocket-protocol", &protocols)];
        assert_eq!(api.as_user(None, ("GET", PODS), &headers, &Value::Null).await.code, code);
    }
}
