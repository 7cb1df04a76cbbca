//! Corrects state that a container would inherit from the node or from `libcontainer`, and that it does not have under runc.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::libc;
use nix::sys::stat::{Mode, fchmod, fstat};
use serde_json::Value;

use crate::directory::Directory;
use shoal_model::CollectTree as _;

/// The highest signal number, which is also the number of bits in the kernel's signal set.
const SIGNALS: usize = 64;

/// Restores the default action of every signal.
///
/// Ignored signals survive `execve`. Rust ignores SIGPIPE, `nohup` SIGHUP, and a shell SIGINT and SIGQUIT for background jobs.
/// A container that inherited this would not react to its stop signal.
pub(super) fn reset_signal_dispositions() {
    // The kernel's `struct sigaction` with `SIG_DFL`, no flags and an empty mask.
    let default = [0u64; 4];
    for signal in 1..=SIGNALS {
        // The C library refuses to change the real-time signals that it reserves, so this is the raw system call.
        // SAFETY: the kernel only reads `default`, and no handler is installed. SIGKILL and SIGSTOP fail harmlessly.
        unsafe {
            libc::syscall(libc::SYS_rt_sigaction, signal, default.as_ptr(), std::ptr::null_mut::<u64>(), SIGNALS / 8)
        };
    }
}

/// `libcontainer` creates the directories of devices, such as `/dev/net`, writable for everyone.
pub(super) fn restrict_device_directories(pid: i32, config: &Value) {
    let devices = config.pointer("/linux/devices").and_then(Value::as_array).into_iter().flatten();
    let paths = devices.filter_map(|device| Path::new(device.get("path")?.as_str()?).strip_prefix("/dev").ok());
    let directories: BTreeSet<_> = paths.flat_map(|path| path.ancestors().skip(1)).collect_tree();
    let root = format!("/proc/{pid}/root/dev");
    for path in directories.into_iter().filter(|path| !path.as_os_str().is_empty()) {
        let restrict = || -> std::io::Result<()> {
            let directory = Directory::open(Path::new(&root))?.enter(path)?;
            // A volume that is mounted there keeps its mode.
            if fstat(&directory)?.st_dev == std::fs::metadata(&root)?.dev() {
                fchmod(&directory, Mode::from_bits_truncate(0o755))?;
            }
            Ok(())
        };
        // The container is privileged and works either way.
        let _ = restrict();
    }
}
