//! Takes over the images that the first release (commit 6565fc9) stored.
//!
//! ```text
//! index.json                 its images, as records of the current format
//! layers/<prefix>/           one unpacked layer, named by the start of its diff ID
//! layers/<prefix>.size       the bytes of its files
//! ```
//!
//! Layers are renamed, which takes no space and does not affect a mounted root file system. `index.json` is removed last,
//! so the next start completes an interrupted migration before it collects garbage.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::Value;

use super::{ImageRecord, ImageStore, Index, LAYERS, system};
use crate::Error;
use crate::images::digest::LayerId;
use shoal_model::CollectTree as _;

const OLD_INDEX: &str = "index.json";
const OLD_LAYERS: &str = "layers";
/// The hexadecimal digits of a diff ID that name a layer's directory.
const PREFIX_DIGITS: usize = 32;

#[derive(Deserialize)]
struct OldIndex {
    images: BTreeMap<String, Value>,
}

impl ImageStore {
    /// Call before garbage is collected. The rest of `layers/` is removed when no container can use it.
    pub(super) fn migrate(&self) -> Result<(), Error> {
        let failed = |error: io::Error| system("migrate the images of an earlier release", &error);
        let Some(records) = read_records(&self.root).map_err(failed)? else { return Ok(()) };
        let mut index = self.index.lock();
        move_images(&self.root, records, &mut index).map_err(failed)?;
        self.save(&index)?;
        fs::remove_file(self.root.join(OLD_INDEX)).map_err(failed)
    }
}

/// Moves the old layers into the store and adds their images to `index`.
fn move_images(root: &Path, records: Vec<ImageRecord>, index: &mut Index) -> io::Result<()> {
    let ambiguous = ambiguous_prefixes(&records);
    let new_path = |layer: LayerId| root.join(LAYERS).join(layer.0.hex());
    let is_usable = |layer: &LayerId| {
        !ambiguous.contains(&prefix(*layer)) && (new_path(*layer).is_dir() || old_path(root, *layer).is_dir())
    };
    for mut record in records {
        if !record.layers.iter().all(is_usable) {
            tracing::warn!(image = %record.id, "an image of an earlier release lacks a layer; pull or import it again");
            continue;
        }
        for layer in &record.layers {
            let old = old_path(root, *layer);
            if !new_path(*layer).exists() {
                fs::rename(&old, new_path(*layer))?;
            }
            let size = fs::read_to_string(old.with_extension("size")).ok().and_then(|text| text.parse().ok());
            let unpacked = index.layers.entry(*layer).or_default();
            unpacked.size_bytes = unpacked.size_bytes.max(size.unwrap_or(0));
        }
        // A later release may have given a name to another image.
        record.references.retain(|name| index.images.values().all(|other| !other.references.contains(name)));
        index.images.entry(record.id).or_insert(record);
    }
    fs::File::open(root.join(LAYERS))?.sync_all()
}

/// The first release did not validate the digests that an image lists. Records with invalid ones are omitted.
fn read_records(root: &Path) -> io::Result<Option<Vec<ImageRecord>>> {
    let bytes = match fs::read(root.join(OLD_INDEX)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    let warn = |error: &serde_json::Error| tracing::warn!(%error, "ignoring invalid image data of an earlier release");
    let Ok(old) = serde_json::from_slice::<OldIndex>(&bytes).inspect_err(warn) else { return Ok(None) };
    Ok(Some(
        old.images.into_values().filter_map(|record| serde_json::from_value(record).inspect_err(warn).ok()).collect(),
    ))
}

/// An image could claim another image's layer with a forged diff ID that has the same prefix. The unpacked files do not
/// show which ID is the true one, so neither is used.
fn ambiguous_prefixes(records: &[ImageRecord]) -> BTreeSet<String> {
    let layers: BTreeSet<LayerId> = records.iter().flat_map(|record| record.layers.iter().copied()).collect_tree();
    let mut seen = BTreeSet::new();
    layers.into_iter().map(prefix).filter(|prefix| !seen.insert(prefix.clone())).collect_tree()
}

fn prefix(layer: LayerId) -> String {
    layer.0.hex().chars().take(PREFIX_DIGITS).collect()
}

fn old_path(root: &Path, layer: LayerId) -> PathBuf {
    root.join(OLD_LAYERS).join(prefix(layer))
}
