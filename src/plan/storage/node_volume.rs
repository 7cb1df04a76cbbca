//! A volume as a node's driver is asked for it, whatever its source in the API.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{NFSVolumeSource, PersistentVolume, Volume};
use serde::{Deserialize, Serialize};

use super::{VolumeFacts, local};
use shoal_kube::object::Object;

/// Driver of `local` volumes that were made by hand. No CSI driver's name has a slash.
pub const STATIC_LOCAL: &str = "kubernetes.io/local-volume";
/// Driver of `hostPath` volumes.
pub const HOST_PATH: &str = "kubernetes.io/host-path";
/// Driver of `nfs` volumes.
pub const NFS: &str = "kubernetes.io/nfs";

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
    /// That of a PersistentVolume, or why no node can mount it.
    pub fn of_persistent(stored: &Object) -> Result<Self, String> {
        let facts = VolumeFacts::of(stored).map_err(|error| error.to_string())?;
        let spec = stored.typed::<PersistentVolume>().map_err(|error| error.to_string())?.spec.unwrap_or_default();
        let name = stored.key.name.to_string();
        let mut volume = Self {
            // Another object of the same name may have another source.
            handle: format!("{name}-{}", stored.uid()),
            persistent_volume: Some(name.clone()),
            block: facts.is_block,
            mount_options: spec.mount_options.unwrap_or_default(),
            access_modes: facts.modes.clone(),
            size_bytes: u64::try_from(facts.size.units()).unwrap_or_default(),
            ..Self::default()
        };
        if let Some(csi) = spec.csi {
            // No object can stand for the data of another local volume.
            volume.handle = if csi.driver == local::PROVISIONER { name } else { csi.volume_handle };
            volume.fs_type = csi.fs_type.unwrap_or_default();
            volume.read_only = csi.read_only == Some(true);
            Ok(Self { driver: csi.driver, attributes: csi.volume_attributes.unwrap_or_default(), ..volume })
        } else if let Some(local) = spec.local {
            volume.fs_type = local.fs_type.unwrap_or_default();
            Ok(volume.with(STATIC_LOCAL, &[("path", &local.path)]))
        } else if let Some(host) = spec.host_path {
            Ok(volume.with(HOST_PATH, &[("path", &host.path), ("type", &host.type_.unwrap_or_default())]))
        } else {
            Ok(volume.with_nfs(&spec.nfs.ok_or("only csi, local, hostPath and nfs volumes can be mounted")?))
        }
    }

    /// That of an `nfs` or `csi` volume that is written into a pod.
    pub fn of_inline(pod_uid: &str, source: &Volume) -> Option<Self> {
        let volume = Self { handle: format!("{pod_uid}-{}", source.name), ..Self::default() };
        let Some(csi) = source.csi.clone() else { return Some(volume.with_nfs(source.nfs.as_ref()?)) };
        Some(Self {
            driver: csi.driver,
            fs_type: csi.fs_type.unwrap_or_default(),
            attributes: csi.volume_attributes.unwrap_or_default(),
            read_only: csi.read_only == Some(true),
            ..volume
        })
    }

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
        let attributes = attributes.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Self { driver: driver.to_owned(), attributes, ..self }
    }

    fn with_nfs(self, nfs: &NFSVolumeSource) -> Self {
        Self { read_only: nfs.read_only == Some(true), ..self }
            .with(NFS, &[("server", &nfs.server), ("path", &nfs.path)])
    }
}
