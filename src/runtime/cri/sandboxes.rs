//! The sandboxes of this node's pods, with their cgroups and records.

use std::path::PathBuf;
use std::sync::Arc;

use super::client::{CallError, CriClient, blocking, io_failure};
use super::cni::socket::CniListener;
use super::config;
use super::labels::{self, OwnerLabel};
use super::messages::runtime::{IdRequest, TextResponse};
use super::messages::sandboxes::{
    ListPodSandboxRequest, ListPodSandboxResponse, PodSandbox, PodSandboxFilter, RunPodSandboxRequest, SANDBOX_READY,
};
use super::records::{CriPodRecord, PodRecords};
use crate::cgroup::pods::PodGroups;
use crate::{Error, PodNetwork, PodRuntimeSpec, cgroup};

pub struct Sandboxes {
    pub client: CriClient,
    pub owner: OwnerLabel,
    pub records: PodRecords,
    pub groups: Arc<PodGroups>,
    /// The absolute path of the parent cgroup of all pods.
    pub cgroup_root: PathBuf,
}

impl Sandboxes {
    /// The sandboxes of all pods or of one, including those that are not ready.
    pub async fn list(&self, pod_uid: Option<&str>) -> Result<Vec<PodSandbox>, Error> {
        let filter = Some(PodSandboxFilter { label_selector: self.owner.labels(pod_uid) });
        let listed: ListPodSandboxResponse =
            self.client.query("RuntimeService/ListPodSandbox", &ListPodSandboxRequest { filter }).await?;
        Ok(listed.items.into_iter().filter(|sandbox| self.owner.matches(&sandbox.labels, pod_uid)).collect())
    }

    /// The sandbox in which the pod's containers can be created. If there is none, no process of the pod is left.
    pub async fn ready(&self, pod_uid: &str) -> Result<(PodSandbox, CriPodRecord), Error> {
        let sandboxes = self.list(Some(pod_uid)).await?;
        if let Some(record) = self.records.get(pod_uid)?
            && let Some(sandbox) = sandboxes.iter().find(|sandbox| is_usable(sandbox, &record))
        {
            return Ok((sandbox.clone(), record));
        }
        for sandbox in &sandboxes {
            self.stop(sandbox).await?;
        }
        Err(Error::SandboxGone(pod_uid.to_owned()))
    }

    /// Writes the pod's record and creates its cgroup.
    pub async fn register(&self, spec: &PodRuntimeSpec) -> Result<CriPodRecord, Error> {
        let record = CriPodRecord {
            spec: spec.clone(),
            cgroup: self.cgroup_root.join(spec.cgroup.trim_start_matches('/')),
            connected_sandbox: self.records.get(&spec.pod_uid)?.and_then(|known| known.connected_sandbox),
        };
        self.records.put(&record)?;
        let groups = Arc::clone(&self.groups);
        let spec = spec.clone();
        blocking("create a pod's cgroup", move || groups.add(&spec)).await?;
        Ok(record)
    }

    /// Creates a sandbox. `network` is needed unless the pod uses the host's network.
    pub async fn run(
        &self,
        record: &CriPodRecord,
        attempt: u32,
        network: Option<&dyn PodNetwork>,
    ) -> Result<(), Error> {
        let uid = &record.spec.pod_uid;
        let request = RunPodSandboxRequest {
            config: Some(config::sandbox(record, attempt, &self.owner)),
            runtime_handler: record.spec.handler.clone().unwrap_or_default(),
        };
        let call = self.client.change::<TextResponse>("RuntimeService/RunPodSandbox", &request);
        if record.spec.network_namespace.is_none() {
            return call.await.map(drop).map_err(run_failure);
        }
        let network = network.ok_or_else(|| Error::System("the node has no pod network".to_owned()))?;
        let listener = CniListener::bind(&self.records.directory(uid)?);
        let listener = listener.map_err(|error| io_failure("listen for the CNI plugin", &error))?;
        let id = tokio::select! {
            created = call => created.map_err(run_failure)?.text,
            error = self.serve_plugin(&listener, record, network) => return Err(error),
        };
        if self.records.get(uid)?.is_some_and(|record| record.connected_sandbox.as_ref() == Some(&id)) {
            return Ok(());
        }
        // It is on another network, without Shoal's Services and policies.
        self.delete(&PodSandbox { id, ..PodSandbox::default() }).await?;
        Err(Error::System(
            "the CRI runtime did not call Shoal's CNI plugin; `cri.cni_config_dir` must be the directory that it reads"
                .to_owned(),
        ))
    }

    /// Returns only if the socket fails.
    async fn serve_plugin(&self, listener: &CniListener, record: &CriPodRecord, network: &dyn PodNetwork) -> Error {
        loop {
            let call = match listener.accept().await {
                Ok(call) => call,
                Err(error) => return io_failure("read the request of the CNI plugin", &error),
            };
            let moved = network.move_to(&record.spec.pod_uid, &call.request.network_namespace).await;
            let connected = CriPodRecord { connected_sandbox: Some(call.request.sandbox_id.clone()), ..record.clone() };
            let response = moved.and_then(|addresses| self.records.put(&connected).map(|()| addresses));
            // If the plugin is gone, the runtime fails the sandbox.
            let _ = call.respond(&response.map_err(|error| error.to_string())).await;
        }
    }

    /// Kills the sandbox and its containers.
    pub async fn stop(&self, sandbox: &PodSandbox) -> Result<(), Error> {
        let request = IdRequest { id: sandbox.id.clone(), verbose: false };
        Ok(self.client.change_if_present("RuntimeService/StopPodSandbox", &request).await?)
    }

    /// Removes one sandbox with its containers.
    pub async fn delete(&self, sandbox: &PodSandbox) -> Result<(), Error> {
        self.stop(sandbox).await?;
        let request = IdRequest { id: sandbox.id.clone(), verbose: false };
        Ok(self.client.change_if_present("RuntimeService/RemovePodSandbox", &request).await?)
    }

    /// Removes all sandboxes of a pod, its cgroup and its record.
    pub async fn remove(&self, pod_uid: &str) -> Result<(), Error> {
        self.thaw(pod_uid);
        for sandbox in self.list(Some(pod_uid)).await? {
            self.delete(&sandbox).await?;
        }
        if let Some(record) = self.records.get(pod_uid)? {
            let groups = Arc::clone(&self.groups);
            let remove = move || cgroup::remove(&record.cgroup).and_then(|()| groups.forget(&record.spec));
            blocking("remove a pod's cgroup", remove).await?;
        }
        self.groups.meter.aliases.remove_pod(pod_uid);
        self.records.remove(pod_uid)
    }

    /// A guard that dies while it kills a pod leaves it frozen, and runc neither kills nor deletes a frozen container.
    pub fn thaw(&self, pod_uid: &str) {
        if let Ok(Some(record)) = self.records.get(pod_uid) {
            cgroup::thaw(&record.cgroup);
        }
    }
}

/// Whether the sandbox runs and has the pod's network.
pub fn is_usable(sandbox: &PodSandbox, record: &CriPodRecord) -> bool {
    let is_connected = record.connected_sandbox.as_ref() == Some(&sandbox.id);
    sandbox.state == SANDBOX_READY && (is_connected || record.spec.network_namespace.is_none())
}

pub fn pod_uid_of(sandbox: &PodSandbox) -> Option<&String> {
    sandbox.labels.get(labels::POD_UID)
}

pub fn attempt_of(sandbox: &PodSandbox) -> u32 {
    sandbox.metadata.as_ref().map_or(0, |metadata| metadata.attempt)
}

fn run_failure(error: CallError) -> Error {
    Error::System(format!("Failed to create pod sandbox: {error}"))
}
