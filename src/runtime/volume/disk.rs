//! Volumes on this machine: directories, tmpfs mounts and files under one root.
//!
//! ```text
//! <root>/<pod uid>/volumes/<name>    volumes that containers write to
//! <root>/<pod uid>/objects/<name>    volumes made from API objects; a tmpfs, for Secrets are among them
//! <root>/<pod uid>/parts/<mount>     parts of volumes, mounted
//! <root>/<pod uid>/files/<name>      files of the pod's own
//! <root>/../volumes/<name>           persistent volumes
//! ```
//!
//! Work that blocks runs on tokio's blocking threads.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, FileTypeExt, MetadataExt as _, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use nix::fcntl::OFlag;
use nix::sys::statvfs::statvfs;
use parking_lot::Mutex;

use super::payload::{self, VolumeContent};
use super::{ClaimedSource, DiskSpace, PayloadFile, SubPath, VolumeKind, VolumeSpec, Volumes, persistent, sub_path};
use crate::container::name_of_pod;
use crate::directory::{self, Access, Directory};
use crate::{Error, mounts};

/// Containers see what is mounted for them, and nothing above it.
const PRIVATE: Access = Access { mode: 0o700, group: None };

/// The [`Volumes`] below a directory of this machine.
#[derive(Debug)]
pub struct DiskVolumes {
    root: PathBuf,
    /// One job a pod at a time; as many as there are pods.
    turns: Mutex<BTreeMap<String, Arc<Mutex<()>>>>,
}

/// A pod's directory.
struct Pod {
    path: PathBuf,
    directory: Directory,
}

impl DiskVolumes {
    /// Volumes below `root`, which is made when needed.
    pub fn new(root: PathBuf) -> Self {
        Self { root, turns: Mutex::default() }
    }

    fn provisioned(&self) -> PathBuf {
        self.root.with_file_name("volumes")
    }

    async fn with_provisioned(&self, name: &str, job: fn(&Path, &str) -> io::Result<()>) -> Result<(), Error> {
        let (root, directory) = (self.provisioned(), name_of_pod(name)?.to_owned());
        blocking(move || job(&root, &directory)).await.map_err(|error| Error::System(format!("volume {name}: {error}")))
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
            if waits.strong_count() == 0 { Err(io::Error::other("nobody waits for it")) } else { job(&path) }
        });
        let result = result.await.map_err(|error| Error::System(format!("{what}: {error}")));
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
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)))
}

#[async_trait]
impl Volumes for DiskVolumes {
    async fn prepare(&self, pod_uid: &str, volume: &VolumeSpec) -> Result<PathBuf, Error> {
        let volume = volume.clone();
        let what = format!("MountVolume.SetUp failed for volume {:?} ", volume.name);
        let provisioned = self.provisioned();
        self.in_turn(pod_uid, what, move |path| Pod::open(path)?.make(&volume, &provisioned)).await
    }

    async fn write(&self, pod_uid: &str, name: &str, file: &PayloadFile) -> Result<PathBuf, Error> {
        let (name, file) = (name.to_owned(), file.clone());
        let write = move |path: &Path| {
            write_in_place(&Pod::open(path)?.directory.make("files", PRIVATE)?, &name, &file)?;
            Ok(path.join("files").join(name))
        };
        self.in_turn(pod_uid, "cannot write a file of the pod's own".to_owned(), write).await
    }

    async fn read(&self, pod_uid: &str, name: &str, limit: usize) -> Result<Vec<u8>, Error> {
        let name = name.to_owned();
        let read = move |path: &Path| match Directory::open(&path.join("files")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            files => tail(&files?, &name, limit),
        };
        self.in_turn(pod_uid, "cannot read a file of the pod's own".to_owned(), read).await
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
        let what = format!("UnmountVolume.TearDown failed for volume {volume:?} ");
        let (volume, prefix) = (volume.to_owned(), format!("{volume}."));
        let unmount = move |path: &Path| {
            let parts = path.join("parts");
            for part in names(&parts)?.iter().filter(|part| part.starts_with(&prefix)) {
                mounts::detach(&parts.join(part))?;
            }
            mounts::detach(&path.join("volumes").join(volume))
        };
        self.in_turn(pod_uid, what, unmount).await
    }

    async fn remove_file(&self, pod_uid: &str, name: &str) -> Result<(), Error> {
        let name = name.to_owned();
        let remove = move |path: &Path| directory::remove(&path.join("files").join(name));
        self.in_turn(pod_uid, "cannot remove a file of the pod's own".to_owned(), remove).await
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
        let failed = |error: io::Error| Error::System(format!("cannot measure volumes: {error}"));
        let mut usage = BTreeMap::new();
        for name in on_disk(&volumes).map_err(failed)? {
            let bytes = directory::disk_usage(volumes.join(&name)).await.map_err(failed)?;
            usage.insert(name, bytes);
        }
        usage
            .insert(".files".to_owned(), directory::disk_usage(volumes.with_file_name("files")).await.map_err(failed)?);
        Ok(usage)
    }

    async fn provision(&self, name: &str) -> Result<(), Error> {
        self.with_provisioned(name, persistent::provision).await
    }

    async fn delete(&self, name: &str) -> Result<(), Error> {
        self.with_provisioned(name, persistent::delete).await
    }

    async fn disk(&self) -> Result<DiskSpace, Error> {
        // Its directory may not be made yet.
        let at = self.root.ancestors().find(|path| path.exists()).unwrap_or(Path::new("/"));
        let found = statvfs(at).map_err(|error| Error::System(format!("cannot measure the disk: {error}")))?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
        Ok(DiskSpace {
            bytes: bytes(found.blocks()),
            free_bytes: bytes(found.blocks_available()),
            files: found.files(),
            free_files: found.files_available(),
        })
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
    fn make(&self, volume: &VolumeSpec, provisioned: &Path) -> io::Result<PathBuf> {
        let VolumeSpec { name, kind, group } = volume;
        match kind {
            VolumeKind::Empty => {
                empty(&self.directory.make("volumes", PRIVATE)?, name, writable(0o777, *group))?;
                Ok(self.path.join("volumes").join(name))
            }
            VolumeKind::Memory { limit_bytes, mode } => {
                let path = self.path.join("volumes").join(name);
                mounts::memory(&path, writable(*mode, *group), *limit_bytes)?;
                Ok(path)
            }
            VolumeKind::Host { path, check } => {
                check_host(path, check)?;
                Ok(path.clone())
            }
            VolumeKind::Claimed { source, read_only, always_share } => {
                let path = match source {
                    ClaimedSource::Host(path, check) => {
                        return check_host(Path::new(path), check).map(|()| path.into());
                    }
                    ClaimedSource::Directory(path) => path.into(),
                    ClaimedSource::Provisioned(volume) => provisioned.join(volume),
                };
                self.claimed(name, &path, group.filter(|_| !read_only), *always_share).map(|()| path)
            }
            VolumeKind::Files { files, mount_points } => {
                self.objects(name, &VolumeContent { files, mount_points, group: *group })
            }
        }
    }

    /// The group is set once for a pod: not again under its running containers, when the node starts anew.
    fn claimed(&self, name: &str, path: &Path, group: Option<u32>, always: bool) -> io::Result<()> {
        let volume = Directory::open(path).map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
        let done = self.directory.make("shared", PRIVATE)?;
        let Some(group) = group.filter(|_| done.enter(name).is_err()) else { return Ok(()) };
        persistent::share(&volume, group, always)?;
        done.make(name, PRIVATE).map(drop)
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

/// Whoever finds it finds it as it should be: containers may have changed its rights since.
fn empty(volumes: &Directory, name: &str, access: Access) -> io::Result<()> {
    match volumes.enter(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        other => return other.map(drop),
    }
    let draft = format!("{name}.new");
    volumes.make(&draft, access)?;
    volumes.rename(draft, volumes, name)
}

fn check_host(path: &Path, check: &str) -> io::Result<()> {
    let kind = fs::metadata(path).ok().map(|meta| meta.file_type());
    let wrong =
        |what: &str| Err(io::Error::other(format!("hostPath type check failed: {} is not a {what}", path.display())));
    match check {
        // What nothing is at, runtimes make a directory.
        "" | "DirectoryOrCreate" if kind.is_none() => {
            fs::create_dir_all(path)?;
            fs::set_permissions(path, fs::Permissions::from_mode(0o755))
        }
        "FileOrCreate" if kind.is_none() => {
            fs::File::create(path)?;
            fs::set_permissions(path, fs::Permissions::from_mode(0o644))
        }
        "Directory" | "DirectoryOrCreate" if kind.is_none_or(|kind| !kind.is_dir()) => wrong("directory"),
        "File" | "FileOrCreate" if kind.is_none_or(|kind| !kind.is_file()) => wrong("file"),
        "Socket" if kind.is_none_or(|kind| !kind.is_socket()) => wrong("socket"),
        "CharDevice" if kind.is_none_or(|kind| !kind.is_char_device()) => wrong("character device"),
        "BlockDevice" if kind.is_none_or(|kind| !kind.is_block_device()) => wrong("block device"),
        _ => Ok(()),
    }
}

/// Keeps the file's inode: it may be mounted in containers, which may have written anything to it.
fn write_in_place(files: &Directory, name: &str, wanted: &PayloadFile) -> io::Result<()> {
    let file = files.regular_file(name, OFlag::O_RDWR | OFlag::O_CREAT)?;
    if !holds(&file, &wanted.bytes)? {
        file.write_all_at(&wanted.bytes, 0)?;
        file.set_len(wanted.bytes.len() as u64)?;
    }
    file.set_permissions(fs::Permissions::from_mode(wanted.mode))
}

fn holds(file: &File, bytes: &[u8]) -> io::Result<bool> {
    if file.metadata()?.len() != bytes.len() as u64 {
        return Ok(false);
    }
    let mut found = vec![0; bytes.len()];
    Ok(file.read_exact_at(&mut found, 0).is_ok() && found == bytes)
}

fn tail(files: &Directory, name: &str, limit: usize) -> io::Result<Vec<u8>> {
    let mut file = match files.regular_file(name, OFlag::O_RDONLY) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let limit = limit as u64;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(limit)))?;
    let mut out = Vec::new();
    file.take(limit).read_to_end(&mut out)?;
    Ok(out)
}

/// Names of the volumes that are on the disk of their directory, and not mounted there.
fn on_disk(volumes: &Path) -> io::Result<Vec<String>> {
    let device = |path: &Path| fs::symlink_metadata(path).ok().map(|meta| meta.dev());
    let own = device(volumes);
    Ok(names(volumes)?.into_iter().filter(|name| device(&volumes.join(name)) == own).collect())
}

fn names(root: &Path) -> io::Result<Vec<String>> {
    let root = match Directory::open(root) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    let names: BTreeSet<String> = root.names()?.into_iter().filter_map(|name| name.into_string().ok()).collect();
    Ok(names.into_iter().collect())
}

#[cfg(test)]
mod tests;
