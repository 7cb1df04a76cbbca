//! A volume at a container's `/dev`, such as the node's own, which storage drivers mount.
//!
//! `libcontainer` fills whatever is at `/dev`, and would replace the node's `ptmx`. So it gets its usual one, and the volume is mounted
//! over that once the container is made, before its program runs.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, IntoRawFd as _, RawFd};
use std::path::Path;

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::pty::{OpenptyResult, openpty};
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{ForkResult, fork};
use serde_json::Value;

use crate::container::Mount;

const DEV: &str = "/dev";
/// Where the volume is until then.
const ASIDE: &str = "/dev/.volume";

/// Where there is such a volume, leads it aside with the mounts that belong into it.
pub(crate) fn put_aside(mounts: &mut [Mount]) {
    if mounts.iter().any(|one| one.destination == Path::new(DEV)) {
        for one in mounts {
            if let Ok(below) = one.destination.strip_prefix(DEV) {
                one.destination = Path::new(ASIDE).components().chain(below.components()).collect();
            }
        }
    }
}

/// Whether the container with this OCI spec has such a volume.
pub(super) fn is_used(config: &Value) -> bool {
    let mut mounts = config.get("mounts").and_then(Value::as_array).into_iter().flatten();
    mounts.any(|one| one.get("destination").and_then(Value::as_str) == Some(ASIDE))
}

/// Gives this process, a session leader in the container, a new terminal, and sends its master to the socket `console`.
///
/// `libcontainer` accepts only a `/dev/ptmx` that is on devpts, and a host's is not. Its check protects code that still runs
/// as root, so call this only with the container's own user and capabilities.
pub(super) fn open_terminal(console: RawFd) -> nix::Result<()> {
    let OpenptyResult { master, slave } = openpty(None, None)?;
    let descriptors = [master.as_raw_fd()];
    let control = [ControlMessage::ScmRights(&descriptors)];
    sendmsg::<()>(console, &[io::IoSlice::new(b"ptmx")], &control, MsgFlags::empty(), None)?;
    drop(master);
    // SAFETY: the call takes over the descriptor, and replaces only the standard streams.
    Errno::result(unsafe { nix::libc::login_tty(slave.into_raw_fd()) }).map(drop)
}

/// Mounts what was put aside, in the container of this process and configuration.
pub(super) fn put_in_place(pid: i32, config: &Value) -> io::Result<()> {
    if !is_used(config) {
        return Ok(());
    }
    let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
    // SAFETY: this process has one thread, so the child may run any code.
    match unsafe { fork() }? {
        ForkResult::Parent { child } => match waitpid(child, None)? {
            WaitStatus::Exited(_, 0) => Ok(()),
            WaitStatus::Exited(_, errno) => Err(io::Error::from_raw_os_error(errno)),
            other => Err(io::Error::other(format!("{other:?}"))),
        },
        ForkResult::Child => {
            let bind = |()| mount(Some(ASIDE), DEV, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>);
            let code = setns(&namespace, CloneFlags::CLONE_NEWNS).and_then(bind).err().map_or(0, |errno| errno as i32);
            // SAFETY: ends this process, nothing else.
            unsafe { nix::libc::_exit(code) }
        }
    }
}
