//! The audit sink that appends to a rotated file.
//!
//! The file is opened for each batch, so another program can move or delete it. It is never synced.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use shoal_registry::audit::{BatchLimits, EventBuffer, split_lines};
use shoal_world::disk::Disk;
use shoal_world::task::{TaskError, spawn_blocking};

/// A crash of the node process loses the events of `max_wait`.
pub const LIMITS: BatchLimits =
    BatchLimits { max_bytes: 16 << 20, batch_bytes: 256 << 10, max_wait: Duration::from_millis(200) };

/// The log file and its rotation.
pub struct LogFile {
    /// `None` for standard output.
    pub path: Option<PathBuf>,
    /// Only a file with a single event can be larger.
    pub max_bytes: u64,
    pub max_backups: u32,
    /// Events are dropped while the file system has less free space.
    pub min_free_bytes: u64,
}

/// Writes batches until the buffer is closed. A batch that cannot be written is dropped and counted.
pub async fn run(file: Arc<LogFile>, buffer: Arc<EventBuffer>, disk: Arc<dyn Disk>) -> Result<(), TaskError> {
    let mut batch = Vec::new();
    while buffer.next_batch(&mut batch).await {
        let (file, buffer, disk) = (Arc::clone(&file), Arc::clone(&buffer), Arc::clone(&disk));
        let write = move || {
            let mut rest = batch.as_slice();
            if let Err(error) = file.append(&mut rest, &*disk) {
                let path = file.path.as_deref().unwrap_or(Path::new("standard output"));
                buffer.count_dropped(rest, format!("failed to write {}: {error}", path.display()));
            }
            batch
        };
        batch = spawn_blocking(write).await?;
    }
    Ok(())
}

impl LogFile {
    /// Appends whole lines, and advances `lines` past those that were written.
    fn append(&self, lines: &mut &[u8], disk: &dyn Disk) -> io::Result<()> {
        let Some(path) = &self.path else { return io::stdout().lock().write_all(lines) };
        while !lines.is_empty() {
            let mut file = open(path)?;
            let metadata = file.metadata()?;
            // `/dev/stdout` can lead to a regular file, and rotation would rename the link for the whole host.
            if !metadata.is_file() || (path.starts_with("/dev") && path.is_symlink()) {
                return file.write_all(lines);
            }
            if path.parent().and_then(|directory| disk.free(directory)).is_some_and(|free| free < self.min_free_bytes) {
                return Err(io::Error::other(format!("less than {} MiB are free", self.min_free_bytes >> 20)));
            }
            let length = end_last_line(&mut file, metadata.len())?;
            let room = usize::try_from(self.max_bytes.saturating_sub(length)).unwrap_or(usize::MAX);
            let (first, rest) = split_lines(lines, room);
            if first.len() > room && length > 0 {
                self.rotate(path)?;
                continue;
            }
            if let Err(error) = file.write_all(first) {
                // If this fails too, the next batch ends the partial line.
                let _ = file.set_len(length);
                return Err(error);
            }
            *lines = rest;
        }
        Ok(())
    }

    /// Renames `PATH` to `PATH.1`, `PATH.1` to `PATH.2`, and so on.
    fn rotate(&self, path: &Path) -> io::Result<()> {
        let numbered = |number: u32| match number {
            0 => path.to_owned(),
            number => {
                let mut name = path.as_os_str().to_owned();
                name.push(format!(".{number}"));
                PathBuf::from(name)
            }
        };
        // These exist if the limit was higher before.
        let mut excess = self.max_backups + 1;
        while fs::remove_file(numbered(excess)).is_ok() {
            excess += 1;
        }
        ignore_missing(fs::remove_file(numbered(self.max_backups)))?;
        (0..self.max_backups).rev().try_for_each(|at| ignore_missing(fs::rename(numbered(at), numbered(at + 1))))
    }
}

fn open(path: &Path) -> io::Result<File> {
    let open = || OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(path);
    match (open(), path.parent()) {
        (Err(error), Some(directory)) if error.kind() == io::ErrorKind::NotFound => {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            open()
        }
        (opened, _) => opened,
    }
}

/// Ends a line that a power loss cut off, so that the next event can be parsed. Returns the new length.
fn end_last_line(file: &mut File, length: u64) -> io::Result<u64> {
    let mut last = [b'\n'];
    if length > 0 {
        file.read_at(&mut last, length - 1)?;
    }
    if last == [b'\n'] {
        return Ok(length);
    }
    file.write_all(b"\n").map(|()| length + 1)
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use shoal_world::disk::real::RealDisk;

    fn log_file(directory: &Path, max_backups: u32) -> LogFile {
        LogFile { path: Some(directory.join("audit/a.log")), max_bytes: 6, max_backups, min_free_bytes: 0 }
    }

    fn append(file: &LogFile, lines: &str) -> io::Result<()> {
        file.append(&mut lines.as_bytes(), &RealDisk)
    }

    fn contents(directory: &Path) -> Vec<String> {
        let mut paths: Vec<_> = fs::read_dir(directory.join("audit")).unwrap().map(|one| one.unwrap().path()).collect();
        paths.sort();
        assert!(paths.iter().all(|path| fs::metadata(path).unwrap().permissions().mode() & 0o777 == 0o600));
        paths.iter().map(|path| fs::read_to_string(path).unwrap()).collect()
    }

    #[test]
    fn audit_file_is_rotated_between_lines_within_its_limits() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        append(&log_file(directory, 2), "a1\na2\na3\n").unwrap();
        assert_eq!(contents(directory), ["a3\n", "a1\na2\n"]);
        append(&log_file(directory, 2), "a4\noversized\na5\n").unwrap();
        assert_eq!(contents(directory), ["a5\n", "oversized\n", "a3\na4\n"]);
        append(&log_file(directory, 0), "a6\na7\n").unwrap();
        assert_eq!(contents(directory), ["a7\n"]);
    }

    #[test]
    fn audit_file_continues_after_a_partial_line() {
        let directory = tempfile::tempdir().unwrap();
        let file = log_file(directory.path(), 1);
        open(file.path.as_ref().unwrap()).unwrap().write_all(b"{").unwrap();
        append(&file, "a1\n").unwrap();
        assert_eq!(contents(directory.path()), ["{\na1\n"]);
    }

    #[test]
    fn audit_file_does_not_rotate_a_descriptor_link() {
        let output = tempfile::NamedTempFile::new().unwrap();
        let path = PathBuf::from(format!("/dev/fd/{}", output.as_raw_fd()));
        let file = LogFile { path: Some(path), max_bytes: 3, max_backups: 1, min_free_bytes: 0 };
        append(&file, "a1\na2\n").unwrap();
        assert_eq!(fs::read_to_string(output.path()).unwrap(), "a1\na2\n");
    }

    #[test]
    fn audit_file_leaves_free_space_to_the_store() {
        let directory = tempfile::tempdir().unwrap();
        let file = LogFile { min_free_bytes: u64::MAX, ..log_file(directory.path(), 1) };
        assert!(append(&file, "a1\n").unwrap_err().to_string().ends_with("MiB are free"));
        assert_eq!(contents(directory.path()), [""]);
    }
}
