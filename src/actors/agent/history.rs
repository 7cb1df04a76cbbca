//! Records this node's usage history, answers queries of it, and saves it in one file.
//!
//! Only history is at stake here: a file that cannot be read or written is logged, and recording continues in memory.

use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::time::{Instant, sleep, timeout};

use super::sampler::UsageSampler;
use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_kube::resource::id;
use shoal_kube::status::{Reason, Status};
use shoal_model::ObjectKey;
use shoal_plan::history::query::HistoryQuery;
use shoal_plan::history::recorder::ReportInterval;
use shoal_plan::history::table::HistoryTable;
use shoal_plan::history::{SLOT_SECONDS, SeriesKey, format, slot_of, start_of, workload_name};
use shoal_plan::usage::{PodSample, UsageReport};
use shoal_view::{Objects, Stored as _};
use shoal_world::task::spawn_blocking;
use shoal_world::{World, pool};

const FILE: &str = "usage-history";
const NEXT_FILE: &str = "usage-history.next";
/// The most history that a crash loses. Each save rewrites the file.
const SAVE_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// The longest that a stopping node waits for the disk.
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_secs(2);
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The file is not written if that would leave less free space, which the store and the pods need more.
const MIN_FREE_BYTES: u64 = 64 << 20;
/// The largest value of the setting, and so of a file.
pub const MAX_HISTORY_BYTES: u64 = 1 << 30;
/// The table is locked for this many series at a time, and never during a write.
const SERIES_PER_WRITE: usize = 32;

/// The history of this node. It is empty and answers no query until its recorder has started.
#[derive(Default)]
pub struct NodeHistory {
    table: RwLock<HistoryTable>,
    /// Set once the file has been read, so that a save cannot replace a file that was never loaded.
    storage: OnceLock<HistoryStorage>,
    saving: Mutex<()>,
}

/// The dependencies of the recorder.
#[derive(Clone)]
pub struct HistoryRecorder {
    pub history: Arc<NodeHistory>,
    pub world: World,
    pub sampler: Arc<UsageSampler>,
    pub objects: Arc<dyn Objects>,
}

#[derive(Clone)]
struct HistoryStorage {
    world: World,
    directory: PathBuf,
    max_bytes: usize,
}

impl HistoryRecorder {
    /// The task that records into `directory`. `None` if `max_bytes` is 0, which turns the history off.
    pub fn child(&self, directory: &Path, max_bytes: u64) -> Option<Child> {
        let recorder = self.clone();
        let storage = HistoryStorage {
            world: self.world.clone(),
            directory: directory.to_owned(),
            max_bytes: max_bytes as usize,
        };
        (max_bytes > 0).then(|| {
            Task::child("history", move || {
                let (recorder, storage) = (recorder.clone(), storage.clone());
                async move {
                    recorder.run(storage).await;
                    Ok(())
                }
            })
        })
    }

    async fn run(&self, storage: HistoryStorage) {
        let max_bytes = storage.max_bytes;
        if self.history.storage.get().is_none() {
            let history = Arc::clone(&self.history);
            on_disk_thread(&self.world, move || history.load(storage)).await;
        }
        let mut previous: Option<(Arc<UsageReport>, Instant)> = None;
        let mut saved = Instant::now();
        loop {
            // Waking in the middle of a slot keeps the timer's jitter from skipping one.
            let now = self.world.clock.now();
            let slot = slot_of(now + Duration::from_secs(u64::from(SLOT_SECONDS / 2 + 1)));
            let middle = start_of(slot) + Duration::from_secs(u64::from(SLOT_SECONDS / 2));
            sleep(middle.since(now).clamp(Duration::from_secs(1), Duration::from_secs(u64::from(SLOT_SECONDS + 1))))
                .await;
            // A failed sample leaves a gap. The node's status reports a runtime that is down.
            let Ok(Ok(report)) = timeout(REPORT_TIMEOUT, self.sampler.report()).await else { continue };
            let elapsed = previous.as_ref().map_or(Duration::ZERO, |(_, at)| at.elapsed());
            let read_at = Instant::now();
            let interval = ReportInterval::new(previous.as_ref().map(|(report, _)| &**report), &report, elapsed);
            let slot = slot_of(self.world.clock.now());
            pool::offload(async {
                let readings = interval.readings(&|pod| self.workload_of(pod));
                self.history.table.write().record(slot, readings, max_bytes);
            })
            .await;
            previous = Some((report, read_at));
            if saved.elapsed() >= SAVE_INTERVAL {
                self.history.save().await;
                saved = Instant::now();
            }
        }
    }

    fn workload_of(&self, pod: &PodSample) -> Option<String> {
        let object = self.objects.get(&ObjectKey::new(id::PODS, &pod.namespace, &pod.name))?.object();
        (object.is_readable() && shoal_plan::pod::static_pod::runtime_uid(&object) == pod.uid)
            .then(|| workload_name(&object))
    }
}

impl NodeHistory {
    /// Answers a [`HistoryQuery`]. Both are JSON.
    pub async fn page(&self, query: &str) -> Result<String, Status> {
        let off = || Status::new(Reason::ServiceUnavailable, "this node is not recording a history");
        let now = slot_of(self.storage.get().ok_or_else(off)?.world.clock.now());
        let query: HistoryQuery = serde_json::from_str(query)
            .map_err(|error| Status::bad_request(format!("invalid history query: {error}")))?;
        let answer = pool::offload(async {
            let excerpts = query.run(&self.table.read(), now);
            serde_json::to_string(&excerpts)
        });
        answer.await.map_err(|error| Status::internal(error.to_string()))
    }

    /// Saves the history before the node process stops.
    pub async fn close(self: &Arc<Self>) {
        if self.storage.get().is_some() && timeout(FINAL_SAVE_TIMEOUT, self.save()).await.is_err() {
            tracing::warn!("failed to save the usage history: the disk is too slow");
        }
    }

    async fn save(self: &Arc<Self>) {
        let Some(storage) = self.storage.get().cloned() else { return };
        let history = Arc::clone(self);
        on_disk_thread(&storage.world.clone(), move || {
            let _saving = history.saving.lock();
            if let Err(error) = history.write(&storage) {
                tracing::warn!(%error, "failed to save the usage history; it remains in memory");
                let _ = storage.world.disk.remove(&storage.directory.join(NEXT_FILE));
            }
        })
        .await;
    }

    fn write(&self, storage: &HistoryStorage) -> io::Result<()> {
        let HistoryStorage { world: World { disk, .. }, directory, .. } = storage;
        let bytes = self.table.read().bytes() as u64;
        if bytes == 0 {
            return Ok(());
        }
        if disk.free(directory).is_some_and(|free| free < MIN_FREE_BYTES + bytes) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut file = disk.open(&directory.join(NEXT_FILE), true)?;
        file.set_len(0)?;
        let mut buffer = format::HEADER.to_vec();
        let mut offset = 0;
        let mut after: Bound<SeriesKey> = Bound::Unbounded;
        while !buffer.is_empty() {
            file.write_at(offset, &buffer)?;
            offset += buffer.len() as u64;
            buffer.clear();
            let table = self.table.read();
            for (key, series) in table.series.range((after.clone(), Bound::Unbounded)).take(SERIES_PER_WRITE) {
                format::encode(key, series, &mut buffer);
                after = Bound::Excluded(key.clone());
            }
        }
        file.sync()?;
        disk.rename(&directory.join(NEXT_FILE), &directory.join(FILE))?;
        disk.sync_dir(directory)
    }

    fn load(&self, storage: HistoryStorage) {
        let mut table = HistoryTable::default();
        let path = storage.directory.join(FILE);
        let mut read = || {
            let file = storage.world.disk.open(&path, false)?;
            let mut bytes = vec![0; file.len()?.min(MAX_HISTORY_BYTES) as usize];
            let length = file.read_at(0, &mut bytes)?;
            bytes.truncate(length);
            format::decode(&bytes, &mut table).map_err(io::Error::other)
        };
        if let Some(error) = read().err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
            tracing::warn!(%error, path = %path.display(), "failed to read the usage history; some or all of it is lost");
        }
        table.reduce(slot_of(storage.world.clock.now()), storage.max_bytes);
        *self.table.write() = table;
        let _ = self.storage.set(storage);
    }
}

/// A simulated disk does not block, and the simulator has only one thread.
async fn on_disk_thread(world: &World, work: impl FnOnce() + Send + 'static) {
    if !world.disk.is_system() {
        work();
    } else if let Err(error) = spawn_blocking(work).await {
        tracing::error!(%error, "failed to access the file of the usage history");
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use shoal_plan::history::SeriesKind;
    use shoal_world::clock::SystemClock;
    use shoal_world::disk::real::RealDisk;
    use shoal_world::entropy::SystemEntropy;

    fn open(directory: &Path) -> Arc<NodeHistory> {
        let world = World {
            clock: Arc::new(SystemClock),
            entropy: Arc::new(SystemEntropy::new()),
            disk: Arc::new(RealDisk),
            tasks: Default::default(),
        };
        let history = Arc::<NodeHistory>::default();
        history.load(HistoryStorage { world, directory: directory.to_owned(), max_bytes: 1 << 20 });
        history
    }

    #[tokio::test]
    async fn history_file_survives_a_restart_and_a_failed_save_and_loses_only_its_damaged_part() {
        let directory = tempfile::tempdir().unwrap();
        let history = open(directory.path());
        let key = |index: usize| SeriesKey::new(SeriesKind::Pod, "default", &format!("pod-{index}"), "main");
        let readings: BTreeMap<_, _> = (0..100).map(|index| (key(index), [Some(7); _])).collect();
        history.table.write().record(1000, readings.clone(), usize::MAX);
        let saved = history.table.read().series.clone();
        history.close().await;
        assert_eq!(open(directory.path()).table.read().series, saved);

        std::fs::create_dir(directory.path().join(NEXT_FILE)).unwrap();
        history.table.write().record(1001, readings, usize::MAX);
        history.close().await;
        assert_eq!(open(directory.path()).table.read().series, saved);

        let bytes = std::fs::read(directory.path().join(FILE)).unwrap();
        std::fs::write(directory.path().join(FILE), bytes.split_last().unwrap().1).unwrap();
        assert_eq!(open(directory.path()).table.read().series.len(), 99);
    }
}
