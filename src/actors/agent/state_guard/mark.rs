//! The file that holds the revision a node last acted on.
//!
//! It is overwritten in place and never synced, so neither a full nor a slow disk delays a pod.
//! That is enough: containers outlive only the process, and the page cache does too.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use shoal_model::{Revision, Timestamp};
use shoal_world::disk::Disk;
use shoal_world::task::spawn_blocking;

/// The size of the file: the store's identity, the revision and a check word, then the confirmed boot and the end of
/// the restore hold. Release 0.2.0 reads and writes only the first three words; a missing word counts as zero.
const FILE_BYTES: usize = 40;

/// A revision of one store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Mark {
    pub store: u64,
    pub revision: Revision,
    /// A digest of the last boot ID under which the cluster confirmed the store.
    pub confirmed_boot: u64,
    /// The end of the restore hold.
    pub held_until: Option<Timestamp>,
}

#[derive(Clone)]
pub(super) struct MarkFile {
    pub disk: Arc<dyn Disk>,
    pub path: PathBuf,
}

impl MarkFile {
    /// Returns `None` if the file is missing or damaged; the guard then trusts no stored state.
    pub(super) fn read(&self) -> Option<Mark> {
        let mut bytes = [0; FILE_BYTES];
        self.disk.open(&self.path, false).and_then(|file| file.read_at(0, &mut bytes)).ok()?;
        let (&[store, revision, _, boot, held_until], _) = bytes.as_chunks::<8>() else { return None };
        let mark = Mark {
            store: u64::from_le_bytes(store),
            revision: Revision(u64::from_le_bytes(revision)),
            confirmed_boot: u64::from_le_bytes(boot),
            held_until: Some(Timestamp(i64::from_le_bytes(held_until))).filter(|time| time.0 != 0),
        };
        (mark.encode() == bytes).then_some(mark)
    }

    /// A failure is logged, and the outdated file is removed.
    pub(super) async fn write(&self, mark: Mark) {
        let file = self.clone();
        let overwrite = move || {
            let written = file.disk.open(&file.path, true).and_then(|mut out| out.write_at(0, &mark.encode()));
            written.inspect_err(|_| drop(file.disk.remove(&file.path)))
        };
        let written = if self.disk.is_system() {
            spawn_blocking(overwrite).await.unwrap_or_else(|error| Err(io::Error::other(error)))
        } else {
            overwrite()
        };
        if let Err(error) = written {
            tracing::warn!(path = %self.path.display(), %error, "failed to record the revision that this node acts on");
        }
    }
}

impl Mark {
    fn encode(self) -> Vec<u8> {
        let check = !(self.store.rotate_left(17) ^ self.revision.0);
        let held_until = self.held_until.unwrap_or_default().0.cast_unsigned();
        let words = [self.store, self.revision.0, check, self.confirmed_boot, held_until];
        words.into_iter().flat_map(u64::to_le_bytes).collect()
    }
}
