//! The files of automatic backups in a node's data directory, and their key.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use shoal_mesh::identity::write_private;
use shoal_model::Timestamp;
use shoal_plan::cluster::automatic_backups::{self, AutomaticBackup, DIRECTORY, KEY_FILE};
use shoal_store::backup::encryption::{generate_identity, recipient_of};

/// All methods block.
#[derive(Clone)]
pub(super) struct BackupDirectory {
    pub data: PathBuf,
    /// The start of the UID of `kube-system`. A cluster that is founded after the loss of the store has another, so its
    /// backups displace none of those that must be restored.
    pub cluster: String,
}

impl BackupDirectory {
    pub fn path(&self, backup: AutomaticBackup) -> PathBuf {
        self.own().join(backup.file_name())
    }

    pub fn create(&self) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(self.own())
    }

    /// The backups of this cluster, oldest first.
    pub fn list(&self) -> io::Result<Vec<AutomaticBackup>> {
        Ok(backups_in(&self.own())?.into_keys().collect())
    }

    /// The backups of every cluster.
    pub fn list_all(&self) -> io::Result<BTreeMap<AutomaticBackup, PathBuf>> {
        let mut all = BTreeMap::new();
        for directory in entries(&self.data.join(DIRECTORY))?.iter().filter(|path| path.is_dir()) {
            all.append(&mut backups_in(directory)?);
        }
        Ok(all)
    }

    /// Deletes expired backups, and the drafts of a process that was killed. No backup may be in progress.
    pub fn prune(&self, now: Timestamp) -> io::Result<()> {
        let expired = automatic_backups::expired(&self.list()?, now).into_iter().map(|backup| self.path(backup));
        let drafts = entries(&self.own())?.into_iter().filter(|path| path.extension().is_some_and(|end| end == "part"));
        expired.chain(drafts).try_for_each(fs::remove_file)
    }

    /// Deletes the backups of this cluster, and the key unless it opens those of another.
    pub fn remove(&self) -> io::Result<()> {
        if self.own().try_exists()? {
            fs::remove_dir_all(self.own())?;
        }
        let key = self.data.join(KEY_FILE);
        if key.try_exists()? && self.list_all()?.is_empty() {
            fs::remove_file(key)?;
        }
        Ok(())
    }

    /// The identity for a new backup: `shared`, or else the last one of the key file, or else a new one. The key file
    /// gets it, and keeps the others for the older backups.
    pub fn identity(&self, shared: Option<String>) -> io::Result<String> {
        let path = self.data.join(KEY_FILE);
        let bytes = if path.try_exists()? { fs::read(&path)? } else { Vec::new() };
        let text = String::from_utf8_lossy(&bytes);
        // A damaged line would make the whole file unreadable for a restore.
        let mut known: Vec<&str> = text.lines().filter(|line| recipient_of(line).is_some()).collect();
        let shared = shared.filter(|shared| recipient_of(shared).is_some());
        let identity = shared.or_else(|| known.last().map(|last| (*last).to_owned())).unwrap_or_else(generate_identity);
        if !known.contains(&identity.as_str()) {
            known.push(&identity);
        }
        write_private(&path, format!("{}\n", known.join("\n")).as_bytes()).map_err(io::Error::other)?;
        Ok(identity)
    }

    fn own(&self) -> PathBuf {
        self.data.join(DIRECTORY).join(&self.cluster)
    }
}

fn backups_in(directory: &Path) -> io::Result<BTreeMap<AutomaticBackup, PathBuf>> {
    let mut backups = BTreeMap::new();
    for path in entries(directory)? {
        if let Some(backup) = path.file_name().and_then(|name| AutomaticBackup::parse(name.to_str()?)) {
            backups.insert(backup, path);
        }
    }
    Ok(backups)
}

/// A missing directory is empty.
fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        found => found?.map(|entry| Ok(entry?.path())).collect(),
    }
}
