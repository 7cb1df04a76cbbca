//! The directories that make up an image's root file system.
//!
//! ```text
//! sha256/<diff ID>/          one unpacked layer, shared between images
//! sha256/<diff ID>.json      its dependencies on lower layers; inferred from the directory if missing
//! sha256/<image ID>.top/     the image's top layer (see `layer::top`); built on first use if missing
//! ```

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use nix::unistd::syncfs;

use super::{ImageRecord, ImageStore, LAYERS, system};
use crate::Error;
use crate::images::digest::{Digest, LayerId};
use crate::images::layer::{ImageLayers, LayerDependencies};
use shoal_model::CollectTree as _;

impl ImageStore {
    /// Returns the directory of all layers and the names to mount from it, topmost first. May block on the disk.
    pub fn layers(&self, record: &ImageRecord) -> Result<(PathBuf, Vec<String>), Error> {
        let failed = |error: io::Error| system(&format!("assemble image {}", record.id), &error);
        let top = self.ensure_top_layer(record.id, &record.layers).map_err(failed)?;
        // overlayfs needs at least one lower directory, even for an image without layers.
        let needs_top = record.layers.is_empty() || fs::read_dir(top).map_err(failed)?.next().is_some();
        // overlayfs rejects a repeated directory. The topmost occurrence hides or merges with all others.
        let mut seen = BTreeSet::new();
        let layers = record.layers.iter().rev().filter(|layer| seen.insert(**layer)).map(|layer| layer.0.hex());
        let names = needs_top.then(|| top_name(record.id)).into_iter().chain(layers).collect();
        Ok((self.root.join(LAYERS), names))
    }

    /// Builds the top layer of an image unless it exists. `layers` is lowest first.
    pub(super) fn ensure_top_layer(&self, image: Digest, layers: &[LayerId]) -> io::Result<PathBuf> {
        let path = self.root.join(LAYERS).join(top_name(image));
        if path.exists() {
            return Ok(path);
        }
        let directories: Vec<_> = layers.iter().rev().map(|layer| self.layer_path(*layer)).collect();
        let dependencies: Vec<_> =
            layers.iter().rev().map(|layer| self.dependencies(*layer)).collect::<io::Result<_>>()?;
        let scratch = self.temporary()?;
        let top = create_layer_directory(&scratch.path)?;
        ImageLayers { directories: &directories, dependencies: &dependencies }.build_top_layer(&top)?;
        if fs::read_dir(&top)?.next().is_some() {
            // After a power loss the directory must be complete or absent.
            syncfs(fs::File::open(&top)?)?;
        }
        publish(&top, &path)?;
        Ok(path)
    }

    /// Moves an unpacked layer into the store. The caller syncs the file system.
    pub(super) fn publish_layer(&self, layer: LayerId, directory: &Path, found: &LayerDependencies) -> io::Result<()> {
        if self.layer_path(layer).exists() && !self.is_damaged(layer) {
            return Ok(());
        }
        let draft = directory.with_extension("json");
        fs::write(&draft, serde_json::to_vec(found)?)?;
        fs::rename(draft, self.root.join(LAYERS).join(dependencies_name(layer)))?;
        publish(directory, &self.layer_path(layer))
    }

    /// Whether the layer must be unpacked again, because the record of its dependencies is unreadable.
    pub(super) fn is_damaged(&self, layer: LayerId) -> bool {
        self.root.join(LAYERS).join(dependencies_name(layer)).exists() && self.dependencies(layer).is_err()
    }

    fn dependencies(&self, layer: LayerId) -> io::Result<LayerDependencies> {
        let path = self.root.join(LAYERS).join(dependencies_name(layer));
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
                let remedy = "pull or import the image again";
                io::Error::other(format!("{} is corrupt: {error}; {remedy}", path.display()))
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => LayerDependencies::infer(&self.layer_path(layer)),
            Err(error) => Err(error),
        }
    }

    fn layer_path(&self, layer: LayerId) -> PathBuf {
        self.root.join(LAYERS).join(layer.0.hex())
    }
}

/// The entries of the layer directory that belong to these layers and images.
pub(super) fn entry_names(layers: &BTreeSet<LayerId>, images: impl Iterator<Item = Digest>) -> BTreeSet<String> {
    let of_layers = layers.iter().flat_map(|layer| [layer.0.hex(), dependencies_name(*layer)]);
    of_layers.chain(images.map(top_name)).collect_tree()
}

/// Creates an empty layer in `scratch`.
pub(super) fn create_layer_directory(scratch: &Path) -> io::Result<PathBuf> {
    let directory = scratch.join("layer");
    fs::create_dir(&directory)?;
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o755))?;
    Ok(directory)
}

/// If two threads build the same directory, the first one wins.
fn publish(directory: &Path, path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    match fs::rename(directory, path) {
        Err(_) if path.exists() => Ok(()),
        other => other,
    }
}

fn top_name(image: Digest) -> String {
    format!("{}.top", image.hex())
}

fn dependencies_name(layer: LayerId) -> String {
    format!("{}.json", layer.0.hex())
}
