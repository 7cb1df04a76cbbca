//! Kubelet's paths of CSI volumes, relative to the data directory (`/var/lib/kubelet` in a driver's pod).
//!
//! ```text
//! plugins/kubernetes.io/csi/<driver>/<sha256 of handle>/globalmount   staged file system
//! pods/<pod uid>/volumes/kubernetes.io~csi/<pv>/mount                 published file system
//! plugins/kubernetes.io/csi/volumeDevices/staging/<pv>                staged block volume
//! plugins/kubernetes.io/csi/volumeDevices/publish/<pv>/<pod uid>      published block volume
//! plugins/kubernetes.io/csi/volumeDevices/<pv>/data                   metadata of a block volume
//! ```

use std::fs;
use std::path::{Path, PathBuf};

use crate::volume::NodeVolume;
use shoal_node::volume::{PROVISIONER, sha256};

/// The subdirectory of a pod's `volumes` that holds CSI volumes.
pub const POD_DIRECTORY: &str = "kubernetes.io~csi";
const PLUGIN_DIRECTORY: &str = "plugins/kubernetes.io/csi";
const DEVICES_DIRECTORY: &str = "plugins/kubernetes.io/csi/volumeDevices";
const VOLUME_DATA: &str = "vol_data.json";

/// The staging directory of a CSI volume; `None` for the built-in drivers.
pub fn staging(volume: &NodeVolume) -> Option<PathBuf> {
    if !is_csi(volume) {
        return None;
    }
    Some(match &volume.persistent_volume {
        Some(name) if volume.block => Path::new(DEVICES_DIRECTORY).join("staging").join(file_name(name)?),
        _ => Path::new(PLUGIN_DIRECTORY).join(&volume.driver).join(sha256(&[&volume.handle])),
    })
}

/// The target path of a CSI volume that a pod calls `name`; `None` for the built-in drivers.
pub fn target(volume: &NodeVolume, pod_uid: &str, name: &str) -> Option<PathBuf> {
    let name = file_name(volume.persistent_volume.as_deref().unwrap_or(name)).filter(|_| is_csi(volume))?;
    Some(if volume.block {
        Path::new(DEVICES_DIRECTORY).join("publish").join(name).join(pod_uid)
    } else {
        Path::new("pods").join(pod_uid).join("volumes").join(POD_DIRECTORY).join(name).join("mount")
    })
}

/// The `staging_target_path` that a driver receives for a staging directory.
pub(super) fn staging_target(staging: &Path) -> PathBuf {
    if block_volume(staging, "staging").is_some() { staging.to_owned() } else { staging.join("globalmount") }
}

/// The metadata file that exists while a driver may have mounted at `path`, a staging or publish target.
pub(super) fn volume_data(path: &Path) -> PathBuf {
    if let Some(directory) = block_volume(path, "staging") {
        return directory.join("data").join(VOLUME_DATA);
    }
    // All pods publish a block volume in one directory, and each needs a file of its own.
    match path.parent().and_then(|parent| block_volume(parent, "publish")).zip(path.file_name()) {
        Some((directory, pod_uid)) => directory.join("data").join(pod_uid).with_extension("json"),
        None => path.with_file_name(VOLUME_DATA),
    }
}

/// Removes the empty directories of a block volume that is no longer staged at `staging`.
pub(crate) fn remove_block_directories(staging: &Path) {
    let Some(directory) = block_volume(staging, "staging") else { return };
    let publish = directory.with_file_name("publish").join(directory.file_name().unwrap_or_default());
    for path in [publish, directory.join("data"), directory] {
        let _ = fs::remove_dir(path);
    }
}

/// `volumeDevices/<pv>` if `path` is `volumeDevices/<kind>/<pv>`.
fn block_volume(path: &Path, kind: &str) -> Option<PathBuf> {
    let parent = path.parent().filter(|parent| parent.ends_with(Path::new(DEVICES_DIRECTORY).join(kind)))?;
    Some(parent.with_file_name(path.file_name()?))
}

fn is_csi(volume: &NodeVolume) -> bool {
    volume.driver != PROVISIONER && file_name(&volume.driver).is_some()
}

fn file_name(name: &str) -> Option<&str> {
    Some(name).filter(|name| !name.contains('/') && !["", ".", ".."].contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The staging target, the publish target and their metadata files.
    fn paths(volume: &NodeVolume) -> [String; 4] {
        let (staged, published) = (staging_target(&staging(volume).unwrap()), target(volume, "uid", "data").unwrap());
        [volume_data(&staged), staged, volume_data(&published), published].map(|path| path.display().to_string())
    }

    fn volume(driver: &str) -> NodeVolume {
        let persistent_volume = Some("pv".to_owned());
        NodeVolume { driver: driver.into(), handle: "abc".into(), persistent_volume, ..NodeVolume::default() }
    }

    #[test]
    fn file_system_volumes_use_the_kubelet_paths() {
        let staging = "plugins/kubernetes.io/csi/d.io/ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let pod = "pods/uid/volumes/kubernetes.io~csi";
        let expected = [
            format!("{staging}/vol_data.json"),
            format!("{staging}/globalmount"),
            format!("{pod}/pv/vol_data.json"),
            format!("{pod}/pv/mount"),
        ];
        assert_eq!(paths(&volume("d.io")), expected);
        assert_eq!(paths(&NodeVolume { persistent_volume: None, ..volume("d.io") })[3], format!("{pod}/data/mount"));
    }

    #[test]
    fn block_volumes_use_the_kubelet_paths() {
        let expected = ["pv/data/vol_data.json", "staging/pv", "pv/data/uid.json", "publish/pv/uid"];
        let expected = expected.map(|path| format!("plugins/kubernetes.io/csi/volumeDevices/{path}"));
        assert_eq!(paths(&NodeVolume { block: true, ..volume("d.io") }), expected);
    }

    #[test]
    fn built_in_drivers_have_no_kubelet_paths() {
        for driver in [PROVISIONER, "kubernetes.io/nfs", ".."] {
            assert_eq!((staging(&volume(driver)), target(&volume(driver), "uid", "data")), (None, None));
        }
    }
}
