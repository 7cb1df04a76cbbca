//! The devices of a node, and their assignment to containers.
//!
//! No device is ever assigned to two containers that can run at the same time. The serialized form is the node's
//! checkpoint, so fields may only be added. It omits the device lists, which plugins send again after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use super::offers::{NODES_ALIAS, vendor_of};
use super::{DeviceCount, DeviceGrant, PoolDevice};
use shoal_model::{CollectTree as _, SharedSort as _, Timestamp};

/// How long a restarted node reports the previous counts while it waits for a plugin to register again.
pub const RESTART_GRACE: Duration = Duration::from_secs(30);
/// How long the devices of a lost plugin count as capacity. It is the kubelet's `endpointStopGracePeriod`.
pub const LOSS_GRACE: Duration = Duration::from_mins(5);
/// The resources of one node. NVIDIA's plugin registers one for each MIG profile.
pub const MAX_RESOURCES: usize = 256;

/// The state of a node's devices.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeviceInventory {
    boot_id: String,
    pools: BTreeMap<String, DevicePool>,
    /// By pod UID.
    pods: BTreeMap<String, Vec<DeviceAssignment>>,
}

/// Where the devices of a resource come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeviceSource {
    Plugin,
    Cdi,
}

/// The devices of one resource that one container has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeviceAssignment {
    pub container: String,
    pub resource: String,
    pub ids: Vec<String>,
    /// The other names of those devices, by which a plugin that takes over the resource may know them.
    #[serde(default)]
    pub aliases: Vec<String>,
    /// `None` if the assignment was recovered from the pod's status.
    #[serde(default)]
    pub source: Option<DeviceSource>,
    /// `None` if the devices must be prepared again, as after a reboot.
    #[serde(default)]
    pub grant: Option<DeviceGrant>,
}

/// The devices among which a container's are chosen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceCandidates {
    /// Devices that the pod already holds. There are at most `amount`.
    pub required: Vec<String>,
    pub free: Vec<String>,
    pub amount: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct DevicePool {
    source: DeviceSource,
    count: DeviceCount,
    #[serde(skip)]
    devices: BTreeMap<String, PoolDevice>,
    #[serde(skip)]
    state: PoolState,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum PoolState {
    /// Read from the checkpoint at this time.
    Restored(Timestamp),
    Live,
    /// The source disappeared at this time. No device is allocatable.
    Lost(Timestamp),
    /// The capacity is zero.
    #[default]
    Expired,
}

impl DeviceInventory {
    /// Resumes from a checkpoint. After a reboot, pods keep their devices, which are prepared again.
    pub fn restore(&mut self, boot_id: &str, now: Timestamp) {
        self.pools.values_mut().for_each(|pool| pool.state = PoolState::Restored(now));
        if self.boot_id != boot_id {
            boot_id.clone_into(&mut self.boot_id);
            for assignment in self.pods.values_mut().flatten() {
                assignment.grant = None;
                // The kernel may have numbered the device nodes differently.
                assignment.aliases.retain(|alias| !alias.starts_with(NODES_ALIAS));
            }
        }
    }

    /// Replaces the devices of a resource, and returns whether that changed anything.
    ///
    /// # Errors
    /// If the node has too many resources.
    pub fn update(
        &mut self,
        resource: &str,
        source: DeviceSource,
        devices: BTreeMap<String, PoolDevice>,
    ) -> Result<bool, String> {
        if self.pools.len() >= MAX_RESOURCES && !self.pools.contains_key(resource) {
            return Err(format!("the node already has {MAX_RESOURCES} device resources"));
        }
        let allocatable = devices.values().filter(|device| device.is_healthy).count();
        let count = DeviceCount { capacity: devices.len(), allocatable };
        let pool = DevicePool { source, count, devices, state: PoolState::Live };
        let is_new = self.pools.get(resource) != Some(&pool);
        self.pools.insert(resource.to_owned(), pool);
        Ok(is_new)
    }

    /// Notes that the source of a resource has disappeared, and returns whether that is news.
    pub fn lose(&mut self, resource: &str, source: DeviceSource, now: Timestamp) -> bool {
        let pool = self.pools.get_mut(resource).filter(|pool| pool.source == source && pool.state == PoolState::Live);
        pool.map(|pool| pool.lose(now)).is_some()
    }

    /// Ends the grace periods that are over, and returns the resources that this affects.
    pub fn expire(&mut self, now: Timestamp) -> Vec<String> {
        let mut expired = Vec::new();
        for (resource, pool) in &mut self.pools {
            match pool.state {
                PoolState::Restored(since) if now.since(since) >= RESTART_GRACE => pool.lose(now),
                PoolState::Lost(since) if now.since(since) >= LOSS_GRACE => {
                    pool.state = PoolState::Expired;
                    pool.count = DeviceCount::default();
                }
                _ => continue,
            }
            expired.push(resource.clone());
        }
        expired
    }

    /// The resources whose capacity has dropped to zero, and that [`Self::forget`] may remove.
    pub fn expired(&self) -> Vec<String> {
        let expired = self.pools.iter().filter(|(_, pool)| pool.state == PoolState::Expired);
        expired.map(|(resource, _)| resource.clone()).collect()
    }

    /// Stops managing an expired resource. A container that asks for it then starts without a device.
    pub fn forget(&mut self, resource: &str) {
        self.pools.retain(|name, pool| name != resource || pool.state != PoolState::Expired);
    }

    /// `None` if the node does not manage the resource.
    pub fn source(&self, resource: &str) -> Option<DeviceSource> {
        self.pools.get(resource).map(|pool| pool.source)
    }

    /// Whether the node assigns the devices of a resource, as opposed to only counting them.
    pub fn manages(&self, resource: &str) -> bool {
        self.pools.contains_key(resource) || self.pods.values().flatten().any(|held| held.resource == resource)
    }

    /// Whether the node has restarted and has not heard of the resource since.
    pub fn is_awaited(&self, resource: &str) -> bool {
        self.pools.get(resource).is_some_and(|pool| matches!(pool.state, PoolState::Restored(_)))
    }

    pub fn resources(&self, source: DeviceSource) -> Vec<String> {
        self.pools.iter().filter(|(_, pool)| pool.source == source).map(|(resource, _)| resource.clone()).collect()
    }

    pub fn counts(&self) -> BTreeMap<String, DeviceCount> {
        self.pools.iter().map(|(resource, pool)| (resource.clone(), pool.count)).collect_tree()
    }

    /// A device that its source currently lists.
    pub fn device(&self, resource: &str, id: &str) -> Option<&PoolDevice> {
        self.pools.get(resource)?.devices.get(id)
    }

    /// The resource, ID and description of each healthy device.
    pub fn healthy_devices(&self) -> impl Iterator<Item = (&str, &str, &PoolDevice)> {
        self.pools.iter().flat_map(|(resource, pool)| {
            let healthy = pool.devices.iter().filter(|(_, device)| device.is_healthy);
            healthy.map(move |(id, device)| (resource.as_str(), id.as_str(), device))
        })
    }

    /// The UIDs of the pods that hold devices.
    pub fn holders(&self) -> impl Iterator<Item = &String> {
        self.pods.keys()
    }

    pub fn assignments(&self, pod_uid: &str) -> &[DeviceAssignment] {
        self.pods.get(pod_uid).map_or(&[], Vec::as_slice)
    }

    pub fn assignment(&self, pod_uid: &str, container: &str, resource: &str) -> Option<&DeviceAssignment> {
        self.assignments(pod_uid).iter().find(|one| one.container == container && one.resource == resource)
    }

    /// Whether the CDI files have stopped listing a device of the assignment by that name.
    pub fn is_outdated(&self, held: &DeviceAssignment) -> bool {
        let pool = self
            .pools
            .get(&held.resource)
            .filter(|pool| pool.source == DeviceSource::Cdi && pool.state == PoolState::Live);
        pool.is_some_and(|pool| held.ids.iter().any(|id| !pool.devices.contains_key(id)))
    }

    /// Records an assignment, in place of the container's earlier one for the resource.
    pub fn assign(&mut self, pod_uid: &str, mut assignment: DeviceAssignment) {
        let devices = assignment.ids.iter().filter_map(|id| self.device(&assignment.resource, id));
        assignment.aliases = devices.flat_map(|device| device.aliases.iter().cloned()).collect();
        let assignments = self.pods.entry(pod_uid.to_owned()).or_default();
        assignments.retain(|one| one.container != assignment.container || one.resource != assignment.resource);
        assignments.push(assignment);
    }

    /// Frees the devices of a pod, and returns whether it had any.
    pub fn release(&mut self, pod_uid: &str) -> bool {
        self.pods.remove(pod_uid).is_some()
    }

    /// The healthy devices that a container can get. As in the kubelet, it first reuses those of its pod's containers
    /// that never run at the same time as it, such as earlier init containers.
    ///
    /// # Errors
    /// Why the container cannot get its devices now.
    pub fn candidates(
        &self,
        (pod_uid, pod): (&str, &Pod),
        container: &str,
        resource: &str,
        amount: usize,
    ) -> Result<DeviceCandidates, String> {
        let pool = self.pools.get(resource).filter(|pool| pool.state == PoolState::Live);
        let pool = pool.ok_or_else(|| self.describe_absence(resource))?;
        let (mut taken, mut own, mut reusable) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for (uid, assignments) in &self.pods {
            for held in assignments.iter().filter(|held| held.resource == resource) {
                let names = held.ids.iter().chain(&held.aliases).map(String::as_str);
                if uid == pod_uid && held.container == container {
                    own.extend(names);
                } else if uid == pod_uid && !run_together(pod, container, &held.container) {
                    reusable.extend(names);
                } else if pool.identifies(held) {
                    taken.extend(names);
                } else {
                    return Err(format!(
                        "the source of {resource} has changed, and does not list the devices of pod {uid} by the same \
                         names; waiting for that pod to end"
                    ));
                }
            }
        }
        if pool.source == DeviceSource::Plugin {
            // A plugin may offer its vendor's devices under another resource name than the CDI file did.
            let by_cdi = self.pods.values().flatten().filter(|held| held.source == Some(DeviceSource::Cdi));
            let related =
                by_cdi.filter(|held| held.resource != resource && vendor_of(&held.resource) == vendor_of(resource));
            taken.extend(
                related
                    .flat_map(|held| held.ids.iter().chain(&held.aliases))
                    .map(String::as_str)
                    .filter(|name| !own.contains(name)),
            );
        }
        let usable = pool.devices.iter().filter(|(id, device)| device.is_healthy && !is_among(id, device, &taken));
        let (mut required, free): (Vec<_>, Vec<_>) =
            usable.partition(|(id, device)| is_among(id, device, &own) || is_among(id, device, &reusable));
        required.shared_sort_by_key(|(id, device)| !is_among(id, device, &own));
        required.truncate(amount);
        let available = required.len() + free.len();
        if available < amount {
            return Err(format!(
                "requested number of devices unavailable for {resource}. Requested: {amount}, Available: {available}"
            ));
        }
        let ids = |devices: Vec<(&String, _)>| devices.into_iter().map(|(id, _)| id.clone()).collect();
        Ok(DeviceCandidates { required: ids(required), free: ids(free), amount })
    }

    fn describe_absence(&self, resource: &str) -> String {
        match self.source(resource) {
            Some(DeviceSource::Cdi) => format!("no valid CDI file offers {resource} on this node"),
            _ => format!("the device plugin for {resource} is not registered"),
        }
    }
}

impl DeviceCandidates {
    /// Whether there is anything for a plugin to decide.
    pub fn has_choice(&self) -> bool {
        self.required.len() < self.amount
    }

    /// Chooses `amount` devices, sorted. Entries of `preferred` that are not free are ignored.
    pub fn choose(&self, preferred: &[String]) -> Vec<String> {
        let free: BTreeSet<&String> = self.free.iter().collect_tree();
        let order = self.required.iter().chain(preferred.iter().filter(|id| free.contains(id))).chain(&self.free);
        let mut chosen = BTreeSet::new();
        for id in order {
            if chosen.len() < self.amount {
                chosen.insert(id);
            }
        }
        chosen.into_iter().cloned().collect()
    }
}

impl DevicePool {
    fn lose(&mut self, now: Timestamp) {
        self.state = PoolState::Lost(now);
        self.count.allocatable = 0;
        self.devices.clear();
    }

    /// Whether the pool can tell which of its devices an assignment holds. Another source may use other names.
    fn identifies(&self, held: &DeviceAssignment) -> bool {
        if held.source.is_none_or(|source| source == self.source) {
            return true;
        }
        let names = held.ids.iter().chain(&held.aliases).map(String::as_str).collect_tree();
        self.devices.iter().filter(|(id, device)| is_among(id, device, &names)).count() >= held.ids.len()
    }
}

fn is_among(id: &str, device: &PoolDevice, names: &BTreeSet<&str>) -> bool {
    names.contains(id) || device.aliases.iter().any(|alias| names.contains(alias.as_str()))
}

/// Two containers of a pod overlap unless the earlier one is an init container that is no sidecar.
fn run_together(pod: &Pod, one: &str, other: &str) -> bool {
    let mut init_containers = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    let earlier = init_containers.find(|container| container.name == one || container.name == other);
    earlier.is_none_or(|container| container.restart_policy.as_deref() == Some("Always"))
}
