//! The inputs of a translation that come from the client's disk and from the cluster.

use std::collections::{BTreeMap, BTreeSet};

/// The largest file or directory that is shipped. In base64 it stays below 1 MiB.
pub const MAX_LOCAL_BYTES: usize = 700 * 1024;
/// The most files of a shipped directory. The pod template lists each.
pub const MAX_LOCAL_FILES: usize = 256;

#[derive(Debug, Clone, Default)]
pub struct ProjectFacts {
    pub namespace: String,
    /// The content of each path of `local_paths`.
    pub files: BTreeMap<String, LocalContent>,
    /// The references of built images, by service.
    pub images: BTreeMap<String, String>,
    /// The PersistentVolumeClaims that exist in the namespace.
    pub claims: BTreeSet<String>,
}

/// The content of a path on the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LocalContent {
    Missing,
    File(LocalFile),
    /// Files by relative path, with `/` as the separator.
    Directory(BTreeMap<String, LocalFile>),
    /// It exceeds [`MAX_LOCAL_BYTES`] or [`MAX_LOCAL_FILES`].
    TooLarge,
    /// Reading failed with this error.
    Unreadable(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalFile {
    pub bytes: Vec<u8>,
    pub executable: bool,
}

impl ProjectFacts {
    pub(super) fn content(&self, path: &str) -> &LocalContent {
        self.files.get(path).unwrap_or(&LocalContent::Missing)
    }
}

impl LocalContent {
    /// Placeholders that keep a directory in Git do not count.
    pub(super) fn is_empty(&self) -> bool {
        let is_placeholder =
            |path: &String| matches!(path.rsplit('/').next(), Some(".gitkeep" | ".keep" | ".gitignore"));
        match self {
            Self::Missing => true,
            Self::Directory(files) => files.keys().all(is_placeholder),
            _ => false,
        }
    }
}
