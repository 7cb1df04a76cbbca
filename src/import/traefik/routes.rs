//! Lists the routes that Traefik builds from all IngressRoutes and Ingresses of the source, imported or not.

use serde_json::Value;
use shoal_kube::ingress_annotations::{AnnotationOutcome, outcome};
use shoal_kube::json::{at, list, number, text};
use shoal_model::ObjectKey;

use super::backend::{self, WeightedBackends};
use super::config::{
    ANNOTATION_PREFIX, INGRESSES, LEGACY_GROUP, TraefikConfig, annotation, check_fields, fields, is_set, items,
    non_empty, strings,
};
use super::rule::{self, RuleTerm};
use crate::objects::of_resource;

/// Maximum number of middlewares of a route, including chains. It also stops a chain that contains itself.
const MAX_MIDDLEWARES: usize = 64;
const HTTP_ENTRY_POINTS: [&str; 2] = ["web", "http"];
const HTTPS_ENTRY_POINTS: [&str; 2] = ["websecure", "https"];

/// The key and `spec` of a custom resource.
pub(super) type NamedSpec<'a> = (&'a ObjectKey, &'a Value);

/// The public ports on which Traefik serves a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RouteSchemes {
    Both,
    Https,
    Http,
    /// It is only on port 80, which redirects all requests or does not accept its TLS.
    Unreachable,
    /// It is only on other entry points.
    Private,
}

/// One alternative of a router.
pub(super) struct TraefikRoute<'a> {
    pub key: &'a ObjectKey,
    pub object: &'a Value,
    pub term: RuleTerm,
    pub priority: i64,
    pub schemes: RouteSchemes,
    /// In order, with chains expanded. The error is any reason, other than the backends, not to serve the route.
    pub middlewares: Result<Vec<NamedSpec<'a>>, String>,
    pub backends: Result<WeightedBackends, String>,
    /// The length of the path in the original Ingress, by which the proxy ranks it; 0 for an IngressRoute.
    pub original_rank: usize,
}

/// The settings that IngressRoutes and annotations express differently.
struct Router<'a> {
    key: &'a ObjectKey,
    object: &'a Value,
    rule: String,
    syntax: &'a str,
    priority: i64,
    entry_points: Vec<&'a str>,
    has_tls: bool,
    tls_options: Option<Result<NamedSpec<'a>, String>>,
    middlewares: Result<Vec<NamedSpec<'a>>, String>,
    backends: Result<WeightedBackends, String>,
    original_rank: usize,
}

impl TraefikRoute<'_> {
    pub fn is_public(&self) -> bool {
        !matches!(self.schemes, RouteSchemes::Unreachable | RouteSchemes::Private)
    }

    /// Whether it has a middleware or an unknown restriction.
    pub fn is_guarded(&self) -> bool {
        !self.middlewares.as_ref().is_ok_and(Vec::is_empty) || self.backends.is_err()
    }

    /// Whether the proxy can serve it from the original Ingress, if no other route interferes.
    pub fn is_plain(&self) -> bool {
        let is_public = |name: &str| HTTP_ENTRY_POINTS.contains(&name) || HTTPS_ENTRY_POINTS.contains(&name);
        *self.key.resource == *INGRESSES
            && !self.is_guarded()
            && self.is_public()
            && self.backends.as_ref().is_ok_and(|backends| backends.options.is_empty())
            && !matches!(self.term.path, rule::PathSet::Regex(..))
            && items(annotation(self.object, "router.entrypoints")).all(is_public)
            && ["router.priority", "router.pathmatcher", "router.tls.options"]
                .iter()
                .all(|name| annotation(self.object, name).is_empty())
    }
}

impl<'a> Router<'a> {
    fn push_routes(&self, config: &TraefikConfig<'a>, routes: &mut Vec<TraefikRoute<'a>>) {
        let syntax = non_empty(self.syntax).unwrap_or_else(|| config.option("core.defaultrulesyntax"));
        let is_v2 = syntax == "v2" || config.major_version == Some(2) || self.key.group_plural().0 == LEGACY_GROUP;
        let terms = rule::parse(&self.rule, is_v2);
        for (schemes, middlewares) in self.variants(config) {
            routes.extend(terms.iter().map(|term| TraefikRoute {
                key: self.key,
                object: self.object,
                term: term.clone(),
                priority: if self.priority == 0 { self.rule.len() as i64 } else { self.priority },
                schemes,
                middlewares: term.fault.clone().map_or_else(|| middlewares.clone(), Err),
                backends: self.backends.clone(),
                original_rank: self.original_rank,
            }));
        }
    }

    /// The middlewares for each scheme. They differ if the entry points have their own.
    fn variants(&self, config: &TraefikConfig<'a>) -> Vec<(RouteSchemes, Result<Vec<NamedSpec<'a>>, String>)> {
        let is_used = |name: &&str| {
            if !self.entry_points.is_empty() {
                return self.entry_points.contains(name);
            }
            !config.has_option(".asdefault") || config.option(&format!("entrypoints.{name}.asdefault")) == "true"
        };
        let http: Vec<&str> = HTTP_ENTRY_POINTS.into_iter().filter(is_used).collect();
        let https: Vec<&str> = HTTPS_ENTRY_POINTS.into_iter().filter(is_used).collect();
        let redirects = http.iter().any(|name| config.has_option(&format!("entrypoints.{name}.http.redirect")));
        let plain = (!http.is_empty() && !redirects && !self.has_tls).then(|| self.chain(config, &http));
        let secure =
            (!https.is_empty()).then(|| self.check_tls(config, &https).and_then(|()| self.chain(config, &https)));
        match (plain, secure) {
            (Some(plain), Some(secure)) if plain == secure => vec![(RouteSchemes::Both, secure)],
            (Some(plain), Some(secure)) => vec![(RouteSchemes::Https, secure), (RouteSchemes::Http, plain)],
            (Some(plain), None) => vec![(RouteSchemes::Http, plain)],
            (None, Some(secure)) => vec![(RouteSchemes::Https, secure)],
            (None, None) if http.is_empty() => vec![(RouteSchemes::Private, Ok(Vec::new()))],
            (None, None) => vec![(RouteSchemes::Unreachable, Ok(Vec::new()))],
        }
    }

    fn chain(&self, config: &TraefikConfig<'a>, entry_points: &[&str]) -> Result<Vec<NamedSpec<'a>>, String> {
        config.fault.clone().map_or(Ok(()), Err)?;
        let names = entry_points.iter().flat_map(|name| items(config.http_option(name, "middlewares")));
        let mut pending = names.map(|name| config.find("middlewares", "", name)).collect::<Result<Vec<_>, _>>()?;
        pending.extend(self.middlewares.clone()?);
        pending.reverse();
        let mut chain = Vec::new();
        for _ in 0..=MAX_MIDDLEWARES {
            let Some((key, spec)) = pending.pop() else { return Ok(chain) };
            if fields(spec).count() != 1 {
                return Err(format!("the middleware {} must have exactly one type", key.name));
            }
            for member in list(spec, "/chain/middlewares").iter().rev() {
                pending.push(config.resolve("middlewares", &key.namespace, member)?);
            }
            chain.extend(spec.get("chain").is_none().then_some((key, spec)));
        }
        Err(format!("it has more than {MAX_MIDDLEWARES} middlewares, or a chain that contains itself"))
    }

    fn check_tls(&self, config: &TraefikConfig<'a>, entry_points: &[&str]) -> Result<(), String> {
        let mut options = Vec::new();
        if let Some(own) = &self.tls_options {
            options.push(own.clone()?);
        } else {
            for name in entry_points.iter().filter_map(|name| named_options(config.http_option(name, "tls.options"))) {
                options.push(config.find("tlsoptions", "", name)?);
            }
            let defaults = config.all("tlsoptions").into_iter().filter(|(key, _)| &*key.name == "default");
            options.extend(defaults.map(|(key, object)| (key, at(object, "/spec"))));
        }
        let mutual = options.iter().find(|(_, spec)| is_set(at(spec, "/clientAuth")));
        mutual.map_or(Ok(()), |(key, _)| Err(format!("the TLSOption {} has client certificates", key.name)))
    }
}

pub(super) fn collect<'a>(config: &TraefikConfig<'a>) -> Vec<TraefikRoute<'a>> {
    let mut routes = Vec::new();
    for (key, object) in config.all("ingressroutes").into_iter().filter(|(key, _)| !config.is_ignored(key)) {
        // Only its parent passes requests to a child router, and the parent is closed because it has no Service.
        for route in list(object, "/spec/routes").iter().filter(|_| list(object, "/spec/parentRefs").is_empty()) {
            of_ingress_route(config, key, object, route).push_routes(config, &mut routes);
        }
    }
    for (key, object) in of_resource(config.context.source, INGRESSES).filter(|(_, object)| is_served(config, object)) {
        for rule in list(object, "/spec/rules") {
            for path in list(rule, "/http/paths") {
                let mut router = of_ingress(config, key, object, at(path, "/backend"));
                router.rule = ingress_rule(object, text(rule, "/host"), path);
                router.original_rank = text(path, "/path").len().max(1);
                router.push_routes(config, &mut routes);
            }
        }
        if let Some(backend) = object.pointer("/spec/defaultBackend") {
            Router { priority: i64::MIN, ..of_ingress(config, key, object, backend) }.push_routes(config, &mut routes);
        }
    }
    routes
}

/// Whether Traefik serves an Ingress.
pub(super) fn is_served(config: &TraefikConfig<'_>, ingress: &Value) -> bool {
    match class_name(ingress) {
        Some(class) => {
            config.classes.contains(class) || class == config.option("providers.kubernetesingress.ingressclass")
        }
        None => config.is_installed() || !annotation(ingress, "router.middlewares").is_empty(),
    }
}

pub(super) fn class_name(object: &Value) -> Option<&str> {
    non_empty(text(object, "/spec/ingressClassName"))
        .or_else(|| non_empty(text(object, "/metadata/annotations/kubernetes.io~1ingress.class")))
}

fn of_ingress_route<'a>(
    config: &TraefikConfig<'a>,
    key: &'a ObjectKey,
    object: &'a Value,
    route: &'a Value,
) -> Router<'a> {
    let middlewares = || {
        check_fields(route, "kind match middlewares observability priority services syntax")?;
        let served = non_empty(config.option("providers.kubernetescrd.ingressclass"));
        if class_name(object).unwrap_or("traefik") != served.unwrap_or("traefik") {
            return Err("it belongs to another class than Traefik's".to_owned());
        }
        let references = list(route, "/middlewares").iter();
        references
            .map(|reference| config.resolve("middlewares", &key.namespace, reference))
            .collect::<Result<Vec<_>, _>>()
    };
    let options = at(object, "/spec/tls/options");
    Router {
        key,
        object,
        rule: text(route, "/match").to_owned(),
        syntax: text(route, "/syntax"),
        priority: number(route, "/priority"),
        entry_points: strings(object, "/spec/entryPoints"),
        has_tls: at(object, "/spec/tls").is_object(),
        tls_options: named_options(text(options, "/name"))
            .map(|_| config.resolve("tlsoptions", &key.namespace, options)),
        middlewares: middlewares(),
        backends: backend::of_services(config, &key.namespace, list(route, "/services")),
        original_rank: 0,
    }
}

fn of_ingress<'a>(config: &TraefikConfig<'a>, key: &'a ObjectKey, object: &'a Value, to: &Value) -> Router<'a> {
    let option = |name: &str| annotation(object, &format!("router.{name}"));
    let is_known = |name: &str| {
        let name = name.strip_prefix(ANNOTATION_PREFIX).unwrap_or_default().to_ascii_lowercase();
        ["router.middlewares", "router.tls.options", "router.entrypoints"].contains(&name.as_str())
    };
    let unknown = fields(at(object, "/metadata/annotations")).find(|(name, value)| {
        name.starts_with("traefik.")
            && !is_known(name)
            && outcome(name, text(value, "")) == Some(AnnotationOutcome::Blocking)
    });
    Router {
        key,
        object,
        rule: "PathPrefix(`/`)".to_owned(),
        syntax: option("rulesyntax"),
        priority: option("priority").parse().unwrap_or(0),
        entry_points: items(option("entrypoints")).collect(),
        has_tls: ["tls", "tls.certresolver", "tls.options"].iter().any(|name| !["", "false"].contains(&option(name))),
        tls_options: named_options(option("tls.options")).map(|name| config.find("tlsoptions", "", name)),
        middlewares: match unknown {
            Some((name, _)) => Err(format!("the annotation {name} is not supported")),
            None => items(option("middlewares")).map(|name| config.find("middlewares", "", name)).collect(),
        },
        backends: backend::of_ingress(config, &key.namespace, to),
        original_rank: 0,
    }
}

/// The rule that Traefik generates. Its length is the default priority.
fn ingress_rule(ingress: &Value, host: &str, path: &Value) -> String {
    let matcher = match text(path, "/pathType") {
        "Exact" => "Path",
        "Prefix" => "PathPrefix",
        _ => non_empty(annotation(ingress, "router.pathmatcher")).unwrap_or("PathPrefix"),
    };
    match (host, text(path, "/path").replace('`', "%60").as_str()) {
        ("", "") => "PathPrefix(`/`)".to_owned(),
        (_, "") => format!("Host(`{host}`)"),
        ("", path) => format!("{matcher}(`{path}`)"),
        (_, path) => format!("Host(`{host}`) && {matcher}(`{path}`)"),
    }
}

fn named_options(name: &str) -> Option<&str> {
    non_empty(name).filter(|name| *name != "default")
}
