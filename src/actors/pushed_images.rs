//! Images that users push into the cluster. See `docs/internals/pushed-images.md`.
//!
//! The store has a catalog for each namespace. The blobs are files on the nodes that the catalog names, and never enter
//! the Raft log. A catalog names a node only after that node has verified and synced every blob of the image.

pub mod backup;
pub mod blobs;
pub mod copies;
mod node;
mod push;
pub mod record;
pub mod repair;
pub mod routes;
pub mod server;
pub mod sweep;
#[cfg(test)]
mod tests;
pub mod verification;
mod wire;

pub use node::PushedImages;
pub use wire::{BlobHeader, ClaimBlobs, ResolveImage};
