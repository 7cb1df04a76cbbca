//! `shoal down --purge`: removes the data directory without touching other file systems.
//!
//! An ordinary directory is removed whole. A mount point, or the target of a symbolic link, may
//! hold other files too, so only the node's own entries are removed from it.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use shoal_runtime::{directory, mounts};

use crate::lock;

/// The entries that a node creates in its data directory, besides their drafts.
const OWN_ENTRIES: &[&str] = &[
    "admin.kubeconfig",
    "agent.revision",
    "audit",
    "automatic-backups",
    "backup.key",
    "cluster-settings.json",
    "cni",
    "contacts.json",
    "container-logs",
    "controller-crash",
    "controller-crashes.json",
    "deleted-logs",
    "device-plugins",
    "devices.json",
    "dra",
    "files.reserve",
    "image-access.json",
    "image-archives.json",
    "image-uploads",
    "joining.key",
    "kubelet",
    "left",
    "logs",
    "member.json",
    "mounted",
    "nodes",
    "out.json",
    "overtaken",
    "peer-pods",
    "pki",
    "plugins",
    "plugins_registry",
    "pod-resources",
    "pods",
    "pushed-images",
    "rejoin",
    "reset",
    "resetting",
    "run",
    "runtime",
    "runtime.kind",
    "started.json",
    "static-pods.json",
    "store",
    "upgrade",
    "usage-history",
    "usage-history.next",
    "wireguard",
    crate::install::unit::RECORD,
    VOLUMES,
];
const OWN_PREFIXES: &[&str] = &["store.removed-", "store.next-", "membership.removed-"];
/// The directories in which administrators put input for the node.
const INPUTS: &[&str] = &["images", "manifests", "seccomp", "static-pods"];
const VOLUMES: &str = "volumes";
/// A node's directory has all entries of one of these groups. `pki` alone proves nothing: /etc/kubernetes has it too.
const EVIDENCE: &[&[&str]] = &[&[lock::FILE], &["started.json"], &["member.json"], &["pki", "store"]];

/// An entry that was not removed.
#[derive(Debug, PartialEq, Eq)]
pub enum KeptEntry {
    /// A file system that an administrator mounted.
    Mount(PathBuf),
    /// A file that the node did not create.
    Foreign(PathBuf),
}

impl fmt::Display for KeptEntry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mount(path) => write!(out, "{} and its content: it is a separate file system", path.display()),
            Self::Foreign(path) => write!(out, "{}: the node did not create it", path.display()),
        }
    }
}

/// Whether `data` holds files, but none that shows that a node has used it.
pub fn is_foreign(data: &Path) -> bool {
    let has_evidence = EVIDENCE.iter().any(|group| group.iter().all(|name| data.join(name).exists()));
    !has_evidence && entries(data).is_ok_and(|entries| !entries.is_empty())
}

/// Removes the node's files. The caller holds the lock, whose file is removed last.
pub fn purge(data: &Path) -> io::Result<Vec<KeptEntry>> {
    let is_shared = is_shared(data)?;
    remove_entries(data, |name| is_shared && !is_own(name))
}

/// Like [`purge`], but keeps foreign files such as backups in an ordinary directory too.
pub fn purge_own(data: &Path) -> io::Result<Vec<KeptEntry>> {
    let is_default = data == Path::new(crate::settings::SYSTEM_DATA);
    // In a directory that has other uses, these names may be a coincidence.
    let is_dedicated =
        is_default || foreign_entries(data).iter().all(|path| INPUTS.iter().any(|name| path.ends_with(name)));
    remove_entries(data, |name| !(is_own(name) || is_dedicated && INPUTS.contains(&name)))
}

/// The entries that [`purge`] removes although the node did not create them.
pub fn foreign_victims(data: &Path) -> Vec<PathBuf> {
    if is_shared(data).unwrap_or(false) { Vec::new() } else { foreign_entries(data) }
}

fn foreign_entries(data: &Path) -> Vec<PathBuf> {
    let mut paths = entries(data).unwrap_or_default();
    paths
        .retain(|path| !path.ends_with(lock::FILE) && !is_own(&path.file_name().unwrap_or_default().to_string_lossy()));
    paths.retain(|path| !is_unused_manifests(path));
    paths
}

/// The node creates the manifests directory; only its content is the administrator's.
fn is_unused_manifests(path: &Path) -> bool {
    path.ends_with("manifests")
        && !path.is_symlink()
        && fs::read_dir(path).is_ok_and(|mut inner| inner.next().is_none())
}

fn is_shared(data: &Path) -> io::Result<bool> {
    Ok(data.components().collect::<PathBuf>().is_symlink() || mounts::is_point(&mounts::resolve(data)?)?)
}

fn remove_entries(data: &Path, is_kept: impl Fn(&str) -> bool) -> io::Result<Vec<KeptEntry>> {
    let is_shared = is_shared(data)?;
    let data = mounts::resolve(data)?;
    let mount_points = mounts::below(&data)?;
    let mut kept = Vec::new();
    for path in entries(&data)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name == lock::FILE {
            continue;
        }
        if is_kept(&name) && !is_unused_manifests(&path) {
            kept.push(KeptEntry::Foreign(path));
        } else if mount_points.contains(&path) && is_own(&name) && name != VOLUMES {
            // A disk for the store or the images: keys and Secrets must not stay there.
            entries(&path)?.iter().try_for_each(|inner| remove(inner, &mount_points, &mut kept))?;
        } else {
            remove(&path, &mount_points, &mut kept)?;
        }
    }
    directory::remove(&data.join(lock::FILE))?;
    if !is_shared {
        remove_if_empty(&data)?;
    }
    Ok(kept)
}

/// Removes `path`, except the mounts at or below it and the directories that lead to them.
fn remove(path: &Path, mount_points: &[PathBuf], kept: &mut Vec<KeptEntry>) -> io::Result<()> {
    if mount_points.iter().any(|point| point == path) {
        kept.push(KeptEntry::Mount(path.to_owned()));
        Ok(())
    } else if mount_points.iter().any(|point| point.starts_with(path)) {
        entries(path)?.iter().try_for_each(|inner| remove(inner, mount_points, kept))
    } else {
        directory::remove(path)
    }
}

fn remove_if_empty(path: &Path) -> io::Result<()> {
    match fs::remove_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
        removed => removed,
    }
}

/// The entries of a directory, sorted, without the `lost+found` of a file system's root.
fn entries(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| !path.ends_with("lost+found"));
    paths.sort();
    Ok(paths)
}

fn is_own(name: &str) -> bool {
    OWN_ENTRIES.iter().any(|own| {
        let is_draft = ["new", "draft"].iter().any(|suffix| Path::new(own).with_extension(suffix) == Path::new(name));
        is_draft || name == *own
    }) || OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purge_does_not_take_another_programs_pki_for_a_node() {
        let data = tempfile::tempdir().unwrap();
        fs::create_dir(data.path().join("pki")).unwrap();
        fs::write(data.path().join("pki/ca.key"), "").unwrap();
        assert!(is_foreign(data.path()));
        fs::create_dir(data.path().join("store")).unwrap();
        assert!(!is_foreign(data.path()));
    }
}
