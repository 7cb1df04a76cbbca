//! Host processes that stand for processes in a gVisor sandbox.
//!
//! A container's monitor holds the standard streams from `create` until `start`, at which runsc takes them. It then waits
//! for the container, and exits with its exit code.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _, FromRawFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::{ForkResult, Pid, fork, setsid};
use serde_json::Value;

use super::sandbox::Sandbox;
use crate::cgroup;

/// The exit code of a container whose sandbox ended first: that of SIGKILL.
const KILLED: i32 = 137;
/// The exit code of a container that failed to start.
const NOT_STARTED: i32 = 128;
/// The monitor's response if the container has started. Any other is the cause of the failure.
const STARTED: &str = "started";

/// Starts the monitor of the created container `id` in the cgroup `group`.
pub(super) fn spawn(sandbox: &Sandbox, id: &str, group: &Path, has_terminal: bool) -> Result<Pid, String> {
    let spawn = || -> io::Result<Pid> {
        fs::write(record(sandbox, id, "cgroup"), group.as_os_str().as_encoded_bytes())?;
        let _ = fs::remove_file(record(sandbox, id, "sock"));
        let listener = with_socket_path(sandbox, id, UnixListener::bind)?;
        let pid = detach(|| serve(sandbox, id, &listener, has_terminal))?;
        cgroup::enter(group, pid.as_raw().cast_unsigned()).inspect_err(|_| {
            let _ = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL);
        })?;
        Ok(pid)
    };
    spawn().map_err(|error| format!("failed to start the monitor of a gVisor container: {error}"))
}

/// Asks the monitor to start its container.
pub(super) fn request_start(sandbox: &Sandbox, id: &str) -> Result<(), String> {
    let mut response = String::new();
    let read = with_socket_path(sandbox, id, UnixStream::connect).and_then(|mut one| one.read_to_string(&mut response));
    match read {
        Ok(_) if response == STARTED => Ok(()),
        Ok(0) => Err("the monitor of the gVisor container has exited".to_owned()),
        Ok(_) => Err(response),
        Err(error) => Err(format!("failed to reach the monitor of the gVisor container: {error}")),
    }
}

/// Kills a container's monitor.
pub(super) fn kill(sandbox: &Sandbox, id: &str) {
    // An empty path would name the root cgroup.
    if let Some(group) = fs::read_to_string(record(sandbox, id, "cgroup")).ok().filter(|group| !group.is_empty()) {
        cgroup::kill_everything(Path::new(&group));
    }
}

/// Kills a container's monitor and removes its files.
pub(super) fn remove(sandbox: &Sandbox, id: &str) {
    kill(sandbox, id);
    for extension in ["sock", "cgroup"] {
        let _ = fs::remove_file(record(sandbox, id, extension));
    }
}

/// Kills `inner_pid` in the sandbox after the host process `pid` has ended. Shims end an exec, such as a probe that has
/// timed out, by killing that process, and SIGKILL cannot be forwarded.
pub(super) fn guard_exec(sandbox: &Sandbox, id: &str, pid: i32, inner_pid: i32) {
    // SAFETY: the call has no pointer arguments.
    let Ok(fd) = Errno::result(unsafe { nix::libc::syscall(nix::libc::SYS_pidfd_open, pid, 0) }) else { return };
    // SAFETY: the kernel has just created this descriptor.
    let process = unsafe { OwnedFd::from_raw_fd(fd as i32) };
    // The command runs without a guard if the fork fails.
    let _ = detach(|| {
        close_streams();
        while poll(&mut [PollFd::new(process.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE) == Err(Errno::EINTR) {}
        // Fails in the usual case that the command has exited.
        let _ = sandbox.run("kill", |command| command.args(["--pid", &inner_pid.to_string(), id, "9"]));
        0
    });
}

/// The life of a monitor. Returns its exit code.
fn serve(sandbox: &Sandbox, id: &str, listener: &UnixListener, has_terminal: bool) -> i32 {
    if has_terminal {
        // containerd then reads the output of `create` to its end.
        close_streams();
    }
    let Ok((mut client, _)) = listener.accept() else { return NOT_STARTED };
    let started = sandbox.run("start", |command| {
        command.arg(id).stdin(Stdio::inherit()).stdout(Stdio::inherit()).stderr(Stdio::inherit())
    });
    close_streams();
    let _ = client.write_all(started.as_ref().err().map_or(STARTED, String::as_str).as_bytes());
    drop(client);
    if started.is_ok() { wait(sandbox, id).unwrap_or(KILLED) } else { NOT_STARTED }
}

fn wait(sandbox: &Sandbox, id: &str) -> Option<i32> {
    let waiter = sandbox.wait_command(id).stdout(Stdio::piped()).spawn().ok()?;
    // It must not count against a limit of the container. It may have exited already.
    let _ = cgroup::enter(&sandbox.cgroup, waiter.id());
    let result: Value = serde_json::from_slice(&waiter.wait_with_output().ok()?.stdout).ok()?;
    i32::try_from(result.get("exitStatus")?.as_i64()?).ok()
}

/// Runs `work` in a child process with its own session. The calling shim inherits the child when this process exits.
fn detach(work: impl FnOnce() -> i32) -> io::Result<Pid> {
    // SAFETY: this process has one thread, so the child may run any code.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => Ok(child),
        ForkResult::Child => {
            let _ = setsid();
            std::process::exit(work())
        }
    }
}

fn close_streams() {
    if let Ok(null) = File::options().read(true).write(true).open("/dev/null") {
        let _ = (nix::unistd::dup2_stdin(&null), nix::unistd::dup2_stdout(&null), nix::unistd::dup2_stderr(&null));
    }
}

/// The full path may be longer than a socket address.
fn with_socket_path<T>(sandbox: &Sandbox, id: &str, open: fn(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let directory = File::open(&sandbox.directory)?;
    open(format!("/proc/self/fd/{}/{id}.sock", directory.as_raw_fd()).into())
}

fn record(sandbox: &Sandbox, id: &str, extension: &str) -> PathBuf {
    sandbox.directory.join(format!("{id}.{extension}"))
}
