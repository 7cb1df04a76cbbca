//! A volume at a container's `/dev`, such as the node's own, which storage drivers mount.
//!
//! `libcontainer` fills whatever is at `/dev`, and would replace the node's `ptmx`. So it gets its usual one, and the volume is mounted
//! over that once the container is made, before its program runs.

use std::fs::File;
use std::io;
use std::path::Path;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns};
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

/// Mounts what was put aside, in the container of this process and configuration.
pub(super) fn put_in_place(pid: i32, config: &Value) -> io::Result<()> {
    let mut mounts = config.get("mounts").and_then(Value::as_array).into_iter().flatten();
    if !mounts.any(|one| one.get("destination").and_then(Value::as_str) == Some(ASIDE)) {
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
