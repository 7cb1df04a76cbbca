//! Where requests from outside go: hosts and paths of Ingresses as one table. It knows objects only by what is made of them, so that
//! other kinds can be a source of the same table.
//!
//! `path` normalizes and matches paths; `backend` resolves backends to Service ports; `dashboard` recognizes the rules
//! that publish the dashboard.

pub mod backend;
pub mod dashboard;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::{Ingress, IngressBackend, IngressClass, IngressSpec};
use serde::{Deserialize, Serialize};

use self::dashboard::DashboardHost;
use super::services::Services;
use crate::select;
use crate::{Command, Snapshot, write};
use shoal_kube::ingress_annotations;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
pub use shoal_route::backend::{RouteOwner, ServicePort};
pub use shoal_route::path;
use shoal_route::path::{PathMatch, RequestPath};

/// What classes say whose Ingresses this cluster's own proxy serves.
pub const CONTROLLER: &str = "shoal.dev/ingress";
/// The label of nodes whose proxies listen; where no node has it, those that vote do.
pub const NODE_LABEL: &str = "shoal.dev/ingress";
/// The class that every cluster has.
pub const CLASS: &str = "shoal";
/// How older objects name their class.
pub const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
/// What makes a class that of Ingresses which name none.
pub const DEFAULT_CLASS: &str = "ingressclass.kubernetes.io/is-default-class";

/// The table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteTable {
    /// By host: `shop.example.com`, `*.example.com`, or empty for all others.
    hosts: BTreeMap<String, HostRoutes>,
    /// Secrets with certificates, by host as above.
    certificates: BTreeMap<String, ObjectKey>,
    /// One entry for each configured backend. Routes refer to it by position.
    owners: Vec<RouteOwner>,
}

/// The target of a route, with the position of its owner in [`RouteTable::owners`].
type OwnedTarget = (RouteTarget, usize);

/// The routes of one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct HostRoutes {
    /// In the order of [`PathMatch::rank`].
    paths: Vec<PathRoute>,
    /// For requests that match no path.
    default: Option<OwnedTarget>,
}

/// A path and where it leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PathRoute {
    path: PathMatch,
    to: OwnedTarget,
    /// The namespace of its Ingress.
    namespace: Arc<str>,
}

/// Where a route sends requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteTarget {
    /// To the endpoints of a Service port.
    Service(ServicePort),
    /// To `/ui/` of the API servers, over TLS.
    Dashboard(ServicePort),
    /// Nowhere: the backend is missing, or the Ingress has a blocking annotation. The proxy answers 503.
    Unavailable,
}

/// Whether there is anything to serve, and the table; `services` says what ports are called.
pub fn table(snapshot: &Snapshot, services: &Services) -> Option<RouteTable> {
    let mut own: Vec<&Arc<Object>> = ingresses(snapshot).collect();
    // Of two that want the same the older one has it.
    own.sort_by(|left, right| oldest_first(left, right));
    let mut table = RouteTable::default();
    let mut dashboards = BTreeMap::new();
    for object in &own {
        let Some(spec) = object.view::<Ingress>().ok().and_then(|ingress| ingress.spec.clone()) else { continue };
        table.add_routes(object, &spec, services);
        table.add_certificates(&object.key, &spec);
        if dashboard::is_annotated(object) {
            table.add_dashboards(object, &spec, snapshot, services, &mut dashboards);
        }
    }
    // Replaces the routes of newer Ingresses for these hosts.
    table.hosts.extend(dashboards);
    table.hosts.values_mut().for_each(|routes| routes.paths.sort_by_key(|route| route.path.rank()));
    (!own.is_empty()).then_some(table)
}

/// Translates the Ingresses of the built-in proxy. `None` if there is nothing to serve.
pub fn translate(snapshot: &Snapshot, services: &Services) -> Option<shoal_route::table::RouteTable> {
    use shoal_route::backend::{Backend, Target};
    use shoal_route::rule::Rule;
    use shoal_route::table::{PortKey, PortMode, Router, Termination, TlsListener};
    let settings = snapshot.ingress_settings();
    let old = table(snapshot, services).filter(|_| settings.is_enabled)?;
    let rule = |path: PathMatch, (target, owner): &OwnedTarget| {
        let target = match target {
            RouteTarget::Service(port) => Target::Service(port.clone()),
            RouteTarget::Dashboard(port) => Target::Dashboard(port.clone()),
            RouteTarget::Unavailable => Target::Unavailable(503),
        };
        Rule::new(path, Backend::new(target, Arc::new(old.owners.get(*owner).cloned().unwrap_or_default())))
    };
    let hosts = old.hosts.iter().map(|(host, routes)| {
        let paths = routes.paths.iter().map(|route| rule(route.path.clone(), &route.to));
        let default = routes.default.iter().map(|to| rule(PathMatch::Prefix(String::new()), to));
        (host.clone(), paths.chain(default).collect())
    });
    let name: Arc<str> = "ingress".into();
    let patterns = || old.hosts.keys().chain(old.certificates.keys()).cloned().chain([String::new()]);
    let http = patterns().map(|host| (host, Arc::clone(&name))).collect();
    let tls = patterns().map(|host| {
        let certificates = old.certificate(&host).cloned().into_iter().collect();
        (host, TlsListener::Https(Termination { certificates, client_validation: None }, Arc::clone(&name)))
    });
    let port = |number| PortKey { is_udp: false, number, address: None };
    let mut table = shoal_route::table::RouteTable::default();
    table.ports.insert(port(settings.http_port), PortMode::Http(http));
    table.ports.insert(port(settings.https_port), PortMode::Tls(tls.collect()));
    table.routers.insert(Arc::clone(&name), Router { hosts: hosts.collect(), falls_through: false });
    Some(table)
}

/// The namespace that owns each host of the served Ingresses. Hosts are in lower case and may start with `*.`.
pub fn host_owners(snapshot: &Snapshot) -> BTreeMap<String, Arc<str>> {
    let mut own: Vec<&Arc<Object>> = ingresses(snapshot).collect();
    own.sort_by(|left, right| oldest_first(left, right));
    let mut owners = BTreeMap::new();
    for object in own {
        let spec = object.view::<Ingress>().ok().and_then(|ingress| ingress.spec.clone()).unwrap_or_default();
        for host in spec.rules.iter().flatten().filter_map(|rule| rule.host.as_deref()) {
            owners.entry(host.to_ascii_lowercase()).or_insert_with(|| Arc::clone(&object.key.namespace));
        }
    }
    owners
}

/// Each `tls` entry of the served Ingresses: the Ingress, the Secret, and the hosts that its namespace may use.
pub fn tls_hosts(snapshot: &Snapshot) -> Vec<(Arc<Object>, ObjectKey, Vec<String>)> {
    let has_acme = snapshot.live_values().is_some_and(|values| values.acme.email.is_some());
    let mut all = Vec::new();
    for object in ingresses(snapshot) {
        let spec = object.view::<Ingress>().ok().and_then(|ingress| ingress.spec.clone()).unwrap_or_default();
        for tls in spec.tls.into_iter().flatten() {
            let derived = has_acme.then(|| format!("{}-tls", object.key.name));
            let Some(name) = tls.secret_name.filter(|name| !name.is_empty()).or(derived) else { continue };
            let secret = ObjectKey::new(id::SECRETS, &object.key.namespace, &name);
            all.push((Arc::clone(object), secret, tls.hosts.unwrap_or_default()));
        }
    }
    all
}

/// The Secrets that the proxy may need for a stored Ingress.
pub fn referenced_secrets(key: &ObjectKey, ingress: &serde_json::Value) -> Vec<ObjectKey> {
    let derived = format!("{}-tls", key.name);
    let names =
        shoal_kube::json::list(ingress, "/spec/tls").iter().map(|tls| shoal_kube::json::text(tls, "/secretName"));
    names
        .map(|name| ObjectKey::new(id::SECRETS, &key.namespace, if name.is_empty() { &derived } else { name }))
        .collect()
}

/// Decides whether `host` serves the dashboard. Returns `None` if no Ingress of the built-in proxy requests that.
pub fn dashboard_host(snapshot: &Snapshot, host: &str) -> Option<DashboardHost> {
    let mut candidates = snapshot.list(id::INGRESSES, Some(dashboard::NAMESPACE));
    if !candidates.any(|object| dashboard::requests_host(object, host) && is_ours(object, snapshot)) {
        return None;
    }
    let users = snapshot.list(id::INGRESSES, None).filter(|object| dashboard::uses_host(object, host));
    let oldest = users.filter(|object| is_ours(object, snapshot)).min_by(|left, right| oldest_first(left, right))?;
    let is_reserved = dashboard::requests_host(oldest, host);
    Some(if is_reserved { DashboardHost::Reserved } else { DashboardHost::UsedBy(oldest.key.clone()) })
}

/// Says on a node that its proxy has no port.
pub fn port_taken(node: &Object, message: &str) -> Command {
    write::event(node, true, "IngressPortInUse", message)
}

/// Says on the Ingresses that name a Secret why that is no certificate.
pub fn no_certificate(snapshot: &Snapshot, secret: &ObjectKey, why: &str) -> Vec<Command> {
    let names = |object: &&Arc<Object>| {
        let spec = object.view::<Ingress>().ok().and_then(|ingress| ingress.spec.clone()).unwrap_or_default();
        let mut named = spec.tls.iter().flatten().filter_map(|tls| tls.secret_name.as_deref());
        object.key.namespace == secret.namespace && named.any(|name| *name == *secret.name)
    };
    let message = format!("Secret {} cannot be used as a TLS certificate: {why}", secret.name);
    let about = ingresses(snapshot).filter(names);
    about.map(|object| write::event(object, true, "InvalidCertificate", message.clone())).collect()
}

/// Ingresses of this cluster's own classes.
pub fn ingresses(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Object>> {
    snapshot.list(id::INGRESSES, None).filter(|object| is_ours(object, snapshot))
}

/// Whether the built-in proxy serves this Ingress.
pub fn is_ours(object: &Object, snapshot: &Snapshot) -> bool {
    let spec = object.view::<Ingress>().ok().and_then(|ingress| ingress.spec.clone()).unwrap_or_default();
    let named = spec.ingress_class_name.as_deref().or_else(|| select::annotation(object, CLASS_ANNOTATION));
    let is_ours = |class: &Object| {
        let spec = class.view::<IngressClass>().ok().and_then(|class| class.spec.clone());
        spec.and_then(|spec| spec.controller).as_deref() == Some(CONTROLLER)
    };
    match named {
        Some(name) => snapshot.get(&ObjectKey::new(id::INGRESS_CLASSES, "", name)).is_some_and(|class| is_ours(class)),
        None => {
            let is_default = |class: &&Arc<Object>| select::annotation(class, DEFAULT_CLASS) == Some("true");
            snapshot.list(id::INGRESS_CLASSES, None).find(is_default).is_some_and(|class| is_ours(class))
        }
    }
}

impl RouteTable {
    fn add_routes(&mut self, ingress: &Object, spec: &IngressSpec, services: &Services) {
        let is_blocked = ingress_annotations::blocking(ingress.meta.annotations.as_ref()).next().is_some();
        let mut target = |backend: &IngressBackend, host: &str| {
            self.owners.push(RouteOwner {
                namespace: Arc::clone(&ingress.key.namespace),
                ingress: Arc::clone(&ingress.key.name),
                service: backend.service.as_ref().map_or("", |service| service.name.as_str()).into(),
                host: host.into(),
            });
            let target = match backend::resolve(backend, &ingress.key.namespace, services) {
                Ok(port) if !is_blocked && !dashboard::is_backend(backend, &ingress.key.namespace) => {
                    RouteTarget::Service(port)
                }
                _ => RouteTarget::Unavailable,
            };
            (target, self.owners.len() - 1)
        };
        let rules = spec.rules.as_deref().unwrap_or_default();
        if rules.is_empty() {
            let default = spec.default_backend.as_ref().map(|backend| target(backend, ""));
            self.hosts.entry(String::new()).or_default().offer_default(default.as_ref());
        }
        for rule in rules {
            let host = rule.host.as_deref().unwrap_or_default().to_ascii_lowercase();
            let routes = self.hosts.entry(host.clone()).or_default();
            routes.offer_default(spec.default_backend.as_ref().map(|backend| target(backend, &host)).as_ref());
            for path in rule.http.iter().flat_map(|http| &http.paths) {
                let text = path.path.as_deref().unwrap_or_default();
                let exactly = PathMatch::of_rule(text, &path.path_type);
                // Patterns are not evaluated. The paths that one protects must still not reach a shorter route.
                let covering = PathMatch::covering_pattern(text)
                    .or_else(|| PathMatch::covering_text(text, &path.path_type))
                    .filter(|_| is_blocked);
                for matched in std::iter::once(exactly).chain(covering) {
                    let namespace = Arc::clone(&ingress.key.namespace);
                    let to = target(&path.backend, &host);
                    routes.offer_path(PathRoute { path: matched, to, namespace }, is_blocked);
                }
            }
        }
    }

    /// Adds the hosts that `ingress` reserves to `dashboards`. A blocking annotation closes a host for all Ingresses.
    fn add_dashboards(
        &mut self,
        ingress: &Object,
        spec: &IngressSpec,
        snapshot: &Snapshot,
        services: &Services,
        dashboards: &mut BTreeMap<String, HostRoutes>,
    ) {
        for (host, backend) in dashboard::requested_hosts(spec, &ingress.key.namespace) {
            if dashboard_host(snapshot, host) != Some(DashboardHost::Reserved) {
                continue;
            }
            let host = host.to_ascii_lowercase();
            let is_blocked = ingress_annotations::blocking(ingress.meta.annotations.as_ref()).next().is_some();
            if dashboards.contains_key(&host) && !is_blocked {
                continue;
            }
            let port = backend::resolve(backend, &ingress.key.namespace, services).ok().filter(|_| !is_blocked);
            let target = (port.map_or(RouteTarget::Unavailable, RouteTarget::Dashboard), self.owners.len());
            self.owners.push(RouteOwner {
                namespace: Arc::clone(&ingress.key.namespace),
                ingress: Arc::clone(&ingress.key.name),
                service: dashboard::SERVICE.into(),
                host: host.as_str().into(),
            });
            dashboards.insert(host, HostRoutes { paths: Vec::new(), default: Some(target) });
        }
    }

    fn add_certificates(&mut self, key: &ObjectKey, spec: &IngressSpec) {
        for tls in spec.tls.iter().flatten() {
            let Some(secret) = tls.secret_name.as_deref().filter(|name| !name.is_empty()) else { continue };
            let secret = ObjectKey::new(id::SECRETS, &key.namespace, secret);
            let of_rules = || spec.rules.iter().flatten().filter_map(|rule| rule.host.clone()).collect();
            let hosts: Vec<String> = tls.hosts.clone().filter(|hosts| !hosts.is_empty()).unwrap_or_else(of_rules);
            for host in if hosts.is_empty() { vec![String::new()] } else { hosts } {
                self.certificates.entry(host.to_ascii_lowercase()).or_insert_with(|| secret.clone());
            }
        }
    }

    /// Where a request goes; `host` is without its port. If a backend could read the path as that of an unavailable route,
    /// the request is unavailable too.
    pub fn route(&self, host: &str, path: &RequestPath<'_>) -> Option<&RouteTarget> {
        self.route_with_owner(host, path).map(|(target, _)| target)
    }

    /// Like [`Self::route`], with the position of the route's owner in [`Self::owners`].
    pub fn route_with_owner(&self, host: &str, path: &RequestPath<'_>) -> Option<(&RouteTarget, usize)> {
        let routes = self.of_host(&self.hosts, host)?;
        let mut alternatives = path.alternatives().filter_map(|path| routes.find(path));
        let unavailable = alternatives.find(|(target, _)| *target == RouteTarget::Unavailable);
        unavailable.or_else(|| routes.find(path.normalized())).map(|(target, owner)| (target, *owner))
    }

    /// The owners of all routes. An owner can occur more than once.
    pub fn owners(&self) -> &[RouteOwner] {
        &self.owners
    }

    /// The Secret with the certificate for a host.
    pub fn certificate(&self, host: &str) -> Option<&ObjectKey> {
        self.of_host(&self.certificates, host)
    }

    /// Secrets that the table names.
    pub fn secrets(&self) -> impl Iterator<Item = &ObjectKey> {
        self.certificates.values()
    }

    /// The host's own entry, else that of a name with one `*` in place of its first label, else the one for all.
    fn of_host<'t, T>(&self, all: &'t BTreeMap<String, T>, host: &str) -> Option<&'t T> {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let wild = || host.split_once('.').and_then(|(_, parent)| all.get(&format!("*.{parent}")));
        all.get(&host).or_else(wild).or_else(|| all.get(""))
    }
}

impl HostRoutes {
    /// Sets the default backend, unless an older Ingress has set it.
    fn offer_default(&mut self, target: Option<&OwnedTarget>) {
        if self.default.is_none() {
            self.default = target.cloned();
        }
    }

    /// Adds a route, unless an older Ingress has the same path. A blocked route closes that path too, but only within its
    /// namespace, so that one namespace cannot take over the route of another.
    fn offer_path(&mut self, route: PathRoute, is_blocked: bool) {
        match self.paths.iter_mut().find(|known| known.path == route.path) {
            None => self.paths.push(route),
            Some(known) if is_blocked && known.namespace == route.namespace => *known = route,
            Some(_) => {}
        }
    }

    fn find(&self, path: &str) -> Option<&OwnedTarget> {
        self.paths.iter().find(|route| route.path.covers(path)).map(|route| &route.to).or(self.default.as_ref())
    }
}

fn oldest_first(left: &Object, right: &Object) -> Ordering {
    let created = |object: &Object| object.meta.creation_timestamp.as_ref().map(|time| time.0);
    created(left).cmp(&created(right)).then_with(|| left.key.cmp(&right.key))
}

#[cfg(test)]
mod tests;
