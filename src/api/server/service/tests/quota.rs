//! Quotas: what many ask for at once, and what is given back.

use futures::future::join_all;

use super::*;

const CORE: &str = "/api/v1/namespaces/default";

/// A quota that knows that nothing is used yet, as the controller would have written.
async fn quota(api: &TestApi, hard: Value) -> String {
    let quota = json!({ "metadata": { "name": "q" }, "spec": { "hard": hard } });
    let made = api.ok("POST", &format!("{CORE}/resourcequotas"), quota).await;
    assert_eq!(made["status"], json!({}));
    let used: serde_json::Map<String, Value> =
        hard.as_object().unwrap().keys().map(|name| (name.clone(), "0".into())).collect();
    let path = format!("{CORE}/resourcequotas/q");
    let mut counted = made;
    counted["status"] = json!({ "hard": hard, "used": used });
    api.ok("PUT", &format!("{path}/status"), counted).await;
    path
}

#[tokio::test(flavor = "multi_thread")]
async fn many_who_create_at_once_get_exactly_what_a_quota_allows() {
    let api = TestApi::start().await;
    let path = quota(&api, json!({ "count/configmaps": "10", "secrets": "1" })).await;
    let maps = format!("{CORE}/configmaps");
    let create = |at: i32| api.send("POST", &maps, config_map(&format!("m{at}"), "1"));
    let replies = join_all((0..60).map(create)).await;
    let made = replies.iter().filter(|reply| reply.code == 201).count();
    let refused: Vec<&TestResponse> = replies.iter().filter(|reply| reply.code != 201).collect();
    assert_eq!(made, 10);
    for reply in refused {
        assert_eq!(reply.code, 403, "{}", reply.text);
        let said =
            "exceeded quota: q, requested: count/configmaps=1, used: count/configmaps=10, limited: count/configmaps=10";
        assert!(reply.body["message"].as_str().unwrap().ends_with(said), "{}", reply.text);
    }
    let used = async || api.ok("GET", &path, Value::Null).await["status"]["used"].clone();
    assert_eq!(used().await, json!({ "count/configmaps": "10", "secrets": "0" }));
    api.ok("DELETE", &maps, Value::Null).await;
    assert_eq!(used().await, json!({ "count/configmaps": "0", "secrets": "0" }));
}

#[tokio::test]
async fn a_pod_is_charged_for_what_it_asks_until_it_has_ended() {
    let api = TestApi::start().await;
    let path = quota(&api, json!({ "requests.cpu": "1", "pods": "5", "limits.memory": "1Gi" })).await;
    let pods = format!("{CORE}/pods");
    let asking = |name: &str, cpu: &str| {
        let mut body = pod(name);
        body["spec"]["containers"][0]["resources"] =
            json!({ "requests": { "cpu": cpu }, "limits": { "cpu": "2", "memory": "256Mi" } });
        body
    };
    let silent = api.send("POST", &pods, pod("silent")).await;
    let said = "pods \"silent\" is forbidden: failed quota: q: must specify limits.memory for: c; requests.cpu for: c";
    assert_eq!((silent.code, &silent.body["message"]), (403, &json!(said)));
    api.ok("POST", &pods, asking("a", "600m")).await;
    let greedy = api.send("POST", &pods, asking("b", "500m")).await;
    let said = "pods \"b\" is forbidden: exceeded quota: q, requested: requests.cpu=500m, used: requests.cpu=600m, limited: requests.cpu=1";
    assert_eq!((greedy.code, &greedy.body["message"]), (403, &json!(said)));
    let used = async || api.ok("GET", &path, Value::Null).await["status"]["used"].clone();
    assert_eq!(used().await, json!({ "requests.cpu": "600m", "pods": "1", "limits.memory": "256Mi" }));
    let mut ended = api.ok("GET", &format!("{pods}/a"), Value::Null).await;
    ended["status"]["phase"] = "Succeeded".into();
    api.ok("PUT", &format!("{pods}/a/status"), ended).await;
    assert_eq!(used().await, json!({ "requests.cpu": "0", "pods": "0", "limits.memory": "0" }));
    api.ok("POST", &pods, asking("b", "500m")).await;
}

#[tokio::test]
async fn a_quota_with_scopes_counts_the_pods_that_are_in_all_of_them() {
    let api = TestApi::start().await;
    let body = json!({ "metadata": { "name": "s" }, "spec": {
        "hard": { "pods": "1" }, "scopes": ["BestEffort"],
        "scopeSelector": { "matchExpressions": [{ "scopeName": "Terminating", "operator": "Exists" }] },
    } });
    let mut made = api.ok("POST", &format!("{CORE}/resourcequotas"), body).await;
    made["status"] = json!({ "hard": { "pods": "1" }, "used": { "pods": "0" } });
    api.ok("PUT", &format!("{CORE}/resourcequotas/s/status"), made).await;
    let pods = format!("{CORE}/pods");
    let ending = |name: &str| {
        let mut body = pod(name);
        body["spec"]["activeDeadlineSeconds"] = 60.into();
        body
    };
    api.ok("POST", &pods, pod("stays")).await;
    api.ok("POST", &pods, ending("a")).await;
    assert_eq!(api.send("POST", &pods, ending("b")).await.code, 403);
    api.ok("POST", &pods, pod("stays-too")).await;
    let limited =
        json!({ "metadata": { "name": "t" }, "spec": { "hard": { "requests.cpu": "1" }, "scopes": ["BestEffort"] } });
    let refused = api.send("POST", &format!("{CORE}/resourcequotas"), limited).await;
    assert_eq!((refused.code, &refused.body["details"]["causes"][0]["field"]), (422, &json!("spec.scopes")));
}
