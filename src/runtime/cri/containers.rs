//! Finds this node's containers in the runtime, reads their state, waits for their exit and stops them.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::client::{CallError, CriClient, io_failure};
use super::labels::{self, OwnerLabel};
use super::messages::containers::{
    CREATED, ContainerFilter, ContainerStatsFilter, ContainerStatusResponse, CriContainer, CriContainerStatus, EXITED,
    ListContainerStatsRequest, ListContainerStatsResponse, ListContainersRequest, ListContainersResponse,
    StopContainerRequest,
};
use super::messages::runtime::IdRequest;
use super::process::HostProcess;
use crate::logs::external::ExternalLog;
use crate::logs::writer::Rotation;
use crate::stats::meter::Meter;
use crate::{ContainerId, Error, Exit, Phase};
use shoal_model::{Backoff, Timestamp};
use shoal_world::task::spawn_bounded;

/// The pauses between status calls: after the process has exited, or if it is not visible on the host.
const STATUS_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(1));
/// The pauses between attempts to lock a log. A follower holds the lock for moments only.
const LOCK_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), ROTATION_INTERVAL);
/// The interval at which the size of a log is checked. The kubelet's is 10 s.
const ROTATION_INTERVAL: Duration = Duration::from_secs(2);
/// The grace period of `StopContainer`. The agent decides when to kill, so it must never expire.
const ENDLESS_GRACE_SECONDS: i64 = i32::MAX as i64;
/// How long such a call stays open.
const STOP_CALL_TIMEOUT: Duration = Duration::from_hours(24);
/// How long its caller waits for a failure.
const STOP_FAILURE_WINDOW: Duration = Duration::from_millis(500);

pub struct Containers {
    pub client: CriClient,
    pub owner: OwnerLabel,
    pub meter: Arc<Meter>,
}

/// A container of this node in the runtime's list.
pub struct ListedContainer {
    pub id: ContainerId,
    pub listed: CriContainer,
}

impl Containers {
    pub async fn list(&self, pod_uid: Option<&str>) -> Result<Vec<ListedContainer>, Error> {
        let filter = Some(ContainerFilter { label_selector: self.owner.labels(pod_uid) });
        let response: ListContainersResponse =
            self.client.query("RuntimeService/ListContainers", &ListContainersRequest { filter }).await?;
        let own = response.containers.into_iter().filter(|listed| self.owner.matches(&listed.labels, pod_uid));
        let containers = own.filter_map(|listed| {
            let metadata = listed.metadata.clone()?;
            let pod_uid = listed.labels.get(labels::POD_UID)?.clone();
            let id = ContainerId { pod_uid, container: metadata.name, attempt: metadata.attempt };
            self.meter.add_alias(&listed.id, &id);
            Some(ListedContainer { id, listed })
        });
        Ok(containers.collect())
    }

    pub async fn find(&self, id: &ContainerId) -> Result<Option<CriContainer>, Error> {
        let containers = self.list(Some(&id.pod_uid)).await?;
        Ok(containers.into_iter().find(|container| container.id == *id).map(|container| container.listed))
    }

    pub async fn get(&self, id: &ContainerId) -> Result<CriContainer, Error> {
        self.find(id).await?.ok_or_else(|| not_found(id))
    }

    /// `None` if the container has been removed.
    pub async fn status(&self, runtime_id: &str) -> Result<Option<CriContainerStatus>, Error> {
        let request = IdRequest { id: runtime_id.to_owned(), verbose: false };
        match self.client.query::<ContainerStatusResponse>("RuntimeService/ContainerStatus", &request).await {
            Err(CallError::NotFound(_)) => Ok(None),
            response => response?.status.map(Some).ok_or_else(|| io_failure("read a container", &"it has no status")),
        }
    }

    /// Keeps the container's log locked and rotated until it exits. Outages of the runtime only delay the result.
    pub async fn wait(&self, id: &ContainerId, on_delay: &(dyn Fn() + Sync)) -> Result<Exit, Error> {
        let runtime_id = self.get(id).await?.id;
        let status = self.status(&runtime_id).await?.ok_or_else(|| not_found(id))?;
        if let Phase::Exited { exit, .. } = phase(&status) {
            return Ok(exit);
        }
        tokio::select! {
            exit = self.poll_exit(&runtime_id, on_delay) => exit.ok_or_else(|| not_found(id)),
            never = self.maintain_log(&runtime_id, Path::new(&status.log_path)) => match never {},
        }
    }

    async fn poll_exit(&self, runtime_id: &str, on_delay: &(dyn Fn() + Sync)) -> Option<Exit> {
        let mut pause = STATUS_BACKOFF.first;
        let mut has_watched = false;
        loop {
            match self.status(runtime_id).await.map(|status| status.as_ref().map(phase)) {
                Ok(None) => return None,
                Ok(Some(Phase::Exited { exit, .. })) => return Some(exit),
                Ok(Some(Phase::Running { .. })) if !has_watched => {
                    if let Ok(process) = self.main_process(runtime_id).await {
                        has_watched = true;
                        if let Some(process) = process {
                            process.exited().await;
                        }
                        pause = STATUS_BACKOFF.first;
                    }
                }
                _ => on_delay(),
            }
            sleep(pause).await;
            pause = STATUS_BACKOFF.after(pause);
        }
    }

    async fn maintain_log(&self, runtime_id: &str, path: &Path) -> Infallible {
        let mut pause = LOCK_BACKOFF.first;
        let mut log = loop {
            match ExternalLog::lock(path, Rotation::default()) {
                Ok(log) => break log,
                Err(_) => sleep(pause).await,
            }
            pause = LOCK_BACKOFF.after(pause);
        };
        let mut is_failing = false;
        loop {
            let outcome = self.rotate(runtime_id, &mut log).await;
            if let (Err(error), false) = (&outcome, is_failing) {
                tracing::warn!(log = %path.display(), %error, "failed to rotate a container's log; retrying");
            }
            is_failing = outcome.is_err();
            sleep(ROTATION_INTERVAL).await;
        }
    }

    async fn rotate(&self, runtime_id: &str, log: &mut ExternalLog) -> Result<(), Error> {
        if log.rotate_if_full().map_err(|error| io_failure("rename the files", &error))? {
            let request = IdRequest { id: runtime_id.to_owned(), verbose: false };
            self.client.change::<()>("RuntimeService/ReopenContainerLog", &request).await?;
            log.mark_reopened();
        }
        Ok(())
    }

    /// The container's first process. The verbose status is not specified; containerd and CRI-O report the PID in it.
    pub async fn main_process(&self, runtime_id: &str) -> Result<Option<HostProcess>, Error> {
        let request = IdRequest { id: runtime_id.to_owned(), verbose: true };
        let response: ContainerStatusResponse = self.client.query("RuntimeService/ContainerStatus", &request).await?;
        let details = response.info.get("info").and_then(|text| serde_json::from_str::<Value>(text).ok());
        let pid = details.and_then(|details| i32::try_from(details.get("pid")?.as_i64()?).ok());
        Ok(pid.and_then(|pid| HostProcess::open(pid, runtime_id)))
    }

    /// Has the runtime send the stop signal. Its call returns only after the exit, so it stays open in the background:
    /// CRI does not define what cancelling it does.
    pub async fn request_stop(&self, runtime_id: String) -> Result<(), Error> {
        let client = self.client.clone();
        let request = StopContainerRequest { container_id: runtime_id, timeout_seconds: ENDLESS_GRACE_SECONDS };
        let call = spawn_bounded(async move {
            client.call::<()>("RuntimeService/StopContainer", &request, STOP_CALL_TIMEOUT).await
        });
        match timeout(STOP_FAILURE_WINDOW, call).await {
            Ok(Ok(Err(error))) if !matches!(error, CallError::NotFound(_)) => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub async fn kill(&self, runtime_id: &str) -> Result<(), Error> {
        let request = StopContainerRequest { container_id: runtime_id.to_owned(), timeout_seconds: 0 };
        Ok(self.client.change_if_present("RuntimeService/StopContainer", &request).await?)
    }

    pub async fn remove(&self, runtime_id: &str) -> Result<(), Error> {
        self.kill(runtime_id).await?;
        let request = IdRequest { id: runtime_id.to_owned(), verbose: false };
        self.client.change_if_present("RuntimeService/RemoveContainer", &request).await?;
        self.meter.aliases.remove(runtime_id);
        Ok(())
    }

    /// The sizes of the writable layers, by the name of the container.
    pub async fn disk_usage(&self, pod_uid: &str) -> Result<BTreeMap<String, u64>, Error> {
        let filter = Some(ContainerStatsFilter { label_selector: self.owner.labels(Some(pod_uid)) });
        let response: ListContainerStatsResponse =
            self.client.query("RuntimeService/ListContainerStats", &ListContainerStatsRequest { filter }).await?;
        let mut usage = BTreeMap::new();
        for stats in response.stats {
            let Some(metadata) = stats.attributes.and_then(|attributes| attributes.metadata) else { continue };
            let bytes = stats.writable_layer.and_then(|layer| layer.used_bytes).map_or(0, |bytes| bytes.value);
            let sum: &mut u64 = usage.entry(metadata.name).or_default();
            *sum = sum.saturating_add(bytes);
        }
        Ok(usage)
    }
}

/// A container in the state "unknown" counts as running: it may be, and its replacement would run beside it.
pub fn phase(status: &CriContainerStatus) -> Phase {
    let time = |nanos: i64| Timestamp(nanos / 1_000);
    match status.state {
        CREATED => Phase::Created,
        EXITED => {
            // CRI-O reports -1 if it has not seen the exit.
            let code = if (0..=255).contains(&status.exit_code) { status.exit_code } else { 255 };
            let exit = Exit {
                code,
                // CRI reports only the code. Shells and runtimes agree on the meaning of codes above 128.
                signal: (129..=192).contains(&code).then_some(code - 128),
                oom_killed: code != 0 && status.reason == "OOMKilled",
                finished_at: time(status.finished_at),
            };
            Phase::Exited { started_at: (status.started_at > 0).then(|| time(status.started_at)), exit }
        }
        _ => Phase::Running { started_at: time(status.started_at.max(0)) },
    }
}

fn not_found(id: &ContainerId) -> Error {
    Error::NotFound(format!("container {id}"))
}
