//! The observations of a run. Times count from its first step.

use std::collections::BTreeSet;
use std::time::Duration;

/// The input of the checks.
#[derive(Default)]
pub struct OperatorHistory {
    pub steps: Vec<StepRecord>,
    pub rows: Vec<ApiRow>,
    /// In the order in which the kernel appended them to the shared file.
    pub writes: Vec<PodWrite>,
    pub losses: Vec<NamedLoss>,
    pub rescues: Vec<RescueLoss>,
    pub audits: Vec<RowAudit>,
    /// Each entry has the machines that acknowledged a write while no link was cut.
    pub censuses: Vec<Vec<CensusView>>,
    pub exemptions: Vec<Exemption>,
    pub requests: Vec<PodRequest>,
    pub statuses: Vec<StatusSample>,
}

pub struct StepRecord {
    pub step: String,
    pub error: Option<String>,
}

/// A ConfigMap whose creation was acknowledged.
pub struct ApiRow {
    pub name: String,
    pub node: String,
    pub sent: Duration,
    pub acknowledged: Duration,
    pub revision: u64,
}

/// A line that an at-most-one pod appended to the shared file.
pub struct PodWrite {
    pub workload: String,
    pub node: String,
    /// Unique for each start of a container.
    pub instance: String,
    pub line: String,
    /// The time at which the driver read it.
    pub seen: Duration,
}

impl PodWrite {
    /// Parses `WORKLOAD NODE INSTANCE NUMBER`.
    pub fn parse(line: &str, seen: Duration) -> Option<Self> {
        let mut words = line.split(' ').map(str::to_owned);
        Some(Self { workload: words.next()?, node: words.next()?, instance: words.next()?, line: line.into(), seen })
    }
}

/// A loss that a command reported.
pub enum NamedLoss {
    /// `shoal recover`, started at `at`, kept the log up to `revision`.
    Recovery { at: Duration, revision: u64 },
    /// `shoal restore` listed this ConfigMap as deleted.
    Deletion(String),
}

/// The rows that a rescue may lose: those that `node` wrote after the time that the command showed for the copy.
pub struct RescueLoss {
    pub node: String,
    pub from: Duration,
    pub until: Duration,
}

/// The ConfigMaps and the lines of the local volume, both read after `at`.
pub struct RowAudit {
    pub at: Duration,
    pub stored: BTreeSet<String>,
}

/// The object that a node created in a census, and the objects that it listed after all nodes had written.
pub struct CensusView {
    pub node: String,
    pub wrote: String,
    pub listed: BTreeSet<String>,
}

/// A period in which a machine cannot know that its pods run elsewhere.
pub struct Exemption {
    pub node: String,
    pub from: Duration,
    /// `Duration::MAX` while it lasts.
    pub until: Duration,
    /// The machine belongs to a given-up majority, which may also acknowledge writes.
    pub is_given_up: bool,
}

/// The result of requests to a Service through a node, repeated until a particular Ready pod responded.
pub struct PodRequest {
    pub pod: String,
    pub node: String,
    pub error: Option<String>,
}

/// A result of `shoal status --check` during a fault.
pub struct StatusSample {
    pub node: String,
    pub at: Duration,
    pub is_healthy: bool,
    /// The time from which the node must know of the fault.
    pub known_from: Duration,
}
