//! The table below the state machine: ordered rows on a disk, changed in batches.
//!
//! The contract: a batch is atomic, and durable when it is reported; one that fails is there whole or not at all; a view never
//! changes; what was damaged is an error and never another row. `lsm` keeps it with fjall, `model` on the simulator's disk.

mod lsm;
mod model;
#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::lsm::FjallTable;
use self::model::ModelTable;
use super::Error;
use super::record::PackedRecord;
use shoal_world::disk::Disk;

/// Bound on a row's key, in bytes.
pub const MAX_KEY_BYTES: usize = u16::MAX as usize;

/// A row that is written or removed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RowChange {
    /// Not empty, and at most once in a batch.
    pub key: Bytes,
    /// In two parts, which are read back as one: a header needs no copy of what follows it. `None` removes the row.
    pub value: Option<(Bytes, RowBody)>,
}

/// The second part of a row's value. It is serialized as its bytes.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(from = "Bytes", into = "Bytes")]
pub enum RowBody {
    Whole(Bytes),
    /// Unpacked only while the row is written, so a large batch needs little memory.
    Packed(Arc<PackedRecord>),
}

impl RowChange {
    /// Writes `value` under `key`.
    pub fn put(key: Bytes, value: Bytes) -> Self {
        Self { key, value: Some((Bytes::new(), value.into())) }
    }

    /// The bytes of its key and value.
    pub fn size(&self) -> usize {
        let value = match &self.value {
            Some((header, RowBody::Whole(body))) => header.len() + body.len(),
            Some((header, RowBody::Packed(body))) => header.len() + body.size(),
            None => 0,
        };
        self.key.len() + value
    }
}

impl From<Bytes> for RowBody {
    fn from(bytes: Bytes) -> Self {
        Self::Whole(bytes)
    }
}

impl From<RowBody> for Bytes {
    fn from(body: RowBody) -> Self {
        match body {
            RowBody::Whole(bytes) => bytes,
            RowBody::Packed(packed) => packed.json(),
        }
    }
}

/// Rows to read. Calls block. Errors: [`Error::Damaged`], [`Error::Disk`], and [`Error::Unavailable`] once the table was closed or,
/// for a view, opened again.
pub trait TableRows: Send + Sync + 'static {
    /// One row.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error>;
    /// The first `limit` keys after `after`, in order. Large values are not read for that.
    fn keys(&self, after: &[u8], limit: usize) -> Result<Vec<Bytes>, Error>;
}

/// Rows as of the last batch. One call at a time writes.
pub trait Table: TableRows {
    /// Makes `batch` durable; [`Error::DiskFull`] and [`Error::Disk`] leave the table usable.
    fn write(&self, batch: Vec<RowChange>) -> Result<(), Error>;
    /// The rows as they are now.
    fn view(&self) -> Box<dyn TableRows>;
    /// The disk space of its files, including that of removed rows.
    fn file_bytes(&self) -> u64;
    /// About the disk space that a new table with the same rows needs. Reads every key.
    fn row_bytes(&self) -> Result<u64, Error>;
    /// Lets go of the files.
    fn close(&self) {}
}

/// Opens the table at `path`; `create` says that it is a new one.
///
/// # Errors
/// [`Error::Damaged`] with the path, [`Error::Locked`], and those of the disk.
pub fn open(disk: &Arc<dyn Disk>, path: &Path, create: bool) -> Result<Box<dyn Table>, Error> {
    Ok(if disk.is_system() {
        Box::new(FjallTable::open(disk.clone(), path, create)?)
    } else {
        Box::new(ModelTable::open(disk.clone(), path, create)?)
    })
}

/// The tables in `dir`: whatever ends with `extension`.
///
/// # Errors
/// As the disk says.
pub fn list(disk: &dyn Disk, dir: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    let mut all = if disk.is_system() {
        std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?
    } else {
        disk.list(dir)?
    };
    all.retain(|path| path.extension().is_some_and(|own| own == extension));
    Ok(all)
}

/// Removes a table that is not open.
///
/// # Errors
/// As the disk says.
pub fn remove(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    if disk.is_system() { std::fs::remove_dir_all(path) } else { disk.remove(path) }
}
