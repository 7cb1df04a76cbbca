//! Shims that the daemon has lost. Where the creation of a task is cut off, by the end of the daemon or of its client, the shim
//! that was started for it stays for ever, and no call of the daemon reaches it.

use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::api::NAMESPACE;

/// Ends the shims of a container whose task was removed. Its id holds the pod's uid, so it is no other node's.
pub(super) fn end_leftovers(id: &str) {
    let flags = format!("\0-namespace\0{NAMESPACE}\0-id\0{id}\0");
    let pids = fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    for pid in pids {
        let says = |file: &str, text: &str| {
            fs::read_to_string(format!("/proc/{pid}/{file}")).is_ok_and(|all| all.contains(text))
        };
        // The name first: reading a command line waits for a process that hangs.
        if says("comm", "containerd-shim") && says("cmdline", &flags) {
            // It may have ended meanwhile.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}
