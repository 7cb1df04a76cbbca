//! The embedded runtime's images on disk: an index, and layers unpacked once.
//!
//! `images.json` names everything that counts; it is replaced by rename after what it names is there, so a crash leaves
//! at most files that nothing names, and those go at the next start. A layer's directory has its whole digest as its
//! name. Who brings an image must have each of its layers ([`Held`]): naming one that somebody else has brought is not
//! enough.

mod first_release;
mod held;
mod rootfs;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use nix::unistd::syncfs;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::blob::Blob;
use super::configuration::Configuration;
use super::digest::{Digest, LayerId};
use super::reference::{Reference, normalize};
use super::{archive, layer};
use crate::oci::ImageConfig;
use crate::{Error, Image};
use crate::{directory, temporary::Temporary};
use held::Holds;
pub use held::LayerHold;
use shoal_model::CollectTree as _;

/// File with everything that counts.
const INDEX: &str = "images.json";
/// Directory of the layers, each named by its digest.
const LAYERS: &str = "sha256";
/// Compressed archives of one layer that are remembered, at most.
const ARCHIVES: usize = 64;

/// Images below one directory.
pub struct ImageStore {
    root: PathBuf,
    index: Mutex<Index>,
    holds: Holds,
    /// Entries of the layer directory that containers may use although the index has lost their image.
    unindexed: Vec<PathBuf>,
    next_temporary: AtomicU64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Index {
    images: BTreeMap<Digest, ImageRecord>,
    layers: BTreeMap<LayerId, Unpacked>,
}

/// A layer that is here.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Unpacked {
    size_bytes: u64,
    /// Compressed archives that were found to be this layer, and the registries that delivered them.
    delivered: BTreeSet<(String, Digest)>,
}

/// One image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageRecord {
    /// Digest of its configuration.
    pub id: Digest,
    /// Normalized names.
    pub references: BTreeSet<String>,
    /// `repository@sha256:...`.
    pub digests: BTreeSet<String>,
    /// Its layers, lowest first.
    pub layers: Vec<LayerId>,
    /// Bytes of their files.
    pub size_bytes: u64,
    /// How to run it.
    pub config: ImageConfig,
}

impl ImageRecord {
    /// As runtimes report it.
    pub fn image(&self) -> Image {
        Image {
            id: self.id.to_string(),
            references: self.references.iter().cloned().collect(),
            digests: self.digests.iter().cloned().collect(),
            size_bytes: self.size_bytes,
            user: self.config.user.clone().unwrap_or_default(),
        }
    }
}

/// An archive of a layer as a registry has it.
#[derive(Debug, Clone, Copy)]
pub struct Origin<'a> {
    /// The registry's name.
    pub registry: &'a str,
    /// Digest of the archive as it is there, compressed or not.
    pub archive: Digest,
}

impl ImageStore {
    /// Opens the store, and removes what a crash has left.
    pub fn open(root: &Path) -> Result<Self, Error> {
        Self::open_in_use(root, &[])
    }

    /// Like [`Self::open`]. If the index lacks one of the images that containers use, layers without an image are kept.
    pub fn open_in_use(root: &Path, used_images: &[String]) -> Result<Self, Error> {
        let make = |name: &str| fs::DirBuilder::new().recursive(true).mode(0o700).create(root.join(name));
        let index = make(LAYERS)
            .and_then(|()| directory::remove(&root.join("temporary")))
            .and_then(|()| make("temporary"))
            .and_then(|()| read_index(root))
            .map_err(|error| system("open the image store", &error))?;
        let mut store = Self {
            root: root.to_owned(),
            index: Mutex::new(index),
            holds: Holds::default(),
            unindexed: Vec::new(),
            next_temporary: AtomicU64::new(0),
        };
        store.migrate()?;
        if used_images.iter().any(|id| store.find(id).is_none()) {
            let garbage = store.garbage(&mut store.index.lock());
            store.unindexed = garbage.map_err(|error| system("list layers", &error))?;
        }
        store.collect_garbage(&mut store.index.lock()).map_err(|error| system("clean the image store", &error))?;
        Ok(store)
    }

    /// All images.
    pub fn images(&self) -> Vec<ImageRecord> {
        self.index.lock().images.values().cloned().collect()
    }

    /// An image by id, name, or `repository@digest`.
    pub fn find(&self, reference: &str) -> Option<ImageRecord> {
        let images = &self.index.lock().images;
        if let Ok(id) = reference.parse() {
            return images.get(&id).cloned();
        }
        let name = Reference::parse(reference).ok()?;
        let (text, by_digest) = (name.to_string(), name.digest.map(|digest| format!("{}@{digest}", name.name())));
        let matches = |record: &&ImageRecord| {
            record.references.contains(&text)
                || by_digest.as_ref().is_some_and(|digest| record.digests.contains(digest))
        };
        images.values().find(matches).cloned()
    }

    /// A fresh directory on the disk that images are on.
    pub fn temporary(&self) -> io::Result<Temporary> {
        let number = self.next_temporary.fetch_add(1, Ordering::Relaxed);
        Temporary::make(self.root.join("temporary").join(number.to_string()))
    }

    /// Takes the images in an archive.
    pub fn import(&self, path: &Path) -> Result<Vec<ImageRecord>, Error> {
        let failed = |error: io::Error| Error::System(format!("cannot import {}: {error}", path.display()));
        let scratch = self.temporary().map_err(failed)?;
        let images = archive::open(path, &scratch.path).map_err(failed)?;
        images.iter().map(|packed| packed.parts().and_then(|parts| self.take(&parts)).map_err(failed)?).collect()
    }

    /// Unpacks the layers of one image, and names it.
    pub fn take(&self, parts: &archive::ImageParts) -> io::Result<Result<ImageRecord, Error>> {
        let hold = |(layer, blob): &(LayerId, Blob)| self.hold(*layer, blob.open()?, None);
        let layers: Vec<LayerHold> = parts.layers.iter().map(hold).collect::<io::Result<_>>()?;
        let id = Digest::of(&parts.config);
        Ok(self.put_image(id, &parts.configuration, &layers, &parts.references, None))
    }

    /// Takes a layer that is delivered: it is unpacked where it is not here yet, and read through in any case.
    ///
    /// # Errors
    /// Where the archive is damaged or is not the layer that it should be.
    pub fn hold(&self, layer: LayerId, source: impl Read, origin: Option<Origin<'_>>) -> io::Result<LayerHold> {
        let held = self.holds.hold(layer);
        let is_here = self.index.lock().layers.contains_key(&layer);
        let size_bytes = if is_here && !self.is_damaged(layer) {
            layer.must_be(layer::identify(source)?)?;
            None
        } else {
            Some(self.unpack(layer, source)?)
        };
        let mut index = self.index.lock();
        let unpacked = index.layers.entry(layer).or_default();
        unpacked.size_bytes = size_bytes.unwrap_or(unpacked.size_bytes);
        if let Some(origin) = origin.filter(|_| unpacked.delivered.len() < ARCHIVES) {
            unpacked.delivered.insert((origin.registry.to_owned(), origin.archive));
        }
        Ok(held)
    }

    /// A layer that is here and that this registry has delivered as this archive before. Whether it would do so again for
    /// whoever asks now is for the caller to find out.
    pub fn delivered(&self, layer: LayerId, origin: Origin<'_>) -> Option<LayerHold> {
        let held = self.holds.hold(layer);
        if self.is_damaged(layer) {
            return None;
        }
        let index = self.index.lock();
        let known = &index.layers.get(&layer)?.delivered;
        known.contains(&(origin.registry.to_owned(), origin.archive)).then_some(held)
    }

    /// Unpacks a layer and tells the bytes of its files. Two at the same time are fine: the first one counts.
    fn unpack(&self, layer: LayerId, source: impl Read) -> io::Result<u64> {
        let scratch = self.temporary()?;
        let directory = rootfs::create_layer_directory(&scratch.path)?;
        let unpacked = layer::unpack(source, &directory)?;
        layer.must_be(unpacked.id)?;
        self.publish_layer(layer, &directory, &unpacked.dependencies)?;
        // The index is written after it, and would be there alone after a loss of power.
        syncfs(fs::File::open(&self.root)?)?;
        Ok(unpacked.size_bytes)
    }

    /// Names an image; takes `references` from the images that had them. `digest` is `repository@sha256:...`.
    pub fn put_image(
        &self,
        id: Digest,
        configuration: &Configuration,
        layers: &[LayerHold],
        references: &[String],
        digest: Option<String>,
    ) -> Result<ImageRecord, Error> {
        if !layers.iter().map(LayerHold::layer).eq(configuration.layers.iter().copied()) {
            return Err(Error::System(format!("layers of image {id} are missing")));
        }
        let assembled = self.ensure_top_layer(id, &configuration.layers);
        assembled.map_err(|error| system(&format!("assemble image {id}"), &error))?;
        let mut index = self.index.lock();
        let size = |layer: &LayerId| index.layers.get(layer).map_or(0, |unpacked| unpacked.size_bytes);
        let size_bytes = configuration.layers.iter().map(size).sum();
        for other in index.images.values_mut() {
            other.references.retain(|known| !references.contains(known));
        }
        let record = index.images.entry(id).or_insert_with(|| ImageRecord {
            id,
            references: BTreeSet::new(),
            digests: BTreeSet::new(),
            layers: configuration.layers.clone(),
            size_bytes,
            config: configuration.run.clone(),
        });
        // An existing record may lack fields that its writer did not read.
        record.config.clone_from(&configuration.run);
        record.references.extend(references.iter().cloned());
        record.digests.extend(digest);
        let record = record.clone();
        self.save(&index)?;
        Ok(record)
    }

    /// Removes a name; with its last name, or by its id, the image and the layers that no other has.
    pub fn remove(&self, reference: &str) -> Result<(), Error> {
        let found = self.find(reference).ok_or_else(|| Error::NotFound(format!("image {reference}")))?;
        let mut index = self.index.lock();
        let name = normalize(reference).unwrap_or_default();
        if let Some(record) = index.images.get_mut(&found.id) {
            record.references.remove(&name);
            if reference == found.id.to_string() || record.references.is_empty() || name.contains('@') {
                index.images.remove(&found.id);
            }
        }
        self.save(&index)?;
        self.collect_garbage(&mut index).map_err(|error| system("remove layers", &error))
    }

    fn save(&self, index: &Index) -> Result<(), Error> {
        let write = || -> io::Result<()> {
            let path = self.root.join("images.new");
            let mut file = fs::File::create(&path)?;
            file.write_all(&serde_json::to_vec(index)?)?;
            file.sync_data()?;
            fs::rename(path, self.root.join(INDEX))?;
            // Layers that only the old index names are removed next.
            fs::File::open(&self.root)?.sync_all()
        };
        write().map_err(|error| system("write the image index", &error))
    }

    /// Removes layers that no image has and nobody holds. Running containers keep theirs: callers do not remove images in
    /// use.
    fn collect_garbage(&self, index: &mut Index) -> io::Result<()> {
        let garbage = self.garbage(index)?;
        garbage.iter().filter(|path| !self.unindexed.contains(path)).try_for_each(|path| directory::remove(path))
    }

    /// Drops unused layers from `index`, and returns the entries of the layer directory that it no longer names.
    fn garbage(&self, index: &mut Index) -> io::Result<Vec<PathBuf>> {
        let mut garbage = Vec::new();
        let used = index.images.values().flat_map(|record| record.layers.iter().copied());
        let used: BTreeSet<LayerId> = used.chain(self.holds.layers()).collect_tree();
        index.layers.retain(|layer, _| used.contains(layer));
        let names = rootfs::entry_names(&used, index.images.keys().copied());
        for entry in fs::read_dir(self.root.join(LAYERS))? {
            let entry = entry?;
            if entry.file_name().to_str().is_none_or(|name| !names.contains(name)) {
                garbage.push(entry.path());
            }
        }
        Ok(garbage)
    }
}

/// Reads the index. An image whose layers are not all there is forgotten, and fetched again when it is needed.
fn read_index(root: &Path) -> io::Result<Index> {
    let mut index: Index = match fs::read(root.join(INDEX)) {
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(|error| {
            io::Error::other(format!(
                "{} is corrupt: {error}. Remove that file and try again. The node then loses its images: it pulls them \
                 again, but you must repeat `shoal image import`. Running containers and volumes are kept",
                root.join(INDEX).display()
            ))
        })?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Index::default(),
        Err(error) => return Err(error),
    };
    let is_there = |layer: &LayerId| root.join(LAYERS).join(layer.0.hex()).is_dir();
    index.images.retain(|_, record| record.layers.iter().all(is_there));
    index.layers.retain(|layer, _| is_there(layer));
    Ok(index)
}

fn system(what: &str, error: &io::Error) -> Error {
    Error::System(format!("cannot {what}: {error}"))
}

#[cfg(test)]
mod tests;
