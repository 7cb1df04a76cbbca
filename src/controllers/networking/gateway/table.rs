//! Builds the route table of all Gateways, and lists the certificates that ACME may order for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::claims::is_foreign;
use super::listener::{Listener, ListenerProtocol};
use super::resolve::{Gateway, Objects, Parent, Route};
use super::rules::{RouteInputs, Translation};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, SharedSort as _};
use shoal_plan::Snapshot;
use shoal_plan::cluster::worker_scope::gateway::GATEWAYS;
use shoal_plan::net::ingress;
use shoal_plan::net::services::Services;
use shoal_route::backend::RouteBackend;
use shoal_route::hosts::HostMap;
use shoal_route::table::{PortKey, PortMode, RouteTable, Router, TlsListener};

/// The ports and routers of all Gateways of the built-in proxy.
pub fn table(snapshot: &Snapshot, services: &Services) -> RouteTable {
    let mut table = RouteTable::default();
    let Some(objects) = read(snapshot) else { return table };
    let context = RouteInputs::new(&objects.references, services);
    for gateway in &objects.resolve().gateways {
        let builder = Builder { context: &context, routes: &objects.routes, gateway };
        for listener in gateway.listeners().filter(|listener| listener.has_claim && listener.is_valid()) {
            builder.add(listener, &mut table);
        }
        for listener in gateway.listeners().filter(|listener| listener.has_claim && !listener.is_valid()) {
            builder.block(listener, &mut table);
        }
    }
    table
}

/// The valid certificates of all listeners, each with its Gateway or `ListenerSet`. The snapshot must have the Secrets.
pub fn served_certificates(snapshot: &Snapshot) -> Vec<(Arc<Object>, ObjectKey)> {
    let Some(objects) = read(snapshot) else { return Vec::new() };
    let mut all = Vec::new();
    for parent in objects.resolve().gateways.iter().flat_map(Gateway::parents) {
        let listeners = parent.listeners.iter().filter(|listener| listener.has_claim && listener.is_valid());
        let secrets = listeners.flat_map(|listener| &listener.termination.certificates);
        all.extend(secrets.map(|secret| (Arc::clone(parent.object), secret.clone())));
    }
    all
}

fn read(snapshot: &Snapshot) -> Option<Objects<'_>> {
    snapshot.list(GATEWAYS, None).next().and_then(|_| Objects::read(snapshot))
}

struct Builder<'a> {
    context: &'a RouteInputs<'a>,
    routes: &'a [Route<'a>],
    gateway: &'a Gateway<'a>,
}

impl Builder<'_> {
    fn add(&self, listener: &Listener<'_>, table: &mut RouteTable) {
        let Some(protocol) = listener.protocol else { return };
        let patterns = || listener.claimed_hosts.iter().chain([&listener.pattern]).cloned();
        let tls = |pattern: String| {
            let termination = listener.termination.clone();
            let entry = match protocol {
                ListenerProtocol::Https => TlsListener::Https(termination, Arc::clone(&listener.id)),
                _ if !listener.routes.contains_key(&pattern) && pattern.is_empty() => return None,
                ListenerProtocol::TlsTerminate if listener.routes.contains_key(&pattern) => {
                    TlsListener::Terminate(termination, self.stream(listener, &pattern))
                }
                _ => TlsListener::Passthrough(self.stream(listener, &pattern)),
            };
            Some((pattern, entry))
        };
        let mode = match protocol {
            ListenerProtocol::Http => {
                PortMode::Http(patterns().map(|pattern| (pattern, Arc::clone(&listener.id))).collect())
            }
            ListenerProtocol::Tcp | ListenerProtocol::Udp => PortMode::Stream(self.stream(listener, "")),
            _ => PortMode::Tls(patterns().filter_map(tls).collect()),
        };
        for key in self.port_keys(listener) {
            match (table.ports.get_mut(&key), mode.clone()) {
                (None, mode) => _ = table.ports.insert(key, mode),
                (Some(PortMode::Http(hosts)), PortMode::Http(added)) => hosts.0.extend(added.0),
                (Some(PortMode::Tls(hosts)), PortMode::Tls(added)) => hosts.0.extend(added.0),
                (Some(_), _) => {}
            }
        }
        if matches!(protocol, ListenerProtocol::Http | ListenerProtocol::Https) {
            table.routers.insert(Arc::clone(&listener.id), self.router(listener));
        }
    }

    /// Keeps the host name of an invalid listener from reaching a less specific one. It opens no port.
    fn block(&self, listener: &Listener<'_>, table: &mut RouteTable) {
        for key in self.port_keys(listener).into_iter().filter(|_| !listener.pattern.is_empty()) {
            match table.ports.get_mut(&key) {
                Some(PortMode::Tls(hosts)) => {
                    hosts.0.insert(listener.pattern.clone(), TlsListener::Passthrough(Vec::new()));
                }
                Some(PortMode::Http(hosts)) => {
                    hosts.0.insert(listener.pattern.clone(), Arc::clone(&listener.id));
                    table.routers.insert(Arc::clone(&listener.id), Router::default());
                }
                _ => {}
            }
        }
    }

    fn port_keys(&self, listener: &Listener<'_>) -> Vec<PortKey> {
        let (is_udp, number) = listener.port();
        let key = |address| PortKey { is_udp, number, address };
        self.gateway
            .addresses
            .as_ref()
            .map_or_else(|| vec![key(None)], |all| all.iter().copied().map(Some).map(key).collect())
    }

    /// The routes of a host pattern, the oldest first.
    fn translations(&self, listener: &Listener<'_>, pattern: &str) -> impl Iterator<Item = Translation<'_>> {
        let obeys_policies = listener.protocol.is_some_and(|one| one == ListenerProtocol::Http || one.terminates_tls());
        let routes =
            listener.routes.get(pattern).into_iter().flatten().filter_map(|position| self.routes.get(*position));
        routes.map(move |route| {
            let mut translation = Translation::new(self.context, route, pattern, obeys_policies);
            translation.client_certificate = self.gateway.client_certificate.as_ref();
            translation
        })
    }

    /// Only the oldest route gets the connections.
    fn stream(&self, listener: &Listener<'_>, pattern: &str) -> Vec<RouteBackend> {
        self.translations(listener, pattern).next().map_or_default(|mut oldest| oldest.stream_backends())
    }

    fn router(&self, listener: &Listener<'_>) -> Router {
        let rules = |pattern: &String| {
            let mut rules: Vec<_> = self.translations(listener, pattern).flat_map(|mut route| route.rules()).collect();
            rules.shared_sort_by_key(|(rank, _)| *rank);
            (pattern.clone(), rules.into_iter().map(|(_, rule)| rule).collect())
        };
        Router { hosts: listener.routes.keys().map(rules).collect::<HostMap<_>>(), falls_through: true }
    }
}

/// For each Secret of the HTTPS listeners in its own namespace: the Gateway or `ListenerSet`, the Secret, and the
/// listeners' host names without wildcards.
///
/// Every proxy answers every ACME challenge. So a host name is left out if an Ingress or an older Gateway of another
/// namespace owns it, even at another address.
pub fn tls_hosts(snapshot: &Snapshot) -> Vec<(Arc<Object>, ObjectKey, Vec<String>)> {
    let Some(objects) = read(snapshot) else { return Vec::new() };
    let mut owners = ingress::host_owners(snapshot);
    let resolution = objects.resolve();
    owners.extend(older_than_ingresses(&resolution.gateways, snapshot));
    let mut secrets = BTreeMap::<(ObjectKey, &ObjectKey), (Arc<Object>, BTreeSet<String>)>::new();
    for parent in resolution.gateways.iter().flat_map(Gateway::parents) {
        let namespace = &parent.object.key.namespace;
        for listener in parent.listeners.iter().filter(|listener| listener.has_claim) {
            let host = &listener.pattern;
            let is_exact = !host.is_empty() && !host.starts_with('*');
            let is_wanted =
                is_exact && listener.protocol == Some(ListenerProtocol::Https) && listener.rejection.is_none();
            let secret = listener.spec.tls.certificate_refs.first().filter(|to| {
                to.group_kind("", "Secret") == ("", "Secret")
                    && to.namespace.as_deref().is_none_or(|one| *one == **namespace)
            });
            if let Some(secret) = secret.filter(|_| is_wanted && !is_foreign(&owners, host, namespace)) {
                let entry = secrets.entry((ObjectKey::new(id::SECRETS, namespace, &secret.name), &parent.object.key));
                entry.or_insert_with(|| (Arc::clone(parent.object), BTreeSet::new())).1.insert(host.clone());
            }
            for pattern in listener.routes.keys().chain([host]) {
                owners.entry(pattern.clone()).or_insert_with(|| Arc::clone(namespace));
            }
        }
    }
    secrets.into_iter().map(|((secret, _), (object, hosts))| (object, secret, hosts.into_iter().collect())).collect()
}

/// The host names of listeners that an Ingress named later, each with the namespace of the Gateway. ACME must not order
/// them for the Ingresses of other namespaces.
pub fn hosts_before_ingresses(snapshot: &Snapshot) -> BTreeMap<String, Arc<str>> {
    read(snapshot).map_or_default(|objects| older_than_ingresses(&objects.resolve().gateways, snapshot))
}

/// An edit can add a host name to an old object, so only Gateways count: their authors are trusted with the nodes' ports.
fn older_than_ingresses(gateways: &[Gateway<'_>], snapshot: &Snapshot) -> BTreeMap<String, Arc<str>> {
    let first_claims = ingress::first_claim_times(snapshot);
    let mut owners = BTreeMap::new();
    for Parent { object, listeners, .. } in gateways.iter().map(|gateway| &gateway.own) {
        let created = object.meta.creation_timestamp.as_ref().map_or(i64::MAX, |time| time.0.as_second());
        let hosts = listeners.iter().filter(|listener| listener.has_claim).map(|listener| &listener.pattern);
        for host in hosts.filter(|host| !host.is_empty()) {
            let wildcard = || first_claims.get(format!("*.{}", host.split_once('.')?.1).as_str());
            if first_claims.get(host.as_str()).into_iter().chain(wildcard()).min().is_some_and(|first| created < *first)
            {
                owners.entry(host.clone()).or_insert_with(|| Arc::clone(&object.key.namespace));
            }
        }
    }
    owners
}
