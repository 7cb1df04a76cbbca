//! Watches: what they begin with, what they tell, and how they end.

use super::*;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn story(events: &[Value]) -> Vec<String> {
    let one = |event: &Value| {
        let object = &event["object"];
        let name = object["metadata"]["name"].as_str().unwrap_or("-");
        format!("{} {name}", event["type"].as_str().unwrap_or_default())
    };
    events.iter().map(one).collect()
}

async fn change(api: &TestApi) {
    api.ok("POST", MAPS, config_map("b", "1")).await;
    let patch = json!({ "metadata": { "labels": { "v": "2" } } });
    let patched = api.patch(&format!("{MAPS}/a"), "merge-patch", patch).await;
    assert_eq!((patched.code, &patched.body["metadata"]["labels"]["v"]), (200, &json!("2")), "{patched:?}");
    api.ok("DELETE", &format!("{MAPS}/b"), Value::Null).await;
}

#[tokio::test]
async fn a_watch_tells_changes_as_its_selection_sees_them() {
    let api = TestApi::start().await;
    let made = api.ok("POST", MAPS, config_map("a", "1")).await;
    let from = made["metadata"]["resourceVersion"].as_str().unwrap();
    change(&api).await;
    for (query, expect) in [
        (format!("resourceVersion={from}"), vec!["ADDED b", "MODIFIED a", "DELETED b"]),
        (format!("resourceVersion={from}&labelSelector=v%3D1"), vec!["ADDED b", "DELETED a", "DELETED b"]),
        (format!("resourceVersion={from}&labelSelector=v%3D2"), vec!["ADDED a"]),
        (format!("resourceVersion={from}&fieldSelector=metadata.name%3Da"), vec!["MODIFIED a"]),
        ("resourceVersion=0".to_owned(), vec!["ADDED a"]),
        (String::new(), vec!["ADDED a"]),
    ] {
        let events = api.events(&format!("{MAPS}?watch=1&{query}"), expect.len()).await;
        assert_eq!(story(&events), expect, "{query}");
    }
}

#[tokio::test]
async fn an_object_that_leaves_the_selection_is_deleted_at_the_revision_of_the_change() {
    let api = TestApi::start().await;
    let made = api.ok("POST", MAPS, config_map("a", "1")).await;
    let from = made["metadata"]["resourceVersion"].as_str().unwrap();
    let after = api.patch(&format!("{MAPS}/a"), "merge-patch", json!({ "metadata": { "labels": { "v": "2" } } })).await;
    let events = api.events(&format!("{MAPS}?watch=1&resourceVersion={from}&labelSelector=v%3D1"), 1).await;
    assert_eq!(events[0]["object"]["metadata"]["labels"]["v"], "1", "as the client knew it");
    assert_eq!(events[0]["object"]["metadata"]["resourceVersion"], after.body["metadata"]["resourceVersion"]);
}

#[tokio::test]
async fn who_selects_one_value_of_a_field_hears_of_it_alone_as_things_change() {
    let api = TestApi::start().await;
    let pods = "/api/v1/namespaces/default/pods";
    let watch = |selector: &str| format!("/api/v1/pods?watch=1&allowWatchBookmarks=true&fieldSelector={selector}");
    let mut own = api.watch(&watch("spec.nodeName%3Dn1")).await;
    let mut others = api.watch(&watch("spec.nodeName%3Dn2")).await;
    let mut running = api.watch(&watch("status.phase%3DRunning")).await;
    for (name, node) in [("a", "n1"), ("b", "n2")] {
        let mut body = pod(name);
        body["spec"]["nodeName"] = node.into();
        api.ok("POST", pods, body).await;
        let status = |phase: &str| json!({ "status": { "phase": phase } });
        for phase in ["Running", "Failed"] {
            let patched = api.patch(&format!("{pods}/{name}/status"), "merge-patch", status(phase)).await;
            assert_eq!(patched.code, 200, "{patched:?}");
        }
    }
    assert_eq!(story(&own.take(3).await), ["ADDED a", "MODIFIED a", "MODIFIED a"]);
    assert_eq!(story(&others.take(3).await), ["ADDED b", "MODIFIED b", "MODIFIED b"]);
    assert_eq!(story(&running.take(4).await), ["ADDED a", "DELETED a", "ADDED b", "DELETED b"]);
    api.ok("DELETE", &format!("{pods}/a?gracePeriodSeconds=0"), Value::Null).await;
    assert_eq!(story(&own.take(1).await), ["DELETED a"]);
}

#[tokio::test]
async fn initial_events_end_with_an_annotated_bookmark() {
    let api = TestApi::start().await;
    api.ok("POST", MAPS, config_map("a", "1")).await;
    let query = "watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut watch = api.watch(&format!("{MAPS}?{query}")).await;
    let events = watch.take(2).await;
    assert_eq!(story(&events), ["ADDED a", "BOOKMARK -"]);
    assert_eq!(events[1]["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"], "true");
    change(&api).await;
    assert_eq!(story(&watch.take(3).await), ["ADDED b", "MODIFIED a", "DELETED b"]);
}

#[tokio::test]
async fn a_watch_ends_when_its_time_is_over_or_the_process_stops() {
    let api = TestApi::start().await;
    let short = api.events(&format!("{MAPS}?watch=1&timeoutSeconds=1"), 1).await;
    assert!(short.is_empty());
    let mut long = api.watch("/api/v1/watch/namespaces/default/configmaps").await;
    api.service.stop.cancel();
    assert!(long.take(1).await.is_empty());
}

#[tokio::test]
async fn a_table_watch_names_its_columns_once() {
    let api = TestApi::start().await;
    api.ok("POST", MAPS, config_map("a", "1")).await;
    api.ok("POST", MAPS, config_map("b", "1")).await;
    let request = Request::builder()
        .uri(format!("{MAPS}?watch=1"))
        .header("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")
        .body(body::empty())
        .unwrap();
    let response = api.raw(request, Some(Identity::admin())).await;
    let mut lines = Lines { body: response.into_body(), rest: String::new() };
    let events = lines.take(2).await;
    let columns = |event: &Value| event["object"]["columnDefinitions"].as_array().map_or(0, Vec::len);
    assert_eq!((columns(&events[0]) > 0, columns(&events[1])), (true, 0));
    assert_eq!(events[1]["object"]["rows"][0]["cells"][0], "b");
}

#[tokio::test]
async fn a_watch_from_a_revision_that_is_still_to_come_tells_nothing_before_it() {
    let api = TestApi::start().await;
    let seen = api.service.registry.store().revision().0;
    let mut watch = api.watch(&format!("{MAPS}?watch=1&resourceVersion={}", seen + 1)).await;
    let made = api.ok("POST", MAPS, config_map("a", "1")).await;
    assert_eq!(made["metadata"]["resourceVersion"], (seen + 1).to_string());
    api.ok("POST", MAPS, config_map("b", "1")).await;
    assert_eq!(story(&watch.take(1).await), ["ADDED b"]);
}

#[tokio::test]
async fn a_watch_whose_beginning_is_forgotten_says_so_and_ends() {
    let api = TestApi::start().await;
    api.ok("POST", MAPS, config_map("a", "1")).await;
    change(&api).await;
    let store = api.service.registry.store();
    store.compact(store.revision()).await.unwrap();
    let told = api.events(&format!("{MAPS}?watch=1&resourceVersion=1"), 2).await;
    assert_eq!(
        (told.len(), told[0]["type"].as_str(), told[0]["object"]["code"].as_i64()),
        (1, Some("ERROR"), Some(410))
    );
}

#[tokio::test]
async fn a_watcher_that_falls_behind_the_history_is_told_so_and_ends() {
    let api = TestApi::start().await;
    let mut slow = api.watch(&format!("{MAPS}?watch=1")).await;
    api.ok("POST", MAPS, config_map("a", "1")).await;
    assert_eq!(story(&slow.take(1).await), ["ADDED a"]);
    change(&api).await;
    let store = api.service.registry.store();
    store.compact(store.revision()).await.unwrap();
    let told = slow.take(2).await;
    assert_eq!((story(&told), &told[0]["object"]["reason"]), (vec!["ERROR -".to_owned()], &json!("Expired")));
}

/// The hub finds a watch by a name, a label or a namespace; one that it does not know hears the same.
#[tokio::test(flavor = "multi_thread")]
async fn watches_in_the_hub_hear_what_others_hear_whatever_is_compacted_meanwhile() {
    let api = TestApi::start().await;
    let all = "/api/v1/configmaps?watch=1&labelSelector=";
    let mut by_label = api.watch(&format!("{all}app%3Dweb")).await;
    let mut outside = api.watch(&format!("{all}app+in+(web,none)")).await;
    let mut by_name = api.watch(&format!("{MAPS}?watch=1&fieldSelector=metadata.name%3Da")).await;
    api.ok("POST", MAPS, config_map("a", "1")).await;
    assert_eq!(story(&by_name.take(1).await), ["ADDED a"]);
    let label = async |app: &str| {
        let patch = json!({ "metadata": { "labels": { "app": app } } });
        assert_eq!(api.patch(&format!("{MAPS}/a"), "merge-patch", patch).await.code, 200);
    };
    for app in ["web", "db", "web"] {
        label(app).await;
    }
    let heard = by_label.take(3).await;
    assert_eq!(story(&heard), ["ADDED a", "DELETED a", "ADDED a"]);
    assert_eq!(heard, outside.take(3).await);
    assert_eq!(story(&by_name.take(3).await), ["MODIFIED a"; 3]);
    // They wait for more; then nobody reads them, and what does not concern them is forgotten.
    for watch in [&mut by_label, &mut by_name] {
        assert!(tokio::time::timeout(Duration::from_millis(50), watch.take(1)).await.is_err());
    }
    let mut by_namespace = api.watch(&format!("{MAPS}?watch=1")).await;
    api.ok("POST", MAPS, config_map("b", "1")).await;
    assert_eq!(story(&by_namespace.take(2).await), ["ADDED a", "ADDED b"]);
    assert!(tokio::time::timeout(Duration::from_millis(50), by_namespace.take(1)).await.is_err());
    // It is woken by the hub, which has seen all before then.
    api.ok("POST", MAPS, config_map("c", "1")).await;
    assert_eq!(story(&by_namespace.take(1).await), ["ADDED c"]);
    let store = api.service.registry.store();
    store.compact(store.revision()).await.unwrap();
    api.ok("DELETE", &format!("{MAPS}/a"), Value::Null).await;
    for watch in [&mut by_label, &mut by_name, &mut by_namespace] {
        assert_eq!(story(&watch.take(1).await), ["DELETED a"]);
    }
}

#[tokio::test]
async fn a_change_is_framed_once_for_all_who_want_it_alike() {
    use http_body_util::BodyExt as _;
    let api = TestApi::start().await;
    let mut bodies = Vec::new();
    for accept in ["application/json", "application/json", "application/vnd.kubernetes.protobuf"] {
        let request = Request::get(format!("{MAPS}?watch=1")).header("accept", accept).body(body::empty()).unwrap();
        bodies.push(api.raw(request, Some(Identity::admin())).await.into_body());
    }
    api.ok("POST", MAPS, config_map("a", "1")).await;
    let mut frames = Vec::new();
    for body in &mut bodies {
        frames.push(body.frame().await.unwrap().unwrap().into_data().unwrap());
    }
    assert_eq!(frames[0].as_ptr(), frames[1].as_ptr());
    assert_ne!(frames[0], frames[2]);
}

#[tokio::test]
async fn a_watch_misses_nothing_when_the_hub_task_panics() {
    let api = TestApi::start().await;
    let path = format!("{MAPS}?watch=1&fieldSelector=metadata.name%3Da");
    let mut watch = api.watch(&path).await;
    api.ok("POST", MAPS, config_map("a", "1")).await;
    assert_eq!(story(&watch.take(1).await), ["ADDED a"]);
    assert!(api.service.registry.world().tasks.inject_panic("api/watch-hub"));
    api.ok("PUT", &format!("{MAPS}/a"), config_map("a", "2")).await;
    assert_eq!(story(&watch.take(1).await), ["MODIFIED a"]);
    let mut later = api.watch(&path).await;
    api.ok("DELETE", &format!("{MAPS}/a"), Value::Null).await;
    assert_eq!(story(&watch.take(1).await), ["DELETED a"]);
    assert_eq!(story(&later.take(2).await), ["ADDED a", "DELETED a"]);
}

#[tokio::test]
async fn watch_in_the_hub_misses_nothing_when_its_inbox_overflows() {
    let api = TestApi::start().await;
    let mut watch = api.watch(&format!("{MAPS}?watch=1&labelSelector=v%3D1")).await;
    for count in [3_usize, 70, 2] {
        // The watch catches up, and then relies on its inbox.
        assert!(futures::FutureExt::now_or_never(watch.take(1)).is_none());
        for nth in 0..count {
            api.ok("POST", MAPS, config_map(&format!("a-{count}-{nth}"), "1")).await;
            api.ok("POST", MAPS, config_map(&format!("b-{count}-{nth}"), "2")).await;
        }
        let expected: Vec<String> = (0..count).map(|nth| format!("ADDED a-{count}-{nth}")).collect();
        assert_eq!(story(&watch.take(count).await), expected);
    }
}
