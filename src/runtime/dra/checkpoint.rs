//! The directory `dra` in the data directory: a file for each claim in `claims`, and one for each driver in `drivers`.

use std::collections::BTreeSet;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;

use crate::Error;
use crate::images::digest::Digest;
use crate::volume::persistent::{unless_missing, write_durably};
use shoal_model::CollectTree as _;
use shoal_node::devices::ClaimRecord;
use shoal_world::task::spawn_blocking;

/// Held by the thread that accesses a file. A write outlives a caller that is cancelled, and the next must wait for it.
static ACCESS: Mutex<()> = Mutex::new(());

/// Durable state. Nothing is created before the first driver registers.
#[derive(Debug, Clone)]
pub struct ClaimCheckpoint {
    claims: PathBuf,
    drivers: PathBuf,
}

impl ClaimCheckpoint {
    /// The checkpoint of a node with this data directory.
    pub fn new(data: &Path) -> Self {
        Self { claims: data.join("dra/claims"), drivers: data.join("dra/drivers") }
    }

    /// All records. One that cannot be decoded is skipped: a pod that uses its claim prepares it again.
    pub async fn records(&self) -> Result<Vec<ClaimRecord>, Error> {
        access(self.claims.clone(), |directory| {
            let mut records = Vec::new();
            for path in entries(directory)?.into_iter().filter(|path| path.extension().is_none()) {
                match serde_json::from_slice(&fs::read(&path)?) {
                    Ok(record) => records.push(record),
                    Err(error) => {
                        tracing::error!(path = %path.display(), %error, "failed to decode a ResourceClaim's record");
                    }
                }
            }
            Ok(records)
        })
        .await
    }

    /// Writes a record unless it is unchanged. A record without pods is removed.
    pub async fn save(&self, record: &ClaimRecord) -> Result<(), Error> {
        let record = record.clone();
        access(self.claims.join(Digest::of(record.uid.as_bytes()).hex()), move |path| {
            if record.pods.is_empty() {
                return unless_missing(fs::remove_file(path)).map(drop);
            }
            let bytes = serde_json::to_vec(&record)?;
            if unless_missing(fs::read(path))?.as_ref() == Some(&bytes) {
                return Ok(());
            }
            create_parent(path)?;
            write_durably(path, &bytes)
        })
        .await
    }

    /// The drivers that have registered, and whose ResourceSlices have not been removed since.
    pub async fn drivers(&self) -> Result<BTreeSet<String>, Error> {
        let paths = access(self.drivers.clone(), entries).await?;
        Ok(paths.iter().filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect_tree())
    }

    /// Adds a driver. [`super::DraPlugin::new`] has checked that its name is a file name.
    pub async fn add_driver(&self, name: &str) -> Result<(), Error> {
        access(self.drivers.join(name), |path| {
            create_parent(path)?;
            fs::File::options().create(true).append(true).open(path).map(drop)
        })
        .await
    }

    /// Removes a driver.
    pub async fn remove_driver(&self, name: &str) -> Result<(), Error> {
        access(self.drivers.join(name), |path| unless_missing(fs::remove_file(path)).map(drop)).await
    }
}

async fn access<T: Send + 'static>(
    path: PathBuf,
    job: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let done = spawn_blocking(move || {
        let _held = ACCESS.lock();
        job(&path).map_err(|error| Error::System(format!("failed to access {}: {error}", path.display())))
    });
    done.await.unwrap_or_else(|error| Err(Error::System(error.to_string())))
}

fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    unless_missing(fs::read_dir(directory))?.into_iter().flatten().map(|entry| Ok(entry?.path())).collect()
}

fn create_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| fs::DirBuilder::new().recursive(true).mode(0o700).create(parent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn dra_checkpoint_survives_a_damaged_record() {
        let data = tempfile::tempdir().unwrap();
        let checkpoint = ClaimCheckpoint::new(data.path());
        assert_eq!(checkpoint.records().await.unwrap(), []);
        assert!(!data.path().join("dra").exists());

        let mut record = ClaimRecord { uid: "../u".into(), pods: ["p".to_owned()].into(), ..ClaimRecord::default() };
        checkpoint.save(&record).await.unwrap();
        fs::write(data.path().join("dra/claims/damaged"), "{").unwrap();
        assert_eq!(ClaimCheckpoint::new(data.path()).records().await.unwrap(), [record.clone()]);
        record.pods.clear();
        checkpoint.save(&record).await.unwrap();
        assert_eq!(checkpoint.records().await.unwrap(), []);
    }
}
