//! A node's part as the holder of automatic copies: it stores their files within a share of its disk.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use shoal_archive::{DirectoryStore, FileStore as _, JobStream, NodeHoldings, PackAdmission, serve_store};
use shoal_runtime::volume::LocalVolumes;
use shoal_world::task::spawn_blocking;

/// The share of the disk that the copies may fill.
const SHARE_PERCENT: u64 = 20;
/// Pruning rewrites manifests before it can free any space.
const MAX_MANIFEST_BYTES: u64 = 1 << 20;

/// The repositories on this node.
pub(super) struct CopyHolder {
    local: Arc<LocalVolumes>,
    /// The repository that was last measured, and its size. Only a session makes it grow.
    measured: Mutex<Option<(NodeHoldings, u64)>>,
}

impl CopyHolder {
    pub(super) fn new(local: Arc<LocalVolumes>) -> Arc<Self> {
        Arc::new(Self { local, measured: Mutex::default() })
    }

    /// The files of the repository `name`.
    pub(super) fn store(&self, name: &str) -> io::Result<DirectoryStore> {
        Ok(DirectoryStore(self.local.held().root().join(checked(name)?)))
    }

    /// Describes the repository, and lets the copies of the volumes `expendable` yield to pods. It blocks.
    pub(super) fn holdings(&self, name: &str, expendable: &[String]) -> io::Result<NodeHoldings> {
        let store = self.store(name)?;
        let directory = |volume: &str| -> io::Result<PathBuf> { Ok(store.0.join("volumes").join(checked(volume)?)) };
        self.local.held().allow_release(expendable.iter().map(|volume| directory(volume)).collect::<Result<_, _>>()?);
        let mut held: BTreeSet<String> = store.directories("volumes")?.into_iter().collect();
        held.retain(|volume| directory(volume).is_ok_and(|path| path.join("config").exists()));
        let found = NodeHoldings {
            path: std::path::absolute(&store.0)?.display().to_string(),
            backups: store.list("cluster/snapshots")?.into_iter().map(|(path, _)| path).collect(),
            held,
            ..NodeHoldings::default()
        };
        let known = self.measured.lock().as_ref().filter(|(last, _)| *last == found).map(|(_, bytes)| *bytes);
        let used_bytes = known.map_or_else(|| used_bytes(&store), Ok)?;
        *self.measured.lock() = Some((found.clone(), used_bytes));
        let spare_bytes = self.local.spare_bytes()?;
        let room_bytes = self.share_bytes()?.saturating_sub(used_bytes).min(spare_bytes);
        Ok(NodeHoldings { live: self.local.names()?.into_iter().collect(), spare_bytes, room_bytes, ..found })
    }

    /// Serves the repository's files until the stream ends.
    pub(super) async fn serve(
        self: Arc<Self>,
        name: &str,
        is_pruning: bool,
        stream: Box<dyn JobStream>,
    ) -> io::Result<()> {
        let store = Arc::new(self.store(name)?);
        let (this, files) = (self.clone(), store.clone());
        let open = move || -> io::Result<_> {
            // A lock needs its owner's session, so those of a leader that was killed need not expire first.
            let unlock = || files.list("locks")?.iter().try_for_each(|(path, _)| files.remove(path));
            Ok((this.local.held().open(unlock)?, used_bytes(&files)?))
        };
        let (_session, used_bytes) = spawn_blocking(open).await??;
        let (this, used_bytes) = (self.clone(), AtomicU64::new(used_bytes));
        let admit: PackAdmission = Arc::new(move |bytes| {
            let total_bytes = used_bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes);
            let cause = if is_pruning && bytes <= MAX_MANIFEST_BYTES {
                return Ok(());
            } else if bytes >= this.local.spare_bytes()? {
                "its disk has no free space beyond the reserve for agent.least_free_disk".to_owned()
            } else if !is_pruning && total_bytes > this.share_bytes()? {
                format!("copies may fill {SHARE_PERCENT} % of its disk, which is {} MiB", this.share_bytes()? >> 20)
            } else {
                return Ok(());
            };
            Err(io::Error::new(io::ErrorKind::StorageFull, cause))
        });
        serve_store(stream, store, admit).await;
        *self.measured.lock() = None;
        Ok(())
    }

    fn share_bytes(&self) -> io::Result<u64> {
        Ok(self.local.disk_bytes()? / 100 * SHARE_PERCENT)
    }
}

fn used_bytes(store: &DirectoryStore) -> io::Result<u64> {
    Ok([store.list("cluster")?, store.list("volumes")?].iter().flatten().map(|(_, bytes)| bytes).sum())
}

fn checked(name: &str) -> io::Result<&str> {
    let is_plain = !name.is_empty() && !name.starts_with('.') && !name.contains('/');
    is_plain.then_some(name).ok_or_else(|| io::Error::other(format!("{name:?} is not a valid name")))
}
