//! The resource usage of one node, as the node reports it to the metrics API, the autoscalers and the history.
//!
//! Reports travel between nodes as JSON and are never stored. Every field has a default and unknown fields are ignored,
//! so that nodes of different versions understand each other. A value that is unknown is `None` or absent, never zero.
//!
//! - `rate`: turns readings of a counter into rates.

pub mod rate;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use shoal_model::Timestamp;

/// The node page that returns a [`UsageReport`].
pub const REPORT_PAGE: &str = "shoal/usage";

/// One sample of a node and of everything that runs on it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsageReport {
    pub node: String,
    /// The time of the sample by the node's own clock. All CPU windows end here.
    pub at: Timestamp,
    /// The whole machine, including processes outside pods. `None` if the kernel's counters cannot be read.
    pub machine: Option<UsageSample>,
    /// The machine's physical interfaces.
    pub network: Option<NetworkBytes>,
    /// The pods that have a running container, ordered by uid.
    pub pods: Vec<PodSample>,
    pub traffic: NodeTraffic,
}

/// The usage of a container or a machine.
///
/// CPU values are as new as the report. The others may be up to 10 s older.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsageSample {
    /// The recent CPU usage. `None` for the first reading of a container, and after a counter reset or an absurd value.
    pub cpu: Option<CpuRate>,
    /// Cumulative CPU time. It restarts at zero with each container instance.
    pub cpu_nanos: u64,
    /// The working set. `None` if the node has no memory controller.
    pub memory_bytes: Option<u64>,
    /// Cumulative bytes read from block devices.
    pub read_bytes: u64,
    /// Cumulative bytes written to block devices.
    pub written_bytes: u64,
}

/// The mean CPU usage during a window.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CpuRate {
    /// 1,000,000,000 is one core.
    pub nanocores: u64,
    /// About a second if the node is polled every second; see [`rate`] for the limits.
    pub window_ms: u64,
}

/// The usage of one pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PodSample {
    pub namespace: String,
    pub name: String,
    /// Compare it with the Pod's: a StatefulSet reuses names.
    pub uid: String,
    /// The running containers, including init containers and sidecars, ordered by name.
    pub containers: Vec<ContainerSample>,
    /// `None` for a pod on the host network.
    pub network: Option<NetworkBytes>,
}

/// The usage of one container instance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerSample {
    pub name: String,
    /// The instance, which counts from 0 like `restartCount`.
    pub attempt: u32,
    pub usage: UsageSample,
}

/// Cumulative network traffic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkBytes {
    pub received: u64,
    pub sent: u64,
}

/// The traffic that entered through one node. The cluster's traffic is the sum over all nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeTraffic {
    /// One sample per configured route; empty on a node without Ingress.
    /// `None` if the node serves Ingress but its counters are unavailable.
    pub ingresses: Option<Vec<IngressSample>>,
}

/// The requests that one Ingress routed to one backend Service.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IngressSample {
    pub namespace: String,
    pub ingress: String,
    pub service: String,
    /// Cumulative, like `errors` and the bytes. The counters restart with the node process.
    pub requests: u64,
    /// Responses with a 5xx status.
    pub errors: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    /// The requests in progress at the time of the sample, including those held for a sleeping workload.
    pub in_flight: u64,
    /// The recent request rate, which the sampler computes. `None` without an earlier reading, and after a reset.
    pub requests_per_second: Option<f64>,
    /// The mean of `in_flight` during the same window.
    pub concurrency: Option<f64>,
}

impl UsageReport {
    /// Finds a pod by its uid.
    pub fn pod(&self, uid: &str) -> Option<&PodSample> {
        self.pods.get(self.pods.binary_search_by(|pod| pod.uid.as_str().cmp(uid)).ok()?)
    }
}

impl PodSample {
    pub fn container(&self, name: &str) -> Option<&UsageSample> {
        self.containers.iter().find(|container| container.name == name).map(|container| &container.usage)
    }

    /// The sum of the containers' CPU usage, with the longest of their windows. `None` if a container has no rate.
    pub fn cpu(&self) -> Option<CpuRate> {
        self.containers.first()?;
        self.containers.iter().try_fold(CpuRate::default(), |sum, container| {
            let cpu = container.usage.cpu?;
            let nanocores = sum.nanocores.saturating_add(cpu.nanocores);
            Some(CpuRate { nanocores, window_ms: sum.window_ms.max(cpu.window_ms) })
        })
    }

    /// The sum of the containers' working sets. `None` if a container has none.
    pub fn memory_bytes(&self) -> Option<u64> {
        self.containers.first()?;
        self.containers.iter().try_fold(0, |sum: u64, one| Some(sum.saturating_add(one.usage.memory_bytes?)))
    }
}

impl CpuRate {
    pub fn window(self) -> Duration {
        Duration::from_millis(self.window_ms)
    }
}
