//! Adds, repairs and releases the plugins of one pod. Every step may be cancelled; the next one continues from the records.

use std::fs::File;

use futures::future::BoxFuture;
use ring::rand::{SecureRandom as _, SystemRandom};
use shoal_world::task::spawn_bounded;

use super::host::{CniHost, namespace_path};
use super::record::{CniAttachment, CniRecord};
use super::result;
use crate::images::digest::Digest;
use crate::network::bridge::BridgeNetwork;

/// Each attempt interrupts the traffic of a running pod for a moment.
const MAX_REPAIR_ATTEMPTS: u32 = 3;

#[derive(Default)]
pub(super) struct PodPlugins {
    /// The attempts that have not had their `DEL`. At most one is in use.
    pub records: Vec<CniRecord>,
    /// The plugins to run when a CRI runtime has created the namespace.
    pub planned: Option<CniRecord>,
    repair_attempts: u32,
}

pub(super) struct PluginLifecycle {
    pub bridge: BridgeNetwork,
    pub host: CniHost,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReleaseScope {
    /// The attempts that are not in use. The pod keeps its namespace.
    Unused,
    /// All attempts, because the namespace is about to be removed.
    All,
}

impl PluginLifecycle {
    /// Runs the plugins of `record`, and undoes them if one fails.
    pub async fn add(&self, pod: &mut PodPlugins, mut record: CniRecord) -> Result<(), String> {
        let mut random = [0_u8; 32];
        SystemRandom::new().fill(&mut random).map_err(|_| "failed to generate a CNI container ID")?;
        record.id = Digest::of(&random).hex();
        self.add_routes(&record).await?;
        let index = self.describe_link(&mut record).await?;
        record.save(&self.host.records).await?;
        let record = pod.records.push_mut(record);
        let added = self.complete(record, index).await;
        if added.is_err() {
            record.attachments.retain(|attachment| attachment.is_started);
            self.release(pod, ReleaseScope::Unused).await;
        }
        added
    }

    /// Calls `DEL` once. Failures are logged and retried in the background; the last one is returned.
    pub fn release<'a>(&'a self, pod: &'a mut PodPlugins, scope: ReleaseScope) -> BoxFuture<'a, Option<String>> {
        Box::pin(async move {
            let mut failure = None;
            let mut position = 0;
            while let Some(record) = pod.records.get_mut(position) {
                if scope == ReleaseScope::Unused && self.host.is_in_use(record) {
                    position += 1;
                    continue;
                }
                let interfaces = record.added_interfaces();
                let deleted = self.host.delete(record).await;
                // Plugins expect the namespace to be discarded. `bandwidth` leaves a redirect to a deleted device.
                if scope == ReleaseScope::Unused
                    && self.host.has_namespace(record)
                    && let Err(error) = self.bridge.reset_link(&record.pod_uid, interfaces).await
                {
                    tracing::warn!(uid = record.pod_uid, %error, "failed to recreate a pod's network interface");
                }
                self.host.retire(record).await;
                let record = pod.records.remove(position);
                if let Err(error) = deleted {
                    tracing::warn!(uid = record.pod_uid, "{error}");
                    spawn_bounded(self.host.clone().retry_delete(record));
                    failure = Some(error);
                }
            }
            failure
        })
    }

    /// Releases unused attempts, and restores the routes and plugins of `eth0` if the veth pair has been recreated.
    pub async fn repair(&self, pod: &mut PodPlugins) {
        self.release(pod, ReleaseScope::Unused).await;
        let Some(record) = pod.records.first_mut() else { return };
        if pod.repair_attempts >= MAX_REPAIR_ATTEMPTS {
            return;
        }
        let index = self.bridge.link_index(&record.pod_uid).await;
        if index.is_none() || index == record.link_index {
            return;
        }
        pod.repair_attempts += 1;
        match self.reapply(record).await {
            Ok(()) => pod.repair_attempts = 0,
            Err(error) => tracing::warn!(uid = record.pod_uid, error, "failed to restore a running pod's CNI plugins"),
        }
    }

    /// Leaves the additional interfaces alone, because they do not depend on the veth pair.
    async fn reapply(&self, record: &mut CniRecord) -> Result<(), String> {
        let mut chained = record.clone();
        chained.attachments.retain(CniAttachment::is_chained);
        let namespace = self.host.mount(record)?;
        if let Err(error) = chained.clone().delete(&namespace.0, self.host.timeout).await {
            tracing::warn!(uid = record.pod_uid, "{error}");
        }
        drop(namespace);
        self.bridge.reset_link(&record.pod_uid, Vec::new()).await.map_err(|error| error.to_string())?;
        self.add_routes(record).await?;
        let index = self.describe_link(&mut chained).await?;
        self.call_add(&mut chained).await?;
        for (stored, new) in record.attachments.iter_mut().zip(chained.attachments) {
            *stored = new;
        }
        record.link_index = Some(index);
        record.save(&self.host.records).await
    }

    async fn complete(&self, record: &mut CniRecord, link_index: u32) -> Result<(), String> {
        let marker = self.host.marker(record);
        File::create(&marker).map_err(|error| format!("failed to create {}: {error}", marker.display()))?;
        self.call_add(record).await?;
        let accepted = self.bridge.accept_mac(&record.pod_uid).await;
        accepted.map_err(|error| format!("failed to inspect eth0 after the CNI plugins: {error}"))?;
        // The record must not count as complete in memory before it does on disk.
        let completed = CniRecord { link_index: Some(link_index), ..record.clone() };
        completed.save(&self.host.records).await?;
        *record = completed;
        Ok(())
    }

    /// Must precede `ADD`, because `sbr` and `vrf` move the routes of an interface.
    async fn add_routes(&self, record: &CniRecord) -> Result<(), String> {
        if record.added_interfaces().is_empty() {
            return Ok(());
        }
        self.bridge.add_cluster_routes(&record.pod_uid).await.map_err(|error| error.to_string())
    }

    async fn call_add(&self, record: &mut CniRecord) -> Result<(), String> {
        let namespace = self.host.mount(record)?;
        record.add(&namespace.0, self.host.timeout).await
    }

    /// Stores the first `prevResult`, and returns the index of the host's veth.
    async fn describe_link(&self, record: &mut CniRecord) -> Result<u32, String> {
        let link = self.bridge.pod_link(&record.pod_uid).await.map_err(|error| error.to_string())?;
        let own_result = result::of_link(&link, &namespace_path(record));
        record.start_from(&own_result);
        Ok(link.host_index)
    }
}
