//! History and undo: carries out the plans of `shoal_procedure::undo`. `write::history` records the entries.
//!
//! - `rows` reads the history and the live objects.
//! - `session` authorizes one user's request, and writes as that user.
//! - `list` serves the history of an object and the recent deletions.
//! - `revert` undoes an update, and `restore` a deletion. `purge` forgets an object.
//! - `expiry` keeps the history within its limits.

mod expiry;
mod list;
mod purge;
mod restore;
mod revert;
mod rows;
mod session;

pub use session::UndoSession;
