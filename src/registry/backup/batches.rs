//! Divides the writes of a restore's plan into batches, and reads their objects from the backup.

use std::collections::{BTreeMap, VecDeque};
use std::io::{Read, Seek};

use bytes::Bytes;

use super::{Batch, RestoreWrite};
use crate::token_keys;
use shoal_model::ObjectKey;
use shoal_plan::cluster::restore::order::Stage;
use shoal_store::Txn;
use shoal_store::backup::{BackupReader, Error};

/// Maximum number of writes in a batch. The check of the mark is one more operation.
pub const BATCH_WRITES: usize = Txn::MAX_OPS - 1;
/// A batch with more than one object has at most this many bytes of objects.
const BATCH_BYTES: usize = 1024 * 1024;

#[derive(Debug)]
pub(super) enum Planned {
    /// Write the backup's object at this key.
    Copy(ObjectKey),
    /// Send this write.
    Write(RestoreWrite),
}

/// The batches of a plan. No batch spans two stages.
pub struct Batches<R> {
    stages: BTreeMap<Stage, VecDeque<Planned>>,
    /// The backup, while the current stage reads it.
    reader: Option<BackupReader<R>>,
    /// The backup, between stages.
    source: Option<R>,
    /// The write that did not fit into the previous batch.
    carried: Option<RestoreWrite>,
}

impl<R: Read + Seek> Batches<R> {
    pub(super) fn new(stages: BTreeMap<Stage, VecDeque<Planned>>, backup: R) -> Self {
        Self { stages, reader: None, source: Some(backup), carried: None }
    }

    /// The next batch; `None` after the last.
    ///
    /// # Errors
    /// If the backup cannot be read, or has changed since the plan was made.
    pub fn next_batch(&mut self) -> Result<Option<Batch>, Error> {
        let mut writes: Vec<RestoreWrite> = self.carried.take().into_iter().collect();
        let mut bytes: usize = writes.iter().map(size).sum();
        while writes.len() < BATCH_WRITES && !self.stages.is_empty() {
            let Some(write) = self.next_of_stage()? else {
                if writes.is_empty() {
                    continue;
                }
                break;
            };
            // The import takes two operations, so it gets a batch of its own. It is the first write of its stage.
            if token_keys::is_secret(&write.key) {
                writes.push(write);
                break;
            }
            bytes += size(&write);
            if bytes > BATCH_BYTES && !writes.is_empty() {
                self.carried = Some(write);
                break;
            }
            writes.push(write);
        }
        Ok((!writes.is_empty()).then_some(Batch(writes)))
    }

    /// The next write of the current stage. At the end of the stage, moves to the next one and returns `None`.
    fn next_of_stage(&mut self) -> Result<Option<RestoreWrite>, Error> {
        match self.stages.values_mut().next().and_then(VecDeque::pop_front) {
            Some(Planned::Write(write)) => Ok(Some(write)),
            Some(Planned::Copy(key)) => self.find(&key).map(|value| Some(RestoreWrite { key, value: Some(value) })),
            None => {
                self.stages.pop_first();
                if let Some(reader) = self.reader.take() {
                    self.source = Some(reader.into_source());
                }
                Ok(None)
            }
        }
    }

    fn find(&mut self, key: &ObjectKey) -> Result<Bytes, Error> {
        if let Some(source) = self.source.take() {
            self.reader = Some(reopen(source)?);
        }
        while let Some(object) = self.reader.as_mut().map(BackupReader::next_object).transpose()?.flatten() {
            if object.key == *key {
                return Ok(object.value);
            }
        }
        Err(Error::Damaged("the file changed during the restore"))
    }
}

pub(super) fn reopen<R: Read + Seek>(mut source: R) -> Result<BackupReader<R>, Error> {
    source.rewind()?;
    BackupReader::open(source)
}

fn size(write: &RestoreWrite) -> usize {
    write.value.as_ref().map_or(0, Bytes::len)
}
