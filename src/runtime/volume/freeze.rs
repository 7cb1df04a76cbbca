//! Freezes pods, and the file systems of their disk images, for the last pass of a copy.
//!
//! The node process freezes nothing itself. It starts a guard process (`shoal freeze-guard`), which thaws when the node
//! closes its input, when the node dies, or at the time limit. So a node that is killed or stopped leaves no pod frozen. If
//! the guard is killed instead, the node thaws; if both are, the next node process does.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal};
use serde::{Deserialize, Serialize};

use crate::cgroup::freezer::PodFreezer;
use crate::clock::uptime;

/// The longest time for which a pod is frozen.
pub const FREEZE_LIMIT: Duration = Duration::from_secs(5);
/// The part of the limit that is left for the thaw.
const THAW_MARGIN: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The line that the guard prints when everything is frozen.
const FROZEN: &str = "frozen";
/// The guard's exit codes, beside 0 for an undisturbed freeze and 1 for an error.
const EXIT_TIMED_OUT: u8 = 2;
const EXIT_INTERRUPTED: u8 = 3;
/// In unit tests, the variable that makes the test binary a guard.
const TEST_GUARD: &str = "SHOAL_TEST_FREEZE_GUARD";

// FIFREEZE and FITHAW of `linux/fs.h`.
nix::ioctl_readwrite!(freeze_file_system, b'X', 119, i32);
nix::ioctl_readwrite!(thaw_file_system, b'X', 120, i32);

/// The pods and file systems to freeze together.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct FreezeSet {
    pub pods: Vec<PodFreezer>,
    pub file_systems: Vec<ImageMount>,
}

/// The mounted file system of a disk image.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[expect(clippy::unsafe_derive_deserialize, reason = "the ioctls are sound for any path and device")]
pub struct ImageMount {
    pub path: PathBuf,
    /// The number of its loop device.
    pub device: u64,
}

/// A freeze in progress. Dropping it thaws.
pub struct Freeze {
    guard: Child,
    set: FreezeSet,
    deadline: Duration,
}

impl FreezeSet {
    pub fn is_empty(&self) -> bool {
        self.pods.is_empty() && self.file_systems.is_empty()
    }

    /// Thaws everything, whether or not it is frozen, and returns the first error.
    pub fn thaw(&self) -> io::Result<()> {
        let pods = self.thaw_pods();
        self.file_systems.iter().map(ImageMount::thaw).fold(pods, Result::and)
    }

    fn thaw_pods(&self) -> io::Result<()> {
        self.pods.iter().map(PodFreezer::thaw).fold(Ok(()), Result::and)
    }

    /// Pods come first: a process that waits for a frozen file system cannot enter the cgroup freezer.
    fn freeze(&self, deadline: Duration) -> io::Result<()> {
        loop {
            if uptime() >= deadline {
                return Err(timed_out());
            }
            self.pods.iter().try_for_each(PodFreezer::freeze).map_err(|_| interrupted())?;
            if self.pods.iter().all(PodFreezer::is_frozen) {
                return self.file_systems.iter().try_for_each(ImageMount::freeze);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl ImageMount {
    /// Writes the file system's dirty pages, so that a following freeze is short.
    pub fn flush(&self) -> io::Result<()> {
        self.open()?.map_or(Ok(()), |root| Ok(nix::unistd::syncfs(root)?))
    }

    fn freeze(&self) -> io::Result<()> {
        let root = self.open()?.ok_or_else(interrupted)?;
        // SAFETY: the kernel ignores the argument.
        let frozen = unsafe { freeze_file_system(root.as_raw_fd(), &mut 0) };
        frozen.map(drop).map_err(|error| io::Error::other(format!("failed to freeze the file system: {error}")))
    }

    fn thaw(&self) -> io::Result<()> {
        let Some(root) = self.open()? else { return Ok(()) };
        // SAFETY: the kernel ignores the argument.
        match unsafe { thaw_file_system(root.as_raw_fd(), &mut 0) } {
            // EINVAL: it is not frozen.
            Ok(_) | Err(Errno::EINVAL) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// `None` if the image is not mounted there. The path is then on the node's own disk, which must never be frozen.
    fn open(&self) -> io::Result<Option<File>> {
        match File::open(&self.path) {
            Ok(root) => Ok((root.metadata()?.dev() == self.device).then_some(root)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl Freeze {
    /// Returns when everything in `set` is frozen.
    ///
    /// # Errors
    /// `TimedOut` at the limit, and `ResourceBusy` if a pod was removed. Nothing is frozen after an error.
    pub fn begin(set: FreezeSet) -> io::Result<Self> {
        let request = serde_json::to_string(&set)?;
        // In a process group of its own, the guard does not get the terminal's Ctrl-C or Ctrl-Z.
        let mut command = guard_command();
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
        let guard =
            command.spawn().map_err(|error| io::Error::other(format!("failed to start the freeze guard: {error}")))?;
        let mut freeze = Self { guard, set, deadline: uptime() + FREEZE_LIMIT };
        let (Some(input), Some(output)) = (&mut freeze.guard.stdin, &mut freeze.guard.stdout) else {
            return Err(io::Error::other("the freeze guard has no pipes"));
        };
        writeln!(input, "{request}")?;
        if BufReader::new(output).lines().map_while(Result::ok).any(|line| line.ends_with(FROZEN)) {
            return Ok(freeze);
        }
        Err(freeze.end().err().unwrap_or_else(interrupted))
    }

    /// Whether the guard has thawed because of the limit.
    pub fn is_expired(&self) -> bool {
        uptime() >= self.deadline
    }

    #[cfg(test)]
    pub fn guard_pid(&self) -> u32 {
        self.guard.id()
    }

    /// Thaws. Succeeds only if everything stayed frozen until this call.
    pub fn end(mut self) -> io::Result<()> {
        // `wait` closes the guard's input first.
        let status = self.guard.wait()?;
        match status.code().and_then(|code| u8::try_from(code).ok()) {
            Some(0) => Ok(()),
            Some(EXIT_TIMED_OUT) => Err(timed_out()),
            Some(EXIT_INTERRUPTED) => Err(interrupted()),
            _ => {
                let mut message = String::new();
                self.guard.stderr.take().map(|mut errors| errors.read_to_string(&mut message)).transpose()?;
                Err(io::Error::other(format!("the freeze guard failed ({status}): {}", message.trim())))
            }
        }
    }
}

impl Drop for Freeze {
    fn drop(&mut self) {
        if !self.guard.wait().is_ok_and(|status| status.success())
            && let Err(error) = self.set.thaw()
        {
            tracing::error!(%error, "failed to thaw a pod after copying its volume");
        }
    }
}

/// The main function of the guard process.
pub fn guard_main() -> ExitCode {
    ExitCode::from(run_guard())
}

fn run_guard() -> u8 {
    match guard() {
        Ok(()) => 0,
        Err(error) if error.kind() == io::ErrorKind::TimedOut => EXIT_TIMED_OUT,
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => EXIT_INTERRUPTED,
        Err(error) => {
            // The node may be gone.
            let _ = writeln!(io::stderr(), "{error}");
            1
        }
    }
}

fn guard() -> io::Result<()> {
    // A service manager that stops the node may signal the guard too. It ends within the limit anyway.
    SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGTSTP]).thread_block()?;
    let mut request = String::new();
    io::stdin().read_line(&mut request)?;
    let set: FreezeSet = serde_json::from_str(&request)?;
    let limit = FREEZE_LIMIT.saturating_sub(THAW_MARGIN);
    let deadline = uptime() + limit;
    // Freezing a file system cannot be interrupted and may outlast the limit, so a thread of its own thaws the pods.
    let watched = set.clone();
    std::thread::Builder::new().spawn(move || {
        std::thread::sleep(limit);
        watched.thaw_pods()
    })?;
    let (release, released) = mpsc::channel();
    std::thread::Builder::new().spawn(move || release.send(io::copy(&mut io::stdin(), &mut io::sink()).is_ok()))?;
    let held = set.freeze(deadline).and_then(|()| {
        writeln!(io::stdout(), "{FROZEN}")?;
        let release = released.recv_timeout(deadline.saturating_sub(uptime()));
        let is_intact = set.pods.iter().all(PodFreezer::is_frozen);
        if release.is_err() || uptime() >= deadline {
            return Err(timed_out());
        }
        if is_intact { Ok(()) } else { Err(interrupted()) }
    });
    set.thaw().and(held)
}

/// `/proc/self/exe` is this version even after an upgrade has replaced the file.
fn guard_command() -> Command {
    let mut command = Command::new("/proc/self/exe");
    if cfg!(test) {
        command
            .args(["--exact", "volume::freeze::tests::guard_process", "--ignored", "--nocapture"])
            .env(TEST_GUARD, "1");
    } else {
        command.arg0("shoal").arg("freeze-guard");
    }
    command
}

/// The error of a copy whose last pass did not end within the limit.
pub fn timed_out() -> io::Error {
    too_slow("and the pod was thawed")
}

/// The error of a copy whose last pass would not end within the limit.
pub fn too_busy() -> io::Error {
    too_slow("so the pod was not frozen")
}

fn too_slow(consequence: &str) -> io::Error {
    let message = format!(
        "the last changes could not be copied within {} s, {consequence}; try again when the pod writes less, \
         stop the pod, or put the data directory on XFS or btrfs",
        FREEZE_LIMIT.as_secs()
    );
    io::Error::new(io::ErrorKind::TimedOut, message)
}

/// The error of a copy that can be repeated at once.
pub fn interrupted() -> io::Error {
    io::Error::new(io::ErrorKind::ResourceBusy, "a pod of the volume started or stopped during the copy")
}

#[cfg(test)]
mod tests {
    /// `guard_command` runs this in place of `shoal freeze-guard`. The tests are in `local::tests`.
    #[test]
    #[ignore = "the guard process of other tests"]
    fn guard_process() {
        if std::env::var_os(super::TEST_GUARD).is_some() {
            std::process::exit(super::run_guard().into());
        }
    }
}
