//! The requests and responses of `shoal why --scheduling`, `shoal plan` and `shoal net trace`.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The body of a `why` request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WhyRequest {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
}

/// The body of a `trace` request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TraceRequest {
    /// The sending pod's namespace.
    pub namespace: String,
    /// The sending pod's name.
    pub pod: String,
    /// The destination name or address.
    pub to: String,
    /// The destination port.
    pub port: u16,
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    /// The cluster's DNS domain. If it is empty, the server uses its own setting.
    #[serde(default)]
    pub domain: String,
}

/// The body of a `plan` request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlanRequest {
    /// The changed objects, as a dry run returned them.
    pub objects: Vec<Value>,
}

/// The scheduler's decision for one pod.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementReport {
    /// The node that the pod is bound to.
    pub node: Option<String>,
    /// Why the scheduler ignores the pod.
    pub held: Option<String>,
    /// Each filter with the number of nodes that it rejected and its reasons.
    pub filters: Vec<(String, usize, Vec<String>)>,
    /// The number of nodes that fit.
    pub feasible: usize,
    /// The best nodes with their total scores and their scores by plugin.
    pub scores: Vec<(String, i64, Vec<String>)>,
    /// The amounts of each insufficient resource, such as
    /// `Insufficient cpu: the pod requests 2, and the nodes that lack it have at most 500m free`.
    pub shortages: Vec<String>,
}

impl PlacementReport {
    /// Removes the names and the free capacity of rejected nodes, for a user who may not list nodes.
    pub fn hide_rejected_nodes(&mut self) {
        for reason in self.filters.iter_mut().flat_map(|(_, _, reasons)| reasons) {
            reason.truncate(reason.rfind(" (nodes: ").unwrap_or(reason.len()));
        }
        for shortage in &mut self.shortages {
            shortage.truncate(shortage.find(',').unwrap_or(shortage.len()));
        }
    }
}

/// The effect of a preview on pods.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodForecast {
    /// The changes in namespaces that the caller may see.
    pub changes: Vec<PodForecastRow>,
    /// The number of pods in other namespaces that would be evicted.
    pub evicted_elsewhere: usize,
    /// False if the preview reached a limit before the controllers finished.
    pub settled: bool,
}

/// The change of one pod.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodForecastRow {
    /// `namespace/name`.
    pub pod: String,
    /// `created`, `replaced`, `moved`, `scheduled`, `evicted` or `deleted`.
    pub change: String,
    /// Its node, or the reason why it has none.
    pub node: String,
}

/// The only line of a trace that has no source. Clients compare it, also with the lines of older servers.
pub fn missing_pod_line(name: &str) -> String {
    format!("pod {name} does not exist or is not scheduled to a node")
}
