//! Stages the data of a volume from another cluster, and installs it when the client requests that.
//!
//! The source still has the data, so any failure deletes the staged copy. After a crash it expires like that of a restore.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ring::digest::{SHA256, digest};
use serde_json::Value;
use tokio::time::timeout;

use shoal_archive::{DirectoryProbe, ImportJob, ImportLink, ImportOrigin, JobVolume};
use shoal_kube::json::text;
use shoal_model::json_text;
use shoal_procedure::copies::{CopyLabel, DataIdentity};
use shoal_runtime::volume::{LocalVolumes, NodeVolume, Replacement, TrashRequest};
use shoal_transfer::{ImportMessage, SpaceCheck, StagedImport, content_stamp, has_reflinks, used_bytes};
use shoal_world::clock::Clock;
use shoal_world::task::spawn_blocking;

/// Longer than the node takes to notice that the client of an earlier import is lost.
const HOLD_TIMEOUT: Duration = Duration::from_mins(3);
const ORIGIN_PREFIX: &str = "import:";

type ImportResult<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// One import on this node.
pub(super) struct IncomingVolume<'a> {
    pub local: &'a Arc<LocalVolumes>,
    pub clock: &'a dyn Clock,
    pub volume: &'a NodeVolume,
    pub job: &'a ImportJob,
    pub check_not_moving: &'a (dyn Fn() -> ImportResult<()> + Sync),
}

/// Measures a directory that an import would read. `None` if it does not exist.
pub(super) async fn probe(local: &LocalVolumes, path: &str) -> ImportResult<Option<DirectoryProbe>> {
    let (root, directory) = (local.root().to_owned(), PathBuf::from(path));
    let found = spawn_blocking(move || measure(&root, &directory)).await?;
    Ok(found.map_err(|error| format!("failed to read {path}: {error}"))?)
}

/// Whether the data at `path` was imported from this PersistentVolume and has not changed since.
///
/// An import that ends between the installation and the write of its objects leaves such data.
pub(super) async fn is_unchanged(local: &Arc<LocalVolumes>, volume: &JobVolume, path: &Path) -> ImportResult<bool> {
    let recorded = local.label(path).await?.unwrap_or_default().origin;
    Ok(recorded.starts_with(ORIGIN_PREFIX) && origin_of(volume, path).await? == recorded)
}

impl IncomingVolume<'_> {
    /// Returns the trash entry of the data that was replaced.
    pub(super) async fn run(&self, link: &mut ImportLink) -> ImportResult<Option<i64>> {
        if LocalVolumes::is_image(self.volume) {
            return Err("only a volume that is a directory can be imported".into());
        }
        let staging = NodeVolume { handle: staging_name(&self.volume.handle), ..self.volume.clone() };
        let hold = timeout(HOLD_TIMEOUT, self.local.hold_unfinished(&staging)).await;
        let _hold = hold.map_err(|_| "another import of the volume is running")?;
        let had_data = self.check_destination().await?;
        let staged = self.local.staged_path(&staging)?;
        let imported = async {
            self.local.stage(&staging).await?;
            let origin = format!("{}{}", LocalVolumes::UNFINISHED, self.volume.handle);
            self.set_label(&staged, origin).await?;
            let copy = self.open(&staged, link).await?;
            receive(copy, link).await?;
            self.install(&staged, had_data).await
        };
        let imported = imported.await;
        // Before the client hears of it, because a source on the same disk needs the space to start again.
        if imported.is_err()
            && let Err(error) = self.local.remove(&staged).await
        {
            tracing::warn!(%error, path = %staged.display(), "failed to remove temporary volume data");
        }
        imported
    }

    /// Returns whether the volume has data, which may then be replaced.
    async fn check_destination(&self) -> ImportResult<bool> {
        (self.check_not_moving)()?;
        let path = self.local.path(self.volume)?;
        if !path.try_exists()? {
            return Ok(false);
        }
        if !self.job.overwrite && !is_unchanged(self.local, &self.job.volume, &path).await? {
            return Err("the volume already has data; pass --overwrite-volumes to move it to the trash".into());
        }
        if !self.local.users(self.volume).await?.is_empty() {
            return Err("a pod uses the volume; stop it before you overwrite the data".into());
        }
        if self.job.overwrite && !self.local.fits_trash(std::slice::from_ref(self.volume)).await? {
            return Err("the trash cannot keep the volume's data; raise undo.max_volume_bytes and undo.keep".into());
        }
        Ok(true)
    }

    async fn open(&self, staged: &Path, link: &ImportLink) -> ImportResult<StagedImport> {
        let (original, found) = match &self.job.origin {
            ImportOrigin::Sender { used_bytes: bytes } => {
                (None, DirectoryProbe { used_bytes: *bytes, can_reflink: false })
            }
            ImportOrigin::Directory(path) => {
                let found = probe(self.local, path).await?;
                (Some(PathBuf::from(path)), found.ok_or_else(|| format!("{path} does not exist"))?)
            }
        };
        let (local, staged, progress) = (Arc::clone(self.local), staged.to_owned(), link.own_progress());
        let size_bytes = self.volume.size_bytes;
        let create = move || -> io::Result<StagedImport> {
            if found.used_bytes > size_bytes && LocalVolumes::has_quota(&staged)? {
                return Err(io::Error::other(format!(
                    "the volume holds {} MiB, which is more than its size, and this node enforces sizes; raise the \
                     capacity of the PersistentVolume on the source",
                    found.used_bytes.div_ceil(1 << 20)
                )));
            }
            local.check_space(if found.can_reflink { 0 } else { found.used_bytes })?;
            let check_space: SpaceCheck = Box::new(move || local.check_space(0).and_then(|()| local.spare_bytes()));
            StagedImport::create(&staged, original.as_deref(), check_space, progress)
        };
        Ok(spawn_blocking(create).await??)
    }

    async fn install(&self, staged: &Path, had_data: bool) -> ImportResult<Option<i64>> {
        let origin = origin_of(&self.job.volume, staged).await?;
        let has_data = self.check_destination().await?;
        if had_data && !has_data {
            return Err("the volume has left the node since the import began".into());
        }
        self.set_label(staged, origin).await?;
        if !has_data {
            self.local.install_synced(self.volume, staged).await?;
            return Ok(None);
        }
        // An unchanged import holds no writes of this cluster, so it need not fit into the trash.
        let accepts_loss = !self.job.overwrite;
        let request = TrashRequest { claim: self.job.claim.clone(), now: self.clock.now(), accepts_loss };
        let replaced = self.local.replace(self.volume, staged, request).await?;
        Ok(if let Replacement::Trashed(entry) = replaced { Some(entry) } else { None })
    }

    /// Imported data has a new identity, so that no backup of earlier data under this name passes for a copy of it.
    async fn set_label(&self, staged: &Path, origin: String) -> ImportResult<()> {
        let (name, time) = (&self.volume.handle, self.clock.now());
        let data = DataIdentity { volume: name.clone(), created: time };
        let label = CopyLabel { data, time, origin };
        Ok(self.local.set_label(staged, label).await?)
    }
}

/// Applies packets until the client requests the installation. No thread is held while it waits.
async fn receive(mut copy: StagedImport, link: &mut ImportLink) -> ImportResult<()> {
    link.send_message(&ImportMessage::Ready).await?;
    loop {
        let packet = link.receive().await?;
        if packet.message()? == Some(ImportMessage::Install) {
            return if copy.is_finished() { Ok(()) } else { Err("the copy is not finished".into()) };
        }
        let apply = move || copy.apply(&packet).map(|summary| (copy, summary));
        let (returned, summary) = spawn_blocking(apply).await??;
        copy = returned;
        if let Some(summary) = summary {
            link.send_message(&ImportMessage::Applied(summary)).await?;
        }
    }
}

/// The origin in the label of imported data, which identifies the PersistentVolume and the current state of the files.
async fn origin_of(volume: &JobVolume, path: &Path) -> ImportResult<String> {
    let path = path.to_owned();
    let stamp = spawn_blocking(move || content_stamp(&path)).await??;
    let object = json_text::read::<Value>(&volume.object)?;
    Ok(format!("{ORIGIN_PREFIX}{}:{stamp:x}", text(&object, "/metadata/uid")))
}

fn measure(volumes: &Path, directory: &Path) -> io::Result<Option<DirectoryProbe>> {
    if !directory.is_absolute() {
        return Err(io::Error::other("the path is not absolute"));
    }
    if !directory.try_exists()? {
        return Ok(None);
    }
    let (directory, found) = (directory.canonicalize()?, fs::metadata(directory)?);
    if !found.is_dir() {
        return Err(io::ErrorKind::NotADirectory.into());
    }
    // The volumes directory is created with the first volume.
    let disk = volumes.ancestors().find(|path| path.exists()).unwrap_or(volumes).canonicalize()?;
    if disk.starts_with(&directory) || (volumes.exists() && directory.starts_with(&disk)) {
        return Err(io::Error::other("it overlaps the node's own volumes"));
    }
    let can_reflink = found.dev() == fs::metadata(&disk)?.dev() && has_reflinks(&disk);
    Ok(Some(DirectoryProbe { used_bytes: used_bytes(&directory)?, can_reflink }))
}

/// No PersistentVolume has an underscore in its name, so no move, restore or deletion uses the same staged path.
fn staging_name(volume: &str) -> String {
    let hash = digest(&SHA256, volume.as_bytes());
    let suffix: String = hash.as_ref().iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    format!("import_{volume:.40}_{suffix}")
}
