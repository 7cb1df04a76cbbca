//! The probe that distinguishes a stopped node process from a dead or unreachable machine.

use std::time::Duration;

use async_trait::async_trait;

/// Maximum duration of one probe.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(300);

/// Probes the edge process of another node, which outlives that node's node process.
#[async_trait]
pub trait EdgeProbe: Send + Sync + 'static {
    /// Returns whether the edge process of `node` responded within [`PROBE_TIMEOUT`].
    async fn is_serving(&self, node: &str) -> bool;
}

/// The probe of a node that has no pod network, and therefore cannot reach an edge process.
pub struct NoEdge;

#[async_trait]
impl EdgeProbe for NoEdge {
    async fn is_serving(&self, _node: &str) -> bool {
        false
    }
}
