//! Chained CNI plugins, which run after Shoal's own network (CNI specification 1.1.0, section 3).
//!
//! Plugins run when a sandbox is created, so a running pod is never changed by a new setting or file.
//!
//! - `config` reads the configuration files, and `select` applies them to a pod.
//! - `record` stores that choice and makes the calls, with `exec` and `result`.
//! - `host` ties a record to a network namespace, and `lifecycle` orders the steps.

pub(crate) mod config;
mod exec;
mod host;
mod lifecycle;
mod record;
mod result;
mod select;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use shoal_node::net::boundary::{AttachedPod, Boundary};
use shoal_world::task::{spawn_blocking, spawn_bounded};
use tokio::net::TcpStream;
use tokio::sync::Mutex as AsyncMutex;

use super::bridge::BridgeNetwork;
use super::{PodAddresses, PodAttachment, PodNetwork, SandboxNetworkRequest};
use crate::Error;
pub use config::CniSettings;
use host::CniHost;
use lifecycle::{PluginLifecycle, PodPlugins, ReleaseScope};
use record::CniRecord;

/// The bridge network with CNI plugins after it. If plugins are disabled, it still releases those that ran earlier.
pub struct ChainedNetwork {
    settings: CniSettings,
    plugins: Arc<PluginLifecycle>,
    /// The specification forbids parallel calls for one container. Only calls for the same pod wait for its mutex.
    pods: Mutex<BTreeMap<String, Arc<AsyncMutex<PodPlugins>>>>,
    /// The ignored files that have been logged.
    ignored: Mutex<Vec<PathBuf>>,
}

impl ChainedNetwork {
    /// Adopts the records in `data`. Those that a crash or reboot has left get their `DEL` in the background.
    pub fn start(bridge: BridgeNetwork, settings: CniSettings, data: &Path, run: &Path) -> Self {
        let mut ignored = Vec::new();
        if settings.is_enabled {
            let (files, warnings) =
                config::read_directory(&settings.config_dir).unwrap_or_else(|error| (Vec::new(), vec![error]));
            for warning in warnings {
                tracing::warn!("{warning}");
            }
            config::log_ignored(&files, &mut ignored);
        }
        let host = CniHost::new(data, run, settings.timeout);
        let records = CniRecord::load_all(&host.records);
        let plugins = Arc::new(PluginLifecycle { bridge, host });
        let network = Self { settings, plugins, pods: Mutex::default(), ignored: Mutex::new(ignored) };
        for record in records {
            // No task has started yet, so the mutex is free.
            if let Ok(mut pod) = network.pod(&record.pod_uid).try_lock_owned() {
                pod.records.push(record);
            }
        }
        network.start_repairs();
        network
    }

    /// Calls `DEL` for all pods of a stopped node. Returns the failures, which the node retries at its next start.
    pub async fn release_all(settings: &CniSettings, data: &Path, run: &Path) -> Vec<String> {
        let host = &CniHost::new(data, run, settings.timeout);
        let mut releases = Vec::new();
        for mut record in CniRecord::load_all(&host.records) {
            releases.push(async move {
                let deleted = host.delete(&mut record).await;
                host.retire(&record).await;
                deleted.err().map(|error| format!("pod {}/{}: {error}", record.pod_namespace, record.pod_name))
            });
        }
        futures::future::join_all(releases).await.into_iter().flatten().collect()
    }

    /// Returns the plugins to run, if any, and warnings.
    async fn plan(&self, pod: &SandboxNetworkRequest<'_>) -> Result<(Option<CniRecord>, Vec<String>), String> {
        if pod.host_network || !self.settings.is_enabled {
            if select::annotation(pod).is_empty() {
                return Ok((None, Vec::new()));
            }
            let cause = if pod.host_network { "the pod uses hostNetwork" } else { "`cni.enabled` is off on this node" };
            return Err(format!("cannot apply the annotation {}: {cause}", select::NETWORKS));
        }
        let directory = self.settings.config_dir.clone();
        let read = spawn_blocking(move || config::read_directory(&directory)).await;
        let (files, warnings) = read.map_err(|error| error.to_string())??;
        config::log_ignored(&files, &mut self.ignored.lock());
        // An unreadable file may be the reason why a network is missing.
        let attachments = select::attachments(&files, pod)
            .map_err(|error| warnings.iter().fold(error, |message, warning| format!("{message}; {warning}")))?;
        let record = CniRecord {
            pod_uid: pod.uid.to_owned(),
            pod_namespace: pod.namespace.to_owned(),
            pod_name: pod.name.to_owned(),
            plugin_dir: std::path::absolute(&self.settings.plugin_dir).map_err(|error| error.to_string())?,
            attachments,
            ..CniRecord::default()
        };
        record.check_programs()?;
        Ok(((!record.attachments.is_empty()).then_some(record), warnings))
    }

    /// Gives each idle pod a task of its own, so that a hanging plugin delays no other repair.
    fn start_repairs(&self) {
        self.pods.lock().retain(|_, shared| {
            let has_callers = Arc::strong_count(shared) > 1;
            let Ok(mut pod) = Arc::clone(shared).try_lock_owned() else { return true };
            if pod.records.is_empty() {
                return has_callers || pod.planned.is_some();
            }
            let plugins = Arc::clone(&self.plugins);
            spawn_bounded(async move { plugins.repair(&mut pod).await });
            true
        });
    }

    fn pod(&self, uid: &str) -> Arc<AsyncMutex<PodPlugins>> {
        Arc::clone(self.pods.lock().entry(uid.to_owned()).or_default())
    }

    fn known_pod(&self, uid: &str) -> Option<Arc<AsyncMutex<PodPlugins>>> {
        self.pods.lock().get(uid).cloned()
    }
}

#[async_trait]
impl PodNetwork for ChainedNetwork {
    async fn attach(&self, pod: &PodAttachment) -> Result<PodAddresses, Error> {
        self.plugins.bridge.attach(pod).await
    }

    async fn prepare_sandbox(&self, request: &SandboxNetworkRequest<'_>) -> Result<Vec<String>, Error> {
        if let Some(pod) = self.known_pod(request.uid) {
            let mut pod = pod.lock_owned().await;
            pod.planned = None;
            self.plugins.release(&mut pod, ReleaseScope::Unused).await;
            // The new sandbox reuses a namespace that the plugins have already configured.
            if !pod.records.is_empty() && !request.runtime_creates_namespace {
                return Ok(Vec::new());
            }
        }
        let (planned, warnings) = self.plan(request).await.map_err(Error::Config)?;
        let Some(record) = planned else { return Ok(warnings) };
        let mut pod = self.pod(request.uid).lock_owned().await;
        if request.runtime_creates_namespace {
            pod.planned = Some(record);
            return Ok(warnings);
        }
        // An earlier gVisor sandbox took the addresses of `eth0`, and they are restored only if no interface has any.
        if !record.added_interfaces().is_empty() {
            self.plugins.bridge.reset_link(request.uid, Vec::new()).await?;
        }
        self.plugins.add(&mut pod, record).await.map_err(Error::System)?;
        Ok(warnings)
    }

    async fn move_to(&self, pod_uid: &str, namespace: &Path) -> Result<Vec<(IpAddr, u8)>, Error> {
        let Some(pod) = self.known_pod(pod_uid) else { return self.plugins.bridge.move_to(pod_uid, namespace).await };
        let mut pod = pod.lock_owned().await;
        self.plugins.release(&mut pod, ReleaseScope::All).await;
        let addresses = self.plugins.bridge.move_to(pod_uid, namespace).await?;
        if let Some(record) = pod.planned.clone() {
            self.plugins.add(&mut pod, record).await.map_err(Error::System)?;
        }
        Ok(addresses)
    }

    /// A failed `DEL` is returned only once: the pod gets an event, and its next attempt succeeds.
    async fn detach(&self, pod_uid: &str) -> Result<(), Error> {
        let Some(pod) = self.known_pod(pod_uid) else { return self.plugins.bridge.detach(pod_uid).await };
        let mut pod = pod.lock_owned().await;
        pod.planned = None;
        let failure = self.plugins.release(&mut pod, ReleaseScope::All).await;
        self.plugins.bridge.detach(pod_uid).await?;
        failure.map_or(Ok(()), |error| Err(Error::System(format!("{error}; the node retries it in the background"))))
    }

    async fn repair(&self) -> Result<(), Error> {
        let repaired = self.plugins.bridge.repair().await;
        self.start_repairs();
        repaired
    }

    async fn repair_rules(&self) -> Result<(), Error> {
        self.plugins.bridge.repair_rules().await
    }

    fn host_ports(&self) -> Vec<super::HostPort> {
        self.plugins.bridge.host_ports()
    }

    async fn attached(&self) -> Result<Vec<String>, Error> {
        self.plugins.bridge.attached().await
    }

    fn attached_pods(&self) -> Vec<AttachedPod> {
        self.plugins.bridge.attached_pods()
    }

    async fn set_boundary(&self, boundary: Boundary) -> Result<(), Error> {
        self.plugins.bridge.set_boundary(boundary).await
    }

    async fn has_boundary(&self) -> bool {
        self.plugins.bridge.has_boundary().await
    }

    async fn connections(&self) -> Result<BTreeSet<(IpAddr, IpAddr)>, Error> {
        self.plugins.bridge.connections().await
    }

    async fn connect(&self, pod_uid: &str, port: u16) -> Result<TcpStream, Error> {
        self.plugins.bridge.connect(pod_uid, port).await
    }
}

#[cfg(test)]
mod tests;
