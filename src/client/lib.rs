//! The commands that need only a kubeconfig, for Linux, macOS and Windows. This crate uses none of the node's crates.
//!
//! `command` lists the commands, and each has its own module. `shoal-cli` adds them to the full binary, and `standalone`
//! is the client-only binary. `explain` has the steps in which the two differ.

// First, because its macros apply only to the modules after it.
#[macro_use]
pub mod terminal;

pub mod apply;
pub mod arguments;
pub mod client;
pub mod command;
pub mod compose;
pub mod confirm;
mod dashboard;
pub mod delete;
mod describe;
pub mod diagnosis;
mod exec;
pub mod explain;
pub mod failure;
pub mod get;
pub mod help;
pub mod image;
pub mod logs;
pub mod members;
mod net;
pub mod plan;
mod port_forward;
#[cfg(unix)]
pub mod reader;
mod recommend;
pub mod spelling;
pub mod standalone;
pub mod system;
pub mod token;
mod top;
mod undo;
pub mod version;
pub mod why;
mod workloads;
