//! The usage history that each node keeps for itself, its pods and the Ingress requests that it served.
//!
//! - `recorder`: turns usage reports into one reading per series and slot.
//! - `table`: the series, their downsampling and their limit in bytes.
//! - `format`: the table as a file.
//! - `query`: a node's answers, and how the answers of several nodes are merged.
//! - `recommend`: requests for a container, from the history of its workload.

pub mod format;
pub mod query;
pub mod recommend;
pub mod recorder;
pub mod table;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::{owner, select};
use shoal_kube::object::Object;
use shoal_model::Timestamp;
use shoal_model::inline::InlineText;

/// The length of a slot, the finest resolution. Slots count from the Unix epoch, so those of all nodes line up.
pub const SLOT_SECONDS: u32 = 30;
pub const SLOTS_PER_HOUR: u32 = 3600 / SLOT_SECONDS;
/// The hours for which downsampled values are kept.
pub const KEPT_HOURS: u32 = 7 * 24;

/// The number of values in a [`Reading`].
pub const COLUMNS: usize = 9;
/// In microcores.
pub const CPU: usize = 0;
/// The working set in bytes.
pub const MEMORY: usize = 1;
/// Network bytes per second, like [`SENT`]. A pod's traffic is stored with its first container.
pub const RECEIVED: usize = 2;
pub const SENT: usize = 3;
/// Disk bytes per second, like [`WRITTEN`].
pub const READ: usize = 4;
pub const WRITTEN: usize = 5;
/// Of a workload: the running instances of the container, in thousandths.
pub const INSTANCES: usize = 6;
/// Of a workload: the CPU usage of its busiest instance. Its hourly peak is the 90th percentile.
pub const BUSIEST_CPU: usize = 7;
/// Of a workload: the working set of its largest instance.
pub const LARGEST_MEMORY: usize = 8;
/// Of a node or an Ingress, which have no instances: requests per 1,000 seconds.
pub const REQUESTS: usize = 7;
/// Of a node or an Ingress: 5xx responses per 1,000 seconds.
pub const ERRORS: usize = 8;

/// The values of a series in one slot. `None` is unknown.
pub type Reading = [Option<u64>; COLUMNS];

/// The type of the subject of a series. The numbers are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SeriesKind {
    Pod = 0,
    Workload = 1,
    Ingress = 2,
    Node = 3,
}

/// Identifies a series.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SeriesKey {
    pub kind: SeriesKind,
    pub namespace: InlineText<31>,
    /// For a workload, see [`workload_name`].
    pub name: InlineText<63>,
    /// The container, or the backend Service of an Ingress. Empty for a node.
    pub part: InlineText<23>,
}

impl SeriesKind {
    pub const ALL: [Self; 4] = [Self::Pod, Self::Workload, Self::Ingress, Self::Node];
}

impl SeriesKey {
    pub fn new(kind: SeriesKind, namespace: &str, name: &str, part: &str) -> Self {
        Self { kind, namespace: namespace.into(), name: name.into(), part: part.into() }
    }
}

/// The slot that contains `time`.
pub fn slot_of(time: Timestamp) -> u32 {
    (time.0 / (i64::from(SLOT_SECONDS) * 1_000_000)).clamp(0, i64::from(i32::MAX)) as u32
}

/// The start of a slot.
pub fn start_of(slot: u32) -> Timestamp {
    Timestamp(i64::from(slot) * i64::from(SLOT_SECONDS) * 1_000_000)
}

/// The workload of a pod as `KIND.NAME`, such as `deployment.web`. A pod without a controller is its own workload.
///
/// A worker has no ReplicaSets or Jobs, so their owners are derived from the names that their controllers generate.
pub fn workload_name(pod: &Object) -> String {
    let Some(owner) = owner::controller(pod) else { return format!("pod.{}", pod.key.name) };
    // A CronJob appends the scheduled time in minutes since 1970.
    let is_minutes = |suffix: &str| suffix.len() == 8 && suffix.bytes().all(|byte| byte.is_ascii_digit());
    match (owner.kind.as_str(), owner.name.rsplit_once('-')) {
        ("ReplicaSet", Some((name, hash))) if select::label(pod, "pod-template-hash") == Some(hash) => {
            format!("deployment.{name}")
        }
        ("Job", Some((name, suffix))) if is_minutes(suffix) => format!("cronjob.{name}"),
        (kind, _) => format!("{}.{}", kind.to_lowercase(), owner.name),
    }
}
