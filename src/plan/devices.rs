//! Devices as extended resources of one node: those of device plugins, and those that CDI files describe.
//!
//! - `inventory` records which devices exist and which container has which, and chooses devices.
//! - `offers` decides which CDI devices are offered without a plugin.
//! - `health` computes `allocatedResourcesStatus`.
//!
//! Extended resources that an administrator declares in the Node are not in the inventory. They are only counted.

pub mod health;
pub mod inventory;
pub mod offers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Container, Pod};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub use shoal_kube::validate::is_extended_resource;
use shoal_model::Quantity;
pub use shoal_node::devices::{DeviceGrant, GrantedMount, HostDevice, PoolDevice};

/// The node's settings for devices.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceSettings {
    /// The directories of CDI files, in ascending priority.
    pub cdi_directories: Vec<PathBuf>,
    /// The CDI kinds that are offered as extended resources, or [`offers::AUTO`].
    pub cdi_resources: Vec<String>,
}

/// The amounts of one resource in the Node's status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceCount {
    pub capacity: usize,
    /// The healthy devices, whether or not they are assigned.
    pub allocatable: usize,
}

/// The extended resources that a container asks for, with their amounts, except those that DRA provides.
pub fn requests<'a>(pod: &'a Pod, container: &'a Container) -> impl Iterator<Item = (&'a str, usize)> {
    let claim = pod.status.as_ref().and_then(|status| status.extended_resource_claim_status.as_ref());
    let is_from_claim = move |name: &str| {
        let mut mappings = claim.iter().flat_map(|claim| &claim.request_mappings);
        mappings.any(|mapping| mapping.container_name == container.name && mapping.resource_name == name)
    };
    // Validation makes the request of an extended resource equal to its limit.
    let limits = container.resources.iter().flat_map(|resources| resources.limits.iter().flatten());
    limits.filter(move |(name, _)| name.contains('/') && !is_from_claim(name)).filter_map(|(name, limit)| {
        let amount = usize::try_from(Quantity::parse(&limit.0)?.units()).ok()?;
        (amount > 0).then_some((name.as_str(), amount))
    })
}

/// The extended resources that any container of the pod asks for. A name may repeat.
pub fn requested_by(pod: &Pod) -> impl Iterator<Item = &str> {
    let containers = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers));
    containers.flat_map(|container| requests(pod, container)).map(|(name, _)| name)
}

/// Adds the counts to the status of a Node.
pub fn declare(status: &mut Map<String, Value>, counts: &BTreeMap<String, DeviceCount>) {
    for (name, count) in counts {
        for (field, amount) in [("capacity", count.capacity), ("allocatable", count.allocatable)] {
            // The API stores 1000 as `1k`, and any other spelling would look like a change at each sync.
            let amount = amount.to_string();
            let amount = Quantity::canonical(&amount).unwrap_or(amount);
            if let Some(amounts) = status.get_mut(field) {
                shoal_kube::json::set(amounts, name, amount);
            }
        }
    }
}
