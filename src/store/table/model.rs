//! The table on a simulated disk: the plainest thing that keeps the contract. All rows are in memory and in one file, which each
//! batch replaces.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;

use super::{RowChange, Table, TableRows};
use crate::{Error, checked_file, damaged, disk_error};
use shoal_world::disk::Disk;

type Rows = Arc<BTreeMap<Bytes, Bytes>>;

/// See [`Table`].
pub struct ModelTable {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    rows: RwLock<Rows>,
}

impl ModelTable {
    /// See [`super::open`].
    pub fn open(disk: Arc<dyn Disk>, path: &Path, create: bool) -> Result<Self, Error> {
        let rows = if create { Some(Rows::default()) } else { checked_file::read(&*disk, path)? };
        let rows = rows.ok_or_else(|| damaged(path, "the table is missing"))?;
        Ok(Self { disk, path: path.to_owned(), rows: RwLock::new(rows) })
    }
}

impl Table for ModelTable {
    fn write(&self, batch: Vec<RowChange>) -> Result<(), Error> {
        let mut rows = BTreeMap::clone(&self.rows.read());
        for RowChange { key, value } in batch {
            match value {
                Some((header, body)) => rows.insert(key, [header, body.into()].concat().into()),
                None => rows.remove(&key),
            };
        }
        checked_file::write(&*self.disk, &self.path, &rows).map_err(|error| disk_error(&error))?;
        *self.rows.write() = Arc::new(rows);
        Ok(())
    }

    fn view(&self) -> Box<dyn TableRows> {
        Box::new(self.rows.read().clone())
    }

    fn file_bytes(&self) -> u64 {
        self.rows.read().iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
    }

    fn row_bytes(&self) -> Result<u64, Error> {
        Ok(self.file_bytes())
    }
}

impl TableRows for ModelTable {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        TableRows::get(&*self.rows.read(), key)
    }

    fn keys(&self, after: &[u8], limit: usize) -> Result<Vec<Bytes>, Error> {
        TableRows::keys(&*self.rows.read(), after, limit)
    }
}

impl TableRows for Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(BTreeMap::get(self, key).cloned())
    }

    fn keys(&self, after: &[u8], limit: usize) -> Result<Vec<Bytes>, Error> {
        let rows = self.range::<[u8], _>((Bound::Excluded(after), Bound::Unbounded));
        Ok(rows.take(limit).map(|(key, _)| key.clone()).collect())
    }
}
