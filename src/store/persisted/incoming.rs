//! A new table that is filled from an image, a batch at a time.

use std::sync::Arc;

use super::state_table::BATCH_BYTES;
use super::{StateHome, StateTable, rows};
use crate::mvcc::StateHead;
use crate::table::RowChange;
use crate::{Change, ChangeKind, Error};

/// Bytes that a row is counted with beside its value.
const ROW_OVERHEAD: usize = 256;

/// A state on its way in. Where it is dropped, its files go.
pub struct IncomingState {
    table: Arc<StateTable>,
    batch: Vec<RowChange>,
    bytes: usize,
    versions: u64,
    objects: usize,
    _filling: Arc<()>,
}

impl IncomingState {
    /// Makes the table.
    ///
    /// # Errors
    /// Those of the disk; so for the others.
    pub fn new(home: &Arc<StateHome>) -> Result<Self, Error> {
        let (filling, table) = (home.filling.clone(), StateTable::create(home)?);
        Ok(Self { table, batch: Vec::new(), bytes: 0, versions: 0, objects: 0, _filling: filling })
    }

    /// Takes the next versions of an image.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn add(&mut self, versions: Vec<Change>) -> Result<(), Error> {
        for change in versions {
            self.batch.push(rows::version(&(&change).into(), self.versions, self.table.home.keys.as_deref())?);
            self.bytes += change.record.value.len() + ROW_OVERHEAD;
            self.versions += 1;
            self.objects += usize::from(change.kind == ChangeKind::Created);
            self.objects = self.objects.saturating_sub(usize::from(change.kind == ChangeKind::Deleted));
        }
        if self.bytes >= BATCH_BYTES {
            self.bytes = 0;
            self.table.write(std::mem::take(&mut self.batch))?;
        }
        Ok(())
    }

    /// Writes the rest. The table is to be installed while this lives: see [`super::StateFiles::encrypt_again`].
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn finish(&mut self, head: &StateHead) -> Result<Arc<StateTable>, Error> {
        self.batch.push(rows::head(head, self.objects)?);
        self.table.write(std::mem::take(&mut self.batch))?;
        Ok(self.table())
    }

    /// The table.
    pub fn table(&self) -> Arc<StateTable> {
        self.table.clone()
    }
}
