//! The markers of moves, in `DATA/volumes/.moves/<volume>`. They hold across restarts and without the quorum.

use std::fs::{self, File};
use std::io;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use shoal_kube::object::Object;
use shoal_plan::select;
use shoal_plan::storage::moves::{RECORD, SOURCE_REPORT, TARGET_REPORT};
use shoal_procedure::volume_move::node::{MountVerdict, NodeMoveView};
use shoal_procedure::volume_move::record::{FORMAT_VERSION, MoveMarker, MoveRecord, MoveReport};
use shoal_runtime::Error;
use shoal_runtime::volume::{LocalVolumes, NodeVolume};
use shoal_world::task::spawn_blocking;

const AREA: &str = "moves";

/// The content of a marker file. It names the volume, whose object the node may no longer see.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MarkerFile {
    pub marker: MoveMarker,
    pub volume: NodeVolume,
}

/// The planner's view of the PersistentVolume `volume`.
pub fn view(node: &str, volume: Option<&Object>, marker: Option<MoveMarker>) -> Result<NodeMoveView, Error> {
    let annotation = |name| select::annotation(volume?, name);
    let unreadable = || Error::Config("the record of the volume's move is from a newer release".to_owned());
    let record = annotation(RECORD).map(|text| MoveRecord::decode(text).ok_or_else(unreadable)).transpose()?;
    let report = |name| MoveReport::progress_of(annotation(name)?, &record.as_ref()?.id);
    let (source, target) = (report(SOURCE_REPORT), report(TARGET_REPORT));
    Ok(NodeMoveView { node: node.to_owned(), record, source, target, marker })
}

/// Fails unless a pod may mount `volume` now. The caller holds the mounter's lock of the volume.
pub async fn admit(
    local: &Arc<LocalVolumes>,
    volume: &NodeVolume,
    has_volume: bool,
    object: impl FnOnce() -> Option<Object>,
) -> Result<(), Error> {
    if !has_volume && local.is_fenced(volume) {
        return Err(Error::Busy("the volume's data is being restored".to_owned()));
    }
    let Some(file) = read(local, &volume.handle).await? else { return Ok(()) };
    match view("", object().as_ref(), Some(file.marker))?.mount_verdict(has_volume) {
        MountVerdict::Allow => Ok(()),
        MountVerdict::InstallFirst => install(local, &file.volume).await,
        MountVerdict::Reject => Err(Error::Busy("the volume is being moved to another node".to_owned())),
    }
}

/// Makes the staged copy the volume. The caller holds the mounter's lock of the volume.
pub async fn install(local: &Arc<LocalVolumes>, volume: &NodeVolume) -> Result<(), Error> {
    // A pending expansion of an image is left to the mounter: it can fail, and the move no longer can.
    let size_bytes = if LocalVolumes::is_image(volume) { 0 } else { volume.size_bytes };
    local.install_synced(&NodeVolume { size_bytes, ..volume.clone() }, &local.staged_path(volume)?).await?;
    remove(local, &volume.handle).await
}

pub async fn read(local: &LocalVolumes, name: &str) -> Result<Option<MarkerFile>, Error> {
    let path = local.area_path(AREA).join(name);
    blocking("read", move || {
        let Some(bytes) = unless_missing(fs::read(&path))? else { return Ok(None) };
        let file =
            serde_json::from_slice(&bytes).ok().filter(|file: &MarkerFile| file.marker.version == FORMAT_VERSION);
        file.map(Some).ok_or_else(|| io::Error::other(format!("{} has an unknown format", path.display())))
    })
    .await
}

pub async fn write(local: &Arc<LocalVolumes>, marker: MoveMarker, volume: &NodeVolume) -> Result<(), Error> {
    let local = local.clone();
    let file = MarkerFile { marker, volume: volume.clone() };
    blocking("write", move || {
        let area = local.area(AREA)?;
        let draft = area.join(format!(".{}", file.volume.handle));
        fs::write(&draft, serde_json::to_vec(&file)?)?;
        File::open(&draft)?.sync_all()?;
        fs::rename(draft, area.join(&file.volume.handle))?;
        File::open(area)?.sync_all()
    })
    .await
}

pub async fn remove(local: &LocalVolumes, name: &str) -> Result<(), Error> {
    let area = local.area_path(AREA);
    let path = area.join(name);
    blocking("remove", move || unless_missing(fs::remove_file(path)).and_then(|_| File::open(area)?.sync_all())).await
}

/// The volumes that have a marker.
pub async fn names(local: &LocalVolumes) -> Result<Vec<String>, Error> {
    let area = local.area_path(AREA);
    blocking("list", move || {
        let entries = unless_missing(fs::read_dir(area))?.into_iter().flatten();
        let mut names =
            entries.map(|entry| Ok(entry?.file_name().display().to_string())).collect::<io::Result<Vec<_>>>()?;
        names.retain(|name| !name.starts_with('.'));
        Ok(names)
    })
    .await
}

async fn blocking<T: Send + 'static>(
    verb: &str,
    job: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let done = spawn_blocking(job).await.unwrap_or_else(|error| Err(error.into()));
    done.map_err(|error| Error::System(format!("failed to {verb} the marker of a volume move: {error}")))
}

fn unless_missing<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
