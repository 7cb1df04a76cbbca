//! `shoal pause`: the first process of a namespace that the containers of a pod share. It does nothing but let go of processes whose
//! parents have ended, and ends with the pod's control group, where it is found again.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, sigprocmask};
use nix::unistd::{ForkResult, fork, setsid};

use crate::shim::signals::collect_child;
use crate::{Error, cgroup};

/// Its group below the pod's: no container's, whose groups have a dot in their names.
const GROUP: &str = "pause";

/// Runs the command: prints the process's number when it is there.
pub fn main() -> ExitCode {
    match begin() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("shoal pause: {error}");
            ExitCode::FAILURE
        }
    }
}

fn begin() -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWPID)?;
    // SAFETY: this process has one thread, so the child may run any code.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => writeln!(io::stdout(), "{child}"),
        ForkResult::Child => wait_for_ever(),
    }
}

fn wait_for_ever() -> io::Result<()> {
    setsid()?;
    let null = std::fs::OpenOptions::new().read(true).write(true).open("/dev/null")?;
    nix::unistd::dup2_stdin(&null)?;
    nix::unistd::dup2_stdout(&null)?;
    nix::unistd::dup2_stderr(&null)?;
    std::env::set_current_dir("/")?;
    let mut mask = SigSet::empty();
    mask.add(Signal::SIGCHLD);
    sigprocmask(SigmaskHow::SIG_BLOCK, Some(&mask), None)?;
    loop {
        while collect_child().is_some() {}
        mask.wait()?;
    }
}

/// The namespace of the pod whose group is `pod`; `None` where nobody holds it.
pub fn namespace(pod: &Path) -> Option<PathBuf> {
    let pid = cgroup::processes(&pod.join(GROUP)).into_iter().next()?;
    Some(PathBuf::from(format!("/proc/{pid}/ns/pid")))
}

/// Makes the namespace, where it is not there.
///
/// # Errors
/// Where the kernel refuses.
pub async fn hold(binary: &Path, pod: &Path) -> Result<(), Error> {
    if namespace(pod).is_some() {
        return Ok(());
    }
    let failed =
        |error: &dyn std::fmt::Display| Error::System(format!("cannot make a namespace for processes: {error}"));
    let mut command = tokio::process::Command::new(binary);
    let made = command.arg("pause").env_clear().stdin(Stdio::null()).output().await.map_err(|error| failed(&error))?;
    let text = String::from_utf8_lossy(&made.stdout);
    let pid = text.trim().parse().map_err(|_| failed(&String::from_utf8_lossy(&made.stderr)))?;
    cgroup::enter(&pod.join(GROUP), pid).map_err(|error| failed(&error))
}
