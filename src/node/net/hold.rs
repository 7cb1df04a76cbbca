//! Held connections of Services whose workload may scale to zero, and their limits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use shoal_model::{ObjectKey, Timestamp};

/// The longest time for which a connection or request is held. A Linux client gives up connecting after 127 s.
pub const HOLD_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a closure lasts on a node, from the moment that the node applies it. Ending it needs no write.
pub const CLOSED_FOR: Duration = Duration::from_secs(10);
/// The most connections that one node holds for one Service. Ingress requests have a separate limit of the same size.
pub const MAX_HELD_PER_SERVICE: usize = 4096;
/// The same for all Services together.
pub const MAX_HELD: usize = 16_384;

/// Makes nodes hold the connections to a Service while it has no endpoint. It describes the pods that do not exist
/// then, because NetworkPolicies select by their labels and ports, and workers do not see workloads.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceHold {
    /// The workload is going to sleep: new connections are held although there are endpoints, for [`CLOSED_FOR`].
    pub closed: bool,
    /// When the leader planned the closure. Release 0.2.0 neither writes nor reads it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed_at: Option<Timestamp>,
    pub pod_labels: BTreeMap<String, String>,
    /// The pods' named TCP ports.
    pub pod_ports: BTreeMap<String, u16>,
    /// The pods' port for each name of a Service port.
    pub target_ports: BTreeMap<String, u16>,
}

/// A TCP port of a Service that has a [`ServiceHold`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldPort {
    pub service: ObjectKey,
    pub name: Arc<str>,
    /// See [`ServiceHold::closure`].
    pub closure: Option<Timestamp>,
}

impl ServiceHold {
    /// Identifies the closure; `None` if the Service is open. A new value restarts a node's timer. Nodes never compare
    /// it with their clocks.
    pub fn closure(&self) -> Option<Timestamp> {
        self.closed.then(|| self.closed_at.unwrap_or_default())
    }
}
