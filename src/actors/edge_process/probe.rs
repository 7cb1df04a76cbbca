//! Probes another node's edge process with a DNS query over the pod network, which also shows that its pods are reachable.

use std::sync::Arc;

use async_trait::async_trait;
use tokio::time::timeout;

use crate::edge_probe::{EdgeProbe, PROBE_TIMEOUT};
use shoal_edge::dns::probe;
use shoal_model::IpFamily;
use shoal_view::ObjectCache;
use shoal_world::entropy::Entropy;

/// The probe of a node that has a pod network.
pub struct DnsProbe {
    /// The pod ranges of all nodes.
    pub cache: Arc<ObjectCache>,
    /// The cluster's primary address family, in which DNS is served.
    pub family: IpFamily,
    /// For nonces.
    pub entropy: Arc<dyn Entropy>,
}

#[async_trait]
impl EdgeProbe for DnsProbe {
    async fn is_serving(&self, node: &str) -> bool {
        let ranges = self.cache.snapshot().nodes().get(node).map(|entry| entry.pod_cidrs).unwrap_or_default();
        let range = ranges.into_iter().flatten().find(|range| range.family() == self.family);
        let Some(bridge) = range.and_then(|range| range.nth(1)) else { return false };
        let mut nonce = [0; 8];
        self.entropy.fill(&mut nonce);
        timeout(PROBE_TIMEOUT, probe::is_serving(bridge, node, u64::from_ne_bytes(nonce))).await.unwrap_or(false)
    }
}
