//! The flags of the commands, with one submodule per area.

pub mod cluster;
mod connection;
pub mod dashboard;
pub mod duration;
pub mod manifests;
pub mod net;
pub mod objects;
mod output;
pub mod planning;
pub mod tools;
pub mod workloads;

pub use connection::ClientFlags;
pub use objects::{ApplyFlags, DeleteFlags, DescribeFlags, ExecFlags, GetFlags, LogsFlags};
pub use output::JsonOutputFlag;
