//! History and undo: carries out the plans of `shoal_procedure::undo`. `write::history` records the entries.
//!
//! - `rows` reads the history and the live objects.
//! - `session` authorizes one user's request, and writes as that user.
//! - `list` serves the history of an object and the recent deletions.
//! - `revert` undoes an update, and `restore` a deletion. `purge` forgets an object, and `purge_data` its volumes.
//! - `scaled_claims` restores the claims that an update deleted. `purge_marks` extends a purge to the change log.
//! - `expiry` keeps the history within its limits.

mod expiry;
mod list;
mod purge;
mod purge_data;
mod purge_marks;
mod restore;
mod revert;
mod rows;
mod scaled_claims;
mod session;

pub use purge_marks::PurgeMarks;
pub use session::UndoSession;
