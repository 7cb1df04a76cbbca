//! Validates one listener of a Gateway or `ListenerSet`, and selects the routes that may attach to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::references::{References, Referrer, split};
use super::spec::{Frontend, ListenerSpec, RouteKind, host_pattern};
use super::status::{GroupKind, Problem};
use shoal_plan::cluster::worker_scope::gateway::GROUP;
use shoal_route::table::{ClientValidation, RouterName, Termination};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerProtocol {
    Http,
    Https,
    TlsTerminate,
    TlsPassthrough,
    Tcp,
    Udp,
}

/// Whether a port is UDP, and its number.
pub type Port = (bool, u16);

pub struct Listener<'a> {
    pub spec: &'a ListenerSpec,
    /// Unique in the cluster.
    pub id: RouterName,
    /// The namespace of its Gateway or `ListenerSet`.
    pub namespace: &'a str,
    /// `None` if it is not supported.
    pub protocol: Option<ListenerProtocol>,
    /// Its host name, as a pattern of the route table.
    pub pattern: String,
    pub kinds: Vec<RouteKind>,
    pub termination: Termination,
    /// Why it is not accepted.
    pub rejection: Option<Problem>,
    /// The first reference that is invalid.
    pub unresolved: Option<Problem>,
    /// Whether it has won its port and host name.
    pub has_claim: bool,
    /// The attached routes of each host pattern, as positions in the list of all routes. The oldest is first.
    pub routes: BTreeMap<String, Vec<usize>>,
    /// The kind of route that serves each of these patterns.
    pub route_kinds: BTreeMap<String, RouteKind>,
    /// The patterns of its routes that it has won on its port, besides its own.
    pub claimed_hosts: Vec<String>,
}

impl ListenerProtocol {
    fn of(spec: &ListenerSpec) -> Option<Self> {
        match (spec.protocol.as_str(), spec.tls.mode.as_deref().unwrap_or("Terminate")) {
            ("HTTP", _) => Some(Self::Http),
            ("HTTPS", "Terminate") => Some(Self::Https),
            ("TLS", "Terminate") => Some(Self::TlsTerminate),
            ("TLS", "Passthrough") => Some(Self::TlsPassthrough),
            ("TCP", _) => Some(Self::Tcp),
            ("UDP", _) => Some(Self::Udp),
            _ => None,
        }
    }

    fn route_kinds(self) -> &'static [RouteKind] {
        match self {
            Self::Http | Self::Https => &[RouteKind::Http, RouteKind::Grpc],
            Self::TlsTerminate | Self::TlsPassthrough => &[RouteKind::Tls],
            Self::Tcp => &[RouteKind::Tcp],
            Self::Udp => &[RouteKind::Udp],
        }
    }

    pub fn terminates_tls(self) -> bool {
        matches!(self, Self::Https | Self::TlsTerminate)
    }

    pub fn is_tls(self) -> bool {
        self.terminates_tls() || self == Self::TlsPassthrough
    }

    /// Whether listeners of the two protocols can share a port.
    pub fn is_compatible(self, other: Self) -> bool {
        self == other || self.is_tls() && other.is_tls()
    }
}

impl<'a> Listener<'a> {
    pub fn new(spec: &'a ListenerSpec, owner: Referrer<'a>, owner_name: &str, references: &References<'_>) -> Self {
        let protocol = ListenerProtocol::of(spec);
        let has_hosts = !matches!(protocol, Some(ListenerProtocol::Tcp | ListenerProtocol::Udp));
        let mut listener = Self {
            spec,
            id: format!("{}/{}/{owner_name}/{}", owner.kind, owner.namespace, spec.name).into(),
            namespace: owner.namespace,
            protocol,
            pattern: if has_hosts { host_pattern(&spec.hostname) } else { String::new() },
            kinds: Vec::new(),
            termination: Termination::default(),
            rejection: None,
            unresolved: None,
            has_claim: false,
            routes: BTreeMap::new(),
            route_kinds: BTreeMap::new(),
            claimed_hosts: Vec::new(),
        };
        let Some(protocol) = protocol else {
            listener.reject("UnsupportedProtocol", format!("the protocol {} is not supported", spec.protocol));
            return listener;
        };
        if protocol.terminates_tls() {
            listener.resolve_certificates(owner, references);
        }
        if let Some(option) = spec.tls.options.keys().next() {
            listener.reject("UnsupportedValue", format!("the TLS option {option:?} is not supported"));
        }
        listener.select_kinds(protocol.route_kinds());
        listener
    }

    fn resolve_certificates(&mut self, owner: Referrer<'_>, references: &References<'_>) {
        let reason = "InvalidCertificateRef";
        let all = &self.spec.tls.certificate_refs;
        let (valid, problem) = split(all.iter().map(|to| references.certificate(owner, to, reason)));
        self.termination.certificates = valid;
        self.unresolved = problem.or_else(|| all.is_empty().then(|| Problem::new(reason, "certificateRefs is empty")));
    }

    fn select_kinds(&mut self, possible: &[RouteKind]) {
        let named = &self.spec.allowed_routes.kinds;
        let is = |one: &GroupKind, kind: RouteKind| {
            one.group.as_deref().unwrap_or(GROUP) == GROUP && one.kind == kind.name()
        };
        let is_named = |kind: &RouteKind| named.is_empty() || named.iter().any(|one| is(one, *kind));
        self.kinds = possible.iter().copied().filter(is_named).collect();
        if let Some(invalid) = named.iter().find(|one| !possible.iter().any(|kind| is(one, *kind))) {
            let message = format!("{} is not supported with the protocol {}", invalid.kind, self.spec.protocol);
            self.unresolved.get_or_insert(Problem::new("InvalidRouteKinds", message));
        }
    }

    /// Applies the client validation of the Gateway, which covers the HTTPS listeners of its `ListenerSet`s too.
    pub fn validate_clients(&mut self, frontend: &Frontend, gateway: Referrer<'_>, references: &References<'_>) {
        let of_port = frontend.per_port.iter().find(|one| one.port == self.spec.port);
        let validation = of_port.map_or(&frontend.default, |one| &one.tls).validation.as_ref();
        let Some(validation) = validation.filter(|_| self.protocol == Some(ListenerProtocol::Https)) else { return };
        let (bundles, problem) =
            references.bundles(gateway, &validation.ca_certificate_refs, "InvalidCACertificateKind");
        if bundles.is_empty() {
            self.reject("NoValidCACertificate", "no CA certificate for the validation of clients is valid");
        }
        self.unresolved = self.unresolved.take().or(problem);
        let is_enforced = !validation.is_insecure();
        self.termination.client_validation = Some(Arc::new(ClientValidation { bundles, is_enforced }));
    }

    /// Keeps an earlier reason.
    pub fn reject(&mut self, reason: &'static str, message: impl Into<String>) {
        self.rejection.get_or_insert_with(|| Problem::new(reason, message));
    }

    pub fn port(&self) -> Port {
        (self.protocol == Some(ListenerProtocol::Udp), self.spec.port)
    }

    /// Whether it can serve traffic. One valid certificate and one valid kind of route are enough.
    pub fn is_valid(&self) -> bool {
        let lacks_certificate =
            self.protocol.is_some_and(ListenerProtocol::terminates_tls) && self.termination.certificates.is_empty();
        self.rejection.is_none() && !lacks_certificate && !self.kinds.is_empty()
    }

    /// The host patterns that both the listener and a route with these host names match.
    pub fn intersect(&self, hostnames: &[String]) -> Vec<String> {
        if hostnames.is_empty() {
            return vec![self.pattern.clone()];
        }
        let narrower = |route: String| {
            if covers(&self.pattern, &route) {
                Some(route)
            } else {
                covers(&route, &self.pattern).then(|| self.pattern.clone())
            }
        };
        hostnames.iter().map(|hostname| host_pattern(hostname)).filter_map(narrower).collect()
    }
}

/// Whether the pattern `wide` matches every name that `narrow` matches.
fn covers(wide: &str, narrow: &str) -> bool {
    wide.is_empty() || wide == narrow || wide.strip_prefix("**").is_some_and(|suffix| narrow.ends_with(suffix))
}
