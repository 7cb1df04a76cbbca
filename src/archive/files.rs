//! The interface to the files of a repository, wherever they are stored.

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Blocking access to files by relative paths with `/` as the separator.
pub trait FileStore: Send + Sync + 'static {
    /// The paths and sizes of all files below `directory`, at any depth. A missing directory is empty.
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>>;

    /// The names of the directories in `directory`.
    fn directories(&self, directory: &str) -> io::Result<Vec<String>>;

    /// Reads a file or a part of it. The result is shorter than `range` if the file ends first.
    fn read(&self, path: &str, range: Option<ByteRange>) -> io::Result<Bytes>;

    /// Creates or replaces a file, atomically and durably.
    fn write(&self, path: &str, content: Bytes) -> io::Result<()>;

    /// Removes a file. A missing file is not an error.
    fn remove(&self, path: &str) -> io::Result<()>;
}

/// A part of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ByteRange {
    pub offset: u32,
    pub length: u32,
}

/// The largest file that is read or relayed. Packs have about 16 MiB, but the list of a 1 TiB file's chunks has 140 MiB.
pub(crate) const MAX_FILE_BYTES: u64 = 512 << 20;

/// Reads a whole file; `None` if it does not exist.
pub(crate) fn read_if_present(store: &dyn FileStore, path: &str) -> io::Result<Option<Bytes>> {
    match store.read(path, None) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
