//! The changes that a CDI device makes to a container, as specification files spell them.

use std::path::{Path, PathBuf};

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

/// Additions to a container's OCI spec.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ContainerEdits {
    /// `NAME=value`. It replaces a variable of the container.
    #[serde(deserialize_with = "nullable")]
    pub env: Vec<String>,
    #[serde(deserialize_with = "nullable")]
    pub device_nodes: Vec<DeviceNode>,
    #[serde(deserialize_with = "nullable")]
    pub mounts: Vec<CdiMount>,
    #[serde(deserialize_with = "nullable")]
    pub hooks: Vec<CdiHook>,
    #[serde(deserialize_with = "nullable", alias = "additionalGIDs")]
    pub additional_gids: Vec<u32>,
    /// Whether the file sets `intelRdt`, which is not implemented.
    #[serde(deserialize_with = "is_set")]
    pub intel_rdt: bool,
    /// Whether the file lists `netDevices`, which are not implemented.
    #[serde(deserialize_with = "has_items")]
    pub net_devices: bool,
}

/// A device node in the container. Missing fields come from the host's node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct DeviceNode {
    pub path: PathBuf,
    /// Empty if it equals `path`.
    #[serde(deserialize_with = "nullable")]
    pub host_path: PathBuf,
    /// `b` (block), `c` or `u` (character), or `p` (FIFO).
    #[serde(rename = "type", deserialize_with = "nullable")]
    pub kind: String,
    pub major: u32,
    pub minor: u32,
    pub file_mode: Option<u32>,
    /// The access that the cgroup allows: some of `rwm`, or `none`. Empty means `rwm`.
    #[serde(deserialize_with = "nullable")]
    pub permissions: String,
    /// `None` means the container's user.
    pub uid: Option<u32>,
    /// `None` means the container's group.
    pub gid: Option<u32>,
}

/// A mount in the container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct CdiMount {
    pub host_path: PathBuf,
    pub container_path: PathBuf,
    /// The file system type; empty for a bind mount.
    #[serde(rename = "type", deserialize_with = "nullable")]
    pub kind: String,
    #[serde(deserialize_with = "nullable")]
    pub options: Vec<String>,
}

/// A program that the runtime runs at a stage of the container's lifecycle.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CdiHook {
    pub hook_name: HookStage,
    pub path: PathBuf,
    /// The first one is the program's name.
    #[serde(default, deserialize_with = "nullable")]
    pub args: Vec<String>,
    #[serde(default, deserialize_with = "nullable")]
    pub env: Vec<String>,
    /// In seconds.
    #[serde(default)]
    pub timeout: Option<u32>,
}

/// The hook stages of the OCI runtime specification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum HookStage {
    Prestart,
    CreateRuntime,
    CreateContainer,
    StartContainer,
    Poststart,
    Poststop,
}

impl ContainerEdits {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds `other`, whose entries override earlier ones for the same variable or path.
    pub fn append(&mut self, other: &Self) {
        self.env.extend_from_slice(&other.env);
        self.device_nodes.extend_from_slice(&other.device_nodes);
        self.mounts.extend_from_slice(&other.mounts);
        self.hooks.extend_from_slice(&other.hooks);
        self.additional_gids.extend_from_slice(&other.additional_gids);
        self.intel_rdt |= other.intel_rdt;
        self.net_devices |= other.net_devices;
    }

    pub(super) fn validate(&self) -> Result<(), String> {
        let mut variables = self.env.iter().chain(self.hooks.iter().flat_map(|hook| &hook.env));
        if let Some(bad) = variables.find(|variable| variable.find('=').is_none_or(|at| at == 0)) {
            return Err(format!("invalid environment variable {bad:?}: expected NAME=value"));
        }
        self.device_nodes.iter().try_for_each(DeviceNode::validate)?;
        for mount in &self.mounts {
            require_absolute("containerPath", &mount.container_path)?;
            if mount.is_bind() {
                require_absolute("hostPath", &mount.host_path)?;
            }
        }
        self.hooks.iter().try_for_each(|hook| require_absolute("hook path", &hook.path))
    }
}

impl DeviceNode {
    /// The node on the host.
    pub fn source(&self) -> &Path {
        if self.host_path.as_os_str().is_empty() { &self.path } else { &self.host_path }
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
        require_absolute("device path", &self.path)?;
        require_absolute("hostPath", self.source())?;
        let path = self.path.display();
        if !["", "b", "c", "u", "p"].contains(&self.kind.as_str()) {
            return Err(format!("device node {path}: invalid type {:?}: expected b, c, u or p", self.kind));
        }
        if self.permissions != "none" && !self.permissions.chars().all(|access| "rwm".contains(access)) {
            return Err(format!("device node {path}: invalid permissions {:?}: expected r, w or m", self.permissions));
        }
        Ok(())
    }
}

impl CdiMount {
    pub fn is_bind(&self) -> bool {
        ["", "bind", "none"].contains(&self.kind.as_str()) || self.has_bind_option()
    }

    pub(crate) fn has_bind_option(&self) -> bool {
        self.options.iter().any(|option| option == "bind" || option == "rbind")
    }
}

/// Reads `null` as the default, as Go does. Go also writes it for an empty list.
pub(super) fn nullable<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(input: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(input)?.unwrap_or_default())
}

fn is_set<'de, D: Deserializer<'de>>(input: D) -> Result<bool, D::Error> {
    Ok(Option::<IgnoredAny>::deserialize(input)?.is_some())
}

fn has_items<'de, D: Deserializer<'de>>(input: D) -> Result<bool, D::Error> {
    Ok(Option::<Vec<IgnoredAny>>::deserialize(input)?.is_some_and(|items| !items.is_empty()))
}

fn require_absolute(field: &str, path: &Path) -> Result<(), String> {
    if path.is_absolute() && !path.components().any(|part| part == std::path::Component::ParentDir) {
        return Ok(());
    }
    Err(format!("invalid {field} \"{}\": expected an absolute path without \"..\"", path.display()))
}
