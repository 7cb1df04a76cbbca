//! The guard, which runs a binary on trial and returns to the former one without any help from it.
//!
//! The node process replaces itself with the guard, from its own binary. The guard therefore keeps the PID that systemd,
//! another supervisor or a shell knows, and the new binary runs as its child. The guard forwards signals, and the child
//! dies with it. After the trial it stays until the child exits, and exits as the child did.

use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, alarm};

use crate::lock;
use shoal_actors::upgrade::directory::{BinarySelection, GUARD_VARIABLE, UpgradeDirectory, guard_pid};
use shoal_actors::upgrade::verify::OWN_BINARY;

/// The hidden command. The data directory and the node's whole command line follow it.
pub const COMMAND: &str = "upgrade-guard";
/// The exit code with which a child asks its guard to begin the next trial (`EX_TEMPFAIL`).
const NEXT_TRIAL: u8 = 75;
/// The time between SIGTERM and SIGKILL for a binary that failed its trial.
const STOP_SECONDS: u32 = 10;
const FORWARDED: [Signal; 3] = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGPWR];

/// The end of a child.
enum ChildEnd {
    /// The guard exits with this code.
    Exit(u8),
    NextTrial,
    /// The trial was abandoned.
    Failed,
}

struct TrialGuard<'a> {
    directory: &'a UpgradeDirectory,
    trial: &'a BinarySelection,
    child: Pid,
    /// Whether the child failed the trial and is being stopped.
    has_failed: bool,
    /// Whether the supervisor or the user has asked the node to stop.
    is_stopping: bool,
}

/// Hands the stopped node process over to a guard. Returns the exit code for an existing one.
pub fn begin(data: &Path) -> io::Result<ExitCode> {
    if guard_pid().is_some() {
        return Ok(ExitCode::from(NEXT_TRIAL));
    }
    let error = Command::new(OWN_BINARY).arg0("shoal").arg(COMMAND).arg(data).args(std::env::args_os()).exec();
    Err(io::Error::other(format!("failed to start the upgrade guard: {error}")))
}

/// Runs the guard. `line` is the node's command line, with the program name. `tell_ready` notifies systemd.
pub fn run(data: &Path, line: &[OsString], tell_ready: fn()) -> ExitCode {
    guard(data, line, tell_ready).unwrap_or_else(|error| {
        eprintln!("error: the upgrade guard failed: {error}");
        ExitCode::FAILURE
    })
}

fn guard(data: &Path, line: &[OsString], tell_ready: fn()) -> io::Result<ExitCode> {
    // Executing `/proc/self/exe` has renamed the process to `exe`.
    let _ = nix::sys::prctl::set_name(c"shoal");
    let directory = UpgradeDirectory::new(data);
    // The lock file names the guard, and `lock::is_held` expects that process to have it open.
    let _lock_file = File::open(data.join(lock::FILE));
    awaited_signals().thread_block()?;
    // Children of the former node process may have ended before SIGCHLD was blocked.
    let _ = reap(Pid::this());
    let mut installed = None;
    while let Ok(Some(trial)) = directory.trial() {
        installed = Some(trial.installed.path.clone());
        match supervise(&directory, &trial, line, tell_ready)? {
            ChildEnd::Exit(code) => return Ok(ExitCode::from(code)),
            ChildEnd::NextTrial => {}
            ChildEnd::Failed => break,
        }
    }
    match restart(installed.as_deref(), line)? {}
}

fn supervise(
    directory: &UpgradeDirectory,
    trial: &BinarySelection,
    line: &[OsString],
    tell_ready: fn(),
) -> io::Result<ChildEnd> {
    eprintln!("starting {} on trial; containers keep running", trial.current);
    let child = match spawn(&directory.executable(trial), line) {
        Ok(child) => child,
        Err(error) => {
            abandon(directory, trial, &format!("could not be executed ({error})"));
            return Ok(ChildEnd::Failed);
        }
    };
    let mut guard = TrialGuard { directory, trial, child, has_failed: false, is_stopping: false };
    alarm::set(u32::try_from(trial.timeout_seconds).unwrap_or(u32::MAX).max(1));
    loop {
        match awaited_signals().wait()? {
            Signal::SIGCHLD => {
                if let Some(status) = reap(child) {
                    alarm::cancel();
                    return Ok(guard.conclude(status));
                }
            }
            Signal::SIGALRM => guard.on_timeout(tell_ready),
            signal => {
                guard.is_stopping = true;
                let _ = kill(child, signal);
            }
        }
    }
}

impl TrialGuard<'_> {
    fn on_timeout(&mut self, tell_ready: fn()) {
        if self.has_failed {
            let _ = kill(self.child, Signal::SIGKILL);
            return;
        }
        self.has_failed = self.fail(&format!("did not become healthy within {}s", self.trial.timeout_seconds));
        if self.has_failed {
            // A process that still works uses SIGTERM to extend the deadlines of fenced pods.
            let _ = kill(self.child, Signal::SIGTERM);
            alarm::set(STOP_SECONDS);
        } else {
            // systemd accepts this only from the main process, and lacks it if the former binary was never Ready.
            tell_ready();
        }
    }

    fn conclude(&self, status: WaitStatus) -> ChildEnd {
        let (code, reason) = match status {
            WaitStatus::Exited(_, code) => (code as u8, format!("exited with code {code}")),
            WaitStatus::Signaled(_, signal, _) => (128 + signal as u8, format!("crashed with {signal}")),
            _ => (1, "ended".to_owned()),
        };
        if self.is_stopping {
            self.fail("was stopped before it passed the health gate");
            return ChildEnd::Exit(if code == NEXT_TRIAL { 0 } else { code });
        }
        if self.has_failed || self.fail(&reason) {
            return ChildEnd::Failed;
        }
        if code == NEXT_TRIAL { ChildEnd::NextTrial } else { ChildEnd::Exit(code) }
    }

    /// Abandons the trial. Returns false if the child has passed it.
    fn fail(&self, reason: &str) -> bool {
        let has_passed = || {
            let selected = self.directory.selected().ok().flatten();
            selected.is_some_and(|selected| selected.operation == self.trial.operation)
        };
        // The second look catches a confirmation between the first and the rename.
        !has_passed() && (abandon(self.directory, self.trial, reason) || !has_passed())
    }
}

/// Returns false if the trial had already ended.
fn abandon(directory: &UpgradeDirectory, trial: &BinarySelection, reason: &str) -> bool {
    let is_abandoned = directory.abandon_trial(reason).unwrap_or_else(|error| {
        eprintln!("failed to record the end of the trial: {error}");
        true
    });
    if is_abandoned {
        eprintln!("binary {} {reason}; returning to the former binary", trial.current);
    }
    is_abandoned
}

fn spawn(binary: &Path, line: &[OsString]) -> io::Result<Pid> {
    let mut command = node_command(binary, line);
    command.env(GUARD_VARIABLE, std::process::id().to_string());
    let signals = awaited_signals();
    // SAFETY: the closure makes two system calls and allocates nothing.
    unsafe {
        command.pre_exec(move || {
            nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
            Ok(signals.thread_unblock()?)
        });
    }
    Ok(Pid::from_raw(command.spawn()?.id().cast_signed()))
}

/// Reaps all ended children, including those that the former node process left. Returns the status of `child`.
fn reap(child: Pid) -> Option<WaitStatus> {
    let ended =
        std::iter::from_fn(|| waitpid(None, Some(WaitPidFlag::WNOHANG)).ok().filter(|status| status.pid().is_some()));
    ended.filter(|status| status.pid() == Some(child)).last()
}

/// Starts the node as its supervisor would: the installed binary executes the selected one.
fn restart(installed: Option<&Path>, line: &[OsString]) -> io::Result<Infallible> {
    // An alarm that fired just before it was cancelled would kill the process. Any other signal asks it to stop.
    // SAFETY: ignoring a signal discards a pending one, and installs no handler.
    unsafe {
        nix::sys::signal::signal(Signal::SIGALRM, nix::sys::signal::SigHandler::SigIgn)?;
        nix::sys::signal::signal(Signal::SIGALRM, nix::sys::signal::SigHandler::SigDfl)?;
    }
    awaited_signals().thread_unblock()?;
    if let Some(installed) = installed {
        let error = node_command(installed, line).exec();
        eprintln!("failed to execute {}: {error}", installed.display());
    }
    Err(node_command(Path::new(OWN_BINARY), line).exec())
}

fn node_command(binary: &Path, line: &[OsString]) -> Command {
    let mut command = Command::new(binary);
    if let Some((name, arguments)) = line.split_first() {
        command.arg0(name).args(arguments);
    }
    command
}

fn awaited_signals() -> SigSet {
    FORWARDED.into_iter().chain([Signal::SIGCHLD, Signal::SIGALRM]).collect()
}
