//! The recent failures that one node's proxy and DNS server have seen. Events and the diagnosis are made from them.
//!
//! Times are ages at the moment of the report, so the clocks of two nodes are never compared.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::backend::RouteOwner;

/// How long a failure is reported after its last occurrence.
pub const RETAINED_FOR: Duration = Duration::from_mins(5);
/// How long failures must continue if a pod that starts or stops can cause them.
const TRANSIENT_FOR: Duration = Duration::from_secs(5);
/// How long another endpoint has to serve the request after any other failure.
const FAILOVER_WITHIN: Duration = Duration::from_secs(2);

/// The failures of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailureReport {
    /// One entry for each failing backend of an Ingress or route.
    pub backends: Vec<BackendFailure>,
    /// The names that clients of the DNS server failed to resolve.
    pub lookups: Vec<LookupFailure>,
}

/// The latest series of failures of a backend. A success ends a series.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackendFailure {
    /// The Ingress or route, and the Service.
    pub owner: RouteOwner,
    /// The name of the Service port, which may be empty, or the external name.
    pub target: String,
    /// The endpoint of the last failure. `None` if the name did not resolve.
    pub endpoint: Option<SocketAddr>,
    /// The cause of the last failure.
    pub cause: BackendFault,
    /// The error message. It contains nothing of the request.
    pub detail: String,
    /// Failed attempts in the series.
    pub count: u64,
    /// The age of its first failure.
    pub since_first: Duration,
    /// The age of its last failure.
    pub since_last: Duration,
    /// The age of the last success. `None` if there was none after the last failure.
    pub since_success: Option<Duration>,
}

/// Why a backend gave no response.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BackendFault {
    /// The endpoint refused the connection.
    #[default]
    Refused,
    /// The connection timed out, or there is no route.
    Unreachable,
    /// The TLS handshake failed.
    Handshake,
    /// The external name has no permitted address.
    NameNotFound,
    /// The response is not HTTP, or exceeds a limit.
    InvalidResponse,
    /// The endpoint closed the connection or the stream without a response.
    Closed,
    /// The namespace of the route may not reach the external name or the authentication URL.
    NotPermitted,
}

/// A name that a client has failed to resolve with every search domain, and has not resolved since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LookupFailure {
    /// The address of the pod.
    pub client: IpAddr,
    /// The shortest form that the client tried, in lower case and without the final dot.
    pub name: String,
    /// Whether the name does not exist. Otherwise the upstream servers failed.
    pub is_not_found: bool,
    /// Failed queries for this form.
    pub count: u64,
    /// The age of the first failure.
    pub since_first: Duration,
    /// The age of the last failure.
    pub since_last: Duration,
}

impl BackendFailure {
    /// Whether the backend still fails, and for longer than a rollout explains.
    pub fn is_persistent(&self) -> bool {
        use BackendFault::{Closed, Handshake, InvalidResponse, NameNotFound, NotPermitted, Refused, Unreachable};
        let has_lasted = match self.cause {
            Refused | Unreachable | Closed => self.since_first.saturating_sub(self.since_last) >= TRANSIENT_FOR,
            Handshake | NameNotFound | InvalidResponse | NotPermitted => self.since_first >= FAILOVER_WITHIN,
        };
        has_lasted && self.since_success.is_none()
    }

    /// The kind and name of the Ingress or route.
    pub fn route(&self) -> (&str, &str) {
        self.owner.ingress.split_once('/').unwrap_or(("Ingress", &*self.owner.ingress))
    }

    /// What has failed. It names no pod address, so that the events about one fault form one series.
    pub fn message(&self) -> String {
        let Self { owner, target, detail, .. } = self;
        let port = self.endpoint.map_or(0, |endpoint| endpoint.port());
        let fault = match self.cause {
            BackendFault::Refused => format!("refuses connections on port {port}"),
            BackendFault::Unreachable => format!("is unreachable on port {port}: {detail}"),
            BackendFault::Handshake => format!("fails the TLS handshake on port {port}: {detail}"),
            BackendFault::NameNotFound => format!("has the external name {target}, which does not resolve"),
            BackendFault::InvalidResponse => format!("sends an invalid response on port {port}: {detail}"),
            BackendFault::Closed => format!("closes connections on port {port} without a response: {detail}"),
            BackendFault::NotPermitted => {
                return format!("The routes of the namespace {} may not connect to {detail}", owner.namespace);
            }
        };
        format!("The backend Service {} {fault}", owner.service)
    }
}

impl BackendFault {
    /// The reason of its event.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Refused => "BackendConnectionRefused",
            Self::Unreachable => "BackendUnreachable",
            Self::Handshake => "BackendHandshakeFailed",
            Self::NameNotFound => "BackendNameNotResolved",
            Self::InvalidResponse | Self::Closed => "BackendInvalidResponse",
            Self::NotPermitted => "BackendNotPermitted",
        }
    }

    /// What the user should check.
    pub fn cure(self) -> &'static str {
        match self {
            Self::Refused => {
                "Check that the application listens on the Service's targetPort, and not only on localhost"
            }
            Self::Unreachable => "Check the NetworkPolicies of the pods, and the state of their nodes",
            Self::Handshake => {
                "Check the backend's certificate, and that the port serves TLS 1.3, or TLS 1.2 with ECDHE and an AEAD cipher"
            }
            Self::NameNotFound => {
                "Set externalName to a fully qualified name whose address is neither loopback nor link-local"
            }
            Self::InvalidResponse | Self::Closed => {
                "Check the application's log, and whether the port expects HTTP, HTTPS or HTTP/2"
            }
            Self::NotPermitted => {
                "Allow it in the NetworkPolicies, or have the owner of its Service list this namespace in the annotation \
                 shoal.dev/allow-routes-from. For a port of a node, use a Service with an EndpointSlice"
            }
        }
    }
}

impl Default for LookupFailure {
    fn default() -> Self {
        Self {
            client: Ipv4Addr::UNSPECIFIED.into(),
            name: String::new(),
            is_not_found: true,
            count: 0,
            since_first: Duration::ZERO,
            since_last: Duration::ZERO,
        }
    }
}
