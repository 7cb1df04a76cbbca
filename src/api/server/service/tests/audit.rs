//! The events that requests leave in the audit log.

mod sinks;

use super::*;
use crate::request::peer::ConnectionOrigin;
use shoal_kube::resource::id;
use shoal_plan::Command;
use shoal_policy::audit::{DEFAULT_POLICY, read_policy};
use shoal_registry::Caller;
use shoal_registry::audit::{AuditConfig, BatchLimits, EventBuffer};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const HEAD: &str = "apiVersion: audit.k8s.io/v1\nkind: Policy\n";

impl TestApi {
    /// Records all requests from now on, with their bodies and without the stage `RequestReceived`.
    pub fn enable_audit(&self) {
        self.audit_with(&format!("{HEAD}omitStages: [RequestReceived]\nrules: [{{level: RequestResponse}}]"));
    }

    /// The events since the last call.
    pub async fn audit_events(&self) -> Vec<Value> {
        // A session that has just ended drops its record in its own task.
        tokio::task::yield_now().await;
        let mut lines = Vec::new();
        self.service.registry.audit().buffers()[0].take(&mut lines);
        String::from_utf8(lines).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn audit_with(&self, policy: &str) {
        let limits = BatchLimits { max_bytes: 16 << 20, batch_bytes: 1, max_wait: Duration::ZERO };
        let config = AuditConfig {
            policy: read_policy(policy).unwrap(),
            includes_own_writes: policy != DEFAULT_POLICY,
            buffers: vec![Arc::new(EventBuffer::new("log", limits))],
        };
        self.service.registry.audit().start(config, self.service.registry.world());
    }

    /// Each event as `STAGE USER VERB CODE`.
    async fn audit_summary(&self) -> Vec<String> {
        let summary = |event: &Value| {
            let text = |pointer| shoal_kube::json::text(event, pointer);
            let code = &event["responseStatus"]["code"];
            format!("{} {} {} {code}", text("/stage"), text("/user/username"), text("/verb"))
        };
        self.audit_events().await.iter().map(summary).collect()
    }
}

async fn audited(policy: &str) -> TestApi {
    let api = TestApi::start().await;
    api.audit_with(policy);
    api
}

#[tokio::test]
async fn audit_event_has_the_fields_of_kubernetes() {
    let api = audited(DEFAULT_POLICY).await;
    api.set_time(1);
    let request = Request::post(format!("{MAPS}?fieldManager=m"))
        .header("audit-id", "chosen")
        .header("user-agent", "kubectl/\"1\"")
        .header("x-forwarded-for", "192.0.2.1, junk")
        .header("impersonate-user", "jane")
        .header("impersonate-group", "system:masters")
        .header("impersonate-extra-scope", "a");
    let client = Some(ConnectionOrigin { address: "[::ffff:127.0.0.1]:1".parse().unwrap(), via: None });
    let request = request.body(body::full(config_map("a", "1").to_string())).unwrap();
    api.service.call(request, &Peer { client, ..Peer::local(Identity::admin()) }).await;
    let groups = json!(["system:masters", "system:authenticated"]);
    let expected = json!({
        "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "Metadata", "stage": "ResponseComplete",
        "auditID": "chosen", "requestURI": format!("{MAPS}?fieldManager=m"), "verb": "create",
        "user": { "username": "kubernetes-admin", "groups": groups },
        "impersonatedUser": { "username": "jane", "groups": groups, "extra": { "scope": ["a"] } },
        "sourceIPs": ["192.0.2.1", "127.0.0.1"], "userAgent": "kubectl/\"1\"",
        "objectRef": { "resource": "configmaps", "namespace": "default", "name": "a", "apiVersion": "v1" },
        "responseStatus": { "metadata": {}, "code": 201 },
        "requestReceivedTimestamp": "2027-01-01T00:00:01.000000Z", "stageTimestamp": "2027-01-01T00:00:01.000000Z",
        "annotations": { "authorization.k8s.io/decision": "allow", "authorization.k8s.io/reason": "" },
    });
    assert_eq!(api.audit_events().await, [expected]);
}

#[tokio::test]
async fn audit_records_rejected_and_unauthenticated_requests() {
    let api = audited(DEFAULT_POLICY).await;
    let post = || Request::post(MAPS);
    let response = api.raw(post().body(body::empty()).unwrap(), Some(Identity::new("jane", &[]))).await;
    let events = api.audit_events().await;
    assert_eq!(events[0]["auditID"], response.headers()["audit-id"].to_str().unwrap());
    assert_eq!(events[0]["annotations"]["authorization.k8s.io/decision"], "forbid");
    assert_eq!(events[0]["responseStatus"]["message"], read(response).await.body["message"]);

    api.raw(post().header("authorization", "Bearer wrong").body(body::empty()).unwrap(), None).await;
    api.raw(post().body(body::empty()).unwrap(), None).await;
    api.send("POST", "/shoal/v1/tokens", Value::Null).await;
    api.get(MAPS).await;
    assert_eq!(
        api.audit_summary().await,
        [
            "ResponseStarted  create 401",
            "ResponseComplete system:anonymous create 401",
            "ResponseComplete kubernetes-admin post 503",
        ]
    );
}

#[tokio::test]
async fn audit_budget_for_anonymous_requests_covers_all_that_prove_no_credential() {
    let api = audited(DEFAULT_POLICY).await;
    let log = api.service.registry.audit();
    let is_anonymous = async || {
        assert_eq!(api.audit_events().await.len(), 1);
        !log.buffers()[0].take_anonymous_ranges().is_empty()
    };
    for (token, identity, expected) in
        [(None, None, true), (Some("Bearer wrong"), None, true), (None, Some(Identity::new("jane", &[])), false)]
    {
        let request =
            token.into_iter().fold(Request::post(MAPS), |request, token| request.header("authorization", token));
        api.raw(request.body(body::empty()).unwrap(), identity).await;
        assert_eq!(is_anonymous().await, expected, "{token:?}");
    }
    for (code, expected) in [(403, true), (200, false)] {
        log.begin_operation(&Identity::anonymous(), "post", "/shoal/v1/join", &[]).set_outcome(code, None);
        assert_eq!(is_anonymous().await, expected, "{code}");
    }
}

#[tokio::test]
async fn audit_record_of_a_watch_ends_with_its_body() {
    let api = audited(&format!("{HEAD}rules: [{{level: RequestResponse}}]")).await;
    let watch = api.watch(&format!("{MAPS}?watch=true")).await;
    let begun = ["RequestReceived kubernetes-admin watch null", "ResponseStarted kubernetes-admin watch 200"];
    assert_eq!(api.audit_summary().await, begun);
    drop(watch);
    assert_eq!(api.audit_summary().await, ["ResponseComplete kubernetes-admin watch 200"]);
}

#[tokio::test]
async fn audit_record_of_a_session_ends_with_the_session() {
    let api = audited(DEFAULT_POLICY).await;
    let request = Request::get("/api/v1/namespaces/default/pods/p/exec").body(body::empty()).unwrap();
    let peer = Peer::local(Identity::admin());
    let (context, body) = RequestContext::new(request, &peer, 1, Timestamp(0));
    let mut run = FilterRun::new(&api.service.filters, context);
    run.enter().await.unwrap();
    let (end, ended) = tokio::sync::oneshot::channel::<()>();
    let incoming = run.context.take_incoming(body).unwrap();
    api.service.resources.streams.hold(&incoming).unwrap().run(async move { drop(ended.await) });
    run.finish(&mut Response::builder().status(101).body(body::empty()).unwrap(), None);
    drop((incoming, run));
    assert_eq!(api.audit_summary().await, ["ResponseStarted kubernetes-admin create 101"]);
    drop(end);
    api.service.sessions.close();
    api.service.sessions.wait().await;
    assert_eq!(api.audit_summary().await, ["ResponseComplete kubernetes-admin create 101"]);
}

#[tokio::test]
async fn audit_records_a_cancelled_and_a_panicking_request() {
    use futures::FutureExt as _;

    let api = audited(DEFAULT_POLICY).await;
    let call = |body| api.raw(Request::post(MAPS).body(body).unwrap(), Some(Identity::admin()));
    assert!(call(body::stream(futures::stream::pending())).now_or_never().is_none());
    let panics = futures::stream::poll_fn(|_| panic!("planted"));
    assert!(std::panic::AssertUnwindSafe(call(body::stream(panics))).catch_unwind().await.is_err());
    let expected = ["ResponseComplete kubernetes-admin create 504", "Panic kubernetes-admin create 500"];
    assert_eq!(api.audit_summary().await, expected);
}

#[tokio::test]
async fn audit_level_selects_the_bodies() {
    let rules = "- {level: Request, verbs: [patch]}\n- {level: RequestResponse, verbs: [create]}\n\
        - {level: RequestResponse, omitManagedFields: true}";
    let api = audited(&format!("{HEAD}omitStages: [RequestReceived]\nrules:\n{rules}")).await;
    let created = api.ok("POST", &format!("{MAPS}?fieldManager=m"), config_map("a", "1")).await;
    assert!(created["metadata"]["managedFields"].is_array());
    let patch = json!({ "data": { "k": "2" } });
    api.patch(&format!("{MAPS}/a"), "merge-patch", patch.clone()).await;
    let mut list = api.get(MAPS).await;
    list["items"][0]["metadata"].as_object_mut().unwrap().remove("managedFields");
    let missing = api.send("GET", &format!("{MAPS}/b"), Value::Null).await.body;
    let events = api.audit_events().await;
    let bodies: Vec<_> = events.iter().map(|event| [&event["requestObject"], &event["responseObject"]]).collect();
    let none = &Value::Null;
    assert_eq!(bodies, [[&config_map("a", "1"), &created], [&patch, none], [none, &list], [none, &missing]]);
}

#[tokio::test]
async fn audit_leaves_out_a_large_body() {
    let api = TestApi::start().await;
    for name in ["a", "b", "c"] {
        api.ok("POST", MAPS, json!({ "metadata": { "name": name }, "data": { "k": "x".repeat(750_000) } })).await;
    }
    api.enable_audit();
    drop(api.raw(Request::get(MAPS).body(body::empty()).unwrap(), Some(Identity::admin())).await);
    let events = api.audit_events().await;
    assert!(events[0]["responseObject"].is_null());
    assert_eq!(events[0]["annotations"]["audit.k8s.io/truncated"], "true");
}

#[tokio::test]
async fn audit_never_records_credentials() {
    // It is valid base64, and an invalid label value.
    const MARK: &str = "hunter2/";
    let api = TestApi::start().await;
    api.enable_audit();
    let one = format!("{SECRETS}/s");
    let secret = json!({ "kind": "Secret", "metadata": { "name": "s" }, "data": { "k": MARK } });
    api.ok("POST", SECRETS, secret.clone()).await;
    api.ok("PUT", &one, secret.clone()).await;
    api.patch(&one, "merge-patch", json!({ "data": { "l": MARK } })).await;
    let invalid = api.patch(&one, "merge-patch", json!({ "metadata": { "labels": { "l": MARK } } })).await;
    assert!(invalid.text.contains(MARK), "the client's error quotes the value");
    for path in [&one, SECRETS, "/api/v1/secret%73", &format!("{MAPS}?access_token={MARK}")] {
        api.get(path).await;
    }
    api.send("POST", MAPS, secret).await;
    api.ok("DELETE", SECRETS, Value::Null).await;
    let issued =
        api.ok("POST", "/api/v1/namespaces/default/serviceaccounts/default/token", json!({ "spec": {} })).await;
    let token = issued["status"]["token"].as_str().unwrap();
    api.ok("POST", "/apis/authentication.k8s.io/v1/tokenreviews", json!({ "spec": { "token": token } })).await;
    api.send("POST", "/shoal/v1/restore", json!({ "key": MARK })).await;
    api.send("DELETE", "/shoal/v1/tokens/shoal1.abcdef.hunter2/", Value::Null).await;
    let body = json!({ "metadata": { "name": "own" }, "data": { "k": MARK } });
    let command = Command::Create { resource: id::SECRETS, namespace: "default".into(), body };
    api.service.registry.execute(&Caller::new(Identity::admin(), 0), command).await.unwrap();

    let events = api.audit_events().await;
    assert_eq!(events.len(), 15);
    for event in events.iter().map(Value::to_string) {
        assert!(!event.contains("hunter2") && !event.contains(token), "{event}");
    }
    assert_eq!((&events[0]["level"], &events[0]["objectRef"]["name"]), (&json!("Metadata"), &json!("s")));
    assert_eq!(events[3]["responseStatus"]["reason"], "Invalid");
}

#[tokio::test]
async fn audit_policy_file_can_select_the_writes_of_controllers() {
    let selecting = format!("{HEAD}rules: [{{level: Metadata, userGroups: ['system:controllers']}}]");
    for (policy, count) in [(DEFAULT_POLICY, 0), (selecting.as_str(), 2)] {
        let api = TestApi::start().await;
        let created = api.ok("POST", "/api/v1/namespaces/default/pods", pod("p")).await;
        api.audit_with(policy);
        let key = shoal_model::ObjectKey::new(id::PODS, "default", "p");
        let uid = created["metadata"]["uid"].as_str().unwrap().to_owned();
        let scheduler = Caller::new(Identity::controller("default-scheduler"), 0xabc);
        api.service.registry.execute(&scheduler, Command::Bind { key, uid, node: "n1".into() }).await.unwrap();
        let events = api.audit_events().await;
        assert_eq!(events.len(), count);
        if let Some(event) = events.last() {
            assert_eq!(event["requestURI"], "/api/v1/namespaces/default/pods/p/binding");
            assert_eq!(event["user"]["username"], "system:controller:default-scheduler");
            assert_eq!(event["responseStatus"]["code"], 201);
            assert_eq!(event["annotations"]["audit.shoal.dev/cause"], "0000000000000abc");
        }
    }
}

#[tokio::test]
async fn audit_code_shows_whether_a_command_changed_anything() {
    let api = TestApi::start().await;
    api.enable_audit();
    let key = shoal_model::ObjectKey::new(id::CONFIG_MAPS, "default", "a");
    let regarding = Box::new(shoal_plan::command::Regarding {
        key: key.clone(),
        api_version: "v1".into(),
        kind: "ConfigMap".into(),
        uid: "u".into(),
        field_path: String::new(),
    });
    let event = Command::Event { regarding, warning: false, reason: "Tested".into(), message: "m".into() };
    let create = Command::Create { resource: id::CONFIG_MAPS, namespace: "default".into(), body: config_map("a", "1") };
    let delete = Command::Delete { key, uid: None, revision: None, propagation: None, grace_seconds: None };
    let caller = Caller::new(Identity::admin(), 0);
    for (command, code) in [(&create, 201), (&create, 409), (&event, 201), (&delete, 200), (&delete, 404)] {
        api.service.registry.execute(&caller, command.clone()).await.unwrap();
        assert_eq!(api.audit_events().await[0]["responseStatus"]["code"], code, "{}", command.name());
    }
}

#[tokio::test]
async fn audit_policy_selects_every_spelling_of_a_path() {
    let api = audited(DEFAULT_POLICY).await;
    for path in ["/shoal/v1/backup", "/shoal/v1/backup/", "/shoal/v1/%62ackup", "/%73hoal/%761/backup/"] {
        api.send("GET", path, Value::Null).await;
        let events = api.audit_events().await;
        let uris: Vec<_> =
            events.iter().map(|event| event["requestURI"].as_str().unwrap().trim_end_matches('/')).collect();
        assert_eq!(uris, ["/shoal/v1/backup"], "{path}");
    }
    for path in ["/shoal/v1/backup//", "/shoal//v1/backup", "/shoal/v1%2Fbackup", "/shoal/v1/%2562ackup"] {
        assert_eq!(api.send("GET", path, Value::Null).await.code, 404, "{path}");
    }
}
