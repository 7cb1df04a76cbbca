//! Resolves the image's symbolic links in mount destinations.
//!
//! runc creates the target of a dangling link, such as `/etc/resolv.conf -> ../run/systemd/resolve/stub-resolv.conf` or
//! `/var/run -> /run` without `/run`. `libcontainer` fails instead.

use std::path::{Path, PathBuf};

use crate::container::Mount;
use crate::images::layer::LayerStack;

/// File systems that always hide the image's directories.
const KERNEL: [&str; 3] = ["/proc", "/sys", "/dev"];

/// The mounts so far: each destination as it was written, and as it was resolved.
pub(super) struct Destinations<'a> {
    image: LayerStack<'a>,
    mounted: Vec<(PathBuf, PathBuf)>,
}

impl<'a> Destinations<'a> {
    /// Rewrites the destinations of `mounts`, which are ordered outermost first. `layers` is topmost first.
    pub(super) fn resolve_mounts(mounts: &mut [Mount], layers: &'a [PathBuf]) -> Self {
        let mounted = KERNEL.map(|path| (path.into(), path.into())).into();
        let mut destinations = Self { image: LayerStack(layers), mounted };
        for mount in mounts {
            let resolved = destinations.resolve(&mount.destination);
            destinations.mounted.push((std::mem::replace(&mut mount.destination, resolved.clone()), resolved));
        }
        destinations
    }

    /// Returns the path that `path` leads to. Inside a mount, the image's links are hidden and so are not followed.
    pub(super) fn resolve(&self, path: &Path) -> PathBuf {
        let enclosing = self.mounted.iter().rev().find_map(|(written, resolved)| {
            let below = path.strip_prefix(written).or_else(|_| path.strip_prefix(resolved)).ok()?;
            Some(resolved.iter().chain(below).collect())
        });
        let in_image = || self.image.resolve(path).ok().map(|resolved| Path::new("/").join(resolved));
        enclosing.or_else(in_image).unwrap_or_else(|| path.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::MountPropagation;

    #[test]
    fn links_are_followed_unless_a_mount_hides_them() {
        let image = tempfile::tempdir().unwrap();
        for (link, target) in
            [("etc/resolv.conf", "../run/stub"), ("lib", "usr/lib"), ("usr/lib/x", "/y"), ("dev/shm", "/s")]
        {
            let link = image.path().join(link);
            std::fs::create_dir_all(link.parent().unwrap()).unwrap();
            std::os::unix::fs::symlink(target, link).unwrap();
        }
        let mut mounts = ["/lib", "/dev/shm", "/etc/resolv.conf", "/lib/x", "/usr/lib/x/z"].map(|destination| Mount {
            source: PathBuf::new(),
            destination: destination.into(),
            read_only: false,
            read_only_below: false,
            propagation: MountPropagation::Private,
            empty_dir: false,
            image: None,
            relabel: false,
            relabel_shared: false,
        });
        Destinations::resolve_mounts(&mut mounts, &[image.path().to_owned()]);
        let expect = ["/usr/lib", "/dev/shm", "/run/stub", "/usr/lib/x", "/usr/lib/x/z"];
        assert_eq!(mounts.map(|mount| mount.destination), expect.map(PathBuf::from));
    }
}
