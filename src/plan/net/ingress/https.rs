//! The default redirect to HTTPS.
//!
//! The translation only marks the rules. The proxy redirects while the host has a valid certificate.

use std::collections::BTreeMap;

use super::host::HostRoutes;
use super::parsed::ParsedIngress;
use shoal_route::backend::{BackendTarget, RouteBackend};
use shoal_route::filter::{HttpsPreference, RedirectedRequests, RouteFilter};
use shoal_route::rule::RouteRule;

/// Ingresses by namespace and name.
pub(super) type IngressesByName<'a> = BTreeMap<(&'a str, &'a str), &'a ParsedIngress>;

/// Adds the default redirect to those rules of a host whose Ingress `is_eligible`. `port` is the HTTPS port.
pub(super) fn prefer_https(
    host: &mut HostRoutes,
    ingresses: &IngressesByName<'_>,
    is_eligible: impl Fn(&ParsedIngress) -> bool,
    port: u16,
) {
    for rule in host.rules.iter_mut().chain(host.plain_rules.iter_mut().flatten()) {
        let ingress = ingresses.get(&(&*rule.owner.namespace, &*rule.owner.ingress)).copied();
        let ingress = ingress.filter(|ingress| is_eligible(ingress));
        if let Some(preference) = ingress.and_then(|ingress| preference(rule, ingress, host.has_tls, port)) {
            let at = usize::from(matches!(rule.filters.first(), Some(RouteFilter::Variables(_))));
            rule.filters.insert(at, RouteFilter::PreferHttps(preference));
        }
    }
}

fn preference(rule: &RouteRule, ingress: &ParsedIngress, has_tls: bool, port: u16) -> Option<HttpsPreference> {
    let is_dashboard = |backend: &RouteBackend| matches!(backend.target, BackendTarget::Dashboard(_));
    let has_redirect = rule.filters.iter().any(|filter| matches!(filter, RouteFilter::RedirectToHttps { .. }));
    // The dashboard and a fixed redirect need no detour over HTTPS, unless they check credentials first.
    let only_redirects = rule.backends.iter().all(is_dashboard) && rule.access_filters().next().is_none();
    let authenticates = !ingress.options.access.authentication.is_empty();
    let requests = match ingress.options.routing.ssl_redirect {
        _ if has_redirect || only_redirects => return None,
        Some(false) if authenticates => RedirectedRequests::None,
        Some(false) => return None,
        _ if ingress.allows_http_writes => RedirectedRequests::Reads,
        _ => RedirectedRequests::All,
    };
    let always_protects_passwords = has_tls && authenticates && requests != RedirectedRequests::None;
    Some(HttpsPreference { requests, port, always_protects_passwords })
}
