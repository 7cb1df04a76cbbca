//! The fields of a Service and of an EndpointSlice that routing and DNS use.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::net::Protocol;
use crate::net::hold::ServiceHold;
use shoal_model::Cidr;

/// A service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceFacts {
    /// When it was made, in seconds since 1970: where two claim the same address, the older one has it.
    pub created: i64,
    /// Its addresses in the cluster; none where it is headless or stands for a name.
    pub addresses: Vec<IpAddr>,
    /// It has no address and never will: its names lead to its endpoints.
    pub headless: bool,
    /// The name elsewhere that it stands for.
    pub external_name: Option<Arc<str>>,
    /// Further DNS names within its namespace, in lower case.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<Arc<str>>,
    /// The ports of an `ExternalName` Service, each with its target port. Only the built-in proxy uses them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub external_ports: Vec<(PortFacts, u16)>,
    /// Addresses outside of the cluster that it is reached at.
    pub external: Vec<IpAddr>,
    /// Addresses that a load balancer leads to nodes as they are.
    pub balancer: Vec<IpAddr>,
    /// Its ports.
    pub ports: Vec<PortFacts>,
    /// Seconds for which a client stays with an endpoint.
    pub sticky: Option<u32>,
    /// Clients in the cluster are led to endpoints of their own node only.
    pub inside_local: bool,
    /// Clients outside are led to endpoints of the node that they ask only, which see who they are.
    pub outside_local: bool,
    /// Where a load balancer asks a node whether it has endpoints.
    pub health_port: Option<u16>,
    /// Who may come by a load balancer's address; everybody where it is empty.
    pub sources: Vec<Cidr>,
    /// Another service proxy implements it. DNS and Ingress still serve it.
    pub is_delegated: bool,
    /// Set if its workload may scale to zero.
    pub hold: Option<Box<ServiceHold>>,
    /// How `balancer` relates to the built-in proxy. The edge process does not need it.
    #[serde(skip)]
    pub proxy: ProxyRelation,
    /// Who implements its load balancer. The edge process does not need it.
    #[serde(skip)]
    pub balancer_owner: BalancerOwner,
}

/// Who implements the load balancer of a Service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum BalancerOwner {
    /// The built-in controller.
    BuiltIn,
    /// The Service has no class, and the built-in controller has not assigned an address.
    Unassigned,
    /// Another controller.
    #[default]
    Other,
}

/// A port of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortFacts {
    /// Its name; may be empty.
    pub name: Arc<str>,
    /// Its transport.
    pub protocol: Protocol,
    /// At the service's addresses.
    pub port: u16,
    /// At every node.
    pub node_port: Option<u16>,
    /// Its endpoints speak HTTP/2 without TLS (`appProtocol` is `kubernetes.io/h2c`, `h2c` or `grpc`).
    pub is_h2c: bool,
    /// Its endpoints speak TLS (`appProtocol` is `https` or `kubernetes.io/wss`).
    #[serde(default)]
    pub is_tls: bool,
}

/// Endpoints that share ports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SliceFacts {
    /// Their ports.
    pub ports: Vec<SlicePort>,
    /// The endpoints.
    pub endpoints: Vec<EndpointFacts>,
    /// It is labelled as headless: DNS and Ingress use it, Service rules do not.
    pub is_headless: bool,
}

/// A port of endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlicePort {
    /// That of the service's port.
    pub name: Arc<str>,
    /// Its transport.
    pub protocol: Protocol,
    /// The number.
    pub port: u16,
}

/// An endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointFacts {
    /// Where it is. Kubernetes says that the others of a list are the same endpoint.
    pub address: IpAddr,
    /// It serves and stays.
    pub ready: bool,
    /// It serves, and may be going.
    pub serving: bool,
    /// It is going.
    pub terminating: bool,
    /// Its node.
    pub node: Option<Arc<str>>,
    /// Its own name under the service.
    pub hostname: Option<Arc<str>>,
    /// Zones whose clients should be led to it; empty for no hint.
    pub for_zones: Vec<Arc<str>>,
    /// Nodes whose clients should be led to it; empty for no hint.
    pub for_nodes: Vec<Arc<str>>,
}

/// A transport protocol and a port number.
pub type TransportPort = (Protocol, u16);

/// How the load balancer addresses of a Service relate to the built-in proxy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ProxyRelation {
    /// They are independent.
    #[default]
    None,
    /// The proxy serves them.
    Served {
        /// The nodes that may hold the addresses; empty until the controller has chosen.
        nodes: Vec<Box<str>>,
    },
    /// They are node addresses, at which the Service can take precedence over the proxy.
    Precedes {
        /// The ports at which it does.
        ports: BTreeSet<TransportPort>,
        /// The addresses and ports that the proxy has instead.
        except: Vec<(IpAddr, TransportPort)>,
    },
}

impl ServiceFacts {
    /// The source ranges of the node ports. They are empty under another load balancer, which connects to those ports.
    /// `is_default_balancer` is true if no cloud serves the Services without a class.
    pub fn node_port_sources(&self, is_default_balancer: bool) -> &[Cidr] {
        match self.balancer_owner {
            BalancerOwner::BuiltIn => &self.sources,
            BalancerOwner::Unassigned if is_default_balancer => &self.sources,
            BalancerOwner::Unassigned | BalancerOwner::Other => &[],
        }
    }

    /// Whether an endpoint may get new connections. If they can be held, that is better than a pod that is stopping.
    pub fn admits(&self, endpoint: &EndpointFacts) -> bool {
        self.hold.is_none() || !endpoint.terminating
    }

    /// Whether an endpoint is of the primary family: a dual-stack pod is an endpoint in each.
    pub fn is_primary(&self, endpoint: &EndpointFacts) -> bool {
        self.addresses.first().is_none_or(|first| first.is_ipv4() == endpoint.address.is_ipv4())
    }
}

impl ProxyRelation {
    /// Whether the Service lost this port at this address to the proxy.
    pub fn has_lost(&self, address: IpAddr, port: TransportPort) -> bool {
        matches!(self, Self::Precedes { except, .. } if except.contains(&(address, port)))
    }
}
