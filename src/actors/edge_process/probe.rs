//! Probes another node's edge process with a DNS query over the pod network, which also shows that its pods are reachable.

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use tokio::time::timeout;

use crate::edge_probe::{EdgeProbe, PROBE_TIMEOUT};
use shoal_edge::dns::probe;
use shoal_model::IpFamily;
use shoal_view::ObjectCache;
use shoal_world::entropy::Entropy;
use shoal_world::threads::Threads;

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
        let ranges = self.cache.snapshot().nodes().get(node).map_or_default(|entry| entry.pod_cidrs);
        let range = ranges.into_iter().flatten().find(|range| range.family() == self.family);
        let Some(bridge) = range.and_then(|range| range.nth(1)) else { return false };
        let mut nonce = [0; 8];
        self.entropy.fill(&mut nonce);
        let node = node.to_owned();
        succeeds_in_time(Box::pin(async move { probe::is_serving(bridge, &node, u64::from_ne_bytes(nonce)).await }))
            .await
    }
}

/// Uses the consensus threads. On the others, a busy leader's run queue would count as the probed node's delay.
async fn succeeds_in_time(query: BoxFuture<'static, bool>) -> bool {
    let limited = async { timeout(PROBE_TIMEOUT, query).await };
    Threads::Consensus.run(Box::pin(limited)).await == Some(Ok(true))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use shoal_world::threads::{NodeRuntime, Stall};

    #[test]
    fn probes_complete_while_the_general_threads_are_blocked() {
        NodeRuntime::new().unwrap().block_on(async {
            let _stall = Stall::begin();
            let responds = succeeds_in_time(Box::pin(async {
                tokio::time::sleep(Duration::from_millis(1)).await;
                true
            }));
            let is_silent = succeeds_in_time(Box::pin(std::future::pending()));
            let both = futures::future::join(responds, is_silent);
            assert_eq!(Threads::Consensus.enter(|| timeout(Duration::from_mins(1), both)).await, Ok((true, false)));
        });
    }
}
