//! Log-in with a token, and the ways in which a session ends.

use serde_json::{Value, json};

use super::browser::{ACCOUNT, Browser, CORE, SESSION, issue_token, start_api};
use crate::credentials::sessions::MAX_SESSIONS_PER_USER;
use crate::filters::login_limits::USER_RATE;
use crate::request::peer::Peer;
use shoal_model::{ResourceId, Scope};
use shoal_registry::identity::Identity;
use shoal_store::record::TOKEN_KEYS;

const SESSIONS: &str = "/shoal/v1/sessions";

#[tokio::test]
async fn dashboard_token_login_stores_neither_token_nor_cookie() {
    let api = start_api().await;
    api.set_time(0);
    let token = issue_token(&api, 3600).await;
    api.enable_audit();
    let response = Browser::new(&api).send("POST", SESSION, json!({ "token": format!("{token}\n") })).await;
    let attributes = response.headers["set-cookie"].to_str().unwrap().split_once("; ").unwrap().1;
    assert_eq!(attributes, "Path=/; Max-Age=3600; Secure; HttpOnly; SameSite=Strict");
    for (pointer, expected) in [
        ("/user/username", ACCOUNT),
        ("/namespace", "default"),
        ("/via", "token"),
        ("/expires", "2027-01-01T01:00:00Z"),
    ] {
        assert_eq!(response.body.pointer(pointer).unwrap(), expected);
    }
    let events = api.audit_events().await;
    assert_eq!((&events[0]["verb"], &events[0]["user"]["username"]), (&json!("post"), &json!(ACCOUNT)));

    let browser = Browser::new(&api).with_cookie_of(&response);
    assert_eq!(browser.get(SESSION).await.body, response.body);
    let secret = browser.cookie().split_once('=').unwrap().1;
    let records = api.service.registry.store().list(&Scope::ALL, None, None, 0).unwrap().records;
    let texts = records.iter().map(|record| String::from_utf8_lossy(&record.value).into_owned());
    for text in texts.chain([events[0].to_string()]) {
        assert!(!text.contains(&token) && !text.contains(secret), "{text}");
    }
}

#[tokio::test]
async fn dashboard_login_rejects_bad_input() {
    let api = start_api().await;
    let browser = Browser::new(&api);
    assert_eq!(browser.get(SESSION).await.body["methods"], json!(["token"]));
    for (sent, code) in [
        (json!({ "token": "wrong" }), 401),
        (json!({ "token": "two\nlines" }), 401),
        (json!({ "code": "a" }), 401),
        (json!({ "token": 1 }), 400),
        (json!({ "token": "a".repeat(70_000) }), 400),
        (Value::Null, 400),
    ] {
        let response = browser.send("POST", SESSION, sent).await;
        assert_eq!((response.code, response.headers.get("set-cookie")), (code, None), "{}", response.text);
    }
    assert_eq!(api.get(SESSIONS).await["items"], json!([]));
}

#[tokio::test]
async fn dashboard_session_ends_with_logout_revocation_expiry_or_its_token() {
    let api = start_api().await;
    api.set_time(0);
    for cause in ["logout", "id", "user", "expiry", "token"] {
        let browser = Browser::log_in(&api).await;
        let path = format!("/ui/api{CORE}/configmaps");
        assert_eq!(browser.get(&path).await.code, 200, "{cause}");
        let listed = api.get(SESSIONS).await;
        let [session] = &listed["items"].as_array().unwrap()[..] else { panic!("{cause}: {listed}") };
        let id = session["id"].as_str().unwrap();
        match cause {
            "logout" => assert_eq!(browser.send("DELETE", SESSION, Value::Null).await.code, 200),
            "id" => drop(api.ok("DELETE", &format!("{SESSIONS}/{id}"), Value::Null).await),
            "user" => drop(api.ok("DELETE", &format!("{SESSIONS}?user={ACCOUNT}"), Value::Null).await),
            "expiry" => api.set_time(10 * 3600),
            _ => drop(api.ok("DELETE", &format!("{CORE}/serviceaccounts/default"), Value::Null).await),
        }
        assert_eq!((browser.get(&path).await.code, browser.get(SESSION).await.code), (401, 401), "{cause}");
    }
    let scope = Scope::resource(ResourceId::new("", TOKEN_KEYS), None);
    let records = api.service.registry.store().list(&scope, None, None, 0).unwrap().records;
    assert_eq!(records.len(), 2, "the signing keys and the last session; a log-in deletes expired sessions");
}

#[tokio::test]
async fn dashboard_sessions_are_managed_only_by_administrators() {
    let api = start_api().await;
    let browser = Browser::log_in(&api).await;
    assert_eq!(browser.get(&format!("/ui/api{SESSIONS}")).await.code, 403);
    let mut admin = Browser::new(&api);
    admin.peer = Peer::local(Identity::admin());
    for (method, rest, code) in [
        ("DELETE", "", 400),
        ("DELETE", "/", 404),
        ("DELETE", "/unknown", 404),
        ("DELETE", "?user=jane", 200),
        ("DELETE", "?usr=jane", 400),
        ("POST", "", 405),
    ] {
        let response = admin.send(method, &format!("/ui/api{SESSIONS}{rest}"), Value::Null).await;
        assert_eq!(response.code, code, "{method} {rest}");
    }
    assert_eq!(browser.get(SESSION).await.code, 200);
}

#[tokio::test]
async fn dashboard_login_beyond_the_limit_replaces_the_oldest_session() {
    let api = start_api().await;
    let mut browsers = Vec::new();
    for second in 0..=MAX_SESSIONS_PER_USER {
        api.set_time(second as u64);
        browsers.push(Browser::log_in(&api).await);
    }
    assert_eq!((browsers[0].get(SESSION).await.code, browsers[1].get(SESSION).await.code), (401, 200));
    assert_eq!(api.get(SESSIONS).await["items"].as_array().unwrap().len(), MAX_SESSIONS_PER_USER);
}

#[tokio::test]
async fn dashboard_login_replaces_its_own_sessions_before_others_of_the_namespace() {
    let api = start_api().await;
    api.set_time(0);
    api.ok("POST", &format!("{CORE}/serviceaccounts"), json!({ "metadata": { "name": "viewer" } })).await;
    let request = json!({ "spec": { "expirationSeconds": 3600 } });
    let issued = api.ok("POST", &format!("{CORE}/serviceaccounts/viewer/token"), request).await;
    let response = Browser::new(&api).send("POST", SESSION, json!({ "token": issued["status"]["token"] })).await;
    let viewer = Browser::new(&api).with_cookie_of(&response);
    for second in 1..=MAX_SESSIONS_PER_USER {
        api.set_time(second as u64);
        Browser::log_in(&api).await;
    }
    assert_eq!(viewer.get(SESSION).await.code, 200);
    assert_eq!(api.get(SESSIONS).await["items"].as_array().unwrap().len(), MAX_SESSIONS_PER_USER);
}

#[tokio::test]
async fn dashboard_login_beyond_the_rate_is_rejected() {
    let api = start_api().await;
    api.set_time(0);
    let browser = Browser::new(&api);
    let login = json!({ "token": issue_token(&api, 3600).await });
    for _ in 0..USER_RATE.burst {
        assert_eq!(browser.send("POST", SESSION, login.clone()).await.code, 200);
    }
    assert_eq!(browser.send("POST", SESSION, login.clone()).await.code, 429);
    assert_eq!(api.get(SESSIONS).await["items"].as_array().unwrap().len(), USER_RATE.burst as usize);
    api.set_time(USER_RATE.interval.as_secs());
    assert_eq!(browser.send("POST", SESSION, login).await.code, 200);
}
