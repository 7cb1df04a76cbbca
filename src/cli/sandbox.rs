//! `shoal sandbox`: a temporary cluster for tests.
//!
//! The process forks. The parent runs the user's command. The child, the supervisor, runs the cluster in a session of its
//! own and removes it when the socket between the two closes. That also happens if the parent is killed.
//!
//! - `cluster`: the supervisor.
//! - `node`, `network`, `directory`: the resources of a sandbox.
//! - `program`: starts other programs.

mod cluster;
mod directory;
mod network;
mod node;
pub mod program;

use std::ffi::OsString;
use std::io::{ErrorKind, Read as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl::{set_child_subreaper, set_pdeathsig};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, alarm, fork, geteuid};

use crate::arguments::sandbox::SandboxFlags;
use crate::failure::Failure;
use crate::settings::is_setting;
use cluster::SandboxAccess;
use shoal_actors::node::boot::ADMIN_KUBECONFIG;

/// Time between forwarding a signal to the command and killing it.
const GRACE_SECONDS: u32 = 10;
/// Maximum number of generations of the command's descendants that are killed.
const MAX_GENERATIONS: usize = 64;
/// Prefixes of variables that some clients prefer to `KUBECONFIG`. In a CI job that is a pod, they name a real cluster.
const OTHER_CLUSTER: [&str; 3] = ["KUBERNETES_SERVICE_", "KUBERNETES_MASTER", "HELM_KUBE"];

/// Runs the command. The process must have only one thread.
pub fn run(flags: &SandboxFlags) -> Result<ExitCode, Failure> {
    node::check_settings(&flags.set)?;
    if flags.runs_containers() && !geteuid().is_root() {
        return Err(Failure::new("running containers needs root: use sudo, or --hollow to simulate them"));
    }
    let handled: SigSet =
        [Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM, Signal::SIGCHLD, Signal::SIGALRM].into_iter().collect();
    handled.thread_block()?;
    let (socket, supervisor_socket) = UnixStream::pair()?;
    // SAFETY: no other thread exists, so the child inherits no lock that is held.
    let forked = unsafe { fork() }?;
    let ForkResult::Parent { child: supervisor } = forked else {
        drop(socket);
        return cluster::supervise(flags, supervisor_socket).map(|()| ExitCode::SUCCESS);
    };
    drop(supervisor_socket);
    let signals = SignalFd::with_flags(&handled, SfdFlags::SFD_CLOEXEC)?;
    let outcome = use_cluster(&flags.command, socket, &signals, supervisor);
    let is_removed = matches!(waitpid(supervisor, None), Ok(WaitStatus::Exited(_, 0)));
    outcome.map(|code| if code == 0 && !is_removed { ExitCode::FAILURE } else { ExitCode::from(code) })
}

/// Waits for the cluster, and then for the command or a signal. Returns the exit code.
fn use_cluster(words: &[OsString], mut socket: UnixStream, signals: &SignalFd, supervisor: Pid) -> Result<u8, Failure> {
    if let Some(signal) = wait_until_readable(&socket, signals)? {
        return Ok(exit_code(signal));
    }
    let mut message = Vec::new();
    socket.read_to_end(&mut message)?;
    if message.is_empty() {
        // The supervisor prints the cause.
        return Ok(1);
    }
    let access: SandboxAccess = shoal_model::json_text::read(&message)?;
    let Some((name, arguments)) = words.split_first() else {
        std::println!("export KUBECONFIG={}", shell_word(&access.data.join(ADMIN_KUBECONFIG).to_string_lossy()));
        eprintln!("the sandbox is ready; Ctrl-C stops it");
        return wait_for_exit(None, signals, supervisor);
    };
    set_child_subreaper(true)?;
    let spared = children();
    let outcome = match user_command(name, &access).args(arguments).spawn() {
        Ok(child) => wait_for_exit(Some(Pid::from_raw(child.id().cast_signed())), signals, supervisor),
        Err(error) => {
            eprintln!("error: failed to run {}: {error}", name.to_string_lossy());
            // The exit codes of a shell.
            Ok(if error.kind() == ErrorKind::NotFound { 127 } else { 126 })
        }
    };
    kill_descendants(&spared);
    outcome
}

/// Returns the signal that interrupted the wait, if any.
fn wait_until_readable(socket: &UnixStream, signals: &SignalFd) -> Result<Option<Signal>, Failure> {
    loop {
        let mut files = [socket.as_fd(), signals.as_fd()].map(|file| PollFd::new(file, PollFlags::POLLIN));
        poll(&mut files, PollTimeout::NONE)?;
        if files.first().is_some_and(|file| file.any() == Some(true)) {
            return Ok(None);
        }
        let (signal, _) = next_signal(signals)?;
        if signal != Signal::SIGCHLD {
            return Ok(Some(signal));
        }
    }
}

fn user_command(name: &OsString, access: &SandboxAccess) -> Command {
    let mut command = Command::new(name);
    for (variable, _) in crate::up::environment().iter().filter(|(variable, _)| is_setting(variable)) {
        command.env_remove(variable);
    }
    for (variable, _) in std::env::vars_os() {
        if OTHER_CLUSTER.iter().any(|prefix| variable.to_string_lossy().starts_with(prefix)) {
            command.env_remove(variable);
        }
    }
    command.env("KUBECONFIG", access.data.join(ADMIN_KUBECONFIG));
    // Commands about the local node must not reach the host's own.
    command.env("SHOAL_DATA", &access.data);
    // controller-runtime's envtest then starts no API server.
    command.env("USE_EXISTING_CLUSTER", "true");
    command.envs(access.addresses.first().map(|address| ("SANDBOX_ADDRESS", address)));
    for (variable, other) in [("NO_PROXY", "no_proxy"), ("no_proxy", "NO_PROXY")] {
        let hosts = std::env::var(variable).or_else(|_| std::env::var(other)).unwrap_or_default();
        if hosts != "*" {
            command.env(variable, format!("{hosts},{}", access.addresses.join(",")).trim_start_matches(','));
        }
    }
    // SAFETY: only system calls are made between fork and exec.
    unsafe {
        command.pre_exec(|| {
            SigSet::all().thread_unblock()?;
            Ok(set_pdeathsig(Signal::SIGKILL)?)
        });
    }
    command
}

/// Forwards signals to the command until it exits. Without a command, the first signal ends the wait.
fn wait_for_exit(command: Option<Pid>, signals: &SignalFd, supervisor: Pid) -> Result<u8, Failure> {
    loop {
        match (next_signal(signals)?, command) {
            ((Signal::SIGCHLD, _), _) => {}
            (_, None) => return Ok(0),
            ((Signal::SIGALRM, _), Some(pid)) => kill(pid, Signal::SIGKILL)?,
            // The terminal has sent Ctrl-C to the command too, which may be interactive and continue.
            ((_, true), Some(_)) => {}
            ((signal, false), Some(pid)) => {
                kill(pid, signal)?;
                let _ = alarm::set(alarm::cancel().unwrap_or(GRACE_SECONDS));
            }
        }
        loop {
            let (pid, code) = match waitpid(None::<Pid>, Some(WaitPidFlag::WNOHANG))? {
                WaitStatus::Exited(pid, code) => (pid, code as u8),
                WaitStatus::Signaled(pid, signal, _) => (pid, exit_code(signal)),
                _ => break,
            };
            if pid == supervisor {
                return Err(Failure::new("the cluster of the sandbox has stopped"));
            }
            if Some(pid) == command {
                return Ok(code);
            }
        }
    }
}

/// Returns the next signal, and whether the kernel sent it.
fn next_signal(signals: &SignalFd) -> Result<(Signal, bool), Failure> {
    let received = signals.read_signal()?.ok_or_else(|| Failure::new("failed to wait for a signal"))?;
    Ok((Signal::try_from(received.ssi_signo.cast_signed())?, received.ssi_code > 0))
}

/// Kills the processes that the command left running. Each orphan becomes a child of this process, the subreaper.
fn kill_descendants(spared: &[Pid]) {
    for _ in 0..MAX_GENERATIONS {
        let mut killed = children();
        killed.retain(|pid| !spared.contains(pid) && kill(*pid, Signal::SIGKILL).is_ok());
        if killed.is_empty() {
            return;
        }
        for pid in killed {
            let _ = waitpid(pid, None);
        }
    }
}

fn children() -> Vec<Pid> {
    let own = program::parents().into_iter().filter(|(_, parent)| *parent == std::process::id());
    own.map(|(pid, _)| Pid::from_raw(pid.cast_signed())).collect()
}

pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = text.chars().all(|character| character.is_ascii_alphanumeric() || "/._-".contains(character));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

fn exit_code(signal: Signal) -> u8 {
    128 + signal as u8
}
