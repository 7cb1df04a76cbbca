//! The effect of each annotation on the rules of one host.

use std::time::Duration;

use super::*;
use crate::cluster::quorum::QuorumPolicy;
use crate::cluster::settings::LiveValues;
use crate::net::proxy_settings::{AcmeSettings, IngressSettings};
use shoal_route::backend::Trust;
use shoal_route::filter::RouteFilter;

/// Builds an Ingress. `annotations` has `NAME=VALUE` of ingress-nginx, separated by ` & `. `paths` has `PATH>SERVICE`,
/// separated by spaces; a path starts with `=` if it is `Exact`, and with `~` if it is `ImplementationSpecific`.
pub(super) fn ingress(class: &str, host: &str, paths: &str, annotations: &str) -> Value {
    let paths = paths.split_whitespace().map(|text| {
        let (text, service) = text.rsplit_once('>').unwrap();
        let kinds = [("=", "Exact"), ("~", "ImplementationSpecific"), ("", "Prefix")];
        kinds.iter().find_map(|(mark, kind)| Some(path(text.strip_prefix(mark)?, kind, service))).unwrap()
    });
    let annotations = annotations.split(" & ").filter_map(|pair| pair.split_once('=')).map(|(name, value)| {
        let key = if name.contains('/') { name.to_owned() } else { format!("nginx.ingress.kubernetes.io/{name}") };
        (key, value)
    });
    let spec = json!({ "ingressClassName": class, "rules": [rule(host, &paths.collect::<Vec<_>>())] });
    json!({ "annotations": annotations.collect::<Value>(), "spec": spec })
}

pub(super) fn with_tls(mut ingress: Value, secret: &str) -> Value {
    ingress["spec"]["tls"] = json!([{ "hosts": [ingress["spec"]["rules"][0]["host"]], "secretName": secret }]);
    ingress
}

pub(super) fn configure(snapshot: &mut Snapshot, ingress: IngressSettings, email: Option<&str>) {
    snapshot.set_input(LiveValues {
        failure_policy: Default::default(),
        pools: Vec::new(),
        routed_from: Vec::new(),
        ingress,
        acme: AcmeSettings { email: email.map(str::to_owned), ..AcmeSettings::default() },
        decide_after: Duration::ZERO,
        quorum: QuorumPolicy { voters_max: 1, replace_after: Duration::ZERO },
        standbys: 0,
        replace_before_eviction: false,
        replace_standby_after: Duration::ZERO,
    });
}

/// [`cluster`] with the class `nginx` served, and with these Ingresses in `shop`, oldest first.
pub(super) fn serving(ingresses: &[Value]) -> Snapshot {
    let mut snapshot = cluster();
    configure(&mut snapshot, IngressSettings { serves_nginx_class: true, ..IngressSettings::default() }, None);
    for (nth, body) in ingresses.iter().enumerate() {
        put(&mut snapshot, id::INGRESSES, "shop", &format!("new-{nth}"), "2026-03-01T00:00:00Z", body.clone());
    }
    snapshot
}

/// `expected` has `PATH>RESULT` for the host `a.test`, separated by spaces.
#[track_caller]
fn expect(ingresses: &[Value], expected: &str) {
    let table = table(&serving(ingresses));
    for (path, result) in expected.split_whitespace().map(|pair| pair.rsplit_once('>').unwrap()) {
        assert_eq!(routed(&table, "a.test", path), result, "{path} with {ingresses:?}");
    }
}

fn single(class: &str, annotations: &str) -> RouteRule {
    rule_for(&table(&serving(&[ingress(class, "a.test", "/>shop", annotations)])), "a.test/x").clone()
}

fn filter_names(rule: &RouteRule) -> String {
    let name = |filter| format!("{filter:?}").chars().take_while(char::is_ascii_alphabetic).collect::<String>();
    rule.filters.iter().map(name).collect::<Vec<_>>().join(" ")
}

const BASIC: &str = "auth-type=basic & auth-secret=users";

#[test]
fn annotations_set_the_fields_of_their_filters() {
    for (annotations, parts) in [
        ("force-ssl-redirect=true", "RedirectToHttps { status: 308 }"),
        ("permanent-redirect=https://b.test$request_uri", "Value(RequestUri) & keeps_query: false, status: 301"),
        ("permanent-redirect=/b & permanent-redirect-code=308", "status: 308"),
        ("permanent-redirect=/b & temporal-redirect=/c & temporal-redirect-code=200", "Text(\"/c\") & status: 302"),
        ("rewrite-target=https://b.test/", "RedirectTo & keeps_query: true, status: 302"),
        ("upstream-vhost=b.test:8080", "RewriteHost(Template([Text(\"b.test:8080\")]))"),
        ("x-forwarded-prefix=/app", "set: [(\"x-forwarded-prefix\", \"/app\")]"),
        ("denylist-source-range=10.0.0.1, fd00::/8", "allow: None & 10.0.0.1 & fd00::"),
        ("whitelist-source-range=10.0.0.0/8 & allowlist-source-range=11.0.0.0/8", "allow: Some & 11.0.0.0"),
        ("enable-cors=true", "origins: [\"*\"] & allows_credentials: true, max_age_seconds: 1728000, is_nginx: true"),
        ("enable-cors=true & cors-allow-origin=b.test, https://*.c.test", "origins: [\"https://*.c.test\"]"),
        ("enable-cors=true & cors-allow-origin=b.test & cors-allow-credentials=no", "origins: [] & credentials: false"),
        ("enable-cors=true & cors-allow-methods=PUT, GET & cors-expose-headers=X-A", "[\"PUT\", \"GET\"] & [\"X-A\"]"),
        (
            "auth-type=basic & auth-secret=shop/users & auth-secret-type=auth-map & auth-realm=A b",
            "true, realm: \"A b\"",
        ),
        ("auth-url=https://$host/auth & auth-signin=/in & auth-method=post", "Some(\"POST\") & parameter: \"rd\""),
        ("auth-url=http://a$request_uri & auth-response-headers=X-A, X-B", "[\"X-A\", \"X-B\"]"),
        ("auth-url=http://a & auth-always-set-cookie=true & auth-request-redirect=/r", "/r & sets_cookie: true"),
        ("auth-tls-secret=shop/ca & auth-tls-pass-certificate-to-upstream=true", "required: true & forwarded: true"),
        ("auth-tls-secret=ca & auth-tls-verify-client=optional & auth-tls-error-page=/e", "required: false & /e"),
        ("auth-tls-secret=ca & auth-tls-match-cn=CN=(a|b)", "Anywhere(\"CN=(a|b)\")"),
        (
            "auth-tls-secret=ca & auth-tls-verify-client=off",
            "[RequestHeaders(HeaderChanges { remove: [\"ssl-client-verify",
        ),
        ("limit-rps=2", "shop/new-0/rps\", requests_per_minute: 120, burst: 10, concurrent: 0 & status: 503"),
        ("limit-rpm=7 & limit-burst-multiplier=1 & limit-whitelist=10.0.0.0/8", "minute: 7, burst: 7 & 10.0.0.0"),
        ("limit-connections=3", "requests_per_minute: 0, burst: 0, concurrent: 3"),
    ] {
        let filters = format!("{:?}", single(CLASS, annotations).filters);
        assert!(parts.split(" & ").all(|part| filters.contains(part)), "{annotations}: {filters}");
    }
}

#[test]
fn filters_check_access_before_they_change_or_redirect_a_request() {
    let access = format!(
        "{BASIC} & auth-url=http://a & auth-tls-secret=ca & enable-cors=true & limit-rps=1 & \
         denylist-source-range=10.0.0.0/8 & force-ssl-redirect=true"
    );
    let checks = "RedirectToHttps SourceRanges RateLimit ClientCertificate Cors BasicAuth ExternalAuth";
    for (more, last) in
        [("rewrite-target=/b & upstream-vhost=b", "RewritePath RewriteHost"), ("temporal-redirect=/b", "RedirectTo")]
    {
        assert_eq!(filter_names(&single(CLASS, &format!("{access} & {more}"))), format!("{checks} {last}"));
    }
    let table = table(&serving(&[ingress(CLASS, "a.test", "/>shop", &format!("{access} & app-root=/app"))]));
    assert_eq!(filter_names(rule_for(&table, "a.test/")), format!("{checks} RedirectTo"));
    assert_eq!(routed(&table, "a.test", "/app"), "shop+guard");
}

#[test]
fn invalid_access_rules_and_destinations_close_only_their_own_ingress() {
    for annotations in [
        "auth-type=digest & auth-secret=users",
        "auth-type=basic & auth-secret=other/users",
        "auth-type=basic & auth-secret=users & auth-secret-type=ldap",
        "auth-secret=users",
        "auth-signin=https://b.test",
        "auth-url=b.test/auth",
        "auth-url=http://b.test$args",
        "auth-url=http://b.test/$geoip_city",
        "auth-url=http://$http_x_server/",
        "auth-url=http://b.test & auth-snippet=return 200;",
        "auth-url=http://b.test & auth-proxy-set-headers=shop/headers",
        "auth-url=http://b.test & auth-response-headers=X-A: b",
        "auth-url=http://b.test & auth-signin=/in\r\nX-A: b",
        "auth-url=http://b.test & auth-signin-redirect-param=a=b",
        "auth-tls-secret=other/ca",
        "auth-tls-secret=ca & auth-tls-verify-client=maybe",
        "auth-tls-secret=ca & auth-tls-match-cn=CN=(",
        "auth-tls-secret=ca & auth-tls-verify-client=off & auth-tls-match-cn=CN=a",
        "auth-tls-verify-client=on",
        "whitelist-source-range=10.0.0.0/8, office",
        "whitelist-source-range=,",
        "denylist-source-range=10.0.0.0/33",
        "ssl-passthrough=true & whitelist-source-range=10.0.0.0/8",
        "configuration-snippet=deny all;",
        "auth-not-invented-yet=1",
        "backend-protocol=FCGI",
        "proxy-ssl-secret=other/client",
        "proxy-ssl-verify=on & proxy-ssl-name=$host",
        "rewrite-target=/a\r\nX-A: b",
        "permanent-redirect=https://b.test\nSet-Cookie: a=b",
        "permanent-redirect=javascript:alert(1)",
        "use-regex=yes",
    ] {
        let site = ingress(CLASS, "a.test", "/>shop", "");
        expect(&[site, ingress(CLASS, "a.test", "/admin>deep", annotations)], "/admin/x>503 />shop");
    }
}

#[test]
fn other_invalid_and_disabled_values_change_nothing() {
    for annotations in [
        "upstream-vhost=b.test\r\nX-A: b",
        "upstream-vhost=b.test/x",
        "x-forwarded-prefix=/a\nX-A: b",
        "proxy-read-timeout=0 & proxy-send-timeout=-1 & proxy-connect-timeout=soon",
        "proxy-body-size=99999999999999g",
        "limit-rps=many & ssl-redirect=yes & app-root=app & affinity=ip",
        "whitelist-source-range=0.0.0.0/0,::/0 & denylist-source-range= & auth-type=none & auth-url=",
        "cors-allow-origin=* & canary-weight=100 & session-cookie-name=a",
    ] {
        assert_eq!(single(CLASS, annotations), single(CLASS, ""), "{annotations}");
    }
    let realm = single(CLASS, &format!("{BASIC} & auth-realm=a\", charset=\"b"));
    assert_eq!(realm, single(CLASS, BASIC));
}

#[test]
fn only_the_class_nginx_has_the_defaults_of_ingress_nginx() {
    let limits = |class, annotations| {
        let policy = single(class, annotations).policy.unwrap_or_default();
        let seconds = [policy.connect_timeout, policy.read_timeout, policy.send_timeout];
        (seconds.map(|timeout| timeout.map_or(0, |timeout| timeout.as_secs())), policy.max_body)
    };
    assert_eq!(single(CLASS, "").policy, None);
    for (class, annotations, expected) in [
        (NGINX_CLASS, "", (true, Some(true))),
        (NGINX_CLASS, "proxy-request-buffering=off", (true, Some(false))),
        (CLASS, "proxy-request-buffering=on", (false, Some(true))),
    ] {
        let policy = single(class, annotations).policy.unwrap();
        assert_eq!((policy.has_nginx_defaults, policy.buffers_request), expected);
    }
    assert_eq!(limits(NGINX_CLASS, ""), ([5, 60, 60], Some(1 << 20)));
    assert_eq!(limits(NGINX_CLASS, "proxy-read-timeout=600 & proxy-body-size=0"), ([5, 600, 60], Some(0)));
    assert_eq!(limits(CLASS, "proxy-send-timeout=7s & proxy-body-size=8M"), ([0, 0, 7], Some(8 << 20)));
    for (class, has_tls, annotations, plain, encrypted) in [
        (CLASS, true, "", "", ""),
        (CLASS, true, "ssl-redirect=true", "RedirectToHttps", "RedirectToHttps"),
        (CLASS, false, "ssl-redirect=true", "", ""),
        (NGINX_CLASS, false, "", "", ""),
        (NGINX_CLASS, true, "", "RedirectToHttps ResponseHeaders", "RedirectToHttps ResponseHeaders"),
        (NGINX_CLASS, true, "ssl-redirect=false", "", "ResponseHeaders"),
    ] {
        let body = ingress(class, "a.test", "/>shop", annotations);
        let table = table(&serving(&[if has_tls { with_tls(body, "cert") } else { body }]));
        let names = ["a.test/", "https://a.test/"].map(|url| filter_names(rule_for(&table, url)));
        assert_eq!(names, [plain, encrypted], "{class} {has_tls} {annotations}");
    }
}

#[test]
fn settings_select_what_is_served() {
    let mut snapshot = serving(&[ingress(NGINX_CLASS, "a.test", "/>shop", "")]);
    configure(&mut snapshot, IngressSettings::default(), None);
    assert_eq!(routed(&table(&snapshot), "a.test", "/"), "404");
    configure(&mut snapshot, IngressSettings { is_enabled: false, ..IngressSettings::default() }, None);
    assert_eq!(translate(&snapshot, &snapshot.projection()), None);
    assert!(tls_hosts(&snapshot).is_empty());
}

#[test]
fn regular_expressions_affect_other_ingresses_only_in_the_class_nginx() {
    let site = |class| ingress(class, "a.test", "/>shop =/one>exact /dir>deep ~/text>late /a(>wild", "");
    let regex = |class| ingress(class, "a.test", "~/v[0-9]+/>rest", "use-regex=true");
    expect(&[site(CLASS), regex(CLASS)], "/V12/x>rest /vx/>shop /one/x>shop /dirty>shop /text.php>shop");
    expect(&[site(CLASS), regex(NGINX_CLASS)], "/v1/>rest /one/x>shop /dirty>shop");
    expect(&[site(NGINX_CLASS)], "/one/x>shop /dirty>shop /text.php>late /TEXT>shop");
    expect(&[site(NGINX_CLASS), regex(NGINX_CLASS)], "/v1/>rest /ONE/x>exact /dirty>deep /a(b>wild /x>shop");
}

#[test]
fn rewrite_target_substitutes_the_groups_of_its_path() {
    for (paths, annotations, request, expected) in [
        ("~/app(/|$)(.*)>shop", "use-regex=true & rewrite-target=/$2", "/app/x/y", "/x/y"),
        ("~/app(/|$)(.*)>shop", "rewrite-target=/v2/$2", "/app", "/v2/"),
        ("/app/>shop", "rewrite-target=/", "/app/x", "/"),
    ] {
        for class in [CLASS, NGINX_CLASS] {
            let table = table(&serving(&[ingress(class, "a.test", paths, annotations)]));
            let rule = rule_for(&table, &format!("a.test{request}"));
            let [RouteFilter::RewritePath(rewrite)] = &rule.filters[..] else { panic!("{rule:?}") };
            assert_eq!(rewrite.apply(request, None, |_, _| {}).unwrap(), expected, "{class} {paths}");
        }
    }
    assert_eq!(single(NGINX_CLASS, "rewrite-target=/").filters, []);
}

#[test]
fn an_invalid_regular_expression_closes_its_own_paths() {
    let site = || ingress(CLASS, "a.test", "/>shop /admin/docs>late", "");
    let regex = |paths, more| ingress(CLASS, "a.test", paths, &format!("use-regex=true & {more}"));
    expect(&[site(), regex("~/admin/(?=docs)>deep /ok>exact", "")], "/admin/x>503 /admin/docs>late /ok>exact />shop");
    expect(&[site(), regex("~/admin/(?=docs)>deep", BASIC)], "/admin/x>503 /admin/docs>503 />shop");
    expect(&[site(), regex("~/big/a{6000}>deep", "")], "/big/a>503 />shop");
    expect(&[site(), regex("~/(?=admin)>deep", "")], "/x>shop");
    expect(&[site(), regex("~/(?=admin)>deep", BASIC)], "/x>503");
    expect(&[regex("~/(?=admin)>deep", "")], "/x>503");
}

#[test]
fn protected_paths_never_reach_an_open_route() {
    let site = || ingress(CLASS, "a.test", "/>shop /admin>shop", "");
    let guard = |paths, more| ingress(CLASS, "a.test", paths, &format!("{BASIC} & {more}"));
    expect(&[site(), guard("/admin>deep", "")], "/admin/x>deep+guard /admin;x>400 /administer>shop");
    expect(&[site(), guard("/admin>deep", "use-regex=true")], "/admin/x>deep+guard /ADMIN>deep+guard");
    expect(&[site(), guard("~/admin>deep", "")], "/admin.php>deep+guard");
    expect(&[site(), guard("~/secret/.*>deep", "")], "/secret/x>503");
    expect(&[guard("/>deep", ""), ingress(CLASS, "a.test", "/>shop", "server-snippet=x")], "/>503");
    for annotations in ["auth-url=https://$host/auth", "auth-tls-secret=ca"] {
        expect(&[ingress(CLASS, "", "/>shop", annotations)], "/>503");
    }
}

#[test]
fn acme_challenges_need_no_redirect_or_authentication() {
    let token = "/.well-known/acme-challenge/a-B_1";
    let strict = format!("{BASIC} & auth-tls-secret=ca & force-ssl-redirect=true & use-regex=true & rewrite-target=/b");
    let site = |paths: &str| with_tls(ingress(NGINX_CLASS, "a.test", paths, &strict), "cert");
    let solver = ingress(NGINX_CLASS, "a.test", &format!("~{token}>late"), "whitelist-source-range=0.0.0.0/0,::/0");
    for ingresses in [vec![site("/>shop"), solver], vec![site(&format!("/>shop ={token}>late"))]] {
        let table = table(&serving(&ingresses));
        assert_eq!(rule_for(&table, &format!("a.test{token}")).filters, []);
        assert_eq!(routed(&table, "a.test", token), "late");
        assert_eq!(routed(&table, "a.test", "/.well-known/acme-challenge/other"), "shop+guard");
    }
    expect(&[site("~/.well-known/acme-challenge/|/admin>deep")], "/admin>deep+guard");
}

#[test]
fn backend_protocol_and_app_protocol_select_tls_and_http2() {
    for (app_protocol, annotations, plain, encrypted) in [
        ("http", "", (false, false), (false, false)),
        ("https", "", (true, false), (true, false)),
        ("https", "backend-protocol=HTTP", (false, false), (false, false)),
        ("grpc", "", (false, true), (false, true)),
        ("http", "backend-protocol=https", (true, false), (true, false)),
        ("http", "backend-protocol=GRPC", (false, true), (false, true)),
        ("http", "backend-protocol=GRPCS", (true, true), (true, true)),
        ("http", "backend-protocol=AUTO_HTTP", (false, false), (true, false)),
    ] {
        let mut snapshot = serving(&[ingress(CLASS, "*.a.test", "/>shop", annotations)]);
        let spec = json!({ "ports": [{ "port": 80, "appProtocol": app_protocol }] });
        put(&mut snapshot, id::SERVICES, "shop", "shop", "2026-01-01T00:00:00Z", json!({ "spec": spec }));
        let table = table(&snapshot);
        let protocols = ["b.a.test/", "https://b.a.test/"].map(|url| {
            let backend = &rule_for(&table, url).backends[0];
            (backend.tls.is_some(), matches!(&backend.target, BackendTarget::Service(port) if port.is_h2c))
        });
        assert_eq!(protocols, [plain, encrypted], "{app_protocol} {annotations}");
    }
}

#[test]
fn proxy_ssl_annotations_configure_verification() {
    let secret = ObjectKey::new(id::SECRETS, "shop", "client");
    for (annotations, name, trust) in [
        ("", None, Trust::Unverified),
        ("proxy-ssl-name=b.test & proxy-ssl-server-name=on", Some("b.test"), Trust::Unverified),
        ("proxy-ssl-verify=on", Some("shop.shop.svc"), Trust::System),
        (
            "proxy-ssl-verify=on & proxy-ssl-secret=shop/client & proxy-ssl-name=b",
            Some("b"),
            Trust::Bundles(vec![secret.clone()]),
        ),
    ] {
        let tls = single(CLASS, &format!("backend-protocol=HTTPS & {annotations}")).backends[0].tls.clone().unwrap();
        assert_eq!((tls.server_name.as_deref(), &tls.trust), (name, &trust), "{annotations}");
        assert_eq!(tls.client_certificate.as_ref(), annotations.contains("secret").then_some(&secret));
    }
}

#[test]
fn external_name_services_are_backends() {
    for (ports, service, expected) in [
        (json!([]), "shop", "example.com:80"),
        (json!([]), "named", "503"),
        (json!([{ "name": "web", "port": 80, "targetPort": 8080 }]), "named", "example.com:8080"),
    ] {
        let mut snapshot = serving(&[ingress(CLASS, "a.test", &format!("/>{service}"), "")]);
        let spec = json!({ "type": "ExternalName", "externalName": "example.com.", "ports": ports });
        put(&mut snapshot, id::SERVICES, "shop", service, "2026-01-01T00:00:00Z", json!({ "spec": spec }));
        assert_eq!(routed(&table(&snapshot), "a.test", "/"), expected);
    }
}

#[test]
fn external_names_cannot_reach_the_api_and_can_be_turned_off() {
    for (name, allows_external_names, expected) in [
        ("web.blog.svc.cluster.local", true, "web.blog.svc.cluster.local:80"),
        ("web.blog.svc.cluster.local", false, "503"),
        ("kubernetes.default.svc.cluster.local.", true, "503"),
        ("alias.shop.svc.cluster.local", true, "503"),
        ("web.blog", true, "web.blog:80"),
        ("kubernetes.default", true, "503"),
        ("10-0-0-1.kubernetes.default", true, "503"),
        ("alias.shop", true, "503"),
    ] {
        let mut snapshot = serving(&[ingress(CLASS, "a.test", "/>shop", "")]);
        configure(&mut snapshot, IngressSettings { allows_external_names, ..IngressSettings::default() }, None);
        for (service, name) in [("shop", name), ("alias", "kubernetes.default.svc")] {
            let spec = json!({ "type": "ExternalName", "externalName": name });
            put(&mut snapshot, id::SERVICES, "shop", service, "2026-01-01T00:00:00Z", json!({ "spec": spec }));
        }
        assert_eq!(routed(&table(&snapshot), "a.test", "/"), expected, "{name}");
    }
}

#[test]
fn a_trailing_slash_makes_a_path_of_the_class_nginx_longer() {
    expect(&[ingress(NGINX_CLASS, "a.test", "~/api>shop ~/api/>deep", "")], "/api/x>deep /api>shop /apis>shop");
    expect(&[ingress(NGINX_CLASS, "a.test", "/>shop ~/api/>deep", "")], "/api/x>deep /api>deep /apis>shop");
}

#[test]
fn affinity_cookie_has_only_valid_attributes() {
    for (paths, annotations, expected) in [
        ("/app/>shop", "", "INGRESSCOOKIE; Path=/app; HttpOnly"),
        ("~/app.*>shop", "use-regex=true & session-cookie-expires=9", "INGRESSCOOKIE; Path=/; Max-Age=9; HttpOnly"),
        (
            "/>shop",
            "session-cookie-name=s & session-cookie-path=/p & session-cookie-max-age=5 & session-cookie-domain=a.test & \
             session-cookie-samesite=lax & session-cookie-secure=true",
            "s; Path=/p; Max-Age=5; Domain=a.test; SameSite=Lax; Secure; HttpOnly",
        ),
        (
            "/>shop /app;Domain=test>shop",
            "session-cookie-name=a=b; c & session-cookie-path=/; Domain=test & session-cookie-max-age=1; Secure & \
             session-cookie-domain=a\r\nb & session-cookie-samesite=Lax; Secure",
            "INGRESSCOOKIE; Path=/; HttpOnly",
        ),
    ] {
        let table = table(&serving(&[ingress(CLASS, "a.test", paths, &format!("affinity=cookie & {annotations}"))]));
        for rule in table.routers[ROUTER].hosts.get("a.test").unwrap().iter() {
            let cookie = rule.policy.as_ref().unwrap().affinity.as_ref().unwrap();
            assert_eq!(format!("{}{}", cookie.name, cookie.attributes), expected);
        }
    }
}

#[test]
fn canary_selects_by_header_then_cookie_then_weight() {
    let all = "canary-by-header=X-C & canary-by-cookie=c & canary-weight=30";
    for (annotations, headers, expected) in [
        (all, &[][..], "shop:70 late:30"),
        (all, &[("x-c", "always"), ("cookie", "c=never")], "late:1"),
        (all, &[("x-c", "never"), ("cookie", "c=always")], "shop:1"),
        (all, &[("x-c", "other"), ("cookie", "c=always")], "late:1"),
        ("canary-by-header=x-c & canary-by-header-value=v", &[("x-c", "v")], "late:1"),
        ("canary-by-header=x-c & canary-by-header-value=v", &[("x-c", "always")], "shop:100"),
        ("canary-by-header=x-c & canary-by-header-pattern=b+", &[("x-c", "abc")], "late:1"),
        ("canary-by-header=x-c & canary-by-header-pattern=(", &[("x-c", "always")], "shop:100"),
        ("canary-weight=5 & canary-weight-total=1000", &[], "shop:995 late:5"),
        ("canary-weight=500 & canary-weight-total=many", &[], "shop:100"),
        ("canary-weight=200", &[], "late:100"),
        (&format!("canary-weight=100 & {BASIC}"), &[], "late:100"),
        ("canary-weight=100 & whitelist-source-range=10.0.0.0/8", &[], "shop:1"),
        ("canary-weight=100 & configuration-snippet=x", &[], "shop:1"),
    ] {
        // The canary is older than its main Ingress.
        let canary = ingress(NGINX_CLASS, "a.test", "/>late", &format!("canary=true & {annotations}"));
        let table = table(&serving(&[canary, ingress(NGINX_CLASS, "a.test", "/>shop", BASIC)]));
        let Routed::Rule(rule) = route(&table, "a.test/", headers) else { panic!("{annotations}") };
        let shares = rule.backends.iter().map(|backend| format!("{}:{}", backend.owner.service, backend.weight));
        assert_eq!(shares.collect::<Vec<_>>().join(" "), expected, "{annotations} {headers:?}");
        assert_eq!(filter_names(rule), "BasicAuth");
    }
}

#[test]
fn canary_without_a_main_route_or_a_service_gets_no_requests() {
    let site = || ingress(CLASS, "a.test", "/>shop", "");
    let canary = |paths, more| ingress(CLASS, "a.test", paths, &format!("canary=true & canary-weight=100 & {more}"));
    expect(&[site(), canary("/new>late", "")], "/new>shop");
    expect(&[site(), canary("/new>late", BASIC)], "/new>503 />shop");
    expect(&[site(), canary("/>missing", "")], "/>shop");
    expect(&[site(), canary("/>late", ""), canary("/>deep", "")], "/>late");
}

#[test]
fn passthrough_yields_to_any_access_rule_of_its_host() {
    let through = |host, paths| ingress(CLASS, host, paths, "ssl-passthrough=true");
    let is_passed =
        |ingresses: &[Value]| matches!(listener(&table(&serving(ingresses)), "a.test"), TlsListener::Passthrough(_));
    assert!(is_passed(&[through("a.test", "/>shop"), ingress(CLASS, "a.test", "/open>deep", "")]));
    assert!(is_passed(&[through("*.test", "/>shop")]));
    assert!(!is_passed(&[through("a.test", "/app>shop")]));
    assert!(!is_passed(&[through("", "/>shop")]));
    for annotations in [BASIC, "auth-tls-secret=ca", "server-snippet=x"] {
        let ingresses = [through("a.test", "/>shop"), ingress(CLASS, "a.test", "/admin>deep", annotations)];
        assert!(!is_passed(&ingresses));
        expect(&ingresses, "/>503");
    }
}

#[test]
fn client_certificates_apply_to_the_whole_host() {
    let site = |class| ingress(class, "a.test", "/>shop", "");
    let mutual = |paths, secret| ingress(NGINX_CLASS, "a.test", paths, &format!("auth-tls-secret={secret}"));
    expect(&[site(CLASS), mutual("/a>deep", "ca"), mutual("/b>late", "ca-2")], "/>shop+guard /a>deep+guard /b>503");
    expect(&[site(NGINX_CLASS), mutual("/a>deep", "other/ca")], "/>503 /a>503");
    // A certificate for one name must not detach that name from the client CA of its wildcard.
    let mut certificate_only = with_tls(site(CLASS), "cert");
    certificate_only["spec"]["rules"][0]["host"] = "other.example".into();
    let table = table(&serving(&[ingress(CLASS, "*.test", "/>shop", "auth-tls-secret=ca"), certificate_only]));
    let termination = listener(&table, "a.test").termination().unwrap();
    assert_eq!(&*termination.client_validation.as_ref().unwrap().bundles[0].name, "ca");
    assert_eq!(&*termination.certificates[0].name, "cert");
}

#[test]
fn www_redirect_yields_to_routes_of_the_other_name() {
    let www = || ingress(CLASS, "www.a.test", "/>shop", "from-to-www-redirect=true");
    expect(&[www()], "/x>redirect");
    expect(&[www(), ingress(CLASS, "a.test", "/own>deep", "")], "/own>deep /x>404");
    let solver = ingress(CLASS, "a.test", "=/.well-known/acme-challenge/t>late", "");
    expect(&[www(), solver], "/.well-known/acme-challenge/t>late /x>redirect");
    let table = table(&serving(&[ingress(CLASS, "a.test", "/>shop", "from-to-www-redirect=true")]));
    let [RouteFilter::Redirect(redirect)] = &rule_for(&table, "www.a.test/").filters[..] else { panic!() };
    assert_eq!((redirect.host.as_deref(), redirect.status), (Some("a.test"), 308));
}

#[test]
fn dashboard_obeys_access_rules_but_no_cors_or_rewrite() {
    let mut body = ingress(
        CLASS,
        "a.test",
        "/>kubernetes",
        "allowlist-source-range=10.0.0.0/8 & enable-cors=true & rewrite-target=/api",
    );
    body["annotations"][dashboard::ANNOTATION] = "true".into();
    let mut snapshot = serving(&[]);
    put(&mut snapshot, id::INGRESSES, "default", "ui", "2026-03-01T00:00:00Z", body);
    let table = table(&snapshot);
    assert_eq!(routed(&table, "a.test", "/ui/"), "dashboard+guard");
    assert_eq!(filter_names(rule_for(&table, "a.test/ui/")), "SourceRanges");
}

#[test]
fn annotations_times_routes_have_a_limit() {
    let ranges = format!("denylist-source-range={}", "10.0.0.0/8,".repeat(2000));
    let paths = |count| (0..count).map(|nth| format!("/{nth}>shop ")).collect::<String>();
    expect(&[ingress(CLASS, "a.test", &paths(100), &ranges)], "/7>shop+guard");
    expect(&[ingress(CLASS, "a.test", &paths(300), &ranges)], "/7>503");
}
