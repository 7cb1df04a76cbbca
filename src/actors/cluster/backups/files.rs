//! The files of scheduled backups: their names, and how they are listed and written.

use std::io;
use std::path::{Path, PathBuf};

use futures::StreamExt as _;

use shoal_model::Timestamp;
use shoal_plan::cluster::backups::BackupRecord;
use shoal_runtime::volume::space;
use shoal_store::Store;
use shoal_store::backup::encryption::{BackupFile, BackupKeys, is_encrypted};
use shoal_store::backup::{Head, chunks};
use shoal_world::task::spawn_blocking;

/// A file name is this prefix, a time, and [`END`].
const NAME: &str = "shoal-";
pub(super) const END: &str = ".backup";
/// The suffix of an incomplete file. If its writer died, it is removed after the next backup.
pub(super) const DRAFT_END: &str = ".backup.part";

pub(super) fn name(at: Timestamp) -> String {
    format!("{NAME}{}{END}", at.rfc3339().replace(':', "-"))
}

/// When a file of that name and `end` was made.
fn made_at(name: &str, end: &str) -> Option<Timestamp> {
    let text = name.strip_prefix(NAME)?.strip_suffix(end)?;
    let (date, time) = text.split_once('T')?;
    Timestamp::parse(&format!("{date}T{}", time.replace('-', ":")))
}

/// The backups of a directory, oldest first, or their drafts. Other files are ignored.
pub(super) async fn list(directory: &Path, end: &str) -> io::Result<Vec<(Timestamp, PathBuf)>> {
    let mut found = Vec::new();
    let mut entries = tokio::fs::read_dir(directory).await?;
    while let Some(entry) = entries.next_entry().await? {
        if let Some(at) = entry.file_name().to_str().and_then(|name| made_at(name, end)) {
            found.push((at, entry.path()));
        }
    }
    found.sort();
    Ok(found)
}

/// Describes the backup file at `path`, which `node` has.
pub(super) async fn describe(node: &str, time: Timestamp, path: PathBuf) -> io::Result<BackupRecord> {
    let (node, time) = (node.to_owned(), time.rfc3339());
    spawn_blocking(move || {
        let metadata = std::fs::metadata(&path)?;
        if !metadata.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let encrypted = is_encrypted(&path)?;
        Ok(BackupRecord { time, node, path: path.display().to_string(), size_bytes: metadata.len(), encrypted })
    })
    .await?
}

/// Writes one (mode 0600), as a whole or not at all; plain where there are no recipients. It fails before less than
/// `min_free_percent` of the disk is free.
pub(super) async fn write(
    store: &Store,
    head: &Head,
    path: &Path,
    recipients: &[String],
    min_free_percent: u64,
) -> io::Result<()> {
    let draft = path.with_extension("backup.part");
    let written = async {
        let mut options = tokio::fs::OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(0o600).open(&draft).await?.into_std().await;
        let mut file = match recipients {
            [] => BackupFile::Plain(file),
            _ => BackupKeys::for_recipients(recipients)?.writer(file)?,
        };
        let mut chunks = std::pin::pin!(chunks(store.clone(), head));
        while let Some(chunk) = chunks.next().await {
            let (chunk, draft) = (chunk?, draft.clone());
            let write = move || {
                check_space(&draft, chunk.len(), min_free_percent).and_then(|()| file.write(&chunk)).map(|()| file)
            };
            file = spawn_blocking(write).await??;
        }
        spawn_blocking(move || file.finish()).await??;
        tokio::fs::rename(&draft, path).await?;
        tokio::fs::File::open(path.parent().unwrap_or(Path::new("."))).await?.sync_all().await
    };
    let written = written.await;
    if written.is_err() {
        let _ = tokio::fs::remove_file(&draft).await;
    }
    written
}

fn check_space(path: &Path, bytes: usize, min_free_percent: u64) -> io::Result<()> {
    let mut disk = space::measure(path).map_err(io::Error::other)?;
    disk.free_bytes = disk.free_bytes.saturating_sub(bytes as u64);
    let message = "the disk would have less free space than agent.least_free_disk";
    disk.lacks(min_free_percent).map_or(Ok(()), |_| Err(io::Error::new(io::ErrorKind::StorageFull, message)))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use shoal_model::Revision;
    use shoal_store::backup::verify;
    use shoal_store::{Expect, Op, OpAction};
    use shoal_store::{StoreOptions, Txn};
    use shoal_world::World;

    #[test]
    fn a_file_says_when_it_was_made() {
        let at = Timestamp::parse("2026-11-20T08:00:07Z").unwrap();
        assert_eq!(name(at), "shoal-2026-11-20T08-00-07Z.backup");
        assert_eq!(made_at(&name(at), END), Some(at));
        assert_eq!(made_at("shoal-2026-11-20T08-00-07Z.backup.part", DRAFT_END), Some(at));
        for other in ["shoal-x.backup", "shoal-2026-11-20T08-00-07Z.backup.part", "notes.txt", ""] {
            assert_eq!(made_at(other, END), None, "{other}");
        }
    }

    #[tokio::test]
    async fn a_backup_of_a_store_that_is_written_is_whole_and_of_one_revision() {
        let dir = tempfile::tempdir().unwrap();
        let world = World {
            clock: Arc::new(shoal_world::clock::SystemClock),
            entropy: Arc::new(shoal_world::entropy::SeededEntropy::new(1)),
            disk: Arc::new(shoal_world::disk::real::RealDisk),
            tasks: Default::default(),
        };
        let store = Store::open(StoreOptions::new(dir.path().join("s"), "n1"), world).await.unwrap();
        let put = |name: String| {
            let key = shoal_model::ObjectKey::new(shoal_kube::resource::id::CONFIG_MAPS, "a", &name);
            let value = format!(r#"{{"name":"{name}","resourceVersion":""}}"#);
            let splice = u32::try_from(value.len() - 2).unwrap();
            Txn::one(Op { key, expect: Expect::Any, action: OpAction::Put { value: value.into(), splice } }, 1)
        };
        for n in 0..50 {
            store.commit(put(format!("{n:02}"))).await.unwrap();
        }
        let head = Head { cluster: "c".into(), revision: store.revision().0, time: "t".into(), release: "r".into() };
        store.commit(put("later".into())).await.unwrap();
        let path = dir.path().join("b");
        assert_eq!(write(&store, &head, &path, &[], 100).await.unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(list(dir.path(), DRAFT_END).await.unwrap().is_empty() && !path.exists());
        write(&store, &head, &path, &[], 0).await.unwrap();
        assert_eq!(verify(std::fs::File::open(&path).unwrap()).unwrap(), (head.clone(), 50));
        store.compact(Revision(store.revision().0)).await.unwrap();
        assert!(write(&store, &head, &path, &[], 0).await.is_err(), "that revision is not retained any more");
        assert_eq!(verify(std::fs::File::open(&path).unwrap()).unwrap().1, 50, "the last one is still there");
    }
}
