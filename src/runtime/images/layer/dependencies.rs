//! The parts of an unpacked layer that depend on the layers below it. `top.rs` resolves them for each image.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::images::entry::is_whiteout;
use shoal_model::CollectTree as _;

/// All paths are relative to the layer's root and contain no symbolic link of the layer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct LayerDependencies {
    /// Directories that have no entry in the archive. They keep the attributes from the lower layers.
    pub(super) implied_directories: BTreeSet<PathBuf>,
    /// Hard links to files of lower layers, with their targets. The layer has an empty file in their place.
    pub(super) hard_links: BTreeMap<PathBuf, PathBuf>,
    /// Directories that contain whiteouts.
    pub(super) whiteout_directories: BTreeSet<PathBuf>,
}

/// The serialized form. Unlike `PathBuf`, `OsString` serializes names that are not UTF-8.
#[derive(Serialize, Deserialize)]
struct Stored {
    implied_directories: Vec<OsString>,
    hard_links: Vec<(OsString, OsString)>,
    whiteout_directories: Vec<OsString>,
}

impl LayerDependencies {
    /// Recovers them from a layer that was unpacked without recording them.
    ///
    /// Such a layer has no hard links to lower layers. Its archive's directories have times in whole seconds, while an implied
    /// directory has the time of unpacking, with nanoseconds.
    pub fn infer(layer: &Path) -> io::Result<Self> {
        let mut found = Self::default();
        let mut pending = vec![PathBuf::new()];
        while let Some(directory) = pending.pop() {
            for entry in fs::read_dir(layer.join(&directory))? {
                let entry = entry?;
                let kind = entry.file_type()?;
                if kind.is_dir() {
                    let path = directory.join(entry.file_name());
                    found.implied_directories.extend((entry.metadata()?.mtime_nsec() != 0).then(|| path.clone()));
                    pending.push(path);
                } else if !kind.is_file() && is_whiteout(&entry.metadata()?) {
                    found.whiteout_directories.insert(directory.clone());
                }
            }
        }
        Ok(found)
    }
}

impl From<Stored> for LayerDependencies {
    fn from(stored: Stored) -> Self {
        Self {
            implied_directories: stored.implied_directories.into_iter().map(PathBuf::from).collect_tree(),
            hard_links: stored.hard_links.into_iter().map(|(path, target)| (path.into(), target.into())).collect_tree(),
            whiteout_directories: stored.whiteout_directories.into_iter().map(PathBuf::from).collect_tree(),
        }
    }
}

impl From<LayerDependencies> for Stored {
    fn from(found: LayerDependencies) -> Self {
        Self {
            implied_directories: found.implied_directories.into_iter().map(OsString::from).collect(),
            hard_links: found.hard_links.into_iter().map(|(path, target)| (path.into(), target.into())).collect(),
            whiteout_directories: found.whiteout_directories.into_iter().map(OsString::from).collect(),
        }
    }
}
