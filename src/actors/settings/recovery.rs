//! The settings of scheduled backups and of undo.

use std::path::PathBuf;
use std::time::Duration;

/// Backups on a schedule. Those of the node that leads count.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupSettings {
    /// Whether each replica backs up the objects to its own disk.
    pub automatic: bool,
    /// Where to; empty for none.
    pub directory: PathBuf,
    /// The repository for backups with volume data; empty for none.
    pub repository: String,
    /// How often.
    pub every: Duration,
    /// How many are kept.
    pub keep: usize,
    /// Public keys that they are encrypted for.
    pub recipients: Vec<String>,
    /// Whether they may be made without any.
    pub plain: bool,
}

/// The limits of `shoal undo`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct UndoSettings {
    /// Zero turns undo off.
    pub keep: Duration,
    /// The limit of the history in the store.
    pub max_bytes: u64,
    /// The limit of this node's trash.
    pub max_volume_bytes: u64,
    /// Whether a purge needs the RBAC verb `purge` besides `delete`.
    pub require_purge_verb: bool,
}
