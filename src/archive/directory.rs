//! A repository in a directory.

use std::fs::{self, DirBuilder, DirEntry, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustic_core::Id;

use crate::error::failed;
use crate::files::{ByteRange, FileStore, MAX_FILE_BYTES};

/// The suffix of a file that is still being written. Pruning removes those that a killed process left.
pub(crate) const DRAFT_SUFFIX: &str = ".part";
/// The layout is at most this deep: `volumes/NAME/data/00/FILE`.
const MAX_DEPTH: usize = 5;

/// The files below one directory. Files get mode 0600 and directories 0700.
pub struct DirectoryStore(pub PathBuf);

impl FileStore for DirectoryStore {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        let mut files = Vec::new();
        self.collect(directory, MAX_DEPTH, &mut files)?;
        Ok(files)
    }

    fn directories(&self, directory: &str) -> io::Result<Vec<String>> {
        let entries = self.entries(directory)?.into_iter().filter(|entry| entry.path().is_dir());
        Ok(entries.filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    fn read(&self, path: &str, range: Option<ByteRange>) -> io::Result<Bytes> {
        let path = self.0.join(path);
        read(&path, range).map_err(|error| failed(format_args!("read {}", path.display()), &error))
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        let unique = Id::random().as_u32();
        let draft = self.0.join(format!("{path}-{unique:08x}{DRAFT_SUFFIX}"));
        let path = self.0.join(path);
        write(&draft, &path, &content).map_err(|error| {
            let _ = fs::remove_file(&draft);
            failed(format_args!("write {}", path.display()), &error)
        })
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let full = self.0.join(path);
        // Synced, so that a record cannot reappear after its data was removed.
        match fs::remove_file(&full).and_then(|()| sync_parent(&full)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(failed(format_args!("remove {}", full.display()), &error));
            }
            _ => {}
        }
        // A repository's configuration is removed last, and its empty directories go with it.
        if let Some(repository) = path.strip_suffix("/config") {
            self.remove_empty(repository, MAX_DEPTH);
        }
        Ok(())
    }
}

impl DirectoryStore {
    fn entries(&self, directory: &str) -> io::Result<Vec<DirEntry>> {
        let path = self.0.join(directory);
        match fs::read_dir(&path).and_then(Iterator::collect) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            result => result.map_err(|error| failed(format_args!("list {}", path.display()), &error)),
        }
    }

    fn collect(&self, directory: &str, depth: usize, files: &mut Vec<(String, u64)>) -> io::Result<()> {
        for entry in self.entries(directory)? {
            let path = format!("{directory}/{}", entry.file_name().to_string_lossy());
            match entry.metadata() {
                Ok(metadata) if metadata.is_file() => files.push((path, metadata.len())),
                Ok(metadata) if metadata.is_dir() && depth > 0 => self.collect(&path, depth - 1, files)?,
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    fn remove_empty(&self, directory: &str, depth: usize) {
        for name in self.directories(directory).into_iter().flatten().filter(|_| depth > 0) {
            self.remove_empty(&format!("{directory}/{name}"), depth - 1);
        }
        let _ = fs::remove_dir(self.0.join(directory));
    }
}

fn read(path: &Path, range: Option<ByteRange>) -> io::Result<Bytes> {
    let mut file = File::open(path)?;
    let size = file.metadata()?.len();
    let (offset, length) = range.map_or((0, size), |range| (range.offset.into(), range.length.into()));
    let length = length.min(size.saturating_sub(offset));
    if length > MAX_FILE_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    file.seek(SeekFrom::Start(offset))?;
    let mut content = Vec::with_capacity(length as usize);
    file.take(length).read_to_end(&mut content)?;
    Ok(content.into())
}

fn write(draft: &Path, path: &Path, content: &[u8]) -> io::Result<()> {
    path.parent().map_or(Ok(()), create_directory)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(draft)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(draft, path)?;
    sync_parent(path)
}

/// Creates a directory and its missing parents, durably.
fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() || path.as_os_str().is_empty() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), create_directory)?;
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => sync_parent(path),
        result => result.and_then(|()| sync_parent(path)),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}
