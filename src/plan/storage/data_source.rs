//! The data source of a claim of the local provisioner: a VolumeSnapshot or another claim, in the claim's own namespace.

use super::local::{self, PROVISIONER};
use super::volume_snapshot::{BEING_DELETED, GROUP, SnapshotContent, VOLUME_SNAPSHOTS, VolumeSnapshot};
use super::{ClaimRef, VolumeRef};
use crate::{Snapshot, select};
use shoal_kube::resource::id;
use shoal_model::quantity::Family;
use shoal_model::{ObjectKey, Quantity};

/// The kinds of [`local::SOURCE`] for a snapshot's ID, and for the name of a PersistentVolume.
pub const FROM_SNAPSHOT: &str = "snapshot";
pub const FROM_CLONE: &str = "clone";
/// On a content: permits a claim whose `volumeMode` differs from the source's.
const ALLOW_MODE_CHANGE: &str = "snapshot.storage.kubernetes.io/allow-volume-mode-change";

/// The data that a new volume starts with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceData {
    /// The node that has the data, and therefore gets the volume.
    pub node: String,
    /// The value of [`local::SOURCE`].
    pub source: String,
}

/// The VolumeSnapshot or the claim that `claim` names. `None` if it has no data source.
///
/// # Errors
/// If the source is of another kind or in another namespace.
pub fn key(claim: &ClaimRef<'_>) -> Result<Option<ObjectKey>, String> {
    let namespace = &*claim.object.key.namespace;
    let (group, kind, name) = match (&claim.spec.data_source_ref, &claim.spec.data_source) {
        (Some(source), _)
            if source.namespace.as_deref().is_some_and(|other| !other.is_empty() && other != namespace) =>
        {
            return Err("a data source in another namespace is not supported".to_owned());
        }
        (Some(source), _) => (&source.api_group, &source.kind, &source.name),
        (None, Some(source)) => (&source.api_group, &source.kind, &source.name),
        (None, None) => return Ok(None),
    };
    match (group.as_deref().unwrap_or_default(), kind.as_str()) {
        ("", "PersistentVolumeClaim") => Ok(Some(ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, namespace, name))),
        (GROUP, "VolumeSnapshot") => Ok(Some(ObjectKey::new(VOLUME_SNAPSHOTS, namespace, name))),
        _ => Err(format!("a data source of the kind {kind} is not supported")),
    }
}

/// Finds the data for `claim`. `None` if it has no data source.
///
/// # Errors
/// The reason why no volume can be created from the source now.
pub fn locate(claim: &ClaimRef<'_>, snapshot: &Snapshot) -> Result<Option<SourceData>, String> {
    let Some(key) = key(claim)? else { return Ok(None) };
    let (kind, found) = if key.is(VOLUME_SNAPSHOTS) {
        ("VolumeSnapshot", in_snapshot(claim, &key, snapshot))
    } else {
        ("source PersistentVolumeClaim", in_claim(claim, &key, snapshot))
    };
    found.map(Some).map_err(|problem| format!("{kind} {:?} {problem}", key.name))
}

/// The provisioned local volume that is bound to the claim `key`, with its node.
///
/// # Errors
/// The reason why it cannot be copied, as a predicate of the claim.
pub fn source_volume<'s>(key: &ObjectKey, snapshot: &'s Snapshot) -> Result<(VolumeRef<'s>, String), String> {
    let claim = ClaimRef::of(snapshot.get(key).ok_or("does not exist")?).map_err(|_| "cannot be decoded")?;
    if claim.object.is_terminating() {
        return Err("is being deleted".to_owned());
    }
    let volume = claim.volume().and_then(|volume| VolumeRef::of(snapshot.get(&volume)?).ok());
    let volume = volume.filter(|volume| claim.phase == "Bound" && volume.is_bound_to(claim.object));
    let volume = volume.ok_or("is not bound")?;
    let node = volume.home.clone().ok_or_else(|| format!("is not a volume of {PROVISIONER}"))?;
    if local::state(volume.object) != Some(local::PROVISIONED) {
        return Err("has no data yet".to_owned());
    }
    Ok((volume, node))
}

fn in_claim(claim: &ClaimRef<'_>, key: &ObjectKey, snapshot: &Snapshot) -> Result<SourceData, String> {
    let (volume, node) = source_volume(key, snapshot)?;
    if volume.is_block != claim.is_block() {
        return Err("has another volumeMode".to_owned());
    }
    check_size(claim, volume.size)?;
    Ok(SourceData { node, source: format!("{FROM_CLONE}:{}", volume.object.key.name) })
}

fn in_snapshot(claim: &ClaimRef<'_>, key: &ObjectKey, snapshot: &Snapshot) -> Result<SourceData, String> {
    let object = snapshot.get(key).ok_or("does not exist")?;
    let source = VolumeSnapshot::of(object).map_err(|_| "cannot be decoded")?;
    let stored = snapshot.get(&source.content_key(object)).ok_or("is not ready")?;
    // A user may be able to write the snapshot's status, but not the content.
    let content = SnapshotContent::of(stored).ok().filter(|content| content.is_bound_to(object));
    let content = content.ok_or("is not bound to its VolumeSnapshotContent")?;
    if content.spec.driver != PROVISIONER {
        return Err(format!("belongs to the driver {}", content.spec.driver));
    }
    if select::annotation(stored, BEING_DELETED).is_some() {
        return Err("is being deleted".to_owned());
    }
    let handle = content.handle.as_ref().filter(|_| content.status.ready_to_use).ok_or("is not ready")?;
    let changes_mode =
        content.spec.source_volume_mode.as_ref().is_some_and(|mode| (mode == "Block") != claim.is_block());
    if changes_mode && select::annotation(stored, ALLOW_MODE_CHANGE) != Some("true") {
        return Err(format!("has another volumeMode, and its content lacks the annotation {ALLOW_MODE_CHANGE}"));
    }
    check_size(claim, Quantity::from_units(content.status.restore_size.unwrap_or_default()))?;
    Ok(SourceData { node: handle.node.clone(), source: format!("{FROM_SNAPSHOT}:{}", handle.id) })
}

fn check_size(claim: &ClaimRef<'_>, needed: Quantity) -> Result<(), String> {
    if claim.size.units() >= needed.units() {
        return Ok(());
    }
    Err(format!("needs a claim of at least {}", needed.format(Family::Binary)))
}
