//! Copies of volume data.
