//! Lists and reads the static pod directory. These functions block.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::writers;
use shoal_plan::cluster::manifests::{has_manifest_extension, is_hidden};
use shoal_plan::pod::static_pod::manifest;
use shoal_plan::pod::static_pod::set::FileState;

/// A file is read once it has been unchanged for this long. The start of a manifest can be a valid pod too.
pub const SETTLE_TIME: Duration = Duration::from_secs(2);
/// The interval of the search for a file's writer, which reads the descriptors of all processes.
const WRITER_INTERVAL: Duration = Duration::from_secs(10);
const MAX_FILE_BYTES: u64 = 1 << 20;
const MAX_FILES: usize = 256;
/// `O_NONBLOCK` on Linux. The open must return even if a pipe has replaced the file.
const NONBLOCK: i32 = 0o4000;

/// The directory, and the result of the previous scan.
pub struct ManifestDirectory {
    path: PathBuf,
    node: String,
    files: BTreeMap<String, TrackedFile>,
}

struct TrackedFile {
    version: FileVersion,
    /// When the file is read, unless its version changes.
    read_at: Duration,
    state: FileState,
    /// The process that had the file open for writing at the last check.
    writer: Option<u32>,
}

/// The metadata that changes with a file's content. The ctime catches tools that preserve the mtime.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    bytes: u64,
    modified: (i64, i64),
    changed: (i64, i64),
}

impl ManifestDirectory {
    pub fn new(path: PathBuf, node: String) -> Self {
        Self { path, node, files: BTreeMap::new() }
    }

    /// The state of each manifest. `elapsed` is a monotonic time. Subdirectories are ignored, as by a kubelet.
    pub fn scan(&mut self, elapsed: Duration) -> io::Result<BTreeMap<String, FileState>> {
        let mut before = std::mem::take(&mut self.files);
        let mut listing = BTreeMap::new();
        for entry in fs::read_dir(&self.path)? {
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if is_hidden(&name) || !has_manifest_extension(&name) || path.is_dir() {
                continue;
            }
            if listing.len() == MAX_FILES {
                return Err(io::Error::other(format!("it has more than {MAX_FILES} manifests")));
            }
            let state = self.track(&path, &name, before.remove(&name), elapsed);
            let failed = |error| FileState::Invalid(format!("{name}: failed to read the file: {error}"));
            let state = state.unwrap_or_else(failed);
            listing.insert(name, state);
        }
        Ok(listing)
    }

    /// A file that cannot be read stays [`FileState::Changing`], so the next scan tries again.
    fn track(&mut self, path: &Path, name: &str, known: Option<TrackedFile>, now: Duration) -> io::Result<FileState> {
        let version = FileVersion::of(&fs::metadata(path)?)?;
        let changed = TrackedFile { version, read_at: now + SETTLE_TIME, state: FileState::Changing, writer: None };
        let known = known.filter(|known| known.version == version).unwrap_or(changed);
        let file = self.files.entry(name.to_owned()).or_insert(known);
        if matches!(file.state, FileState::Changing) && now >= file.read_at {
            file.writer = writers::find(path);
            if file.writer.is_some() {
                file.read_at = now + WRITER_INTERVAL;
            } else if let Some(bytes) = read(path, version)? {
                file.state = parse(name, &bytes, &self.node);
            }
        }
        match file.writer {
            Some(pid) => Err(io::Error::other(format!("process {pid} still has it open for writing"))),
            None => Ok(file.state.clone()),
        }
    }
}

impl FileVersion {
    fn of(file: &Metadata) -> io::Result<Self> {
        if !file.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        if file.len() > MAX_FILE_BYTES {
            return Err(io::Error::other(format!("it is larger than {} MiB", MAX_FILE_BYTES >> 20)));
        }
        let modified = (file.mtime(), file.mtime_nsec());
        Ok(Self { inode: file.ino(), bytes: file.len(), modified, changed: (file.ctime(), file.ctime_nsec()) })
    }
}

/// `None` if the file no longer has `version`.
fn read(path: &Path, version: FileVersion) -> io::Result<Option<Vec<u8>>> {
    let file = File::options().read(true).custom_flags(NONBLOCK).open(path)?;
    let mut bytes = Vec::new();
    (&file).take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    Ok((FileVersion::of(&file.metadata()?)? == version).then_some(bytes))
}

fn parse(name: &str, bytes: &[u8], node: &str) -> FileState {
    match manifest::parse(name, bytes, node) {
        Ok((pod, warnings)) => {
            if !warnings.is_empty() {
                tracing::warn!(?warnings, "a static pod manifest has warnings");
            }
            FileState::Valid(Arc::new(pod))
        }
        Err(problem) => FileState::Invalid(problem),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POD: &str =
        "apiVersion: v1\nkind: Pod\nmetadata: {name: p}\nspec:\n  containers:\n  - name: c\n    image: i\n";

    #[test]
    fn static_pod_files_are_read_only_after_they_have_settled() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, content: &str| fs::write(root.path().join(name), content).unwrap();
        let mut directory = ManifestDirectory::new(root.path().to_owned(), "n1".to_owned());
        let mut scan = |second| {
            let print = |(name, state): (String, FileState)| match state {
                FileState::Changing => format!("{name} changing"),
                FileState::Valid(_) => format!("{name} valid"),
                FileState::Invalid(problem) => problem,
            };
            directory.scan(Duration::from_secs(second)).unwrap().into_iter().map(print).collect::<Vec<_>>()
        };
        fs::create_dir(root.path().join("old.yaml")).unwrap();
        for name in ["a.yaml", "a.yaml.bak", "a.yaml~", ".a.yaml", "old.yaml/a.yaml"] {
            write(name, POD);
        }
        assert_eq!(scan(0), ["a.yaml changing"]);
        write("a.yaml", &format!("{POD}    args: [x]\n"));
        assert_eq!(scan(2), ["a.yaml changing"]);
        assert_eq!(scan(3), ["a.yaml changing"]);
        assert_eq!(scan(4), ["a.yaml valid"]);
        write("a.yaml", "");
        write("b.yaml", &" ".repeat(2 << 20));
        scan(5);
        let expected =
            ["a.yaml: expected one Pod, found 0 objects", "b.yaml: failed to read the file: it is larger than 1 MiB"];
        assert_eq!(scan(7), expected);
    }

    #[test]
    fn static_pod_files_are_not_read_while_a_writer_has_them_open() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a.yaml");
        fs::write(&path, POD).unwrap();
        let _reader = File::open(&path).unwrap();
        let writer = File::options().append(true).open(&path).unwrap();
        let mut directory = ManifestDirectory::new(root.path().to_owned(), "n1".to_owned());
        let mut scan = |second| directory.scan(Duration::from_secs(second)).unwrap().remove("a.yaml").unwrap();
        scan(0);
        for second in [2, 3, 60] {
            assert!(matches!(scan(second), FileState::Invalid(problem) if problem.ends_with("open for writing")));
        }
        drop(writer);
        assert!(matches!(scan(70), FileState::Valid(_)));
    }
}
