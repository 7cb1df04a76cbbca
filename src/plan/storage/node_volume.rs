//! A volume as a node's driver is asked for it, whatever its source in the API.

use k8s_openapi::api::core::v1::{NFSVolumeSource, PersistentVolume, Volume};

use super::{VolumeFacts, local, nfs};
use crate::select;
use shoal_kube::object::Object;
pub use shoal_node::volume::{HOST_PATH, NFS, NodeVolume, STATIC_LOCAL};

/// The [`NodeVolume`] of a PersistentVolume, or why no node can mount it.
pub fn of_persistent(stored: &Object) -> Result<NodeVolume, String> {
    let facts = VolumeFacts::of(stored).map_err(|error| error.to_string())?;
    let spec = stored.typed::<PersistentVolume>().map_err(|error| error.to_string())?.spec.unwrap_or_default();
    let name = stored.key.name.to_string();
    let mut volume = NodeVolume {
        // Another object of the same name may have another source.
        handle: format!("{name}-{}", stored.uid()),
        persistent_volume: Some(name.clone()),
        block: facts.is_block,
        mount_options: spec.mount_options.unwrap_or_default(),
        access_modes: facts.modes.clone(),
        size_bytes: u64::try_from(facts.size.units()).unwrap_or_default(),
        ..NodeVolume::default()
    };
    if let Some(csi) = spec.csi {
        // No object can stand for the data of another local volume.
        volume.handle = if csi.driver == local::PROVISIONER { name } else { csi.volume_handle };
        volume.fs_type = csi.fs_type.unwrap_or_default();
        volume.read_only = csi.read_only == Some(true);
        Ok(NodeVolume { driver: csi.driver, attributes: csi.volume_attributes.unwrap_or_default(), ..volume })
    } else if let Some(local) = spec.local {
        volume.fs_type = local.fs_type.unwrap_or_default();
        Ok(volume.with(STATIC_LOCAL, &[("path", &local.path)]))
    } else if let Some(host) = spec.host_path {
        Ok(volume.with(HOST_PATH, &[("path", &host.path), ("type", &host.type_.unwrap_or_default())]))
    } else {
        volume = with_nfs(volume, &spec.nfs.ok_or("only csi, local, hostPath and nfs volumes can be mounted")?);
        if let Some(archives) = select::annotation(stored, nfs::ARCHIVE_ON_DELETE) {
            volume.attributes.insert(nfs::ARCHIVE_ON_DELETE.to_owned(), archives.to_owned());
        }
        if local::is_populating(stored) {
            volume.attributes.insert(nfs::FROM_ARCHIVE.to_owned(), true.to_string());
        }
        Ok(volume)
    }
}

/// The [`NodeVolume`] of an `nfs` or `csi` volume that is written into a pod.
pub fn of_inline(pod_uid: &str, source: &Volume) -> Option<NodeVolume> {
    let volume = NodeVolume { handle: format!("{pod_uid}-{}", source.name), ..NodeVolume::default() };
    let Some(csi) = source.csi.clone() else { return Some(with_nfs(volume, source.nfs.as_ref()?)) };
    Some(NodeVolume {
        driver: csi.driver,
        fs_type: csi.fs_type.unwrap_or_default(),
        attributes: csi.volume_attributes.unwrap_or_default(),
        read_only: csi.read_only == Some(true),
        ..volume
    })
}

fn with_nfs(volume: NodeVolume, nfs: &NFSVolumeSource) -> NodeVolume {
    NodeVolume { read_only: nfs.read_only == Some(true), ..volume }
        .with(NFS, &[("server", &nfs.server), ("path", &nfs.path)])
}
