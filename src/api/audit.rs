//! The sinks of the audit log, and their settings. `shoal_registry::audit` produces the events.
//!
//! - `setup` reads the files that the settings name, and starts one task for each sink.
//! - `file` appends to a rotated file, and `webhook` posts batches.
//! - `metrics` exports Kubernetes' counters.

mod file;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod metrics;
mod setup;
mod webhook;

pub use self::setup::{AuditSettings, AuditSetup};
