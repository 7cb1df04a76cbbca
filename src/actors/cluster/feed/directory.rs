//! A worker's directories of nodes and of pods: what it keeps in place of their objects, on the disk and in the read model.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Serialize;

use shoal_fault::fault;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Revision};
use shoal_plan::Directories;
use shoal_plan::cluster::directory::{DirectoryChanges, NodeDirectory};
use shoal_plan::net::policies::peers::{PeerPod, PodDirectory};
use shoal_store::checked_file;
use shoal_view::ObjectCache;
use shoal_world::disk::Disk;
use shoal_world::task::spawn_blocking;

/// In the data directory.
const NODES_FILE: &str = "nodes";
const PODS_FILE: &str = "peer-pods";

/// The directories of one worker.
pub struct WorkerDirectory {
    disk: Arc<dyn Disk>,
    data: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    sent: Directories,
    cache: Option<Arc<ObjectCache>>,
    /// Whether a file lacks something: that of nodes, that of pods.
    unwritten: [bool; 2],
}

/// What an update has said of pods so far.
#[derive(Default)]
pub(super) struct PodChanges {
    peers: PodDirectory,
    /// Those that are gone, or are objects of the copy.
    others: Vec<ObjectKey>,
}

impl PodChanges {
    /// Takes in any object of an update, with its JSON where that is not the worker's own. Gives whether the directory has it.
    pub fn take(&mut self, key: &ObjectKey, shared: Option<&[u8]>) -> bool {
        if !key.is(id::PODS) {
            return false;
        }
        let Some(pod) = shared.and_then(PeerPod::from_json) else {
            self.others.push(key.clone());
            return false;
        };
        self.peers.insert(&key.namespace, &key.name, pod);
        true
    }

    /// The directory after them; `None` where it stays as it is.
    #[fault("pods-stay-in-directory", after.take_out(key) => false)]
    fn applied_to(self, before: &PodDirectory, whole: bool) -> Option<PodDirectory> {
        let mut after = if whole { PodDirectory::default() } else { before.clone() };
        let gone = self.others.iter().filter(|key| after.take_out(key)).count();
        let is_changed = gone > 0 || !self.peers.is_empty() || after.is_empty() != before.is_empty();
        after.merge(self.peers);
        is_changed.then_some(after)
    }
}

impl WorkerDirectory {
    /// Those that were kept in `data`. What cannot be read comes again from the first replica.
    pub fn open(disk: Arc<dyn Disk>, data: &Path) -> Self {
        let nodes = checked_file::read(&*disk, &data.join(NODES_FILE)).ok().flatten();
        let nodes = nodes.map(|entries: DirectoryChanges| {
            let mut nodes = Arc::<NodeDirectory>::default();
            nodes.apply(entries, true);
            nodes
        });
        let pods = checked_file::read(&*disk, &data.join(PODS_FILE)).ok().flatten().unwrap_or_default();
        let state = State { sent: Directories { nodes, pods }, ..State::default() };
        Self { disk, data: data.to_owned(), state: Mutex::new(state) }
    }

    /// What it has now.
    pub fn sent(&self) -> Directories {
        self.state.lock().sent.clone()
    }

    /// Whether it stands in for Node objects.
    pub(super) fn is_used(&self) -> bool {
        self.state.lock().sent.nodes.is_some()
    }

    /// Has `cache` show them, from now on.
    pub fn show_in(&self, cache: Arc<ObjectCache>) {
        let mut state = self.state.lock();
        cache.set_sent(Revision(0), state.sent.clone());
        state.cache = Some(cache);
    }

    /// Takes in the update that brings the copy to revision `at`, before the copy does. `nodes` is `None` of a replica that sends
    /// their objects. Gives whether it changes anything.
    pub(super) fn update(&self, at: Revision, nodes: Option<DirectoryChanges>, pods: PodChanges, whole: bool) -> bool {
        let State { sent, cache, unwritten } = &mut *self.state.lock();
        let before = sent.nodes.clone();
        match nodes {
            Some(changes) => sent.nodes.get_or_insert_default().apply(changes, whole),
            None => sent.nodes = None,
        }
        let nodes_changed = before.as_ref().map(Arc::as_ptr) != sent.nodes.as_ref().map(Arc::as_ptr);
        let pods_changed = pods.applied_to(&sent.pods, whole).map(|after| sent.pods = Arc::new(after)).is_some();
        *unwritten = [unwritten[0] || nodes_changed, unwritten[1] || pods_changed];
        let is_changed = nodes_changed || pods_changed;
        cache.iter().filter(|_| is_changed).for_each(|cache| cache.set_sent(at, sent.clone()));
        is_changed
    }

    /// Writes what has changed.
    pub(super) async fn persist(&self) -> io::Result<()> {
        let (sent, [nodes, pods]) = {
            let mut state = self.state.lock();
            (state.sent.clone(), std::mem::take(&mut state.unwritten))
        };
        if !nodes && !pods {
            return Ok(());
        }
        let (disk, data) = (Arc::clone(&self.disk), self.data.clone());
        let work = move || {
            if nodes {
                write(&*disk, &data.join(NODES_FILE), sent.nodes.as_deref().map(entries))?;
            }
            if pods {
                write(&*disk, &data.join(PODS_FILE), Some(sent.pods).filter(|pods| !pods.is_empty()))?;
            }
            Ok(())
        };
        // The simulator has one thread.
        let written = if self.disk.is_system() { spawn_blocking(work).await? } else { work() };
        written.inspect_err(|_| self.state.lock().unwritten = [true; 2])
    }
}

fn entries(nodes: &NodeDirectory) -> DirectoryChanges {
    nodes.all().map(|(name, entry)| (name.clone(), Some(entry.clone()))).collect_tree()
}

/// Removes the file where there is no `content`.
fn write(disk: &dyn Disk, path: &Path, content: Option<impl Serialize>) -> io::Result<()> {
    if let Some(content) = content {
        return checked_file::write(disk, path, &content);
    }
    disk.remove(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_plan::cluster::directory::NodeEntry;
    use shoal_world::disk::real::RealDisk;

    const POD: &[u8] = br#"{"metadata":{"labels":{"app":"web"}},"status":{"podIP":"10.244.1.2"}}"#;

    fn pods(changes: &[(&str, Option<&[u8]>)]) -> PodChanges {
        let mut pods = PodChanges::default();
        for (name, json) in changes {
            assert_eq!(pods.take(&ObjectKey::new(id::PODS, "n", name), *json), *json == Some(POD));
        }
        pods
    }

    fn names(directory: &PodDirectory) -> String {
        directory.all().map(|(_, name, _)| &**name).collect()
    }

    #[tokio::test]
    async fn the_directories_outlive_a_restart_until_a_replica_sends_objects_again() {
        let data = tempfile::tempdir().unwrap();
        let open = || WorkerDirectory::open(Arc::new(RealDisk), data.path());
        let pod_cidrs = ["10.244.1.0/24".parse().ok(), None];
        let entry = NodeEntry {
            addresses: ["10.0.0.1:6443".parse().unwrap()].into(),
            pod_cidrs,
            tunnel: Some(Arc::default()),
            ..NodeEntry::default()
        };
        let nodes = Some(DirectoryChanges::from([("b".into(), Some(Arc::new(entry.clone())))]));
        let directory = open();
        assert!(directory.update(Revision(1), nodes.clone(), pods(&[("p", Some(POD)), ("q", Some(b""))]), true));
        assert!(!directory.update(Revision(2), nodes, pods(&[("q", None)]), false));
        directory.persist().await.unwrap();

        let (directory, cache) = (open(), Arc::new(ObjectCache::default()));
        directory.show_in(cache.clone());
        assert_eq!(cache.snapshot().nodes().get("b"), Some(&Arc::new(entry)));
        assert_eq!(cache.snapshot().sent_pods().within("n").collect::<Vec<_>>(), [&PeerPod::from_json(POD).unwrap()]);
        assert!(directory.update(Revision(3), None, pods(&[]), true));
        directory.persist().await.unwrap();
        assert!(!open().is_used() && open().sent().pods.is_empty());
    }

    #[test]
    fn readers_see_the_pods_of_the_revision_that_they_see_the_objects_of() {
        let data = tempfile::tempdir().unwrap();
        let (directory, cache) =
            (WorkerDirectory::open(Arc::new(RealDisk), data.path()), Arc::new(ObjectCache::default()));
        directory.show_in(cache.clone());
        directory.update(Revision(5), None, pods(&[("p", Some(POD)), ("q", Some(POD))]), false);
        directory.update(Revision(7), None, pods(&[("p", None), ("r", Some(POD))]), false);
        let seen = [4, 6, 7].map(|revision| {
            cache.apply(&[], Revision(revision));
            names(cache.snapshot().sent_pods())
        });
        assert_eq!(seen, ["", "pq", "qr"]);
    }
}
