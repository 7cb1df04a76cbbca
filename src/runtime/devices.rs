//! The devices of a container, and the kubelet's protocols for devices.
//!
//! - `plugin` calls device plugins and accepts their registrations.
//! - `pod_resources` serves the pod resources API.
//! - `messages` has the messages of the device plugin API.

mod messages;
pub mod plugin;
pub mod pod_resources;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::cdi::{CdiRegistry, ContainerEdits, host};
pub use shoal_node::devices::HostDevice;

/// The devices that device plugins and DRA drivers have given to a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerDevices {
    /// Qualified CDI names: `vendor/class=name`.
    pub cdi_names: Vec<String>,
    /// The device nodes that device plugins ask for.
    pub host_devices: Vec<HostDevice>,
    /// The container annotations of device plugins.
    pub annotations: BTreeMap<String, String>,
    /// The meaning of `cdi_names` and `host_devices`, for runtimes that build the OCI spec. See [`Self::resolve`].
    #[serde(skip)]
    pub cdi_edits: ContainerEdits,
}

impl ContainerDevices {
    pub fn is_empty(&self) -> bool {
        self.cdi_names.is_empty() && self.host_devices.is_empty() && self.annotations.is_empty()
    }

    /// Computes `cdi_edits`. It reads the host's device nodes. `on_node` maps the host paths of CDI files.
    pub fn resolve(&mut self, registry: &CdiRegistry, on_node: &dyn Fn(&Path) -> PathBuf) -> Result<(), String> {
        let mut edits = ContainerEdits::default();
        for device in &self.host_devices {
            edits.device_nodes.extend(host::nodes_of(device)?);
        }
        edits.append(&registry.resolve(&self.cdi_names, on_node)?);
        self.cdi_edits = edits;
        Ok(())
    }
}
