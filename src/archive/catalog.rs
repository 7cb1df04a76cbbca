//! The restic repository `cluster`, which has one snapshot for each backup: its manifest and its objects.

use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use rustic_core::repofile::{MasterKey, Metadata, Node, NodeType, SnapshotFile, SnapshotId};
use rustic_core::{BackupOptions, Credentials, IndexedFullStatus, OpenStatus, ReadSource, ReadSourceEntry};
use rustic_core::{Repository, RusticResult, TreeId};

use crate::backend::ResticBackend;
use crate::error::Error;
use crate::files::FileStore;
use crate::manifest::BackupManifest;
use crate::volume::{HOST, new_snapshot};
use shoal_model::SharedSort as _;

pub(crate) const CLUSTER: &str = "cluster";
const MANIFEST: &str = "manifest.json";
/// An unencrypted file as `shoal backup --plain` writes it.
const OBJECTS: &str = "objects.backup";

/// The backups of a repository.
#[derive(Debug, Default)]
pub struct BackupListing {
    /// Oldest first.
    pub backups: Vec<BackupManifest>,
    /// One message for each record that cannot be read.
    pub unreadable: Vec<String>,
    /// The snapshot and root tree of each backup, by the backup's ID.
    pub(crate) snapshots: Vec<(String, SnapshotId, TreeId)>,
    /// The snapshots of manifests that pruning has replaced with reduced ones, and not yet deleted.
    pub(crate) replaced: Vec<SnapshotId>,
}

pub(crate) struct BackupCatalog {
    pub backend: Arc<ResticBackend>,
    credentials: Credentials,
}

/// Files in memory, sorted by name.
struct MemorySource(Vec<(&'static str, Bytes)>);

impl BackupCatalog {
    pub(crate) fn new(store: Arc<dyn FileStore>, key: &MasterKey) -> Self {
        Self { backend: ResticBackend::new(store, CLUSTER.into()), credentials: Credentials::Masterkey(key.clone()) }
    }

    pub(crate) fn open(&self) -> Result<Repository<OpenStatus>, Error> {
        Ok(self.backend.repository()?.open(&self.credentials)?)
    }

    pub(crate) fn list(&self) -> Result<BackupListing, Error> {
        let repository = self.open()?;
        // Listed before the index is read, so that the index covers them while another backup is written.
        let ids: Vec<SnapshotId> = repository.list()?.collect();
        let repository = repository.to_indexed()?;
        let mut listing = BackupListing::default();
        let mut found: Vec<(BackupManifest, SnapshotId, TreeId)> = Vec::new();
        for id in ids {
            let read = repository.get_file::<SnapshotFile>(&id).map_err(Error::from).and_then(|snapshot| {
                let manifest = (snapshot.hostname == HOST).then(|| read_file(&repository, snapshot.tree, MANIFEST));
                manifest.map(|json| Ok((BackupManifest::parse(&json?)?, snapshot.tree))).transpose()
            });
            match read {
                Ok(None) => {}
                Ok(Some((manifest, tree))) => found.push((manifest, id, tree)),
                Err(error) => listing.unreadable.push(format!("failed to read snapshot {id} of {CLUSTER}: {error}")),
            }
        }
        found.shared_sort_by_key(|(manifest, id, _)| {
            (manifest.time.clone(), manifest.id.clone(), manifest.volumes.len(), *id)
        });
        for (manifest, id, tree) in found {
            if listing.backups.last().is_some_and(|last| last.id == manifest.id) {
                listing.replaced.push(id);
            } else {
                listing.snapshots.push((manifest.id.clone(), id, tree));
                listing.backups.push(manifest);
            }
        }
        Ok(listing)
    }

    pub(crate) fn objects(&self, tree: TreeId) -> Result<Vec<u8>, Error> {
        read_file(&self.open()?.to_indexed()?, tree, OBJECTS)
    }

    /// Stores the files of a backup. It exists once the backend has committed the snapshot.
    pub(crate) fn prepare(&self, manifest: &BackupManifest, objects: Bytes) -> Result<(), Error> {
        let json = serde_json::to_vec_pretty(manifest).map_err(std::io::Error::from)?;
        let source = MemorySource(vec![(MANIFEST, json.into()), (OBJECTS, objects)]);
        let mut options = BackupOptions::default().no_scan(true);
        options.parent_opts.force = true;
        let repository = self.open()?.to_indexed_ids()?;
        let mut snapshot = new_snapshot(&manifest.id);
        // Otherwise restic would take a backup that was just reduced for the latest.
        if let Ok(time) = manifest.time.parse::<jiff::Timestamp>() {
            snapshot.time = time.to_zoned(jiff::tz::TimeZone::UTC);
        }
        let snapshot = repository.archive(&options, &source, snapshot, &[PathBuf::from("/")])?;
        if snapshot.summary.is_none_or(|summary| summary.total_files_processed != source.0.len() as u64) {
            return Err(Error::Damaged("the cluster's objects were not stored".into()));
        }
        Ok(())
    }
}

impl ReadSource for MemorySource {
    type Open = Cursor<Bytes>;
    type Iter = std::vec::IntoIter<RusticResult<ReadSourceEntry<Self::Open>>>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        let entry = |(name, content): &(&str, Bytes)| {
            let mtime = Some(jiff::Timestamp::now());
            let metadata = Metadata { mode: Some(0o600), mtime, size: content.len() as u64, ..Metadata::default() };
            let node = Node::new_node(name.as_ref(), NodeType::File, metadata);
            Ok(ReadSourceEntry { path: Path::new("/").join(name), node, open: Some(Cursor::new(content.clone())) })
        };
        self.0.iter().map(entry).collect::<Vec<_>>().into_iter()
    }
}

fn read_file(repository: &Repository<IndexedFullStatus>, tree: TreeId, name: &str) -> Result<Vec<u8>, Error> {
    let mut content = Vec::new();
    repository.dump(&repository.node_from_path(tree, Path::new(name))?, &mut content)?;
    Ok(content)
}
