//! Prints the progress of volume moves.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_plan::storage::moves::LocalVolumeStatus;

/// How long a command follows moves while its requests fail.
pub const API_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a command waits for the end of a move that is committed. A node that is down delays that end.
pub const CLEANUP_TIMEOUT: Duration = Duration::from_mins(2);

/// The last line that was printed for each volume.
#[derive(Default)]
pub struct MoveDisplay(BTreeMap<String, String>);

impl MoveDisplay {
    /// Prints the status to standard error if it has changed.
    pub fn show(&mut self, status: &LocalVolumeStatus) {
        if self.0.insert(status.volume.clone(), status.detail.clone()).as_ref() != Some(&status.detail) {
            eprintln!("{}: {}", label(status), status.detail);
        }
    }
}

/// How messages name a volume.
pub fn label(status: &LocalVolumeStatus) -> String {
    format!("volume {}", if status.claim.is_empty() { &status.volume } else { &status.claim })
}
