//! Signals for a task, and its removal.

use std::path::Path;
use std::time::Duration;

use containerd_client::services::v1::{DeleteTaskRequest, KillRequest, WaitRequest};
use containerd_client::tonic::Code;

use super::api::{Api, found, request, system};
use super::shims;
use crate::cgroup;
use crate::error::Error;

/// Tries of one task's removal, and the pause between two.
const REMOVALS: u32 = 20;
const REMOVE_AGAIN: Duration = Duration::from_millis(100);
/// In the daemon's error if a task's shim exited before it responded.
const SHIM_IS_GONE: &str = "ttrpc: closed";
/// What runc calls a container whose control group is frozen.
const PAUSED: &str = "paused";
/// In runsc's error if its sandbox is being killed, as by fencing. Once that process has exited, the removal succeeds.
const SANDBOX_IS_DYING: &str = "connecting to control server";
pub(super) const SIGKILL: u32 = 9;

/// Sends a signal to the container's first process. After SIGKILL, also waits for its exit.
pub(super) async fn signal(api: &Api, id: &str, cgroup: &Path, signal: i32) -> Result<(), Error> {
    let signal = u32::try_from(signal).map_err(|_| Error::Config(format!("invalid signal number {signal}")))?;
    let kill = KillRequest { container_id: id.to_owned(), exec_id: String::new(), signal, all: false };
    if signal != SIGKILL {
        return send_signal(api, kill, cgroup).await;
    }
    shims::kill_if_stuck(id, cgroup, kill_and_wait(api, kill, cgroup)).await?
}

/// Thaws the group first: one that was frozen during an `execve` stays "freezing", and runc waits for that to end.
async fn send_signal(api: &Api, kill: KillRequest, cgroup: &Path) -> Result<(), Error> {
    cgroup::thaw(cgroup);
    match api.tasks().kill(request(kill)).await {
        // It has ended, or was never started.
        Err(status) if matches!(status.code(), Code::NotFound | Code::FailedPrecondition) => Ok(()),
        Err(status) if status.message().contains(SHIM_IS_GONE) => Ok(()),
        Err(status) => Err(system("signal a container", &status)),
        Ok(_) => Ok(()),
    }
}

async fn kill_and_wait(api: &Api, kill: KillRequest, cgroup: &Path) -> Result<(), Error> {
    let wait = WaitRequest { container_id: kill.container_id.clone(), exec_id: String::new() };
    let sent = send_signal(api, kill, cgroup).await;
    // The log pump may have frozen the group again.
    cgroup::thaw(cgroup);
    // The wait fails if there is no task.
    api.tasks().wait(request(wait)).await.map(drop).or(sent)
}

/// Kills what runs and removes the task.
pub(super) async fn end(api: &Api, id: &str, cgroup: &Path) -> Result<(), Error> {
    let kill = KillRequest { container_id: id.to_owned(), exec_id: String::new(), signal: SIGKILL, all: true };
    // If the kill has failed, so does the removal.
    let _ = shims::kill_if_stuck(id, cgroup, kill_and_wait(api, kill, cgroup)).await?;
    remove_task(api, id, cgroup).await
}

/// The task's shim may end in the middle of a removal, which the daemon then cannot answer; the next one finds out. And the
/// log pump may freeze the group at any moment, to kill what is in it. A task that is not there is fine.
pub(super) async fn remove_task(api: &Api, id: &str, cgroup: &Path) -> Result<(), Error> {
    let passes = |message: &str| [SHIM_IS_GONE, PAUSED, SANDBOX_IS_DYING].iter().any(|text| message.contains(text));
    let mut tries = 1;
    loop {
        let delete = DeleteTaskRequest { container_id: id.to_owned() };
        match shims::kill_if_stuck(id, cgroup, api.tasks().delete(request(delete))).await? {
            Err(status) if tries < REMOVALS && passes(status.message()) => tries += 1,
            answer => return found(answer, "remove a task").map(drop),
        }
        cgroup::thaw(cgroup);
        tokio::time::sleep(REMOVE_AGAIN).await;
    }
}
