//! The state machine's directory: which table holds the state, and how another one takes its place.
//!
//! The log is the durability of what came after the last checkpoint. Rooms: `rows` versions as rows, `state_table` one table
//! with its cache, `reader` all of a view in order, `incoming` a table that is filled from an image, `image_file` a worker's
//! copy, and the state of older releases.

mod image_file;
mod incoming;
mod read_retry;
mod reader;
mod rows;
mod state_table;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use self::incoming::IncomingState;
pub use self::reader::StateReader;
pub use self::state_table::{StateTable, StateView};
use super::encryption::Keyring;
use super::mvcc::{Checkpoint, Mvcc, RECLAIM_BYTES, StateHead};
use super::table::{self, RowChange};
use super::{Change, Error, checked_file, disk_error};
use shoal_world::disk::Disk;

/// Format of the state. Up to 3 it was one image.
pub const VERSION: u32 = 4;
/// The file that names the table.
const CURRENT: &str = "current";
/// Extension of tables.
const TABLE: &str = "table";
/// Extension of a batch that waits for its log.
const STAGED: &str = "batch";
/// Free space that must remain after a table is copied, beside as much again as the copy takes.
const COPY_HEADROOM: u64 = 64 << 20;

/// What all tables of a store share.
pub struct StateHome {
    /// Files.
    pub disk: Arc<dyn Disk>,
    /// Where they are.
    pub dir: PathBuf,
    /// What Secrets are encrypted with.
    pub keys: Option<Arc<Keyring>>,
    /// Bytes of values that are remembered of those that are only in a table.
    pub cache_bytes: u64,
    /// Whether the objects of a resource stay in memory.
    pub is_resident: fn(&str) -> bool,
    /// Why the state cannot be read any more; the store ends then.
    pub failed: watch::Sender<Option<Error>>,
    /// Number of the newest table.
    pub newest: AtomicU64,
    /// Held by each table that is being filled.
    pub filling: Arc<()>,
}

/// The directory. Calls block.
pub struct StateFiles {
    home: Arc<StateHome>,
    /// `None` before the first checkpoint, and on a worker.
    current: Option<Arc<StateTable>>,
    closed: bool,
    /// History that has expired since the table's garbage was last measured; the maximum before the first measurement.
    expired_bytes: u64,
}

#[derive(Serialize, Deserialize)]
struct Current {
    version: u32,
    table: u64,
}

impl StateHome {
    fn path_of(&self, table: u64) -> PathBuf {
        self.dir.join(format!("{table}.{TABLE}"))
    }

    /// Files by their extension, in order.
    fn files(&self, extension: &str) -> Result<Vec<PathBuf>, Error> {
        let mut names = self.disk.list(&self.dir).map_err(|error| disk_error(&error))?;
        names.retain(|name| name.extension().is_some_and(|own| own == extension));
        Ok(names)
    }

    fn remove(&self, files: impl IntoIterator<Item = PathBuf>) -> Result<(), Error> {
        let remove = |path: PathBuf| self.disk.remove(&path).and_then(|()| self.disk.sync_dir(&self.dir));
        files.into_iter().try_for_each(remove).map_err(|error| disk_error(&error))
    }

    /// Of the files with `extension`, the one that is named after revision `purged`.
    fn staged_at(&self, extension: &str, purged: Option<u64>) -> Result<Option<PathBuf>, Error> {
        let wanted = purged.map(|purged| self.dir.join(format!("{purged:020}.{extension}")));
        Ok(self.files(extension)?.into_iter().find(|path| Some(path) == wanted.as_ref()))
    }
}

impl StateFiles {
    /// Opens the directory of a worker, which is made.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn of_worker(home: Arc<StateHome>) -> Result<Self, Error> {
        // A name that the last process could not make durable must be, before anything builds on it.
        let made = home.disk.create_dir_all(&home.dir).and_then(|()| home.disk.sync_dir(&home.dir));
        made.map_err(|error| disk_error(&error))?;
        home.remove(home.files("draft")?)?;
        Ok(Self { home, current: None, closed: false, expired_bytes: u64::MAX })
    }

    /// Opens that of a replica whose log is `purged` so far. The image of an older release becomes a table.
    ///
    /// # Errors
    /// [`Error::Damaged`] with the file's name, [`Error::Newer`], and those of the disk.
    pub fn open(home: Arc<StateHome>, purged: Option<u64>) -> Result<Self, Error> {
        let mut this = Self::of_worker(home.clone())?;
        let current: Option<Current> = checked_file::read(&*home.disk, &home.dir.join(CURRENT))?;
        if let Some(Current { version, table }) = current {
            if version > VERSION {
                return Err(Error::Newer(format!(
                    "{}: the state has format {version} and this release reads {VERSION}: install the release that wrote it. \
                     Nothing was changed",
                    home.dir.display()
                )));
            }
            home.newest.store(table, Ordering::Relaxed);
            this.current = Some(StateTable::open(&home, table)?);
        }
        let image = image_file::of_replica(&home, purged)?;
        // Without the file that names it, a table may be all that is left of a log that was purged.
        if this.current.is_some() || purged.is_none() || image.is_some() || home.staged_at(STAGED, purged)?.is_some() {
            this.remove_other_tables().map_err(|error| disk_error(&error))?;
        }
        if let Some(image) = image.filter(|_| this.current.is_none()) {
            let mut incoming = IncomingState::new(&home)?;
            let head = image_file::read(&home, &image, &mut |versions| incoming.add(versions))?;
            this.install(incoming.finish(&head)?)?;
        }
        image_file::remove_all(&home)?;
        this.settle(purged)?;
        Ok(this)
    }

    fn remove_other_tables(&self) -> io::Result<()> {
        let own = self.current.as_ref().map(|table| table.path());
        let all = table::list(&*self.home.disk, &self.home.dir, TABLE)?;
        all.iter().filter(|path| Some(*path) != own.as_ref()).try_for_each(|path| table::remove(&*self.home.disk, path))
    }

    /// What all tables share.
    pub fn home(&self) -> &Arc<StateHome> {
        &self.home
    }

    /// Lets go of the files, which somebody else may open then.
    pub fn close(&mut self) {
        self.closed = true;
        self.current.iter().for_each(|table| table.close());
    }

    fn check_open(&self) -> Result<(), Error> {
        if self.closed { Err(Error::Unavailable) } else { Ok(()) }
    }

    /// The state of the last checkpoint, and its consensus part.
    ///
    /// # Errors
    /// [`Error::Damaged`] with the file's name, [`Error::Disk`].
    pub fn load(&self) -> Result<(Mvcc, Vec<u8>), Error> {
        match &self.current {
            Some(table) => StateReader::new(table.view())?.load(),
            None => image_file::load(&self.home),
        }
    }

    /// Makes a checkpoint durable; gives the table that has it.
    ///
    /// # Errors
    /// [`Error::DiskFull`], [`Error::Disk`]; the state is that of this checkpoint or of the last one then.
    pub fn write(&mut self, checkpoint: &Checkpoint) -> Result<Arc<StateTable>, Error> {
        let table = self.write_rows(rows::of_checkpoint(checkpoint, self.home.keys.as_deref())?)?;
        table.forget(&checkpoint.removed);
        self.expired_bytes = self.expired_bytes.saturating_add(checkpoint.expired_bytes);
        Ok(table)
    }

    /// Replaces the table by a copy if more than a third of its files is garbage, and returns the copy. fjall frees the
    /// space of removed rows only in later merges, and an idle store causes none.
    ///
    /// # Errors
    /// Those of the disk. A failure to name the copy also stops the store; both tables have the same rows.
    pub fn shrink(&mut self, is_cancelled: &dyn Fn() -> bool) -> Result<Option<Arc<StateTable>>, Error> {
        self.check_open()?;
        let Some(table) = &self.current else { return Ok(None) };
        let file_bytes = table.file_bytes();
        // The measurement reads every key, so it must not follow each small burst in a large store.
        if self.expired_bytes < file_bytes / 8 {
            return Ok(None);
        }
        let row_bytes = table.row_bytes()?;
        if file_bytes <= row_bytes + row_bytes / 2 + RECLAIM_BYTES {
            self.expired_bytes = 0;
            return Ok(None);
        }
        if self.home.disk.free(&self.home.dir).is_some_and(|free| free < 2 * row_bytes + COPY_HEADROOM) {
            return Ok(None);
        }
        // A failure to name the copy stops the store, so the copy gives way if something else fills the disk.
        let (disk, directory) = (self.home.disk.clone(), self.home.dir.clone());
        self.rewrite(&|| is_cancelled() || disk.free(&directory).is_some_and(|free| free < COPY_HEADROOM / 2))
    }

    /// The size of the table's files, in bytes.
    pub fn file_bytes(&self) -> u64 {
        self.current.as_deref().map_or(0, StateTable::file_bytes)
    }

    /// Replaces the table by a copy, and returns the copy; `None` if there is no table or the copy was cancelled.
    ///
    /// # Errors
    /// As [`Self::shrink`].
    pub(crate) fn rewrite(&mut self, is_cancelled: &dyn Fn() -> bool) -> Result<Option<Arc<StateTable>>, Error> {
        let Some(table) = &self.current else { return Ok(None) };
        let Some(copy) = table.copy(is_cancelled)? else { return Ok(None) };
        // After a failure the next start may find either table, so neither may be written any more.
        self.install(copy.clone()).inspect_err(|error| drop(self.home.failed.send_replace(Some(error.clone()))))?;
        self.expired_bytes = 0;
        Ok(Some(copy))
    }

    fn write_rows(&mut self, batch: Vec<RowChange>) -> Result<Arc<StateTable>, Error> {
        self.check_open()?;
        let table = self.current.clone().map_or_else(|| StateTable::create(&self.home), Ok)?;
        table.write_with_head(batch)?;
        if !table.is_named() {
            self.install(table.clone())?;
        }
        Ok(table)
    }

    /// Makes `table` the state, and lets the last one go.
    ///
    /// # Errors
    /// Those of the disk; either may be the state after a restart then.
    pub fn install(&mut self, table: Arc<StateTable>) -> Result<(), Error> {
        self.check_open()?;
        table.keep(true);
        let former = self.current.replace(table.clone()).filter(|former| !Arc::ptr_eq(former, &table));
        if let Some(former) = &former {
            former.retain_keys();
        }
        let current = Current { version: VERSION, table: table.number() };
        // The table's own name first.
        let named = self.home.disk.sync_dir(&self.home.dir);
        let named = named.and_then(|()| checked_file::write(&*self.home.disk, &self.home.dir.join(CURRENT), &current));
        named.map_err(|error| disk_error(&error))?;
        table.set_named();
        former.inspect(|former| former.keep(false));
        Ok(())
    }

    /// Makes a checkpoint durable beside the state, which takes it in once the log ends before it: see [`Self::settle`].
    ///
    /// # Errors
    /// Those of the disk.
    pub fn stage(&self, checkpoint: &Checkpoint) -> Result<(), Error> {
        let path = self.home.dir.join(format!("{:020}.{STAGED}", checkpoint.head.applied.0));
        let batch = rows::of_checkpoint(checkpoint, self.home.keys.as_deref())?;
        checked_file::write(&*self.home.disk, &path, &batch).map_err(|error| disk_error(&error))
    }

    /// Takes the staged checkpoint in where the log was purged up to exactly its end, and removes any other.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub fn settle(&mut self, purged: Option<u64>) -> Result<(), Error> {
        if let Some(path) = self.home.staged_at(STAGED, purged)?
            && let Some(batch) = checked_file::read(&*self.home.disk, &path)?
        {
            self.write_rows(batch)?;
        }
        self.home.remove(self.home.files(STAGED)?)
    }

    /// Writes a worker's copy; gives its bytes.
    ///
    /// # Errors
    /// Those of the disk; the last one is still there.
    pub fn write_copy(&self, head: &StateHead, versions: impl Iterator<Item = Change>) -> Result<u64, Error> {
        image_file::write(&self.home, head, versions)
    }

    /// Writes every Secret again, with the newest key.
    ///
    /// # Errors
    /// [`Error::Unavailable`] while a leader's state comes in, which may have been begun with an older key; those of the table.
    pub fn encrypt_again(&self) -> Result<(), Error> {
        // After a failed `install`, the next start may open the former table, which needs the old keys.
        let is_unnamed = self.current.as_ref().is_some_and(|table| !table.is_named());
        if is_unnamed || Arc::strong_count(&self.home.filling) > 1 {
            return Err(Error::Unavailable);
        }
        self.current.as_ref().map_or(Ok(()), |table| table.encrypt_again())
    }
}
