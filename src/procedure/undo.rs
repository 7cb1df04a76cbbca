//! The decisions of `shoal history` and `shoal undo`; docs/internals/undo.md describes the design.
//!
//! - `entry` is the stored form of one write, and `rules` selects the writes that get one.
//! - `edit` reduces an update to the fields that it changed, lists them, and reverts them.
//! - `deletion` finds everything that one deletion removed, and `scale` the claims that an update removed.
//! - `restore` plans the next steps that bring it back, and `body` derives the objects that those steps write.
//! - `deleted_data` tells whether a live volume has the data of a deletion.
//! - `purge` plans the removal of volume data, and `retention` selects the entries that expire.
//! - `report` is the API's response, and `warning` tells a client that its deletion cannot be undone.
//!
//! No planner has state of its own. Each reads the history and the live objects, so an interrupted undo continues when
//! it is run again.

pub mod body;
pub mod deleted_data;
pub mod deletion;
pub mod edit;
pub mod entry;
pub mod purge;
pub mod report;
pub mod resources;
pub mod restore;
pub mod retention;
pub mod rules;
pub mod scale;
#[cfg(test)]
mod tests;
pub mod view;
pub mod warning;
