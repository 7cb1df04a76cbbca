//! A repository, and a node that runs real jobs on directories over an in-memory connection.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicIsize, AtomicU64, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::coordinator::{BackupCoordinator, BackupOrder, HostedVolume, VolumeHosts};
use crate::directory::DirectoryStore;
use crate::error::Error;
use crate::files::{ByteRange, FileStore};
use crate::generated_key::GeneratedKey;
use crate::job::{JobOutcome, JobStream, JobVolume, VolumeJob};
use crate::manifest::BackupManifest;
use crate::remote::{RemoteStore, serve_store};
use crate::repository::BackupRepository;
use crate::source::VolumeCapture;
use crate::volume::VolumeRepository;
use crate::worker::{JobLink, receive_job, serve_job};
use shoal_model::Timestamp;

pub const PASSPHRASE: &str = "correct horse";
pub const OBJECTS: &[u8] = b"the cluster's objects";

pub struct Rig {
    pub dir: TempDir,
    pub repository: Arc<BackupRepository>,
    /// Jobs take the volumes to be settled if this is an hour ahead.
    pub clock_offset: jiff::SignedDuration,
    /// The bytes of volume data that jobs have read.
    pub read_bytes: Arc<AtomicU64>,
    runtime: Runtime,
}

/// A directory whose disk is full after a number of writes.
pub struct FillingStore {
    pub directory: DirectoryStore,
    pub writes_left: AtomicIsize,
}

impl Rig {
    /// With a new repository in `repo`.
    pub fn new() -> Self {
        Self::with_store(|path| Arc::new(DirectoryStore(path)))
    }

    pub fn with_store(store: impl FnOnce(PathBuf) -> Arc<dyn FileStore>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let repository = BackupRepository::open_in(store(dir.path().join("repo")), "repo", PASSPHRASE, true).unwrap();
        let clock_offset = jiff::SignedDuration::from_hours(1);
        Self {
            dir,
            repository: Arc::new(repository),
            clock_offset,
            read_bytes: Arc::default(),
            runtime: Runtime::new().unwrap(),
        }
    }

    /// With a repository of automatic copies in `repo`, which a holder serves until `is_full` is set.
    pub fn held(key: &GeneratedKey, is_full: Arc<AtomicBool>) -> Self {
        let (dir, runtime) = (tempfile::tempdir().unwrap(), Runtime::new().unwrap());
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let files = Arc::new(DirectoryStore(dir.path().join("repo")));
        let admit =
            move |_| if is_full.load(Ordering::Relaxed) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) };
        runtime.spawn(async move {
            receive_job(&mut far).await.unwrap();
            serve_store(Box::new(far), files, Arc::new(admit)).await;
        });
        let job = VolumeJob::Hold { repository: key.repository_name(), is_pruning: false };
        let store = runtime.block_on(RemoteStore::open("holder", Box::new(near), &job)).unwrap();
        let repository = Arc::new(BackupRepository::held(Arc::new(store), key).unwrap());
        repository.prepare_held().unwrap();
        Self { dir, repository, clock_offset: jiff::SignedDuration::from_hours(1), read_bytes: Arc::default(), runtime }
    }

    pub fn path(&self, relative: &str) -> PathBuf {
        self.dir.path().join(relative)
    }

    /// Backs up the directories or files of these names. The node of `unreachable` is down.
    pub fn back_up(&self, names: &[&str]) -> Result<BackupManifest, Error> {
        let groups = names.iter().map(|name| vec![self.volume(name, name)]).collect();
        let time = format!("{:.6}", jiff::Timestamp::now());
        let order =
            BackupOrder { objects: OBJECTS.into(), groups, manifest: BackupManifest { time, ..Default::default() } };
        let coordinator = BackupCoordinator::new(self, self.repository.clone(), self.repository.lease()?);
        self.runtime.block_on(coordinator.back_up(order))
    }

    /// Restores the first volume of `backup` to `to`, which exists unless the volume is an image.
    pub fn restore(&self, backup: &BackupManifest, to: &str) -> Result<PathBuf, String> {
        let saved = &backup.volumes[0];
        if !saved.name.contains("image") {
            fs::create_dir(self.path(to)).unwrap();
        }
        let coordinator = BackupCoordinator::new(self, self.repository.clone(), self.repository.lease_for_reading());
        self.runtime.block_on(coordinator.restore(
            &self.volume(&saved.name, to),
            &saved.content,
            false,
            Default::default(),
        ))?;
        Ok(self.path(to))
    }

    pub fn problems(&self) -> Vec<String> {
        self.repository.verify(&self.repository.list().unwrap())
    }

    pub fn ids(&self) -> Vec<String> {
        self.repository.list().unwrap().backups.into_iter().map(|backup| backup.id).collect()
    }

    /// The files below a directory of the repository, with their sizes.
    pub fn files(&self, directory: &str) -> Vec<(String, u64)> {
        DirectoryStore(self.path("repo")).list(directory).unwrap()
    }

    /// The node of this rig takes the volume's object to be its path.
    fn volume(&self, name: &str, path: &str) -> HostedVolume {
        let object = self.path(path).display().to_string().into();
        let node = if name == "unreachable" { name } else { "node" };
        HostedVolume { name: name.into(), claim: format!("default/{name}"), node: node.into(), object }
    }
}

#[async_trait]
impl VolumeHosts for Rig {
    async fn connect(&self, node: &str) -> Result<Box<dyn JobStream>, String> {
        if node == "unreachable" {
            return Err("no route".into());
        }
        let (near, far) = tokio::io::duplex(1 << 20);
        let began = Timestamp::parse(&(jiff::Timestamp::now() + self.clock_offset).to_string()).unwrap();
        let read_bytes = self.read_bytes.clone();
        self.runtime.spawn(serve_job(Box::new(far), move |job, link| async move {
            tokio::task::spawn_blocking(move || work(job, &link, began, read_bytes))
                .await
                .unwrap()
                .map_err(|error| error.to_string())
        }));
        Ok(Box::new(near))
    }

    async fn locate(&self, volume: &str) -> Result<Option<String>, String> {
        Ok((volume != "deleted").then(|| if volume == "unreachable" { volume } else { "node" }.to_owned()))
    }
}

fn work(job: VolumeJob, link: &JobLink, began: Timestamp, read_bytes: Arc<AtomicU64>) -> Result<JobOutcome, Error> {
    let open = |volume: &JobVolume| VolumeRepository::new(Arc::new(link.clone()), &volume.name, &volume.key);
    let path = |volume: &JobVolume| PathBuf::from(OsStr::from_bytes(&volume.object));
    match job {
        VolumeJob::Survey(_)
        | VolumeJob::CheckTrash(_)
        | VolumeJob::Inventory
        | VolumeJob::ProbeDirectory(_)
        | VolumeJob::CheckImported(_)
        | VolumeJob::Scan(_)
        | VolumeJob::Holdings { .. }
        | VolumeJob::Hold { .. }
        | VolumeJob::Import(_)
        | VolumeJob::Recover { .. }
        | VolumeJob::RestoreImages(_) => Err(Error::Invalid("unexpected job".into())),
        VolumeJob::Save { backup_id, volumes } => {
            let meter = Arc::new(move |bytes| {
                read_bytes.fetch_add(bytes, Ordering::Relaxed);
                Ok(())
            });
            let capture =
                VolumeCapture { path: path(&volumes[0]), is_copy: false, began, max_excess_bytes: 1 << 30, meter };
            Ok(JobOutcome::Saved(vec![open(&volumes[0])?.save(&backup_id, capture)?.commit()?]))
        }
        VolumeJob::Restore { volume, content, .. } => {
            open(&volume)?.restore(&content, &path(&volume), &link.meter()).map(|()| JobOutcome::Restored)
        }
    }
}

impl FileStore for FillingStore {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        self.directory.list(directory)
    }

    fn directories(&self, directory: &str) -> io::Result<Vec<String>> {
        self.directory.directories(directory)
    }

    fn read(&self, path: &str, range: Option<ByteRange>) -> io::Result<Bytes> {
        self.directory.read(path, range)
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.spend()?;
        self.directory.write(path, content)
    }

    /// Removals fail too, which interrupts pruning. Locks are released, as they would expire.
    fn remove(&self, path: &str) -> io::Result<()> {
        if !path.starts_with("locks/") {
            self.spend()?;
        }
        self.directory.remove(path)
    }
}

impl FillingStore {
    fn spend(&self) -> io::Result<()> {
        if self.writes_left.fetch_sub(1, Ordering::Relaxed) > 0 {
            Ok(())
        } else {
            Err(io::ErrorKind::StorageFull.into())
        }
    }
}

/// Bytes that do not compress.
pub fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

/// Creates a directory with every kind of entry that needs no privilege.
pub fn fill(root: &Path) {
    fs::create_dir_all(root.join("dir/empty")).unwrap();
    fs::write(root.join("dir/file"), "content").unwrap();
    fs::write(root.join("dir.txt"), "").unwrap();
    fs::write(root.join(OsStr::from_bytes(b"odd \xff\\\"\n")), "name").unwrap();
    fs::hard_link(root.join("dir/file"), root.join("link")).unwrap();
    symlink("/etc", root.join("outside")).unwrap();
    nix::unistd::mkfifo(&root.join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    File::create(root.join("sparse")).unwrap().write_all_at(b"end", 3 << 20).unwrap();
    xattr::set(root.join("dir/file"), "user.note", b"\0kept").unwrap();
    fs::set_permissions(root.join("dir/file"), Permissions::from_mode(0o4750)).unwrap();
    fs::set_permissions(root, Permissions::from_mode(0o3770)).unwrap();
}

/// A digest of names, contents, owners, modes, times, attributes and links.
pub fn digest(path: &Path) -> String {
    shoal_transfer::digest(path, &|| false).unwrap().to_string()
}
