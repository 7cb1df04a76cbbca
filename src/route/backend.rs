//! The destinations of requests and connections.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::filter::RouteFilter;
pub use crate::target::{BackendTarget, BackendTls, ExternalHost, ServicePort, Trust};

/// One destination of a rule or a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteBackend {
    /// Where it is.
    pub target: BackendTarget,
    /// Its share of the traffic, relative to the other backends. 0: none.
    pub weight: u32,
    /// How to connect if it uses TLS.
    pub tls: Option<Arc<BackendTls>>,
    /// Applied after the filters of the rule.
    pub filters: Vec<RouteFilter>,
    /// The key of its metrics.
    pub owner: Arc<RouteOwner>,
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

impl RouteOwner {
    /// The owner of a mirror or an authentication service, which has the namespace's access but no metrics.
    #[must_use]
    pub fn namespace_only(&self) -> Self {
        Self { namespace: Arc::clone(&self.namespace), ..Self::default() }
    }
}

impl RouteBackend {
    /// A backend with weight 1, without TLS and filters.
    pub fn new(target: BackendTarget, owner: Arc<RouteOwner>) -> Self {
        Self { target, weight: 1, tls: None, filters: Vec::new(), owner }
    }
}

/// Selects a backend by weight. Consecutive values of `turn` are spread evenly. `None` if all weights are 0.
pub fn choose(backends: &[RouteBackend], turn: u64) -> Option<&RouteBackend> {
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
        let backend = |(index, weight): (usize, &u32)| RouteBackend {
            weight: *weight,
            ..RouteBackend::new(BackendTarget::Unavailable(index as u16), Arc::default())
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
