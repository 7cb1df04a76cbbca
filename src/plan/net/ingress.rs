//! Where requests from outside go: hosts and paths of Ingresses as one table. It knows objects only by what is made of them, so that
//! other kinds can be a source of the same table.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::{Ingress, IngressBackend, IngressClass, IngressSpec, ServiceBackendPort};
use serde::{Deserialize, Serialize};

use super::services::Services;
use crate::controllers::select;
use crate::{Command, Snapshot, write};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// What classes say whose Ingresses this cluster's own proxy serves.
pub const CONTROLLER: &str = "shoal.dev/ingress";
/// The label of nodes whose proxies listen; where no node has it, those that vote do.
pub const NODE_LABEL: &str = "shoal.dev/ingress";
/// The class that every cluster has.
pub const CLASS: &str = "shoal";
/// How older objects name their class.
const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
/// What makes a class that of Ingresses which name none.
pub const DEFAULT_CLASS: &str = "ingressclass.kubernetes.io/is-default-class";

/// The table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteTable {
    /// By host: `shop.example.com`, `*.example.com`, or empty for all others.
    hosts: BTreeMap<String, Vec<PathRoute>>,
    /// Where everything else goes.
    fallback: Option<ServicePort>,
    /// Secrets with certificates, by host as above.
    certificates: BTreeMap<String, ObjectKey>,
}

/// A path and where it leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathRoute {
    path: PathMatch,
    to: ServicePort,
}

/// Which paths are meant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum PathMatch {
    /// This one.
    Exact(String),
    /// This one and all below it, without the slash at its end.
    Prefix(String),
}

/// A port of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePort {
    /// The service.
    pub service: ObjectKey,
    /// The port's name there; may be empty.
    pub port: Arc<str>,
    /// Its endpoints speak HTTP/2 without TLS.
    pub is_h2c: bool,
}

/// Whether there is anything to serve, and the table; `services` says what ports are called.
pub fn table(snapshot: &Snapshot, services: &Services) -> Option<RouteTable> {
    let mut own: Vec<&Arc<Object>> = ingresses(snapshot).collect();
    // Of two that want the same the older one has it.
    own.sort_by_key(|object| (object.meta.creation_timestamp.as_ref().map(|time| time.0), object.key.clone()));
    let mut table = RouteTable::default();
    for object in &own {
        let Some(spec) = object.view::<Ingress>().ok().and_then(|ingress| ingress.spec.clone()) else { continue };
        table.add(&object.key, &spec, services);
    }
    table.hosts.values_mut().for_each(|routes| routes.sort_by_key(|route| route.path.rank()));
    (!own.is_empty()).then_some(table)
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
    let message = format!("Secret {} is not served as a certificate: {why}", secret.name);
    let about = ingresses(snapshot).filter(names);
    about.map(|object| write::event(object, true, "InvalidCertificate", message.clone())).collect()
}

/// Ingresses of this cluster's own classes.
pub fn ingresses(snapshot: &Snapshot) -> impl Iterator<Item = &Arc<Object>> {
    snapshot.list(id::INGRESSES, None).filter(|object| is_ours(object, snapshot))
}

fn is_ours(object: &Object, snapshot: &Snapshot) -> bool {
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
    fn add(&mut self, key: &ObjectKey, spec: &IngressSpec, services: &Services) {
        let to = |backend: &IngressBackend| {
            let service = backend.service.as_ref()?;
            let key = ObjectKey::new(id::SERVICES, &key.namespace, &service.name);
            let port = port_name(services, &key, service.port.as_ref()?)?;
            let is_h2c =
                services.get(&key).is_some_and(|facts| facts.ports.iter().any(|one| one.name == port && one.is_h2c));
            Some(ServicePort { service: key, port, is_h2c })
        };
        if let Some(fallback) = spec.default_backend.as_ref().and_then(to) {
            self.fallback.get_or_insert(fallback);
        }
        for rule in spec.rules.iter().flatten() {
            let routes = self.hosts.entry(rule.host.as_deref().unwrap_or_default().to_ascii_lowercase()).or_default();
            for path in rule.http.iter().flat_map(|http| &http.paths) {
                let text = path.path.as_deref().filter(|path| !path.is_empty()).unwrap_or("/");
                let matched = match path.path_type.as_str() {
                    "Exact" => PathMatch::Exact(text.to_owned()),
                    _ => PathMatch::Prefix(text.trim_end_matches('/').to_owned()),
                };
                if routes.iter().all(|known| known.path != matched) {
                    routes.extend(to(&path.backend).map(|to| PathRoute { path: matched, to }));
                }
            }
        }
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

    /// Where a request goes; `host` without its port.
    pub fn route(&self, host: &str, path: &str) -> Option<&ServicePort> {
        let routes = self.of_host(&self.hosts, host).into_iter().flatten();
        let found = routes.into_iter().find(|route| route.path.covers(path)).map(|route| &route.to);
        found.or(self.fallback.as_ref())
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

impl PathMatch {
    /// What is asked first: exact paths, then the longest ones.
    fn rank(&self) -> (bool, std::cmp::Reverse<usize>) {
        match self {
            Self::Exact(path) => (false, std::cmp::Reverse(path.len())),
            Self::Prefix(path) => (true, std::cmp::Reverse(path.len())),
        }
    }

    fn covers(&self, path: &str) -> bool {
        match self {
            Self::Exact(own) => own == path,
            // Whole elements: `/a` has `/a/b` below it, not `/ab`.
            Self::Prefix(own) => {
                path.strip_prefix(own.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
        }
    }
}

fn port_name(services: &Services, service: &ObjectKey, port: &ServiceBackendPort) -> Option<Arc<str>> {
    if let Some(name) = port.name.as_deref().filter(|name| !name.is_empty()) {
        return Some(name.into());
    }
    let number = u16::try_from(port.number?).ok()?;
    let facts = services.get(service)?;
    facts.ports.iter().find(|one| one.port == number).map(|one| Arc::clone(&one.name))
}

#[cfg(test)]
mod tests;
