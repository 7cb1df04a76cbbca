//! Webhooks that hang, return garbage, overreach or call back into the API.

use tokio::sync::{Barrier, Notify};

use super::*;
use shoal_store::{Expect, Op, Txn};

/// A bad response, and a part of the error that it causes.
fn garbage(case: usize, review: &Value) -> Option<(Reply, &'static str)> {
    let raw = |text: &str| Reply::Raw(200, text.to_owned().into());
    Some(match case {
        0 => (raw("<html>"), "not a JSON object"),
        1 => (raw("{}"), "webhook response was absent"),
        2 => (raw(&format!("{{\"response\":{}{}}}", "[".repeat(50_000), "]".repeat(50_000))), "couldn't decode"),
        3 => (Reply::Raw(500, "oops".into()), r#"an error on the server ("oops") has prevented the request"#),
        4 => (Reply::Raw(404, Bytes::new()), "the server could not find the requested resource"),
        5 => (Reply::Endless, "the response is larger than"),
        6 => (reply(review, json!({ "uid": "other" })), "expected response.uid="),
        7 => (reply(review, json!({ "allowed": "yes" })), "couldn't decode"),
        8 => (reply(review, json!({ "patch": "W10=" })), "response.patch but not response.patchType"),
        9 => (reply(review, patch_fields(&json!({}))), "received undecodable patch"),
        10 => (reply(review, json!({ "patch": "W3t9XQ==", "patchType": "Merge" })), "unsupported patch type"),
        11 => (Reply::Json(json!({ "response": { "uid": review["request"]["uid"] } })), "got /, Kind="),
        _ => return None,
    })
}

#[tokio::test]
async fn webhook_garbage_follows_the_failure_policy() {
    let server = WebhookServer::start(|_, review| {
        let case = review["request"]["object"]["data"]["k"].as_str().unwrap().parse().unwrap();
        garbage(case, review).unwrap().0
    })
    .await;
    let api = TestApi::start().await;
    for policy in ["Fail", "Ignore"] {
        configure(&api, MUTATING, &[webhook(&server, "bad", json!({ "failurePolicy": policy }))]).await;
        for (case, (_, expected)) in (0..).map_while(|case| garbage(case, &Value::Null)).enumerate() {
            let response = api.send("POST", MAPS, config_map(&format!("case-{case}"), &case.to_string())).await;
            let prefix = "Internal error occurred: failed calling webhook \"bad.example.com\": ";
            let is_rejected =
                response.code == 500 && message(&response).starts_with(prefix) && message(&response).contains(expected);
            assert!(if policy == "Fail" { is_rejected } else { response.code == 201 }, "case {case}: {response:?}");
        }
        let [failing] = <[_; 1]>::try_from(api.service.registry.admission_status().failing_webhooks).unwrap();
        assert_eq!((failing.blocking, failing.failed_calls), (policy == "Fail", 12));
    }
}

#[tokio::test]
async fn webhook_patch_that_overreaches_is_rejected_whatever_the_failure_policy() {
    let doubling = (0..64).map(|step| json!({ "op": "copy", "from": "/data", "path": format!("/data/{step}") }));
    let replace = |path: &str, value: Value| json!([{ "op": "replace", "path": path, "value": value }]);
    let cases = [
        (replace("/metadata/name", "other".into()), 422, "metadata.name"),
        (replace("/metadata/uid", "other".into()), 422, "metadata.uid"),
        (replace("/metadata/namespace", "other".into()), 400, "namespace"),
        (replace("/kind", "Secret".into()), 500, "returned an invalid object"),
        (replace("/data", 7.into()), 500, "returned an invalid object"),
        (replace("/missing/field", 7.into()), 500, "doc is missing path"),
        (doubling.collect(), 500, "failed to apply the patch"),
    ];
    let patches: Vec<Value> = cases.iter().map(|case| case.0.clone()).collect();
    let server = WebhookServer::start(move |_, review| {
        let case = review["request"]["object"]["data"]["case"].as_str().map_or(0, |case| case.parse().unwrap());
        reply(review, patch_fields(&patches[case]))
    })
    .await;
    let api = TestApi::start().await;
    let stored =
        api.ok("POST", MAPS, json!({ "metadata": { "name": "a" }, "data": { "k": "x".repeat(20_000) } })).await;
    configure(&api, MUTATING, &[webhook(&server, "greedy", json!({ "failurePolicy": "Ignore" }))]).await;
    let path = format!("{MAPS}/a");
    for (case, (_, code, expected)) in cases.iter().enumerate() {
        let response = api.patch(&path, "merge-patch", json!({ "data": { "case": case.to_string() } })).await;
        assert!(response.code == *code && message(&response).contains(expected), "case {case}: {response:?}");
    }
    let deleted = api.send("DELETE", &path, Value::Null).await;
    assert!(message(&deleted).contains("attempted to modify the object"), "{deleted:?}");
    assert_eq!(api.get(&path).await, stored);
}

#[tokio::test]
async fn webhook_that_hangs_times_out() {
    let server = WebhookServer::start(|_, _| Reply::Hang).await;
    let api = TestApi::start().await;
    configure(&api, VALIDATING, &[webhook(&server, "hang", json!({ "timeoutSeconds": 1 }))]).await;
    let written = api.send("POST", MAPS, config_map("a", "1")).await;
    let url = server.url("/hang?timeout=1s");
    let cause = format!("failed to call webhook: Post {url:?}: context deadline exceeded");
    assert_eq!(
        message(&written),
        format!("Internal error occurred: failed calling webhook \"hang.example.com\": {cause}")
    );
    assert_eq!(written.body["reason"], "InternalError");
}

#[tokio::test]
async fn webhook_that_hangs_holds_no_seat() {
    let called = Arc::new(Notify::new());
    let signal = Arc::clone(&called);
    let server = WebhookServer::start(move |_, _| {
        signal.notify_one();
        Reply::Hang
    })
    .await;
    let mut api = TestApi::start().await;
    let jane = grant(&api, "jane", "configmaps").await;
    // The seat of this filter replaces that of the standard one.
    let one_seat = FairnessFilter { seats: ConcurrencyLimit::new(1), objects: Arc::clone(&api.objects) };
    Arc::get_mut(&mut api.service).unwrap().filters.push(Box::new(one_seat));
    configure(&api, VALIDATING, &[webhook(&server, "hang", json!({ "timeoutSeconds": 30 }))]).await;

    let list = async {
        called.notified().await;
        loop {
            match send_as(&api, &jane, "GET", MAPS, &Value::Null).await.code {
                429 => tokio::time::sleep(Duration::from_millis(20)).await,
                code => return code,
            }
        }
    };
    let created = config_map("a", "1");
    tokio::select! {
        written = send_as(&api, &jane, "POST", MAPS, &created) => panic!("the write kept its seat: {written:?}"),
        code = list => assert_eq!(code, 200),
    }
}

#[tokio::test]
async fn webhooks_validate_concurrently() {
    let barrier = Arc::new(Barrier::new(3));
    let server = WebhookServer::start_async(move |_, review| {
        let barrier = Arc::clone(&barrier);
        Box::pin(async move {
            barrier.wait().await;
            allow(&review)
        })
    })
    .await;
    let api = TestApi::start().await;
    configure(&api, VALIDATING, &["a", "b", "c"].map(|name| webhook(&server, name, json!({})))).await;
    api.ok("POST", MAPS, config_map("a", "1")).await;
}

/// A server whose `handler` can use the API.
async fn calling_back(handler: fn(Arc<TestApi>, Value) -> BoxFuture<'static, Reply>) -> (Arc<TestApi>, WebhookServer) {
    let api = Arc::new(TestApi::start().await);
    let shared = Arc::clone(&api);
    (api, WebhookServer::start_async(move |_, review| handler(Arc::clone(&shared), review)).await)
}

#[tokio::test]
async fn webhook_can_write_the_object_under_admission() {
    shoal_world::test_clock::exclude_stalls();
    let (api, server) = calling_back(|api, review| {
        Box::pin(async move {
            if review["request"]["object"]["data"]["note"].is_null() {
                let noted = api.patch(&format!("{MAPS}/a"), "merge-patch", json!({ "data": { "note": "seen" } })).await;
                assert_eq!(noted.code, 200);
            }
            allow(&review)
        })
    })
    .await;
    api.ok("POST", MAPS, config_map("a", "1")).await;
    // The timeout is shorter than the longest turn in the write queue.
    configure(&api, VALIDATING, &[webhook(&server, "back", json!({ "timeoutSeconds": 4 }))]).await;
    let patched = api.patch(&format!("{MAPS}/a"), "merge-patch", json!({ "data": { "k": "2" } })).await;
    assert_eq!(patched.body["data"], json!({ "k": "2", "note": "seen" }), "{patched:?}");
}

#[tokio::test]
async fn webhook_that_denies_is_called_again_only_if_its_inputs_changed() {
    let (api, server) = calling_back(|api, review| {
        Box::pin(async move {
            if review["request"]["name"] == "relabel" {
                let labels = json!({ "metadata": { "labels": { "exempt": "yes" } } });
                api.patch("/api/v1/namespaces/default", "merge-patch", labels).await;
            } else {
                api.ok("POST", "/api/v1/namespaces/default/secrets", json!({ "metadata": { "generateName": "s" } }))
                    .await;
            }
            reply(&review, json!({ "allowed": false }))
        })
    })
    .await;
    let selector = json!({ "matchExpressions": [{ "key": "exempt", "operator": "DoesNotExist" }] });
    let fields = json!({ "rules": rule(&["CREATE"], "", "v1", &["configmaps"]), "namespaceSelector": selector });
    configure(&api, VALIDATING, &[webhook(&server, "deny", fields)]).await;
    assert_eq!((api.send("POST", MAPS, config_map("a", "1")).await.code, paths(&server).len()), (400, 1));
    // To the write, this looks like a replica that had missed the label.
    assert_eq!((api.send("POST", MAPS, config_map("relabel", "1")).await.code, paths(&server).len()), (201, 1));
}

#[tokio::test]
async fn webhook_with_invalid_stored_fields_fails_and_can_be_deleted() {
    let server = WebhookServer::start(|_, review| allow(review)).await;
    let other_ca = WebhookServer::start(|_, review| allow(review)).await.ca_bundle();
    let api = TestApi::start().await;
    let cases = [
        (json!({ "admissionReviewVersions": [] }), "does not accept known AdmissionReview versions"),
        (json!({ "clientConfig": {} }), "exactly one of url or service"),
        (json!({ "clientConfig": { "url": server.url("/").replace("https", "http") } }), "https://"),
        (json!({ "clientConfig": { "url": server.url("/"), "caBundle": other_ca } }), "certificate"),
        (json!({ "sideEffects": "Unknown" }), "does not support dry run"),
    ];
    for (fields, expected) in cases {
        let key = ObjectKey::new(
            shoal_model::ResourceId::new("admissionregistration.k8s.io", "validatingwebhookconfigurations"),
            "",
            "old",
        );
        let object = json!({ "metadata": { "name": "old" }, "webhooks": [webhook(&server, "old", fields)] });
        let action = shoal_registry::encode::encode(&key.resource, &object).unwrap().into_action();
        api.service.registry.store().commit(Txn::one(Op { key, expect: Expect::Any, action }, 0)).await.unwrap();
        let response = api.send("POST", &format!("{MAPS}?dryRun=All"), config_map("a", "1")).await;
        assert!(message(&response).contains(expected), "{response:?}");
        api.ok("DELETE", &format!("{VALIDATING}/old"), Value::Null).await;
    }
    assert!(paths(&server).is_empty());
}
