//! Volumes on this machine: directories, tmpfs mounts and files under one root.
//!
//! ```text
//! <root>/<pod uid>/volumes/<name>    volumes that containers write to
//! <root>/<pod uid>/objects/<name>    volumes made from API objects; a tmpfs, for Secrets are among them
//! <root>/<pod uid>/hugepages/<name>  volumes on hugetlbfs
//! <root>/<pod uid>/empty             the lowest layer of image volumes
//! <root>/<pod uid>/parts/<mount>     parts of volumes, mounted
//! <root>/<pod uid>/files/<name>      files of the pod's own
//! <root>/<pod uid>/mounts/<name>     where drivers publish
//! <root>/<pod uid>/volumes/kubernetes.io~csi, <root>/../plugins/kubernetes.io/csi   CSI volumes, see `csi::layout`
//! <root>/<pod uid>/devices/<number>  block volumes
//! <root>/../plugins/staging/<hash>   where drivers stage
//! <root>/../mounted/<hash>           records of both
//! <root>/../volumes/<name>           local volumes
//! ```
//!
//! Work that blocks runs on tokio's blocking threads.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt, MetadataExt as _, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use nix::mount::{MsFlags, mount};
use nix::sys::stat::{Mode, SFlag, major, minor, mknod};
use parking_lot::Mutex;

use super::host::{HostPathDriver, StaticLocalDriver, check_host};
use super::local::LocalDriver;
use super::local::contents::{CopySettings, LocalVolumes};
use super::nfs::NfsDriver;
use super::payload::{self, VolumeContent};
use super::pod_files::{tail, write_in_place};
use super::{BlockDevice, MountPaths, NamedLocks, VolumeDriver, VolumeRecord, record};
use super::{DiskSpace, PayloadFile, SubPath, VolumeKind, VolumeSpec, Volumes, persistent, sub_path};
use crate::container::name_of_pod;
use crate::csi::{CsiPlugins, layout};
use crate::directory::{self, Access, Directory};
use crate::logs::var_log::VarLog;
use crate::{Error, mounts};
use shoal_model::CollectTree as _;
use shoal_node::volume::{HOST_PATH, NFS, PROVISIONER, STATIC_LOCAL};
use shoal_world::task::spawn_blocking;

/// Containers see what is mounted for them, and nothing above it.
const PRIVATE: Access = Access { mode: 0o700, group: None };

/// The [`Volumes`] below a directory of this machine.
pub struct DiskVolumes {
    root: PathBuf,
    /// One job a pod at a time; as many as there are pods.
    turns: Mutex<BTreeMap<String, Arc<Mutex<()>>>>,
    drivers: BTreeMap<&'static str, Arc<dyn VolumeDriver>>,
    local: Arc<LocalVolumes>,
    records: NamedLocks,
    csi: Arc<CsiPlugins>,
    var_log: VarLog,
}

/// A pod's directory.
struct Pod {
    path: PathBuf,
    directory: Directory,
}

impl DiskVolumes {
    /// Volumes below `root`, which is made when needed.
    pub fn new(root: PathBuf) -> Self {
        Self::with_settings(root, CopySettings::default())
    }

    fn with_settings(root: PathBuf, settings: CopySettings) -> Self {
        let local = Arc::new(LocalVolumes::new(root.with_file_name("volumes"), settings));
        let drivers: [(_, Arc<dyn VolumeDriver>); 4] = [
            (PROVISIONER, Arc::new(LocalDriver(local.clone()))),
            (STATIC_LOCAL, Arc::new(StaticLocalDriver::default())),
            (HOST_PATH, Arc::new(HostPathDriver::default())),
            (NFS, Arc::new(NfsDriver)),
        ];
        let csi = Arc::new(CsiPlugins::new(root.with_file_name("")));
        let var_log = VarLog::new(&root.with_file_name(""));
        let records = NamedLocks::default();
        Self { csi, var_log, root, turns: Mutex::default(), drivers: drivers.into(), local, records }
    }

    /// The same on shared mounts, so that what a driver's pod or a `Bidirectional` mount puts there reaches the node.
    /// Thaws the pods that an earlier node process has left frozen.
    pub fn shared(root: PathBuf, settings: CopySettings) -> io::Result<Self> {
        [&root, &root.with_file_name("plugins"), &root.with_file_name("volumes")]
            .into_iter()
            .try_for_each(|path| mounts::share(path))?;
        let volumes = Self::with_settings(root, settings);
        if let Err(error) = volumes.local.thaw_all() {
            tracing::warn!(%error, "failed to check for frozen pods");
        }
        Ok(volumes)
    }

    /// Runs `job` with the pod's path, after those that were asked for before; not at all where the caller has gone by
    /// then: somebody else may have asked for something newer.
    async fn in_turn<T: Send + 'static>(
        &self,
        uid: &str,
        what: String,
        job: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let path = self.root.join(name_of_pod(uid)?);
        let turn = Arc::clone(self.turns.lock().entry(uid.to_owned()).or_default());
        let caller = Arc::new(());
        let waits = Arc::downgrade(&caller);
        let result = blocking(move || {
            let _turn = turn.lock();
            if waits.strong_count() == 0 { Err(io::Error::other("the operation was canceled")) } else { job(&path) }
        });
        let colon = if what.is_empty() { "" } else { ": " };
        let result = result.await.map_err(|error| Error::System(format!("{what}{colon}{error}")));
        drop(caller);
        let mut turns = self.turns.lock();
        // More than the map's own means that somebody waits.
        if turns.get(uid).is_some_and(|turn| Arc::strong_count(turn) == 1) {
            turns.remove(uid);
        }
        result
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)))
}

#[async_trait]
impl Volumes for DiskVolumes {
    async fn prepare(&self, pod_uid: &str, volume: &VolumeSpec) -> Result<PathBuf, Error> {
        let mut volume = volume.clone();
        if let VolumeKind::Host { path, .. } = &mut volume.kind {
            *path = self.var_log.resolve(path).unwrap_or_else(|| self.csi.on_node(path));
        }
        self.in_turn(pod_uid, String::new(), move |path| Pod::open(path)?.make(&volume)).await
    }

    async fn write(&self, pod_uid: &str, name: &str, file: &PayloadFile) -> Result<PathBuf, Error> {
        let (name, file) = (name.to_owned(), file.clone());
        let write = move |path: &Path| {
            write_in_place(&Pod::open(path)?.directory.make("files", PRIVATE)?, &name, &file)?;
            Ok(path.join("files").join(name))
        };
        self.in_turn(pod_uid, "cannot write a file in the pod's directory".to_owned(), write).await
    }

    async fn read(&self, pod_uid: &str, name: &str, limit: usize) -> Result<Vec<u8>, Error> {
        let name = name.to_owned();
        let read = move |path: &Path| match Directory::open(&path.join("files")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            files => tail(&files?, &name, limit),
        };
        self.in_turn(pod_uid, "cannot read a file in the pod's directory".to_owned(), read).await
    }

    async fn read_file(&self, volume: &Path, path: &Path, limit: u64) -> Result<Option<Vec<u8>>, Error> {
        super::read_file::read(volume, path, limit).await
    }

    async fn write_secret(&self, pod_uid: &str, name: &str, bytes: Vec<u8>) -> Result<(), Error> {
        let name = name.to_owned();
        let write = move |path: &Path| super::secret_files::write(&Pod::open(path)?.path, &name, &bytes);
        self.in_turn(pod_uid, "cannot save the pod's keys".to_owned(), write).await
    }

    async fn read_secret(&self, pod_uid: &str, name: &str) -> Result<Option<Vec<u8>>, Error> {
        let name = name.to_owned();
        let read = move |path: &Path| super::secret_files::read(path, &name);
        self.in_turn(pod_uid, "cannot read the pod's keys".to_owned(), read).await
    }

    async fn sub_path(&self, pod_uid: &str, part: &SubPath) -> Result<PathBuf, Error> {
        let what = format!("failed to prepare subPath {}", part.path.display());
        let part = part.clone();
        let bind = move |path: &Path| {
            let parts = Pod::open(path)?.directory.make("parts", PRIVATE)?;
            sub_path::bind(&part, &parts, &path.join("parts"))?;
            Ok(path.join("parts").join(part.mount))
        };
        self.in_turn(pod_uid, what, bind).await
    }

    async fn tear_down(&self, pod_uid: &str, volume: &str) -> Result<(), Error> {
        let (volume, prefix) = (volume.to_owned(), format!("{volume}."));
        let unmount = move |path: &Path| {
            let parts = path.join("parts");
            for part in names(&parts)?.iter().filter(|part| part.starts_with(&prefix)) {
                mounts::detach(&parts.join(part))?;
            }
            mounts::detach(&path.join("volumes").join(volume))
        };
        self.in_turn(pod_uid, String::new(), unmount).await
    }

    async fn remove_file(&self, pod_uid: &str, name: &str) -> Result<(), Error> {
        let name = name.to_owned();
        let remove = move |path: &Path| directory::remove(&path.join("files").join(name));
        self.in_turn(pod_uid, "cannot remove a file in the pod's directory".to_owned(), remove).await
    }

    async fn clean(&self, pod_uid: &str) -> Result<(), Error> {
        let remove = |path: &Path| {
            mounts::detach_below(path)?;
            directory::remove(path)
        };
        self.in_turn(pod_uid, "cannot remove the pod's volumes".to_owned(), remove).await
    }

    async fn disk_usage(&self, pod_uid: &str) -> Result<BTreeMap<String, u64>, Error> {
        let volumes = self.root.join(name_of_pod(pod_uid)?).join("volumes");
        let failed = |error: io::Error| Error::System(format!("cannot measure the disk usage of volumes: {error}"));
        let mut usage = BTreeMap::new();
        for name in on_disk(&volumes).map_err(failed)? {
            let bytes = directory::disk_usage(volumes.join(&name)).await.map_err(failed)?;
            usage.insert(name, bytes);
        }
        usage
            .insert(".files".to_owned(), directory::disk_usage(volumes.with_file_name("files")).await.map_err(failed)?);
        Ok(usage)
    }

    fn driver(&self, name: &str) -> Option<Arc<dyn VolumeDriver>> {
        self.drivers.get(name).cloned()
    }

    fn local(&self) -> Option<Arc<LocalVolumes>> {
        Some(self.local.clone())
    }

    fn freeze_gate(&self) -> Option<&super::FreezeGate> {
        Some(self.local.gate())
    }

    fn csi(&self) -> Option<Arc<CsiPlugins>> {
        Some(self.csi.clone())
    }

    fn var_log(&self) -> Option<&VarLog> {
        Some(&self.var_log)
    }

    fn paths(&self, record: &VolumeRecord, pod_uid: &str, name: &str) -> MountPaths {
        record::paths(&self.root, record, pod_uid, name)
    }

    async fn save(&self, record: &VolumeRecord) -> Result<(), Error> {
        record.users.iter().try_for_each(|(uid, _)| name_of_pod(uid).map(drop))?;
        let (root, own) = (self.root.clone(), record.clone());
        self.records.run(&record.volume.unique_name(), move || record::save(&root, &own)).await
    }

    async fn records(&self) -> Result<Vec<VolumeRecord>, Error> {
        let root = self.root.clone();
        blocking(move || record::load(&root))
            .await
            .map_err(|error| Error::System(format!("cannot read the records of volumes: {error}")))
    }

    async fn share(&self, at: &MountPaths, path: &Path, group: u32, always: bool) -> Result<(), Error> {
        let (name, volume) = (at.name.clone(), path.to_owned());
        let share = move |path: &Path| Pod::open(path)?.share(&name, &volume, group, always);
        self.in_turn(&at.pod_uid, "cannot apply fsGroup".to_owned(), share).await
    }

    async fn device(&self, pod_uid: &str, path: &Path) -> Result<(PathBuf, BlockDevice), Error> {
        let (what, device) = (format!("cannot map block device {}", path.display()), path.to_owned());
        self.in_turn(pod_uid, what, move |path| Pod::open(path)?.device(&device)).await
    }

    async fn disk(&self) -> Result<DiskSpace, Error> {
        super::space::measure(&self.root)
    }

    async fn image_disk(&self) -> Result<DiskSpace, Error> {
        super::space::measure(&self.root.with_file_name("runtime"))
    }

    async fn present(&self) -> Result<Vec<String>, Error> {
        let root = self.root.clone();
        let names = blocking(move || names(&root)).await;
        names.map_err(|error| Error::System(format!("cannot list volumes: {error}")))
    }
}

impl Pod {
    fn open(path: &Path) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(PRIVATE.mode).create(path)?;
        Ok(Self { path: path.to_owned(), directory: Directory::open(path)? })
    }

    /// Makes a volume, and answers what containers mount.
    fn make(&self, volume: &VolumeSpec) -> io::Result<PathBuf> {
        let VolumeSpec { name, kind, group } = volume;
        match kind {
            VolumeKind::Empty => {
                persistent::empty(&self.directory.make("volumes", PRIVATE)?, name, writable(0o777, *group))?;
                Ok(self.path.join("volumes").join(name))
            }
            VolumeKind::Memory { limit_bytes, mode } => {
                let path = self.path.join("volumes").join(name);
                mounts::memory(&path, writable(*mode, *group), *limit_bytes)?;
                if name == shoal_node::volume::SHARED_MEMORY {
                    mounts::forbid_execution(&path)?;
                }
                Ok(path)
            }
            VolumeKind::HugePages { sizes } => {
                // Earlier releases put the volume on the disk. Their pods keep it, with its data.
                let on_disk = self.path.join("volumes").join(name);
                if on_disk.exists() {
                    return Ok(on_disk);
                }
                let (page_bytes, limit_bytes) = sizes.clone().map_err(io::Error::other)?;
                let path = self.path.join("hugepages").join(name);
                super::huge_pages::mount_at(&path, writable(0o777, *group), page_bytes, limit_bytes)?;
                Ok(path)
            }
            VolumeKind::Image { layers } => {
                self.directory.make("volumes", PRIVATE)?;
                let path = self.path.join("volumes").join(name);
                super::image::mount_at(&path, layers, &self.path.join("empty"))?;
                Ok(path)
            }
            VolumeKind::Host { path, check } => {
                check_host(path, check)?;
                Ok(path.clone())
            }
            VolumeKind::Files { files, mount_points } => {
                self.objects(name, &VolumeContent { files, mount_points, group: *group })
            }
        }
    }

    fn share(&self, name: &str, path: &Path, group: u32, always: bool) -> io::Result<()> {
        let done = self.directory.make("shared", PRIVATE)?;
        if done.enter(name).is_err() {
            persistent::share(&Directory::open(path)?, group, always)?;
        }
        done.make(name, PRIVATE).map(drop)
    }

    /// On a tmpfs of its own: the data disk may be mounted with `nodev`.
    fn device(&self, source: &Path) -> io::Result<(PathBuf, BlockDevice)> {
        let found = fs::metadata(source)?;
        if !found.file_type().is_block_device() {
            return Err(io::Error::other("it is not a block device"));
        }
        let (devices, number) = (self.path.join("devices"), found.rdev());
        if !mounts::is_point(&devices)? {
            self.directory.make("devices", PRIVATE)?;
            mount(Some("tmpfs"), &devices, Some("tmpfs"), MsFlags::MS_NOSUID, Some("mode=700,size=4k"))?;
        }
        let file = devices.join(number.to_string());
        if !file.exists() {
            mknod(&file, SFlag::S_IFBLK, Mode::empty(), number)?;
        }
        fs::set_permissions(&file, fs::Permissions::from_mode(0o666))?;
        Ok((file, BlockDevice { major: major(number), minor: minor(number), read_only: false }))
    }

    fn objects(&self, name: &str, wanted: &VolumeContent<'_>) -> io::Result<PathBuf> {
        let objects = self.path.join("objects");
        mounts::memory(&objects, PRIVATE, None)?;
        payload::write(&Directory::open(&objects)?.make(name, PRIVATE)?, wanted)?;
        Ok(objects.join(name).join(payload::CONTENT))
    }
}

/// Rights of a directory that containers write to: for everybody, and what is made in it belongs to the group.
fn writable(mode: u32, group: Option<u32>) -> Access {
    Access { mode: if group.is_some() { mode | 0o2000 } else { mode }, group }
}

/// Names of the volumes that are on the disk of their directory, and not mounted there.
fn on_disk(volumes: &Path) -> io::Result<Vec<String>> {
    let device = |path: &Path| fs::symlink_metadata(path).ok().map(|meta| meta.dev());
    let own = device(volumes);
    Ok(names(volumes)?
        .into_iter()
        .filter(|name| name != layout::POD_DIRECTORY && device(&volumes.join(name)) == own)
        .collect())
}

fn names(root: &Path) -> io::Result<Vec<String>> {
    let root = match Directory::open(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let names: BTreeSet<String> = root.names()?.into_iter().filter_map(|name| name.into_string().ok()).collect_tree();
    Ok(names.into_iter().collect())
}

#[cfg(test)]
mod tests;
