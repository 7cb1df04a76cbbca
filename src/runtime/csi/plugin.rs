//! The node service of one CSI driver: stage, publish, their opposites, expansion and usage.
//!
//! Before a driver is asked to mount at a path, `vol_data.json` is written beside that path, as kubelet does. Without that file there
//! is nothing to undo, so that a pod whose driver never came can be deleted.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use containerd_client::tonic::Code;
use serde_json::json;
use tokio::fs;

use super::KUBELET_ROOT;
use super::client::GrpcSocket;
use super::layout::{staging_target, volume_data};
use super::messages::{self as wire, VolumePathRequest};
use crate::Error;
use crate::volume::{Growth, MountPaths, NodeVolume, Publication, VolumeUsage};
use shoal_node::volume::{RegisteredDriver, sha256};

/// A driver that has answered the handshake.
#[derive(Debug)]
pub struct CsiPlugin {
    pub name: String,
    /// What it said of this node.
    pub node: RegisteredDriver,
    pub(super) socket: GrpcSocket,
    /// The data directory, where the driver knows it as [`KUBELET_ROOT`].
    pub(super) mapped_root: Option<PathBuf>,
}

/// What a call carries from objects of the API. Holds secrets.
#[derive(Default)]
pub struct CsiCall {
    /// Recorded in `vol_data.json`.
    pub node_name: String,
    pub publish_context: BTreeMap<String, String>,
    pub volume_context: BTreeMap<String, String>,
    pub secrets: BTreeMap<String, String>,
}

/// Whether a driver may have been asked to stage there.
pub fn was_staged(staging: &Path) -> bool {
    volume_data(&staging_target(staging)).try_exists().unwrap_or(true)
}

/// Whether a driver may have been asked to publish there.
pub fn was_published(at: &MountPaths) -> bool {
    volume_data(&at.target).try_exists().unwrap_or(true)
}

impl CsiPlugin {
    /// `NodeStageVolume`, where the driver has it.
    pub async fn stage(&self, volume: &NodeVolume, first: &Publication, call: CsiCall) -> Result<(), Error> {
        let can = self.capabilities().await?;
        if !can.contains(&wire::STAGE_UNSTAGE_VOLUME) {
            return Ok(());
        }
        let path = staging_target(&first.at.staging);
        write_volume_data(volume, first, &call, &path).await?;
        tolerate(fs::create_dir(&path).await, &[ErrorKind::AlreadyExists], &path)?;
        let request = wire::NodeStageVolumeRequest {
            volume_id: volume_id(volume),
            publish_context: call.publish_context,
            staging_target_path: self.spell(&path),
            volume_capability: Some(capability(volume, first.group, &can)),
            secrets: call.secrets,
            volume_context: call.volume_context,
        };
        Ok(self.socket.call("/csi.v1.Node/NodeStageVolume", request).await?)
    }

    /// `NodePublishVolume`. Answers whether the driver applies `fsGroup` itself.
    pub async fn publish(&self, volume: &NodeVolume, publication: &Publication, call: CsiCall) -> Result<bool, Error> {
        let (can, at) = (self.capabilities().await?, &publication.at);
        write_volume_data(volume, publication, &call, &at.target).await?;
        let request = wire::NodePublishVolumeRequest {
            volume_id: volume_id(volume),
            publish_context: call.publish_context,
            staging_target_path: self.staged(at),
            target_path: self.spell(&at.target),
            volume_capability: Some(capability(volume, publication.group, &can)),
            readonly: publication.read_only,
            secrets: call.secrets,
            volume_context: call.volume_context,
        };
        () = self.socket.call("/csi.v1.Node/NodePublishVolume", request).await?;
        // What a pod wrote to a plain directory would be deleted with the pod.
        let is_usable = |meta: std::fs::Metadata| !meta.is_dir() || volume.persistent_volume.is_none();
        if is_mounted(&at.target)? || fs::symlink_metadata(&at.target).await.is_ok_and(is_usable) {
            return Ok(can.contains(&wire::VOLUME_MOUNT_GROUP));
        }
        let why = "NodePublishVolume succeeded, but nothing is mounted: does the driver have mountPropagation: Bidirectional?";
        Err(Error::System(why.into()))
    }

    /// Whether a driver has published a file system at `target`, where only a plain directory or nothing is left.
    pub fn has_lost_mount(target: &Path) -> bool {
        volume_data(target).exists()
            && is_mounted(target).is_ok_and(|is_mounted| !is_mounted)
            && !target.symlink_metadata().is_ok_and(|metadata| !metadata.is_dir())
    }

    /// `NodeUnpublishVolume`.
    pub async fn unpublish(&self, volume: &NodeVolume, at: &MountPaths) -> Result<(), Error> {
        self.undo("/csi.v1.Node/NodeUnpublishVolume", volume, &at.target).await
    }

    /// `NodeUnstageVolume`.
    pub async fn unstage(&self, volume: &NodeVolume, staging: &Path) -> Result<(), Error> {
        self.undo("/csi.v1.Node/NodeUnstageVolume", volume, &staging_target(staging)).await
    }

    /// `NodeExpandVolume`, where the driver has it.
    pub async fn grow(&self, volume: &NodeVolume, at: &MountPaths, call: CsiCall) -> Result<Growth, Error> {
        let can = self.capabilities().await?;
        if !can.contains(&wire::EXPAND_VOLUME) {
            return Ok(Growth::Done);
        }
        let request = wire::NodeExpandVolumeRequest {
            volume_id: volume_id(volume),
            volume_path: self.spell(&at.target),
            capacity_range: Some(wire::CapacityRange {
                required_bytes: volume.size_bytes.try_into().unwrap_or(i64::MAX),
            }),
            staging_target_path: self.staged(at),
            volume_capability: Some(capability(volume, None, &can)),
            secrets: call.secrets,
        };
        match self.socket.call("/csi.v1.Node/NodeExpandVolume", request).await {
            Ok(()) => Ok(Growth::Done),
            Err(failure) if failure.code == Code::FailedPrecondition => Ok(Growth::Offline(failure.text)),
            Err(failure) => Err(failure.into()),
        }
    }

    /// `NodeGetVolumeStats`, where the driver has it.
    pub async fn usage(&self, volume: &NodeVolume, at: &MountPaths) -> Result<Option<VolumeUsage>, Error> {
        if !self.capabilities().await?.contains(&wire::GET_VOLUME_STATS) {
            return Ok(None);
        }
        let request = VolumePathRequest {
            volume_id: volume_id(volume),
            path: self.spell(&at.target),
            staging_target_path: self.staged(at),
        };
        let answer: wire::NodeGetVolumeStatsResponse =
            self.socket.call("/csi.v1.Node/NodeGetVolumeStats", request).await?;
        let [[capacity_bytes, used_bytes, available_bytes], [inodes, inodes_used, inodes_free]] =
            [wire::BYTES, wire::INODES].map(|unit| {
                let one = answer.usage.iter().find(|one| one.unit == unit).cloned().unwrap_or_default();
                [one.total, one.used, one.available].map(|amount| u64::try_from(amount).unwrap_or(0))
            });
        let usage = VolumeUsage { capacity_bytes, used_bytes, available_bytes, inodes, inodes_used, inodes_free };
        Ok((!answer.usage.is_empty()).then_some(usage))
    }

    /// Asked each time: a driver can be replaced behind a registrar that stays.
    async fn capabilities(&self) -> Result<Vec<i32>, Error> {
        let answer: wire::NodeGetCapabilitiesResponse =
            self.socket.call("/csi.v1.Node/NodeGetCapabilities", ()).await?;
        Ok(answer.capabilities.into_iter().filter_map(|one| Some(one.rpc?.value)).collect())
    }

    async fn undo(&self, method: &'static str, volume: &NodeVolume, path: &Path) -> Result<(), Error> {
        let request = VolumePathRequest { volume_id: volume_id(volume), path: self.spell(path), ..Default::default() };
        let answer: Result<(), _> = self.socket.call(method, request).await;
        answer.or_else(|failure| if failure.code == Code::NotFound { Ok(()) } else { Err(failure) })?;
        if is_mounted(path)? {
            let point = path.to_owned();
            let detached = tokio::task::spawn_blocking(move || detach_if_fuse(&point)).await;
            tolerate(detached.unwrap_or_else(|error| Err(std::io::Error::other(error))), &[], path)?;
        }
        if is_mounted(path)? {
            return Err(Error::System(format!("the driver left {} mounted", path.display())));
        }
        // Whatever else the driver has left is for the caller, who removes nothing through a mount.
        let _ = (fs::remove_dir(path).await, fs::remove_file(path).await);
        tolerate(fs::remove_file(volume_data(path)).await, &[ErrorKind::NotFound], path)
    }

    fn staged(&self, at: &MountPaths) -> String {
        if was_staged(&at.staging) { self.spell(&staging_target(&at.staging)) } else { String::new() }
    }

    /// A path as the driver sees it.
    fn spell(&self, path: &Path) -> String {
        let inside = self.mapped_root.as_ref().and_then(|root| path.strip_prefix(root).ok());
        inside.map_or_else(|| path.to_owned(), |rest| Path::new(KUBELET_ROOT).join(rest)).display().to_string()
    }
}

fn volume_id(volume: &NodeVolume) -> String {
    match volume.persistent_volume {
        Some(_) => volume.handle.clone(),
        None => format!("csi-{}", sha256(&[&volume.handle])),
    }
}

fn capability(volume: &NodeVolume, group: Option<u32>, can: &[i32]) -> wire::VolumeCapability {
    let value = match (volume.access_modes.first().map(String::as_str), can.contains(&wire::COUNTS_WRITERS)) {
        (Some("ReadOnlyMany"), _) => wire::MULTI_NODE_READER_ONLY,
        (Some("ReadWriteMany"), _) => wire::MULTI_NODE_MULTI_WRITER,
        (Some("ReadWriteOncePod"), true) => wire::SINGLE_NODE_SINGLE_WRITER,
        (_, true) => wire::SINGLE_NODE_MULTI_WRITER,
        (_, false) => wire::SINGLE_NODE_WRITER,
    };
    let group = group.filter(|_| can.contains(&wire::VOLUME_MOUNT_GROUP));
    let mount = (!volume.block).then(|| wire::MountVolume {
        fs_type: volume.fs_type.clone(),
        mount_flags: (volume.mount_options.iter().cloned())
            .chain(volume.selinux_context.iter().map(|label| format!("context=\"{label}\"")))
            .collect(),
        volume_mount_group: group.map(|group| group.to_string()).unwrap_or_default(),
    });
    wire::VolumeCapability { block: volume.block.then_some(()), mount, access_mode: Some(wire::Enumerated { value }) }
}

/// Writes kubelet's metadata for a mount at `target`. Drivers and backup tools read it.
async fn write_volume_data(
    volume: &NodeVolume,
    user: &Publication,
    call: &CsiCall,
    target: &Path,
) -> Result<(), Error> {
    let path = volume_data(target);
    if path.exists() {
        return Ok(());
    }
    let handle = volume_id(volume);
    let data = json!({
        "specVolID": volume.persistent_volume.as_ref().unwrap_or(&user.at.name),
        "volumeHandle": handle,
        "driverName": volume.driver,
        "nodeName": call.node_name,
        "attachmentID": format!("csi-{}", sha256(&[&handle, &volume.driver, &call.node_name])),
        "volumeLifecycleMode": if volume.persistent_volume.is_some() { "Persistent" } else { "Ephemeral" },
    });
    tolerate(fs::create_dir_all(path.parent().unwrap_or(target)).await, &[], &path)?;
    tolerate(fs::write(&path, data.to_string()).await, &[], &path)
}

/// Unmounts a FUSE file system that its driver has reported as unmounted.
///
/// The mount of an evicted Ceph client fails with `ENOENT`, so ceph-csi takes it for gone, and the volume could never be used on
/// this node again. Other file systems stay mounted: their device might be detached while it is in use.
fn detach_if_fuse(point: &Path) -> std::io::Result<()> {
    let (Some(parent), Some(name)) = (point.parent(), point.file_name()) else { return Ok(()) };
    let point = parent.canonicalize()?.join(name);
    let table = crate::mounts::table::MountTable::read()?;
    if table.at(&point).is_some_and(|mount| mount.file_system.split('.').next() == Some("fuse")) {
        tracing::warn!(path = %point.display(), "unmounting a FUSE file system that its CSI driver left mounted");
        crate::mounts::detach(&point)?;
    }
    Ok(())
}

fn tolerate(outcome: std::io::Result<()>, harmless: &[ErrorKind], path: &Path) -> Result<(), Error> {
    let fault = outcome.err().filter(|error| !harmless.contains(&error.kind()));
    fault.map_or(Ok(()), |error| Err(Error::System(format!("{}: {error}", path.display()))))
}

fn is_mounted(path: &Path) -> Result<bool, Error> {
    // A link that leads to another file system is no mount. Its directory tells, without a look at what may hang.
    let mut entries = path.parent().and_then(|above| above.read_dir().ok()).into_iter().flatten().flatten();
    if entries.any(|entry| entry.path() == path && entry.file_type().is_ok_and(|kind| kind.is_symlink())) {
        return Ok(false);
    }
    crate::mounts::is_point(path).map_err(|error| Error::System(format!("{}: {error}", path.display())))
}
