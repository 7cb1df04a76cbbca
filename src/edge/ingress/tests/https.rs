//! The default redirect to HTTPS, from the Ingress to the response.

use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use serde_json::{Value, json};

use super::site::{Site, add_secret, server, summary};
use super::{config, put};
use shoal_kube::resource::id;
use shoal_plan::Snapshot;
use shoal_plan::cluster::defaults::initial_labels;
use shoal_plan::net::ingress::{self, ALLOW_HTTP_WRITES};
use shoal_route::table::MaterialKind;

const OPT_OUT: (&str, &str) = ("nginx.ingress.kubernetes.io/ssl-redirect", "false");
const WRITES: (&str, &str) = (ALLOW_HTTP_WRITES, "inherited");
const BASIC: [(&str, &str); 2] =
    [("nginx.ingress.kubernetes.io/auth-type", "basic"), ("nginx.ingress.kubernetes.io/auth-secret", "users")];
/// The name and the first and last year of a certificate.
const VALID: Option<(&str, i32, i32)> = Some(("a.test", 2000, 2200));
const REDIRECT: &str = "308 https://a.test/a?b";

/// Serves `a.test` with a `tls` entry. The backend asks for a password at `/private`.
async fn start(annotations: &[(&str, &str)], certificate: Option<(&str, i32, i32)>) -> Site {
    start_with_rule("a.test", annotations, certificate).await
}

async fn start_with_rule(host: &str, annotations: &[(&str, &str)], certificate: Option<(&str, i32, i32)>) -> Site {
    let endpoint = server(|request| async move {
        let status = if request.uri().path() == "/private" { 401 } else { 200 };
        http::Response::builder().status(status).header("www-authenticate", "Basic realm=x")
    });
    let port = json!({ "name": endpoint.await.to_string(), "port": 80 });
    let mut snapshot = Snapshot::default();
    put(&mut snapshot, id::NAMESPACES, "", "kube-system", json!({ "metadata": { "labels": initial_labels() } }));
    put(&mut snapshot, id::INGRESS_CLASSES, "", "own", json!({ "spec": { "controller": ingress::CONTROLLER } }));
    put(&mut snapshot, id::SERVICES, "shop", "web", json!({ "spec": { "ports": [port] } }));
    let backend = json!({ "service": { "name": "web", "port": { "number": 80 } } });
    let rules =
        json!([{ "host": host, "http": { "paths": [{ "path": "/", "pathType": "Prefix", "backend": backend }] } }]);
    let tls = json!([{ "hosts": ["a.test"], "secretName": "tls" }]);
    let spec = json!({ "ingressClassName": "own", "rules": rules, "tls": tls });
    let annotations: Value = annotations.iter().copied().collect();
    put(
        &mut snapshot,
        id::INGRESSES,
        "shop",
        "web",
        json!({ "metadata": { "annotations": annotations }, "spec": spec }),
    );
    let mut config = config(ingress::translate(&snapshot, &snapshot.projection()).unwrap());
    add_secret(&mut config, "users", MaterialKind::PasswordFile, &[("auth", "ann:{PLAIN}secret")]);
    if let Some((name, first_year, last_year)) = certificate {
        let mut parameters = CertificateParams::new([name.to_owned()]).unwrap();
        parameters.not_before = date_time_ymd(first_year, 1, 1);
        parameters.not_after = date_time_ymd(last_year, 1, 1);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let chain = parameters.self_signed(&key).unwrap().pem();
        add_secret(
            &mut config,
            "tls",
            MaterialKind::Certificate,
            &[("tls.crt", &chain), ("tls.key", &key.serialize_pem())],
        );
    }
    Site::start(config)
}

async fn check(site: &Site, rows: &[(&str, &[(&str, &str)], &str)]) {
    for (line, headers, expected) in rows {
        assert_eq!(summary(&site.send(line, headers).await, &["location"]), *expected, "{line} {headers:?}");
    }
}

#[tokio::test]
async fn https_redirect_needs_a_valid_certificate() {
    shoal_world::test_clock::exclude_stalls();
    for (certificate, expected) in [
        (VALID, REDIRECT),
        (None, "200 -"),
        (Some(("b.test", 2000, 2200)), "200 -"),
        (Some(("a.test", 2000, 2001)), "200 -"),
        (Some(("a.test", 2199, 2200)), "200 -"),
    ] {
        check(&start(&[], certificate).await, &[("GET /a?b", &[], expected), ("POST /a?b", &[], expected)]).await;
    }
}

#[tokio::test]
async fn https_redirect_covers_a_host_that_a_pattern_serves() {
    shoal_world::test_clock::exclude_stalls();
    for pattern in ["", "*.test"] {
        for (certificate, expected) in [(VALID, REDIRECT), (None, "200 -")] {
            check(&start_with_rule(pattern, &[], certificate).await, &[("GET /a?b", &[], expected)]).await;
        }
    }
}

#[tokio::test]
async fn https_redirect_spares_challenges_cdns_and_exempt_requests() {
    shoal_world::test_clock::exclude_stalls();
    let rows: [(_, &[_], _); 7] = [
        ("GET /.well-known/acme-challenge/x", &[], "200 -"),
        ("GET /a?b", &[("x-forwarded-proto", "https")], "200 -"),
        ("GET /a?b", &[("forwarded", "for=192.0.2.1; proto=https")], "200 -"),
        ("GET /a?b", &[("x-forwarded-proto", "http")], REDIRECT),
        ("GET /a?b", &[("x-amz-cf-id", "a")], "200 -"),
        ("GET /a?b", &[("cdn-loop", "a")], "200 -"),
        ("GET /a?b", &[("cdn-loop", "a"), ("x-forwarded-proto", "http")], REDIRECT),
    ];
    check(&start(&[], VALID).await, &rows).await;
    let rows: [(_, &[_], _); 4] = [
        ("GET /a?b", &[], REDIRECT),
        ("POST /a?b", &[], "200 -"),
        ("GET /a?b", &[("connection", "upgrade"), ("upgrade", "websocket")], "200 -"),
        ("POST /private", &[], "308 https://a.test/private"),
    ];
    check(&start(&[WRITES], VALID).await, &rows).await;
    check(&start(&[OPT_OUT], VALID).await, &[("GET /a?b", &[], "200 -")]).await;
}

#[tokio::test]
async fn https_redirect_replaces_a_request_for_a_password() {
    shoal_world::test_clock::exclude_stalls();
    let password = [("authorization", "Basic YW5uOnNlY3JldA==")];
    for (annotation, certificate) in [(WRITES, VALID), (WRITES, None), (OPT_OUT, VALID)] {
        let site = start(&[BASIC[0], BASIC[1], annotation], certificate).await;
        let rows: [(_, &[_], _); 4] = [
            ("GET /a?b", &[], REDIRECT),
            ("POST /a?b", &[], REDIRECT),
            ("POST /a?b", &password, "200 -"),
            ("GET /a?b", &[("x-forwarded-proto", "https")], "401 -"),
        ];
        check(&site, &rows).await;
    }
}
