//! Supports the OCI hooks that `libcontainer` runs: the part of the host that they see, and the cause of their failure.
//!
//! A container is normally created below an empty root. Hooks are programs of the host, and need its files.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read as _, Seek as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::signal::{SigHandler, Signal, signal};
use serde_json::Value;

use super::wire::Start;
use shoal_model::CollectTree as _;

/// The host's programs, libraries and configuration.
const SYSTEM: [&str; 7] = ["/bin", "/etc", "/lib", "/lib64", "/opt", "/sbin", "/usr"];
/// The bytes of the hooks' standard error that are quoted.
const MAX_QUOTED_BYTES: u64 = 1_024;

/// The standard error of a container's hooks. `libcontainer` reports neither that nor the hook that failed.
#[derive(Default)]
pub(super) struct HookErrors {
    /// Replaces the standard error of this process, which the hooks in the runtime's namespaces inherit.
    runtime: Option<File>,
    /// Reads the container's standard error, which `createContainer` hooks inherit.
    container: Option<File>,
}

impl HookErrors {
    /// Call it only in the fork that creates the container. If it fails, error messages lack the quotation.
    pub(super) fn capture(start: &Start, stderr: Option<&OwnedFd>) -> Self {
        if !start.has_hooks {
            return Self::default();
        }
        survive_broken_pipes();
        let runtime = memfd_create(c"hooks", MFdFlags::MFD_CLOEXEC).ok().map(File::from);
        let read_end = |pipe: &OwnedFd| {
            let path = format!("/proc/self/fd/{}", pipe.as_raw_fd());
            File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(path).ok()
        };
        Self {
            runtime: runtime.filter(|file| nix::unistd::dup2_stderr(file).is_ok()),
            container: stderr.and_then(read_end),
        }
    }

    /// Stops reading the container's standard error, because its program is about to write there.
    pub(super) fn release_container(&mut self) {
        self.container = None;
    }

    /// Adds the hooks' programs and their standard error to an error about hooks. `config` is the OCI spec.
    pub(super) fn explain(&mut self, error: String, config: &Value) -> String {
        let Some(stages) = config.get("hooks").and_then(Value::as_object).filter(|_| error.contains("hook")) else {
            return error;
        };
        // The programs of `startContainer` hooks are in the image, and the container's log has their output.
        let hooks = stages.iter().filter(|(stage, _)| *stage != "startContainer");
        let hooks = hooks.filter_map(|(_, hooks)| hooks.as_array()).flatten();
        let paths: BTreeSet<&str> = hooks.filter_map(|hook| hook.get("path")?.as_str()).collect_tree();
        let describe = |path: &str| format!("{path}{}", if Path::new(path).exists() { "" } else { " (not found)" });
        let programs = paths.into_iter().map(describe).collect::<Vec<_>>().join(", ");
        let mut bytes = Vec::new();
        for file in self.runtime.iter_mut().chain(&mut self.container) {
            // A pipe cannot seek, and reading it ends with `WouldBlock`.
            let _ = file.rewind();
            let _ = file.take(MAX_QUOTED_BYTES).read_to_end(&mut bytes);
        }
        format!("{error}; CDI hooks: {programs}; stderr: {:?}", String::from_utf8_lossy(&bytes).trim())
    }
}

/// `libcontainer` writes the container's state to each hook, which may exit without reading it.
///
/// Unlike an ignored signal, a handler does not survive `execve`, so the container's program still gets the default action.
fn survive_broken_pipes() {
    extern "C" fn do_nothing(_: nix::libc::c_int) {}
    // SAFETY: the handler is empty.
    let _ = unsafe { signal(Signal::SIGPIPE, SigHandler::Handler(do_nothing)) };
}

/// The host's directories to add to the empty root, or `None` to stay in the host's root. `pod` is the pod's directory.
pub(super) fn host_directories(start: &Start, pod: &Path) -> Option<Vec<&'static Path>> {
    if !start.has_hooks {
        return Some(Vec::new());
    }
    // The root of a user namespace could not pass through the node's private directories to the pod's.
    let is_usable = |path: &&Path| path.exists() && !pod.starts_with(path);
    start.users.is_some().then(|| SYSTEM.into_iter().map(Path::new).filter(is_usable).collect())
}
