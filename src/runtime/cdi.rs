//! The Container Device Interface: files on the host that describe what a container needs to use a device.
//!
//! - `spec` parses and validates one file.
//! - `edits` has the changes that a device makes to a container.
//! - `registry` reads the directories and resolves device names into edits.
//! - `host` completes device nodes from those of the host.
//!
//! `oci::devices` applies the edits. The rules follow <https://github.com/cncf-tags/container-device-interface>.

mod edits;
pub(crate) mod host;
mod registry;
mod spec;
#[cfg(test)]
mod tests;

pub use edits::{CdiHook, CdiMount, ContainerEdits, DeviceNode, HookStage};
pub use registry::{CdiRegistry, SpecCache};
