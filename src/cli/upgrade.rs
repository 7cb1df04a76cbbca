//! `shoal upgrade`, and the parts of an upgrade that run outside the node process.
//!
//! - `command` uploads a binary and follows the operation that the leader executes; `display` formats its status.
//! - `binary` checks a binary before the upload, and `folder` takes the binaries from a release folder.
//! - `launcher` makes the installed binary execute the selected one.
//! - `guard` runs a binary on trial, and returns to the former one if it fails.
//! - `check` is the trial run of the preflight, and `defaults` names the changed defaults that affect a cluster.

mod binary;
pub mod check;
pub mod command;
mod defaults;
mod display;
mod folder;
pub mod guard;
pub mod launcher;
