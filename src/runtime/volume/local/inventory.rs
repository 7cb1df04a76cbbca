//! Lists the copies of volume data on a node, without reading any of them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::contents::{LocalVolumes, STAGING};
use super::label;
use super::snapshots::{self, SOURCE_PREFIX};
use super::trash_entry::TrashEntry;
use crate::container::name_of_pod;
use crate::error::Error;
use crate::volume::persistent::unless_missing;
use shoal_model::SharedSort as _;
use shoal_procedure::copies::{CopyLabel, CopyPlace, NodeCopy};

/// The area in which an interrupted restore of an older release has left the data that it replaced.
const OLD_REPLACED: &str = "replaced";

impl LocalVolumes {
    /// The volumes that have data on this node. It blocks.
    pub fn names(&self) -> io::Result<Vec<String>> {
        Ok(data_in(&self.root)?.iter().map(|path| label::volume_name(path).to_owned()).collect())
    }

    /// Sorted by path. It takes no lock, so it can miss data that is renamed meanwhile.
    pub async fn inventory(self: &Arc<Self>) -> Result<Vec<NodeCopy>, Error> {
        self.run(|this, _| {
            let mut copies = Vec::new();
            for (place, directory) in [
                (CopyPlace::Live, this.root.clone()),
                (CopyPlace::Staged, this.area_path(STAGING)),
                (CopyPlace::Staged, this.area_path(OLD_REPLACED)),
            ] {
                for path in data_in(&directory)? {
                    copies.extend(label::read(&path)?.map(|found| describe(place, &path, found)));
                }
            }
            for directory in data_in(&this.area_path(snapshots::AREA))? {
                for path in data_in(&directory)? {
                    let Some(found) = label::read(&path)? else { continue };
                    let volume = found.origin.strip_prefix(SOURCE_PREFIX).unwrap_or_default().to_owned();
                    let id = label::volume_name(&directory).to_owned();
                    copies.push(NodeCopy { volume, id, ..describe(CopyPlace::Snapshot, &path, found) });
                }
            }
            for base in this.trash().bases()? {
                let entry = TrashEntry::read(base)?;
                let (Some(path), Some(found)) = (&entry.data, entry.label()?) else { continue };
                let place = if entry.is_replaced() { CopyPlace::Replaced } else { CopyPlace::Trash };
                let id = entry.note.deleted_at.0.to_string();
                copies.push(NodeCopy {
                    id,
                    claim: entry.note.claim.clone(),
                    bytes: entry.note.bytes,
                    ..describe(place, path, found)
                });
            }
            copies.shared_sort_by(|one, other| one.path.cmp(&other.path));
            Ok(copies)
        })
        .await
    }
}

/// The directories and images that have the name of a volume.
fn data_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for file in unless_missing(fs::read_dir(directory))?.into_iter().flatten() {
        let path = file?.path();
        let is_data = path.extension().map_or_else(|| path.is_dir(), |extension| extension == "img");
        if is_data && name_of_pod(label::volume_name(&path)).is_ok() {
            paths.push(path);
        }
    }
    Ok(paths)
}

fn describe(place: CopyPlace, path: &Path, found: CopyLabel) -> NodeCopy {
    NodeCopy {
        place,
        volume: label::volume_name(path).to_owned(),
        id: String::new(),
        claim: String::new(),
        data: found.data,
        time: found.time,
        bytes: None,
        path: path.display().to_string(),
    }
}
