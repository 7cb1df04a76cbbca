//! Volumes that an image declares (`VOLUME`). Each gets a directory of its own, filled with the image's content.
//!
//! The directory lasts as long as the container, and stays writable under `readOnlyRootFilesystem`.

mod copy_up;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use super::ImageConfig;
use crate::container::{Mount, MountPropagation};
use crate::images::layer::LayerStack;
use crate::{Error, directory};
use shoal_model::{CollectTree as _, SharedSort as _};

/// Maximum number of volumes of one image.
pub const MAX_VOLUMES: usize = 256;

/// Creates the image's volumes below `directory`, and adds them to `mounts`. `layers` is topmost first.
pub fn add(mounts: &mut Vec<Mount>, image: &ImageConfig, layers: &[PathBuf], directory: &Path) -> Result<(), Error> {
    let stack = LayerStack(layers);
    let pod_mounts: Vec<_> = mounts.iter().map(|mount| (resolve(stack, &mount.destination), mount.clone())).collect();
    let declared: BTreeSet<PathBuf> = image.volumes.iter().map(|path| resolve(stack, Path::new(path))).collect_tree();
    let count = mounts.len();
    for (number, path) in declared.iter().filter(|path| !is_provided(path, &pod_mounts)).enumerate() {
        let source = directory.join(number.to_string());
        let destination = Path::new("/").join(path);
        let failed =
            |error| Error::System(format!("cannot create the image volume {}: {error}", destination.display()));
        if populate(stack, path, directory, &source).map_err(failed)? {
            let propagation = MountPropagation::Private;
            mounts.push(Mount {
                source,
                destination,
                read_only: false,
                read_only_below: false,
                propagation,
                empty_dir: false,
                image: None,
                relabel: true,
                relabel_shared: false,
            });
        }
    }
    if mounts.len() > count {
        // Outermost first, by the paths that the mounts really cover.
        mounts.shared_sort_by_key(|mount| resolve(stack, &mount.destination).components().count());
    }
    Ok(())
}

/// Gives each empty, writable volume that is mounted at one of `paths` the files, owner and mode that the image has there,
/// as Docker does. `directory` is for temporary files.
pub fn fill(mounts: &[Mount], paths: &[PathBuf], layers: &[PathBuf], directory: &Path) -> Result<(), Error> {
    let stack = LayerStack(layers);
    let fill_one = |mount: &Mount| -> io::Result<()> {
        let path = resolve(stack, &mount.destination);
        if !stack.find(&path)?.is_some_and(|found| found.metadata.is_dir()) || !copy_up::is_needed(&mount.source)? {
            return Ok(());
        }
        // Merging the layers works by path, which is safe only in a directory that no container can change.
        let merged = directory.join("merged");
        let copied = populate(stack, &path, directory, &merged).and_then(|_| copy_up::install(&merged, &mount.source));
        copied.and(directory::remove(&merged))
    };
    for mount in mounts.iter().filter(|mount| !mount.read_only && paths.contains(&mount.destination)) {
        // Two spellings of one path must not extend the request to another volume.
        if mounts.iter().filter(|other| other.destination == mount.destination).count() == 1 {
            let path = mount.destination.display();
            fill_one(mount).map_err(|error| Error::Create(format!("failed to fill {path} from the image: {error}")))?;
        }
    }
    Ok(())
}

/// Whether a mount of the pod already provides `path`.
///
/// containerd also mounts an image volume over a subdirectory of a persistent volume, and data written there is lost with
/// the container. Here that only happens in an `emptyDir`, and only if it hides no files.
fn is_provided(path: &Path, pod_mounts: &[(PathBuf, Mount)]) -> bool {
    let enclosing = pod_mounts.iter().filter_map(|(at, mount)| Some((path.strip_prefix(at).ok()?, mount)));
    let Some((below, mount)) = enclosing.min_by_key(|(below, _)| below.components().count()) else {
        return path.as_os_str().is_empty();
    };
    if below.as_os_str().is_empty() || !mount.empty_dir || mount.read_only {
        return true;
    }
    match directory::Directory::open(&mount.source).and_then(|volume| volume.enter(below)?.names()) {
        Ok(names) => !names.is_empty(),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Creates `source` as a copy of the image's directory. Returns false if the image has a file at `path`.
fn populate(stack: LayerStack<'_>, path: &Path, directory: &Path, source: &Path) -> io::Result<bool> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    // An interrupted attempt may have left a partial copy.
    directory::remove(source)?;
    match stack.find(path)? {
        Some(found) if found.metadata.is_dir() => found.copy_to(source)?,
        Some(_) => return Ok(false),
        None => {
            fs::create_dir(source)?;
            fs::set_permissions(source, fs::Permissions::from_mode(0o755))?;
        }
    }
    Ok(true)
}

/// A path that cannot be resolved is only normalized; mounting it reports the error.
fn resolve(stack: LayerStack<'_>, path: &Path) -> PathBuf {
    stack.resolve(path).or_else(|_| LayerStack(&[]).resolve(path)).unwrap_or_default()
}

#[cfg(test)]
mod tests;
