//! A node's part in `shoal volume recover`.

use std::error::Error;
use std::sync::Arc;

use shoal_procedure::copies::TrashSelector;
use shoal_runtime::volume::{LocalVolumes, NodeVolume, Replacement, TrashRequest};

/// Installs the trash entry `entry`, and describes what became of the volume's previous data.
pub(super) async fn run(
    local: &Arc<LocalVolumes>,
    volume: &NodeVolume,
    entry: i64,
    request: TrashRequest,
) -> Result<String, Box<dyn Error + Send + Sync>> {
    match local.recover(volume, TrashSelector::Entry(entry), request).await? {
        None => Err(format!("the node's trash has no copy {entry} of this volume; see `shoal volume copies`").into()),
        Some(Replacement::Nothing) => Ok("no data was replaced".into()),
        Some(Replacement::Trashed(id)) => Ok(format!("the previous data is in the trash as copy {id}")),
        Some(Replacement::Lost) => Ok("the previous data is lost, because the trash could not hold it".into()),
    }
}
