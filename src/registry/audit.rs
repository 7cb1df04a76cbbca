//! The audit log: turns requests into `audit.k8s.io/v1` events, and queues them for the sinks.
//!
//! [`AuditLog::select`] applies the policy. A selected request gets an [`AuditRecord`], which the filters and handlers
//! complete and which writes its last event when it is dropped. Each sink drains an [`EventBuffer`] in its own task, so no
//! request waits for a disk or a webhook. A log that was never started, as in the simulator, selects nothing.

mod buffer;
mod command;
mod json;
mod log;
mod record;

pub use self::buffer::{BatchLimits, EventBuffer, split_lines};
pub use self::log::{AuditConfig, AuditLog, RequestOrigin, SelectedRequest};
pub use self::record::AuditRecord;
pub use shoal_policy::audit::{AuditAttributes, AuditStage, AuditTarget};
