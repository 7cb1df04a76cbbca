//! `shoal upgrade` inside the node process. `shoal_procedure::upgrade` makes the decisions.
//!
//! - `admin` serves the API on a voter, `driver` executes the plan on the leader, and `record` is the state in the store.
//! - `node` executes the commands on every node. `protocol` carries them, and `transfer` carries the binary.
//! - `test_pod` is the pod with which the leader tests a node before and after its restart.
//! - `verify` has the preflight checks, and `directory` the files from which the launcher selects a binary.
//!
//! The guard and the launcher, which act when no node process can, are part of the command line.

pub mod admin;
pub mod directory;
pub mod driver;
pub mod node;
pub mod protocol;
mod record;
pub mod settings;
mod test_pod;
mod transfer;
pub mod verify;
