//! What a node writes down before it calls a driver, so that it can undo the call when every object is gone.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::persistent::{unless_missing, write_durably};
use super::{MountPaths, NodeVolume};
use crate::images::digest::Digest;

/// A volume that is or may be staged on the node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRecord {
    /// The volume.
    pub volume: NodeVolume,
    /// Namespace and name of its claim.
    pub claim: Option<(String, String)>,
    /// Whether it belongs into `volumesInUse`.
    pub attachable: bool,
    /// Where it is or may be published: pods' uids, each with the volume's name there. The last stays until it is unstaged.
    pub users: BTreeSet<(String, String)>,
}

/// Where a volume is for a pod whose directory is in `pods`.
pub(super) fn paths(pods: &Path, volume: &NodeVolume, pod_uid: &str, name: &str) -> MountPaths {
    let target = pods.join(pod_uid).join("mounts").join(name).join("mount");
    MountPaths { pod_uid: pod_uid.to_owned(), name: name.to_owned(), staging: staging(pods, volume), target }
}

/// Writes a record and makes the directories that its driver expects. One without users is removed.
pub(super) fn save(pods: &Path, record: &VolumeRecord) -> io::Result<()> {
    let (staging, file) = (staging(pods, &record.volume), folder(pods).join(hash(&record.volume)));
    if record.users.is_empty() {
        // Fails where a driver has left a mount. What else it has left there is not the node's to delete.
        match fs::remove_dir(&staging) {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
            removed => drop(unless_missing(removed)?),
        }
        return unless_missing(fs::remove_file(file)).map(drop);
    }
    make(&folder(pods))?;
    let bytes = serde_json::to_vec(record)?;
    if unless_missing(fs::read(&file))?.as_ref() != Some(&bytes) {
        write_durably(&file, &bytes)?;
    }
    for (uid, name) in &record.users {
        paths(pods, &record.volume, uid, name).target.parent().map_or(Ok(()), make)?;
    }
    // Nothing looks into a mount: its server may hang.
    if crate::mounts::is_point(&staging)? { Ok(()) } else { make(&staging) }
}

/// All records. One that cannot be decoded stops no other volume; a pod that has its volume writes it anew.
pub(super) fn load(pods: &Path) -> io::Result<Vec<VolumeRecord>> {
    let mut records = Vec::new();
    for entry in unless_missing(fs::read_dir(folder(pods)))?.into_iter().flatten() {
        let path = entry?.path();
        if path.extension().is_none() {
            match serde_json::from_slice(&fs::read(&path)?) {
                Ok(record) => records.push(record),
                Err(error) => tracing::error!(path = %path.display(), %error, "the record of a volume cannot be read"),
            }
        }
    }
    Ok(records)
}

fn folder(pods: &Path) -> PathBuf {
    pods.with_file_name("mounted")
}

fn staging(pods: &Path, volume: &NodeVolume) -> PathBuf {
    pods.with_file_name("plugins").join("staging").join(hash(volume))
}

fn hash(volume: &NodeVolume) -> String {
    Digest::of(volume.unique_name().as_bytes()).hex()
}

fn make(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}
