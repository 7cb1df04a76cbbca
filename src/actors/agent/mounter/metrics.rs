//! Usage of claims and the cost of drivers' calls, under kubelet's names. Volumes are measured only while somebody asks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::{Known, VolumeServices, call, driver, volumes};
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
pub(super) struct CallCosts(Mutex<BTreeMap<(String, &'static str, bool), (u64, Duration)>>);

impl CallCosts {
    pub fn count(&self, driver: &str, operation: &'static str, ok: bool, took: Duration) {
        let mut all = self.0.lock();
        let (count, sum) = all.entry((driver.to_owned(), operation, ok)).or_default();
        (*count, *sum) = (*count + 1, *sum + took);
    }

    fn text(&self) -> String {
        let name = "storage_operation_duration_seconds";
        let mut out = format!("# HELP {name} Duration of volume operations in seconds.\n# TYPE {name} summary\n");
        for ((driver, operation, ok), (count, sum)) in &*self.0.lock() {
            let status = if *ok { "success" } else { "fail-unknown" };
            let labels = format!("{{operation_name={operation:?},status={status:?},volume_plugin={driver:?}}}");
            out += &format!("{name}_sum{labels} {}\n{name}_count{labels} {count}\n", sum.as_secs_f64());
        }
        out
    }
}

/// All of them in Prometheus' text format.
pub async fn text(parts: &VolumeServices) -> String {
    let all: Vec<Known> = volumes(parts).await.map(|all| all.lock().values().cloned().collect()).unwrap_or_default();
    let begun: Vec<_> = all.iter().filter_map(|known| measure(parts, known)).collect();
    let _ = timeout(SCRAPE_WAITS, futures::future::join_all(begun)).await;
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
