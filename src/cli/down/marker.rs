//! The file that tells a node process that its SIGTERM comes from `shoal down`, so that no restart follows.

use std::path::{Path, PathBuf};

const FILE: &str = "down-requested";

/// The marker in a node's run directory. Dropping it removes the file.
pub struct DownMarker(PathBuf);

impl DownMarker {
    /// Creates the marker. A failure only delays the failover of fenced pods, so it is ignored.
    pub fn create(run: &Path) -> Self {
        let path = run.join(FILE);
        let _ = std::fs::write(&path, []);
        Self(path)
    }

    /// Removes the marker, and returns whether it existed.
    pub fn take(run: &Path) -> bool {
        std::fs::remove_file(run.join(FILE)).is_ok()
    }
}

impl Drop for DownMarker {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}
