//! Log-in with OIDC, and the renewal of its tokens.

use std::sync::Arc;

use serde_json::json;

use super::browser::{Browser, SESSION};
use super::issuer::{TOKEN_SECONDS, TestIssuer};
use crate::credentials::oidc::Issuer;
use crate::credentials::oidc::login::{MAX_EXCHANGES, encode_form};
use crate::filters::login_limits::ADDRESS_RATE;
use crate::request::peer::ConnectionOrigin;
use crate::server::service::tests::{TestApi, TestResponse};
use shoal_registry::query::Query;

struct Fixture {
    api: TestApi,
    issuer: TestIssuer,
}

impl Fixture {
    async fn start() -> Self {
        let api = TestApi::start().await;
        api.set_time(0);
        let issuer = TestIssuer::start(Arc::clone(&api.service.registry.world().clock)).await;
        let fixture = Self { api, issuer };
        fixture.trust_issuer();
        fixture
    }

    fn trust_issuer(&self) {
        let issuer = Issuer::new(self.issuer.settings.clone()).unwrap();
        self.api.service.oidc.trust(vec![issuer], Arc::clone(&self.api.service.registry.world().clock));
    }

    /// Returns the browser at the issuer's log-in page, and the query of that page.
    async fn begin(&self, next: &str) -> (Browser, Query) {
        let browser = Browser::new(&self.api).with("origin", "");
        let response = browser.get(&format!("/ui/auth/oidc?{}", encode_form(&[("next", next)]))).await;
        let prefix = format!("{}/login?", self.issuer.settings.issuer);
        let query = location(&response).strip_prefix(&prefix).unwrap_or_else(|| panic!("{response:?}"));
        self.issuer.state.lock().authorization = Some(Query::parse(query));
        (browser.with_cookie_of(&response), Query::parse(query))
    }

    async fn log_in(&self, next: &str) -> TestResponse {
        let (browser, query) = self.begin(next).await;
        browser.get(&callback("code=a%2Bcode", &query)).await
    }
}

fn callback(result: &str, login: &Query) -> String {
    format!("/ui/auth/oidc/callback?{result}&state={}", login.get("state").unwrap())
}

fn location(response: &TestResponse) -> &str {
    response.headers["location"].to_str().unwrap()
}

fn login_error(response: &TestResponse) -> String {
    let cookies = response.headers.get_all("set-cookie");
    assert!(cookies.iter().all(|cookie| !cookie.to_str().unwrap().contains("session")), "{response:?}");
    Query::parse(location(response).strip_prefix("/ui/?").unwrap()).get("login_error").unwrap().to_owned()
}

#[tokio::test]
async fn dashboard_oidc_login_uses_pkce() {
    let fixture = Fixture::start().await;
    assert_eq!(Browser::new(&fixture.api).get(SESSION).await.body["methods"], json!(["token", "oidc"]));
    let (browser, query) = fixture.begin("/ui/applications?namespace=shop").await;
    assert_eq!(query.get("redirect_uri"), Some("https://ui.example/ui/auth/oidc/callback"));
    assert_eq!(query.get("scope"), Some("openid offline_access"));
    let response = browser.get(&callback("code=a%2Bcode", &query)).await;
    assert_eq!(location(&response), "/ui/applications?namespace=shop");
    let session = browser.with_cookie_of(&response).get(SESSION).await.body;
    let summary = json!([session["user"]["username"], session["via"], session["expires"]]);
    assert_eq!(summary, json!(["jane", "oidc", "2027-01-01T10:00:00Z"]));
    assert_eq!(fixture.issuer.state.lock().client_authentication, None);
}

#[tokio::test]
async fn dashboard_oidc_login_sends_the_configured_secret_and_scopes() {
    let mut fixture = Fixture::start().await;
    let file = fixture.issuer.directory.path().join("secret");
    std::fs::write(&file, "secret\n").unwrap();
    fixture.issuer.settings.client_secret_file = Some(file);
    fixture.issuer.settings.login_scopes = "roles email".to_owned();
    fixture.trust_issuer();
    assert_eq!(fixture.begin("").await.1.get("scope"), Some("openid roles email"));
    assert_eq!(location(&fixture.log_in("").await), "/ui/");
    assert_eq!(fixture.issuer.state.lock().client_authentication.as_deref(), Some("Basic c2hvYWw6c2VjcmV0"));
}

#[tokio::test]
async fn dashboard_oidc_login_returns_only_to_the_dashboard() {
    let fixture = Fixture::start().await;
    for next in ["https://other.example/ui/", "//other.example", "/ui/../api", "/ui/%2E./api", "/ui/..\\api", "/ui/\n"]
    {
        assert_eq!(location(&fixture.log_in(next).await), "/ui/", "{next}");
    }
}

#[tokio::test]
async fn dashboard_oidc_login_reports_failures() {
    let fixture = Fixture::start().await;
    let (other_browser, _) = fixture.begin("").await;
    let (browser, query) = fixture.begin("").await;
    for (browser, result, expected) in [
        (&other_browser, "code=a%2Bcode", "expired"),
        (&browser.with("cookie", ""), "code=a%2Bcode", "expired"),
        (&browser, "code=a%2Bcode&iss=https://other.example", "expired"),
        (&browser, "error=access_denied&error_description=Send+your+token", "denied"),
        (&browser, "code=wrong", "issuer"),
    ] {
        assert_eq!(login_error(&browser.get(&callback(result, &query)).await), expected, "{result}");
    }
    assert_eq!(login_error(&browser.get("/ui/auth/oidc?issuer=unknown").await), "issuer");
    for (overrides, expected) in [(json!({ "nonce": "old" }), "issuer"), (json!({ "aud": "other" }), "denied")] {
        fixture.issuer.state.lock().overrides = overrides;
        assert_eq!(login_error(&fixture.log_in("").await), expected);
    }
}

#[tokio::test]
async fn dashboard_oidc_exchange_waits_for_its_turn() {
    let fixture = Fixture::start().await;
    let (browser, query) = fixture.begin("").await;
    let path = callback("code=wrong", &query);
    for response in futures::future::join_all((0..=MAX_EXCHANGES).map(|_| browser.get(&path))).await {
        assert_eq!(login_error(&response), "issuer", "every code reaches the issuer");
    }
}

#[tokio::test]
async fn dashboard_oidc_exchanges_are_limited_by_client_address() {
    let fixture = Fixture::start().await;
    let (browser, query) = fixture.begin("").await;
    let path = callback("code=wrong", &query);
    // The addresses only label requests within the process.
    let from = |sender: &str, named: &str| {
        let mut client = browser.with("x-real-ip", named);
        client.peer.client = Some(ConnectionOrigin { address: sender.parse().unwrap(), via: None });
        client
    };
    for _ in 0..ADDRESS_RATE.burst {
        assert_eq!(login_error(&from("192.0.2.1:1", "").get(&path).await), "issuer");
    }
    for (sender, named, expected) in [
        ("192.0.2.1:2", "", "unavailable"),
        ("192.0.2.1:2", "192.0.2.2", "unavailable"),
        ("127.0.0.1:2", "192.0.2.1", "unavailable"),
        ("127.0.0.1:2", "192.0.2.2", "issuer"),
        ("192.0.2.3:2", "192.0.2.1", "issuer"),
    ] {
        assert_eq!(login_error(&from(sender, named).get(&path).await), expected, "{sender} for {named}");
    }
}

#[tokio::test]
async fn dashboard_oidc_session_is_renewed_once_until_the_issuer_refuses() {
    let fixture = Fixture::start().await;
    let browser = Browser::new(&fixture.api).with_cookie_of(&fixture.log_in("").await);
    for renewal in 1..=2 {
        fixture.api.set_time(u64::from(renewal) * TOKEN_SECONDS);
        let responses = futures::future::join_all((0..4).map(|_| browser.get(SESSION))).await;
        assert!(responses.iter().all(|response| response.code == 200), "{responses:?}");
        assert_eq!(fixture.issuer.state.lock().issued, 1 + renewal);
    }
    fixture.issuer.state.lock().is_user_disabled = true;
    fixture.api.set_time(3 * TOKEN_SECONDS);
    assert_eq!(browser.get(SESSION).await.code, 401);
    assert_eq!(fixture.api.get("/shoal/v1/sessions").await["items"], json!([]));
}

#[tokio::test]
async fn dashboard_oidc_session_cannot_become_another_user() {
    let fixture = Fixture::start().await;
    let browser = Browser::new(&fixture.api).with_cookie_of(&fixture.log_in("").await);
    fixture.issuer.state.lock().overrides = json!({ "sub": "joe" });
    fixture.api.set_time(TOKEN_SECONDS);
    assert_eq!(browser.get(SESSION).await.code, 401);
}
