//! A side store's directory: a table with the last checkpoint, and a journal of the changes since. No writer waits for either.
//!
//! A checkpoint merges files of the table, which is too much for every second. The journal is frames of length, checksum and
//! [`ChangeBatch`]; whatever is torn or damaged in it ends it.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::copy::{ChangeBatch, SideCopy};
use crate::persisted::{StateFiles, StateHome};
use crate::{Error, StoreOptions, damaged, disk_error};
use shoal_model::message_pack;
use shoal_model::{ResourceId, Revision};
use shoal_world::World;

/// Bytes of journal after which a checkpoint is written in its place.
const JOURNAL_BYTES: u64 = 4 << 20;
/// Bound on what is read of a journal: that, and a last frame with the largest object.
const JOURNAL_READ: u64 = 4 * JOURNAL_BYTES;
/// Bytes of values that are remembered of those that are only in the table.
const CACHE_BYTES: u64 = 4 << 20;
/// Versions that are left to the table at a time, while nobody else reads or writes.
const RELEASED: usize = 256;

/// The directory, which is made when there is something to write. Calls block.
pub struct SideFiles {
    home: Arc<StateHome>,
    state: Option<StateFiles>,
    /// Which copy they hold; `None` before they were read, and once they are closed.
    generation: Option<u64>,
    /// Up to which revision.
    written: Revision,
    /// Where the journal ends; `None` where that is not known, and a checkpoint must come next.
    journal_end: Option<u64>,
    journal_bytes: u64,
    closed: bool,
}

impl SideFiles {
    /// `spoiled` is told where the table turns out to be damaged.
    pub fn new(
        resource: ResourceId,
        options: &StoreOptions,
        world: &World,
        spoiled: watch::Sender<Option<Error>>,
    ) -> Self {
        let home = Arc::new(StateHome {
            disk: world.disk.clone(),
            dir: options.dir.join(resource.to_string()),
            keys: None,
            cache_bytes: options.cache_bytes.min(CACHE_BYTES),
            is_resident: |_| false,
            failed: spoiled,
            newest: Default::default(),
            filling: Arc::default(),
        });
        let journal_bytes = options.snapshot_bytes.min(JOURNAL_BYTES);
        let (written, journal_end) = (Revision(0), Some(0));
        Self { home, state: None, generation: None, written, journal_end, journal_bytes, closed: false }
    }

    /// Puts what the directory has in the place of `copy`, which is empty.
    ///
    /// # Errors
    /// [`Error::Damaged`], [`Error::Newer`], those of the disk. The copy is to be replaced then, which empties the directory.
    pub fn load(&mut self, copy: &Mutex<SideCopy>) -> Result<(), Error> {
        if self.closed {
            return Ok(());
        }
        self.generation = Some(copy.lock().generation);
        if self.home.disk.list(&self.home.dir).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            return Ok(());
        }
        let (state, head) = self.state.insert(StateFiles::open(self.home.clone(), None)?).load()?;
        let mut found = copy.lock().emptied();
        if state.table().is_some() {
            let head = message_pack::decode(&head).map_err(|_| damaged(&self.home.dir, "its header is invalid"))?;
            found = found.restored(state, head);
        }
        self.journal_end = Some(self.replay(&mut found).map_err(|error| disk_error(&error))?);
        let mut copy = copy.lock();
        copy.replace(found);
        (self.generation, self.written) = (Some(copy.generation), copy.revision());
        Ok(())
    }

    /// Writes what the directory lacks of `copy`: nothing where only revisions were left out.
    ///
    /// # Errors
    /// Those of the disk; the next call makes up for it.
    pub fn flush(&mut self, copy: &Mutex<SideCopy>) -> Result<(), Error> {
        while let Some(held) = self.generation {
            let (generation, changes) = {
                let copy = copy.lock();
                (copy.generation, copy.changes(self.written))
            };
            match (changes, self.journal_end.filter(|end| *end < self.journal_bytes)) {
                _ if generation != held => self.empty(generation)?,
                (Some(changes), _) if changes.entries.is_empty() => break,
                (Some(changes), Some(end)) => {
                    self.append(&changes, end)?;
                    if !changes.more {
                        break;
                    }
                }
                _ => return self.checkpoint(copy),
            }
        }
        Ok(())
    }

    /// Writes a checkpoint of `copy`, and frees the disk space of its expired history.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn reclaim(&mut self, copy: &Mutex<SideCopy>) -> Result<(), Error> {
        let state = {
            let copy = copy.lock();
            if Some(copy.generation) != self.generation {
                return Ok(());
            }
            copy.state.clone()
        };
        self.checkpoint(copy)?;
        // No writer waits for these files, and `Retention::max_bytes` limits the copy.
        if let Some(table) = self.state()?.shrink(&|| false)? {
            let original = state.write().replace_table(table);
            drop(original);
        }
        Ok(())
    }

    /// Lets go of the files; nothing is written afterwards.
    pub fn close(&mut self) {
        (self.generation, self.closed) = (None, true);
        self.state.iter_mut().for_each(StateFiles::close);
    }

    /// Takes in the frames that follow `copy`; gives where they end. Those before a checkpoint stay where the power went
    /// just after it.
    fn replay(&self, copy: &mut SideCopy) -> io::Result<u64> {
        let file = match self.home.disk.open(&self.journal(), false) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            file => file?,
        };
        let mut bytes = vec![0; usize::try_from(file.len()?.min(JOURNAL_READ)).map_err(io::Error::other)?];
        file.read_at(0, &mut bytes)?;
        let mut rest = &bytes[..];
        while let Some((changes, after)) = frame(rest)
            && copy.take(changes).is_ok()
        {
            rest = after;
        }
        Ok((bytes.len() - rest.len()) as u64)
    }

    fn append(&mut self, changes: &ChangeBatch, end: u64) -> Result<(), Error> {
        let body = rmp_serde::to_vec(changes).map_err(|_| Error::Invalid)?;
        let length = u32::try_from(body.len()).map_err(|_| Error::Invalid)?;
        let frame = [&length.to_le_bytes()[..], &crc32fast::hash(&body).to_le_bytes(), &body].concat();
        self.state()?;
        // After a failed sync nothing behind it would be found.
        self.journal_end = None;
        let write = || {
            let mut file = self.home.disk.open(&self.journal(), true)?;
            file.write_at(end, &frame)?;
            file.sync()?;
            if end == 0 { self.home.disk.sync_dir(&self.home.dir) } else { Ok(()) }
        };
        write().map_err(|error| disk_error(&error))?;
        (self.journal_end, self.written) = (Some(end + frame.len() as u64), changes.upto);
        Ok(())
    }

    fn checkpoint(&mut self, copy: &Mutex<SideCopy>) -> Result<(), Error> {
        let (state, checkpoint) = {
            let copy = copy.lock();
            if Some(copy.generation) != self.generation {
                return Ok(());
            }
            let mut checkpoint = copy.state.write().checkpoint();
            checkpoint.head.consensus = rmp_serde::to_vec(&copy.head).map_err(|_| Error::Invalid)?;
            (copy.state.clone(), checkpoint)
        };
        self.journal_end = None;
        let table = self.state()?.write(&checkpoint)?;
        state.write().wrote(&checkpoint, table);
        for written in checkpoint.written.chunks(RELEASED) {
            state.write().release(written);
        }
        copy.lock().unwritten = 0;
        self.written = checkpoint.head.applied;
        let emptied = self.home.disk.open(&self.journal(), true).and_then(|mut file| file.set_len(0));
        emptied.map_err(|error| disk_error(&error))?;
        self.journal_end = Some(0);
        Ok(())
    }

    /// Removes all that the directory has, for another copy.
    fn empty(&mut self, generation: u64) -> Result<(), Error> {
        self.state.take().iter_mut().for_each(StateFiles::close);
        let disk = &self.home.disk;
        let files = disk.list(&self.home.dir).unwrap_or_default();
        files.iter().try_for_each(|file| disk.remove(file)).map_err(|error| disk_error(&error))?;
        if !files.is_empty() {
            // That removes the tables, now that no file names one.
            self.state()?;
        }
        (self.generation, self.written, self.journal_end) = (Some(generation), Revision(0), Some(0));
        Ok(())
    }

    fn state(&mut self) -> Result<&mut StateFiles, Error> {
        let state = self.state.take().map_or_else(|| StateFiles::open(self.home.clone(), None), Ok)?;
        Ok(self.state.insert(state))
    }

    fn journal(&self) -> PathBuf {
        self.home.dir.join("journal")
    }
}

/// The frame that `bytes` begin with, and what follows it.
fn frame(bytes: &[u8]) -> Option<(ChangeBatch, &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    let (body, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let body = Some(body).filter(|body| crc32fast::hash(body) == u32::from_le_bytes(*checksum))?;
    Some((message_pack::decode(body).ok()?, rest))
}
