//! What the workloads and their clients observed during a run.

use std::collections::BTreeSet;

use super::Micros;

/// The input of the workload checks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WorkloadHistory {
    /// The scenario's `withdrawal_within`.
    pub withdrawal_limit: Micros,
    /// The scenario's `failover_within`.
    pub failover_limit: Micros,
    /// The pods before the first fault.
    pub pods_before: Vec<PodRecord>,
    /// The pods after the last fault, before the Job is allowed to complete.
    pub pods_after: Vec<PodRecord>,
    /// The Job's final status, if it could be read.
    pub job: Option<JobRecord>,
    /// Requests to the Ingress.
    pub ingress: Vec<ProbeRecord>,
    /// DNS lookups from pods.
    pub lookups: Vec<ProbeRecord>,
    /// Inserts into the database.
    pub inserts: Vec<ProbeRecord>,
    /// The database, if the scenario has one.
    pub database: Option<DatabaseRecord>,
    /// The nodes of the running web pods, recorded at each change.
    pub placements: Vec<WebPlacement>,
}

/// The state of a pod with one container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodRecord {
    /// The pod's name.
    pub name: String,
    /// Its `app` label.
    pub app: String,
    /// Its UID.
    pub uid: String,
    /// Its node.
    pub node: String,
    /// The ID of its container.
    pub container_id: String,
    /// The container's restart count.
    pub restarts: u64,
    /// Whether the container runs and the pod is not being deleted.
    pub running: bool,
    /// Whether the pod is Ready.
    pub ready: bool,
}

/// The status of the Job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobRecord {
    /// Whether it has the condition `Complete`.
    pub complete: bool,
    /// The number of its failed pods.
    pub failed_pods: u64,
}

/// One request or lookup. Clients never retry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeRecord {
    /// The node that received it.
    pub node: String,
    /// When it started.
    pub began: Micros,
    /// When it ended.
    pub ended: Micros,
    /// The error, if it failed.
    pub failure: Option<String>,
}

/// The rows of the database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseRecord {
    /// The node of its pod and its volume.
    pub node: String,
    /// IDs of the rows whose commit was acknowledged.
    pub acknowledged: BTreeSet<u64>,
    /// IDs of the rows at the end, or why they could not be read.
    pub stored: Result<BTreeSet<u64>, String>,
}

/// Where the web Deployment ran at one moment, according to one node's API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebPlacement {
    /// When the response arrived.
    pub at: Micros,
    /// The node of each running pod.
    pub nodes: Vec<String>,
}
