//! `shoal pause`: the first process of a namespace that the containers of a pod share. It does nothing but let go of processes whose
//! parents have ended, and ends with the pod's control group, where it is found again.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};

use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, sigprocmask};
use nix::unistd::{ForkResult, fork, setsid};

use crate::shim::signals::collect_child;
use crate::userns::{self, UserNamespace};
use crate::{Error, cgroup, mounts};

/// Its group below the pod's: no container's, whose groups have a dot in their names.
pub const GROUP: &str = "pause";
/// Its user and group, as in Kubernetes.
const USER: u32 = 65_535;

/// Runs the command: prints the process's number when it is there. The argument is the pod's user namespace, if it has one.
pub fn main(args: &[OsString]) -> ExitCode {
    match begin(args.first()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("shoal pause: {error}");
            ExitCode::FAILURE
        }
    }
}

fn begin(users: Option<&OsString>) -> io::Result<()> {
    let users = users.map(File::open).transpose()?;
    let null = File::options().read(true).write(true).open("/dev/null")?;
    // A container with `SYS_PTRACE` can act as the child, which therefore gets neither the node's files, its network nor its root
    // user.
    unshare(CloneFlags::CLONE_NEWNS)?;
    mounts::make_all_private()?;
    mounts::change_to_empty_root(Path::new("/dev"))?;
    users.map_or(Ok(()), |users| userns::enter(&users))?;
    unshare(CloneFlags::CLONE_NEWPID | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWIPC)?;
    userns::become_user(USER)?;
    // SAFETY: this process has one thread, so the child may run any code.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => writeln!(io::stdout(), "{child}"),
        ForkResult::Child => wait_for_ever(null),
    }
}

fn wait_for_ever(null: File) -> io::Result<()> {
    setsid()?;
    nix::unistd::dup2_stdin(&null)?;
    nix::unistd::dup2_stdout(&null)?;
    nix::unistd::dup2_stderr(null)?;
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
pub async fn hold(binary: &Path, pod: &Path, users: Option<&UserNamespace>) -> Result<(), Error> {
    if namespace(pod).is_some() {
        return Ok(());
    }
    let failed = |error: &dyn std::fmt::Display| Error::System(format!("cannot create a PID namespace: {error}"));
    let mut command = tokio::process::Command::new(binary);
    command.arg("pause").args(users.map(|users| &users.path));
    let made = command.env_clear().stdin(Stdio::null()).output().await.map_err(|error| failed(&error))?;
    let text = String::from_utf8_lossy(&made.stdout);
    let pid = text.trim().parse().map_err(|_| failed(&String::from_utf8_lossy(&made.stderr)))?;
    cgroup::enter(&pod.join(GROUP), pid).map_err(|error| failed(&error))
}
