//! Registers DRA drivers, and removes the ResourceSlices of a driver that has gone, so that no pod is scheduled for them.
//!
//! The kubelet removes all slices of its node when it starts. A restart of the node process is routine, so the node
//! remembers its drivers instead, and treats one that does not register again like one that has gone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::services::DraServices;
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, Scope};
use shoal_plan::write;
use shoal_registry::identity::NODE_PREFIX;
use shoal_runtime::Error;
use shoal_runtime::csi::{AnnouncedPlugin, PluginHandler, Registrar};
use shoal_runtime::dra::{ClaimCheckpoint, DraPlugin};
use shoal_view::Stored as _;

/// How long a call to a driver may take, as in the kubelet.
const CALL_DEADLINE: Duration = Duration::from_secs(45);
/// How long a driver may be gone before its slices are removed, as in the kubelet. An update of its pod takes less.
const REMOVAL_DELAY: Duration = Duration::from_secs(30);
/// The interval at which the sockets of known drivers are probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The least time between probes, however often drivers register or report their health.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(200);

#[async_trait]
impl PluginHandler for DraServices {
    fn kind(&self) -> &'static str {
        "DRAPlugin"
    }

    async fn serve(&self, plugin: AnnouncedPlugin, registrar: &Registrar) -> Result<(), Error> {
        let plugin = DraPlugin::new(plugin, CALL_DEADLINE)?;
        registrar.notify(None).await?;
        tracing::info!(driver = plugin.name(), "registered a DRA driver");
        self.claims.drivers.serve(plugin).await;
        Ok(())
    }
}

/// Runs until the agent ends. Without drivers, it only waits.
pub async fn remove_stale_slices(parts: DraServices) {
    let Some(checkpoint) = &parts.checkpoint else { return };
    let known = checkpoint.drivers().await.unwrap_or_else(|error| {
        tracing::warn!(%error, "failed to read the DRA drivers of this node");
        BTreeSet::new()
    });
    let mut last_seen: BTreeMap<String, Instant> = known.into_iter().map(|name| (name, Instant::now())).collect_tree();
    loop {
        let changed = parts.claims.drivers.changed();
        let registered = parts.claims.drivers.names();
        if registered.is_empty() && last_seen.is_empty() {
            changed.await;
            continue;
        }
        for name in registered {
            // A driver that was killed is still registered. Its slices are removed once, until it listens again.
            if parts.claims.drivers.find(&name).await.is_some()
                && last_seen.insert(name.clone(), Instant::now()).is_none()
                && let Err(error) = checkpoint.add_driver(&name).await
            {
                tracing::warn!(driver = name, %error, "failed to record a DRA driver");
            }
        }
        let gone = last_seen.iter().find(|(_, seen)| seen.elapsed() >= REMOVAL_DELAY).map(|(name, _)| name.clone());
        if let Some(name) = gone {
            match remove_slices(&parts, checkpoint, &name).await {
                Ok(()) => drop(last_seen.remove(&name)),
                Err(error) => tracing::warn!(driver = name, %error, "failed to remove a DRA driver's ResourceSlices"),
            }
        }
        sleep(MIN_PROBE_INTERVAL).await;
        // A driver that crashes may be registered for less than the interval.
        let _ = timeout(PROBE_INTERVAL, changed).await;
    }
}

async fn remove_slices(parts: &DraServices, checkpoint: &ClaimCheckpoint, driver: &str) -> Result<(), Error> {
    // Afterwards the local store has every slice that the driver has published.
    if !parts.quorum.answers().await {
        return Err(Error::System("the quorum does not respond".to_owned()));
    }
    if parts.claims.drivers.find(driver).await.is_some() {
        return Ok(());
    }
    let listed = parts.objects.list(&Scope::resource(id::RESOURCE_SLICES, None));
    let (records, _) = listed.map_err(|error| Error::System(error.to_string()))?;
    let node = &parts.node.name;
    for record in records {
        let slice = record.object();
        let is_own = |body: Value| text(&body, "/spec/nodeName") == node && text(&body, "/spec/driver") == driver;
        if slice.mentions(node) && slice.value().is_ok_and(is_own) {
            tracing::info!(driver, slice = %slice.key.name, "removing the ResourceSlice of a DRA driver that has gone");
            let deleted = parts.executor.execute(&format!("{NODE_PREFIX}{node}"), 0, write::delete(&slice)).await;
            deleted.map_err(|status| Error::System(status.message))?;
        }
    }
    checkpoint.remove_driver(driver).await
}
