//! The destinations of requests and connections.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::filter::Filter;
use shoal_model::ObjectKey;

/// One destination of a rule or a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    /// Where it is.
    pub target: Target,
    /// Its share of the traffic, relative to the other backends. 0: none.
    pub weight: u32,
    /// How to connect if it uses TLS.
    pub tls: Option<Arc<BackendTls>>,
    /// Applied after the filters of the rule.
    pub filters: Vec<Filter>,
    /// The key of its metrics.
    pub owner: Arc<RouteOwner>,
}

/// The address of a backend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// The endpoints of a Service port.
    Service(ServicePort),
    /// A name that cluster DNS resolves. Loopback and link-local addresses are refused.
    External(ExternalHost),
    /// `/ui/` of the API servers, over TLS.
    Dashboard(ServicePort),
    /// None. Requests get this HTTP status, and connections are closed.
    Unavailable(u16),
}

/// A port of a Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePort {
    /// The Service.
    pub service: ObjectKey,
    /// The name of the port; may be empty.
    pub port: Arc<str>,
    /// Whether every request uses HTTP/2, over TLS if the backend has it. gRPC requests always do.
    pub is_h2c: bool,
}

/// The target of an ExternalName Service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalHost {
    /// A DNS name or an IP address.
    pub name: Arc<str>,
    /// The port.
    pub port: u16,
    /// As in [`ServicePort`].
    pub is_h2c: bool,
}

/// TLS to a backend. The default encrypts without verification, like ingress-nginx.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BackendTls {
    /// The SNI name. The certificate must be valid for it, unless `subject_alt_names` has entries. `None`: the name of an
    /// external host, and no SNI for a Service.
    pub server_name: Option<String>,
    /// The CAs that verify the backend.
    pub trust: Trust,
    /// DNS names or URIs, of which the certificate must have one.
    pub subject_alt_names: Vec<String>,
    /// The TLS Secret with the proxy's client certificate.
    pub client_certificate: Option<ObjectKey>,
}

/// The CAs that verify a backend.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Trust {
    /// Any certificate is accepted.
    #[default]
    Unverified,
    /// The trust store of the node.
    System,
    /// The key `ca.crt` of these Secrets or ConfigMaps.
    Bundles(Vec<ObjectKey>),
}

/// The rule that a route comes from. Its traffic is counted under this key.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RouteOwner {
    /// The namespace of the Ingress or route.
    pub namespace: Arc<str>,
    /// The name of the Ingress, or `KIND/NAME` for a route of Gateway API.
    pub ingress: Arc<str>,
    /// The name of the backend Service; empty if there is none.
    pub service: Arc<str>,
    /// The host of the rule, which may have a wildcard; empty for all hosts.
    pub host: Arc<str>,
}

impl Backend {
    /// A backend with weight 1, without TLS and filters.
    pub fn new(target: Target, owner: Arc<RouteOwner>) -> Self {
        Self { target, weight: 1, tls: None, filters: Vec::new(), owner }
    }
}

/// Selects a backend by weight. Consecutive values of `turn` are spread evenly. `None` if all weights are 0.
pub fn choose(backends: &[Backend], turn: u64) -> Option<&Backend> {
    if let [only] = backends {
        return (only.weight > 0).then_some(only);
    }
    let total: u64 = backends.iter().map(|backend| u64::from(backend.weight)).sum();
    let mut point = spread(turn, total);
    backends.iter().find(|backend| {
        let is_chosen = point < u64::from(backend.weight);
        point = point.saturating_sub(u64::from(backend.weight));
        is_chosen
    })
}

/// Maps consecutive turns evenly to `0..total`, by multiples of the golden ratio.
pub fn spread(turn: u64, total: u64) -> u64 {
    ((u128::from(turn.wrapping_mul(0x9E37_79B9_7F4A_7C15)) * u128::from(total)) >> 64) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(weights: &[u32]) -> Vec<usize> {
        let backend = |(index, weight): (usize, &u32)| Backend {
            weight: *weight,
            ..Backend::new(Target::Unavailable(index as u16), Arc::default())
        };
        let backends: Vec<_> = weights.iter().enumerate().map(backend).collect();
        let count = |one| (0..1000).filter(|turn| choose(&backends, *turn) == Some(one)).count();
        backends.iter().map(|one| (count(one) + 5) / 10).collect()
    }

    #[test]
    fn backends_share_requests_by_weight() {
        assert_eq!(shares(&[70, 0, 30]), [70, 0, 30]);
        assert_eq!(shares(&[1_000_000, 3_000_000]), [25, 75]);
        assert_eq!(shares(&[0, 0]), [0, 0]);
        assert_eq!(shares(&[0]), [0]);
    }
}
