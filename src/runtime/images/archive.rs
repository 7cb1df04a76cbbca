//! Opens Docker (`docker save`) and OCI layout archives: which images are in them, and where their parts are.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use serde::Deserialize;

use super::blob::Blob;
use super::configuration::{Configuration, DEPTH, DOCUMENT_BYTES, Descriptor, Manifest, Unusable, for_this_machine};
use super::digest::{Digest, LayerId};
use super::layer::{decompress, inside};
use super::reference::normalize;
use super::tar_reader;

/// Files in an archive, at most.
pub(super) const FILES: u64 = 10_000;
/// Images in an archive, at most.
const IMAGES: usize = 256;
/// Largest archive, uncompressed.
pub(super) const ARCHIVE_BYTES: u64 = 64 << 30;

/// An image in an unpacked archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packed {
    /// Normalized names; may be empty.
    pub references: Vec<String>,
    config: PathBuf,
    layers: Vec<PathBuf>,
}

/// The parts of an image in an archive, or of the built-in image.
pub struct ImageParts {
    /// Normalized names; may be empty.
    pub references: Vec<String>,
    /// Its configuration as it came.
    pub config: Vec<u8>,
    /// Its configuration.
    pub configuration: Configuration,
    /// Archives of its layers, lowest first, and what the configuration says that they are.
    pub layers: Vec<(LayerId, Blob)>,
}

impl Packed {
    /// Reads the configuration, and finds the layers that it names.
    pub fn parts(&self) -> io::Result<ImageParts> {
        let config = read(&self.config)?;
        let configuration = Configuration::read(&config).map_err(io::Error::other)?;
        let layers = configuration.pair(self.layers.iter().cloned().map(Blob::File).collect());
        let layers = layers.map_err(io::Error::other)?;
        Ok(ImageParts { references: self.references.clone(), config, configuration, layers })
    }
}

/// Unpacks the archive's files into `target` and finds its images.
///
/// # Errors
/// Where it is damaged, too large, or neither kind.
pub fn open(archive: &Path, target: &Path) -> io::Result<Vec<Packed>> {
    let files = Files::unpack(super::progress::open_counted(archive)?, target).map_err(explain_truncation)?;
    if files.path("manifest.json").is_ok() {
        docker(&files)
    } else if files.path("index.json").is_ok() {
        layout(&files)
    } else {
        Err(io::Error::other("neither a Docker nor an OCI archive: it has no manifest.json and no index.json"))
    }
}

/// The tar reader's errors for a short file have no kind of their own, and do not name the cause.
fn explain_truncation(error: io::Error) -> io::Error {
    let is_short =
        ["unexpected EOF", "failed to read entire block"].iter().any(|text| error.to_string().contains(text));
    if !is_short && error.kind() != io::ErrorKind::UnexpectedEof {
        return error;
    }
    io::Error::new(
        error.kind(),
        format!("the file is truncated or is not a tar archive; copy or export it again ({error})"),
    )
}

/// The files of an archive, unpacked; its links are only noted, so that no path below the root leads out of it.
struct Files {
    root: PathBuf,
    /// Old Docker archives say "the same as that one" with links.
    links: BTreeMap<PathBuf, PathBuf>,
}

impl Files {
    fn unpack(source: impl Read, root: &Path) -> io::Result<Self> {
        let mut files = Self { root: root.to_owned(), links: BTreeMap::new() };
        tar_reader::each(decompress(source)?.take(ARCHIVE_BYTES), FILES, |entry| files.put(entry))?;
        Ok(files)
    }

    fn put<R: Read>(&mut self, entry: &mut tar::Entry<'_, R>) -> io::Result<()> {
        let Some(path) = inside(&entry.path()?)? else { return Ok(()) };
        match entry.header().entry_type() {
            tar::EntryType::Regular => {
                let full = self.root.join(&path);
                fs::create_dir_all(full.parent().unwrap_or(&self.root))?;
                io::copy(entry, &mut File::create(full)?)?;
            }
            tar::EntryType::Symlink | tar::EntryType::Link => {
                let from = if entry.header().entry_type().is_symlink() { path.parent() } else { None };
                let to = from.unwrap_or(Path::new("")).join(entry.link_name()?.unwrap_or_default());
                self.links.insert(path, flatten(&to));
            }
            _ => {}
        }
        Ok(())
    }

    /// Where a file of the archive is.
    fn path(&self, name: impl AsRef<Path>) -> io::Result<PathBuf> {
        let name = inside(name.as_ref())?.ok_or(io::ErrorKind::NotFound)?;
        let name = self.links.get(&name).unwrap_or(&name);
        let path = self.root.join(name);
        path.is_file().then_some(path).ok_or_else(|| {
            io::Error::new(io::ErrorKind::NotFound, format!("{} is missing from the archive", name.display()))
        })
    }

    fn blob(&self, digest: &Digest) -> io::Result<PathBuf> {
        self.path(Path::new("blobs/sha256").join(digest.hex()))
    }

    fn manifest(&self, path: &Path) -> io::Result<Manifest> {
        Manifest::read(&read(path)?).map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
    }
}

/// The file, where it is no larger than a document may be.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // One byte more shows that it is too long, which whoever reads the document says.
    File::open(path)?.take(DOCUMENT_BYTES + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Takes `..` out of a link's path, as following it would; what is left is inside.
fn flatten(path: &Path) -> PathBuf {
    let mut flat = PathBuf::new();
    for part in path.components() {
        match part {
            Component::ParentDir => drop(flat.pop()),
            Component::Normal(name) => flat.push(name),
            _ => {}
        }
    }
    flat
}

fn docker(files: &Files) -> io::Result<Vec<Packed>> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Image {
        config: PathBuf,
        repo_tags: Option<Vec<String>>,
        layers: Option<Vec<PathBuf>>,
    }
    let images: Vec<Image> = shoal_model::json_text::read(&read(&files.path("manifest.json")?)?)?;
    let packed = |image: Image| {
        Ok(Packed {
            references: image.repo_tags.unwrap_or_default().iter().filter_map(|tag| normalize(tag).ok()).collect(),
            config: files.path(image.config)?,
            layers: image.layers.iter().flatten().map(|layer| files.path(layer)).collect::<io::Result<_>>()?,
        })
    };
    bounded(images)?.into_iter().map(packed).collect()
}

fn layout(files: &Files) -> io::Result<Vec<Packed>> {
    let images = match files.manifest(&files.path("index.json")?)? {
        Manifest::Index(images) => bounded(images)?,
        Manifest::Image { .. } => return Err(io::Error::other("its index.json is not a valid image index")),
    };
    without_other_platforms(&images).into_iter().map(|image| named(files, image)).collect()
}

/// A layout may list an image's platforms directly, all with one name or with none. If none is for this machine, all are kept.
fn without_other_platforms(images: &[Descriptor]) -> Vec<&Descriptor> {
    let is_chosen = |image: &&Descriptor| {
        let is_rival = |other: &&Descriptor| match name_of(image) {
            Some(name) => name_of(other) == Some(name),
            None => other.digest == image.digest,
        };
        // Reversed, so that the last of equally good entries gets the name.
        let rivals: Vec<_> = images.iter().rev().filter(is_rival).cloned().collect();
        for_this_machine(&rivals).is_ok_and(|best| best.digest == image.digest)
    };
    let chosen: Vec<_> = images.iter().filter(is_chosen).collect();
    if chosen.is_empty() { images.iter().collect() } else { chosen }
}

fn name_of(image: &Descriptor) -> Option<&String> {
    let annotation = |key: &str| image.annotations.as_ref()?.get(key);
    annotation("io.containerd.image.name").or_else(|| annotation("org.opencontainers.image.ref.name"))
}

fn bounded<T>(images: Vec<T>) -> io::Result<Vec<T>> {
    if images.len() > IMAGES {
        return Err(io::Error::other(Unusable::TooMuch { what: "images", most: IMAGES }));
    }
    Ok(images)
}

fn named(files: &Files, image: &Descriptor) -> io::Result<Packed> {
    let name = name_of(image);
    let mut digest = image.digest;
    for _ in 0..DEPTH {
        match files.manifest(&files.blob(&digest)?)? {
            Manifest::Index(index) => digest = for_this_machine(&index).map_err(io::Error::other)?.digest,
            Manifest::Image { config, layers } => {
                return Ok(Packed {
                    references: name.and_then(|name| normalize(name).ok()).into_iter().collect(),
                    config: files.blob(&config.digest)?,
                    layers: layers.iter().map(|layer| files.blob(&layer.digest)).collect::<io::Result<_>>()?,
                });
            }
        }
    }
    Err(io::Error::other("image indexes are nested too deeply"))
}

#[cfg(test)]
mod tests;
