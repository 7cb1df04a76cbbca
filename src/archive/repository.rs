//! A backup repository as its owner uses it: creating it, adding and reading backups, checking and pruning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustic_core::repofile::{Chunker, MasterKey, SnapshotId};
use rustic_core::{ConfigOptions, Credentials, FileType, KeyOptions, LimitOption, OpenStatus};
use rustic_core::{PruneOptions, ReadBackend as _, Repository, WriteBackend as _};

use crate::backend::ResticBackend;
use crate::catalog::{BackupCatalog, BackupListing, CLUSTER};
use crate::check::{check, is_whole};
use crate::directory::DRAFT_SUFFIX;
use crate::error::Error;
use crate::files::FileStore;
use crate::generated_key::{GeneratedKey, add_key_file};
use crate::held::held_versions;
use crate::location::{RepositoryLocation, RepositorySecrets};
use crate::lock::{LockMode, RepositoryLock};
use crate::manifest::BackupManifest;
use crate::retention::Expiry;
use crate::volume::{HOST, VOLUMES, VolumeKey, VolumeRepository, tree_id};
use shoal_model::CollectTree as _;

/// The chunk size in a volume's stored configuration. Each backup chooses its own: see `volume::chunk_bytes`.
const VOLUME_CHUNK_SIZE: &str = "256 KiB";
/// Objects shift when one is added, so their chunks are defined by content.
const OBJECT_CHUNK_SIZE: &str = "64 KiB";
/// A backup holds about five packs in memory.
const PACK_SIZE: &str = "16 MiB";
const LOCK_ATTEMPTS: usize = 30;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of reported problems for each volume.
const MAX_PROBLEMS: usize = 10;

/// An open repository. All methods block.
pub struct BackupRepository {
    store: Arc<dyn FileStore>,
    key: MasterKey,
    passphrase: String,
    /// Whether the passphrase is that of a [`GeneratedKey`].
    is_generated: bool,
}

/// Protects the repository from pruning while it exists. Dropping it blocks.
pub struct RepositoryLease(Option<RepositoryLock>);

impl RepositoryLease {
    pub(crate) fn release(&self) {
        if let Some(lock) = &self.0 {
            lock.release();
        }
    }
}

impl BackupRepository {
    /// Opens the repository at `location`. With `may_create`, a missing repository is created.
    pub fn open(location: &RepositoryLocation, secrets: &RepositorySecrets, may_create: bool) -> Result<Self, Error> {
        Self::open_in(location.connect(secrets)?, &location.to_string(), secrets.first_line()?, may_create)
    }

    pub(crate) fn open_in(
        store: Arc<dyn FileStore>,
        name: &str,
        passphrase: &str,
        may_create: bool,
    ) -> Result<Self, Error> {
        let backend = ResticBackend::new(store.clone(), CLUSTER.into());
        let credentials = Credentials::password(passphrase);
        let opened = |key| Self { store: store.clone(), key, passphrase: passphrase.to_owned(), is_generated: false };
        if !backend.exists()? {
            if !may_create {
                return Err(Error::Absent(name.into()));
            }
            let _lock = RepositoryLock::acquire(&store, LockMode::Exclusive)?;
            if !backend.exists()? {
                return create(&*store, &backend, name, &credentials).map(opened);
            }
        }
        match backend.repository()?.open(&credentials) {
            Ok(repository) => Ok(opened(repository.key())),
            Err(error) if error.is_incorrect_password() => Err(Error::WrongPassphrase(name.into())),
            Err(error) => Err(error.into()),
        }
    }

    /// The repository of automatic copies in `store`. Nothing is read yet.
    pub fn held(store: Arc<dyn FileStore>, key: &GeneratedKey) -> Result<Self, Error> {
        Ok(Self { store, key: key.master_key()?, passphrase: key.passphrase().to_owned(), is_generated: true })
    }

    /// Creates a repository of automatic copies if it is missing.
    pub fn prepare_held(&self) -> Result<(), Error> {
        let backend = ResticBackend::new(self.store.clone(), CLUSTER.into());
        if !backend.exists()? {
            let _lock = RepositoryLock::acquire(&self.store, LockMode::Exclusive)?;
            add_key_file(&backend, &self.key, &self.passphrase)?;
            let credentials = Credentials::Masterkey(self.key.clone());
            backend.repository()?.init(&credentials, &KeyOptions::default(), &catalog_options())?;
        }
        Ok(())
    }

    /// Takes a lease for writing. It waits a minute for pruning to end.
    pub fn lease(&self) -> Result<RepositoryLease, Error> {
        let mut remaining = LOCK_ATTEMPTS;
        loop {
            match RepositoryLock::acquire(&self.store, LockMode::Shared) {
                Err(Error::Locked(_)) if remaining > 0 => std::thread::sleep(LOCK_RETRY_INTERVAL),
                result => return result.map(|lock| RepositoryLease(Some(lock))),
            }
            remaining -= 1;
        }
    }

    /// Takes a lease if that is possible. A restore must also work from a read-only or full repository, and after the
    /// process that pruned it was killed. Without a lease, pruning can make a read fail, but not return wrong data.
    pub fn lease_for_reading(&self) -> RepositoryLease {
        RepositoryLease(RepositoryLock::acquire(&self.store, LockMode::Shared).ok())
    }

    pub fn list(&self) -> Result<BackupListing, Error> {
        self.catalog(&self.store).list()
    }

    /// The objects of the backup `id`, in the format of an unencrypted backup file.
    pub fn objects(&self, listing: &BackupListing, id: &str) -> Result<Vec<u8>, Error> {
        let found = listing.snapshots.iter().find(|(backup, ..)| backup == id);
        let (.., tree) = found.ok_or_else(|| Error::Invalid(format!("the repository has no backup {id}")))?;
        self.catalog(&self.store).objects(*tree)
    }

    /// Reads, decrypts and hashes all data of the listed backups. Returns one message for each problem.
    pub fn verify(&self, listing: &BackupListing) -> Vec<String> {
        let mut problems = listing.unreadable.clone();
        let trees: Vec<_> = listing.snapshots.iter().map(|(.., tree)| *tree).collect();
        let found = self.catalog(&self.store).open().and_then(|repository| check(&repository, &trees));
        problems.extend(describe_problems(CLUSTER, found));
        let mut volumes: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for volume in listing.backups.iter().flat_map(|backup| &backup.volumes) {
            volumes.entry(&volume.name).or_default().push(&volume.content);
        }
        for (name, contents) in volumes {
            let trees: Result<BTreeSet<_>, _> = contents.into_iter().map(tree_id).collect();
            let found = trees.and_then(|trees| check(&self.volume(&self.store, name)?.open()?, &Vec::from_iter(trees)));
            problems.extend(describe_problems(&format!("{VOLUMES}/{name}"), found));
        }
        problems
    }

    /// The volumes whose newest version lacks a file, or has a damaged index or tree.
    pub fn find_damaged(&self) -> Result<BTreeSet<String>, Error> {
        let backups = self.list()?.backups;
        let mut damaged = BTreeSet::new();
        for (name, versions) in held_versions(&backups) {
            let trees: Result<Vec<_>, _> = versions.iter().take(1).map(|(_, saved)| tree_id(&saved.content)).collect();
            let found = trees.and_then(|trees| is_whole(&self.volume(&self.store, name)?.open()?, &trees));
            damaged.extend((!found.unwrap_or(false)).then(|| name.to_owned()));
        }
        // A store that has failed altogether says nothing about the volumes.
        self.store.directories(VOLUMES).map(|_| damaged).map_err(Error::from)
    }

    /// Applies the result of `select`, and deletes all data that no backup needs. Returns the deleted backups' IDs.
    ///
    /// Fails with [`Error::Locked`] if any lease exists. It can be interrupted at any point and run again.
    pub fn prune(&self, select: impl FnOnce(&[BackupManifest]) -> Expiry) -> Result<BTreeSet<String>, Error> {
        let lock = RepositoryLock::acquire(&self.store, LockMode::Exclusive)?;
        let store = lock.store();
        let catalog = self.catalog(&store);
        let mut listing = list_all(&catalog)?;
        let Expiry { deleted: expired, mut reduced } = select(&listing.backups);
        reduced.retain(|manifest| !listing.backups.contains(manifest));
        // On a full disk a backup stays whole, and the deletions below free the space for the next run.
        let replace = |manifest: &BackupManifest| -> Result<(), Error> {
            catalog.prepare(manifest, self.objects(&listing, &manifest.id)?.into())?;
            Ok(catalog.backend.commit_snapshot()?)
        };
        let mut first_error = reduced.iter().try_for_each(replace).err();
        if !reduced.is_empty() {
            listing = list_all(&catalog)?;
        }
        let snapshots = listing.snapshots.iter().filter(|(backup, ..)| expired.contains(backup));
        listing.replaced.extend(snapshots.map(|(_, id, _)| *id));
        collect_garbage(&catalog.open()?, &listing.replaced)?;
        remove_drafts(&*store, CLUSTER)?;
        listing.backups.retain(|backup| !expired.contains(&backup.id));
        for name in store.directories(VOLUMES)? {
            if let Err(error) = self.prune_volume(&store, &name, &listing.backups) {
                first_error.get_or_insert(Error::Damaged(format!("{VOLUMES}/{name}: {error}")));
            }
        }
        first_error.map_or(Ok(expired), Err)
    }

    /// The key of a volume's repository.
    pub(crate) fn volume_key(&self, name: &str) -> VolumeKey {
        VolumeKey::derive(&self.key, name)
    }

    /// The files, for as long as `lease` is valid.
    pub(crate) fn files(&self, lease: &RepositoryLease) -> Arc<dyn FileStore> {
        lease.0.as_ref().map_or_else(|| self.store.clone(), RepositoryLock::store)
    }

    /// Creates a volume's repository if it is missing.
    pub(crate) fn prepare_volume(&self, lease: &RepositoryLease, name: &str) -> Result<(), Error> {
        let volume = self.volume(&self.files(lease), name)?;
        if !volume.backend.exists()? {
            let mut options = config_options(VOLUME_CHUNK_SIZE);
            options.set_chunker = Some(Chunker::FixedSize);
            // rustic sets up a compressor for each chunk, which at the default level doubles the cost of a small one.
            options.set_compression = Some(1);
            volume.backend.repository()?.init(&volume.credentials, &KeyOptions::default(), &options)?;
        }
        // Only restic needs the key file.
        if !volume.backend.list(FileType::Key)?.is_empty() {
            return Ok(());
        }
        if self.is_generated {
            return add_key_file(&volume.backend, &self.volume_key(name).master_key()?, &self.passphrase);
        }
        Ok(volume.open()?.add_key(&self.passphrase, &KeyOptions::default()).map(drop)?)
    }

    /// Writes the objects and the manifest. The backup exists from then on.
    pub(crate) fn commit(
        &self,
        lease: &RepositoryLease,
        manifest: &BackupManifest,
        objects: Bytes,
    ) -> Result<(), Error> {
        let lock = lease.0.as_ref().ok_or_else(|| Error::Locked("the repository is not locked".into()))?;
        let catalog = self.catalog(&lock.store());
        catalog.prepare(manifest, objects)?;
        lock.confirm()?;
        Ok(catalog.backend.commit_snapshot()?)
    }

    fn prune_volume(&self, store: &Arc<dyn FileStore>, name: &str, backups: &[BackupManifest]) -> Result<(), Error> {
        let Some(volume) = self.volume(store, name).ok() else { return Ok(()) };
        if !volume.backend.exists()? {
            return Ok(());
        }
        let saved = backups.iter().flat_map(|backup| backup.volumes.iter().map(move |volume| (backup, volume)));
        let needed: Vec<_> = saved.filter(|(_, volume)| volume.name == name).collect();
        // This needs no free space, and works on a damaged copy. Only Shoal writes to these repositories.
        if self.is_generated && needed.is_empty() {
            remove_drafts(&**store, &volume.backend.location())?;
            return remove_repository(&volume.backend);
        }
        let repository = volume.open()?;
        let snapshots = repository.get_all_snapshots()?;
        let mut unneeded: BTreeSet<_> =
            snapshots.iter().filter(|one| one.hostname == HOST).map(|one| one.id).collect_tree();
        for (backup, volume) in needed {
            let tree = tree_id(&volume.content)?;
            // rustic keeps only data that a snapshot references, so a missing snapshot would lose the backup's data.
            let own = snapshots.iter().filter(|one| one.tree == tree).max_by_key(|one| one.tags.contains(&backup.id));
            match own {
                Some(snapshot) => drop(unneeded.remove(&snapshot.id)),
                None => return Err(Error::Damaged(format!("the snapshot of backup {} is missing", backup.id))),
            }
        }
        collect_garbage(&repository, &unneeded.iter().copied().collect::<Vec<_>>())?;
        remove_drafts(&**store, &volume.backend.location())?;
        if unneeded.len() == snapshots.len() { remove_repository(&volume.backend) } else { Ok(()) }
    }

    fn catalog(&self, store: &Arc<dyn FileStore>) -> BackupCatalog {
        BackupCatalog::new(store.clone(), &self.key)
    }

    fn volume(&self, store: &Arc<dyn FileStore>, name: &str) -> Result<VolumeRepository, Error> {
        VolumeRepository::new(store.clone(), name, &self.volume_key(name))
    }
}

fn create(
    store: &dyn FileStore,
    backend: &Arc<ResticBackend>,
    name: &str,
    credentials: &Credentials,
) -> Result<MasterKey, Error> {
    if !store.directories(VOLUMES)?.is_empty() || !backend.list(FileType::Pack)?.is_empty() {
        return Err(Error::Invalid(format!(
            "{name} has no {CLUSTER}/config but holds other data in {VOLUMES} or {CLUSTER}; use an empty location"
        )));
    }
    // An interrupted creation leaves a key that would be found in place of the new one.
    for key in backend.list(FileType::Key)? {
        backend.remove(FileType::Key, &key, false)?;
    }
    Ok(backend.repository()?.init(credentials, &KeyOptions::default(), &catalog_options())?.key())
}

fn catalog_options() -> ConfigOptions {
    let mut options = config_options(OBJECT_CHUNK_SIZE);
    options.set_chunk_min_size = options.set_chunk_size;
    options
}

/// Fails if a manifest is unreadable, because the data that it needs is then unknown.
fn list_all(catalog: &BackupCatalog) -> Result<BackupListing, Error> {
    let mut listing = catalog.list()?;
    match listing.unreadable.pop() {
        Some(problem) => Err(Error::Damaged(problem)),
        None => Ok(listing),
    }
}

fn config_options(chunk_size: &str) -> ConfigOptions {
    let mut options = ConfigOptions::default();
    options.set_chunk_size = chunk_size.parse().ok();
    options.set_datapack_size = PACK_SIZE.parse().ok();
    options.set_datapack_growfactor = Some(0);
    options
}

/// Deletes `snapshots`, and then the data that no other snapshot references. The caller holds the exclusive lock.
fn collect_garbage(repository: &Repository<OpenStatus>, snapshots: &[SnapshotId]) -> Result<(), Error> {
    repository.delete_snapshots(snapshots)?;
    let mut options = PruneOptions::default().instant_delete(true).fast_repack(true);
    options.max_unused = LimitOption::Percentage(10);
    options.max_repack = LimitOption::Percentage(25);
    Ok(repository.prune(&options, repository.prune_plan(&options)?)?)
}

/// No file is removed before those that refer to it.
fn remove_repository(backend: &ResticBackend) -> Result<(), Error> {
    for kind in [FileType::Snapshot, FileType::Index, FileType::Pack, FileType::Key, FileType::Config] {
        backend.list(kind)?.iter().try_for_each(|id| backend.remove(kind, id, false))?;
    }
    Ok(())
}

fn remove_drafts(store: &dyn FileStore, directory: &str) -> Result<(), Error> {
    let files = store.list(directory)?;
    Ok(files.iter().filter(|(path, _)| path.ends_with(DRAFT_SUFFIX)).try_for_each(|(path, _)| store.remove(path))?)
}

fn describe_problems(directory: &str, found: Result<Vec<String>, Error>) -> Vec<String> {
    let problems = found.unwrap_or_else(|error| vec![error.to_string()]);
    problems.iter().take(MAX_PROBLEMS).map(|problem| format!("{directory}: {problem}")).collect()
}
