//! The devices that this node offers as extended resources. `plan::devices` decides; this file holds the state.
//!
//! - `attach` gives a container its devices when it is created.
//! - `plugins` registers device plugins and receives their device lists.
//! - `sync` offers CDI devices, and passes changes on to the Node and the pods.
//! - `pod_resources` serves the pod resources API.
//!
//! An assignment is in the checkpoint before its container exists, and is removed after the pod's containers have
//! stopped. A crash can therefore only leave too much assigned, which the pod's supervisor or the sweep then releases.

pub(super) mod attach;
pub(super) mod plugins;
pub(super) mod pod_resources;
pub(super) mod sync;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::parts::NodeSettings;
use crate::executor::Executor;
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::devices::DeviceCount;
use shoal_plan::devices::health::PodDeviceHealth;
use shoal_plan::devices::inventory::DeviceInventory;
use shoal_registry::identity::NODE_PREFIX;
use shoal_runtime::cdi::{CdiRegistry, SpecCache};
use shoal_runtime::csi::CsiPlugins;
use shoal_runtime::devices::plugin::DevicePlugin;
use shoal_view::{Objects, Stored as _};
use shoal_world::clock::Clock;
use shoal_world::task::spawn_blocking;

/// The checkpoint, in the data directory.
const CHECKPOINT: &str = "devices.json";

/// The state of the node's devices. The default, for simulated nodes, has none and touches no file.
#[derive(Default)]
pub struct NodeDevices {
    /// The kubelet's directories on this node.
    directories: Option<Arc<CsiPlugins>>,
    cdi_directories: Vec<PathBuf>,
    inventory: Mutex<DeviceInventory>,
    /// The content of the checkpoint. The lock orders the writes.
    saved: Mutex<Vec<u8>>,
    /// Why the checkpoint could not be read.
    damage: Option<String>,
    /// The connected plugin of each resource.
    plugins: watch::Sender<BTreeMap<String, Arc<DevicePlugin>>>,
    /// One allocation at a time for each resource, as plugins expect.
    turns: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
    specs: Mutex<SpecCache>,
    /// Signals that devices have appeared, changed or become free.
    changes: watch::Sender<()>,
}

/// The dependencies of the device loops.
#[derive(Clone)]
pub struct DeviceServices {
    pub node: Arc<NodeSettings>,
    pub clock: Arc<dyn Clock>,
    pub objects: Arc<dyn Objects>,
    pub executor: Arc<dyn Executor>,
    pub devices: Arc<NodeDevices>,
}

impl NodeDevices {
    /// Reads the checkpoint. If it is damaged, [`Self::adopt`] recovers the assignments from the pods' statuses.
    pub fn open(directories: Option<Arc<CsiPlugins>>, node: &NodeSettings, now: Timestamp) -> Arc<Self> {
        let Some(directories) = directories else { return Arc::default() };
        // Before any pod mounts them. The data directory of an earlier release lacks two.
        if let Err(error) = directories.create_directories() {
            tracing::warn!(%error, "failed to create the plugin directories");
        }
        let path = directories.root().join(CHECKPOINT);
        let read = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(DeviceInventory::default()),
            read => read.and_then(|bytes| Ok(serde_json::from_slice::<DeviceInventory>(&bytes)?)),
        };
        let damage = read.as_ref().err().map(|error| format!("failed to read {}: {error}", path.display()));
        let mut inventory = read.unwrap_or_default();
        inventory.restore(&node.machine.boot_id, now);
        // A node without devices writes no checkpoint.
        let saved = serde_json::to_vec(&inventory).ok().filter(|_| damage.is_none()).unwrap_or_default();
        Arc::new(Self {
            directories: Some(directories),
            cdi_directories: node.devices.cdi_directories.clone(),
            inventory: Mutex::new(inventory),
            saved: Mutex::new(saved),
            damage,
            ..Self::default()
        })
    }

    pub fn counts(&self) -> BTreeMap<String, DeviceCount> {
        self.inventory.lock().counts()
    }

    /// The UIDs of the pods that hold devices.
    pub fn holders(&self) -> Vec<String> {
        self.inventory.lock().holders().cloned().collect()
    }

    /// The devices of a pod whose supervisor starts. Those that only its status lists are assigned to it again.
    pub fn adopt(&self, object: &Object, pod: &Pod) -> PodDeviceHealth {
        let mut health = PodDeviceHealth::of_status(pod);
        let mut inventory = self.inventory.lock();
        for reported in health.assignments().filter(|_| !object.is_ended_pod()) {
            if inventory.assignment(object.uid(), &reported.container, &reported.resource).is_none() {
                inventory.assign(object.uid(), reported);
            }
        }
        health.refresh(&inventory, object.uid());
        health
    }

    pub fn refresh_health(&self, pod_uid: &str, health: &mut PodDeviceHealth) {
        health.refresh(&self.inventory.lock(), pod_uid);
    }

    /// Frees the devices of a pod whose containers have stopped for good.
    pub fn release(&self, pod_uid: &str) {
        let had_devices = self.inventory.lock().release(pod_uid);
        if had_devices {
            self.notify();
        }
    }

    fn notify(&self) {
        self.changes.send_replace(());
    }

    /// Makes the inventory durable, if it has changed.
    async fn save(self: &Arc<Self>) -> Result<(), String> {
        let devices = Arc::clone(self);
        let write = move || -> io::Result<()> {
            let Some(directories) = &devices.directories else { return Ok(()) };
            let mut saved = devices.saved.lock();
            let bytes = serde_json::to_vec(&*devices.inventory.lock())?;
            if bytes != *saved {
                replace_checkpoint(directories.root(), &bytes)?;
                *saved = bytes;
            }
            Ok(())
        };
        let written = spawn_blocking(write).await.unwrap_or_else(|error| Err(io::Error::other(error)));
        written.map_err(|error| format!("failed to write the device checkpoint: {error}"))
    }

    /// Reads the CDI directories. It blocks.
    fn scan(&self) -> CdiRegistry {
        self.specs.lock().scan(&self.cdi_directories)
    }

    /// The place on this node of a path that a plugin names, which may be below `/var/lib/kubelet`.
    fn on_node(&self, path: &Path) -> PathBuf {
        self.directories.as_ref().map_or_else(|| path.to_owned(), |directories| directories.on_node(path))
    }
}

impl DeviceServices {
    fn own_node(&self) -> Option<Object> {
        Some(self.objects.get(&ObjectKey::new(id::NODES, "", &self.node.name))?.object())
    }

    /// Logs a problem and records it as an event of the Node. Returns whether the event was recorded.
    async fn warn(&self, reason: &'static str, message: String) -> bool {
        let Some(node) = self.own_node() else { return false };
        tracing::warn!(reason, message, "device problem");
        let event = shoal_plan::write::event(&node, true, reason, message);
        self.executor.execute(&format!("{NODE_PREFIX}{}", self.node.name), 0, event).await.is_ok()
    }
}

fn replace_checkpoint(directory: &Path, bytes: &[u8]) -> io::Result<()> {
    let path = directory.join(CHECKPOINT);
    let draft = path.with_extension("new");
    let mut file = fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(draft, path)?;
    fs::File::open(directory)?.sync_all()
}
