//! Evictions under disruption budgets.

use futures::future::join_all;

use super::*;

const PODS: &str = "/api/v1/namespaces/default/pods";
const BUDGETS: &str = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";

async fn with_status(api: &TestApi, collection: &str, body: Value, status: Value) {
    let mut made = api.ok("POST", collection, body).await;
    status.as_object().unwrap().iter().for_each(|(name, value)| made["status"][name] = value.clone());
    api.ok("PUT", &format!("{collection}/{}/status", made["metadata"]["name"].as_str().unwrap()), made).await;
}

async fn budget(api: &TestApi, name: &str, policy: &str, (observed, healthy): (i32, i32)) {
    let spec = json!({ "selector": {}, "minAvailable": 2, "unhealthyPodEvictionPolicy": policy });
    let status = json!({
        "observedGeneration": observed, "desiredHealthy": 2, "currentHealthy": healthy,
        "disruptionsAllowed": (healthy - 2).max(0),
        "conditions": [{
            "type": "DisruptionAllowed", "status": "True", "reason": "SufficientPods", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }],
    });
    with_status(api, BUDGETS, json!({ "metadata": { "name": name }, "spec": spec }), status).await;
}

async fn start(api: &TestApi, name: &str, phase: &str, ready: &str) {
    with_status(api, PODS, pod(name), json!({ "phase": phase, "conditions": [{ "type": "Ready", "status": ready }] }))
        .await;
}

async fn evict(api: &TestApi, name: &str, query: &str) -> TestResponse {
    let body = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": name } });
    api.send("POST", &format!("{PODS}/{name}/eviction{query}"), body).await
}

#[tokio::test(flavor = "multi_thread")]
async fn evictions_at_the_same_time_get_exactly_what_the_budget_allows() {
    let (api, names) = (TestApi::start().await, ["a", "b", "c", "d", "e"]);
    join_all(names.map(|name| start(&api, name, "Running", "True"))).await;
    budget(&api, "one", "IfHealthyBudget", (1, 5)).await;
    assert_eq!(evict(&api, "a", "?dryRun=All").await.code, 201);
    let replies = join_all(names.map(|name| evict(&api, name, ""))).await;
    let refused = replies
        .iter()
        .filter(|reply| reply.code == 429 && reply.body["details"]["causes"][0]["reason"] == "DisruptionBudget");
    let left = api.get(PODS).await["items"].clone();
    assert_eq!((refused.count(), left.as_array().unwrap().len()), (2, 2));
    budget(&api, "two", "IfHealthyBudget", (1, 5)).await;
    assert_eq!(evict(&api, left[0]["metadata"]["name"].as_str().unwrap(), "").await.code, 500);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_evictions_under_one_budget_do_not_conflict() {
    let (api, names) = (TestApi::start().await, (0..100).map(|nth| format!("p{nth}")).collect::<Vec<_>>());
    join_all(names.iter().map(|name| start(&api, name, "Running", "True"))).await;
    budget(&api, "one", "IfHealthyBudget", (1, 102)).await;
    let before = api.service.registry.store().revision();
    assert!(join_all(names.iter().map(|name| evict(&api, name, ""))).await.iter().all(|reply| reply.code == 201));
    // The charge, the pod's condition and its deletion; a refused transaction would have a revision too.
    assert!(api.service.registry.store().revision().0 - before.0 <= 300);
    let status = api.get(&format!("{BUDGETS}/one")).await["status"].clone();
    assert_eq!((&status["disruptionsAllowed"], status["disruptedPods"].as_object().unwrap().len()), (&json!(0), 100));
    let condition = &status["conditions"][0];
    assert_eq!((&condition["status"], &condition["reason"]), (&json!("False"), &json!("InsufficientPods")));
}

#[tokio::test(flavor = "multi_thread")]
async fn evictions_at_the_same_time_keep_to_the_bound_of_unconfirmed_ones() {
    let (api, names) = (TestApi::start().await, ["a", "b", "c", "d", "e"]);
    join_all(names.map(|name| start(&api, name, "Running", "True"))).await;
    budget(&api, "one", "IfHealthyBudget", (1, 100)).await;
    let mut budget = api.get(&format!("{BUDGETS}/one")).await;
    let unconfirmed = (0..2000).map(|nth| (format!("p{nth}"), json!("2026-01-01T00:00:00Z")));
    budget["status"]["disruptedPods"] = Value::Object(unconfirmed.collect());
    api.ok("PUT", &format!("{BUDGETS}/one/status"), budget).await;
    let mut codes: Vec<_> =
        join_all(names.map(|name| evict(&api, name, ""))).await.iter().map(|one| one.code).collect();
    codes.sort_unstable();
    assert_eq!(codes, [201, 403, 403, 403, 403]);
}

#[tokio::test]
async fn pods_that_are_not_ready_are_evicted_as_the_policy_says() {
    for row @ (phase, ready, policy, status, code) in [
        ("Pending", "False", "IfHealthyBudget", (1, 0), 201),
        ("Running", "False", "IfHealthyBudget", (1, 1), 429),
        ("Running", "False", "IfHealthyBudget", (1, 2), 201),
        ("Running", "False", "AlwaysAllow", (1, 1), 201),
        ("Running", "True", "AlwaysAllow", (1, 2), 429),
        ("Running", "True", "AlwaysAllow", (0, 9), 429),
    ] {
        let api = TestApi::start().await;
        start(&api, "a", phase, ready).await;
        budget(&api, "one", policy, status).await;
        assert_eq!(evict(&api, "a", "").await.code, code, "{row:?}");
    }
}
