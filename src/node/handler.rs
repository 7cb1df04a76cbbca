//! RuntimeClass handlers: what runs the containers of a pod, and how a Node reports them.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Names of a runtime's default handler. containerd and CRI-O call theirs `runc`, so RuntimeClasses often name it.
pub const DEFAULT_NAMES: [&str; 2] = ["", "runc"];

/// A handler other than the default. Runtimes store it with a pod's sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Handler {
    /// The absolute path of a program with runc's command line, such as crun.
    Oci(PathBuf),
    /// The absolute path of gVisor's `runsc`, which runs all containers of a pod in one sandbox.
    Gvisor(PathBuf),
    /// A containerd shim, such as `io.containerd.kata.v2`.
    Shim(String),
}

/// One entry of a Node's `status.runtimeHandlers`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandlerFeatures {
    /// The `handler` of a RuntimeClass; empty for the default.
    pub name: String,
    /// Whether it supports `recursiveReadOnly`.
    pub recursive_read_only_mounts: bool,
    /// Whether it supports `hostUsers: false`, if the kernel does.
    pub user_namespaces: bool,
}

/// The default handler under each of its names.
pub fn defaults() -> Vec<HandlerFeatures> {
    let features =
        |name: &str| HandlerFeatures { name: name.to_owned(), recursive_read_only_mounts: true, user_namespaces: true };
    DEFAULT_NAMES.map(features).into()
}

/// Builds `status.runtimeHandlers`. A runtime that reports no handlers has the defaults.
pub fn status(handlers: &[HandlerFeatures], kernel_has_user_namespaces: bool) -> Value {
    let defaults = defaults();
    let handlers = if handlers.is_empty() { defaults.as_slice() } else { handlers };
    let entry = |handler: &HandlerFeatures| {
        let features = json!({
            "recursiveReadOnlyMounts": handler.recursive_read_only_mounts,
            "userNamespaces": handler.user_namespaces && kernel_has_user_namespaces,
        });
        json!({ "name": handler.name, "features": features })
    };
    handlers.iter().map(entry).collect()
}

/// The message for a handler that the node lacks, in containerd's words.
pub fn not_configured(name: &str) -> String {
    format!("no runtime for {name:?} is configured")
}
