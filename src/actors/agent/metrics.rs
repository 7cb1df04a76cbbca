//! The series of a node's own `metrics` and `metrics/probes` pages, under the kubelet's names.
//!
//! Every node serves these pages itself. The API's `/metrics` differs: a worker forwards it to a voter.

pub mod exposition;
pub mod pod_disks;

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::registry::Registry;
use tokio::time::Instant;

use exposition::{Durations, Exposition, labels};
use shoal_kube::object::Object;
use shoal_plan::cluster::pressure::{MEMORY, PROCESSES};
use shoal_plan::pod::{ActionOutcome, PodAction, ProbeKind, ProbeResult};

/// Pods whose start and probes are tracked. A pod's entry ends with its directory; the limit covers the pods whose
/// supervisor never gets that far.
const MAX_PODS: usize = 10_000;
/// The values of the label `result`.
const PROBE_RESULTS: [&str; 3] = ["successful", "failed", "unknown"];
/// The resources whose shortage evicts pods, with the kubelet's `eviction_signal`.
const EVICTION_SIGNALS: [(&str, &str); 4] = [
    (MEMORY, "memory.available"),
    (PROCESSES, "pid.available"),
    ("inodes", "nodefs.inodesFree"),
    ("ephemeral-storage", "nodefs.available"),
];

/// The counters of one node.
#[derive(Default)]
pub struct NodeMetrics {
    /// The disk usage in `stats/summary`.
    pub pod_disks: pod_disks::PodDisks,
    extensions: RwLock<Registry>,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    /// Durations and the number of errors, by `operation_type`.
    operations: BTreeMap<&'static str, (Durations, u64)>,
    start_steps: Durations,
    pod_starts: Durations,
    /// By resource.
    evictions: BTreeMap<String, u64>,
    /// By uid.
    pods: BTreeMap<String, PodCounts>,
}

struct PodCounts {
    namespace: String,
    name: String,
    /// When the pod's first action began. `None` once a container has started.
    starting_since: Option<Instant>,
    /// Durations and the counts of [`PROBE_RESULTS`], by container and `probe_type`.
    probes: BTreeMap<(String, &'static str), (Durations, [u64; 3])>,
}

impl NodeMetrics {
    /// Adds series to the node's `metrics` page.
    pub fn extend(&self, add: impl FnOnce(&mut Registry)) {
        add(&mut self.extensions.write());
    }

    /// Records an action of a pod's supervisor that has just ended.
    pub fn record_action(&self, pod: &Object, action: &PodAction, outcome: &ActionOutcome, began: Instant) {
        let duration = began.elapsed();
        let has_failed = matches!(outcome, ActionOutcome::Failed(_) | ActionOutcome::SandboxGone);
        let mut counts = self.counts.lock();
        if let Some(operation) = operation_type(action) {
            let (durations, errors) = counts.operations.entry(operation).or_default();
            durations.observe(duration);
            *errors += u64::from(has_failed);
        }
        if is_start_step(action) {
            counts.start_steps.observe(duration);
            counts.pod(pod, began);
        }
        match (action, outcome) {
            (PodAction::StartContainer { attempt, .. }, ActionOutcome::Done) => {
                // A later attempt belongs to a pod that started under an earlier node process.
                if let Some(since) = counts.pod(pod, began).starting_since.take().filter(|_| *attempt == 0) {
                    counts.pod_starts.observe(since.elapsed());
                }
            }
            (PodAction::Probe { container, kind, .. }, ActionOutcome::Probed(result)) => {
                counts.pod(pod, began).record_probe(container, *kind, result, duration);
            }
            (PodAction::RemoveDirectory, _) => drop(counts.pods.remove(pod.uid())),
            _ => {}
        }
    }

    /// Records an eviction for node pressure. `resource` is the one that the node lacks.
    pub fn record_eviction(&self, resource: &str) {
        *self.counts.lock().evictions.entry(resource.to_owned()).or_default() += 1;
    }

    /// The recorded series and those of [`NodeMetrics::extend`].
    pub fn text(&self) -> String {
        let mut text = self.counts.lock().text();
        // Writing to a string cannot fail.
        let _ = encode_registry(&mut text, &self.extensions.read());
        text
    }

    /// The page `metrics/probes`.
    pub fn probes_text(&self) -> String {
        let (mut totals, mut times) = (Exposition::default(), Exposition::default());
        totals.family("prober_probe_total", "counter", "Number of probes of a container by result");
        times.family("prober_probe_duration_seconds", "histogram", "Duration of probes in seconds");
        for (uid, pod) in &self.counts.lock().pods {
            for ((container, kind), (durations, results)) in &pod.probes {
                let probe = labels(&[
                    ("container", container),
                    ("namespace", &pod.namespace),
                    ("pod", &pod.name),
                    ("pod_uid", uid),
                    ("probe_type", kind),
                ]);
                times.histogram(&probe, durations);
                for (result, count) in PROBE_RESULTS.iter().zip(results) {
                    totals.sample(&format!("{probe},result=\"{result}\""), count);
                }
            }
        }
        totals.finish() + &times.finish()
    }
}

impl Counts {
    fn pod(&mut self, pod: &Object, now: Instant) -> &mut PodCounts {
        if self.pods.len() >= MAX_PODS && !self.pods.contains_key(pod.uid()) {
            self.pods.pop_first();
        }
        self.pods.entry(pod.uid().to_owned()).or_insert_with(|| PodCounts {
            namespace: pod.key.namespace.to_string(),
            name: pod.key.name.to_string(),
            starting_since: Some(now),
            probes: BTreeMap::new(),
        })
    }

    fn text(&self) -> String {
        let mut page = Exposition::default();
        let operations = || self.operations.iter().map(|(name, counts)| (labels(&[("operation_type", name)]), counts));
        page.family("kubelet_runtime_operations_total", "counter", "Number of container runtime operations");
        for (labels, (durations, _)) in operations() {
            page.sample(&labels, durations.count());
        }
        page.family("kubelet_runtime_operations_errors_total", "counter", "Number of failed runtime operations");
        for (labels, (_, errors)) in operations() {
            page.sample(&labels, errors);
        }
        let help = "Duration of container runtime operations in seconds";
        page.family("kubelet_runtime_operations_duration_seconds", "histogram", help);
        for (labels, (durations, _)) in operations() {
            page.histogram(&labels, durations);
        }
        let help = "Duration of each step that starts a pod or a container, except image pulls, in seconds";
        page.family("kubelet_pod_worker_duration_seconds", "histogram", help);
        page.histogram("operation_type=\"sync\"", &self.start_steps);
        let help = "Time from the first action for a pod to the start of its first container in seconds";
        page.family("kubelet_pod_start_duration_seconds", "histogram", help).histogram("", &self.pod_starts);
        page.family("kubelet_evictions", "counter", "Number of pods evicted for node pressure");
        // `rate` misses the first eviction of a series that does not start at zero.
        for (resource, signal) in EVICTION_SIGNALS {
            page.sample(&labels(&[("eviction_signal", signal)]), self.evictions.get(resource).unwrap_or(&0));
        }
        page.finish()
    }
}

impl PodCounts {
    fn record_probe(&mut self, container: &str, kind: ProbeKind, result: &ProbeResult, duration: Duration) {
        let kind = match kind {
            ProbeKind::Startup => "Startup",
            ProbeKind::Liveness => "Liveness",
            ProbeKind::Readiness => "Readiness",
        };
        let (durations, [successful, failed, unknown]) = self.probes.entry((container.to_owned(), kind)).or_default();
        durations.observe(duration);
        match result {
            ProbeResult::Passed | ProbeResult::Warning(_) => *successful += 1,
            ProbeResult::Failed(_) => *failed += 1,
            ProbeResult::Unknown(_) => *unknown += 1,
        }
    }
}

/// The kubelet's name for the runtime call that an action makes. `ensure_image` is a lookup and, if needed, a pull.
fn operation_type(action: &PodAction) -> Option<&'static str> {
    match action {
        PodAction::CreateSandbox => Some("run_podsandbox"),
        PodAction::EnsureImage { .. } => Some("ensure_image"),
        PodAction::CreateContainer { .. } => Some("create_container"),
        PodAction::StartContainer { .. } => Some("start_container"),
        PodAction::Signal { .. } => Some("stop_container"),
        PodAction::RemoveContainer { .. } => Some("remove_container"),
        PodAction::RemoveSandbox => Some("remove_podsandbox"),
        _ => None,
    }
}

fn is_start_step(action: &PodAction) -> bool {
    matches!(
        action,
        PodAction::SetUpVolume { .. }
            | PodAction::AttachNetwork
            | PodAction::CreateSandbox
            | PodAction::CreateContainer { .. }
            | PodAction::StartContainer { .. }
    )
}
