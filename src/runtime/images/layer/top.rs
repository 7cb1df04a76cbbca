//! Builds an image's top layer, which holds everything that depends on the order of the image's layers.
//!
//! Layers are unpacked independently and in parallel, and are shared between images. overlayfs takes a directory's attributes
//! from the topmost layer that has it, so one small layer above the others can correct implied directories. It also holds the
//! hard links between layers. For most images it is empty.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use nix::libc::S_ISGID;

use super::dependencies::LayerDependencies;
use super::stack::{LayerStack, MergedFile};
use crate::images::entry::Attributes;
use shoal_model::CollectTree as _;

/// The layers of an image, topmost first, including repetitions.
#[derive(Debug, Clone, Copy)]
pub struct ImageLayers<'a> {
    /// Their directories.
    pub directories: &'a [PathBuf],
    /// The dependencies of each directory.
    pub dependencies: &'a [LayerDependencies],
}

/// The directory that defines the attributes of a directory in an upper layer.
struct Origin {
    /// Its layer.
    index: usize,
    /// Its path in that layer.
    path: PathBuf,
    /// Its host path.
    source: PathBuf,
    /// Whether it is implied too, so that no archive has an entry for it.
    is_implied: bool,
}

impl<'a> ImageLayers<'a> {
    /// Fills the empty directory `target`.
    ///
    /// # Errors
    /// If a hard link has no target, or the file system fails.
    pub fn build_top_layer(self, target: &Path) -> io::Result<()> {
        let links = self.visible_hard_links()?;
        let mut needed = self.directories_to_override()?;
        needed.extend(links.keys().filter_map(|link| link.parent()).map(Path::to_owned));
        let needed: BTreeSet<&Path> = needed.iter().flat_map(|path| path.ancestors()).collect_tree();
        let mut created = Vec::new();
        for path in needed {
            if let Some(attributes) = self.visible_attributes(path)? {
                fs::create_dir(target.join(path))?;
                created.push((path, attributes));
            }
        }
        for (path, file) in &links {
            let path = target.join(path);
            // The inode may have reached the file system's limit of links.
            fs::hard_link(&file.source, &path).or_else(|_| file.copy_file(&path))?;
        }
        created.iter().try_for_each(|(path, attributes)| attributes.apply(&target.join(path), false))
    }

    fn directories_to_override(self) -> io::Result<BTreeSet<PathBuf>> {
        let mut needed = BTreeSet::new();
        let implied: BTreeSet<_> = self.dependencies.iter().flat_map(|layer| &layer.implied_directories).collect_tree();
        for path in implied {
            let Some(found) = self.visible_directory(path)? else { continue };
            if self.visible_attributes(path)? != Some(Attributes::read(&found.source)?) {
                needed.insert(path.clone());
            }
        }
        // overlayfs lists whiteouts as broken entries unless their directory is merged from at least two layers.
        for path in self.dependencies.iter().flat_map(|layer| &layer.whiteout_directories) {
            let is_unmerged = |found: MergedFile| found.merged.iter().collect_tree::<BTreeSet<_>>().len() == 1;
            needed.extend(self.visible_directory(path)?.is_some_and(is_unmerged).then(|| path.clone()));
        }
        Ok(needed)
    }

    /// The hard links between layers that no upper layer hides, each with its target.
    fn visible_hard_links(self) -> io::Result<BTreeMap<PathBuf, MergedFile>> {
        // By the placeholder's host path. Lowest layer first, because a target may itself be a placeholder.
        let mut resolved: BTreeMap<PathBuf, (&Path, MergedFile)> = BTreeMap::new();
        for (index, (directory, dependencies)) in self.iter().enumerate().rev() {
            let lower = LayerStack(self.directories.get(index + 1..).unwrap_or_default());
            for (path, target) in &dependencies.hard_links {
                let parent = lower.resolve(target.parent().unwrap_or(Path::new("")))?;
                let found = lower.find(&parent.join(target.file_name().unwrap_or_default()))?;
                let found = found.filter(|found| !found.metadata.is_dir()).ok_or_else(|| dangling(path, target))?;
                let found = resolved.get(&found.source).map_or(found, |(_, file)| file.clone());
                resolved.insert(directory.join(path), (path, found));
            }
        }
        let mut visible = BTreeMap::new();
        for (placeholder, (path, file)) in resolved {
            if LayerStack(self.directories).find(path)?.is_some_and(|found| found.source == placeholder) {
                visible.insert(path.to_owned(), file);
            }
        }
        Ok(visible)
    }

    fn visible_directory(self, path: &Path) -> io::Result<Option<MergedFile>> {
        Ok(LayerStack(self.directories).find(path)?.filter(|found| found.metadata.is_dir()))
    }

    /// The attributes that containers must see for the directory `path`.
    fn visible_attributes(self, path: &Path) -> io::Result<Option<Attributes>> {
        let Some(found) = self.visible_directory(path)? else { return Ok(None) };
        let own = Attributes::read(&found.source)?;
        let index = self.directories.iter().position(|directory| found.source.starts_with(directory));
        let origin = self.origin(index.unwrap_or(0), path)?;
        let mut attributes = Attributes { mtime: own.mtime, ..Attributes::read(&origin.source)? };
        if origin.is_implied {
            attributes.mode = 0o755;
            // A new directory takes the group of a set-group-ID parent, which may itself be implied.
            let parent = self.origin(origin.index, origin.path.parent().unwrap_or(Path::new("")))?;
            let parent = fs::symlink_metadata(parent.source)?;
            if parent.mode() & S_ISGID != 0 {
                attributes.gid = parent.gid();
            }
        }
        Ok(Some(attributes))
    }

    /// Follows the directory `path` of the layer at `index` down through the layers that only imply it. As in containerd,
    /// each layer is searched on its own, and only its own symbolic links are followed.
    fn origin(self, index: usize, path: &Path) -> io::Result<Origin> {
        let mut origin: Option<Origin> = None;
        for (index, (directory, dependencies)) in self.iter().enumerate().skip(index) {
            let wanted = origin.as_ref().map_or(path, |origin| &origin.path);
            // A loop of symbolic links is not a directory.
            let Ok(path) = LayerStack(std::slice::from_ref(directory)).resolve(wanted) else { break };
            let source = directory.join(&path);
            match fs::symlink_metadata(&source) {
                Ok(found) if found.is_dir() => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) if error.kind() != io::ErrorKind::NotADirectory => return Err(error),
                _ => break,
            }
            let is_implied = dependencies.implied_directories.contains(&path);
            origin = Some(Origin { index, path, source, is_implied });
            if !is_implied {
                break;
            }
        }
        origin.ok_or_else(|| io::Error::other(format!("the directory /{} is missing from its layer", path.display())))
    }

    fn iter(self) -> std::iter::Zip<std::slice::Iter<'a, PathBuf>, std::slice::Iter<'a, LayerDependencies>> {
        self.directories.iter().zip(self.dependencies)
    }
}

fn dangling(path: &Path, target: &Path) -> io::Error {
    io::Error::other(format!(
        "the hard link /{} points to /{}, which is not a file of the image",
        path.display(),
        target.display()
    ))
}
