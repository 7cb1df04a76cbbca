//! The separation of proxied content from the dashboard.

use http::{Request, Response};
use serde_json::json;

use super::browser::{Browser, SESSION};
use crate::handlers::isolation::Isolation;
use crate::request::body;
use crate::request::peer::Peer;
use crate::server::service::tests::TestApi;
use shoal_registry::identity::Identity;

#[tokio::test]
async fn dashboard_origin_sandboxes_proxied_content_except_through_kubectl_proxy() {
    let api = TestApi::start().await;
    api.ok("POST", "/api/v1/nodes", json!({ "metadata": { "name": "n1" } })).await;
    let kubectl = ("x-forwarded-for", "127.0.0.1");
    for (headers, is_sandboxed) in
        [(vec![], true), (vec![kubectl, ("x-forwarded-proto", "https")], true), (vec![kubectl], false)]
    {
        let response = api.with("GET", "/api/v1/nodes/n1/proxy/logs/a", &headers, "").await;
        let policy = response.headers.get("content-security-policy").map_or("", |value| value.to_str().unwrap());
        assert_eq!((response.code, policy.starts_with("sandbox ")), (200, is_sandboxed), "{headers:?}");
        assert!(!policy.contains("allow-same-origin"));
    }
}

#[tokio::test]
async fn dashboard_cookies_are_hidden_from_proxied_servers() {
    let api = TestApi::start().await;
    let cookies = format!("theme=dark; {}; a=b", Browser::log_in(&api).await.cookie());
    let request = Request::get("/").header("cookie", cookies).body(body::empty()).unwrap();
    let mut incoming = api.service.identify(request, &Peer::local(Identity::admin())).await.unwrap();
    let isolation = Isolation::prepare(&mut incoming, true);
    assert_eq!(incoming.headers["cookie"], "theme=dark; a=b");

    let response = Response::builder()
        .header("set-cookie", "__Host-shoal-session=other; Secure; Path=/")
        .header("set-cookie", "theme=light")
        .header("service-worker-allowed", "/")
        .header("content-security-policy", "img-src 'self'");
    let response = isolation.apply(response.body(body::empty()).unwrap());
    let values = |name: &str| response.headers().get_all(name).iter().collect::<Vec<_>>();
    assert_eq!(values("set-cookie"), ["theme=light"]);
    assert_eq!((values("service-worker-allowed").len(), values("content-security-policy").len()), (0, 2));
}

#[tokio::test]
async fn dashboard_turned_off_serves_no_path_and_sandboxes_no_page() {
    let api = TestApi::start().await;
    api.ok("POST", "/api/v1/nodes", json!({ "metadata": { "name": "n1" } })).await;
    let browser = Browser::log_in(&api).await;
    api.service.set_dashboard_enabled(false);
    for path in ["/ui", "/ui/", "/ui/assets/main-1.js", SESSION, "/ui/auth/oidc", "/ui/api/version", "/ui/stream"] {
        let response = browser.get(path).await;
        assert_eq!((response.code, response.text.contains("dashboard.enabled")), (404, true), "{path}");
    }
    let page = browser.with("accept", "text/html,*/*;q=0.8").get("/ui/").await;
    assert_eq!((page.code, page.text.starts_with("the dashboard is turned off")), (404, true));
    let proxied = api.with("GET", "/api/v1/nodes/n1/proxy/logs/a", &[], "").await;
    assert_eq!((proxied.code, proxied.headers.get("content-security-policy")), (200, None));
}
