//! Combines the Ingresses of one host: its rules, its client CA, passthrough, canaries and the dashboard.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::annotations::reader::{ACCESS_REASON, INVALID_REASON, field};
use super::annotations::routing::CanaryOptions;
use super::annotations::values::quote;
use super::backend::{BackendRef, BackendServices};
use super::class::ClassDefaults;
use super::finding::IngressFinding;
use super::paths::{PathSyntax, RulePath};
use super::precedence::{self, RouteAction, RouteCandidate};
use super::rules::{RuleBuilder, push_with_canary};
use super::served::HostClaim;
use super::snippets::ServerSnippets;
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_route::backend::{BackendTarget, RouteBackend};
use shoal_route::path::PathMatch;
use shoal_route::rule::RouteRule;
use shoal_route::table::ClientValidation;

/// The reason of events about annotations that conflict with another Ingress.
pub const CONFLICT_REASON: &str = "AnnotationConflict";

/// Everything that the proxy does for one host.
#[derive(Default)]
pub struct HostRoutes {
    /// In the order of precedence.
    pub rules: Vec<RouteRule>,
    /// The rules for HTTP, if they differ from those for HTTPS.
    pub plain_rules: Option<Vec<RouteRule>>,
    /// `None` if clients are not asked for a certificate.
    pub client_validation: Option<Arc<ClientValidation>>,
    /// The backend that gets the TLS connections.
    pub passthrough: Option<RouteBackend>,
    /// Whether a `tls` entry or passthrough covers the host.
    pub has_tls: bool,
    /// Findings that involve more than one Ingress, each with the Ingress that it is about.
    pub conflicts: Vec<(ObjectKey, IngressFinding)>,
}

/// Identifies the route that a canary belongs to: whether it is exact, and its path. `None` is the default backend.
type RouteKey<'a> = Option<(bool, &'a str)>;
type Canaries<'a> = BTreeMap<RouteKey<'a>, (&'a BackendRef, &'a CanaryOptions)>;

impl HostRoutes {
    /// Builds the routes from the permitted claims, oldest first. `has_tls` is whether a `tls` entry covers the host.
    pub fn build(claims: &[HostClaim<'_>], has_tls: bool, services: BackendServices<'_>) -> Self {
        let mut host = Self::default();
        let with_rules = || claims.iter().copied().filter(|claim| claim.host.has_rules);
        let mains: Vec<_> = with_rules().filter(|claim| claim.options().canary.is_none()).collect();
        let mut sources = host.apply_client_certificates(&mains, has_tls, services);
        host.apply_passthrough(&mut sources);
        host.has_tls = has_tls || host.passthrough.is_some();
        let is_regex_host = mains.iter().any(has_nginx_regex);
        let mut routes = Vec::new();
        sources.iter().for_each(|source| precedence::push_routes(&mut routes, *source, is_regex_host));
        let mut routes = precedence::order(routes);
        let mut canaries = Canaries::new();
        if with_rules().any(|claim| claim.options().canary.is_some()) {
            let mut closed = Vec::new();
            let targets = canary_targets(&routes);
            for claim in with_rules() {
                let source = RuleBuilder { claim, services, is_blocked: true, client_certificate: None, has_tls };
                host.attach_canary(source, &targets, &mut canaries, &mut closed);
            }
            routes.extend(closed);
            routes = precedence::order(routes);
        }
        let snippets = ServerSnippets::of(&mains);
        host.rules = build_rules(&routes, &canaries, &snippets, true);
        host.plain_rules = sources
            .iter()
            .any(RuleBuilder::depends_on_scheme)
            .then(|| build_rules(&routes, &canaries, &snippets, false));
        host
    }

    /// Builds the only route of a host that is reserved for the dashboard. The best protected request applies.
    pub fn dashboard(claims: &[HostClaim<'_>], has_tls: bool, services: BackendServices<'_>) -> Option<Self> {
        let mut host = Self { has_tls, ..Self::default() };
        let requests: Vec<_> = claims.iter().copied().filter(|claim| claim.dashboard().is_some()).collect();
        let sources = host.apply_client_certificates(&requests, has_tls, services);
        let source = sources.iter().min_by_key(|source| (!source.is_blocked, !source.is_restricted()))?;
        let api = source.claim.dashboard()?;
        host.rules = vec![source.dashboard(api, true)];
        host.plain_rules = source.depends_on_scheme().then(|| vec![source.dashboard(api, false)]);
        Some(host)
    }

    /// A handshake precedes the path, so the oldest Ingress with `auth-tls-secret` selects the CA of the host. As in
    /// ingress-nginx, its requirement also applies to the Ingresses that have none.
    fn apply_client_certificates<'a>(
        &mut self,
        claims: &[HostClaim<'a>],
        has_tls: bool,
        services: BackendServices<'a>,
    ) -> Vec<RuleBuilder<'a>> {
        let named = || claims.iter().filter(|claim| !claim.host.name.is_empty());
        let of_host = named().find_map(|claim| claim.options().access.client_certificate.as_ref());
        let has_invalid = named().any(|claim| claim.options().access.has_invalid_client_certificate);
        self.client_validation = of_host
            .map(|required| Arc::new(ClientValidation { bundles: vec![required.ca.clone()], is_enforced: false }));
        let source = |claim: &HostClaim<'a>| {
            let options = claim.options();
            let own = options.access.client_certificate.as_ref();
            let has_other_ca = own.zip(of_host).is_some_and(|(own, of_host)| own.ca != of_host.ca);
            if has_other_ca {
                let why = "an older Ingress uses another CA for this host, so the routes of this Ingress answer 503";
                self.refuse(*claim, "auth-tls-secret", ACCESS_REASON, why);
            }
            let is_solver = claim.host.has_only_challenges();
            let inherits_invalid = has_invalid && own.is_none() && claim.defaults == ClassDefaults::Nginx && !is_solver;
            let lacks_host = claim.host.name.is_empty() && options.access.needs_host.is_some();
            let is_blocked = options.is_blocked || has_other_ca || inherits_invalid || lacks_host;
            let client_certificate = own.or(of_host).filter(|_| !is_solver);
            RuleBuilder { claim: *claim, services, is_blocked, client_certificate, has_tls }
        };
        claims.iter().map(source).collect()
    }

    /// Passthrough takes all TLS connections of the host, so it would bypass the access rules of any of its Ingresses.
    fn apply_passthrough(&mut self, sources: &mut [RuleBuilder<'_>]) {
        let is_restricted = sources.iter().any(RuleBuilder::is_restricted);
        for source in sources.iter_mut().filter(|source| source.claim.options().upstream.is_passthrough) {
            let Some(root) = source.claim.host.passthrough_backend().filter(|_| !source.is_blocked) else { continue };
            if is_restricted {
                source.is_blocked = true;
                let why =
                    "it would bypass the access rules of another Ingress, so the routes of this Ingress answer 503";
                self.refuse(source.claim, "ssl-passthrough", ACCESS_REASON, why);
            } else if self.passthrough.is_none() {
                self.passthrough = Some(RouteBackend { tls: None, ..source.backend(root, true) });
            } else {
                let message = format!("host {}: an older Ingress gets the TLS connections", source.claim.host.name);
                let finding = IngressFinding::ignored(field("ssl-passthrough"), Some(CONFLICT_REASON), message);
                self.conflicts.push((source.claim.ingress.key.clone(), finding));
            }
        }
        sources.iter_mut().for_each(|source| source.has_tls |= self.passthrough.is_some());
    }

    /// Adds the paths of a canary to `canaries`. A protected path without a main route is added to `closed`.
    fn attach_canary<'a>(
        &mut self,
        source: RuleBuilder<'a>,
        targets: &BTreeMap<RouteKey<'a>, RuleBuilder<'a>>,
        canaries: &mut Canaries<'a>,
        closed: &mut Vec<RouteCandidate<'a>>,
    ) {
        let claim = source.claim;
        let Some(options) = &claim.options().canary else { return };
        let paths = claim.host.paths.iter().map(|(path, backend)| (Some(path), backend));
        for (path, backend) in paths.chain(claim.host.default_backend.iter().map(|backend| (None, backend))) {
            let key = route_key(path);
            // Rules without a host have no owner, so no other namespace has agreed to a canary.
            let is_eligible =
                |main: &&RuleBuilder<'_>| !claim.host.name.is_empty() || main.claim.namespace() == claim.namespace();
            let why = match targets.get(&key).filter(is_eligible) {
                None => {
                    if let Some(path) = path.filter(|_| claim.options().is_restricted()) {
                        precedence::push_path(closed, source, path, backend, false);
                    }
                    "no main Ingress serves it"
                }
                Some(_) if claim.options().is_blocked => continue,
                Some(main) if !inherits_own_rules(claim, main) => "the main Ingress lacks the canary's access rules",
                Some(_) if canaries.contains_key(&key) => "it already has an older canary",
                Some(_) => {
                    canaries.insert(key, (backend, options));
                    continue;
                }
            };
            let route =
                path.map_or_else(|| "the default backend".to_owned(), |path| format!("path {}", quote(&path.text)));
            self.refuse(claim, "canary", CONFLICT_REASON, &format!("the canary gets no requests for {route}: {why}"));
        }
    }

    fn refuse(&mut self, claim: HostClaim<'_>, annotation: &str, reason: &'static str, why: &str) {
        let message = format!("host {}: {why}", if claim.host.name.is_empty() { "*" } else { &claim.host.name });
        self.conflicts.push((claim.ingress.key.clone(), IngressFinding::refused(field(annotation), reason, message)));
    }
}

/// The findings about annotations that do not fit a host of their own Ingress.
pub fn unfit_annotations(claim: HostClaim<'_>) -> Vec<IngressFinding> {
    let options = claim.options();
    let lacks_host = options.access.needs_host.filter(|_| claim.host.name.is_empty()).map(|name| {
        let message = "requires rules with a host; the routes without one answer 503";
        IngressFinding::refused(field(name), ACCESS_REASON, message)
    });
    let lacks_root = (options.upstream.is_passthrough && claim.host.passthrough_backend().is_none()).then(|| {
        let message = "requires a rule with a host and the path /; the proxy terminates TLS for the other rules";
        IngressFinding::ignored(field("ssl-passthrough"), Some(INVALID_REASON), message)
    });
    lacks_host.into_iter().chain(lacks_root).filter(|_| claim.host.has_rules).collect()
}

fn has_nginx_regex(claim: &HostClaim<'_>) -> bool {
    let is_regex = |path: &RulePath| path.syntax(&claim.options().routing, claim.defaults, false) == PathSyntax::Regex;
    claim.defaults == ClassDefaults::Nginx && claim.host.paths.iter().any(|(path, _)| is_regex(path))
}

/// A canary gets the access rules of the main Ingress. Any of its own must be among those, or they would be bypassed.
fn inherits_own_rules(canary: HostClaim<'_>, main: &RuleBuilder<'_>) -> bool {
    let own = &canary.options().access;
    let inherited = &main.claim.options().access;
    (own.source_ranges.is_none() || own.source_ranges == inherited.source_ranges)
        && (own.client_certificate.is_none() || own.client_certificate.as_ref() == main.client_certificate)
        && own.authentication.iter().all(|filter| inherited.authentication.contains(filter))
}

fn route_key(path: Option<&RulePath>) -> RouteKey<'_> {
    path.map(|path| match &path.plain {
        PathMatch::Exact(text) => (true, text.as_str()),
        PathMatch::Prefix(text) => (false, text.as_str()),
        _ => (false, path.text.as_str()),
    })
}

/// The routes that a canary can join.
fn canary_targets<'a>(routes: &[RouteCandidate<'a>]) -> BTreeMap<RouteKey<'a>, RuleBuilder<'a>> {
    let target = |route: &RouteCandidate<'a>| match route.action {
        RouteAction::Forward(path) => Some((route_key(path), route.source)),
        RouteAction::AppRoot | RouteAction::Close => None,
    };
    // Of two with the same key, the one with the higher precedence remains.
    routes.iter().rev().filter_map(target).collect_tree()
}

fn build_rules(
    routes: &[RouteCandidate<'_>],
    canaries: &Canaries<'_>,
    snippets: &ServerSnippets<'_>,
    is_encrypted: bool,
) -> Vec<RouteRule> {
    let mut rules = Vec::with_capacity(routes.len());
    for route in routes {
        let RouteCandidate { source, backend, .. } = route;
        match route.action {
            RouteAction::Close => rules.push(RouteRule::new(route.matcher.clone(), backend.unavailable())),
            RouteAction::AppRoot => {
                let redirect = source.claim.options().routing.app_root.as_ref();
                let rule = redirect.map(|redirect| source.app_root(redirect, &backend.owner, is_encrypted));
                rules.extend(rule.map(|rule| snippets.complete(route, rule)));
            }
            RouteAction::Forward(path) => {
                let rule = snippets.complete(route, source.forward(route.matcher.clone(), path, backend, is_encrypted));
                let canary = canaries.get(&route_key(path)).filter(|_| !rule.backends.is_empty());
                let canary = canary.map(|(backend, options)| (source.backend(backend, is_encrypted), options));
                // As in ingress-nginx, a canary without a Service gets no requests.
                match canary.filter(|(backend, _)| !matches!(backend.target, BackendTarget::Unavailable(_))) {
                    Some((backend, options)) => push_with_canary(&mut rules, rule, backend, options),
                    None => rules.push(rule),
                }
            }
        }
    }
    rules
}
