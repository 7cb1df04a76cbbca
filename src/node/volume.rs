//! Volumes as the runtime's drivers receive them: sources, files and the names of the built-in drivers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use shoal_model::CollectTree as _;

/// The name of the built-in provisioner, and of the driver in its volumes.
pub const PROVISIONER: &str = "local.shoal.dev";
/// Follows the name of a volume in that of its former data, which a rescue has set aside. No object name has it.
pub const SET_ASIDE: &str = "_kept_";
/// The parameter of a class, and attribute of a volume, that says how its size is enforced.
pub const ENFORCE: &str = "enforce";
/// Driver of `local` volumes that were made by hand. No CSI driver's name has a slash.
pub const STATIC_LOCAL: &str = "kubernetes.io/local-volume";
/// Driver of `hostPath` volumes.
pub const HOST_PATH: &str = "kubernetes.io/host-path";
/// Driver of `nfs` volumes.
pub const NFS: &str = "kubernetes.io/nfs";
/// An annotation and attribute of a provisioned NFS volume. Unless it is `false`, deletion only renames the directory.
pub const ARCHIVE_ON_DELETE: &str = "nfs.shoal.dev/archive-on-delete";
/// An attribute of an NFS volume whose provisioning renames its archived directory back.
pub const FROM_ARCHIVE: &str = "from-archive";
/// Name of the volume behind `/dev/shm`, which every pod has; not a name that a pod can give.
pub const SHARED_MEMORY: &str = ".shm";

/// What a driver is told of a volume. It is kept on the node's disk, so it holds no secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeVolume {
    /// Name of the driver.
    pub driver: String,
    /// What the driver calls it. For a volume written into a pod: `<pod's uid>-<name in the pod>`.
    pub handle: String,
    /// Name of its PersistentVolume; `None` for one written into a pod.
    pub persistent_volume: Option<String>,
    /// Whether it is used as a device.
    pub block: bool,
    /// `fsType`; may be empty.
    pub fs_type: String,
    /// `mountOptions`.
    pub mount_options: Vec<String>,
    /// The SELinux label for the mount option `context=`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selinux_context: Option<String>,
    /// `accessModes`.
    pub access_modes: Vec<String>,
    /// `volumeAttributes`, or the fields of a source that is not CSI.
    pub attributes: BTreeMap<String, String>,
    /// Its capacity.
    pub size_bytes: u64,
    /// Whether its source says `readOnly`.
    pub read_only: bool,
}

impl NodeVolume {
    /// Its name among all volumes of all drivers, as `volumesInUse` has it.
    pub fn unique_name(&self) -> String {
        let Self { driver, handle, .. } = self;
        if driver.contains('/') { format!("{driver}/{handle}") } else { format!("kubernetes.io/csi/{driver}^{handle}") }
    }

    /// An attribute; empty where it has none of that name.
    pub fn attribute(&self, name: &str) -> &str {
        self.attributes.get(name).map_or("", String::as_str)
    }

    /// Whether only one pod may have it at a time.
    pub fn is_for_one_pod(&self) -> bool {
        self.access_modes.iter().any(|mode| mode == "ReadWriteOncePod")
    }

    /// The same with a driver and its attributes.
    #[must_use]
    pub fn with(self, driver: &str, attributes: &[(&str, &str)]) -> Self {
        let attributes =
            attributes.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect_tree();
        Self { driver: driver.to_owned(), attributes, ..self }
    }
}

/// One file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    /// Content.
    pub bytes: Vec<u8>,
    /// Permission bits.
    pub mode: u32,
    /// The user that it belongs to; root where `None`.
    pub owner: Option<u32>,
}

/// Files by their path inside the volume.
pub type Files = BTreeMap<String, File>;

/// What a driver has said of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegisteredDriver {
    pub node_id: String,
    /// Most volumes; no limit unless positive.
    pub max_volumes: i64,
    pub topology: BTreeMap<String, String>,
}

/// How a request to grow has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Growth {
    /// Pods see the new size.
    Done,
    /// Not while it is staged, for this reason. It is asked for again after the next staging.
    Offline(String),
}

/// The digest of texts one after the other, in hexadecimal.
pub fn sha256(parts: &[&str]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, parts.concat().as_bytes());
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}
