//! One table of a state, and the cache of the versions that are only there.

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;

use super::read_retry::ReadRetry;
use super::{StateHome, rows};
use crate::encryption::{ENCRYPTED, Keyring};
use crate::mvcc::StateHead;
use crate::table::{self, RowChange, Table, TableRows};
use crate::{Change, Error, Record, damaged};
use shoal_model::{ObjectKey, Revision};

/// Bytes that a cached version is counted with beside its value.
const CACHED_OVERHEAD: u64 = 320;
/// Keys that are read at a time.
const PAGE_KEYS: usize = 1024;
/// A batch that is not a checkpoint is closed once it holds this many bytes.
pub const BATCH_BYTES: usize = 16 << 20;

/// A table. Its files go with it unless it is kept.
pub struct StateTable {
    pub(super) home: Arc<StateHome>,
    number: u64,
    table: Box<dyn Table>,
    retry: ReadRetry,
    cache: Mutex<Cache<(ObjectKey, Revision), Arc<Record>, ByBytes>>,
    kept: AtomicBool,
    /// Whether a start is known to find it.
    named: AtomicBool,
    /// Set when another table replaces this one. See [`Self::retain_keys`].
    retained_keys: OnceLock<Keyring>,
}

/// A table as it was at one moment.
pub struct StateView {
    pub(super) table: Arc<StateTable>,
    pub(super) rows: Box<dyn TableRows>,
    /// The keys when the view was created. A rotation does not re-encrypt compacted rows that only this view has.
    keys: Option<Keyring>,
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<(ObjectKey, Revision), Arc<Record>> for ByBytes {
    fn weight(&self, _: &(ObjectKey, Revision), record: &Arc<Record>) -> u64 {
        record.value.len() as u64 + CACHED_OVERHEAD
    }
}

impl StateTable {
    pub(super) fn open(home: &Arc<StateHome>, number: u64) -> Result<Arc<Self>, Error> {
        Self::new(home, number, false)
    }

    pub(super) fn create(home: &Arc<StateHome>) -> Result<Arc<Self>, Error> {
        Self::new(home, home.newest.fetch_add(1, Ordering::Relaxed) + 1, true)
    }

    fn new(home: &Arc<StateHome>, number: u64, create: bool) -> Result<Arc<Self>, Error> {
        let path = home.path_of(number);
        if create {
            // Where a start could not tell that it is of no use.
            let _ = table::remove(&*home.disk, &path);
        }
        let table = table::open(&home.disk, &path, create)?;
        let cache = Mutex::new(Cache::with_weighter(home.cache_bytes, ByBytes));
        let (kept, named) = (AtomicBool::new(!create), AtomicBool::new(!create));
        let retry = ReadRetry::new(home.disk.clone(), path.join("version"));
        let retained_keys = OnceLock::new();
        Ok(Arc::new(Self { home: home.clone(), number, table, retry, cache, kept, named, retained_keys }))
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    pub(super) fn path(&self) -> PathBuf {
        self.home.path_of(self.number)
    }

    pub(super) fn keep(&self, kept: bool) {
        self.kept.store(kept, Ordering::Relaxed);
    }

    pub(super) fn is_named(&self) -> bool {
        self.named.load(Ordering::Relaxed)
    }

    pub(super) fn set_named(&self) {
        self.named.store(true, Ordering::Relaxed);
    }

    /// Keeps the current keys in memory until the last reader drops this table, which must not be written any more.
    /// A key rotation encrypts only the current table again, and then destroys the keys that a replaced table needs.
    pub(super) fn retain_keys(&self) {
        if let Some(keys) = &self.home.keys {
            self.retained_keys.get_or_init(|| keys.snapshot());
        }
    }

    pub(super) fn damaged(&self, what: &str) -> Error {
        damaged(&self.path(), what)
    }

    pub(super) fn write(&self, batch: Vec<RowChange>) -> Result<(), Error> {
        self.table.write(batch).inspect_err(|error| self.note(error))
    }

    /// Writes a batch whose last row is a head, in place of the one before.
    pub(super) fn write_with_head(&self, mut batch: Vec<RowChange>) -> Result<(), Error> {
        let mut former = self.table.keys(&[rows::HEAD], usize::MAX).inspect_err(|error| self.note(error))?;
        former.retain(|key| batch.last().is_none_or(|head| head.key != *key));
        batch.extend(former.into_iter().map(|key| RowChange { key, value: None }));
        self.write(batch)
    }

    /// The rows as they are now.
    pub fn view(self: &Arc<Self>) -> StateView {
        let (keys, rows) = self.home.keys.as_ref().map(|keys| keys.snapshot_with(|| self.table.view())).unzip();
        StateView { table: self.clone(), rows: rows.unwrap_or_else(|| self.table.view()), keys }
    }

    /// Lets go of the files.
    pub fn close(&self) {
        self.table.close();
    }

    /// Whether the objects of a resource stay in memory.
    pub fn is_resident(&self, resource: &str) -> bool {
        (self.home.is_resident)(resource)
    }

    /// Keeps a version in memory for a while.
    pub fn remember(&self, record: Arc<Record>) {
        self.cache.lock().insert((record.key.clone(), record.modified), record);
    }

    /// Drops versions from the cache.
    pub(super) fn forget(&self, versions: &[(ObjectKey, Revision)]) {
        for version in versions {
            self.cache.lock().remove(version);
        }
    }

    /// See [`Table::file_bytes`].
    pub(super) fn file_bytes(&self) -> u64 {
        self.table.file_bytes()
    }

    /// See [`Table::row_bytes`].
    pub(super) fn row_bytes(&self) -> Result<u64, Error> {
        self.table.row_bytes().inspect_err(|error| self.note(error))
    }

    /// A new table with the same rows; `None` if it was cancelled. This table must not be written during the call.
    pub(super) fn copy(&self, is_cancelled: &dyn Fn() -> bool) -> Result<Option<Arc<Self>>, Error> {
        let copy = Self::create(&self.home)?;
        let mut after = Bytes::new();
        let mut batch = Vec::new();
        let mut bytes = 0;
        loop {
            let keys = self.table.keys(&after, PAGE_KEYS).inspect_err(|error| self.note(error))?;
            let Some(last) = keys.last() else { break };
            after = last.clone();
            for key in keys {
                if is_cancelled() {
                    return Ok(None);
                }
                if bytes >= BATCH_BYTES {
                    bytes = 0;
                    copy.write(std::mem::take(&mut batch))?;
                }
                let value = self.table.get(&key).inspect_err(|error| self.note(error))?;
                let row = RowChange::put(key, value.ok_or_else(|| self.damaged("a row has no value"))?);
                bytes += row.size();
                batch.push(row);
            }
        }
        copy.write(batch)?;
        Ok(Some(copy))
    }

    fn cached(
        &self,
        key: &ObjectKey,
        at: Revision,
        read: impl FnOnce() -> Result<Change, Error>,
    ) -> Result<Arc<Record>, Error> {
        if let Some(record) = self.cache.lock().get(&(key.clone(), at)) {
            return Ok(record.clone());
        }
        let record = read()?.record;
        self.remember(record.clone());
        Ok(record)
    }

    /// A version that the table has. One that cannot be read after retries ends the store, and is an object without a value until then.
    pub fn record(&self, key: &ObjectKey, at: Revision) -> Arc<Record> {
        let missing = || self.damaged(&format!("{key} is missing"));
        let read = self.cached(key, at, || Ok(self.retry.run(|| self.newest(key, at))?.ok_or_else(missing)?.0));
        read.unwrap_or_else(|error| {
            self.fail(error);
            Record::copied(key.clone(), at, Bytes::new())
        })
    }

    /// A Secret's key may be destroyed between the reading of its row and its use.
    fn newest(&self, key: &ObjectKey, at: Revision) -> Result<Option<(Change, u64)>, Error> {
        let read = || self.read(&*self.table, self.retained_keys.get().or(self.home.keys.as_deref()), key, at);
        read().or_else(|_| read()).inspect_err(|error| self.note(error))
    }

    fn read(
        &self,
        rows: &dyn TableRows,
        keys: Option<&Keyring>,
        key: &ObjectKey,
        at: Revision,
    ) -> Result<Option<(Change, u64)>, Error> {
        let decode = |value| rows::read_version((key, at), value, keys);
        rows.get(&rows::key(key, at))?.map(decode).transpose().map_err(|what| self.damaged(what))
    }

    /// Damage ends the store, unless that has another table by now.
    pub(super) fn note(&self, error: &Error) {
        if matches!(error, Error::Damaged(_)) && self.kept.load(Ordering::Relaxed) {
            self.fail(error.clone());
        }
    }

    fn fail(&self, error: Error) {
        self.home.failed.send_modify(|failed| {
            failed.get_or_insert(error);
        });
    }

    pub(super) fn encrypt_again(&self) -> Result<(), Error> {
        ENCRYPTED.into_iter().try_for_each(|resource| self.encrypt_resource_again(resource))
    }

    fn encrypt_resource_again(&self, resource: &str) -> Result<(), Error> {
        let prefix = [resource.as_bytes(), &[0]].concat();
        let (mut after, mut batch, mut bytes) = (Bytes::from(prefix.clone()), Vec::new(), 0);
        loop {
            let mut keys = self.table.keys(&after, PAGE_KEYS)?;
            keys.retain(|key| key.starts_with(&prefix));
            let Some(last) = keys.last() else { return if batch.is_empty() { Ok(()) } else { self.write(batch) } };
            after = last.clone();
            for (key, at) in keys.iter().filter_map(|key| rows::read_key(key, None)) {
                let Some((change, place)) = self.newest(&key, at)? else { continue };
                batch.push(rows::version(&(&change).into(), place, self.home.keys.as_deref())?);
                bytes += change.record.value.len();
                if bytes >= BATCH_BYTES {
                    bytes = 0;
                    self.write(std::mem::take(&mut batch))?;
                }
            }
        }
    }
}

impl Drop for StateTable {
    fn drop(&mut self) {
        self.table.close();
        if !self.kept.load(Ordering::Relaxed) {
            // The next start removes what stays.
            let _ = table::remove(&*self.home.disk, &self.path());
        }
    }
}

impl fmt::Debug for StateTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path().fmt(f)
    }
}

impl StateView {
    /// All that is no version, and how many objects there are.
    ///
    /// # Errors
    /// See [`TableRows`].
    pub fn head(&self) -> Result<(StateHead, usize), Error> {
        let key = self.rows.keys(&[rows::HEAD], 1)?.pop();
        let value = key.map(|key| self.rows.get(&key)).transpose()?.flatten();
        value.and_then(|value| rows::read_head(&value)).ok_or_else(|| self.table.damaged("the header is missing"))
    }

    /// A version that the view has.
    ///
    /// # Errors
    /// See [`TableRows`].
    pub fn record(&self, key: &ObjectKey, at: Revision) -> Result<Arc<Record>, Error> {
        self.table.cached(key, at, || Ok(self.version(key, at)?.0))
    }

    /// Versions never change: where the view has outlived its files or a Secret's key, the table's own will do.
    pub(super) fn version(&self, key: &ObjectKey, at: Revision) -> Result<(Change, u64), Error> {
        match self.table.read(&*self.rows, self.keys.as_ref(), key, at) {
            Ok(Some(version)) => Ok(version),
            _ => self.table.newest(key, at)?.ok_or(Error::Unavailable),
        }
    }
}
