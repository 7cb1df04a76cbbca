//! Backups of volume data.
