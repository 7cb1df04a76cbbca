//! The audit sink that appends to a rotated file.
//!
//! The file is opened for each batch, so another program can move or delete it. It is never synced.
//!
//! Any client can send anonymous requests, so their events never rotate the file and fill only a small share of it. The
//! excess goes to a second file with a rotation of its own.

use std::borrow::Cow;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::ops::Range;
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

/// The events of anonymous requests take at most this fraction of the log file, for each start of the node.
const ANONYMOUS_DIVISOR: u64 = 16;
/// The file for their excess is rotated at this fraction of the log file's size.
const EXCESS_DIVISOR: u64 = 4;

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
    let mut anonymous_bytes = 0;
    while buffer.next_batch(&mut batch).await {
        let (file, buffer, disk) = (Arc::clone(&file), Arc::clone(&buffer), Arc::clone(&disk));
        let write = move || {
            let (lines, excess) = file.divide(&batch, &buffer.take_anonymous_ranges(), &mut anonymous_bytes);
            file.append_or_drop(&lines, &buffer, &*disk);
            file.excess_file().append_or_drop(&excess, &buffer, &*disk);
            (batch, anonymous_bytes)
        };
        (batch, anonymous_bytes) = spawn_blocking(write).await?;
    }
    Ok(())
}

impl LogFile {
    /// Divides a batch into the lines for this file and those for [`Self::excess_file`].
    ///
    /// `anonymous_bytes` counts the events of anonymous requests in the current file.
    fn divide<'a>(
        &self,
        batch: &'a [u8],
        anonymous: &[Range<usize>],
        anonymous_bytes: &mut u64,
    ) -> (Cow<'a, [u8]>, Vec<u8>) {
        let Some(length) = self.rotated_length() else { return (Cow::Borrowed(batch), Vec::new()) };
        let others = batch.len() - anonymous.iter().map(ExactSizeIterator::len).sum::<usize>();
        let mut end = length + others as u64;
        if length == 0 || end > self.max_bytes {
            *anonymous_bytes = 0;
        }
        if anonymous.is_empty() {
            return (Cow::Borrowed(batch), Vec::new());
        }
        let mut lines = Vec::new();
        let mut excess = Vec::new();
        let mut copied = 0;
        for range in anonymous {
            lines.extend_from_slice(batch.get(copied..range.start).unwrap_or_default());
            copied = range.end;
            let event = batch.get(range.clone()).unwrap_or_default();
            let size = event.len() as u64;
            if *anonymous_bytes + size <= self.max_bytes / ANONYMOUS_DIVISOR && end + size <= self.max_bytes {
                *anonymous_bytes += size;
                end += size;
                lines.extend_from_slice(event);
            } else {
                excess.extend_from_slice(event);
            }
        }
        lines.extend_from_slice(batch.get(copied..).unwrap_or_default());
        (Cow::Owned(lines), excess)
    }

    /// The size of the file; `None` if the sink is a stream, which is never rotated.
    fn rotated_length(&self) -> Option<u64> {
        let path = self.path.as_ref()?;
        fs::metadata(path).map_or(Some(0), |metadata| (!is_stream(path, &metadata)).then_some(metadata.len()))
    }

    /// `PATH.anonymous`, for the events of anonymous requests that exceed their share of this file.
    fn excess_file(&self) -> Self {
        Self {
            path: self.path.as_deref().map(|path| with_suffix(path, "anonymous")),
            max_bytes: self.max_bytes / EXCESS_DIVISOR,
            max_backups: self.max_backups.min(1),
            // It must not be the reason that the log file has no space.
            min_free_bytes: self.min_free_bytes.saturating_mul(2),
        }
    }

    fn append_or_drop(&self, mut lines: &[u8], buffer: &EventBuffer, disk: &dyn Disk) {
        if let Err(error) = self.append(&mut lines, disk) {
            let path = self.path.as_deref().unwrap_or(Path::new("standard output"));
            buffer.count_dropped(lines, format!("failed to write {}: {error}", path.display()));
        }
    }

    /// Appends whole lines, and advances `lines` past those that were written.
    fn append(&self, lines: &mut &[u8], disk: &dyn Disk) -> io::Result<()> {
        let Some(path) = &self.path else { return io::stdout().lock().write_all(lines) };
        while !lines.is_empty() {
            let mut file = open(path)?;
            let metadata = file.metadata()?;
            if is_stream(path, &metadata) {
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
        let numbered = |number: u32| if number == 0 { path.to_owned() } else { with_suffix(path, &number.to_string()) };
        // These exist if the limit was higher before.
        let mut excess = self.max_backups + 1;
        while fs::remove_file(numbered(excess)).is_ok() {
            excess += 1;
        }
        ignore_missing(fs::remove_file(numbered(self.max_backups)))?;
        (0..self.max_backups).rev().try_for_each(|at| ignore_missing(fs::rename(numbered(at), numbered(at + 1))))
    }
}

/// `/dev/stdout` can lead to a regular file, and rotation would rename the link for the whole host.
fn is_stream(path: &Path, metadata: &fs::Metadata) -> bool {
    !metadata.is_file() || (path.starts_with("/dev") && path.is_symlink())
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{suffix}"));
    name.into()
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
    let mut last = *b"\n";
    if length > 0 {
        file.read_at(&mut last, length - 1)?;
    }
    if last == *b"\n" {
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

    #[tokio::test]
    async fn audit_file_is_not_rotated_by_anonymous_events() {
        let directory = tempfile::tempdir().unwrap();
        let file = Arc::new(LogFile { max_bytes: 64, ..log_file(directory.path(), 2) });
        let buffer = Arc::new(EventBuffer::new("log", LIMITS));
        buffer.push(b"first\n");
        (0..1000).for_each(|number| buffer.push_anonymous(format!("{number:03}\n").as_bytes()));
        buffer.push(b"last\n");
        let ((), written) = tokio::join!(buffer.close(), run(file, Arc::clone(&buffer), Arc::new(RealDisk)));
        written.unwrap();
        assert_eq!(contents(directory.path()), ["first\n000\nlast\n", "997\n998\n999\n", "993\n994\n995\n996\n"]);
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
