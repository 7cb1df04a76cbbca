//! Checks a resolved address of an ExternalName backend or an authentication URL against what its namespace may reach.
//!
//! The kernel translates the address of a Service, so the check covers every pod that it may choose.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};

use shoal_model::ObjectKey;
use shoal_node::net::Protocol;
use shoal_node::net::services::Services;
use shoal_node::net::services::facts::PortFacts;
use shoal_route::access::BackendAccess;
use shoal_route::table::RouteTable;

/// The connections that the proxy opens for the routes of one namespace.
pub(super) struct NamespaceReach<'a> {
    pub access: &'a BackendAccess,
    pub routes: &'a RouteTable,
    pub services: &'a Services,
    pub namespace: &'a str,
    pub protocol: Protocol,
}

impl NamespaceReach<'_> {
    /// Whether a pod of the namespace could connect to `to`, or its owner permits that.
    pub fn permits(&self, to: SocketAddr) -> bool {
        let to = SocketAddr::new(to.ip().to_canonical(), to.port());
        if let Some(service) = self.services.at(to.ip()) {
            return self.permits_service(service, |port| port.port == to.port());
        }
        let is_udp = self.is_udp();
        let frontends =
            |address| self.access.frontends.get(&(address, is_udp, to.port())).map_or(&[][..], Vec::as_slice);
        let by_address = frontends(Some(to.ip()));
        let is_node = self.access.nodes.contains(&to.ip()) || is_local(to.ip());
        let by_node_port = if is_node { frontends(None) } else { &[] };
        let is_translated = !(by_address.is_empty() && by_node_port.is_empty());
        if is_node && !is_translated && self.routes.port(is_udp, to.port(), to.ip()).is_none() {
            // The proxy reaches its own host over the loopback interface, past a firewall that would stop a pod.
            return self.access.granted(self.namespace).any(|service| self.has_endpoint(service, to));
        }
        // Any Service can list a pod's address in `externalIPs`, which must not replace the check of that pod.
        (is_translated && !self.access.is_pod_address(to.ip()) || self.permits_endpoint(to))
            && by_address.iter().all(|service| {
                self.passes_source_ranges(service, Some(to.ip()))
                    && self.permits_service(service, |port| port.port == to.port())
            })
            && by_node_port.iter().all(|service| {
                self.passes_source_ranges(service, None)
                    && self.permits_service(service, |port| port.node_port == Some(to.port()))
            })
    }

    fn permits_service(&self, service: &ObjectKey, is_dialled: impl Fn(&PortFacts) -> bool) -> bool {
        let ports = self.services.get(service).into_iter().flat_map(|facts| &facts.ports);
        let ports = ports.filter(|port| port.protocol == self.protocol && is_dialled(port));
        let endpoints = ports.flat_map(|port| self.services.proxied(service, &port.name));
        // An EndpointSlice lists a deleted pod a moment longer, which must not interrupt the other endpoints.
        let mut known = endpoints
            .map(|reached| SocketAddr::new(reached.endpoint.address, reached.port))
            .filter(|endpoint| !self.access.is_unknown_pod(endpoint.ip()))
            .peekable();
        if self.is_shared(service) {
            return true;
        }
        if known.peek().is_none() {
            // The kernel may already have an endpoint that this process does not know yet.
            return !self.access.isolating.contains(&service.namespace);
        }
        known.all(|endpoint| self.permits_endpoint(endpoint))
    }

    /// Checks an address that the kernel does not translate.
    fn permits_endpoint(&self, to: SocketAddr) -> bool {
        let owner = self.access.pod(to.ip()).map(|pod| &pod.namespace);
        let mut of_owner = self.access.granted(self.namespace).filter(|service| Some(&service.namespace) == owner);
        self.access.permits(self.namespace, to, self.is_udp()) || of_owner.any(|service| self.has_endpoint(service, to))
    }

    fn has_endpoint(&self, service: &ObjectKey, to: SocketAddr) -> bool {
        let ports = self.services.get(service).into_iter().flat_map(|facts| &facts.ports);
        let ports = ports.filter(|port| port.protocol == self.protocol);
        let mut endpoints = ports.flat_map(|port| self.services.behind(service, &port.name));
        endpoints.any(|reached| SocketAddr::new(reached.endpoint.address, reached.port) == to)
    }

    /// The proxy connects from its node, which `loadBalancerSourceRanges` may admit although it admits no pod.
    /// `address` is `None` for a node port.
    fn passes_source_ranges(&self, service: &ObjectKey, address: Option<IpAddr>) -> bool {
        let facts = self.services.get(service).filter(|facts| address.is_none_or(|one| facts.balancer.contains(&one)));
        let ranges = facts.map_or(&[][..], |facts| facts.sources.as_slice());
        ranges.is_empty()
            || self.is_shared(service)
            || self.access.sample_pods().any(|pod| ranges.iter().any(|range| range.contains(pod)))
    }

    fn is_shared(&self, service: &ObjectKey) -> bool {
        *service.namespace == *self.namespace || self.access.granted(self.namespace).any(|granted| granted == service)
    }

    fn is_udp(&self) -> bool {
        self.protocol == Protocol::Udp
    }
}

/// Whether this host has `address`, which its Node object need not list. No packet is sent.
fn is_local(address: IpAddr) -> bool {
    // With `ip_nonlocal_bind`, every address can be bound. IPv4 then finds no route from a foreign address. IPv6 does,
    // but selects the destination as the source only if it is local.
    let source = if address.is_ipv4() { address } else { Ipv6Addr::UNSPECIFIED.into() };
    let connect = |socket: UdpSocket| socket.connect((address, 1)).and_then(|()| socket.local_addr());
    UdpSocket::bind((source, 0)).and_then(connect).is_ok_and(|local| local.ip() == address)
}
