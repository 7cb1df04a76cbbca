//! Commands that the CRI runtime kills at their timeout, for containers in which the node cannot find the process.

use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::sync::oneshot;

use super::client::{CHANGE_TIMEOUT, CriClient};
use super::messages::containers::{ExecSyncRequest, ExecSyncResponse};
use crate::ExecSession;
use shoal_world::task::spawn_bounded;

const BUFFER_BYTES: usize = 4 << 10;

/// Starts a command. Both of its outputs arrive on `stdout` when it exits.
pub fn start(client: CriClient, container_id: String, cmd: Vec<String>, timeout: Duration) -> ExecSession {
    // One second later than the caller, so that the caller sees a timeout and not an error of the runtime.
    let request = ExecSyncRequest { container_id, cmd, timeout: timeout.as_secs() as i64 + 1 };
    let (stdout, mut output) = tokio::io::duplex(BUFFER_BYTES);
    let (report, exit) = oneshot::channel();
    spawn_bounded(async move {
        match client.call::<ExecSyncResponse>("RuntimeService/ExecSync", &request, timeout + CHANGE_TIMEOUT).await {
            Ok(response) => {
                let _ = output.write_all(&[response.stdout, response.stderr].concat()).await;
                let _ = report.send(response.exit_code);
            }
            Err(error) => tracing::debug!(%error, "failed to run a command in a container"),
        }
    });
    ExecSession { stdin: None, stdout: Box::new(stdout), stderr: None, resize: None, exit }
}
