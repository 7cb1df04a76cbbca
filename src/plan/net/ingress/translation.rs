//! Assembles the hosts of all served Ingresses into a route table, and lists the owners and certificates of the hosts.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::alias::{self, wildcard_of};
use super::backend::BackendServices;
use super::host::HostRoutes;
use super::https::{IngressesByName, prefer_https};
use super::ownership::{SharedHosts, first_claim};
use super::parsed::HostTls;
use super::rules::{REDIRECT_STATUS, responding_rule};
use super::served::{HostClaim, ServedIngress, by_host, sort_claims};
use crate::Snapshot;
use crate::cluster::defaults::ClosedDefault;
use crate::net::proxy_settings::IngressSettings;
use crate::net::services::Services;
use shoal_kube::object::Object;
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_route::filter::{Redirect, RouteFilter};
use shoal_route::path::PathMatch;
use shoal_route::table::{PortKey, PortMode, RouteTable, Router, RouterName, Termination, TlsListener};

/// The router of all Ingresses.
pub const ROUTER: &str = "ingress";
/// The router for plain HTTP to those hosts whose rules depend on the scheme. It exists only if there is such a host.
pub const PLAIN_ROUTER: &str = "ingress/http";

/// Everything besides Ingresses, their classes and Services that a table depends on.
#[derive(PartialEq, Eq)]
pub struct TranslationSettings {
    ingress: IngressSettings,
    shared_hosts: Arc<SharedHosts>,
    has_acme: bool,
    /// Whether hosts with a valid certificate redirect to HTTPS by default.
    pub prefers_https: bool,
}

impl TranslationSettings {
    pub fn of(snapshot: &Snapshot) -> Self {
        let ingress = snapshot.ingress_settings().clone();
        let prefers_https = ClosedDefault::HttpsRedirect.is_in_force(snapshot);
        Self { ingress, shared_hosts: SharedHosts::of(snapshot), has_acme: has_acme(snapshot), prefers_https }
    }
}

/// The TLS Secrets of each host pattern.
type HostCertificates<'a> = BTreeMap<&'a str, Vec<ObjectKey>>;

/// The claims to one host.
struct HostUsers<'a> {
    /// Oldest first.
    permitted: Vec<HostClaim<'a>>,
    /// Whether its oldest Ingress requests it for the dashboard.
    is_reserved: bool,
}

impl HostUsers<'_> {
    /// A wildcard counts only in the owner's namespace. Otherwise any namespace could turn on the redirect and HSTS.
    fn has_tls(&self, wildcard: Option<&Self>) -> bool {
        let owner = first_claim(&self.permitted).map(|claim| claim.namespace());
        let of_wildcard = wildcard.iter().flat_map(|users| &users.permitted);
        let of_owner = of_wildcard.filter(|claim| Some(claim.namespace()) == owner);
        self.permitted.iter().chain(of_owner).any(|claim| claim.host.tls.is_some())
    }
}

/// Translates the Ingresses of the built-in proxy. `None` if there is nothing to serve, or the proxy is turned off.
pub fn translate(snapshot: &Snapshot, services: &Services) -> Option<RouteTable> {
    let settings = snapshot.ingress_settings();
    let served = settings.is_enabled.then(|| ServedIngress::all(snapshot)).filter(|served| !served.is_empty())?;
    let claims = sort_claims(served.iter().flat_map(ServedIngress::claims));
    Some(translate_claims(&claims, &TranslationSettings::of(snapshot), services))
}

/// Translates sorted claims.
///
/// The entries of a host depend only on the claims to three patterns: the host, its wildcard and the empty pattern. If one
/// of these is among the [`derived_hosts`] of another host, they also depend on the three patterns of that host.
pub fn translate_claims(claims: &[HostClaim<'_>], settings: &TranslationSettings, services: &Services) -> RouteTable {
    let TranslationSettings { ingress: settings, shared_hosts, has_acme, prefers_https } = settings;
    let services = BackendServices { all: services, allows_external_names: settings.allows_external_names };
    let all = host_users(claims, shared_hosts);
    let secrets = |claim: &HostClaim<'_>| {
        let own = claim.ingress.certificate(claim.host, *has_acme)?;
        // ACME omits the hosts that the default certificate covers from an automatic Secret.
        let is_automatic = matches!(claim.host.tls, Some(HostTls::Automatic));
        let default = settings.default_certificate.clone().filter(|default| is_automatic && *default != own);
        Some([own].into_iter().chain(default).collect::<Vec<_>>())
    };
    // A `tls` entry without a host must not replace the administrator's default certificate.
    let eligible = all.iter().filter(|(host, _)| !host.is_empty() || settings.default_certificate.is_none());
    let mut certificates: HostCertificates<'_> =
        eligible.filter_map(|(host, users)| Some((*host, users.permitted.iter().find_map(secrets)?))).collect_tree();
    let with_rules = all.iter().filter(|(_, users)| users.permitted.iter().any(|claim| claim.host.has_rules));
    let hosts = with_rules.map(|(host, users)| {
        let has_tls = is_tls_host(host, &all);
        let dashboard = users.is_reserved.then(|| HostRoutes::dashboard(&users.permitted, has_tls, services)).flatten();
        ((*host).to_owned(), dashboard.unwrap_or_else(|| HostRoutes::build(&users.permitted, has_tls, services)))
    });
    let mut hosts = hosts.collect_tree();
    add_www_redirects(&mut hosts, &all);
    let of_aliases = add_aliases(&mut hosts, &all, &certificates, services);
    for (name, mut inherited) in of_aliases {
        // The proxy presents the first certificate that is valid for the name.
        inherited.extend(settings.default_certificate.clone());
        inherited.dedup();
        certificates.insert(name, inherited);
    }
    if *prefers_https {
        add_https_redirects(&mut hosts, claims, &certificates, settings);
    }
    assemble(hosts, &certificates, settings)
}

/// The other hosts that a claim requests routes for: its aliases, and the name that redirects to it.
pub fn derived_hosts(claim: HostClaim<'_>) -> impl Iterator<Item = String> {
    alias::requested(claim).iter().map(ToString::to_string).chain(redirected_host(claim))
}

/// The namespace that owns each host and alias of the served Ingresses. They are in lower case and may start with `*.`.
pub fn host_owners(snapshot: &Snapshot) -> BTreeMap<String, Arc<str>> {
    let served = ServedIngress::all(snapshot);
    let claims = sort_claims(served.iter().flat_map(ServedIngress::claims).filter(|claim| !claim.host.name.is_empty()));
    let owner = |claims| first_claim(claims).map(|claim| Arc::clone(&claim.ingress.key.namespace));
    let mut owners: BTreeMap<String, Arc<str>> =
        by_host(&claims).filter_map(|(host, claims)| Some((host.to_owned(), owner(claims)?))).collect_tree();
    if claims.iter().any(|claim| !alias::requested(*claim).is_empty()) {
        for (name, main) in granted_aliases(&host_users(&claims, &SharedHosts::of(snapshot))) {
            owners.entry(name.to_owned()).or_insert_with(|| Arc::clone(&main.ingress.key.namespace));
        }
    }
    owners
}

/// Each TLS Secret of each served Ingress, with those of its hosts that the namespace may use. The list of hosts is
/// never empty.
pub fn tls_hosts(snapshot: &Snapshot) -> Vec<(Arc<Object>, ObjectKey, Vec<String>)> {
    if !snapshot.ingress_settings().is_enabled {
        return Vec::new();
    }
    let served = ServedIngress::all(snapshot);
    let has_acme = has_acme(snapshot);
    let mut entries: BTreeMap<(&ObjectKey, ObjectKey), Vec<String>> = BTreeMap::new();
    let claims = sort_claims(served.iter().flat_map(ServedIngress::claims));
    for (host, users) in
        host_users(&claims, &SharedHosts::of(snapshot)).into_iter().filter(|(host, _)| !host.is_empty())
    {
        for claim in users.permitted {
            if let Some(secret) = claim.ingress.certificate(claim.host, has_acme) {
                entries.entry((&claim.ingress.key, secret)).or_default().push(host.to_owned());
            }
        }
    }
    let entry = |((key, secret), hosts)| Some((Arc::clone(snapshot.get(key)?), secret, hosts));
    entries.into_iter().filter_map(entry).collect()
}

fn has_acme(snapshot: &Snapshot) -> bool {
    snapshot.live_values().is_some_and(|values| values.acme.email.is_some())
}

fn host_users<'a>(claims: &[HostClaim<'a>], lists: &SharedHosts) -> BTreeMap<&'a str, HostUsers<'a>> {
    let users = by_host(claims).map(|(host, claims)| {
        let oldest = claims.iter().find(|claim| claim.host.has_rules);
        let is_reserved = oldest.is_some_and(|claim| claim.dashboard().is_some());
        (host, HostUsers { permitted: lists.permitted(claims), is_reserved })
    });
    users.collect_tree()
}

fn is_tls_host(host: &str, all: &BTreeMap<&str, HostUsers<'_>>) -> bool {
    let wildcard = wildcard_of(host).and_then(|wildcard| all.get(wildcard.as_str()));
    all.get(host).is_some_and(|users| users.has_tls(wildcard))
}

/// Each alias that is served, with the claim to its main host.
fn granted_aliases<'a>(all: &BTreeMap<&'a str, HostUsers<'a>>) -> Vec<(&'a str, HostClaim<'a>)> {
    let mut requests: BTreeMap<&'a str, Vec<HostClaim<'a>>> = BTreeMap::new();
    for claim in all.values().filter(|users| !users.is_reserved).flat_map(|users| &users.permitted) {
        for name in alias::requested(*claim) {
            requests.entry(name).or_default().push(*claim);
        }
    }
    let permitted = |host: &str| all.get(host).map_or_default(|users| users.permitted.clone());
    requests.into_iter().filter_map(|(name, claims)| Some((name, alias::resolve(name, &claims, &permitted)?))).collect()
}

/// Gives each alias all routes of its main host. Returns the certificates of the aliases that have none of their own.
fn add_aliases<'a>(
    hosts: &mut BTreeMap<String, HostRoutes>,
    all: &BTreeMap<&'a str, HostUsers<'a>>,
    certificates: &HostCertificates<'_>,
    services: BackendServices<'_>,
) -> HostCertificates<'a> {
    let permitted = |host: &str| all.get(host).map_or_default(|users| users.permitted.clone());
    let mut inherited = HostCertificates::new();
    for (name, winner) in granted_aliases(all) {
        let main = &*winner.host.name;
        let claims = [permitted(main), permitted(name)].concat();
        let has_tls = is_tls_host(main, all) || is_tls_host(name, all);
        hosts.insert(name.to_owned(), HostRoutes::build(&claims, has_tls, services));
        let of_wildcard = wildcard_of(name).and_then(|wildcard| certificates.get(wildcard.as_str()));
        let mut secrets: Vec<_> =
            of_wildcard.into_iter().chain(lookup(certificates, main)).flatten().cloned().collect();
        secrets.dedup();
        if !secrets.is_empty() && !certificates.contains_key(name) {
            inherited.insert(name, secrets);
        }
    }
    inherited
}

/// The name with or without `www.`, if the claim requests a redirect from it.
fn redirected_host(claim: HostClaim<'_>) -> Option<String> {
    let options = claim.options();
    let name = &*claim.host.name;
    let is_requested = options.routing.redirects_www && options.canary.is_none() && claim.host.is_exact();
    is_requested.then(|| name.strip_prefix("www.").map_or_else(|| format!("www.{name}"), str::to_owned))
}

/// Redirects the name with or without `www.`, unless it has routes of its own or belongs to another namespace.
fn add_www_redirects(hosts: &mut BTreeMap<String, HostRoutes>, users: &BTreeMap<&str, HostUsers<'_>>) {
    let mut redirected = BTreeSet::new();
    for claim in users.values().flat_map(|users| &users.permitted) {
        let Some((from, backend)) = redirected_host(*claim).zip(claim.host.backends().next()) else { continue };
        let name = &*claim.host.name;
        let is_free =
            |other: &HostClaim<'_>| other.namespace() == claim.namespace() && other.host.has_only_challenges();
        if !users.get(from.as_str()).is_none_or(|users| users.permitted.iter().all(is_free))
            || !redirected.insert(from.clone())
        {
            continue;
        }
        let redirect = Redirect { host: Some(name.to_owned()), status: REDIRECT_STATUS, ..Redirect::default() };
        let filters = vec![RouteFilter::Redirect(Arc::new(redirect))];
        let rule = responding_rule(PathMatch::Prefix(String::new()), filters, &backend.owner);
        let routes = hosts.entry(from).or_default();
        routes.plain_rules.iter_mut().for_each(|rules| rules.push(rule.clone()));
        routes.rules.push(rule);
    }
}

/// Marks the hosts that can have a valid certificate: one of their own `tls` entries, or the default certificate.
fn add_https_redirects(
    hosts: &mut BTreeMap<String, HostRoutes>,
    claims: &[HostClaim<'_>],
    certificates: &HostCertificates<'_>,
    settings: &IngressSettings,
) {
    let entries = claims.iter().map(|claim| ((claim.namespace(), &*claim.ingress.key.name), claim.ingress));
    let ingresses: IngressesByName<'_> = entries.collect_tree();
    for (name, host) in hosts {
        let has_certificate =
            host.has_tls || settings.default_certificate.is_some() && lookup(certificates, name).is_none();
        // The rules of a pattern also serve the hosts that only a `tls` entry of their Ingress names.
        let is_pattern = name.is_empty() || name.starts_with('*');
        prefer_https(host, &ingresses, |ingress| has_certificate || is_pattern && ingress.has_tls, settings.https_port);
    }
}

fn assemble(
    hosts: BTreeMap<String, HostRoutes>,
    certificates: &HostCertificates<'_>,
    settings: &IngressSettings,
) -> RouteTable {
    let router: RouterName = ROUTER.into();
    let plain_router: RouterName = PLAIN_ROUTER.into();
    let patterns: BTreeSet<&str> =
        hosts.keys().map(String::as_str).chain(certificates.keys().copied()).chain([""]).collect_tree();
    let mut http = Vec::with_capacity(patterns.len());
    let mut tls = Vec::with_capacity(patterns.len());
    for pattern in patterns {
        // A host that has only a certificate gets the client CA and the passthrough of the rules that serve it.
        let routes = lookup(&hosts, pattern);
        let has_plain_rules = routes.is_some_and(|routes| routes.plain_rules.is_some());
        http.push((pattern.to_owned(), Arc::clone(if has_plain_rules { &plain_router } else { &router })));
        let termination = Termination {
            certificates: lookup(certificates, pattern).cloned().unwrap_or_default(),
            client_validation: routes.and_then(|routes| routes.client_validation.clone()),
        };
        let listener = match routes.and_then(|routes| routes.passthrough.clone()) {
            Some(backend) => TlsListener::Passthrough(vec![backend]),
            None => TlsListener::Https(termination, Arc::clone(&router)),
        };
        tls.push((pattern.to_owned(), listener));
    }
    let mut table = RouteTable::default();
    let port = |number| PortKey { is_udp: false, number, address: None };
    table.ports.insert(port(settings.http_port), PortMode::Http(http.into_iter().collect()));
    table.ports.insert(port(settings.https_port), PortMode::Tls(tls.into_iter().collect()));
    let mut plain = Router::default();
    let rules = hosts.into_iter().map(|(host, routes)| {
        plain.hosts.0.extend(routes.plain_rules.map(|rules| (host.clone(), rules.into())));
        (host, routes.rules.into())
    });
    table.routers.insert(router, Router { hosts: rules.collect(), falls_through: false });
    table.routers.extend((!plain.hosts.0.is_empty()).then_some((plain_router, plain)));
    table
}

/// The entry of a host pattern, else that of its wildcard, else the one for all hosts.
fn lookup<'m, K: Borrow<str> + Ord, T>(entries: &'m BTreeMap<K, T>, host: &str) -> Option<&'m T> {
    entries.get(host).or_else(|| entries.get(wildcard_of(host)?.as_str())).or_else(|| entries.get(""))
}
