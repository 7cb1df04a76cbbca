//! Resolves the paths of a Compose file, without following symbolic links.

use std::path::{Component, Path, PathBuf};

use super::interpolate::Variables;

/// The directory and the variables that a file's values refer to.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub directory: &'a Path,
    pub variables: &'a Variables,
}

impl Scope<'_> {
    /// Expands `~`, and makes a relative path absolute.
    pub fn resolve(self, path: &str) -> Result<String, String> {
        if path.is_empty() || is_absolute(path) {
            return Ok(path.into());
        }
        let resolved = match path.strip_prefix('~') {
            Some(rest) => {
                let home = self.variables.get("HOME").or(self.variables.get("USERPROFILE"));
                let home = home.ok_or("failed to expand `~`: HOME is not set")?;
                join(Path::new(home), Path::new(rest.trim_start_matches(['/', '\\'])))
            }
            None => join(self.directory, Path::new(path)),
        };
        Ok(resolved.to_string_lossy().into_owned())
    }
}

pub(super) fn join(directory: &Path, path: &Path) -> PathBuf {
    let mut joined = PathBuf::new();
    for component in directory.join(path).components() {
        if component == Component::ParentDir {
            joined.pop();
        } else {
            joined.push(component);
        }
    }
    joined
}

/// Removes `.`, `..` and redundant slashes from a path in a container, on any client system.
pub(super) fn clean_target(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    format!("{}{}", if path.starts_with('/') { "/" } else { "" }, parts.join("/"))
}

/// A directory named `.env` is usually a Python environment. Secret managers provide `.env` as a named pipe.
pub(super) fn default_env_file(directory: &Path) -> Option<PathBuf> {
    Some(directory.join(".env")).filter(|file| file.exists() && !file.is_dir())
}

/// Whether a path is absolute on Unix or on Windows.
pub(super) fn is_absolute(path: &str) -> bool {
    path.starts_with('/') || path.starts_with("\\\\") || has_drive(path)
}

pub(super) fn has_drive(path: &str) -> bool {
    matches!(path.as_bytes(), [letter, b':', b'/' | b'\\', ..] if letter.is_ascii_alphabetic())
}

pub(super) fn is_remote(path: &str) -> bool {
    path.contains("://") || ["git@", "github.com/", "service:"].iter().any(|prefix| path.starts_with(prefix))
}
