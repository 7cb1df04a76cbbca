//! Snapshots: the root file systems of containers, each under its container's id.

use std::path::PathBuf;

use containerd_client::services::v1::snapshots::{
    ListSnapshotsRequest, MountsRequest, PrepareSnapshotRequest, RemoveSnapshotRequest, UsageRequest,
    ViewSnapshotRequest,
};
use containerd_client::types::Mount;

use super::api::{Api, Lease, SNAPSHOTTER, found, leased, made, request, system};
use crate::Error;

/// Label of a snapshot: the uid of its pod.
const LABEL_POD: &str = "shoal.local/pod";

/// Makes a writable snapshot above `parent`, unless it is there.
pub(super) async fn prepare(api: &Api, id: &str, parent: &str, pod_uid: &str, lease: &Lease) -> Result<(), Error> {
    let prepare = PrepareSnapshotRequest {
        snapshotter: SNAPSHOTTER.to_owned(),
        key: id.to_owned(),
        parent: parent.to_owned(),
        labels: [(LABEL_POD.to_owned(), pod_uid.to_owned())].into(),
    };
    made(api.snapshots().prepare(leased(prepare, lease)).await, "prepare a root file system")
}

/// Creates a read-only view of an image's top snapshot `parent`, and returns its layers. The view is a root of the daemon's
/// garbage collection, so the layers stay until [`remove_of_pod`] even if the image is removed.
pub(super) async fn view(api: &Api, pod_uid: &str, image_id: &str, parent: &str) -> Result<Vec<PathBuf>, Error> {
    let key = view_key(pod_uid, image_id);
    let labels = [(LABEL_POD, pod_uid), ("containerd.io/gc.root", "image volume")];
    let view = ViewSnapshotRequest {
        snapshotter: SNAPSHOTTER.to_owned(),
        key: key.clone(),
        parent: parent.to_owned(),
        labels: labels.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
    };
    made(api.snapshots().view(request(view)).await, "create a view of an image")?;
    Ok(layers(&mounts(api, &key).await?))
}

/// The layers of the pod's [`view`] of an image; `None` if it has no such view.
pub(super) async fn viewed_layers(api: &Api, pod_uid: &str, image_id: &str) -> Result<Option<Vec<PathBuf>>, Error> {
    let mounts = MountsRequest { snapshotter: SNAPSHOTTER.to_owned(), key: view_key(pod_uid, image_id) };
    let response = found(api.snapshots().mounts(request(mounts)).await, "find a view of an image")?;
    Ok(response.map(|response| layers(&response.into_inner().mounts)))
}

fn view_key(pod_uid: &str, image_id: &str) -> String {
    format!("{pod_uid}.volume.{image_id}")
}

/// Directories of the layers below a snapshot, topmost first, read from its mount options.
pub(super) fn layers(mounts: &[Mount]) -> Vec<PathBuf> {
    let options = mounts.iter().flat_map(|mount| &mount.options);
    let lower = options.filter_map(|option| option.strip_prefix("lowerdir=")).flat_map(|dirs| dirs.split(':'));
    let bound = mounts.iter().filter(|mount| mount.r#type == "bind").map(|mount| mount.source.as_str());
    lower.chain(bound).map(PathBuf::from).collect()
}

pub(super) async fn mounts(api: &Api, id: &str) -> Result<Vec<Mount>, Error> {
    let mounts = MountsRequest { snapshotter: SNAPSHOTTER.to_owned(), key: id.to_owned() };
    let answer = api.snapshots().mounts(request(mounts)).await;
    Ok(answer.map_err(|status| system("mount a root file system", &status))?.into_inner().mounts)
}

/// Bytes that a container keeps in its snapshot; 0 where that is gone.
pub(super) async fn disk_usage(api: &Api, id: &str) -> Result<u64, Error> {
    let usage = UsageRequest { snapshotter: SNAPSHOTTER.to_owned(), key: id.to_owned() };
    let answer = found(api.snapshots().usage(request(usage)).await, "measure a container's disk usage")?;
    Ok(answer.and_then(|answer| u64::try_from(answer.into_inner().size).ok()).unwrap_or(0))
}

/// Removes a pod's snapshots that have no container: the node or the daemon ended between making, or removing, the two.
pub(super) async fn remove_of_pod(api: &Api, pod_uid: &str) -> Result<(), Error> {
    let failed = |status| system("list root file systems", &status);
    let filters = vec![format!("labels.{LABEL_POD:?}=={pod_uid:?}")];
    let list = ListSnapshotsRequest { snapshotter: SNAPSHOTTER.to_owned(), filters };
    let mut pages = api.snapshots().list(request(list)).await.map_err(failed)?.into_inner();
    while let Some(page) = pages.message().await.map_err(failed)? {
        for snapshot in page.info {
            remove(api, &snapshot.name).await?;
        }
    }
    Ok(())
}

pub(super) async fn remove(api: &Api, id: &str) -> Result<(), Error> {
    let remove = RemoveSnapshotRequest { snapshotter: SNAPSHOTTER.to_owned(), key: id.to_owned() };
    found(api.snapshots().remove(request(remove)).await, "remove a root file system").map(drop)
}
