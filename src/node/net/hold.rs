//! Held connections of Services whose workload may scale to zero, and their limits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use shoal_model::ObjectKey;

/// The longest time for which a connection or request is held. A Linux client gives up connecting after 127 s.
pub const HOLD_TIMEOUT: Duration = Duration::from_secs(120);
/// The most connections that one node holds for one Service. Ingress requests have a separate limit of the same size.
pub const MAX_HELD_PER_SERVICE: usize = 4096;
/// The same for all Services together.
pub const MAX_HELD: usize = 16_384;

/// Makes nodes hold the connections to a Service while it has no endpoint. It describes the pods that do not exist
/// then, because NetworkPolicies select by their labels and ports, and workers do not see workloads.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServiceHold {
    /// The workload is going to sleep: new connections are held although there are endpoints.
    pub closed: bool,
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
}
