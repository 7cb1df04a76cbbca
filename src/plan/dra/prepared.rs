//! The ResourceClaims that a node has prepared, the pods that use them, and the devices of each container.
//!
//! A [`ClaimRecord`] is stored before a driver is called, and removed after the call that undoes it. So after a crash
//! the node knows every driver that may hold something for a claim, even if the claim has been deleted.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, Pod, ResourceHealth, ResourceStatus};
use k8s_openapi::api::resource::v1::ResourceClaim;

use super::claims::{self, ClaimSource};
use shoal_kube::object::Object;
use shoal_model::CollectTree as _;
pub use shoal_node::devices::{AllocatedDevice, ClaimRecord, PreparedDevice};

/// The prefix of a claim's entry in `allocatedResourcesStatus`.
pub const STATUS_PREFIX: &str = "claim:";

/// The records of a node, by the uid of the claim.
#[derive(Debug, Clone, Default)]
pub struct PreparedClaims(BTreeMap<String, ClaimRecord>);

/// A container's use of a claim.
#[derive(Debug, Clone, Copy)]
pub struct ClaimUse<'a> {
    pub record: &'a ClaimRecord,
    /// The name of the entry in `spec.resourceClaims`; `None` for an extended resource.
    pub entry: Option<&'a str>,
    /// Empty for all requests of the claim.
    pub request: &'a str,
}

/// The record for a claim that `pod` is about to use. The errors have the kubelet's wording.
pub fn record_for_pod(pod: &Object, source: ClaimSource<'_>, object: &Object) -> Result<ClaimRecord, String> {
    let claim = object.view::<ResourceClaim>().map_err(|error| error.to_string())?;
    if matches!(source, ClaimSource::Generated(_)) {
        claims::check_owner(pod, object)?;
    }
    if !claims::is_reserved_for(&claim, pod.uid()) {
        let (pod, claim) = ((&pod.key.name, pod.uid()), (&object.key.name, object.uid()));
        return Err(format!("pod {} ({}) is not allowed to use ResourceClaim {} ({})", pod.0, pod.1, claim.0, claim.1));
    }
    let allocation = claims::results(&claim).iter().map(|result| AllocatedDevice {
        driver: result.driver.clone(),
        pool: result.pool.clone(),
        device: result.device.clone(),
        is_exclusive: result.share_id.is_none() && result.admin_access != Some(true),
    });
    Ok(ClaimRecord {
        namespace: object.key.namespace.to_string(),
        name: object.key.name.to_string(),
        uid: object.uid().to_owned(),
        allocation: allocation.collect_tree(),
        ..ClaimRecord::default()
    })
}

impl PreparedClaims {
    /// The record of the claim with this uid.
    pub fn get(&self, uid: &str) -> Option<&ClaimRecord> {
        self.0.get(uid)
    }

    /// Adds or replaces a record. A record without pods is removed.
    pub fn put(&mut self, record: ClaimRecord) {
        if record.pods.is_empty() {
            self.0.remove(&record.uid);
        } else {
            self.0.insert(record.uid.clone(), record);
        }
    }

    /// The uids of all pods that use a claim.
    pub fn pods(&self) -> BTreeSet<String> {
        self.0.values().flat_map(|record| &record.pods).cloned().collect_tree()
    }

    /// The records of the claims that a pod uses.
    pub fn of_pod<'a>(&'a self, pod_uid: &'a str) -> impl Iterator<Item = &'a ClaimRecord> {
        self.0.values().filter(move |record| record.pods.contains(pod_uid))
    }

    /// Adds a pod to the users of a claim, and returns the claim's record.
    ///
    /// The API releases the devices of a force-deleted pod while its containers may still run. So this fails while an
    /// earlier claim of the same name, an earlier allocation of the claim, or another claim with one of its devices is
    /// still on the node.
    pub fn admit(&mut self, wanted: &ClaimRecord, pod_uid: &str, boot_id: &str) -> Result<ClaimRecord, String> {
        let mut record = match self.0.get(&wanted.uid) {
            Some(known) if known.allocation == wanted.allocation => known.clone(),
            Some(_) => {
                return Err(format!(
                    "ResourceClaim {} is still prepared with an earlier allocation for a pod that is terminating",
                    wanted.name
                ));
            }
            None => {
                self.check_conflicts(wanted)?;
                ClaimRecord { pods: BTreeSet::new(), drivers: BTreeMap::new(), ..wanted.clone() }
            }
        };
        if record.boot_id != boot_id {
            record.invalidate();
            boot_id.clone_into(&mut record.boot_id);
        }
        record.pods.insert(pod_uid.to_owned());
        self.put(record.clone());
        Ok(record)
    }

    /// The claims that a container uses: those in `resources.claims`, and the claim for its extended resources.
    pub fn uses<'a>(&'a self, pod: &'a Pod, container: &'a Container) -> Result<Vec<ClaimUse<'a>>, String> {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let find = |name: &str| {
            let record = self.of_pod(uid).find(|record| record.name == name);
            record.ok_or_else(|| format!("ResourceClaim {name} is not prepared for this pod"))
        };
        let mut uses = Vec::new();
        let listed = container.resources.as_ref().and_then(|resources| resources.claims.as_deref()).unwrap_or_default();
        let wanted: BTreeSet<&str> = listed.iter().map(|used| used.name.as_str()).collect_tree();
        let mut names: BTreeMap<&str, &str> = BTreeMap::new();
        if !wanted.is_empty() {
            let sources = claims::resolve(pod, |name| wanted.contains(name));
            names.extend(sources.filter_map(|(entry, source)| Some((entry.name.as_str(), source.name()?))));
        }
        for used in listed {
            if let Some(name) = names.get(used.name.as_str()).copied() {
                let request = used.request.as_deref().unwrap_or_default();
                uses.push(ClaimUse { record: find(name)?, entry: Some(used.name.as_str()), request });
            }
        }
        if let Some(extended) = pod.status.as_ref().and_then(|status| status.extended_resource_claim_status.as_ref()) {
            for mapping in extended.request_mappings.iter().filter(|mapping| mapping.container_name == container.name) {
                let record = find(&extended.resource_claim_name)?;
                uses.push(ClaimUse { record, entry: None, request: &mapping.request_name });
            }
        }
        Ok(uses)
    }

    /// The CDI devices of a container, each once.
    pub fn cdi_names(&self, pod: &Pod, container: &Container) -> Result<Vec<String>, String> {
        let devices = self.uses(pod, container)?.into_iter().flat_map(ClaimUse::devices);
        let mut seen = BTreeSet::new();
        Ok(devices.flat_map(|(_, device)| &device.cdi_names).filter(|name| seen.insert(*name)).cloned().collect())
    }

    /// A container's entries of `allocatedResourcesStatus`. `health` returns the health of a driver's device and a
    /// message, which may be empty.
    pub fn statuses(
        &self,
        pod: &Pod,
        container: &Container,
        health: &dyn Fn(&str, &PreparedDevice) -> (&'static str, String),
    ) -> Vec<ResourceStatus> {
        let status = |used: ClaimUse<'_>| {
            let separator = if used.request.is_empty() { "" } else { "/" };
            let name = format!("{STATUS_PREFIX}{}{separator}{}", used.entry?, used.request);
            let mut resources = BTreeMap::new();
            for (driver, device) in used.devices() {
                let path = || format!("{driver}/{}/{}", device.pool, device.device);
                let resource_id = device.cdi_names.first().cloned().unwrap_or_else(path);
                let (health, message) = health(driver, device);
                let message = Some(message).filter(|message| !message.is_empty());
                let resource = ResourceHealth { health: Some(health.into()), message, resource_id };
                resources.entry(resource.resource_id.clone()).or_insert(resource);
            }
            (!resources.is_empty()).then(|| ResourceStatus { name, resources: Some(resources.into_values().collect()) })
        };
        self.uses(pod, container).unwrap_or_default().into_iter().filter_map(status).collect()
    }

    fn check_conflicts(&self, wanted: &ClaimRecord) -> Result<(), String> {
        if let Some(old) = self.0.values().find(|old| old.namespace == wanted.namespace && old.name == wanted.name) {
            return Err(format!(
                "old ResourceClaim with same name {} and different UID {} still exists (previous pod force-deleted?!)",
                old.name, old.uid
            ));
        }
        for other in self.0.values() {
            let mut common = wanted.allocation.intersection(&other.allocation);
            if let Some(AllocatedDevice { driver, pool, device, .. }) = common.find(|device| device.is_exclusive) {
                return Err(format!(
                    "device {driver}/{pool}/{device} is still prepared for the ResourceClaim with UID {}",
                    other.uid
                ));
            }
        }
        Ok(())
    }
}

impl<'a> ClaimUse<'a> {
    /// The prepared devices of the request, each with its driver.
    pub fn devices(self) -> impl Iterator<Item = (&'a str, &'a PreparedDevice)> {
        let all = self
            .record
            .drivers
            .iter()
            .flat_map(|(driver, devices)| devices.iter().flatten().map(move |device| (driver.as_str(), device)));
        // A driver may name a subrequest, as `request/subrequest`.
        let is_wanted = move |request: &String| request.split('/').next() == Some(self.request);
        all.filter(move |(_, device)| {
            self.request.is_empty() || device.requests.is_empty() || device.requests.iter().any(is_wanted)
        })
    }
}
