//! `upgrade/` in the data directory: the binaries that `shoal upgrade` delivered, and which of them runs.
//!
//! The installed binary is never written. It is the launcher: it reads `selected.json` and executes the binary named
//! there. A restart begins by writing `trial.json`. The node renames that to `selected.json` when the leader confirms
//! it, and the guard or the launcher renames it to `failed.json`. Only one of the two renames can succeed, and neither
//! needs free space.
//!
//! An old launcher reads the files of all later releases, so these may only add optional fields. All functions block.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::verify::{self, DIRECTORY, OWN_BINARY};
use shoal_mesh::identity::write_private;
use shoal_procedure::upgrade::node::BinaryInfo;
use shoal_procedure::upgrade::operation::Checksum;

/// The variable that holds the guard's PID. Variables that start with `SHOAL_` are settings.
pub const GUARD_VARIABLE: &str = "UPGRADE_GUARD_PID";
/// The version of a [`BinarySelection`].
pub const FORMAT: u32 = 1;

const SELECTED: &str = "selected.json";
const TRIAL: &str = "trial.json";
const FAILED: &str = "failed.json";
const FAILURE_REASON: &str = "failed.txt";
/// Its length is the number of starts since the node process last ran for a while.
const STARTS: &str = "starts";
/// A symbolic link to the running binary.
const RUNNING: &str = "running";
const BINARY: &str = "shoal";
const PARTIAL_SUFFIX: &str = ".part";
/// The free space that a transfer leaves for the store and the pods.
const RESERVE_BYTES: u64 = 256 << 20;
/// A transfer syncs at this interval, because one large sync would delay those of the Raft log.
const SYNC_BYTES: u64 = 8 << 20;
/// The number of deleted binaries whose paths keep working.
const MAX_RETIRED: usize = 32;

/// The binary that the supervisor starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InstalledBinary {
    pub path: PathBuf,
    pub sha256: Checksum,
    pub size_bytes: u64,
    /// The modification time in seconds and nanoseconds. While it is unchanged, the checksum is not computed.
    pub modified: (i64, i64),
}

/// The choice of a binary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BinarySelection {
    /// See [`FORMAT`].
    pub format: u32,
    /// The selection ends when this binary is replaced, for example by a package.
    pub installed: InstalledBinary,
    pub current: BinaryInfo,
    /// The binary of the last finalization, if it is another.
    pub previous: Option<BinaryInfo>,
    /// The ID of the operation that made the selection.
    pub operation: u64,
    /// The length of the trial.
    pub timeout_seconds: u64,
    /// The tasks that failed before the restart, which the health gate ignores.
    pub failing_tasks: Vec<String>,
}

/// The directory. It exists only on nodes that have received a binary.
#[derive(Debug, Clone)]
pub struct UpgradeDirectory(PathBuf);

impl InstalledBinary {
    /// Describes the running binary.
    pub fn of_this_process() -> io::Result<Self> {
        let file = fs::metadata(OWN_BINARY)?;
        let sha256 = verify::own_binary()?.sha256;
        Ok(Self {
            path: std::env::current_exe()?,
            sha256,
            size_bytes: file.len(),
            modified: (file.mtime(), file.mtime_nsec()),
        })
    }

    /// Whether the file at `path` has the content of this binary.
    pub fn is_at(&self, path: &Path) -> bool {
        let Some(file) = fs::metadata(path).ok().filter(|file| file.len() == self.size_bytes) else { return false };
        (file.mtime(), file.mtime_nsec()) == self.modified
            || verify::checksum(path).is_ok_and(|found| found == self.sha256)
    }
}

impl UpgradeDirectory {
    pub fn new(data: &Path) -> Self {
        Self(data.join(DIRECTORY))
    }

    /// The directory that holds the running binary, if `shoal upgrade` delivered it.
    pub fn of_this_process() -> Option<Self> {
        verify::delivered_checksum()?;
        Some(Self(std::env::current_exe().ok()?.ancestors().nth(2)?.to_owned()))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn selected(&self) -> io::Result<Option<BinarySelection>> {
        self.read(SELECTED)
    }

    pub fn trial(&self) -> io::Result<Option<BinarySelection>> {
        self.read(TRIAL)
    }

    /// The selection that the node last abandoned, with the reason.
    pub fn failed(&self) -> Option<(BinarySelection, String)> {
        let reason = fs::read_to_string(self.0.join(FAILURE_REASON)).ok().filter(|reason| !reason.is_empty());
        Some((self.read(FAILED).ok()??, reason.unwrap_or_else(|| "failed".to_owned())))
    }

    /// The file to execute for a selection.
    pub fn executable(&self, selection: &BinarySelection) -> PathBuf {
        if selection.current.sha256 == selection.installed.sha256 {
            return selection.installed.path.clone();
        }
        self.binary(&selection.current.sha256)
    }

    pub fn select(&self, selection: &BinarySelection) -> io::Result<()> {
        self.write(SELECTED, selection)
    }

    /// Makes the installed binary the one that runs.
    pub fn clear_selection(&self) -> io::Result<()> {
        [SELECTED, FAILED, FAILURE_REASON, STARTS].iter().try_for_each(|name| self.remove(name))?;
        self.sync()
    }

    pub(super) fn begin_trial(&self, selection: &BinarySelection) -> io::Result<()> {
        [FAILED, FAILURE_REASON, STARTS].iter().try_for_each(|name| self.remove(name))?;
        self.write(TRIAL, selection)
    }

    /// Fails if the trial was abandoned.
    pub(super) fn confirm_trial(&self) -> io::Result<()> {
        fs::rename(self.0.join(TRIAL), self.0.join(SELECTED))?;
        self.sync()?;
        self.reset_starts()
    }

    /// Returns false if there is no trial, for example because it was just confirmed.
    pub fn abandon_trial(&self, reason: &str) -> io::Result<bool> {
        match fs::rename(self.0.join(TRIAL), self.0.join(FAILED)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            renamed => {
                renamed?;
                let _ = fs::write(self.0.join(FAILURE_REASON), reason);
                // Without the sync, the next start abandons the trial again.
                let _ = self.sync();
                Ok(true)
            }
        }
    }

    /// Replaces `selection` with `previous`, and records `reason` as its failure.
    pub fn revert(
        &self,
        selection: &BinarySelection,
        previous: BinaryInfo,
        reason: &str,
    ) -> io::Result<BinarySelection> {
        let reverted = BinarySelection { current: previous, previous: None, ..selection.clone() };
        self.select(&reverted)?;
        let _ = self.write(FAILED, selection).and_then(|()| fs::write(self.0.join(FAILURE_REASON), reason));
        let _ = self.reset_starts();
        Ok(reverted)
    }

    /// Counts a start, and returns the number since [`Self::reset_starts`].
    pub fn count_start(&self) -> io::Result<u64> {
        let file = File::options().create(true).append(true).open(self.0.join(STARTS))?;
        let starts = file.metadata()?.len() + 1;
        file.set_len(starts)?;
        Ok(starts)
    }

    pub(super) fn reset_starts(&self) -> io::Result<()> {
        self.remove(STARTS)
    }

    /// The path of a verified binary.
    pub(super) fn binary(&self, sha256: &Checksum) -> PathBuf {
        self.0.join(sha256.as_str()).join(BINARY)
    }

    pub(super) fn has_binary(&self, sha256: &Checksum) -> bool {
        fs::symlink_metadata(self.binary(sha256)).is_ok_and(|file| file.is_file())
    }

    /// The path of a binary that is not verified yet.
    pub(super) fn partial(&self, sha256: &Checksum) -> PathBuf {
        self.0.join(format!("{sha256}{PARTIAL_SUFFIX}"))
    }

    /// Writes a part of a binary. The offset 0 starts it. A failure for lack of space deletes it.
    pub(super) fn write_chunk(&self, sha256: &Checksum, offset: u64, chunk: &[u8]) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        let disk = nix::sys::statvfs::statvfs(&self.0)?;
        if disk.blocks_available().saturating_mul(disk.fragment_size()) < RESERVE_BYTES + chunk.len() as u64 {
            let _ = fs::remove_file(self.partial(sha256));
            let message = format!("less than {} MiB would stay free in {}", RESERVE_BYTES >> 20, self.0.display());
            return Err(io::Error::new(ErrorKind::StorageFull, message));
        }
        let is_first = offset == 0;
        match File::options().write(true).create(is_first).truncate(is_first).mode(0o755).open(self.partial(sha256)) {
            Ok(file) if file.metadata()?.len() >= offset => {
                file.write_all_at(chunk, offset)?;
                if offset.is_multiple_of(SYNC_BYTES) { file.sync_data() } else { Ok(()) }
            }
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Err(io::Error::other("an earlier part of the file is missing")),
        }
    }

    /// Moves a verified binary to its place, durably.
    pub(super) fn accept(&self, sha256: &Checksum) -> io::Result<()> {
        let parent = self.0.join(sha256.as_str());
        File::open(self.partial(sha256))?.sync_all()?;
        fs::create_dir_all(&parent)?;
        fs::rename(self.partial(sha256), self.binary(sha256))?;
        File::open(parent)?.sync_all()?;
        self.sync()?;
        File::open(self.0.join(".."))?.sync_all()
    }

    /// Deletes the binaries that are not `wanted`, running or selected.
    ///
    /// A gVisor pod keeps calling the path of the binary that started it, so the path becomes a link to the running one.
    pub(super) fn prune(&self, wanted: &[Checksum]) -> io::Result<()> {
        if !self.0.exists() {
            return Ok(());
        }
        let own = std::env::current_exe()?;
        let selections = [self.trial()?, self.selected()?].into_iter().flatten();
        let selected = selections.flat_map(|one| [Some(one.current), one.previous]).flatten().map(|one| one.sha256);
        let needed: Vec<Checksum> =
            selected.chain(wanted.iter().cloned()).chain(verify::delivered_checksum()).collect();
        replace_with_link(&self.0.join(RUNNING), &own)?;
        let mut retired = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let path = entry?.path();
            if path.to_string_lossy().ends_with(PARTIAL_SUFFIX) && wanted.iter().all(|one| path != self.partial(one)) {
                fs::remove_file(&path)?;
            }
            let Some(sha256) = checksum_of(&path).filter(|sha256| !needed.contains(sha256)) else { continue };
            if self.has_binary(&sha256) {
                replace_with_link(&self.binary(&sha256), &Path::new("..").join(RUNNING))?;
            }
            retired.push((fs::metadata(&path)?.modified()?, path));
        }
        retired.sort();
        retired.iter().rev().skip(MAX_RETIRED).try_for_each(|(_, path)| fs::remove_dir_all(path))
    }

    fn read(&self, name: &str) -> io::Result<Option<BinarySelection>> {
        let path = self.0.join(name);
        let text = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        let problem = match serde_json::from_slice::<BinarySelection>(&text) {
            Ok(selection) if selection.format == FORMAT => return Ok(Some(selection)),
            Ok(selection) => format!("unknown format {}", selection.format),
            Err(error) => error.to_string(),
        };
        Err(io::Error::new(ErrorKind::InvalidData, format!("failed to decode {}: {problem}", path.display())))
    }

    fn write(&self, name: &str, selection: &BinarySelection) -> io::Result<()> {
        write_private(&self.0.join(name), &serde_json::to_vec_pretty(selection)?).map_err(io::Error::other)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.0.join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.0)?.sync_all()
    }
}

/// The PID of the guard, if this process is its child.
pub fn guard_pid() -> Option<u32> {
    let pid = std::env::var(GUARD_VARIABLE).ok()?.parse().ok()?;
    (pid == std::os::unix::process::parent_id()).then_some(pid)
}

/// The PID that the supervisor knows, and that signals for the node go to.
pub fn main_pid() -> u32 {
    guard_pid().unwrap_or_else(std::process::id)
}

fn checksum_of(directory: &Path) -> Option<Checksum> {
    directory.file_name()?.to_str()?.parse().ok()
}

fn replace_with_link(path: &Path, target: &Path) -> io::Result<()> {
    if fs::read_link(path).is_ok_and(|found| found == target) {
        return Ok(());
    }
    let draft = path.with_extension("new");
    let _ = fs::remove_file(&draft);
    symlink(target, &draft)?;
    fs::rename(draft, path)
}
