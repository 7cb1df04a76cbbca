//! Snippets, response rewrites and `satisfy`, from the annotations of an Ingress to real connections.

use std::net::SocketAddr;

use http::Response;
use serde_json::{Value, json};

use super::protocols::echo;
use super::put;
use super::site::{Site, add_secret, backend, server, summary, with_rules};
use shoal_kube::resource::id;
use shoal_plan::Snapshot;
use shoal_plan::net::ingress;
use shoal_plan::net::services::Services;
use shoal_route::table::MaterialKind;

/// Serves the Ingress `shop/site` for `a.test`. The Secret `users` has the user `u` with the password `p`.
fn serve(annotations: &[(&str, &str)], endpoint: SocketAddr) -> Site {
    let mut snapshot = Snapshot::default();
    put(&mut snapshot, id::INGRESS_CLASSES, "", "own", json!({ "spec": { "controller": ingress::CONTROLLER } }));
    let annotations: Value =
        annotations.iter().map(|(name, value)| (format!("nginx.ingress.kubernetes.io/{name}"), *value)).collect();
    let to = json!({ "service": { "name": "web", "port": { "number": 80 } } });
    let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": to }]);
    let spec = json!({ "ingressClassName": "own", "rules": [{ "host": "a.test", "http": { "paths": paths } }] });
    put(
        &mut snapshot,
        id::INGRESSES,
        "shop",
        "site",
        json!({ "metadata": { "annotations": annotations }, "spec": spec }),
    );
    let table = ingress::translate(&snapshot, &snapshot.projection::<Services>()).unwrap();
    let mut rule = table.routers.values().find_map(|router| router.hosts.get("a.test")).unwrap()[0].clone();
    rule.backends = vec![backend(&[endpoint])];
    let mut config = with_rules(vec![rule]);
    add_secret(&mut config, "users", MaterialKind::PasswordFile, &[("auth", "u:{PLAIN}p\n")]);
    Site::start(config)
}

/// Responds with the status in `x-status`, and with a header `NAME` for each `send-NAME` of the request.
async fn scripted() -> SocketAddr {
    server(|request| async move {
        let status = request.headers().get("x-status").map_or("200", |status| status.to_str().unwrap());
        let mut response = Response::builder().status(status);
        for (name, value) in request.headers() {
            if let Some(name) = name.as_str().strip_prefix("send-") {
                response = response.header(name, value);
            }
        }
        response
    })
    .await
}

#[tokio::test]
async fn snippet_sets_request_headers_from_variables() {
    let snippet = r#"proxy_set_header X-To $service_name.$namespace:$service_port;
        proxy_set_header X-From "$http_x_gone|$cookie_b|$arg_c|$http_x_forwarded_for";
        proxy_set_header X-Gone ""; proxy_set_header X-Id $req_id; more_set_headers "Id: $request_id";
        more_set_input_headers -r "X-Absent: 1"; more_clear_input_headers Content-* H*;"#;
    let site = serve(&[("configuration-snippet", snippet), ("rewrite-target", "/$http_x_gone")], echo().await);
    let headers =
        [("x-gone", "a z"), ("cookie", "a=1; b=2"), ("x_to", "x"), ("x-forwarded-for", "x"), ("x-body", "hello")];
    let response = site.send("POST /?c=3", &headers).await;
    assert_eq!(summary(&response, &["seen-x-to", "seen-x-from"]), "200 web.shop:80 a z|2|3|127.0.0.1");
    assert_eq!(summary(&response, &["seen-x-gone", "seen-x_to", "seen-x-absent"]), "200 - - -");
    assert_eq!(summary(&response, &["seen-content-length", "seen-host", "seen-path"]), "200 5 a.test /a%20z");
    assert_eq!(response.headers()["id"], response.headers()["seen-x-id"]);
}

#[tokio::test]
async fn snippet_replaces_the_host() {
    let site = serve(&[("configuration-snippet", "proxy_set_header Host b.test;")], echo().await);
    let response = site.send("GET /", &[]).await;
    assert_eq!(summary(&response, &["seen-host"]), "200 b.test");
}

#[tokio::test]
async fn snippet_sets_response_headers_by_status_and_type() {
    let location = r#"add_header A $upstream_http_a-1; proxy_hide_header A; add_header B "x;
        y" always; more_set_headers -s '404 500' 'C: $status'; more_clear_headers -t text/html D*;"#;
    let of_server = "more_set_headers 'C: server'; add_header E overridden;";
    let site = serve(&[("configuration-snippet", location), ("server-snippet", of_server)], scripted().await);
    for (status, media_type, expected) in
        [("200", "text/html; charset=utf-8", "200 a-1 x; y server - -"), ("404", "text/plain", "404 - x; y 404 d -")]
    {
        let headers = [("x-status", status), ("send-content-type", media_type), ("send-a", "a"), ("send-d1", "d")];
        assert_eq!(summary(&site.send("GET /", &headers).await, &["a", "b", "c", "d1", "e"]), expected);
    }
}

#[tokio::test]
async fn snippet_variables_see_edited_input_headers() {
    let growth = "more_set_input_headers 'Big: x$http_big$http_big';".repeat(16);
    let snippet = format!(
        "more_clear_input_headers X-U*; more_set_input_headers 'A: [$http_x_user]'; {growth}
        proxy_set_header B $http_a$http_big; proxy_set_header Big '';"
    );
    let site = serve(&[("configuration-snippet", snippet.as_str())], echo().await);
    let response = site.send("GET /", &[("x-user", "client"), ("a", "client")]).await;
    assert_eq!(summary(&response, &["seen-a", "seen-b"]), "200 [] []");
}

#[tokio::test]
async fn snippet_describes_the_connection_and_replaces_validators() {
    let snippet = "more_set_headers 'A http://a\tb' 'B : [$ssl_protocol$ssl_cipher]' 'C $remote_port' 'D $hostname';
        add_header ETag new; add_header Last-Modified '';";
    let site = serve(&[("configuration-snippet", snippet)], scripted().await);
    let response = site.send("GET /", &[("send-etag", "old"), ("send-last-modified", "old")]).await;
    assert_eq!(summary(&response, &["a", "b", "etag", "last-modified"]), "200 http://a b [] new -");
    assert!(response.headers()["c"].to_str().unwrap().parse::<u16>().unwrap() > 0);
    assert!(response.headers().contains_key("d"));
}

#[tokio::test]
async fn redirects_and_cookies_of_the_backend_are_rewritten() {
    let annotations = [
        ("proxy-redirect-from", "/in/"),
        ("proxy-redirect-to", "/out/"),
        ("proxy-cookie-path", "/in /out"),
        ("proxy-cookie-domain", "in.test $host"),
        ("configuration-snippet", r"proxy_redirect ~*^http://in:\d+(/.*) https://$host$1;"),
    ];
    let site = serve(&annotations, scripted().await);
    for (name, sent, expected) in [
        ("location", "/in/a?b", "http://a.test/out/a?b"),
        ("location", "http://IN:81/a", "https://a.test/a"),
        ("location", "/x/in/", "/x/in/"),
        ("refresh", "3; URL=/in/a", "3; URL=/out/a"),
        (
            "set-cookie",
            "path=/in; Path=/in/a; Secure; domain=.IN.test",
            "path=/in; Path=/out/a; Secure; domain=.a.test",
        ),
        ("set-cookie", "a=1;Domain=x.in.test", "a=1;Domain=x.in.test"),
    ] {
        let header = format!("send-{name}");
        assert_eq!(site.send("GET /", &[(header.as_str(), sent)]).await.headers()[name], expected);
    }
}

#[tokio::test]
async fn satisfy_any_admits_by_address_password_or_service() {
    let url = format!("http://auth.test:{}/", scripted().await.port());
    for (ranges, credentials, verdict, expected) in [
        (("allowlist-source-range", "127.0.0.1"), "Basic dTp4", "500", "200 - - -"),
        (("allowlist-source-range", "10.0.0.0/8"), "Basic dTpw", "500", "200 - - -"),
        (("allowlist-source-range", "10.0.0.0/8"), "Basic dTp4", "200", "200 GET GET -"),
        (("allowlist-source-range", "10.0.0.0/8"), "Basic dTp4", "500", "500 - - -"),
        (("denylist-source-range", "10.0.0.0/8"), "Basic dTp4", "403", "401 - - -"),
    ] {
        let annotations = [
            ranges,
            ("satisfy", "any"),
            ("auth-type", "basic"),
            ("auth-secret", "users"),
            ("auth-url", url.as_str()),
            ("auth-response-headers", "X-User"),
            ("auth-snippet", "proxy_set_header Send-X-User $request_method;"),
            ("configuration-snippet", "proxy_set_header X-Copy $user; auth_request_set $user $upstream_http_x_user;"),
        ];
        let headers = [("authorization", credentials), ("x-status", verdict), ("x-user", "x"), ("x-copy", "x")];
        let response = serve(&annotations, echo().await).send("GET /", &headers).await;
        assert_eq!(summary(&response, &["seen-x-user", "seen-x-copy", "seen-authorization"]), expected, "{ranges:?}");
    }
}

#[tokio::test]
async fn sub_filter_changes_only_uncompressed_bodies_of_its_types() {
    for (headers, expected) in [
        ("'Content-Type: text/html; charset=utf-8'", "<x></head><x></head></he"),
        ("'Content-Type: text/css'", "<x></head><x></head></he"),
        ("'Content-Type: image/png'", "</HEAD></head></he"),
        ("'Content-Type: text/html' 'Content-Encoding: gzip'", "</HEAD></head></he"),
    ] {
        let snippet = format!(
            "sub_filter '</head>' '<x></head>'; sub_filter_once off; sub_filter_types text/css;
            more_set_headers 'ETag: 1' {headers};"
        );
        let site = serve(&[("configuration-snippet", snippet.as_str())], echo().await);
        let response = site.send("POST /", &[("x-body", "</HEAD></head></he")]).await;
        assert_eq!(String::from_utf8_lossy(response.body()), expected, "{headers}");
        assert_eq!(response.headers().contains_key("etag"), !expected.contains("<x>"), "{headers}");
    }
}
