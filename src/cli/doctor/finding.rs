//! The result of one check of `shoal doctor`.

/// What a look at one thing has found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finding {
    /// It is as it should be.
    Good(String),
    /// A node runs, but not everything on it: why, and what to do.
    Limited(String),
    /// No node can run here: why, and what to do.
    Missing(String),
    /// A network check failed: the cause and the fix.
    Failed(String),
    /// The check could not run, for this reason.
    Skipped(String),
}
