//! A worker's directory of nodes: what a replica sends in place of their objects, on the disk and in the read model.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::service::Service as Task;
use crate::supervisor::Child;
use shoal_plan::cluster::directory::{DirectoryChanges, NodeDirectory};
use shoal_store::checked_file;
use shoal_view::ObjectCache;
use shoal_world::disk::Disk;

/// In the data directory.
const FILE: &str = "nodes";

/// `None` while the worker's copy has the Node objects of all.
type Sent = Option<Arc<NodeDirectory>>;

/// The directory of one worker.
pub struct WorkerDirectory {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    nodes: watch::Sender<Sent>,
    /// Whether the file lacks something.
    unwritten: Mutex<bool>,
}

impl WorkerDirectory {
    /// The one that was kept in `data`. What cannot be read comes again from the first replica.
    pub fn open(disk: Arc<dyn Disk>, data: &Path) -> Self {
        let path = data.join(FILE);
        let read = checked_file::read(&*disk, &path).ok().flatten();
        let nodes = read.map(|entries: DirectoryChanges| {
            let mut nodes = Arc::<NodeDirectory>::default();
            nodes.apply(entries, true);
            nodes
        });
        Self { disk, path, nodes: watch::Sender::new(nodes), unwritten: Mutex::new(false) }
    }

    /// What it has now; `None` while the worker is sent Node objects.
    pub fn nodes(&self) -> Option<Arc<NodeDirectory>> {
        self.nodes.borrow().clone()
    }

    /// Whether it stands in for Node objects.
    pub(super) fn is_used(&self) -> bool {
        self.nodes.borrow().is_some()
    }

    /// Takes in an update, `None` of a replica that sends objects; gives whether it changes anything.
    pub(super) fn update(&self, changes: Option<DirectoryChanges>, whole: bool) -> bool {
        let changed = self.nodes.send_if_modified(|nodes| {
            let before = nodes.clone();
            match changes {
                Some(changes) => nodes.get_or_insert_default().apply(changes, whole),
                None => *nodes = None,
            }
            before.as_ref().map(Arc::as_ptr) != nodes.as_ref().map(Arc::as_ptr)
        });
        *self.unwritten.lock() |= changed;
        changed
    }

    /// Writes it where it has changed.
    pub(super) async fn persist(&self) -> io::Result<()> {
        if !std::mem::take(&mut *self.unwritten.lock()) {
            return Ok(());
        }
        let (disk, path, nodes) = (Arc::clone(&self.disk), self.path.clone(), self.nodes());
        let work = move || write(&*disk, &path, nodes.as_deref());
        // The simulator has one thread.
        let written = if self.disk.is_system() { tokio::task::spawn_blocking(work).await? } else { work() };
        *self.unwritten.lock() |= written.is_err();
        written
    }

    /// The child `directory` of a supervisor; `cache` has the directory when this returns.
    pub fn child(&self, cache: Arc<ObjectCache>) -> Child {
        let mut nodes = self.nodes.subscribe();
        cache.set_sent_nodes(nodes.borrow_and_update().clone());
        Task::child("directory", move || {
            let (mut nodes, cache) = (nodes.clone(), cache.clone());
            async move {
                loop {
                    nodes.changed().await?;
                    let sent = nodes.borrow_and_update().clone();
                    cache.set_sent_nodes(sent);
                }
            }
        })
    }
}

fn write(disk: &dyn Disk, path: &Path, nodes: Option<&NodeDirectory>) -> io::Result<()> {
    let Some(nodes) = nodes else {
        return disk
            .remove(path)
            .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) });
    };
    let entries: DirectoryChanges = nodes.all().map(|(name, entry)| (name.clone(), Some(entry.clone()))).collect();
    checked_file::write(disk, path, &entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_plan::cluster::directory::NodeEntry;
    use shoal_world::disk::real::RealDisk;

    #[tokio::test]
    async fn the_directory_outlives_a_restart_until_a_replica_sends_objects_again() {
        let data = tempfile::tempdir().unwrap();
        let pod_cidrs = ["10.244.1.0/24".parse().ok(), None];
        let entry =
            NodeEntry { addresses: ["10.0.0.1:6443".parse().unwrap()].into(), pod_cidrs, ..NodeEntry::default() };
        let changes = DirectoryChanges::from([("b".into(), Some(Arc::new(entry.clone())))]);
        let directory = WorkerDirectory::open(Arc::new(RealDisk), data.path());
        assert!(directory.update(Some(changes.clone()), true) && !directory.update(Some(changes), true));
        directory.persist().await.unwrap();

        let (directory, cache) =
            (WorkerDirectory::open(Arc::new(RealDisk), data.path()), Arc::new(ObjectCache::default()));
        directory.child(cache.clone());
        assert_eq!(cache.snapshot().nodes().get("b"), Some(&Arc::new(entry)));
        assert!(directory.update(None, true));
        directory.persist().await.unwrap();
        assert!(!WorkerDirectory::open(Arc::new(RealDisk), data.path()).is_used());
    }
}
