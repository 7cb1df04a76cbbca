//! Prepares and unprepares the ResourceClaims of pods, and finds the devices of a container.
//!
//! Each claim has its own lock and its own calls, so a driver that hangs delays only the pods that need it. A claim that
//! pods share is prepared for the first and unprepared after the last.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Container, Pod};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use super::services::DraServices;
use shoal_kube::object::Object;
use shoal_plan::dra::claims::{self, ClaimSource};
use shoal_plan::dra::prepared::{ClaimRecord, ClaimUse, PreparedDevice, record_for_pod};
use shoal_plan::pod::dynamic_resources::ClaimHealth;
use shoal_runtime::Error;
use shoal_runtime::devices::pod_resources::{CdiDevice, ClaimResource, DynamicResource};
use shoal_view::Stored as _;

/// How long an operation waits for another on the same claim: a little longer than one call may take.
const LOCK_TIMEOUT: Duration = Duration::from_mins(1);

/// Prepares all claims of a pod. A claim that is prepared already needs neither the API nor its drivers.
pub async fn prepare(parts: &DraServices, object: &Object, pod: &Pod) -> Result<(), Error> {
    let known: Vec<ClaimRecord> = parts.prepared().await?.lock().of_pod(object.uid()).cloned().collect();
    let mut wanted = BTreeMap::new();
    for source in claims::sources(pod) {
        if source == ClaimSource::Pending {
            let (namespace, name) = (&object.key.namespace, &object.key.name);
            return Err(Error::Config(format!("pod \"{namespace}/{name}\": ResourceClaim not created yet")));
        }
        let Some(name) = source.name() else { continue };
        let record = match known.iter().find(|record| record.name == name) {
            Some(record) => record.clone(),
            None => {
                let stored = parts.objects.get(&claims::key(&object.key.namespace, name));
                let stored = stored.ok_or_else(|| Error::NotFound(format!("ResourceClaim {name}")))?;
                record_for_pod(object, source, &stored.object()).map_err(Error::Config)?
            }
        };
        wanted.insert(name, record);
    }
    let calls: Vec<_> = wanted.values().map(|record| prepare_claim(parts, record, object.uid())).collect();
    join_all(calls).await.into_iter().collect()
}

/// Removes a pod from its claims, and unprepares those that no other pod uses. No container of the pod runs.
pub async fn unprepare(parts: &DraServices, pod_uid: &str) -> Result<(), Error> {
    let uids: Vec<String> = parts.prepared().await?.lock().of_pod(pod_uid).map(|record| record.uid.clone()).collect();
    let calls: Vec<_> = uids.iter().map(|uid| unprepare_claim(parts, uid, pod_uid)).collect();
    join_all(calls).await.into_iter().collect()
}

/// The uids of the pods that use a claim.
pub async fn pods(parts: &DraServices) -> Result<BTreeSet<String>, Error> {
    Ok(parts.prepared().await?.lock().pods())
}

/// The CDI devices of a container whose pod's claims are prepared.
pub fn cdi_names(parts: &DraServices, pod: &Pod, container: &Container) -> Result<Vec<String>, String> {
    match parts.claims.prepared.get().filter(|_| claims::sources(pod).next().is_some()) {
        Some(prepared) => prepared.lock().cdi_names(pod, container),
        None => Ok(Vec::new()),
    }
}

/// The health of each container's devices, and a future that completes when it may have changed.
pub fn health(parts: &DraServices, pod: &Pod) -> (ClaimHealth, impl Future<Output = ()> + Send + use<>) {
    let drivers = &parts.claims.drivers;
    let changed = drivers.changed();
    let mut all = ClaimHealth::new();
    if let Some(prepared) = parts.claims.prepared.get() {
        let of_device = |driver: &str, device: &PreparedDevice| drivers.health(driver, &device.pool, &device.device);
        for container in pod.spec.iter().flat_map(|spec| &spec.containers) {
            all.insert(container.name.clone(), prepared.lock().statuses(pod, container, &of_device));
        }
    }
    (all, changed)
}

/// A container's claims, for the pod resources API.
pub fn dynamic_resources(parts: &DraServices, pod: &Pod, container: &Container) -> Vec<DynamicResource> {
    let Some(prepared) = parts.claims.prepared.get() else { return Vec::new() };
    let prepared = prepared.lock();
    let mut by_claim: BTreeMap<&str, DynamicResource> = BTreeMap::new();
    for used in prepared.uses(pod, container).unwrap_or_default() {
        let claim = by_claim.entry(&used.record.name).or_insert_with(|| DynamicResource {
            claim_name: used.record.name.clone(),
            claim_namespace: used.record.namespace.clone(),
            claim_resources: Vec::new(),
        });
        for (driver, device) in ClaimUse::devices(used) {
            let resource = ClaimResource {
                cdi_devices: device.cdi_names.iter().map(|name| CdiDevice { name: name.clone() }).collect(),
                driver_name: driver.to_owned(),
                pool_name: device.pool.clone(),
                device_name: device.device.clone(),
                share_id: device.share_id.clone(),
            };
            if !claim.claim_resources.contains(&resource) {
                claim.claim_resources.push(resource);
            }
        }
    }
    by_claim.into_values().collect()
}

async fn prepare_claim(parts: &DraServices, wanted: &ClaimRecord, pod_uid: &str) -> Result<(), Error> {
    let _held = lock(parts, &wanted.uid).await?;
    let admitted = parts.prepared().await?.lock().admit(wanted, pod_uid, &parts.node.machine.boot_id);
    let mut record = admitted.map_err(Error::Busy)?;
    // A driver is recorded only once it is reachable. So a pod whose driver never ran can be deleted without it.
    let mut plugins = Vec::new();
    for driver in record.pending_drivers() {
        plugins.push(parts.claims.drivers.get(&driver).await?);
        record.drivers.insert(driver, None);
    }
    parts.store(&record).await?;
    for plugin in plugins {
        let devices = plugin.prepare(&record).await?;
        record.drivers.insert(plugin.name().to_owned(), Some(devices));
        parts.store(&record).await?;
    }
    Ok(())
}

async fn unprepare_claim(parts: &DraServices, uid: &str, pod_uid: &str) -> Result<(), Error> {
    let _held = lock(parts, uid).await?;
    let record = parts.prepared().await?.lock().get(uid).cloned();
    let Some(mut record) = record.filter(|record| record.pods.contains(pod_uid)) else { return Ok(()) };
    if record.pods.len() == 1 {
        // A call that fails may have taken effect, so a pod that joins afterwards must prepare the claim again.
        record.invalidate();
        let mut failure = None;
        for driver in record.drivers.keys().cloned().collect::<Vec<_>>() {
            parts.store(&record).await?;
            let result = async { parts.claims.drivers.get(&driver).await?.unprepare(&record).await }.await;
            match result {
                Ok(()) => drop(record.drivers.remove(&driver)),
                Err(error) => failure = Some(error),
            }
        }
        if let Some(error) = failure {
            parts.store(&record).await?;
            return Err(error);
        }
    }
    record.pods.remove(pod_uid);
    parts.store(&record).await
}

async fn lock(parts: &DraServices, uid: &str) -> Result<OwnedMutexGuard<()>, Error> {
    let busy = |_| Error::Busy(format!("another operation on the ResourceClaim with UID {uid} has not finished"));
    timeout(LOCK_TIMEOUT, parts.claims.locks.lock(uid)).await.map_err(busy)
}
