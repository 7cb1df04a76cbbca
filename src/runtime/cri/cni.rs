//! Shoal as the CNI plugin of a CRI runtime.
//!
//! The node attaches a pod before it creates the sandbox, as for any runtime. A CRI runtime then creates a network
//! namespace of its own and calls the plugin. The plugin passes that namespace to the node, which moves the pod's interface
//! into it. Addresses, host ports and rules stay with the node, so `DEL` has nothing to do.
//!
//! - `files` installs the plugin and its configuration.
//! - `plugin` is the process that the runtime calls.
//! - `socket` carries its request to the node.

pub mod files;
pub mod plugin;
pub mod socket;
