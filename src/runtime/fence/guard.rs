//! `shoal fence-guard`: enforces the deadlines while the node process is dead or stalled.
//!
//! A node process starts a guard when it sets a deadline. The guard exits when no deadline is left, when a newer guard is
//! ready, or when the node is rolled back to a release that does not renew the deadlines.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;

use super::deadlines::{DeadlineDirectory, SCAN_INTERVAL, replace_link};
use crate::cgroup;
use crate::clock::uptime;

/// The hidden command. Also the guard's cgroup below the parent of all pods, where `shoal down` finds it.
pub const COMMAND: &str = "fence-guard";
/// A symbolic link to the PID of the newest guard that is ready.
const PID_LINK: &str = "guard.pid";
/// The shortest time between two starts, and the time without a deadline after which a guard exits.
const RESTART_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the guard of this node process.
pub struct GuardLauncher {
    binary: PathBuf,
    /// The time of the last start, and a socket whose other end is that guard's standard input.
    started: Option<(Duration, UnixStream)>,
}

impl GuardLauncher {
    pub fn new(binary: &Path) -> Self {
        Self { binary: binary.to_owned(), started: None }
    }

    /// Starts a guard unless one runs or is starting. Does not wait, because `execve` can block on a disk.
    pub fn ensure(&mut self, deadlines: &DeadlineDirectory) -> io::Result<()> {
        if let Some((at, socket)) = &mut self.started
            && (uptime() < *at + RESTART_INTERVAL || !matches!(socket.read(&mut [0]), Ok(0)))
        {
            return Ok(());
        }
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let mut command = Command::new(&self.binary);
        command.arg(COMMAND).arg(&deadlines.path).arg(&deadlines.cgroup_root).env_clear();
        command.stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).process_group(0);
        std::thread::Builder::new().spawn(move || {
            let error = match command.output() {
                Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
                Err(error) => error.to_string(),
            };
            drop(command);
            if !error.is_empty() {
                tracing::warn!(%error, "failed to set up the fencing guard");
            }
        })?;
        self.started = Some((uptime(), ours));
        Ok(())
    }
}

/// Runs the command; `args` are those after its name.
pub fn main(args: &[OsString]) -> ExitCode {
    let [path, cgroup_root] = args else { return ExitCode::FAILURE };
    match run(&DeadlineDirectory { path: path.into(), cgroup_root: cgroup_root.into() }) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The node may be gone.
            let _ = writeln!(io::stderr(), "{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(deadlines: &DeadlineDirectory) -> io::Result<()> {
    let directory = File::open(&deadlines.path)?;
    let mut node = node_identity(deadlines);
    detach(&deadlines.cgroup_root)?;
    let link = deadlines.path.join(PID_LINK);
    let pid = std::process::id().to_string();
    replace_link(&link, &pid)?;
    let mut idle = Duration::ZERO;
    while idle < RESTART_INTERVAL && !fs::read_link(&link).is_ok_and(|newest| newest != Path::new(&pid)) {
        let current = node_identity(deadlines);
        // A node process that renews the deadlines locks their directory before it binds its socket.
        if current.is_some() && current != node && directory.try_lock().is_ok() {
            return deadlines.clear();
        }
        node = current.or(node);
        let wait = deadlines.enforce();
        idle = if wait.is_some() { Duration::ZERO } else { idle + SCAN_INTERVAL };
        std::thread::sleep(wait.unwrap_or(SCAN_INTERVAL));
    }
    Ok(())
}

/// Changes with each node process, because every release binds a new control socket at its start.
fn node_identity(deadlines: &DeadlineDirectory) -> Option<(u64, i64, i64)> {
    let socket = fs::metadata(deadlines.path.with_file_name("control.sock")).ok()?;
    Some((socket.ino(), socket.mtime(), socket.mtime_nsec()))
}

/// Leaves the node's service and session, and does everything that may need a disk.
fn detach(cgroup_root: &Path) -> io::Result<()> {
    cgroup::enter(&cgroup_root.join(COMMAND), std::process::id())?;
    nix::unistd::daemon(false, true)?;
    let _ = nix::sys::prctl::set_name(c"shoal-fence");
    // This needs CAP_SYS_RESOURCE.
    let _ = fs::write("/proc/self/oom_score_adj", "-1000");
    if let Err(error) = lock_memory() {
        let _ = writeln!(io::stderr(), "it runs without locked memory, so a hung disk can delay it: {error}");
    }
    Ok(nix::unistd::dup2_stderr(File::options().write(true).open("/dev/null")?)?)
}

/// Prevents page faults that read a disk. The node process maps the same files, so this also keeps its code in memory.
fn lock_memory() -> io::Result<()> {
    // Without `MCL_ONFAULT`, the kernel would populate the address space that the allocator has only reserved.
    // SAFETY: locking changes no memory.
    Errno::result(unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) })?;
    for (start, end) in fs::read_to_string("/proc/self/maps")?.lines().filter_map(readable_file_range) {
        // SAFETY: as above, and the kernel checks the range.
        Errno::result(unsafe { libc::mlock(std::ptr::without_provenance(start), end - start) })?;
    }
    Ok(())
}

/// Parses a line of `/proc/self/maps`.
fn readable_file_range(line: &str) -> Option<(usize, usize)> {
    let (range, _) = line.split_once(' ').filter(|(_, rest)| rest.starts_with('r') && rest.contains(" /"))?;
    let (start, end) = range.split_once('-')?;
    Some((usize::from_str_radix(start, 16).ok()?, usize::from_str_radix(end, 16).ok()?))
}
