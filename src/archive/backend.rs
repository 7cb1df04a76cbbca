//! Presents one directory of a [`FileStore`] to rustic as a repository in restic's layout.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::repofile::KeyFile;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};
use rustic_core::{Repository, RepositoryBackends, RepositoryOptions};

use crate::error::Error;
use crate::files::{ByteRange, FileStore, read_if_present};
use shoal_model::json_text;

/// A read of a chunk fetches this much of its pack, because the following chunks are usually needed next.
const READ_AHEAD_BYTES: u32 = 2 << 20;
/// The same for the first read of a pack. A later backup's pack often holds only a few chunks of a file.
const FIRST_READ_BYTES: u32 = 256 << 10;
/// The number of fetched parts that are cached. A volume's small files alternate between the packs of many backups.
const MAX_WINDOWS: usize = 32;
/// Maximum memory for deriving a key from the passphrase. Shoal's own key files need 128 MiB.
const MAX_SCRYPT_BYTES: u128 = 1 << 30;

/// One restic repository.
pub(crate) struct ResticBackend {
    store: Arc<dyn FileStore>,
    directory: String,
    windows: Mutex<VecDeque<PackWindow>>,
    /// rustic skips a file that it cannot read and still writes the snapshot, so the snapshot waits here until the
    /// caller has checked it.
    held_snapshot: Mutex<Option<(String, Bytes)>>,
}

struct PackWindow {
    pack: Id,
    offset: u32,
    content: Bytes,
}

impl ResticBackend {
    pub(crate) fn new(store: Arc<dyn FileStore>, directory: String) -> Arc<Self> {
        Arc::new(Self { store, directory, windows: Mutex::default(), held_snapshot: Mutex::default() })
    }

    /// The repository, not yet opened. It keeps no cache on disk.
    pub(crate) fn repository(self: &Arc<Self>) -> Result<Repository<()>, Error> {
        let options = RepositoryOptions::default().no_cache(true);
        Ok(Repository::new(&options, &RepositoryBackends::new(self.clone(), None))?)
    }

    pub(crate) fn exists(&self) -> Result<bool, Error> {
        Ok(!self.list(FileType::Config)?.is_empty())
    }

    /// Writes the snapshot file of the last archive operation.
    pub(crate) fn commit_snapshot(&self) -> io::Result<()> {
        let (path, content) =
            self.held_snapshot.lock().take().ok_or_else(|| io::Error::other("no snapshot was taken"))?;
        self.store.write(&path, content)
    }

    fn path(&self, kind: FileType, id: &Id) -> String {
        let hex = id.to_hex();
        let name = hex.as_str();
        match kind {
            FileType::Config => format!("{}/config", self.directory),
            FileType::Pack => format!("{}/data/{}/{name}", self.directory, name.get(..2).unwrap_or_default()),
            _ => format!("{}/{}/{name}", self.directory, kind.dirname()),
        }
    }

    fn cached(&self, pack: &Id, range: ByteRange) -> Option<Bytes> {
        let mut windows = self.windows.lock();
        let position = windows.iter().position(|window| window.pack == *pack && window.slice(range).is_some())?;
        let window = windows.remove(position)?;
        let content = window.slice(range);
        windows.push_front(window);
        content
    }
}

impl PackWindow {
    fn slice(&self, range: ByteRange) -> Option<Bytes> {
        let start = range.offset.checked_sub(self.offset)? as usize;
        let end = start + range.length as usize;
        (end <= self.content.len()).then(|| self.content.slice(start..end))
    }
}

impl ReadBackend for ResticBackend {
    fn location(&self) -> String {
        self.directory.clone()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if kind == FileType::Config {
            let config = read_if_present(&*self.store, &self.path(kind, &Id::default())).map_err(wrap)?;
            return Ok(config.iter().map(|content| (Id::default(), content.len() as u32)).collect());
        }
        let files = self.store.list(&format!("{}/{}", self.directory, kind.dirname())).map_err(wrap)?;
        let parse = |(path, size): (String, u64)| Some((path.rsplit('/').next()?.parse().ok()?, size.try_into().ok()?));
        Ok(files.into_iter().filter_map(parse).collect())
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let path = self.path(kind, id);
        let content = self.store.read(&path, None).map_err(wrap)?;
        if kind == FileType::Key && !has_bounded_cost(&content) {
            return Err(wrap(io::Error::other(format!("{path} is damaged, or exceeds the limit on the scrypt cost"))));
        }
        Ok(content)
    }

    fn read_partial(&self, kind: FileType, id: &Id, _: bool, offset: u32, length: u32) -> RusticResult<Bytes> {
        let range = ByteRange { offset, length };
        if let Some(content) = self.cached(id, range) {
            return Ok(content);
        }
        let path = self.path(kind, id);
        let is_first = !self.windows.lock().iter().any(|window| window.pack == *id);
        let ahead =
            ByteRange { offset, length: length.max(if is_first { FIRST_READ_BYTES } else { READ_AHEAD_BYTES }) };
        let window = PackWindow { pack: *id, offset, content: self.store.read(&path, Some(ahead)).map_err(wrap)? };
        let content = window.slice(range).ok_or_else(|| wrap(io::Error::other(format!("{path} is truncated"))))?;
        if length < READ_AHEAD_BYTES {
            let mut windows = self.windows.lock();
            windows.truncate(MAX_WINDOWS - 1);
            windows.push_front(window);
        }
        Ok(content)
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        self.path(kind, id)
    }
}

impl WriteBackend for ResticBackend {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        let path = self.path(kind, id);
        let content = Bytes::from(content.slice().concat());
        if kind == FileType::Snapshot {
            *self.held_snapshot.lock() = Some((path, content));
            return Ok(());
        }
        // The configuration is written once. A change, such as one backup's chunk size, lasts only in memory.
        if kind == FileType::Config && read_if_present(&*self.store, &path).map_err(wrap)?.is_some() {
            return Ok(());
        }
        self.store.write(&path, content).map_err(wrap)
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.store.remove(&self.path(kind, id)).map_err(wrap)
    }
}

/// A key file is not authenticated, and its parameters decide how much memory and time the passphrase takes.
fn has_bounded_cost(key_file: &[u8]) -> bool {
    json_text::read::<KeyFile>(key_file).is_ok_and(|key| {
        let table_bytes = 128 * u128::from(key.r) * u128::from(key.n);
        let is_ordinary = key.n > 1 && key.r <= 32 && key.p <= 256 && key.salt.len() <= 1024;
        is_ordinary && table_bytes <= MAX_SCRYPT_BYTES && table_bytes * u128::from(key.p) <= 8 * MAX_SCRYPT_BYTES
    })
}

fn wrap(error: io::Error) -> Box<RusticError> {
    RusticError::with_source(ErrorKind::Backend, error.to_string(), error)
}

#[cfg(test)]
mod tests {
    #[test]
    fn scrypt_parameters_of_a_key_file_are_bounded() {
        let is_accepted = |(n, r, p): (u32, u32, u32)| {
            let file = serde_json::json!({ "kdf": "scrypt", "N": n, "r": r, "p": p, "data": "", "salt": "" });
            super::has_bounded_cost(file.to_string().as_bytes())
        };
        assert_eq!([(1 << 17, 8, 1), (1 << 15, 8, 20), (1 << 20, 8, 8)].map(is_accepted), [true; 3]);
        assert_eq!([(0, 8, 1), (1 << 21, 8, 1), (1 << 20, 8, 9), (2, 8, 257), (2, 33, 1)].map(is_accepted), [false; 5]);
    }
}
