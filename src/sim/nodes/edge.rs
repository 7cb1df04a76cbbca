//! Simulated edge processes, which outlive their node processes and answer the leader's probe.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::mesh::net::{SimNet, Slot};
use shoal_actors::edge_probe::{EdgeProbe, PROBE_TIMEOUT};

/// The machines on which an edge process runs. Clones share the set.
#[derive(Clone, Default)]
pub struct EdgeProcesses(Arc<Mutex<BTreeSet<Slot>>>);

/// Probes edge processes from one machine, across the simulated network.
pub struct SimEdgeProbe {
    /// The probing machine.
    pub from: Slot,
    /// Decides whether a probe gets through, and how long it takes.
    pub net: SimNet,
    /// The processes that answer.
    pub edges: EdgeProcesses,
}

impl EdgeProcesses {
    /// Starts or stops the edge process of a machine.
    pub fn set_running(&self, slot: Slot, running: bool) {
        if running {
            self.0.lock().insert(slot);
        } else {
            self.0.lock().remove(&slot);
        }
    }

    /// Whether the edge process of a machine runs.
    pub fn is_running(&self, slot: Slot) -> bool {
        self.0.lock().contains(&slot)
    }
}

#[async_trait]
impl EdgeProbe for SimEdgeProbe {
    async fn is_serving(&self, node: &str) -> bool {
        let slot = node.strip_prefix('n').and_then(|slot| slot.parse().ok());
        let round_trip = slot.filter(|to| self.edges.is_running(*to)).and_then(|to| {
            self.net.sky(|sky| {
                let is_open = sky.is_open(self.from, to) && sky.is_open(to, self.from);
                is_open.then(|| sky.between(self.from, to).round_trip())
            })
        });
        let answered = round_trip.filter(|round_trip| *round_trip <= PROBE_TIMEOUT);
        sleep(answered.unwrap_or(PROBE_TIMEOUT)).await;
        answered.is_some()
    }
}
