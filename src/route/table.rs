//! The route table: the ports of the proxy, their TLS listeners, and the rules of each host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::backend::{BackendTarget, BackendTls, RouteBackend, RouteOwner, Trust};
use crate::filter::RouteFilter;
use crate::hosts::HostMap;
use crate::path::RequestPath;
use crate::rule::{RequestView, RouteRule};
use shoal_model::{CollectTree as _, ObjectKey};

/// Steps that the regular expressions of one request may take: some milliseconds. Other hosts share the thread.
const MAX_MATCH_COST: usize = 2_000_000;

/// Everything that the proxy serves. It names Secrets and ConfigMaps, but does not hold their contents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteTable {
    /// What each port serves.
    pub ports: BTreeMap<PortKey, PortMode>,
    /// The rules that ports refer to.
    pub routers: BTreeMap<RouterName, Router>,
    /// Responses to pending ACME challenges. They take precedence over rules and TLS listeners.
    pub challenges: AcmeChallenges,
}

/// Identifies a [`Router`], such as `ingress` or `NAMESPACE/GATEWAY/LISTENER`.
pub type RouterName = Arc<str>;

/// Where the proxy accepts traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortKey {
    /// UDP instead of TCP. A UDP port must have the mode [`PortMode::Stream`].
    pub is_udp: bool,
    /// The port number.
    pub number: u16,
    /// The destination address. `None`: every address that has no key of its own for any port.
    pub address: Option<IpAddr>,
}

/// What a port serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PortMode {
    /// HTTP without TLS. The `Host` of each request selects one router; without one, the request gets 404.
    Http(HostMap<RouterName>),
    /// TLS. The SNI name selects a listener; without one, the connection is closed.
    Tls(HostMap<TlsListener>),
    /// TCP connections or UDP flows, forwarded unchanged.
    Stream(Vec<RouteBackend>),
}

/// What happens to the TLS connections for one host pattern.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TlsListener {
    /// HTTPS. A request gets 421 if its `Host` selects a listener with another router or other client validation.
    Https(Termination, RouterName),
    /// The proxy decrypts, and forwards the bytes.
    Terminate(Termination, Vec<RouteBackend>),
    /// The proxy forwards the encrypted bytes.
    Passthrough(Vec<RouteBackend>),
}

/// The server side of a TLS handshake.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Termination {
    /// TLS Secrets. The first that fits the client is used. If none is valid, `ingress.default_certificate` is, or else a
    /// self-signed certificate.
    pub certificates: Vec<ObjectKey>,
    /// `None` if clients are not asked for a certificate.
    pub client_validation: Option<Arc<ClientValidation>>,
}

/// How a listener treats client certificates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientValidation {
    /// Secrets or ConfigMaps with the key `ca.crt`. If one is missing or invalid, every handshake fails.
    pub bundles: Vec<ObjectKey>,
    /// Whether the handshake fails without a valid certificate. Otherwise [`RouteFilter::ClientCertificate`] decides.
    pub is_enforced: bool,
}

/// Rules by host. The first matching rule serves a request; without one, the request gets 404.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Router {
    /// The rules of each host pattern, in the order of precedence.
    pub hosts: HostMap<Arc<[RouteRule]>>,
    /// Whether less specific host patterns are tried if no rule matches, as in Gateway API.
    pub falls_through: bool,
}

/// The responses that prove control of host names to an ACME server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeChallenges {
    /// Key authorizations by token, for `/.well-known/acme-challenge/TOKEN` on every HTTP and HTTPS port.
    pub http: BTreeMap<String, String>,
    /// Key authorizations by host name in lower case, for handshakes with the protocol `acme-tls/1`.
    pub tls_alpn: BTreeMap<String, String>,
}

/// What a table reads from a Secret or ConfigMap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MaterialKind {
    /// `tls.crt` and `tls.key`.
    Certificate,
    /// `ca.crt`, and `ca.crl` if it exists.
    CaBundle,
    /// The htpasswd file `auth`.
    PasswordFile,
    /// A password hash in each key.
    PasswordMap,
}

/// The outcome of routing a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Routed<'a> {
    /// This rule serves it.
    Rule(&'a RouteRule),
    /// It is rejected; see [`Unrouted`].
    Ambiguous,
    /// No rule matches.
    NotFound,
}

/// Why no rule serves a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unrouted {
    /// A backend could read the path as that of a rule with other access control. The request gets 400.
    Ambiguous,
    /// The regular expressions of the host could take too long for this request. It gets 414.
    TooCostly,
    /// No rule matches.
    NotFound,
}

/// The rules of a host, and the position and value of the one that matched.
pub type Selected<'a> = (&'a Arc<[RouteRule]>, usize, &'a RouteRule);

impl RouteTable {
    /// What serves a connection to this destination.
    pub fn port(&self, is_udp: bool, number: u16, address: IpAddr) -> Option<&PortMode> {
        let address = Some(address.to_canonical());
        self.ports.get(&PortKey { is_udp, number, address }).or_else(|| {
            let is_dedicated = self.ports.keys().any(|key| key.address == address);
            self.ports.get(&PortKey { is_udp, number, address: None }).filter(|_| !is_dedicated)
        })
    }

    /// Adds `other`. On a shared port, host patterns and modes of `self` take precedence, except that an empty pattern
    /// yields if its router has no rules for all hosts.
    pub fn merge(&mut self, other: Self) {
        let is_placeholder = |name: &RouterName| self.routers.get(name).is_none_or(|one| !one.hosts.0.contains_key(""));
        for (key, mode) in other.ports {
            match (self.ports.get_mut(&key), mode) {
                (None, mode) => drop(self.ports.insert(key, mode)),
                (Some(PortMode::Http(own)), PortMode::Http(added)) => merge_hosts(own, added, is_placeholder),
                (Some(PortMode::Tls(own)), PortMode::Tls(added)) => merge_hosts(
                    own,
                    added,
                    |listener| matches!(listener, TlsListener::Https(_, router) if is_placeholder(router)),
                ),
                (Some(_), _) => {}
            }
        }
        self.routers.extend(other.routers);
    }

    /// Sets the challenges, and adds the ports that they need. A listener that still lacks its certificate has none.
    pub fn set_challenges(&mut self, challenges: AcmeChallenges, http_port: u16, https_port: u16) {
        let needed = [
            (http_port, &challenges.http, PortMode::Http(HostMap::default())),
            (https_port, &challenges.tls_alpn, PortMode::Tls(HostMap::default())),
        ];
        for (number, _, mode) in needed.into_iter().filter(|(_, pending, _)| !pending.is_empty()) {
            self.ports.entry(PortKey { is_udp: false, number, address: None }).or_insert(mode);
        }
        self.challenges = challenges;
    }

    /// The Secrets and ConfigMaps that the table needs.
    pub fn materials(&self) -> BTreeSet<(ObjectKey, MaterialKind)> {
        let mut all = BTreeSet::new();
        let mut add = |keys: &[ObjectKey], kind| all.extend(keys.iter().map(|key| (key.clone(), kind)));
        for termination in self.tls_listeners().filter_map(TlsListener::termination) {
            add(&termination.certificates, MaterialKind::Certificate);
            termination.client_validation.iter().for_each(|one| add(&one.bundles, MaterialKind::CaBundle));
        }
        for tls in self.backend_tls() {
            add(tls.client_certificate.as_slice(), MaterialKind::Certificate);
            if let Trust::Bundles(bundles) = &tls.trust {
                add(bundles, MaterialKind::CaBundle);
            }
        }
        for filter in self.rules().flat_map(|rule| &rule.filters).flat_map(RouteFilter::members) {
            if let RouteFilter::BasicAuth(auth) = filter {
                let kind = if auth.is_map { MaterialKind::PasswordMap } else { MaterialKind::PasswordFile };
                add(std::slice::from_ref(&auth.secret), kind);
            }
        }
        all
    }

    /// The keys of the metrics of all HTTP rules. A key can occur more than once.
    pub fn owners(&self) -> impl Iterator<Item = &Arc<RouteOwner>> {
        self.rules().flat_map(|rule| {
            let own = rule.backends.iter().all(|backend| backend.weight == 0).then_some(&rule.owner);
            rule.backends.iter().map(|backend| &backend.owner).chain(own)
        })
    }

    /// The namespaces with an external name as a backend, a mirror or an authentication service.
    pub fn external_name_users(&self) -> BTreeSet<Arc<str>> {
        let is_external = |target: &BackendTarget| matches!(target, BackendTarget::External(_));
        let has_external_filter = |rule: &&RouteRule| {
            let filters = rule.filters.iter().chain(rule.backends.iter().flat_map(|backend| &backend.filters));
            filters.flat_map(RouteFilter::members).any(|filter| match filter {
                RouteFilter::Mirror(mirror) => is_external(&mirror.target),
                other => matches!(other, RouteFilter::ExternalAuth(_)),
            })
        };
        let of_backends = self.backends().filter(|backend| is_external(&backend.target)).map(|backend| &backend.owner);
        let of_filters = self.rules().filter(has_external_filter).map(|rule| &rule.owner);
        of_backends.chain(of_filters).map(|owner| Arc::clone(&owner.namespace)).collect_tree()
    }

    /// The TLS settings of the backends of all rules, mirrors and streams.
    fn backend_tls(&self) -> impl Iterator<Item = &BackendTls> {
        let of_mirrors = self.rules().flat_map(|rule| {
            let filters = rule.filters.iter().chain(rule.backends.iter().flat_map(|backend| &backend.filters));
            filters.filter_map(|one| if let RouteFilter::Mirror(to) = one { to.tls.as_deref() } else { None })
        });
        self.backends().filter_map(|backend| backend.tls.as_deref()).chain(of_mirrors)
    }

    /// The backends of all rules and TCP streams.
    pub fn backends(&self) -> impl Iterator<Item = &RouteBackend> {
        let of_rules = self.rules().flat_map(|rule| &rule.backends);
        let of_tls = self.tls_listeners().flat_map(|listener| match listener {
            TlsListener::Terminate(_, backends) | TlsListener::Passthrough(backends) => backends.as_slice(),
            TlsListener::Https(..) => &[],
        });
        let streams =
            self.ports.values().filter_map(|mode| if let PortMode::Stream(to) = mode { Some(to) } else { None });
        of_rules.chain(of_tls).chain(streams.flatten())
    }

    /// The listeners of all TLS ports.
    pub fn tls_listeners(&self) -> impl Iterator<Item = &TlsListener> {
        let ports = self.ports.values().filter_map(|mode| if let PortMode::Tls(all) = mode { Some(all) } else { None });
        ports.flat_map(|listeners| listeners.0.values())
    }

    /// The rules of all routers.
    pub fn rules(&self) -> impl Iterator<Item = &RouteRule> {
        self.routers.values().flat_map(|router| router.hosts.0.values()).flat_map(|rules| rules.iter())
    }
}

impl TlsListener {
    /// `None` for passthrough.
    pub fn termination(&self) -> Option<&Termination> {
        match self {
            Self::Https(termination, _) | Self::Terminate(termination, _) => Some(termination),
            Self::Passthrough(_) => None,
        }
    }
}

impl Router {
    /// Selects the rule for a request; `host` is without its port.
    ///
    /// Backends differ in how they read `;`, `\` and `%2F`. If one of these readings belongs to an unavailable rule, that
    /// rule is returned. If it belongs to a rule with other access control, the request is ambiguous.
    pub fn select(
        &self,
        host: &str,
        path: &RequestPath<'_>,
        request: &dyn RequestView,
    ) -> Result<Selected<'_>, Unrouted> {
        let mut budget = MAX_MATCH_COST;
        let selected = self.find(host, path.normalized(), request, &mut budget)?;
        for other_path in path.alternatives() {
            let found = self.find(host, other_path, request, &mut budget)?;
            let Some(alternative @ (_, _, other)) = found.filter(|(_, _, other)| other.is_restricted()) else {
                continue;
            };
            if other.access_filters().next().is_none() {
                return Ok(alternative);
            }
            if selected.is_some_and(|(_, _, rule)| !rule.access_filters().eq(other.access_filters())) {
                return Err(Unrouted::Ambiguous);
            }
        }
        selected.ok_or(Unrouted::NotFound)
    }

    /// Like [`Self::select`], with only the rule.
    pub fn route(&self, host: &str, path: &RequestPath<'_>, request: &dyn RequestView) -> Routed<'_> {
        match self.select(host, path, request) {
            Ok((_, _, rule)) => Routed::Rule(rule),
            Err(Unrouted::Ambiguous | Unrouted::TooCostly) => Routed::Ambiguous,
            Err(Unrouted::NotFound) => Routed::NotFound,
        }
    }

    fn find<'a>(
        &'a self,
        host: &str,
        path: &str,
        request: &dyn RequestView,
        budget: &mut usize,
    ) -> Result<Option<Selected<'a>>, Unrouted> {
        let first = |rules: &'a Arc<[RouteRule]>| {
            rules.iter().enumerate().find_map(|(at, rule)| {
                let Some(left) = budget.checked_sub(rule.cost(path, request)) else {
                    return Some(Err(Unrouted::TooCostly));
                };
                *budget = left;
                rule.matches(path, request).then_some(Ok((rules, at, rule)))
            })
        };
        if self.falls_through { self.hosts.find_map(host, first) } else { self.hosts.get(host).and_then(first) }
            .transpose()
    }
}

fn merge_hosts<T>(own: &mut HostMap<T>, added: HostMap<T>, is_placeholder: impl Fn(&T) -> bool) {
    for (pattern, value) in added.0 {
        if own.0.get(&pattern).is_none_or(|known| pattern.is_empty() && is_placeholder(known)) {
            own.0.insert(pattern, value);
        }
    }
}
