//! Expiry of continue tokens, following Kubernetes' `test/e2e/apimachinery/chunking.go`.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::*;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn with_maps() -> TestApi {
    let api = TestApi::start().await;
    api.set_time(0);
    for at in 0..7 {
        api.ok("POST", MAPS, config_map(&format!("m{at}"), "v")).await;
    }
    api
}

async fn page_after(api: &TestApi, previous: &Value) -> TestResponse {
    let token = previous["metadata"]["continue"].as_str().unwrap();
    api.send("GET", &format!("{MAPS}?limit=2&continue={token}"), Value::Null).await
}

#[tokio::test]
async fn expired_continue_token_leads_to_an_inconsistent_list_in_an_idle_cluster() {
    let api = with_maps().await;
    let first = api.get(&format!("{MAPS}?limit=2")).await;
    for seconds in [20, 280, 300] {
        api.set_time(seconds);
        assert_eq!(page_after(&api, &first).await.code, 200);
    }
    api.set_time(301);
    let expired = page_after(&api, &first).await;
    assert_eq!((expired.code, &expired.body["reason"]), (410, &json!("Expired")));

    let mut page = page_after(&api, &expired.body).await.body;
    let revision = page["metadata"]["resourceVersion"].clone();
    assert_ne!(revision, first["metadata"]["resourceVersion"]);
    for (name, remaining) in [("m2", json!(3)), ("m4", json!(1)), ("m6", Value::Null)] {
        assert_eq!(page["items"][0]["metadata"]["name"], name);
        assert_eq!(page["metadata"]["remainingItemCount"], remaining);
        assert_eq!(page["metadata"]["resourceVersion"], revision);
        if !remaining.is_null() {
            page = page_after(&api, &page).await.body;
        }
    }
}

#[tokio::test]
async fn each_page_has_a_continue_token_with_a_new_lifetime() {
    let api = with_maps().await;
    let mut page = api.get(&format!("{MAPS}?limit=2")).await;
    for seconds in [290, 580, 870] {
        api.set_time(seconds);
        let reply = page_after(&api, &page).await;
        assert_eq!(reply.code, 200, "{reply:?}");
        page = reply.body;
    }
}

#[tokio::test]
async fn continue_tokens_are_compatible_with_older_releases() {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct OlderToken {
        rv: u64,
        ns: String,
        start: String,
    }
    let api = with_maps().await;
    let mut first = api.get(&format!("{MAPS}?limit=2")).await;
    let token = URL_SAFE_NO_PAD.decode(first["metadata"]["continue"].as_str().unwrap()).unwrap();
    let older: OlderToken = serde_json::from_slice(&token).unwrap();
    first["metadata"]["continue"] = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&older).unwrap()).into();
    api.set_time(1000);
    assert_eq!(page_after(&api, &first).await.body["items"][0]["metadata"]["name"], "m2");
}
