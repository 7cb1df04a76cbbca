//! The last measurement of the disk space that pods use. Measuring walks directories, so it happens only on request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use shoal_world::task::spawn_bounded;

/// The age up to which a measurement is reused.
const MAX_AGE: Duration = Duration::from_mins(1);
/// How long a request waits for a new measurement. A slower one serves the next request.
const WAIT: Duration = Duration::from_secs(2);

/// The bytes that one pod uses.
#[derive(Debug, Clone, Default)]
pub struct PodDisk {
    /// Writable layers, by container.
    pub roots: BTreeMap<String, u64>,
    /// By container.
    pub logs: BTreeMap<String, u64>,
    /// The volumes in the pod's directory, by name.
    pub volumes: BTreeMap<String, u64>,
}

/// By pod uid.
pub type DiskUsageByPod = BTreeMap<String, PodDisk>;

#[derive(Default)]
pub struct PodDisks {
    /// Locked during a measurement.
    taken_at: Arc<tokio::sync::Mutex<Option<Instant>>>,
    last: Arc<Mutex<Arc<DiskUsageByPod>>>,
}

impl PodDisks {
    /// Returns the last measurement. Runs `measure` first if that is too old and no other is running.
    pub async fn get(&self, measure: BoxFuture<'static, DiskUsageByPod>) -> Arc<DiskUsageByPod> {
        let taken_at = Arc::clone(&self.taken_at).try_lock_owned().ok();
        if let Some(mut taken_at) = taken_at.filter(|at| at.is_none_or(|at| at.elapsed() >= MAX_AGE)) {
            let last = Arc::clone(&self.last);
            let task = spawn_bounded(async move {
                let measured = Arc::new(measure.await);
                *last.lock() = measured;
                *taken_at = Some(Instant::now());
            });
            let _ = timeout(WAIT, task).await;
        }
        Arc::clone(&self.last.lock())
    }
}
