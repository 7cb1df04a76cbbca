//! Retains the logs of deleted pods outside the directories that log shippers read. Every method blocks.
//!
//! - `UID.live` is the record of a running pod. It is written early, because the namespace may be gone or recreated by
//!   the time the node learns of the deletion.
//! - `UID/` is the pod's log directory, which is renamed into the archive.
//! - `UID.json` is written last. A directory without a valid one is removed at the next start.

pub mod source;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::container::name_of_pod;
use crate::directory::{Access, Directory};
use shoal_model::{SharedSort as _, Timestamp};
use shoal_node::deleted_logs::{DeletedPod, DeletedPodSummary, LogRetention};

/// The archive's entry in the data directory.
pub const DIRECTORY: &str = "deleted-logs";
const MAX_RECORD_BYTES: u64 = 64 << 10;
/// A pod loses its oldest rotated files while it uses more than this fraction of the archive.
const POD_SHARE_DIVISOR: u64 = 4;
/// How long the record of a running pod may exist without a log directory, as during an image pull.
const STARTS_WITHIN: Duration = Duration::from_hours(1);
const PRIVATE: Access = Access { mode: 0o600, group: None };

/// One entry for each retained pod.
type Index = Vec<DeletedPodSummary>;

/// The retained logs of one node.
#[derive(Debug)]
pub struct LogArchive {
    root: PathBuf,
    live_root: PathBuf,
    retention: LogRetention,
    /// `None` until the directory has been read.
    index: Mutex<Option<Index>>,
}

impl LogArchive {
    /// An archive beside `live_root`, the directory of the logs of running pods.
    pub fn new(live_root: &Path, retention: LogRetention) -> Self {
        let root = live_root.with_file_name(DIRECTORY);
        Self { root, live_root: live_root.to_owned(), retention, index: Mutex::default() }
    }

    /// Records a running pod, unless it has a record. Only the logs of such a pod are retained.
    pub fn register(&self, pod: &DeletedPod) -> io::Result<()> {
        if !self.retention.is_enabled() {
            return Ok(());
        }
        match self.open()?.create(format!("{}.live", checked(&pod.uid)?), &serde_json::to_vec(pod)?, PRIVATE) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            result => result,
        }
    }

    /// Moves the logs of a registered pod into the archive, and enforces the limits.
    pub fn retain(&self, uid: &str, now: Timestamp) -> io::Result<()> {
        let mut index = self.index(now)?;
        let archive = self.open()?;
        let live_record = format!("{}.live", checked(uid)?);
        let pod = read_record(&archive, &live_record).filter(|pod| pod.uid == uid);
        archive.unlink(&live_record)?;
        let Some(pod) = pod else { return Ok(()) };
        let live_root = Directory::open(&self.live_root)?;
        if live_root.enter(live_name(&pod)).is_err() {
            return Ok(());
        }
        // A restore can bring back a deleted pod with its UID.
        index.retain(|known| known.uid != uid);
        remove(&archive, uid)?;
        live_root.rename(live_name(&pod), &archive, uid)?;
        match self.seal(&archive, DeletedPod { deleted_at: now, ..pod }) {
            Ok(pod) => index.push(pod.summary()),
            Err(error) => return remove(&archive, uid).and(Err(error)),
        }
        let surplus = self.retention.surplus(index.iter(), now);
        self.drop_pods(&mut index, &surplus)
    }

    /// The retained pods that `is_wanted` accepts, newest first.
    pub fn list(&self, now: Timestamp, is_wanted: &dyn Fn(&DeletedPodSummary) -> bool) -> io::Result<Vec<DeletedPod>> {
        let index = self.index(now)?;
        let wanted = index.iter().filter(|pod| !self.retention.excludes(pod, now) && is_wanted(pod));
        let archive = self.open()?;
        let mut pods: Vec<DeletedPod> = Vec::new();
        for pod in wanted {
            let record = archive.read(format!("{}.json", pod.uid), MAX_RECORD_BYTES)?;
            pods.extend(record.and_then(|record| parse_record(&record)));
        }
        pods.shared_sort_by_key(|pod| std::cmp::Reverse(pod.deleted_at));
        Ok(pods)
    }

    /// The log directory of a retained pod.
    pub fn directory_of(&self, pod: &DeletedPod) -> PathBuf {
        self.root.join(&pod.uid)
    }

    /// Removes the logs that exceed the limits.
    pub fn prune(&self, now: Timestamp) -> io::Result<()> {
        let mut index = self.index(now)?;
        let surplus = self.retention.surplus(index.iter(), now);
        self.drop_pods(&mut index, &surplus)
    }

    /// Removes all retained logs, and returns the number of their pods.
    pub fn clear(&self, now: Timestamp) -> io::Result<usize> {
        let mut index = self.index(now)?;
        let all: Vec<String> = index.iter().map(|pod| pod.uid.to_string()).collect();
        self.drop_pods(&mut index, &all).map(|()| all.len())
    }

    /// Trims and measures a pod's directory, and writes its record.
    fn seal(&self, archive: &Directory, mut pod: DeletedPod) -> io::Result<DeletedPod> {
        let directory = archive.enter(&pod.uid)?;
        let mut rotated = BTreeSet::new();
        for container in names(&directory)? {
            // A log shipper may have stored files of its own here.
            let Ok(logs) = directory.enter(&container) else { continue };
            for file in names(&logs)? {
                if let Some(attempt) = file.strip_suffix(".log").and_then(|attempt| attempt.parse().ok()) {
                    pod.attempts.entry(container.clone()).or_default().push(attempt);
                } else if let Some(age) = file.split_once(".log.").and_then(|(_, age)| age.parse::<u32>().ok()) {
                    rotated.insert((age, container.clone(), file));
                }
            }
        }
        for attempts in pod.attempts.values_mut() {
            attempts.sort_unstable();
        }
        pod.bytes = directory.disk_usage()?;
        while pod.bytes > self.retention.max_bytes / POD_SHARE_DIVISOR
            && let Some((_, container, file)) = rotated.pop_last()
        {
            directory.enter(container)?.unlink(file)?;
            pod.bytes = directory.disk_usage()?;
        }
        archive.create(format!("{}.json", pod.uid), &serde_json::to_vec(&pod)?, PRIVATE)?;
        Ok(pod)
    }

    fn index(&self, now: Timestamp) -> io::Result<MappedMutexGuard<'_, Index>> {
        let mut index = self.index.lock();
        if index.is_none() {
            *index = Some(self.load(now)?);
        }
        Ok(MutexGuard::map(index, Option::get_or_insert_default))
    }

    /// Reads the records, and removes the remains of interrupted operations.
    fn load(&self, now: Timestamp) -> io::Result<Index> {
        let archive = self.open()?;
        let entries = names(&archive)?;
        let mut index = Index::new();
        for uid in entries.iter().filter_map(|entry| entry.strip_suffix(".json")) {
            let pod = read_record(&archive, &format!("{uid}.json"));
            let pod = pod.filter(|pod| pod.uid == uid && archive.enter(uid).is_ok());
            index.extend(pod.as_ref().map(DeletedPod::summary));
        }
        let uids: BTreeSet<&str> = index.iter().map(|pod| pod.uid.as_str()).collect();
        let is_running = |pod: DeletedPod| {
            now.since(pod.deleted_at) < STARTS_WITHIN || self.live_root.join(live_name(&pod)).exists()
        };
        for entry in &entries {
            let is_needed = match entry.rsplit_once('.') {
                Some((_, "live")) => read_record(&archive, entry).is_some_and(is_running),
                Some((uid, "json")) => uids.contains(uid),
                _ => uids.contains(entry.as_str()),
            };
            if !is_needed {
                archive.remove(entry)?;
            }
        }
        Ok(index)
    }

    fn drop_pods(&self, index: &mut Index, uids: &[String]) -> io::Result<()> {
        for uid in uids {
            remove(&self.open()?, uid)?;
            index.retain(|known| known.uid != *uid);
        }
        Ok(())
    }

    fn open(&self) -> io::Result<Directory> {
        Directory::open(&self.root).or_else(|_| {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.root)?;
            Directory::open(&self.root)
        })
    }
}

fn remove(archive: &Directory, uid: &str) -> io::Result<()> {
    archive.unlink(format!("{uid}.json"))?;
    archive.remove(uid)
}

fn read_record(archive: &Directory, name: &str) -> Option<DeletedPod> {
    parse_record(&archive.read(name, MAX_RECORD_BYTES).ok()??)
}

fn parse_record(json: &[u8]) -> Option<DeletedPod> {
    serde_json::from_slice(json).ok()
}

fn names(directory: &Directory) -> io::Result<Vec<String>> {
    Ok(directory.names()?.into_iter().filter_map(|name| name.into_string().ok()).collect())
}

fn live_name(pod: &DeletedPod) -> String {
    format!("{}_{}_{}", pod.namespace, pod.name, pod.uid)
}

fn checked(uid: &str) -> io::Result<&str> {
    name_of_pod(uid).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error.to_string()))
}
