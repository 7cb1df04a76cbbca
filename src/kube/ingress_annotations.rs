//! Classifies the Ingress annotations that the built-in proxy does not implement.
//!
//! `shoal_plan::net::ingress` parses those that it implements, and looks up the rest in this table.

use self::AnnotationOutcome::{Blocking, Ignored, Obeyed};

/// How the built-in proxy treats an annotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnnotationOutcome {
    /// The annotation has its documented effect.
    Obeyed,
    /// The annotation restricts access and is not implemented. The routes of its Ingress answer 503.
    Blocking,
    /// The annotation has no effect. The write returns a warning.
    Ignored,
}

/// A row of the table. In a pattern, `*` stands for any text; patterns are in lower case.
struct Row {
    /// Patterns for the part of the key up to and including the `/`.
    prefixes: &'static [&'static str],
    /// Patterns for the rest of the key.
    names: &'static [&'static str],
    /// Whether the row applies to a value, which is trimmed and in lower case.
    applies: fn(&str) -> bool,
    outcome: AnnotationOutcome,
}

/// ingress-nginx, Traefik, AWS, Azure and others use a subdomain of the legacy prefix `ingress.kubernetes.io`.
const CONTROLLERS: &[&str] = &[
    "ingress.kubernetes.io/",
    "*.ingress.kubernetes.io/",
    "nginx.org/",
    "*.nginx.org/",
    "nginx.com/",
    "*.f5.com/",
    "haproxy.org/",
    "haproxy.com/",
    "haproxy-ingress.github.io/",
    "haproxy.router.openshift.io/",
    "konghq.com/",
    "*.konghq.com/",
    "projectcontour.io/",
    "contour.heptio.com/",
    "k8s.apisix.apache.org/",
    "ingress.appscode.com/",
    "ingress.cilium.io/",
    "ingress.citrix.com/",
    "ingress.pomerium.io/",
    "higress.io/",
    "networking.gke.io/",
    "ingress.gcp.kubernetes.io/",
];
const TRAEFIK: &[&str] = &["traefik.ingress.kubernetes.io/"];
const ALB: &[&str] = &["alb.ingress.kubernetes.io/"];

/// Names that restrict access under any controller's prefix. Patterns also cover names that a controller adds later.
const ACCESS_CONTROL: &[&str] = &[
    // Authentication.
    "*auth*",
    "*jwt*",
    "*oidc*",
    "*client-ca*",
    "*verify-client*",
    // Source addresses.
    "*source-range*",
    "*white*list*",
    "*allow*list*",
    "*black*list*",
    "*block*list*",
    "*deny*list*",
    "inbound-cidrs",
    "security-group*",
    "use-private-ip",
    // Web application firewalls.
    "*waf*",
    "*modsecurity*",
    "*owasp*",
    "app-protect-*",
    // Configuration that may contain any of the above.
    "*snippet*",
    "config-*",
    "*middleware*",
    "*plugin*",
    "policy",
    "policies",
    "*-acl",
    "cr-backend",
    // Restrictions on requests.
    "allowed-hosts",
    "allowed_*",
    "http-allow-methods",
    "http-block-methods",
    "enable-csrf",
];

/// The first row that matches decides.
const TABLE: &[Row] = &[
    row(&["kubernetes.io/"], &["ingress.class"], always, Obeyed),
    // These look like access control, but grant access or exempt clients from rate limits.
    row(CONTROLLERS, &["*limit-whitelist", "*limit-allowlist", "allow_public_*"], always, Ignored),
    // cert-manager sets this on the Ingress of every HTTP-01 challenge.
    row(CONTROLLERS, &["whitelist-source-range", "allowlist-source-range"], allows_all_addresses, Obeyed),
    row(CONTROLLERS, ACCESS_CONTROL, is_enabled, Blocking),
    // TLS options can require client certificates.
    row(TRAEFIK, &["router.tls.options"], is_enabled, Blocking),
    row(TRAEFIK, &["router.entrypoints", "frontend-entry-points"], has_custom_entry_point, Blocking),
    row(ALB, &["scheme"], |value| value == "internal", Blocking),
    row(ALB, &["conditions.*"], is_enabled, Blocking),
    row(&["konghq.com/"], &["methods", "headers.*"], is_enabled, Blocking),
    row(&["zalando.org/"], &["skipper-filter", "skipper-predicate", "skipper-routes"], is_enabled, Blocking),
    // Traefik 1 and early Kong releases read keys without a prefix.
    row(&[""], &["plugins.konghq.com", "*.plugin.konghq.com"], is_enabled, Blocking),
    row(&[""], &["traefik.*auth*", "traefik.*whitelist*", "traefik.*middlewares"], is_enabled, Blocking),
    row(&[""], &["traefik.*", "*.konghq.com"], always, Ignored),
    row(&["zalando.org/"], &["skipper-*", "ratelimit", "backend-weights"], always, Ignored),
    row(&["kubernetes.io/"], &["ingress.*"], always, Ignored),
    row(CONTROLLERS, &["*"], always, Ignored),
];

const fn row(
    prefixes: &'static [&'static str],
    names: &'static [&'static str],
    applies: fn(&str) -> bool,
    outcome: AnnotationOutcome,
) -> Row {
    Row { prefixes, names, applies, outcome }
}

/// The outcome of an annotation; `None` if it belongs to no known Ingress controller.
pub fn outcome(key: &str, value: &str) -> Option<AnnotationOutcome> {
    let key = key.to_ascii_lowercase();
    let (prefix, name) = key.split_at(key.find('/').map_or(0, |slash| slash + 1));
    let any = |patterns: &[&str], text: &str| patterns.iter().any(|pattern| matches(pattern, text));
    let mut rows = TABLE.iter().filter(|row| any(row.prefixes, prefix) && any(row.names, name));
    rows.find(|row| (row.applies)(&value.trim().to_ascii_lowercase())).map(|row| row.outcome)
}

fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, pattern)) = pattern.split_once('*') else { return pattern == text };
    let (middle, end) = pattern.rsplit_once('*').unwrap_or(("", pattern));
    let between = text.strip_prefix(start).and_then(|text| text.strip_suffix(end));
    between.and_then(|text| middle.split('*').try_fold(text, |text, part| Some(text.split_once(part)?.1))).is_some()
}

fn always(_value: &str) -> bool {
    true
}

/// Charts often render a disabled feature as an annotation with one of these values.
fn is_enabled(value: &str) -> bool {
    !["", "false", "off", "none"].contains(&value)
}

/// Whether a list of ranges is `0.0.0.0/0`, with or without `::/0`.
fn allows_all_addresses(value: &str) -> bool {
    let ranges = || value.split(',').map(str::trim);
    ranges().any(|range| range == "0.0.0.0/0") && ranges().all(|range| ["0.0.0.0/0", "::/0"].contains(&range))
}

/// An entry point other than the usual public ones is typically bound to an internal address.
fn has_custom_entry_point(value: &str) -> bool {
    value.split(',').any(|name| !["", "web", "websecure", "http", "https"].contains(&name.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(expect: Option<AnnotationOutcome>, annotations: &str) {
        for annotation in annotations.split_whitespace() {
            let (key, value) = annotation.split_once('=').unwrap_or((annotation, "x"));
            let key = key.replace("NGINX", "nginx.ingress.kubernetes.io");
            assert_eq!(outcome(&key, value), expect, "{annotation}");
        }
    }

    #[test]
    fn access_control_of_every_known_controller_is_blocking() {
        check(
            Some(Blocking),
            "NGINX/auth-type=basic NGINX/auth-url NGINX/auth-tls-secret NGINX/whitelist-source-range
             NGINX/allowlist-source-range NGINX/denylist-source-range NGINX/configuration-snippet NGINX/server-snippet
             NGINX/enable-modsecurity=true NGINX/enable-global-auth=true NGINX/Auth-Secret NGINX/auth-not-invented-yet
             ingress.kubernetes.io/auth-type ingress.kubernetes.io/whitelist-source-range
             nginx.org/basic-auth-secret nginx.org/location-snippets nginx.org/policies nginx.com/jwt-key
             appprotect.f5.com/app-protect-enable=True
             traefik.ingress.kubernetes.io/router.middlewares traefik.ingress.kubernetes.io/router.tls.options
             traefik.ingress.kubernetes.io/router.entrypoints=web,vpn traefik.frontend.whiteList.sourceRange
             haproxy.org/allow-list haproxy.org/deny-list haproxy.org/blacklist haproxy.org/backend-config-snippet
             haproxy.org/client-ca haproxy-ingress.github.io/oauth haproxy-ingress.github.io/config-backend
             haproxy.router.openshift.io/ip_whitelist konghq.com/plugins plugins.konghq.com konghq.com/methods
             alb.ingress.kubernetes.io/auth-type=oidc alb.ingress.kubernetes.io/inbound-cidrs
             alb.ingress.kubernetes.io/scheme=internal alb.ingress.kubernetes.io/wafv2-acl-arn
             alb.ingress.kubernetes.io/mutual-authentication alb.ingress.kubernetes.io/security-groups
             k8s.apisix.apache.org/blocklist-source-range ingress.pomerium.io/policy zalando.org/skipper-filter",
        );
    }

    #[test]
    fn other_annotations_of_known_controllers_and_disabled_restrictions_are_ignored() {
        check(
            Some(Ignored),
            "NGINX/rewrite-target NGINX/ssl-redirect=false NGINX/proxy-body-size NGINX/backend-protocol NGINX/limit-rps
             NGINX/limit-whitelist NGINX/cors-allow-origin NGINX/cors-allow-methods NGINX/enable-global-auth=false
             NGINX/whitelist-source-range= NGINX/enable-modsecurity=False nginx.org/websocket-services
             traefik.ingress.kubernetes.io/router.entrypoints=web,websecure traefik.ingress.kubernetes.io/router.tls
             traefik.frontend.priority haproxy.org/timeout-server konghq.com/strip-path
             projectcontour.io/response-timeout contour.heptio.com/num-retries kubernetes.io/ingress.allow-http
             alb.ingress.kubernetes.io/scheme=internet-facing alb.ingress.kubernetes.io/auth-type=none
             alb.ingress.kubernetes.io/ssl-policy",
        );
    }

    #[test]
    fn an_allow_list_of_all_addresses_does_not_block() {
        check(Some(Obeyed), "NGINX/whitelist-source-range=0.0.0.0/0,::/0 NGINX/allowlist-source-range=0.0.0.0/0");
        check(
            Some(Blocking),
            "NGINX/denylist-source-range=0.0.0.0/0,::/0 NGINX/whitelist-source-range=10.0.0.0/8,::/0
             NGINX/whitelist-source-range=0.0.0.0/0,!10.0.0.0/8",
        );
    }

    #[test]
    fn annotations_of_other_tools_are_unknown() {
        check(Some(Obeyed), "kubernetes.io/ingress.class");
        check(
            None,
            "cert-manager.io/cluster-issuer kubernetes.io/tls-acme meta.helm.sh/release-name example.com/auth-type author
             external-dns.alpha.kubernetes.io/hostname kubectl.kubernetes.io/last-applied-configuration notnginx.org/auth",
        );
    }
}
