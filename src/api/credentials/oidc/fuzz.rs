//! Access to the reader of an issuer's keys, for the fuzz target `responses`.

pub use super::keys::read as read_keys;
