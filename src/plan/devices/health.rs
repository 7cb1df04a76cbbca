//! The devices of a pod's containers and their health, as `allocatedResourcesStatus` reports them.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, ResourceHealth, ResourceStatus};

use super::inventory::{DeviceAssignment, DeviceInventory};
use shoal_model::SharedSort as _;

/// The devices of one container and resource that are reported. Some plugins assign one for each MiB of memory.
const MAX_REPORTED: usize = 256;
/// The entries of DRA have names with this prefix.
const CLAIM_PREFIX: &str = "claim:";

/// The entries for extended resources, by container. They outlast the assignments, so an ended pod still shows them.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PodDeviceHealth(BTreeMap<String, Vec<ResourceStatus>>);

impl PodDeviceHealth {
    /// The entries in the pod's stored status.
    pub fn of_status(pod: &Pod) -> Self {
        let lists = pod.status.iter().flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
        let mut health = Self::default();
        for container in lists.flatten().flatten() {
            let entries = container.allocated_resources_status.iter().flatten();
            for entry in entries.filter(|entry| !entry.name.starts_with(CLAIM_PREFIX)) {
                health.0.entry(container.name.clone()).or_default().push(entry.clone());
            }
        }
        health
    }

    /// The assignments that the entries imply. They replace those of a lost checkpoint.
    pub fn assignments(&self) -> impl Iterator<Item = DeviceAssignment> {
        self.0.iter().flat_map(|(container, entries)| {
            entries.iter().map(|entry| DeviceAssignment {
                container: container.clone(),
                resource: entry.name.clone(),
                ids: entry.resources.iter().flatten().map(|device| device.resource_id.clone()).collect(),
                aliases: Vec::new(),
                source: None,
                grant: None,
            })
        })
    }

    /// Adds the pod's assignments, and updates the health of all devices.
    pub fn refresh(&mut self, inventory: &DeviceInventory, pod_uid: &str) {
        for DeviceAssignment { container, resource, ids, .. } in inventory.assignments(pod_uid) {
            let entries = self.0.entry(container.clone()).or_default();
            let is_known = entries.iter().any(|entry| entry.name == *resource);
            if is_known && inventory.is_awaited(resource) {
                continue;
            }
            let device = |id: &String| ResourceHealth { resource_id: id.clone(), ..ResourceHealth::default() };
            let resources = Some(ids.iter().take(MAX_REPORTED).map(device).collect());
            entries.retain(|entry| entry.name != *resource);
            entries.push(ResourceStatus { name: resource.clone(), resources });
            entries.shared_sort_by(|left, right| left.name.cmp(&right.name));
        }
        for ResourceStatus { name, resources } in self.0.values_mut().flatten() {
            // A restart of the node changes no status while the plugin registers again.
            let is_awaited = inventory.is_awaited(name);
            for device in resources.iter_mut().flatten().filter(|device| !is_awaited || device.health.is_none()) {
                let health = match inventory.device(name, &device.resource_id) {
                    Some(listed) if listed.is_healthy => "Healthy",
                    Some(_) => "Unhealthy",
                    None => "Unknown",
                };
                device.health = Some(health.to_owned());
            }
        }
    }

    pub fn of_container(&self, name: &str) -> Option<Vec<ResourceStatus>> {
        self.0.get(name).cloned()
    }
}
