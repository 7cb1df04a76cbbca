//! Which patches of webhooks are accepted, and which count as a change of the object.

use super::*;

#[tokio::test]
async fn only_a_patch_that_changes_the_defaulted_object_causes_a_reinvocation() {
    let server = WebhookServer::start(|path, review| {
        let operations = review["request"]["object"]["metadata"]["annotations"]["patch"].as_str().unwrap();
        match path {
            "/patch" => reply(review, patch_fields(&serde_json::from_str(operations).unwrap())),
            _ => allow(review),
        }
    })
    .await;
    let api = TestApi::start().await;
    let observer = webhook(&server, "observe", json!({ "reinvocationPolicy": "IfNeeded" }));
    configure(&api, MUTATING, &[observer, webhook(&server, "patch", json!({}))]).await;
    let put = |path: &str, value: Value| json!([{ "op": "add", "path": path, "value": value }]);
    let cases = [
        (put("/data/a", "eA==".into()), "eA==", false),
        (put("/metadata/creationTimestamp", Value::Null), "eA==", false),
        (put("/unknown", 1.into()), "eA==", false),
        (json!([{ "op": "remove", "path": "/type" }]), "eA==", false),
        (put("/data/a", "eQ==".into()), "eQ==", true),
        // Defaulting moves this field into `data`.
        (put("/stringData", json!({ "a": "z" })), "eg==", true),
        // The last field of the encoded object.
        (put("/type", "Opaque2".into()), "eA==", true),
    ];
    for (case, (operations, value, is_changed)) in cases.into_iter().enumerate() {
        let metadata = json!({ "name": format!("case-{case}"), "annotations": { "patch": operations.to_string() } });
        let secret = json!({ "metadata": metadata, "data": { "a": "eA==" } });
        let created = api.send("POST", "/api/v1/namespaces/default/secrets", secret).await;
        assert_eq!((created.code, &created.body["data"]["a"]), (201, &json!(value)), "{operations}");
        assert_eq!(paths(&server).len(), if is_changed { 3 } else { 2 }, "{operations}");
    }
}

#[tokio::test]
async fn a_patch_may_have_line_breaks_and_replace_a_missing_field() {
    let server = WebhookServer::start(|_, review| {
        let mut patch = STANDARD.encode(json!([{ "op": "replace", "path": "/data/new", "value": "x" }]).to_string());
        patch.insert_str(10, "\r\n");
        patch.push('\n');
        reply(review, json!({ "patchType": "JSONPatch", "patch": patch }))
    })
    .await;
    let api = TestApi::start().await;
    configure(&api, MUTATING, &[webhook(&server, "patch", json!({}))]).await;
    let created = api.send("POST", MAPS, config_map("a", "v")).await;
    assert_eq!((created.code, &created.body["data"]["new"]), (201, &json!("x")), "{created:?}");
}
