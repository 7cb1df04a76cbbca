//! The data of local volumes as a whole: copies, staging, and moving data into and out of a volume.
//!
//! ```text
//! <root>/.staging/<name>[.img]   a copy that is not a volume yet
//! <root>/.<area>/...             snapshots, and the files of other features
//! ```
//!
//! Data gets a volume's name by one rename, after it is complete and durable. A crash therefore leaves either no volume or a
//! whole one.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::OwnedMutexGuard;

use super::held::HeldCopies;
use super::label::{self, move_data, sync_parent};
use super::passes::CopyPasses;
use super::trash::{AgeFilter, TRASH_AREA, VolumeTrash};
use super::{image, loop_device, quota};
use crate::cgroup::freezer::PodFreezer;
use crate::clock::uptime;
use crate::container::name_of_pod;
use crate::error::Error;
use crate::volume::freeze::{self, Freeze, FreezeSet, ImageMount};
use crate::volume::freeze_gate::FreezeGate;
use crate::volume::locks::NamedLocks;
use crate::volume::persistent::{self, unless_missing};
use crate::volume::record::{self, VolumeRecord};
use crate::volume::space;
use crate::{directory, mounts};
use shoal_model::{CollectTree as _, Timestamp};
use shoal_node::volume::{ENFORCE, NodeVolume, PROVISIONER};
use shoal_procedure::copies::CopyLabel;
use shoal_transfer::{OmittedFiles, Stamp, TreeDigest, quiet_stamp};
use shoal_world::task::spawn_blocking;

pub(super) const STAGING: &str = "staging";
/// The share of the disk that copies leave free beyond the eviction threshold, in percent.
const MARGIN_PERCENT: u64 = 5;
/// The limit of that margin on a large disk.
const MAX_MARGIN_BYTES: u64 = 2 << 30;
/// Deleted data stays this long unless its space is needed, or the disk is below the eviction threshold.
const MIN_TRASH_AGE: Duration = Duration::from_hours(1);
/// How long a freeze waits for containers that are being started.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The node's settings that copies depend on.
#[derive(Debug, Clone, Default)]
pub struct CopySettings {
    /// The parent cgroup of the node's pods. `None`: a volume that is in use cannot be copied.
    pub cgroup_root: Option<PathBuf>,
    /// The free share of the disk below which the node evicts pods, in percent.
    pub eviction_percent: u64,
}

/// The result of [`LocalVolumes::copy_consistently`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ConsistentCopy {
    /// The size of all copied files.
    pub total_bytes: u64,
    /// Zero if no pod was running, or nothing was written.
    pub frozen_for: Duration,
    /// The machine's uptime at the instant whose data the copy has.
    pub taken_at: Duration,
}

/// The local volumes on this node's data disk.
pub struct LocalVolumes {
    pub(super) root: PathBuf,
    /// By volume name. The driver holds one for each call, so no pod gets or releases a volume whose lock is held.
    pub(super) locks: NamedLocks,
    /// By the path of a copy: a cancelled copy is still cleaning up when its caller tries again. Taken before `locks`.
    pub(super) copy_locks: NamedLocks,
    settings: CopySettings,
    gate: FreezeGate,
    trash: VolumeTrash,
    held: HeldCopies,
    /// The sum of all freezes of pods by this process.
    frozen_for: Mutex<Duration>,
}

/// Cancels blocking work when the future that waits for it is dropped.
#[derive(Default)]
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl LocalVolumes {
    /// The volumes in `root`, which is `DATA/volumes`.
    pub fn new(root: PathBuf, settings: CopySettings) -> Self {
        let gate = FreezeGate::default();
        let trash = VolumeTrash::new(root.join(format!(".{TRASH_AREA}")));
        let (held, frozen_for) = (HeldCopies::new(root.join(".copies")), Mutex::default());
        Self {
            root,
            locks: NamedLocks::default(),
            copy_locks: NamedLocks::default(),
            settings,
            gate,
            trash,
            held,
            frozen_for,
        }
    }

    /// Whether the volume is one file instead of a directory.
    pub fn is_image(volume: &NodeVolume) -> bool {
        volume.block || volume.attribute(ENFORCE) == "loop"
    }

    /// The volume's directory or image, which may not exist.
    pub fn path(&self, volume: &NodeVolume) -> Result<PathBuf, Error> {
        Ok(self.root.join(file_name(volume)?))
    }

    /// The path that [`Self::stage`] returns.
    pub fn staged_path(&self, volume: &NodeVolume) -> Result<PathBuf, Error> {
        Ok(self.area_path(STAGING).join(file_name(volume)?))
    }

    /// Creates a directory from which data can be renamed or reflinked into volumes.
    pub fn area(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.area_path(name);
        if !path.is_dir() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
            sync_parent(&path)?;
        }
        Ok(path)
    }

    /// The path that [`Self::area`] returns.
    pub fn area_path(&self, name: &str) -> PathBuf {
        self.root.join(format!(".{name}"))
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn gate(&self) -> &FreezeGate {
        &self.gate
    }

    /// The size of the volumes' file system.
    pub fn disk_bytes(&self) -> io::Result<u64> {
        let disk = statvfs(&self.root)?;
        Ok(disk.blocks().saturating_mul(disk.fragment_size()))
    }

    /// The bytes that can be written without bringing the node close to evicting pods. Zero if inodes are that scarce.
    pub fn spare_bytes(&self) -> io::Result<u64> {
        self.spare_bytes_with(0)
    }

    /// The spare bytes if `freed_bytes` were deleted.
    fn spare_bytes_with(&self, freed_bytes: u64) -> io::Result<u64> {
        let disk = statvfs(self.root.ancestors().find(|path| path.exists()).unwrap_or(&self.root))?;
        let reserve = |total: u64, max_margin: u64| {
            total / 100 * self.settings.eviction_percent + (total / 100 * MARGIN_PERCENT).min(max_margin)
        };
        if freed_bytes == 0 && disk.files_available() < reserve(disk.files(), u64::MAX) {
            return Ok(0);
        }
        let [total_bytes, free_bytes] =
            [disk.blocks(), disk.blocks_available()].map(|blocks| blocks.saturating_mul(disk.fragment_size()));
        Ok(free_bytes.saturating_add(freed_bytes).saturating_sub(reserve(total_bytes, MAX_MARGIN_BYTES)))
    }

    /// The data of deleted volumes.
    pub fn trash(&self) -> &VolumeTrash {
        &self.trash
    }

    /// The copies of other nodes' volumes.
    pub fn held(&self) -> &HeldCopies {
        &self.held
    }

    /// Releases the trash until more than `bytes` are spare, unless they would not fit anyway. If the node would still
    /// evict pods, held copies follow. Returns whether any data was released.
    pub fn release_trash_for(&self, bytes: u64) -> io::Result<bool> {
        self.release_unfinished_for(bytes);
        let released = self.release_trash(bytes, true, None);
        Ok(self.held.release(&|| self.is_below_threshold())? | released?)
    }

    /// Restores the margin above the eviction threshold, but keeps the data of recent deletions.
    pub fn release_old_trash(&self, now: Timestamp) -> io::Result<bool> {
        self.release_unfinished_for(0);
        let is_old = |deleted_at: Timestamp| now.since(deleted_at) >= MIN_TRASH_AGE;
        self.release_trash(0, true, if self.is_below_threshold() { None } else { Some(&is_old) })
    }

    /// Whether the disk is so full that the node evicts pods.
    pub(super) fn is_below_threshold(&self) -> bool {
        space::measure(&self.root)
            .is_ok_and(|disk| disk.lacks(self.settings.eviction_percent).is_some() || disk.free_bytes == 0)
    }

    fn release_trash(&self, bytes: u64, includes_replaced: bool, only: Option<AgeFilter<'_>>) -> io::Result<bool> {
        let has_space = || !self.spare_bytes().is_ok_and(|spare| spare <= bytes);
        if has_space() || !self.root.exists() {
            return Ok(false);
        }
        let disk = statvfs(&self.root)?;
        let free_bytes = disk.blocks_available().saturating_mul(disk.fragment_size());
        if bytes > free_bytes.saturating_add(self.trash.releasable_bytes(includes_replaced)?) {
            return Ok(false);
        }
        self.trash.release_until(includes_replaced, only, &has_space)
    }

    /// Fails with `StorageFull` unless more than `bytes` are spare, after releasing the trash if that helps.
    pub fn check_space(&self, bytes: u64) -> io::Result<()> {
        self.release_unfinished_for(bytes);
        // The trash is not given up for a copy that would be refused anyway.
        if bytes >= self.spare_bytes()? && (bytes == 0 || bytes < self.spare_bytes_with(self.trash.bytes()?)?) {
            // The restore of one volume must not delete the data that the restore of another has just replaced.
            self.release_trash(bytes, false, None)?;
        }
        let spare = self.spare_bytes()?;
        if bytes < spare {
            return Ok(());
        }
        let message = format!(
            "the node's data disk has no space for the copy: it needs {} MiB, and {} MiB are free beyond the \
             reserve for agent.least_free_disk",
            bytes.div_ceil(1 << 20).max(1),
            spare >> 20
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }

    /// The UIDs of the pods that have the volume on this node.
    pub async fn users(self: &Arc<Self>, volume: &NodeVolume) -> Result<BTreeSet<String>, Error> {
        let volume = volume.clone();
        self.run(move |this, _| Ok(pod_uids(&this.records(&[&volume])?))).await
    }

    /// A digest that every later write to the volume changes; `None` if it was just written.
    pub async fn stamp(self: &Arc<Self>, volume: &NodeVolume) -> Result<Option<TreeDigest>, Error> {
        let (path, volume) = (self.path(volume)?, volume.clone());
        self.run(move |this, _| {
            this.flush(&[&volume])?;
            // Files that vanish during the scan are changes.
            Ok(quiet_stamp(&path).ok().flatten())
        })
        .await
    }

    /// For how long this process has frozen pods, also for copies that then failed.
    pub fn frozen_for(&self) -> Duration {
        *self.frozen_for.lock()
    }

    /// Until the guard is dropped, [`Self::is_fenced`] holds.
    pub async fn fence(&self, volume: &NodeVolume) -> OwnedMutexGuard<()> {
        self.copy_locks.lock(&fence_name(volume)).await
    }

    /// Whether the volume's data is about to be replaced, so that no further pod may get it.
    pub fn is_fenced(&self, volume: &NodeVolume) -> bool {
        self.copy_locks.try_lock(&fence_name(volume)).is_none()
    }

    /// Copies volumes as they are at one instant. Their pods are frozen together, once, for at most 5 s.
    ///
    /// Each target must be absent or an empty directory, and is removed after a failure. [`Error::Busy`] means that a pod
    /// started or stopped, and that the call can be repeated.
    pub async fn copy_consistently(
        self: &Arc<Self>,
        copies: Vec<(NodeVolume, PathBuf)>,
    ) -> Result<ConsistentCopy, Error> {
        let pairs = copies.iter().map(|(volume, target)| Ok((self.path(volume)?, target.clone())));
        let pairs = pairs.collect::<Result<_, Error>>()?;
        let volumes = copies.into_iter().map(|(volume, _)| volume).collect();
        Ok(self.copy_omitting(pairs, volumes, BTreeSet::new(), Arc::default()).await?.0)
    }

    /// The same, but files with one of the `omitted` stamps may become holes. Also returns those files for each copy.
    ///
    /// Each pair is a source and its target. A source is one of the `volumes`, or a host path of the pods `writers`.
    pub async fn copy_omitting(
        self: &Arc<Self>,
        pairs: Vec<(PathBuf, PathBuf)>,
        volumes: Vec<NodeVolume>,
        writers: BTreeSet<String>,
        omitted: Arc<BTreeSet<Stamp>>,
    ) -> Result<(ConsistentCopy, Vec<OmittedFiles>), Error> {
        self.run(move |this, is_cancelled| {
            let volumes: Vec<_> = volumes.iter().collect();
            this.copy_with(&pairs, &omitted, is_cancelled, |passes| {
                let copy = match passes.copy_ahead(&|| this.flush(&volumes))? {
                    // The file system in a mounted image was flushed. The first mount of its copy replays the journal.
                    Some(taken_at) if passes.has_same_sources()? => {
                        ConsistentCopy { total_bytes: passes.total_bytes(), frozen_for: Duration::ZERO, taken_at }
                    }
                    _ => this.last_pass(&volumes, &writers, passes)?,
                };
                Ok((copy, passes.omitted_files()))
            })
        })
        .await
    }

    /// Copies data that nothing writes to, such as a snapshot. The target is as for [`Self::copy_consistently`].
    pub async fn copy(self: &Arc<Self>, from: &Path, to: &Path) -> Result<(), Error> {
        let pairs = [(from.to_owned(), to.to_owned())];
        let one_pass = |passes: &mut CopyPasses<'_>| passes.pass(&|| false).map(drop);
        self.run(move |this, is_cancelled| this.copy_with(&pairs, &Arc::default(), is_cancelled, one_pass)).await
    }

    /// Discards the volume's staged copy and prepares a new one: an empty directory with its quota, or the path for an image.
    pub async fn stage(self: &Arc<Self>, volume: &NodeVolume) -> Result<PathBuf, Error> {
        let path = self.staged_path(volume)?;
        let volume = volume.clone();
        self.run(move |this, _| {
            let _copy = this.lock_copies([&path]);
            let area = this.area(STAGING)?;
            remove_data(&path)?;
            if !Self::is_image(&volume) {
                provision_directory(&volume, &area, &path)?;
            }
            Ok(path)
        })
        .await
    }

    /// Makes the data at `from` the volume, atomically and durably. Returns whether its size is enforced.
    ///
    /// Existing data is never replaced. The call can be repeated after it has succeeded.
    pub async fn install(self: &Arc<Self>, volume: &NodeVolume, from: &Path) -> Result<bool, Error> {
        self.install_with(volume, from, true).await
    }

    /// Like [`Self::install`], for data that is already durable. It does not wait for the writes of other volumes.
    pub async fn install_synced(self: &Arc<Self>, volume: &NodeVolume, from: &Path) -> Result<bool, Error> {
        self.install_with(volume, from, false).await
    }

    /// Whether a project quota limits the directory `path`.
    pub fn has_quota(path: &Path) -> io::Result<bool> {
        Ok(quota::project(path)?.is_some())
    }

    async fn install_with(self: &Arc<Self>, volume: &NodeVolume, from: &Path, syncs: bool) -> Result<bool, Error> {
        let path = self.path(volume)?;
        let volume = volume.clone();
        let from = from.to_owned();
        self.run(move |this, _| {
            let _copy = this.lock_copies([&from]);
            let _volume = this.lock_volumes(&[&volume]);
            if from.try_exists()? || !path.try_exists()? {
                Self::prepare_install(&volume, &from, syncs)?;
                move_data(&from, &path, label::read(&from)?)?;
            } else if label::is_for_other_data(&from, &path)? && label::has_origin(&path)? {
                return Err(io::Error::other(format!("the copy is missing, and {} holds other data", path.display())));
            }
            label::remove(&from)?;
            Self::finish_install(&volume, &path)
        })
        .await
    }

    pub(super) fn prepare_install(volume: &NodeVolume, from: &Path, syncs: bool) -> io::Result<()> {
        if from.is_dir() == Self::is_image(volume) {
            let message = format!("{} is missing, or is not the volume's kind of data", from.display());
            return Err(io::Error::other(message));
        }
        if Self::is_image(volume) {
            image::fit(volume, from)?;
        }
        if syncs {
            nix::unistd::syncfs(File::open(from)?)?;
        }
        Ok(())
    }

    pub(super) fn finish_install(volume: &NodeVolume, path: &Path) -> io::Result<bool> {
        sync_parent(path)?;
        quota::limit(path, volume.size_bytes)?;
        Ok(Self::is_image(volume) || quota::project(path)?.is_some())
    }

    /// Which data is at `path`; `None` if there is none.
    pub async fn label(self: &Arc<Self>, path: &Path) -> Result<Option<CopyLabel>, Error> {
        let path = path.to_owned();
        self.run(move |_, _| label::read(&path)).await
    }

    /// Whether the volume has the copy that `origin` produced. Data without a label, as of older releases, is trusted.
    pub async fn has_data_from(self: &Arc<Self>, volume: &NodeVolume, origin: &str) -> Result<bool, Error> {
        let found = self.label(&self.path(volume)?).await?;
        Ok(found.is_some_and(|found| found.origin.is_empty() || found.origin == origin))
    }

    /// Records which data is at `path`. The label follows the data into a volume and into the trash.
    pub async fn set_label(self: &Arc<Self>, path: &Path, new: CopyLabel) -> Result<(), Error> {
        let path = path.to_owned();
        self.run(move |_, _| label::write(&path, &path, new)).await
    }

    /// The caller holds the volume's lock.
    pub(super) fn check_unused(&self, volume: &NodeVolume, path: &Path) -> io::Result<()> {
        let busy = |user: String| io::Error::new(io::ErrorKind::ResourceBusy, format!("{user} uses the volume"));
        if let Some(uid) = pod_uids(&self.records(&[volume])?).first() {
            return Err(busy(format!("pod {uid}")));
        }
        let resolved = mounts::resolve(path)?;
        let mount = mounts::below(&self.root)?.into_iter().find(|point| point.starts_with(&resolved));
        mount.or(loop_device::find(path)?).map_or(Ok(()), |user| Err(busy(user.display().to_string())))
    }

    /// Deletes data in an area, and frees its quota. A missing path is not an error.
    pub async fn remove(self: &Arc<Self>, path: &Path) -> Result<(), Error> {
        let inside = path.strip_prefix(&self.root).ok().and_then(Path::to_str);
        if !inside.is_some_and(|inside| inside.starts_with('.') && !inside.contains("..")) {
            return Err(Error::Config(format!("{} is not in an area of the volumes directory", path.display())));
        }
        let path = path.to_owned();
        self.run(move |this, _| {
            let _copy = this.lock_copies([&path]);
            remove_data(&path)
        })
        .await
    }

    /// Thaws the pods and file systems of all local volumes, in case a freeze guard was killed with the last node process.
    pub fn thaw_all(&self) -> io::Result<()> {
        let mut records = record::load(&self.root.with_file_name("pods"))?;
        records.retain(|record| record.volume.driver == PROVISIONER);
        let sets = records.chunks(1).map(|record| self.freeze_set(record));
        // The writers of a host path are in no record.
        let pods = fs::read_dir(self.root.with_file_name("pods")).into_iter().flatten().flatten();
        let find = |uid: &str| PodFreezer::find(self.settings.cgroup_root.as_ref()?, uid).ok()?;
        let pods = FreezeSet {
            pods: pods.filter_map(|pod| find(pod.file_name().to_str()?)).collect(),
            ..FreezeSet::default()
        };
        sets.map(|set| set?.thaw()).fold(pods.thaw(), Result::and)
    }

    /// Runs `steps` on new copies of `pairs` (source, target), makes them durable, and removes them after a failure.
    fn copy_with<T>(
        &self,
        pairs: &[(PathBuf, PathBuf)],
        omitted: &Arc<BTreeSet<Stamp>>,
        is_cancelled: &dyn Fn() -> bool,
        steps: impl FnOnce(&mut CopyPasses<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let _copies = self.lock_copies(pairs.iter().map(|(_, target)| target));
        let check_space = |bytes| self.check_space(bytes);
        let spare_bytes = || self.spare_bytes();
        let mut passes = CopyPasses::open(pairs, omitted, &check_space, &spare_bytes, is_cancelled)?;
        let copied = steps(&mut passes).and_then(|result| passes.sync().map(|()| result));
        drop(passes);
        if copied.is_err() {
            pairs.iter().try_for_each(|(_, target)| remove_data(target))?;
        }
        copied
    }

    pub(super) fn last_pass(
        &self,
        volumes: &[&NodeVolume],
        writers: &BTreeSet<String>,
        passes: &mut CopyPasses<'_>,
    ) -> io::Result<ConsistentCopy> {
        // A pod is in the record before it is given the volume, which the locks now delay. So the records list every writer.
        let _volumes = self.lock_volumes(volumes);
        let mut records = self.records(volumes)?;
        let users = writers.iter().map(|uid| (uid.clone(), String::new())).collect_tree();
        records.push(VolumeRecord { users, ..VolumeRecord::default() });
        let uids = pod_uids(&records);
        let closed =
            Handle::current().block_on(async { tokio::time::timeout(START_TIMEOUT, self.gate.close(&uids)).await });
        let closed = closed.map_err(|_| freeze::interrupted())?;
        if !passes.has_same_sources()? {
            return Err(freeze::interrupted());
        }
        let set = self.freeze_set(&records)?;
        let has_pods = !set.pods.is_empty();
        if has_pods && passes.would_exceed(freeze::FREEZE_LIMIT) {
            return Err(freeze::too_busy());
        }
        if has_pods {
            passes.expect_frozen_writers();
        }
        let began = uptime();
        let count_freeze = || *self.frozen_for.lock() += uptime().saturating_sub(began) * u32::from(has_pods);
        let freeze = (!set.is_empty()).then(|| Freeze::begin(set)).transpose().inspect_err(|_| count_freeze())?;
        let is_expired = || freeze.as_ref().is_some_and(Freeze::is_expired);
        let copied = self.flush_devices(volumes).and_then(|()| passes.pass(&is_expired));
        let ended = freeze.map(|freeze| freeze.end().map(|()| uptime().saturating_sub(began))).transpose();
        count_freeze();
        drop(closed);
        // The locks delay the volume's next freeze, so that a series of snapshots leaves its pods time to run.
        if has_pods {
            std::thread::sleep(uptime().saturating_sub(began).min(freeze::FREEZE_LIMIT));
        }
        let frozen_for = ended?.unwrap_or_default();
        Ok(ConsistentCopy { total_bytes: copied?, frozen_for, taken_at: began })
    }

    /// Writes to the images what the kernel has cached above them.
    fn flush(&self, volumes: &[&NodeVolume]) -> io::Result<()> {
        self.freeze_set(&self.records(volumes)?)?.file_systems.iter().try_for_each(ImageMount::flush)?;
        self.flush_devices(volumes)
    }

    fn flush_devices(&self, volumes: &[&NodeVolume]) -> io::Result<()> {
        for volume in volumes.iter().filter(|volume| volume.block) {
            if let Some(device) = loop_device::find(&self.path(volume).map_err(io::Error::other)?)? {
                File::open(device)?.sync_all()?;
            }
        }
        Ok(())
    }

    fn freeze_set(&self, records: &[VolumeRecord]) -> io::Result<FreezeSet> {
        let mut set = FreezeSet::default();
        for uid in pod_uids(records) {
            let root = self.settings.cgroup_root.as_ref();
            let root = root.ok_or_else(|| io::Error::other("this node cannot freeze pods"))?;
            set.pods.extend(PodFreezer::find(root, &uid)?);
        }
        for record in records.iter().filter(|record| Self::is_image(&record.volume) && !record.volume.block) {
            let path = record::paths(&self.root.with_file_name("pods"), record, "", "").staging;
            let device = loop_device::find(&self.path(&record.volume).map_err(io::Error::other)?)?;
            if let Some(device) = device.filter(|_| mounts::is_point(&path).unwrap_or(true)) {
                set.file_systems.push(ImageMount { path, device: fs::metadata(device)?.rdev() });
            }
        }
        Ok(set)
    }

    fn records(&self, volumes: &[&NodeVolume]) -> io::Result<Vec<VolumeRecord>> {
        let mut records = record::load(&self.root.with_file_name("pods"))?;
        records.retain(|record| volumes.iter().any(|volume| volume.unique_name() == record.volume.unique_name()));
        Ok(records)
    }

    pub(super) fn lock_volumes(&self, volumes: &[&NodeVolume]) -> Vec<OwnedMutexGuard<()>> {
        lock_all(&self.locks, volumes.iter().map(|volume| volume.handle.clone()).collect_tree())
    }

    pub(super) fn lock_copies<'a>(&self, paths: impl IntoIterator<Item = &'a PathBuf>) -> Vec<OwnedMutexGuard<()>> {
        lock_all(&self.copy_locks, paths.into_iter().map(|path| path.display().to_string()).collect_tree())
    }

    /// Runs `job` on a blocking thread. Its second argument reports whether the caller has gone.
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Self, &dyn Fn() -> bool) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let this = Arc::clone(self);
        let cancel = CancelOnDrop::default();
        let cancelled = Arc::clone(&cancel.0);
        let done = spawn_blocking(move || job(&this, &|| cancelled.load(Ordering::Relaxed))).await;
        done.unwrap_or_else(|error| Err(error.into())).map_err(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => Error::Busy(error.to_string()),
            io::ErrorKind::AlreadyExists => Error::Config(error.to_string()),
            _ => Error::System(error.to_string()),
        })
    }
}

/// Creates the directory `path` in `parent`, with a project quota if the volume and the disk allow one. Returns whether it has one.
pub(super) fn provision_directory(volume: &NodeVolume, parent: &Path, path: &Path) -> io::Result<bool> {
    let has_quota = volume.attribute(ENFORCE) != "none" && quota::is_enforced(parent);
    if !has_quota && volume.attribute(ENFORCE) == "quota" {
        return Err(io::Error::other(
            "the node's data disk does not enforce project quotas; mount it with prjquota, or use enforce: loop",
        ));
    }
    persistent::provision(parent, &volume.handle)?;
    if has_quota {
        quota::assign(path, volume.size_bytes)?;
    }
    Ok(has_quota)
}

/// Deletes a directory or an image that is not a volume, with its quota.
pub(super) fn remove_data(path: &Path) -> io::Result<()> {
    let has_data = path.try_exists()?;
    directory::remove(path)?;
    label::remove(path)?;
    unless_missing(fs::remove_file(path.with_extension("draft")))?;
    // Without data, the note is left from a move, and the project belongs to the moved data.
    if has_data {
        quota::release(path)
    } else {
        unless_missing(fs::remove_file(path.with_extension("project"))).map(drop)
    }
}

/// Locks in the order of the names, so that two callers cannot deadlock.
fn lock_all(locks: &NamedLocks, names: BTreeSet<String>) -> Vec<OwnedMutexGuard<()>> {
    names.into_iter().map(|name| Handle::current().block_on(locks.lock(&name))).collect()
}

fn fence_name(volume: &NodeVolume) -> String {
    format!("fenced:{}", volume.handle)
}

fn pod_uids(records: &[VolumeRecord]) -> BTreeSet<String> {
    records.iter().flat_map(|record| &record.users).map(|(uid, _)| uid.clone()).collect_tree()
}

fn file_name(volume: &NodeVolume) -> Result<String, Error> {
    let name = name_of_pod(&volume.handle)
        .map_err(|_| Error::Config(format!("{:?} is not a valid local volume name", volume.handle)))?;
    Ok(if LocalVolumes::is_image(volume) { format!("{name}.img") } else { name.to_owned() })
}
