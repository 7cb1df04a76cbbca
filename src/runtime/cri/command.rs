//! `shoal cri COMMAND`: the processes that the CRI runtime and the node start from this binary.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::{ExitCode, Stdio};

use nix::sys::signal::{SigSet, Signal};

use super::client::{CriClient, io_failure};
use super::cni::plugin;
use super::guard;
use super::messages::runtime::IdRequest;
use super::records::PodRecords;
use crate::Error;
use crate::shim::signals::collect_child;

/// Runs a command; `args` are those after `cri`.
pub fn main(args: &[OsString]) -> ExitCode {
    let outcome = match args {
        [command] if command == "cni" => return plugin::main(),
        [command] if command == "pause" => pause(),
        [command, records, cgroup_root] if command == "guard" => {
            guard::run(&PodRecords { root: records.into() }, Path::new(cgroup_root))
        }
        [command, socket, id] if command == "start" => {
            start(&CriClient { socket: socket.into() }, id.to_string_lossy().into_owned())
        }
        _ => Err(io::Error::other("`shoal cri` is an internal command")),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Calls `StartContainer` from a process that outlives the node process. If its client disconnects, containerd fails the
/// start for good, and a pod that is never restarted would fail with it. Returns the error of the call, if any.
pub async fn start_container(binary: &Path, client: &CriClient, id: &str) -> Result<Option<String>, Error> {
    let mut command = tokio::process::Command::new(binary);
    command.args(["cri", "start"]).arg(&client.socket).arg(id).env_clear().stdin(Stdio::null()).process_group(0);
    let output = command.output().await.map_err(|error| io_failure("start a container", &error))?;
    Ok((!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

fn start(client: &CriClient, id: String) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let request = IdRequest { id, verbose: false };
    runtime.block_on(client.change("RuntimeService/StartContainer", &request)).map_err(io::Error::other)
}

/// The process of a sandbox. If the containers share its PID namespace, it reaps their orphans.
fn pause() -> io::Result<()> {
    let signals: SigSet = [Signal::SIGCHLD, Signal::SIGINT, Signal::SIGTERM].into_iter().collect();
    signals.thread_block()?;
    while signals.wait()? == Signal::SIGCHLD {
        while collect_child().is_some() {}
    }
    Ok(())
}
