//! Recovery of volumes whose mount is lost while their pod exists.
//!
//! A FUSE mount is disconnected when its CSI driver restarts. A driver that repairs it for one pod may also unmount it for the
//! others, whose next containers would write to the node's disk. In both cases the container's start fails, and the volume is
//! staged and published again. The node process never accesses a mount to check it, because its server may hang.

use k8s_openapi::api::core::v1::{Pod, Volume};

use super::context::PodContext;
use shoal_plan::pod::{ActionOutcome, PodAction, containers, volumes};
use shoal_runtime::csi::CsiPlugin;

const UNMOUNTED: &str = "is no longer mounted on the node";
/// Runtimes report errors as text. These are `ENOTCONN` in glibc and Go, and in musl.
const DISCONNECTED: [&str; 2] = ["transport endpoint is not connected", "socket not connected"];

/// Fails if a CSI driver has unmounted a PersistentVolume of the container.
pub(super) fn check(site: &PodContext, container: &str) -> Result<(), String> {
    let Some(plugins) = site.parts.volumes.csi() else { return Ok(()) };
    for volume in mounted_by(&site.pod, container).filter(|volume| is_claim(volume)) {
        let Some(mounted) = site.volumes.get(&volume.name) else { continue };
        if mounted.path.starts_with(plugins.root()) && CsiPlugin::has_lost_mount(&mounted.path) {
            return Err(format!("volume {:?} {UNMOUNTED}; mounting it again", volume.name));
        }
    }
    Ok(())
}

/// Returns the names of the volumes to set up again after this outcome of an action.
pub(super) fn find(pod: &Pod, action: &PodAction, outcome: &ActionOutcome) -> Vec<String> {
    let (PodAction::CreateContainer { container, .. } | PodAction::StartContainer { container, .. }) = action else {
        return Vec::new();
    };
    let ActionOutcome::Failed(failure) = outcome else { return Vec::new() };
    let message = failure.message.to_lowercase();
    if !message.contains(UNMOUNTED) && !DISCONNECTED.into_iter().any(|text| message.contains(text)) {
        return Vec::new();
    }
    let of_drivers = mounted_by(pod, container).filter(|volume| is_claim(volume) || volume.csi.is_some());
    of_drivers.map(|volume| volume.name.clone()).collect()
}

fn mounted_by<'a>(pod: &'a Pod, container: &str) -> impl Iterator<Item = &'a Volume> {
    let slot = containers::slots(pod).find(|slot| slot.container.name == container);
    let mounts = slot.and_then(|slot| slot.container.volume_mounts.as_deref()).unwrap_or_default();
    volumes::used(pod).filter(move |volume| mounts.iter().any(|mount| mount.name == volume.name))
}

fn is_claim(volume: &Volume) -> bool {
    volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some()
}
