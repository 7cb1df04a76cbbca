//! Checks a resolved address of an ExternalName backend or an authentication URL against what its namespace may reach.
//!
//! The kernel translates the address of a Service or a host port, so the check covers every pod that it may choose.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use shoal_model::ObjectKey;
use shoal_node::net::Protocol;
use shoal_node::net::services::Services;
use shoal_node::net::services::facts::PortFacts;
use shoal_route::access::BackendAccess;

/// The connections that the proxy opens for the routes of one namespace.
pub(super) struct Reach<'a> {
    pub access: &'a BackendAccess,
    pub services: &'a Services,
    pub namespace: &'a str,
    pub protocol: Protocol,
}

impl Reach<'_> {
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
        let mut by_node_port = frontends(None);
        let mut by_host_port = self.access.host_ports.get(&(is_udp, to.port())).map_or(&[][..], Vec::as_slice);
        if !(by_node_port.is_empty() && by_host_port.is_empty() || self.is_node(to.ip())) {
            (by_node_port, by_host_port) = (&[], &[]);
        }
        let is_translated = !(by_address.is_empty() && by_node_port.is_empty() && by_host_port.is_empty());
        // Any Service can list a pod's address in `externalIPs`, which must not replace the check of that pod.
        (is_translated && !self.access.is_pod_address(to.ip()) || self.permits_endpoint(to))
            && by_address.iter().all(|service| {
                self.passes_source_ranges(service, to.ip())
                    && self.permits_service(service, |port| port.port == to.port())
            })
            && by_node_port
                .iter()
                .all(|service| self.permits_service(service, |port| port.node_port == Some(to.port())))
            && by_host_port.iter().all(|pod| self.permits_endpoint(*pod))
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
        let lists_it = |service: &ObjectKey| {
            let ports = self.services.get(service).into_iter().flat_map(|facts| &facts.ports);
            let ports = ports.filter(|port| port.protocol == self.protocol);
            let mut endpoints = ports.flat_map(|port| self.services.behind(service, &port.name));
            endpoints.any(|reached| SocketAddr::new(reached.endpoint.address, reached.port) == to)
        };
        self.access.permits(self.namespace, to, self.is_udp())
            || self.access.granted(self.namespace).filter(|service| Some(&service.namespace) == owner).any(lists_it)
    }

    /// The proxy connects from its node, which `loadBalancerSourceRanges` may admit although it admits no pod.
    fn passes_source_ranges(&self, service: &ObjectKey, address: IpAddr) -> bool {
        let facts = self.services.get(service).filter(|facts| facts.balancer.contains(&address));
        let ranges = facts.map_or(&[][..], |facts| facts.sources.as_slice());
        ranges.is_empty()
            || self.is_shared(service)
            || self.access.sample_pods().any(|pod| ranges.iter().any(|range| range.contains(pod)))
    }

    fn is_shared(&self, service: &ObjectKey) -> bool {
        *service.namespace == *self.namespace || self.access.granted(self.namespace).any(|granted| granted == service)
    }

    /// This node also has addresses that its Node object does not list. Only those can be bound.
    fn is_node(&self, address: IpAddr) -> bool {
        self.access.nodes.contains(&address) || UdpSocket::bind((address, 0)).is_ok()
    }

    fn is_udp(&self) -> bool {
        self.protocol == Protocol::Udp
    }
}
