//! Devices as device plugins, CDI files and DRA drivers describe them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use shoal_model::CollectTree as _;

/// One device of a resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PoolDevice {
    pub is_healthy: bool,
    pub numa_nodes: Vec<i64>,
    /// Other CDI names of the device.
    pub aliases: Vec<String>,
}

/// What a container needs to use its devices of one resource: a plugin's response to `Allocate`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeviceGrant {
    pub env: BTreeMap<String, String>,
    pub mounts: Vec<GrantedMount>,
    pub nodes: Vec<HostDevice>,
    pub annotations: BTreeMap<String, String>,
    pub cdi_names: Vec<String>,
    /// Whether the plugin must be called before each start of the container.
    pub needs_pre_start: bool,
}

/// A bind mount that a plugin asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GrantedMount {
    pub host_path: PathBuf,
    pub container_path: PathBuf,
    pub read_only: bool,
}

/// A device node of the host that a plugin asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HostDevice {
    pub host_path: PathBuf,
    pub container_path: PathBuf,
    /// The access that the cgroup allows: some of `rwm`.
    pub permissions: String,
}

/// One name in a CDI file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DescribedDevice {
    pub name: String,
    /// The host paths of its own device nodes, without those that all devices of the file share.
    pub nodes: BTreeSet<PathBuf>,
    /// Why a container cannot get it, such as a missing device node.
    pub fault: Option<String>,
}

/// One ResourceClaim on a node. This is a stored format: add only optional fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimRecord {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    /// The allocation that is being prepared.
    pub allocation: BTreeSet<AllocatedDevice>,
    /// The uids of the pods that use the claim.
    pub pods: BTreeSet<String>,
    /// The boot in which the drivers prepared it. Their CDI files do not outlive a reboot.
    pub boot_id: String,
    /// The drivers that have been called, with the devices of those that have prepared the claim.
    pub drivers: BTreeMap<String, Option<Vec<PreparedDevice>>>,
}

/// A device of a claim's allocation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AllocatedDevice {
    pub driver: String,
    pub pool: String,
    pub device: String,
    /// False for a share of a device, and for admin access.
    pub is_exclusive: bool,
}

/// A device as `NodePrepareResources` returned it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreparedDevice {
    /// The requests that it serves; empty for all.
    pub requests: Vec<String>,
    pub pool: String,
    pub device: String,
    pub share_id: Option<String>,
    /// Fully qualified CDI device names.
    pub cdi_names: Vec<String>,
}

impl ClaimRecord {
    /// The drivers of the allocation that have not prepared the claim.
    pub fn pending_drivers(&self) -> BTreeSet<String> {
        let drivers = self.allocation.iter().map(|device| &device.driver);
        drivers.filter(|driver| self.drivers.get(*driver).is_none_or(Option::is_none)).cloned().collect_tree()
    }

    /// Makes the next user of the claim call every driver again.
    pub fn invalidate(&mut self) {
        self.drivers.values_mut().for_each(|devices| *devices = None);
    }
}
