//! Usage of claims and the cost of drivers' calls, under kubelet's names. Volumes are measured only while somebody asks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::{Known, VolumeServices, call, driver, volumes};
use crate::agent::metrics::exposition::{Durations, Exposition, labels};
use shoal_runtime::volume::VolumeUsage;

/// How long a measurement is given out: a plain directory has to be walked.
const FRESH_FOR: Duration = Duration::from_mins(1);
/// How long a scrape waits for new ones. Those that take longer are there for the next.
const SCRAPE_WAITS: Duration = Duration::from_secs(2);

const GAUGES: [(&str, &str, fn(&VolumeUsage) -> u64); 6] = [
    ("available_bytes", "Available space in the volume in bytes", |usage| usage.available_bytes),
    ("capacity_bytes", "Capacity of the volume in bytes", |usage| usage.capacity_bytes),
    ("inodes", "Maximum number of inodes in the volume", |usage| usage.inodes),
    ("inodes_free", "Number of free inodes in the volume", |usage| usage.inodes_free),
    ("inodes_used", "Number of used inodes in the volume", |usage| usage.inodes_used),
    ("used_bytes", "Used space in the volume in bytes", |usage| usage.used_bytes),
];

/// The last usage of one volume.
#[derive(Default)]
pub(super) struct Measurement {
    /// Locked while it is measured.
    taken_at: Arc<tokio::sync::Mutex<Option<Instant>>>,
    usage: Mutex<Option<VolumeUsage>>,
}

/// Number and time of calls, by driver, operation and success.
#[derive(Default)]
pub(super) struct CallCosts(Mutex<BTreeMap<(String, &'static str, bool), Durations>>);

impl CallCosts {
    pub fn count(&self, driver: &str, operation: &'static str, ok: bool, took: Duration) {
        self.0.lock().entry((driver.to_owned(), operation, ok)).or_default().observe(took);
    }

    fn text(&self) -> String {
        let mut page = Exposition::default();
        page.family("storage_operation_duration_seconds", "histogram", "Duration of volume operations in seconds");
        for ((driver, operation, ok), durations) in &*self.0.lock() {
            let status = if *ok { "success" } else { "fail-unknown" };
            let labels = labels(&[("operation_name", operation), ("status", status), ("volume_plugin", driver)]);
            page.histogram(&labels, durations);
        }
        page.finish()
    }
}

/// The usage of a claim as of its last measurement, and its user.
pub struct ClaimUsage {
    pub pod_uid: String,
    /// The name of the volume in the pod.
    pub volume: String,
    pub namespace: String,
    pub claim: String,
    pub usage: VolumeUsage,
}

/// The measured claims, once for each pod that mounts them.
pub async fn claim_usages(parts: &VolumeServices) -> Vec<ClaimUsage> {
    let mut usages = Vec::new();
    for known in measure_all(parts).await {
        let usage = *known.usage.usage.lock();
        let (Some((namespace, claim)), Some(usage)) = (&known.record.claim, usage) else { continue };
        usages.extend(known.published.iter().map(|(pod_uid, volume)| ClaimUsage {
            pod_uid: pod_uid.clone(),
            volume: volume.clone(),
            namespace: namespace.clone(),
            claim: claim.clone(),
            usage,
        }));
    }
    usages
}

async fn measure_all(parts: &VolumeServices) -> Vec<Known> {
    let all: Vec<Known> = volumes(parts).await.map(|all| all.lock().values().cloned().collect()).unwrap_or_default();
    let begun: Vec<_> = all.iter().filter_map(|known| measure(parts, known)).collect();
    let _ = timeout(SCRAPE_WAITS, futures::future::join_all(begun)).await;
    all
}

/// All of them in Prometheus' text format.
pub async fn text(parts: &VolumeServices) -> String {
    let all = measure_all(parts).await;
    let mut out = parts.mounter.costs.text();
    for (name, help, value) in GAUGES {
        let name = format!("kubelet_volume_stats_{name}");
        out += &format!("# HELP {name} {help}.\n# TYPE {name} gauge\n");
        for known in &all {
            if let (Some((namespace, claim)), Some(usage)) = (&known.record.claim, *known.usage.usage.lock()) {
                out +=
                    &format!("{name}{{namespace={namespace:?},persistentvolumeclaim={claim:?}}} {}\n", value(&usage));
            }
        }
    }
    out
}

fn measure(parts: &VolumeServices, known: &Known) -> Option<JoinHandle<()>> {
    let (uid, name) = known.published.first().filter(|_| known.record.claim.is_some())?;
    let taken_at = Arc::clone(&known.usage.taken_at).try_lock_owned().ok();
    let mut taken_at = taken_at.filter(|at| at.is_none_or(|at| at.elapsed() >= FRESH_FOR))?;
    let (parts, volume, measurement) = (parts.clone(), known.record.volume.clone(), Arc::clone(&known.usage));
    let (driver, at) = (driver(&parts, &volume.driver).ok()?, parts.volumes.paths(&known.record, uid, name));
    Some(shoal_world::task::spawn_bounded(async move {
        let usage = call(&parts, &volume, "volume_stats", driver.usage(&volume, &at)).await;
        *measurement.usage.lock() = usage.ok().flatten();
        *taken_at = Some(Instant::now());
    }))
}
