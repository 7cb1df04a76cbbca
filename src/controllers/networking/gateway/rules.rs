//! Translates the rules of one route into filters, backends and forwarding policies.
//!
//! A rule that cannot be obeyed keeps its matches and responds with an error. If it were dropped, a less specific rule
//! would serve its requests without, for example, the authentication that it asked for.

use std::sync::Arc;
use std::time::Duration;

use super::backend_tls::Policies;
use super::matches::{Matcher, Rank};
use super::references::{References, Referrer};
use super::resolve::Route;
use super::spec::{
    BackendRef, CorsSpec, FilterSpec, Header, HeaderModifier, MatchSpec, MirrorSpec, PathModifier, RouteKind, RuleSpec,
    SessionPersistence, UrlSpec,
};
use super::status::{ObjectRef, Problem};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, SharedSort as _};
use shoal_plan::net::Protocol;
use shoal_plan::net::services::Services;
use shoal_plan::net::services::facts::{PortFacts, ServiceFacts};
use shoal_route::backend::{BackendTarget, BackendTls, ExternalHost, RouteBackend, RouteOwner, ServicePort};
use shoal_route::filter::{Cors, HeaderChanges, Redirect, RouteFilter, ShadowBackend};
use shoal_route::path::PathMatch;
use shoal_route::rewrite::PathRewrite;
use shoal_route::rule::{CookieAffinity, ForwardPolicy, Retry, RouteRule};
use shoal_route::template::Template;

/// Limits the load that one request can put on backends.
const MAX_RETRIES: u32 = 10;

/// The inputs that all routes share.
pub struct RouteInputs<'a> {
    references: &'a References<'a>,
    pub services: &'a Services,
    pub policies: Policies<'a>,
    matcher: Matcher,
}

/// The translation of a route for one host pattern of one listener.
pub struct Translation<'a> {
    context: &'a RouteInputs<'a>,
    route: &'a Route<'a>,
    owner: Arc<RouteOwner>,
    /// Whether the proxy sees plain text, so that a `BackendTLSPolicy` applies.
    obeys_policies: bool,
    pub client_certificate: Option<&'a Result<ObjectKey, Problem>>,
    /// The first reference that is invalid.
    pub unresolved: Option<Problem>,
    /// One message for each invalid rule.
    pub invalid: Vec<String>,
    /// The backend Services that have a `BackendTLSPolicy`.
    pub policy_targets: Vec<ObjectKey>,
}

impl<'a> RouteInputs<'a> {
    pub fn new(references: &'a References<'a>, services: &'a Services) -> Self {
        Self { references, services, policies: Policies::read(references), matcher: Matcher::default() }
    }
}

impl<'a> Translation<'a> {
    pub fn new(context: &'a RouteInputs<'a>, route: &'a Route<'a>, pattern: &str, obeys_policies: bool) -> Self {
        let key = &route.1.object.key;
        let owner = RouteOwner {
            namespace: Arc::clone(&key.namespace),
            ingress: format!("{}/{}", route.0.name(), key.name).into(),
            service: "".into(),
            host: pattern.strip_prefix('*').unwrap_or(pattern).into(),
        };
        Self {
            context,
            route,
            owner: Arc::new(owner),
            obeys_policies,
            client_certificate: None,
            unresolved: None,
            invalid: Vec::new(),
            policy_targets: Vec::new(),
        }
    }

    /// The backends of a `TLSRoute`, `TCPRoute` or `UDPRoute`.
    pub fn stream_backends(&mut self) -> Vec<RouteBackend> {
        let all = self.route.1.spec().rules.iter().flat_map(|rule| &rule.backend_refs);
        all.map(|spec| self.weighted_backend(spec)).collect()
    }

    /// One rule of the table for each match of an `HTTPRoute` or `GRPCRoute`.
    pub fn rules(&mut self) -> Vec<(Rank, RouteRule)> {
        let mut all = Vec::new();
        let every_request = [MatchSpec::default()];
        for (position, spec) in self.route.1.spec().rules.iter().enumerate() {
            let mut fault = None;
            for one in if spec.matches.is_empty() { every_request.as_slice() } else { &spec.matches } {
                let matched = self.context.matcher.translate(one).map_err(|message| fault = Some(message));
                let Ok(matched) = matched else { continue };
                let mut rule = RouteRule::new(matched.path, self.unavailable());
                rule.conditions = matched.conditions;
                fault = self.complete(&mut rule, spec).err().or(fault);
                all.push((matched.rank, rule));
            }
            self.invalid.extend(fault.map(|message| format!("rules[{position}]: {message}")));
        }
        all
    }

    /// Leaves `rule` unchanged if it returns an error.
    fn complete(&mut self, rule: &mut RouteRule, spec: &RuleSpec) -> Result<(), String> {
        let mut backends = Vec::with_capacity(spec.backend_refs.len());
        for to in &spec.backend_refs {
            let backend = self.weighted_backend(to);
            backends.push(RouteBackend { filters: self.filters(&to.filters, &rule.path)?, ..backend });
        }
        let filters = self.filters(&spec.filters, &rule.path)?;
        rule.policy = forward_policy(spec)?.map(Arc::new);
        rule.filters = filters;
        rule.backends = backends;
        Ok(())
    }

    /// gRPC clients read 503 as `UNAVAILABLE`, which the specification requires.
    fn unavailable(&self) -> RouteBackend {
        let status = if self.route.0 == RouteKind::Grpc { 503 } else { 500 };
        RouteBackend::new(BackendTarget::Unavailable(status), Arc::clone(&self.owner))
    }

    /// An invalid backend keeps its share of the requests, and fails them.
    fn weighted_backend(&mut self, spec: &BackendRef) -> RouteBackend {
        let backend = self.backend(&spec.to).unwrap_or_else(|| self.unavailable());
        RouteBackend { weight: spec.weight.unwrap_or(1), ..backend }
    }

    fn backend(&mut self, to: &ObjectRef) -> Option<RouteBackend> {
        let (service, port, target) = self.target(to).map_err(|found| _ = self.unresolved.get_or_insert(found)).ok()?;
        let owner = RouteOwner { service: Arc::clone(&service.name), ..RouteOwner::clone(&self.owner) };
        let mut backend = RouteBackend::new(target, Arc::new(owner));
        let policies = &self.context.policies;
        if !self.obeys_policies || !policies.targets.contains_key(&service) {
            return Some(backend);
        }
        let policy = policies.of_port(&service, &port);
        self.policy_targets.push(service);
        if let Some(policy) = policy {
            let client_certificate = self.client_certificate.cloned().transpose().ok()?;
            backend.tls = Some(Arc::new(BackendTls { client_certificate, ..policy.tls.clone().ok()? }));
        }
        Some(backend)
    }

    /// The Service, the name of its port, and the destination.
    fn target(&self, to: &ObjectRef) -> Result<(ObjectKey, Arc<str>, BackendTarget), Problem> {
        if to.group_kind("", "Service") != ("", "Service") {
            return Err(Problem::new("InvalidKind", format!("the backend {:?} must be a Service", to.name)));
        }
        let from = Referrer { kind: self.route.0.name(), namespace: &self.owner.namespace };
        let service = self.context.references.key(from, id::SERVICES, to)?;
        refuse_api(&service.namespace, &service.name)?;
        let missing = |text: &str| Problem::new("BackendNotFound", format!("Service {:?} {text}", to.name));
        let facts = self.context.services.get(&service).ok_or_else(|| missing("not found"))?;
        let number = to.port.ok_or_else(|| missing("needs a port in the reference"))?;
        let (protocol, name) =
            if self.route.0 == RouteKind::Udp { (Protocol::Udp, "UDP") } else { (Protocol::Tcp, "TCP") };
        let port = ports(facts).find(|port| port.port == number && port.protocol == protocol);
        let port_name = port.map_or_default(|port| Arc::clone(&port.name));
        let is_h2c = self.route.0 == RouteKind::Grpc || port.is_some_and(|port| port.is_h2c);
        let target = if let Some(name) = &facts.external_name {
            self.check_external_name(from, &service, name)?;
            BackendTarget::External(ExternalHost { name: Arc::clone(name), port: number, is_h2c, is_relative: false })
        } else {
            port.ok_or_else(|| missing(&format!("has no {name} port {number}")))?;
            BackendTarget::Service(ServicePort { service: service.clone(), port: Arc::clone(&port_name), is_h2c })
        };
        Ok((service, port_name, target))
    }

    /// The DNS name of another Service, or of one of its pods, must not bypass the checks of a direct reference.
    fn check_external_name(&self, from: Referrer<'_>, service: &ObjectKey, host: &str) -> Result<(), Problem> {
        let references = self.context.references;
        if !references.snapshot.ingress_settings().allows_external_names {
            return Err(Problem::new("RefNotPermitted", "ingress.external_names forbids ExternalName backends"));
        }
        for labels in host.split('.').collect::<Vec<_>>().windows(3) {
            let &[name, namespace, "svc"] = labels else { continue };
            refuse_api(namespace, name)?;
            if *namespace != *service.namespace {
                let alias = ObjectRef { namespace: Some(namespace.into()), name: name.into(), ..ObjectRef::default() };
                references.key(from, id::SERVICES, &alias)?;
            }
        }
        Ok(())
    }

    fn filters(&mut self, specs: &[FilterSpec], matched: &PathMatch) -> Result<Vec<RouteFilter>, String> {
        let mut all = Vec::new();
        for spec in specs {
            let unsupported = || format!("the filter {} is not supported", spec.r#type);
            match spec.r#type.as_str() {
                "RequestHeaderModifier" => {
                    all.push(RouteFilter::RequestHeaders(headers(&spec.request_header_modifier)?));
                }
                "ResponseHeaderModifier" => {
                    all.push(RouteFilter::ResponseHeaders(headers(&spec.response_header_modifier)?));
                }
                "RequestMirror" => all.extend(self.mirror(spec.request_mirror.as_ref().ok_or_else(unsupported)?)),
                "RequestRedirect" => {
                    all.push(redirect(spec.request_redirect.as_ref().ok_or_else(unsupported)?, matched)?);
                }
                "URLRewrite" => all.extend(rewrite(spec.url_rewrite.as_ref().ok_or_else(unsupported)?, matched)?),
                "CORS" => all.push(cors(spec.cors.as_ref().ok_or_else(unsupported)?)),
                "ExtensionRef" => {
                    self.unresolved.get_or_insert(Problem::new("InvalidKind", unsupported()));
                    return Err(unsupported());
                }
                _ => return Err(unsupported()),
            }
        }
        // A redirect ends the request, and the other filters must still apply to its response.
        all.shared_sort_by_key(|filter| matches!(filter, RouteFilter::Redirect(_)));
        Ok(all)
    }

    /// A mirror with an invalid backend is left out.
    fn mirror(&mut self, spec: &MirrorSpec) -> Option<RouteFilter> {
        let (numerator, denominator) = match &spec.fraction {
            Some(fraction) => (fraction.numerator, fraction.denominator.unwrap_or(100)),
            None => (spec.percent.unwrap_or(100), 100),
        };
        let RouteBackend { target, tls, .. } = self.backend(&spec.backend_ref)?;
        Some(RouteFilter::Mirror(Arc::new(ShadowBackend { target, tls, numerator, denominator: denominator.max(1) })))
    }
}

/// As with Ingresses, the right to write a route must not suffice to publish the API.
fn refuse_api(namespace: &str, service: &str) -> Result<(), Problem> {
    if (namespace, service) == ("default", "kubernetes") {
        return Err(Problem::new("RefNotPermitted", "the Service default/kubernetes cannot be a backend"));
    }
    Ok(())
}

/// The declared ports of a Service of any type.
pub fn ports(service: &ServiceFacts) -> impl Iterator<Item = &PortFacts> {
    service.ports.iter().chain(service.external_ports.iter().map(|(port, _)| port))
}

fn headers(spec: &HeaderModifier) -> Result<Arc<HeaderChanges>, String> {
    let is_invalid = |header: &&Header| header.value.chars().any(|one| one.is_ascii_control() && one != '\t');
    if let Some(header) = spec.set.iter().chain(&spec.add).find(is_invalid) {
        return Err(format!("the value of the header {} has a control character", header.name));
    }
    let pairs = |all: &[Header]| all.iter().map(|one| (one.name.to_ascii_lowercase(), one.value.clone())).collect();
    let remove = spec.remove.iter().map(|name| name.to_ascii_lowercase()).collect();
    Ok(Arc::new(HeaderChanges { remove, set: pairs(&spec.set), add: pairs(&spec.add) }))
}

fn redirect(spec: &UrlSpec, matched: &PathMatch) -> Result<RouteFilter, String> {
    Ok(RouteFilter::Redirect(Arc::new(Redirect {
        scheme: spec.scheme.clone(),
        host: spec.hostname.clone(),
        port: spec.port,
        path: spec.path.as_ref().map(|path| path_rewrite(path, matched)).transpose()?,
        status: spec.status_code.unwrap_or(302),
    })))
}

fn rewrite(spec: &UrlSpec, matched: &PathMatch) -> Result<Vec<RouteFilter>, String> {
    let host =
        spec.hostname.as_deref().map(Template::parse).transpose().map_err(|error| format!("hostname: {error}"))?;
    let path = spec.path.as_ref().map(|path| path_rewrite(path, matched)).transpose()?;
    Ok(host.map(RouteFilter::RewriteHost).into_iter().chain(path.map(Arc::new).map(RouteFilter::RewritePath)).collect())
}

fn path_rewrite(spec: &PathModifier, matched: &PathMatch) -> Result<PathRewrite, String> {
    match (spec.r#type.as_str(), matched) {
        ("ReplaceFullPath", _) => Ok(PathRewrite::Full(spec.replace_full_path.clone())),
        ("ReplacePrefixMatch", PathMatch::Prefix(prefix)) => {
            Ok(PathRewrite::Prefix { matched: prefix.clone(), replacement: spec.replace_prefix_match.clone() })
        }
        (other, _) => Err(format!("the path modifier {other} is not supported with this match")),
    }
}

fn cors(spec: &CorsSpec) -> RouteFilter {
    RouteFilter::Cors(Arc::new(Cors {
        origins: spec.allow_origins.clone(),
        methods: spec.allow_methods.clone(),
        headers: spec.allow_headers.clone(),
        expose_headers: spec.expose_headers.clone(),
        allows_credentials: spec.allow_credentials,
        max_age_seconds: spec.max_age.unwrap_or(5),
        is_nginx: false,
    }))
}

/// `None` if the rule uses the defaults.
fn forward_policy(spec: &RuleSpec) -> Result<Option<ForwardPolicy>, String> {
    let mut policy = ForwardPolicy::default();
    if let Some(timeouts) = &spec.timeouts {
        policy.request_timeout = duration(timeouts.request.as_deref())?;
        policy.attempt_timeout = duration(timeouts.backend_request.as_deref())?;
        // The default read timeout must not end a request before the rule's own timeout.
        policy.read_timeout = policy.attempt_timeout.max(policy.request_timeout).filter(|limit| !limit.is_zero());
    }
    if let Some(retry) = &spec.retry {
        policy.retry = Some(Retry {
            attempts: u32::try_from(retry.attempts.unwrap_or(1).max(0)).unwrap_or(MAX_RETRIES).min(MAX_RETRIES),
            statuses: retry.codes.clone(),
            backoff: duration(retry.backoff.as_deref())?.unwrap_or(Duration::from_millis(25)),
        });
    }
    policy.affinity = spec.session_persistence.as_deref().map(affinity).transpose()?;
    Ok((policy != ForwardPolicy::default()).then_some(policy))
}

fn affinity(spec: &SessionPersistence) -> Result<CookieAffinity, String> {
    let name = spec.session_name.as_deref().unwrap_or("shoal-session");
    let is_token = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let lifetime = duration(spec.absolute_timeout.as_deref())?;
    let is_cookie = spec.r#type.as_deref().unwrap_or("Cookie") == "Cookie";
    if !is_cookie
        || spec.idle_timeout.is_some()
        || lifetime.is_some() != (spec.cookie_config.lifetime_type == "Permanent")
    {
        return Err("sessionPersistence supports only cookies, and absoluteTimeout only for a permanent cookie".into());
    }
    if !is_token {
        return Err(format!("{name:?} is not a valid cookie name"));
    }
    let max_age = lifetime.map_or_default(|lifetime| format!("; Max-Age={}", lifetime.as_secs()));
    Ok(CookieAffinity { name: name.to_owned(), attributes: format!("; Path=/; HttpOnly{max_age}") })
}

/// Parses the format of GEP-2257, such as `1h30m` or `500ms`.
fn duration(text: Option<&str>) -> Result<Option<Duration>, String> {
    let Some(text) = text else { return Ok(None) };
    let parse = || {
        let mut rest = text;
        let mut total = Duration::ZERO;
        loop {
            let (digits, after) = rest.split_at(rest.find(|one: char| !one.is_ascii_digit())?);
            let mut units = [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000)].into_iter();
            let (after, millis) = units.find_map(|(unit, millis)| Some((after.strip_prefix(unit)?, millis)))?;
            total = total.checked_add(Duration::from_millis(millis) * digits.parse::<u32>().ok()?)?;
            if after.is_empty() {
                return Some(total);
            }
            rest = after;
        }
    };
    parse().map(Some).ok_or_else(|| format!("{text:?} is not a valid duration"))
}
