//! The node's part in running a pod with the OCI runtime program of its RuntimeClass. `shim::external` is the shim's part.

use std::fs;
use std::path::Path;
use std::time::Duration;

use shoal_node::handler::Handler;
use tokio::time::timeout;

use super::layout::{PodDirectory, Prepared, system, write};
use crate::container::{Phase, PodRuntimeSpec};
use crate::error::Error;
use crate::handlers::pause;
use crate::handlers::program::{self, OciProgram};
use crate::shim::external::PID_FILE;
use crate::shim::launch::STATE;
use crate::shim::wire::External;

/// The file in a pod's directory that holds its [`External`].
const RECORD: &str = "handler.json";
/// The timeout of `kill` and `delete`.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Records how the shim calls the handler of `sandbox`. `binary` is Shoal's.
pub(super) fn prepare(pod: &PodDirectory, sandbox: &PodRuntimeSpec, cgroup: &Path, binary: &Path) -> Result<(), Error> {
    let failed = |error| system("prepare the handler of a pod", &error);
    let root = pod.directory.join(STATE);
    let external = match &sandbox.assigned.handler {
        None | Some(Handler::Shim(_)) => return Ok(()),
        Some(Handler::Oci(path)) => {
            External { program: OciProgram { path: path.clone(), arguments: Vec::new(), root }, sandbox_cgroup: None }
        }
        Some(Handler::Gvisor(runsc)) => {
            let bundle = pod.directory.join("gvisor");
            pause::write_bundle(&bundle, sandbox, cgroup, binary).map_err(failed)?;
            let arguments = vec!["runsc".into(), runsc.clone(), bundle];
            let program = OciProgram { path: binary.to_owned(), arguments, root };
            External { program, sandbox_cgroup: Some(pause::cgroup(cgroup)) }
        }
    };
    write(&pod.directory.join(RECORD), &external).map_err(failed)
}

/// Reads that record; `None` for the default handler.
pub(super) fn of(pod: &PodDirectory, sandbox: &PodRuntimeSpec) -> Result<Option<External>, Error> {
    if sandbox.assigned.handler.is_none() {
        return Ok(None);
    }
    let external = fs::read(pod.directory.join(RECORD)).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    external.map(Some).map_err(|error| system("read the handler of a pod", &error))
}

/// Signals a container in a gVisor sandbox. Returns false if the shim must send the signal.
pub(super) async fn signal(pod: &PodDirectory, container: &Prepared, signal: i32) -> bool {
    if !matches!(container.spec.sandbox.assigned.handler, Some(Handler::Gvisor(_))) {
        return false;
    }
    if matches!(container.last_phase(), Phase::Running { .. }) {
        call(pod, container, "kill", &[&container.name, &signal.to_string()]).await;
    }
    // The shim's process is only the container's monitor. SIGKILL also aborts a start that is in progress.
    signal != nix::libc::SIGKILL
}

/// Deletes a container that has ended from its handler, which runs its `poststop` hooks and frees its resources.
pub(super) async fn delete(pod: &PodDirectory, container: &Prepared) {
    let pid_file = pod.paths(&container.name).0.join(PID_FILE);
    if container.spec.sandbox.assigned.handler.is_some() && pid_file.exists() {
        call(pod, container, "delete", &["--force", &container.name]).await;
        let _ = fs::remove_file(pid_file);
    }
}

/// A failure is only logged. The shim and the removal of the cgroup end the container without the program, which may have
/// been uninstalled.
async fn call(pod: &PodDirectory, container: &Prepared, verb: &str, arguments: &[&str]) {
    let log = pod.paths(&container.name).0.join(format!("{verb}.log"));
    let run = async {
        let external = of(pod, &container.spec.sandbox).map_err(|error| error.to_string())?;
        let Some(External { program, .. }) = external else { return Ok(()) };
        let mut command = tokio::process::Command::from(program.command(&log, verb));
        let status = command.args(arguments).kill_on_drop(true).status().await;
        program::conclude(status, &program.path, &log)
    };
    if let Err(cause) = timeout(CALL_TIMEOUT, run).await.unwrap_or_else(|_| Err("timed out".to_owned())) {
        tracing::warn!(container = %container.spec.id, verb, cause, "a call of a pod's OCI runtime failed");
    }
}
